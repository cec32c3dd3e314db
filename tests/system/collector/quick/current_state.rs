//! End-to-end tests of the current state on loopback: duplicate host names, delayed readings, forgetting hosts, and the
//! quarantine.

use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use ha_model::{Identity, Reading, UtcTime, Value, Volume, meters};
use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::Value as Json;

use crate::support::loopback::{Daemon, EPOCH, HOST, Lock, Loopback, reading, signed};
use crate::support::process::Process;
use crate::support::store::block;
use crate::support::{program, query, run, run_unchecked, sqlite3, wait_for, wait_until};

fn compute_ha(site: &Loopback, arguments: &[&str]) -> Output {
    let mut command = Command::new(program("compute-ha"));
    let config = site.path("collector.conf");
    run_unchecked(command.args(arguments).arg("--config-file").arg(config))
}

/// Exit code, stdout and stderr.
fn outcome(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (
        output.status.code().unwrap(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

/// Runs SQL on the collector's database, usually to simulate the passing of time.
fn execute(site: &Loopback, sql: &str) {
    run(sqlite3(&site.database()).arg(sql));
}

const BEAT: &str = "    - name: beat
      interval: 0.5
      meters: [compute.heartbeat]
      sinks: [ha_sink]";

#[test]
fn duplicate_host_name_makes_the_state_unknown_until_it_is_resolved() {
    let site = Loopback::new();
    let collector = site.collector();
    let first = site.agent();
    site.wait_for_agent(0);
    let conflicts = || site.metric(Daemon::Collector, "identity_conflicts");
    assert_eq!(conflicts(), 0);

    let name = format!("[DEFAULT]\nhost = {HOST}");
    let twin = site.custom_agent("twin", BEAT, &name);
    let host = site.wait_for_host(HOST, "a conflict of identity", |host| {
        host["storage"]["reason"] == "identity_conflict"
    });
    assert_eq!(host["storage"]["verdict"], "unknown");
    let epochs = ["epoch", "rival_epoch"].map(|key| host["conflict"][key].as_u64().unwrap());
    assert!(epochs[0] > epochs[1], "{host}");
    wait_for("the metric", || (conflicts() == 1).then_some(()));
    let log = wait_for("a line of the log", || {
        let log = collector.log();
        log.contains("two agents use the same host name")
            .then_some(log)
    });
    assert_eq!(
        log.matches("two agents use the same host name").count(),
        1,
        "{log}"
    );
    let (code, table, _) = outcome(&compute_ha(&site, &["status"]));
    assert_eq!(code, 0);
    let text: String = table.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "two agents use this name",
        &epochs[0].to_string(),
        &epochs[1].to_string(),
        "[DEFAULT] host",
    ] {
        assert!(text.contains(expected), "{table}");
    }

    // Stop the second agent and restart the first agent, so that the first agent's epoch is the newest. The conflict
    // expires a minute after it was last observed.
    drop(twin);
    drop(first);
    let _first = site.agent();
    site.wait_for_host(HOST, "the newest epoch", |host| {
        host["heartbeat"]["epoch"].as_u64() > Some(epochs[0])
            && host["storage"]["reason"] == "identity_conflict"
    });
    execute(
        &site,
        "UPDATE ha_observer_stored SET rival_at = rival_at - 60000000",
    );
    let host = site.wait_for_host(HOST, "the end of the conflict", |host| {
        host["storage"]["verdict"] == "reachable"
    });
    assert_eq!(host["conflict"], Json::Null);

    // A single reading with an epoch and timestamp in the future must raise a conflict. It must not silently hide the
    // real agent's readings.
    let mut ahead = reading(HOST, 1);
    ahead.identity.epoch = host["heartbeat"]["epoch"].as_u64().unwrap() + 100_000;
    ahead.sample.timestamp = later(ahead.sample.timestamp, 100.0);
    site.send(&signed(&ahead));
    site.wait_for_host(HOST, "another conflict", |host| {
        host["storage"]["reason"] == "identity_conflict"
    });
    assert_eq!(read(&site, HOST)["reason"], "identity_conflict");
}

fn later(at: UtcTime, seconds: f64) -> UtcTime {
    #[allow(clippy::cast_possible_truncation)]
    // The cast cannot truncate, because test durations are small.
    let micros = (seconds * 1e6) as i64;
    UtcTime::from_unix_micros(at.unix_micros() + micros)
}

/// A host's storage state as a decider reads it, using the documented query.
fn read(site: &Loopback, host: &str) -> Json {
    let rows = query(&site.database(), block("present").unwrap());
    let row = rows.into_iter().find(|row| row["host"] == host);
    row.unwrap_or_default()
}

/// Waits for a fixed time, where there is no condition to wait for.
fn wait_seconds(seconds: f64) {
    let until = clock::now() + Duration::from_secs_f64(seconds);
    wait_for("time to pass", || (clock::now() >= until).then_some(()));
}

/// A storage reading that declares a one-second interval.
fn each_second(host: &str, seq: u64, volume: i64) -> Reading {
    let mut reading = reading(host, seq);
    reading.sample.volume = Volume::Int(volume);
    let interval = ("interval".to_owned(), Value::from(1.0));
    reading.sample.metadata.extend([interval]);
    reading
}

/// Waits until the documented query returns this verdict for a host, calling `on_poll` before each attempt.
fn wait_for_verdict(site: &Loopback, host: &str, verdict: &str, mut on_poll: impl FnMut()) {
    wait_until("a verdict", || {
        on_poll();
        match read(site, host) {
            row if row["verdict"] == verdict => Ok(()),
            row => Err(row.to_string()),
        }
    });
}

/// Sends new storage readings for a host until its verdict matches them. Returns the last reading.
fn report_until_verdict(
    site: &Loopback,
    host: &str,
    from: u64,
    volume: i64,
    on_poll: impl Fn(),
) -> Reading {
    let mut last = each_second(host, from, volume);
    let verdict = if volume == 1 { "up" } else { "down" };
    wait_for_verdict(site, host, verdict, || {
        last = each_second(host, last.identity.seq + 1, volume);
        site.store_one(&last);
        on_poll();
    });
    last
}

/// Kills an agent while the collector can't store its last readings. `hold` stalls the collector and returns a function
/// that resumes it.
fn kill_agent_during_stall(
    hold: impl for<'a> FnOnce(&'a Loopback, &'a Process) -> Box<dyn FnOnce() + 'a>,
) {
    const DEAD_SECONDS: f64 = 4.0;
    let site = Loopback::new();
    let collector = site.collector();
    let agent = site.agent();
    site.wait_for_agent(0);
    wait_for_verdict(&site, HOST, "up", || {});
    let resume = hold(&site, &collector);
    // Let the agent send its last readings, which stay queued.
    wait_seconds(1.2);
    agent.kill();
    wait_seconds(DEAD_SECONDS);
    resume();
    let is_unknown = || {
        let row = read(&site, HOST);
        assert_eq!(row["verdict"], "unknown");
        assert!(row["age"].as_f64() >= Some(DEAD_SECONDS), "{row}");
    };
    // Another host's real storage loss is still reported.
    report_until_verdict(&site, "node-2", 1, 0, is_unknown);
    let stored = "SELECT count(*) FROM sample WHERE recorded_at > datetime('now', '-3 seconds')";
    assert!(
        site.number(stored) > 3,
        "the agent's last readings were stored late"
    );
    // After the stall, the collector must be able to receive for a while before it may report the host as silent.
    wait_until("a silent host", || {
        is_unknown();
        let row = read(&site, HOST);
        (row["reason"] == "silent")
            .then_some(())
            .ok_or(row.to_string())
    });
    let host = site.host(HOST).unwrap();
    assert_eq!(host["storage"]["reason"], "silent");
    assert!(host["heartbeat"]["age_seconds"].as_f64() >= Some(DEAD_SECONDS));
}

#[test]
fn agent_killed_while_the_collector_is_paused_is_not_shown_as_up() {
    kill_agent_during_stall(|_, collector| {
        collector.signal(Signal::SIGSTOP);
        Box::new(|| collector.signal(Signal::SIGCONT))
    });
}

#[test]
fn agent_killed_while_the_database_is_locked_is_not_shown_as_up() {
    kill_agent_during_stall(|site, _| {
        let lock = Lock::hold(&site.database());
        Box::new(|| lock.release())
    });
}

#[test]
fn age_of_a_delayed_reading_includes_its_transit_time() {
    let site = Loopback::new();
    let _collector = site.collector();
    let last = report_until_verdict(&site, "node-1", 1, 1, || {});
    let Identity { seq, .. } = last.identity;
    // Wait until the collector has been receiving for 5 s after the last reading. Until then, a missing reading could
    // be the collector's fault.
    let until = later(last.sample.timestamp, 5.0).unix_micros();
    let listened = format!("SELECT count(*) FROM ha_collector WHERE listened_until > {until}");
    wait_for("the collector to have been receiving for 5 s", || {
        (site.number(&listened) == 1).then_some(())
    });
    for index in 1..=3_u32 {
        let mut held = each_second("node-1", seq + u64::from(index), 1);
        held.sample.timestamp = later(last.sample.timestamp, f64::from(index) / 4.0);
        site.store_one(&held);
        let row = read(&site, "node-1");
        assert_eq!(row["verdict"], "unknown");
        assert!(row["age"].as_f64() > Some(3.0), "{row}");
        // The collector records the delay with its next heartbeat.
        wait_for("the delay to be recorded", || {
            let delayed =
                "SELECT count(*) FROM ha_host WHERE reason = 'stale' AND unusable = 'delayed'";
            (site.number(delayed) == 1).then_some(())
        });
    }
    let last = report_until_verdict(&site, "node-1", seq + 9, 1, || {});
    report_until_verdict(&site, "node-1", last.identity.seq, 0, || {});
}

/// The test simulates the passing of time by editing timestamps in the tables.
#[test]
fn declared_interval_is_capped_at_one_minute() {
    let site = Loopback::new();
    let _collector = site.collector();
    let mut daily = reading("node-1", 1);
    let interval = ("interval".to_owned(), Value::from(86_400.0));
    daily.sample.metadata.extend([interval]);
    site.store_one(&daily);
    for (seconds, verdict) in [(170, "up"), (11, "unknown")] {
        let micros = seconds * 1_000_000;
        execute(
            &site,
            &format!("UPDATE ha_state_stored SET received_at = received_at - {micros}"),
        );
        assert_eq!(read(&site, "node-1")["verdict"], verdict);
    }
    // The collector must have listened for all that time. A plain update would last only until its next heartbeat.
    for event in ["INSERT", "UPDATE"] {
        let trigger = format!(
            "CREATE TRIGGER backdate_{event} AFTER {event} ON ha_collector \
             BEGIN UPDATE ha_collector SET listened_since = 0; END"
        );
        execute(&site, &trigger);
    }
    site.wait_for_host("node-1", "a reading that is too old", |host| {
        host["storage"]["reason"] == "stale"
    });
}

#[test]
fn setting_the_database_clock_back_keeps_dead_hosts_unknown_and_live_hosts_up() {
    let site = Loopback::new();
    let _collector = site.collector();
    let _agent = site.agent();
    site.wait_for_agent(0);
    site.store_one(&each_second("dead", 1, 1));
    let clock = query(
        &site.database(),
        "SELECT sql FROM sqlite_master WHERE name = 'ha_clock'",
    );
    let hour_ago = clock[0]["sql"]
        .as_str()
        .unwrap()
        .replace(" AS now", " - 3600000000 AS now");
    execute(&site, &format!("DROP VIEW ha_clock; {hour_ago}"));
    let row = read(&site, "dead");
    assert_eq!(
        (&row["verdict"], &row["reason"]),
        (&"unknown".into(), &"clock_went_back".into())
    );
    wait_until("the live host to be up again", || match read(&site, HOST) {
        row if row["verdict"] == "up" => Ok(()),
        row => Err(row.to_string()),
    });
    assert_eq!(
        site.host("dead").unwrap()["storage"]["reason"],
        "clock_went_back"
    );
    report_until_verdict(&site, "node-2", 1, 0, || {});
}

#[test]
fn instance_on_two_hosts_is_a_conflict_unless_it_is_migrating() {
    let site = Loopback::new();
    let _collector = site.collector();
    let report = |host: &str, first: u64, state: i64, reason: &str| {
        for (seq, meter, about, volume) in [
            (first, meters::INSTANCE_STATE, "uuid-1", state),
            (first + 1, meters::INSTANCE_ROUND, host, 1),
        ] {
            let mut reading = reading(host, seq);
            reading.sample.meter = meter;
            reading.sample.resource_id = about.to_owned();
            reading.sample.volume = Volume::Int(volume);
            let reason = ("reason".to_owned(), Value::from(reason));
            reading.sample.metadata.extend([reason]);
            site.store_one(&reading);
        }
    };
    let two_hosts = || {
        let fleet = site.fleet().unwrap();
        let instances = fleet["instances"].as_array().unwrap().iter();
        let flags: Vec<bool> = instances
            .map(|instance| instance["two_hosts"].as_bool().unwrap())
            .collect();
        flags
    };
    report("node-1", 1, 1, "booted");
    report("node-2", 1, 1, "migrated");
    assert_eq!(two_hosts(), [false, false], "it has just arrived");
    let a_minute_later = "UPDATE ha_state_stored SET since = since - 60000000";
    execute(&site, a_minute_later);
    report("node-1", 3, 1, "booted");
    assert_eq!(two_hosts(), [true, true]);
    let (_, table, _) = outcome(&compute_ha(&site, &["status"]));
    assert_eq!(
        table.matches("also active on another host").count(),
        2,
        "{table}"
    );
    report("node-2", 3, 3, "migration");
    execute(&site, a_minute_later);
    report("node-1", 5, 1, "booted");
    assert_eq!(two_hosts(), [false, false]);
}

#[test]
fn forget_removes_a_silent_host_until_it_reports_again() {
    let site = Loopback::new();
    let _collector = site.collector();
    for (host, seq) in [("node-7", 1), ("node-8", 1)] {
        site.store_one(&reading(host, seq));
    }
    let log = site.path("operator.log");
    let config = site.path("collector.conf");
    let text = fs::read_to_string(&config).unwrap();
    let line = format!("[DEFAULT]\nlog_file = {}\n", log.display());
    fs::write(&config, text.replacen("[DEFAULT]\n", &line, 1)).unwrap();

    let (code, _, errors) = outcome(&compute_ha(&site, &["forget", "node-7"]));
    assert_eq!(code, 1);
    assert!(
        errors.contains("it was last seen") && errors.contains("--force"),
        "{errors}"
    );
    let (code, _, errors) = outcome(&compute_ha(&site, &["forget", "nod-8"]));
    assert_eq!(code, 1);
    assert!(errors.contains("did you mean node-8?"), "{errors}");
    assert!(site.host("node-7").is_some());

    execute(
        &site,
        "UPDATE ha_state_stored SET received_at = received_at - 61000000;
         UPDATE ha_path_stored SET received_at = received_at - 61000000;
         UPDATE ha_observer_stored SET received_at = received_at - 61000000",
    );
    let (code, out, _) = outcome(&compute_ha(&site, &["forget", "node-7", "--dry-run"]));
    assert_eq!(code, 0);
    assert!(
        out.starts_with("would remove node-7: 1 states reported by it"),
        "{out}"
    );
    assert!(site.host("node-7").is_some());
    assert!(!log.exists(), "nothing was done");

    let (code, out, errors) = outcome(&compute_ha(&site, &["forget", "node-7"]));
    assert_eq!((code, errors.as_str()), (0, ""));
    assert!(
        out.starts_with("removed node-7: 1 states reported by it"),
        "{out}"
    );
    let logged = fs::read_to_string(&log).unwrap();
    assert!(
        logged.contains("host removed") && logged.contains("node-7"),
        "{logged}"
    );
    assert!(site.host("node-7").is_none() && site.host("node-8").is_some());
    assert_eq!(site.samples_of("node-7"), 1, "history stays");

    // A duplicate of an old reading doesn't bring the host back, but a new reading does.
    site.send(&signed(&reading("node-7", 1)));
    wait_for("a duplicate", || {
        (site.readings("duplicate") == 1).then_some(())
    });
    assert!(site.host("node-7").is_none());
    site.store_one(&reading("node-7", 2));
    let host = site.wait_for_host("node-7", "the host to be back", |_| true);
    assert_eq!(host["storage"]["verdict"], "reachable");
    assert_eq!(host["paths"][0]["path"], "udp://test");
}

/// A reading that can't be stored, with terminal escape sequences in its resource ID and metadata.
fn evil(seq: u64) -> Reading {
    let mut evil = reading("node-1", seq);
    evil.sample.volume = Volume::Float(f64::INFINITY);
    evil.sample.resource_id = "evil\u{1b}[2J\u{9b}2J".to_owned();
    let text = Value::from("\u{1b}]0;pwned\u{7}\u{202e}");
    evil.sample.metadata.insert("words".to_owned(), text);
    evil
}

fn quarantined(site: &Loopback) -> Vec<Json> {
    let (code, out, _) = outcome(&compute_ha(
        site,
        &["quarantine", "list", "--format", "json"],
    ));
    assert_eq!(code, 0);
    serde_json::from_str(&out).unwrap()
}

#[test]
fn quarantine_list_show_and_purge_work_and_escape_control_characters() {
    let site = Loopback::new();
    let _collector = site.collector();
    let (code, out, _) = outcome(&compute_ha(&site, &["quarantine", "list"]));
    assert_eq!((code, out.as_str()), (0, "The quarantine is empty.\n"));

    for seq in [1, 2, 2] {
        site.send(&signed(&evil(seq)));
    }
    site.store_one(&reading("node-1", 3));
    let rows = wait_until("both in quarantine", || match quarantined(&site) {
        rows if rows.len() == 2 => Ok(rows),
        rows => Err(format!("{rows:?}")),
    });
    assert_eq!(rows[0]["reason"], "volume_not_finite");
    assert_eq!(rows[0]["resource_id"], "evil\u{1b}[2J\u{9b}2J");
    assert_eq!(rows[0]["observer"], "node-1");
    let of = |series: &str| site.metric(Daemon::Collector, series);
    wait_for("all three to be counted", || {
        (of("readings_refused_total{reason=\"volume_not_finite\"}") == 3).then_some(())
    });
    assert_eq!(of("quarantined_messages"), 2);

    let id = rows[1]["id"].to_string();
    for arguments in [
        vec!["quarantine", "list"],
        vec!["quarantine", "list", "--format", "json"],
        vec!["quarantine", "show", &id],
        vec!["quarantine", "show", &id, "--format", "json"],
    ] {
        let (code, out, _) = outcome(&compute_ha(&site, &arguments));
        assert_eq!(code, 0);
        let is_unsafe = |c: char| c != '\n' && (c.is_control() || c == '\u{202e}');
        assert!(!out.contains(is_unsafe), "{arguments:?}: {out:?}");
        assert!(out.contains("volume_not_finite"), "{out}");
    }
    let (_, out, _) = outcome(&compute_ha(
        &site,
        &["quarantine", "show", &id, "--format", "json"],
    ));
    let shown: Json = serde_json::from_str(&out).unwrap();
    assert_eq!(shown["message"]["counter_volume"], "Infinity");
    assert_eq!(shown["message"]["ha_epoch"], EPOCH);
    assert_eq!(
        shown["message"]["resource_metadata"]["words"],
        "\u{1b}]0;pwned\u{7}\u{202e}"
    );

    for (arguments, code, text) in [
        (
            vec!["quarantine", "show", "999"],
            1,
            "no message with ID 999",
        ),
        (
            vec!["quarantine", "purge", &id, "999"],
            1,
            "no message with ID 999",
        ),
        (vec!["quarantine", "purge"], 2, "required"),
        (
            vec!["quarantine", "purge", "--all", "1"],
            2,
            "cannot be used",
        ),
        (vec!["quarantine"], 2, "Usage"),
    ] {
        let (found, _, errors) = outcome(&compute_ha(&site, &arguments));
        assert_eq!(found, code, "{arguments:?}: {errors}");
        assert!(errors.contains(text), "{arguments:?}: {errors}");
    }
    assert_eq!(
        quarantined(&site).len(),
        1,
        "the existing message was purged"
    );
    let (code, out, _) = outcome(&compute_ha(&site, &["quarantine", "purge", "--all"]));
    assert_eq!((code, out.as_str()), (0, "purged 1 message\n"));
    assert_eq!(quarantined(&site), [] as [Json; 0]);
    site.store_one(&reading("node-1", 4));
    wait_for("the gauge", || {
        (of("quarantined_messages") == 0).then_some(())
    });
}
