//! Tests host liveness on loopback: hosts whose messages are refused, cloned hosts, similar host names, announced
//! shutdowns and maintenance.

use std::fs;
use std::process::Command;

use ha_model::{Meter, Reading, Value, Volume, meters};
use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::support::loopback::{Daemon, EPOCH, Loopback, SECRET, reading, signed, signed_with};
use crate::support::namespace_fleet::{missing_hosts, problem, problems, since, words};
use crate::support::process::Process;
use crate::support::store::block;
use crate::support::{program, query, run, run_unchecked, sqlite3, wait_for, wait_until};

/// A collector, and hosts that report whenever the status is polled.
struct Fleet {
    site: Loopback,
    _collector: Process,
    seq: u64,
    /// The hosts that report, with their secrets.
    reporting: Vec<(&'static str, &'static str)>,
    /// The hosts that the reporter `ctl` reports as unreachable.
    unreachable: Vec<&'static str>,
}

impl Fleet {
    fn start(hosts: &[&'static str]) -> Self {
        let site = Loopback::new();
        let mut fleet = Fleet {
            _collector: site.collector(),
            site,
            seq: 0,
            reporting: hosts.iter().map(|host| (*host, SECRET)).collect(),
            unreachable: Vec::new(),
        };
        fleet.wait("all hosts", |status| {
            let all = status["hosts"].as_array().unwrap().iter();
            all.filter(|host| host["storage"]["verdict"] == "reachable")
                .count()
                == hosts.len()
        });
        fleet
    }

    fn reading(&mut self, host: &str, meter: Meter, volume: i64) -> Reading {
        self.seq += 1;
        let mut reading = reading(host, self.seq);
        (reading.sample.meter, reading.sample.volume) = (meter, Volume::Int(volume));
        let interval = ("interval".to_owned(), Value::from(1.0));
        reading.sample.metadata.extend([interval]);
        reading
    }

    /// Keeps the hosts reporting until the status satisfies `condition`, and returns that status.
    #[track_caller]
    fn wait(&mut self, what: &str, mut condition: impl FnMut(&Json) -> bool) -> Json {
        wait_until(what, || {
            for (host, secret) in self.reporting.clone() {
                for meter in [meters::HEARTBEAT, meters::STORAGE_CONNECTIVITY] {
                    let reading = self.reading(host, meter, 1);
                    self.site.send(&signed_with(&reading, "udp://test", secret));
                }
            }
            for host in self.unreachable.clone() {
                let mut probe = self.reading("ctl", meters::HOST_CONNECTIVITY, 0);
                probe.sample.resource_id = host.to_owned();
                self.site.send(&signed(&probe));
            }
            let status = self.site.fleet().ok_or("no status")?;
            let seen = format!("{:#}", status["problems"]);
            condition(&status).then_some(status).ok_or(seen)
        })
    }

    #[track_caller]
    fn wait_for_problem(&mut self, name: &str) -> Json {
        let status = self.wait(name, |status| problem(status, name).is_some());
        problem(&status, name).unwrap().clone()
    }

    fn kill(&mut self, host: &'static str) {
        self.reporting.retain(|(name, _)| *name != host);
        self.unreachable.push(host);
    }

    fn dead_hosts(&self) -> Vec<Json> {
        let rows = query(&self.site.database(), block("dead_hosts").unwrap());
        rows.iter().map(|row| row["host"].clone()).collect()
    }

    fn compute_ha(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(program("compute-ha"));
        command
            .args(arguments)
            .env("COLUMNS", "400")
            .arg("--config-file");
        let output = run_unchecked(command.arg(self.site.path("collector.conf")));
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    }
}

#[test]
fn a_host_whose_messages_are_refused_is_not_silent() {
    let mut fleet = Fleet::start(&["a", "b", "c", "d"]);
    fleet.reporting[0].1 = "another secret";
    fleet.unreachable.push("a");
    fleet.kill("b");
    let status = fleet.wait("the dead host, and the refusal", |status| {
        assert!(!missing_hosts(status).iter().any(|it| it.ends_with(" a")));
        let refused = problem(status, "storage_unknown a");
        missing_hosts(status) == ["host_dead b"]
            && refused.is_some_and(|it| words(it).contains("rejected (bad_signature)"))
    });
    assert_eq!(
        problem(&status, "storage_unknown a").unwrap()["urgent"],
        true
    );
    assert_eq!(fleet.dead_hosts(), ["b"]);

    fleet.reporting.remove(0);
    fleet.wait_for_problem("host_dead a");
}

#[test]
fn secret_mismatch_is_an_urgent_problem_that_reports_bad_signatures() {
    let mut fleet = Fleet::start(&["a", "b", "controller"]);
    fleet.reporting[0].1 = "another secret";
    fleet.reporting[1].1 = "another secret";
    let deaf = fleet.wait_for_problem("collector_deaf");
    assert!(words(&deaf).contains("bad signature"), "{deaf:#}");
    assert_eq!(fleet.compute_ha(&["status", "--problems"]).0, Some(3));
}

#[test]
fn after_a_database_restore_silence_is_measured_from_the_restore_time() {
    let mut fleet = Fleet::start(&["a", "b", "c"]);
    let (file, backup) = (fleet.site.database(), fleet.site.path("collector/backup"));
    run(sqlite3(&file).arg(format!(".backup {}", backup.display())));
    fleet.reporting.remove(0);
    fleet.wait_for_problem("host_silent a");
    let restored_at = clock::utc();
    fs::rename(&backup, &file).unwrap();
    // Until the collector notices the restore, readers still find the old write-ahead log.
    let old_log = format!("{}-wal.replaced", file.display());
    wait_for("the old log to be renamed", || fs::metadata(&old_log).ok());
    let silent = fleet.wait_for_problem("host_silent a");
    // Allow 2 s, because the first heartbeat stored after the restore may have been sent just before the restore.
    assert!(
        since(&silent) > restored_at.before(2.0),
        "{restored_at} {silent:#}"
    );
}

#[test]
fn host_counts_as_dead_only_from_after_its_last_ping_reply() {
    let mut fleet = Fleet::start(&["a", "b"]);
    fleet.kill("a");
    fleet.wait_for_problem("host_dead a");
    let answered_at = clock::utc().before(0.01);
    let mut reply = fleet.reading("other-ctl", meters::HOST_CONNECTIVITY, 1);
    reply.sample.resource_id = "a".to_owned();
    fleet.site.send(&signed(&reply));
    fleet.wait_for_problem("host_silent a");
    // The second observer sends no more probe results, so the host becomes dead again.
    let dead = fleet.wait_for_problem("host_dead a");
    assert!(since(&dead) > answered_at, "{answered_at} {dead:#}");
}

#[test]
fn instance_conflict_begins_when_the_instance_starts_on_the_second_host() {
    let mut fleet = Fleet::start(&["a", "b"]);
    let report = |fleet: &mut Fleet, host: &str| {
        let mut reading = fleet.reading(host, meters::INSTANCE_STATE, 1);
        reading.sample.resource_id = "uuid".to_owned();
        let disks = ("disks".to_owned(), Value::List(vec!["rbd:vms".into()]));
        reading.sample.metadata.extend([disks]);
        fleet.site.send(&signed(&reading));
        fleet.wait("a status", |_| true)
    };
    let second_from = clock::utc().before(-3.0);
    wait_for("the instance to run for a while", || {
        report(&mut fleet, "a");
        (clock::utc() > second_from).then_some(())
    });
    let status = wait_for("the conflict", || {
        report(&mut fleet, "a");
        Some(report(&mut fleet, "b")).filter(|it| problem(it, "instance_twice a").is_some())
    });
    let twice = problem(&status, "instance_twice a").unwrap();
    assert!(
        since(twice) > second_from.before(0.01),
        "{second_from} {twice:#}"
    );
    assert_eq!(
        status["host_details"]["a"]["disks"],
        json!({"uuid": ["rbd:vms"]})
    );
}

#[test]
fn storage_loss_reported_by_a_cloned_host_is_not_attributed_to_the_original() {
    let mut fleet = Fleet::start(&["a", "b"]);
    let lose_storage = |fleet: &mut Fleet, host, epoch| {
        for (meter, volume) in [(meters::HEARTBEAT, 1), (meters::STORAGE_CONNECTIVITY, 0)] {
            let mut reading = fleet.reading(host, meter, volume);
            reading.identity.epoch = epoch;
            fleet.site.send(&signed(&reading));
        }
    };
    let wait = |fleet: &mut Fleet, host, name: &str| {
        wait_for(name, || {
            lose_storage(fleet, host, EPOCH + 1);
            let status = fleet.wait("a status", |_| true);
            assert!(problem(&status, "storage_lost a").is_none(), "{status:#}");
            problem(&status, name).map(drop)
        });
    };
    wait(&mut fleet, "a", "identity_conflict a");
    // A storage loss from an agent that restarted after a crash is accepted after a short delay.
    fleet.reporting.pop();
    wait(&mut fleet, "b", "storage_lost b");
    let (_, events) = fleet.compute_ha(&["events"]);
    assert!(
        events.contains(" b lost storage") && !events.contains(" a"),
        "{events}"
    );
}

#[test]
fn ambiguous_host_names_are_reported_instead_of_being_matched() {
    let mut fleet = Fleet::start(&["a", "A.example", "b.east", "b.west", "c"]);
    fleet.kill("b.east");
    fleet.unreachable = vec!["b"];
    let status = fleet.wait("the ambiguous names", |status| {
        missing_hosts(status) == ["host_silent b.east"] && problems(status).len() == 5
    });
    for (host, other) in [
        ("a", "A.example"),
        ("A.example", "a"),
        ("b.east", "b"),
        ("b.west", "b"),
    ] {
        let ambiguous = problem(&status, &format!("identity_conflict {host}")).unwrap();
        let sentence = format!("cannot tell whether {other} and {host} are the same host");
        assert_eq!(
            (words(ambiguous), &ambiguous["urgent"]),
            (&*sentence, &json!(false))
        );
    }
    let (code, text) = fleet.compute_ha(&["maintenance", "b", "--until", "1h", "--reason", "x"]);
    assert!(
        code == Some(1) && text.contains("b fits several hosts: b.east, b.west"),
        "{text}"
    );
}

#[test]
fn nova_events_are_found_by_the_agents_host_name() {
    let fleet = Fleet::start(&["a", "b"]);
    let insert = format!(
        "INSERT INTO ha_notification (message_id, sent_at, event, host) \
         VALUES ('m', {}, 'service.disabled', 'A.cloud.example')",
        clock::utc().before(60.0).unix_micros()
    );
    run(sqlite3(&fleet.site.database()).arg(insert));
    for (host, is_listed) in [("a", true), ("a.cloud.example", true), ("b", false)] {
        let (_, events) = fleet.compute_ha(&["events", "--host", host]);
        assert_eq!(events.contains("  a was disabled"), is_listed, "{events}");
    }
}

#[test]
fn only_announced_reboot_or_power_off_without_instances_suppresses_host_dead() {
    let announcements = [
        ("stop", 1, 0),
        ("reboot", 2, 3),
        ("empty", 3, 0),
        ("full", 3, 2),
    ];
    let mut fleet = Fleet::start(&["stop", "reboot", "empty", "full", "up"]);
    for (host, kind, running) in announcements {
        let mut reading = fleet.reading(host, meters::SHUTDOWN, kind);
        let running = ("running_instances".to_owned(), Value::Int(running));
        reading.sample.metadata.extend([running]);
        fleet.site.send(&signed(&reading));
        fleet.kill(host);
    }
    for (name, is_urgent, evidence) in [
        ("host_dead stop", true, "its agent was stopped"),
        ("host_silent reboot", false, "it announced a reboot"),
        ("host_silent empty", false, "it announced a power-off"),
        (
            "host_dead full",
            true,
            "while instances may have been running",
        ),
    ] {
        let found = fleet.wait_for_problem(name);
        assert!(
            found["urgent"] == is_urgent && words(&found).contains(evidence),
            "{found:#}"
        );
    }
    let sixteen_minutes = "UPDATE ha_observer_stored SET received_at = received_at - 960000000 WHERE observer = 'reboot'";
    run(sqlite3(&fleet.site.database()).arg(sixteen_minutes));
    let overdue = fleet.wait_for_problem("host_dead reboot");
    assert!(
        words(&overdue).contains("over 15 minutes ago"),
        "{overdue:#}"
    );
    assert_eq!(fleet.dead_hosts(), ["full", "reboot", "stop"]);
}

#[test]
fn maintenance_mutes_a_host_in_all_outputs_until_it_is_ended_or_expires() {
    let mut fleet = Fleet::start(&["a", "b", "c"]);
    let reason = "DIMM <b>'B2'</b>";
    let start = |fleet: &Fleet, until| {
        let arguments = [
            "maintenance",
            "A.example",
            "--until",
            until,
            "--reason",
            reason,
        ];
        let (code, text) = fleet.compute_ha(&arguments);
        assert!(
            code == Some(0) && text.starts_with("a is in maintenance until"),
            "{text}"
        );
    };
    start(&fleet, "2h");
    fleet.kill("a");
    let muted = fleet.wait_for_problem("host_silent a");
    assert!(
        muted["urgent"] == false && words(&muted).ends_with("in maintenance"),
        "{muted:#}"
    );
    assert_eq!(fleet.dead_hosts(), [""; 0]);
    assert_eq!(fleet.compute_ha(&["status", "--problems"]).0, Some(0));
    for command in ["status", "maintenance"] {
        assert!(fleet.compute_ha(&[command]).1.contains(reason), "{command}");
    }
    assert!(
        fleet
            .compute_ha(&["doctor"])
            .1
            .contains("1 host in maintenance")
    );

    let address = format!("{}:8780", fleet.site.ip);
    let mut serve = Command::new(program("compute-ha"));
    serve
        .arg("serve")
        .env("OS_DASHBOARD__HTTP_LISTEN", &address);
    serve
        .arg("--config-file")
        .arg(fleet.site.path("collector.conf"));
    let _dashboard = Process::start(&mut serve, &fleet.site.path("dashboard.log"));
    let get = |path: &str| {
        let output =
            run_unchecked(Command::new("curl").args(["-s", &format!("http://{address}{path}")]));
        String::from_utf8(output.stdout).unwrap()
    };
    fleet.wait("the pages and the API to show it as text", |_| {
        let shows = |path| get(path).contains("DIMM &lt;b&gt;'B2'&lt;/b&gt;");
        let host: Json = serde_json::from_str(&get("/v1/hosts/a")).unwrap_or_default();
        shows("/") && shows("/hosts/a") && host["details"]["maintenance"]["reason"] == reason
    });
    let metrics = wait_until("the metrics to show it", || {
        fleet.wait("a status", |_| true);
        let text = fleet.site.scrape(Daemon::Collector);
        let is_shown = text.contains("ceilometer_ha_host_maintenance{cluster=\"\",host=\"a\"} 1");
        is_shown.then(|| text.clone()).ok_or(text)
    });
    assert!(
        !metrics.contains("ceilometer_ha_host_silent_seconds{"),
        "{metrics}"
    );

    // Allow a small margin, because SQLite's clock has only millisecond resolution.
    let ended_at = clock::utc().before(0.01);
    assert_eq!(fleet.compute_ha(&["maintenance", "a", "--end"]).0, Some(0));
    let dead = fleet.wait_for_problem("host_dead a");
    assert!(
        dead["urgent"] == true && since(&dead) > ended_at,
        "{dead:#}"
    );
    start(&fleet, "3s");
    assert_eq!(fleet.dead_hosts(), [""; 0]);
    fleet.wait_for_problem("host_dead a");
}

#[test]
fn invalid_maintenance_commands_change_nothing() {
    let fleet = Fleet::start(&["node-1"]);
    let long = "x".repeat(256);
    for (arguments, code, message) in [
        (&["node-1"][..], 2, "--until"),
        (&["node-1", "--until", "2h"], 2, "--reason"),
        (&["--until", "2h", "--reason", "x"], 2, "<HOST|--tag"),
        (
            &["node-1", "--end", "--until", "2h", "--reason", "x"],
            2,
            "cannot be used with",
        ),
        (&["node-1", "--until", "soon", "--reason", "x"], 2, "'soon'"),
        (
            &["node-1", "--until", "2h", "--reason", " "],
            2,
            "1 to 255 characters",
        ),
        (
            &["node-1", "--until", "2h", "--reason", &long],
            2,
            "1 to 255 characters",
        ),
        (
            &["node-1", "--until", "-2h", "--reason", "x"],
            1,
            "is not in the future",
        ),
        (
            &["node-1", "--until", "400d", "--reason", "x"],
            1,
            "more than 366 days",
        ),
        (
            &["node-11", "--until", "2h", "--reason", "x"],
            1,
            "did you mean node-1",
        ),
        (&["node-1", "--end"], 0, "node-1 is not in maintenance"),
    ] {
        let (found, text) = fleet.compute_ha(&[&["maintenance"], arguments].concat());
        assert!(
            found == Some(code) && text.contains(message),
            "{arguments:?}: {text}"
        );
    }
    assert_eq!(fleet.site.number("SELECT count(*) FROM ha_maintenance"), 0);
}
