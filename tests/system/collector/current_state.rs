//! What an operator does about the present: sees two agents that use one name, forgets hosts that are
//! no more, and looks into what could not be stored. Whole programs on loopback.

use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use crate::support::process::Process;
use crate::support::site::{Daemon, EPOCH, HOST, Lock, Site, reading, signed};
use crate::support::store::block;
use crate::support::{program, query, run, run_unchecked, sqlite3, wait_for, wait_until};
use ceilometer_ha::clock;
use ceilometer_ha::model::{Identity, Reading, UtcTime, Value, Volume, meters};
use nix::sys::signal::Signal;
use serde_json::Value as Json;

fn compute_ha(site: &Site, arguments: &[&str]) -> Output {
    let mut command = Command::new(program("compute-ha"));
    let config = site.path("collector.conf");
    run_unchecked(command.args(arguments).arg("--config-file").arg(config))
}

/// Exit code, stdout and stderr.
fn said(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (
        output.status.code().unwrap(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

/// Lets time pass for the database.
fn change(site: &Site, sql: &str) {
    run(sqlite3(&site.database()).arg(sql));
}

const BEAT: &str = "    - name: beat
      interval: 0.5
      meters: [compute.heartbeat]
      sinks: [ha_sink]";

#[test]
fn two_agents_of_one_name_are_unknown_until_one_has_another() {
    let site = Site::new();
    let collector = site.collector();
    let first = site.agent();
    site.wait_for_agent(0);
    let conflicts = || site.metric(Daemon::Collector, "identity_conflicts");
    assert_eq!(conflicts(), 0);

    let name = format!("[DEFAULT]\nhost = {HOST}");
    let twin = site.agent_of("twin", BEAT, &name);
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
    let (code, table, _) = said(&compute_ha(&site, &["status"]));
    assert_eq!(code, 0);
    let words: String = table.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "two agents use this name",
        &epochs[0].to_string(),
        &epochs[1].to_string(),
        "[DEFAULT] host",
    ] {
        assert!(words.contains(expected), "{table}");
    }

    // The twin ends, and the first one starts anew, so that its life is the newest. Nothing is left
    // of the conflict a minute after its last sign.
    drop(twin);
    drop(first);
    let _first = site.agent();
    site.wait_for_host(HOST, "the newest life", |host| {
        host["heartbeat"]["epoch"].as_u64() > Some(epochs[0])
            && host["storage"]["reason"] == "identity_conflict"
    });
    change(
        &site,
        "UPDATE ha_observer SET rival_at = rival_at - 60000000",
    );
    let host = site.wait_for_host(HOST, "the end of the conflict", |host| {
        host["storage"]["verdict"] == "reachable"
    });
    assert_eq!(host["conflict"], Json::Null);

    // One word of a life whose clock is ahead mutes nobody in silence.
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
    #[allow(clippy::cast_possible_truncation)] // seconds of a test
    let micros = (seconds * 1e6) as i64;
    UtcTime::from_unix_micros(at.unix_micros() + micros)
}

/// What a decider reads of the storage of a host, by the documented query.
fn read(site: &Site, host: &str) -> Json {
    let rows = query(&site.database(), block("present").unwrap());
    let row = rows.into_iter().find(|row| row["host"] == host);
    row.unwrap_or_default()
}

/// Lets time pass that nothing else can be waited for.
fn pass(seconds: f64) {
    let until = clock::now() + Duration::from_secs_f64(seconds);
    wait_for("time to pass", || (clock::now() >= until).then_some(()));
}

/// A reading of the storage that comes each second.
fn each_second(host: &str, seq: u64, volume: i64) -> Reading {
    let mut reading = reading(host, seq);
    reading.sample.volume = Volume::Int(volume);
    let interval = ("interval".to_owned(), Value::from(1.0));
    reading.sample.metadata.extend([interval]);
    reading
}

/// Waits until the documented query says this of a host; looks at something else meanwhile.
fn wait_for_verdict(site: &Site, host: &str, verdict: &str, mut look: impl FnMut()) {
    wait_until("a verdict", || {
        look();
        match read(site, host) {
            row if row["verdict"] == verdict => Ok(()),
            row => Err(row.to_string()),
        }
    });
}

/// Sends readings of the storage of a host, each a new one, until they are believed; returns the last one.
fn believed(site: &Site, host: &str, from: u64, volume: i64, look: impl Fn()) -> Reading {
    let mut last = each_second(host, from, volume);
    let verdict = if volume == 1 { "up" } else { "down" };
    wait_for_verdict(site, host, verdict, || {
        last = each_second(host, last.identity.seq + 1, volume);
        site.store_one(&last);
        look();
    });
    last
}

/// An agent dies while the collector can't store what it said last; `hold` sees to that and returns what ends it.
fn a_death_meanwhile(hold: impl for<'a> FnOnce(&'a Site, &'a Process) -> Box<dyn FnOnce() + 'a>) {
    const DEAD_SECONDS: f64 = 4.0;
    let site = Site::new();
    let collector = site.collector();
    let agent = site.agent();
    site.wait_for_agent(0);
    wait_for_verdict(&site, HOST, "up", || {});
    let go_on = hold(&site, &collector);
    // Its last words, which wait.
    pass(1.2);
    agent.kill();
    pass(DEAD_SECONDS);
    go_on();
    let is_unknown = || {
        let row = read(&site, HOST);
        assert_eq!(row["verdict"], "unknown");
        assert!(row["age"].as_f64() >= Some(DEAD_SECONDS), "{row}");
    };
    // An honest loss is told all the while.
    believed(&site, "node-2", 1, 0, is_unknown);
    let stored = "SELECT count(*) FROM sample WHERE recorded_at > datetime('now', '-3 seconds')";
    assert!(site.number(stored) > 3, "its last words came late");
    // The collector has to listen for a while again before it may say so.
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
fn who_died_while_the_collector_was_stopped_is_dead() {
    a_death_meanwhile(|_, collector| {
        collector.signal(Signal::SIGSTOP);
        Box::new(|| collector.signal(Signal::SIGCONT))
    });
}

#[test]
fn who_died_while_the_database_was_locked_is_dead() {
    a_death_meanwhile(|site, _| {
        let lock = Lock::hold(&site.database());
        Box::new(|| lock.release())
    });
}

#[test]
fn what_is_held_back_on_its_way_is_as_old_as_it_is() {
    let site = Site::new();
    let _collector = site.collector();
    let last = believed(&site, "node-1", 1, 1, || {});
    let Identity { seq, .. } = last.identity;
    // Until then the collector may be to blame.
    let until = later(last.sample.timestamp, 5.0).unix_micros();
    let listened = format!("SELECT count(*) FROM ha_collector WHERE listened_until > {until}");
    wait_for("the collector to have listened for 5 s", || {
        (site.number(&listened) == 1).then_some(())
    });
    for held_back in 1..=3_u32 {
        let mut held = each_second("node-1", seq + u64::from(held_back), 1);
        held.sample.timestamp = later(last.sample.timestamp, f64::from(held_back) / 4.0);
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
    let last = believed(&site, "node-1", seq + 9, 1, || {});
    believed(&site, "node-1", last.identity.seq, 0, || {});
}

/// Each change of the tables lets time pass.
#[test]
fn a_declared_interval_is_believed_up_to_a_minute() {
    let site = Site::new();
    let _collector = site.collector();
    let mut daily = reading("node-1", 1);
    let interval = ("interval".to_owned(), Value::from(86_400.0));
    daily.sample.metadata.extend([interval]);
    site.store_one(&daily);
    for (seconds, verdict) in [(170, "up"), (11, "unknown")] {
        let micros = seconds * 1_000_000;
        change(
            &site,
            &format!("UPDATE ha_state SET received_at = received_at - {micros}"),
        );
        assert_eq!(read(&site, "node-1")["verdict"], verdict);
    }
    site.wait_for_host("node-1", "a reading that is too old", |host| {
        change(&site, "UPDATE ha_collector SET listened_since = 0");
        host["storage"]["reason"] == "stale"
    });
}

#[test]
fn a_database_whose_clock_is_set_back_revives_nobody_and_loses_nobody() {
    let site = Site::new();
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
    change(&site, &format!("DROP VIEW ha_clock; {hour_ago}"));
    let row = read(&site, "dead");
    assert_eq!(
        (&row["verdict"], &row["reason"]),
        (&"unknown".into(), &"clock_went_back".into())
    );
    wait_until("who lives to be up again", || match read(&site, HOST) {
        row if row["verdict"] == "up" => Ok(()),
        row => Err(row.to_string()),
    });
    assert_eq!(
        site.host("dead").unwrap()["storage"]["reason"],
        "clock_went_back"
    );
    believed(&site, "node-2", 1, 0, || {});
}

#[test]
fn an_instance_that_two_hosts_run_is_a_conflict_and_one_that_migrates_is_none() {
    let site = Site::new();
    let _collector = site.collector();
    let says = |host: &str, first: u64, state: i64, reason: &str| {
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
        let told: Vec<bool> = instances
            .map(|instance| instance["two_hosts"].as_bool().unwrap())
            .collect();
        told
    };
    says("node-1", 1, 1, "booted");
    says("node-2", 1, 1, "migrated");
    assert_eq!(two_hosts(), [false, false], "it has just arrived");
    let a_minute_later = "UPDATE ha_state SET since = since - 60000000";
    change(&site, a_minute_later);
    says("node-1", 3, 1, "booted");
    assert_eq!(two_hosts(), [true, true]);
    let (_, table, _) = said(&compute_ha(&site, &["status"]));
    assert_eq!(
        table.matches("also active on another host").count(),
        2,
        "{table}"
    );
    says("node-2", 3, 3, "migration");
    change(&site, a_minute_later);
    says("node-1", 5, 1, "booted");
    assert_eq!(two_hosts(), [false, false]);
}

#[test]
fn a_host_is_forgotten_once_it_is_silent_and_back_when_it_reports() {
    let site = Site::new();
    let _collector = site.collector();
    for (host, seq) in [("node-7", 1), ("node-8", 1)] {
        site.store_one(&reading(host, seq));
    }
    let log = site.path("operator.log");
    let config = site.path("collector.conf");
    let text = fs::read_to_string(&config).unwrap();
    let line = format!("[DEFAULT]\nlog_file = {}\n", log.display());
    fs::write(&config, text.replacen("[DEFAULT]\n", &line, 1)).unwrap();

    let (code, _, errors) = said(&compute_ha(&site, &["forget", "node-7"]));
    assert_eq!(code, 1);
    assert!(
        errors.contains("it was last seen") && errors.contains("--force"),
        "{errors}"
    );
    let (code, _, errors) = said(&compute_ha(&site, &["forget", "nod-8"]));
    assert_eq!(code, 1);
    assert!(errors.contains("did you mean node-8?"), "{errors}");
    assert!(site.host("node-7").is_some());

    change(
        &site,
        "UPDATE ha_state SET received_at = received_at - 61000000;
         UPDATE ha_path SET received_at = received_at - 61000000;
         UPDATE ha_observer SET received_at = received_at - 61000000",
    );
    let (code, out, _) = said(&compute_ha(&site, &["forget", "node-7", "--dry-run"]));
    assert_eq!(code, 0);
    assert!(
        out.starts_with("would remove node-7: 1 states reported by it"),
        "{out}"
    );
    assert!(site.host("node-7").is_some());
    assert!(!log.exists(), "nothing was done");

    let (code, out, errors) = said(&compute_ha(&site, &["forget", "node-7"]));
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

    // A copy of what it said is nothing new; a further reading is.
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

/// A reading with a number of its own, of a resource whose name clears a terminal, and that no table
/// holds.
fn evil(seq: u64) -> Reading {
    let mut evil = reading("node-1", seq);
    evil.sample.volume = Volume::Float(f64::INFINITY);
    evil.sample.resource_id = "evil\u{1b}[2J\u{9b}2J".to_owned();
    let words = Value::from("\u{1b}]0;pwned\u{7}\u{202e}");
    evil.sample.metadata.insert("words".to_owned(), words);
    evil
}

fn quarantined(site: &Site) -> Vec<Json> {
    let (code, out, _) = said(&compute_ha(
        site,
        &["quarantine", "list", "--format", "json"],
    ));
    assert_eq!(code, 0);
    serde_json::from_str(&out).unwrap()
}

#[test]
fn what_could_not_be_stored_is_listed_shown_and_purged_and_steers_no_terminal() {
    let site = Site::new();
    let _collector = site.collector();
    let (code, out, _) = said(&compute_ha(&site, &["quarantine", "list"]));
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
    wait_for("all three to be told", || {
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
        let (code, out, _) = said(&compute_ha(&site, &arguments));
        assert_eq!(code, 0);
        let obeyed = |c: char| c != '\n' && (c.is_control() || c == '\u{202e}');
        assert!(!out.contains(obeyed), "{arguments:?}: {out:?}");
        assert!(out.contains("volume_not_finite"), "{out}");
    }
    let (_, out, _) = said(&compute_ha(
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

    for (arguments, code, words) in [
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
        let (found, _, errors) = said(&compute_ha(&site, &arguments));
        assert_eq!(found, code, "{arguments:?}: {errors}");
        assert!(errors.contains(words), "{arguments:?}: {errors}");
    }
    assert_eq!(quarantined(&site).len(), 1, "what there was is purged");
    let (code, out, _) = said(&compute_ha(&site, &["quarantine", "purge", "--all"]));
    assert_eq!((code, out.as_str()), (0, "purged 1 message\n"));
    assert_eq!(quarantined(&site), [] as [Json; 0]);
    site.store_one(&reading("node-1", 4));
    wait_for("the gauge", || {
        (of("quarantined_messages") == 0).then_some(())
    });
}
