//! A collector that receives nothing must not make the fleet look dead. These end-to-end tests on loopback check that a
//! collector failure never causes a host to be reported as silent. They also check that a host that really stops
//! reporting is detected.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use ha_model::{Reading, UtcTime, Value, meters};
use ha_support::clock;
use nix::sys::signal::Signal;

use crate::support::loopback::{Daemon, Lock, Loopback, SECRET, reading, signed, signed_with};
use crate::support::process::Process;
use crate::support::{program, query, run, run_unchecked, sqlite3, wait_until};

/// Simulated hosts that report whenever the test polls their state.
struct Fleet {
    /// The collectors that the hosts can report to.
    to: Vec<Loopback>,
    beats: u64,
    /// How far the hosts' clocks are behind, in seconds.
    behind: i64,
}

impl Fleet {
    fn new(site: Loopback) -> Self {
        Fleet {
            to: vec![site],
            beats: 0,
            behind: 0,
        }
    }

    /// Sends readings from `hosts` to collector `to`. Returns each host's verdict as a decider reads it. For an unknown
    /// verdict, returns the reason instead.
    fn beat(&mut self, hosts: &[&str], to: usize) -> BTreeMap<String, String> {
        self.beats += 1;
        for host in hosts {
            for (offset, meter) in (1..).zip([meters::HEARTBEAT, meters::STORAGE_CONNECTIVITY]) {
                let reading = self.reading(host, 2 * self.beats + offset, meter);
                // The host `cut` sends only its first readings on the same path as the other hosts, and then switches
                // to another path.
                let path = match *host {
                    "cut" if self.beats > 1 => "udp://storage",
                    _ => "udp://test",
                };
                self.to[to].send(&signed_with(&reading, path, SECRET));
            }
        }
        let sql = "SELECT host, coalesce(reason, verdict) AS is_seen FROM ha_present \
                   WHERE meter = 'storage_connectivity'";
        let rows = query(&self.to[0].database(), sql);
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        let rows = rows.iter();
        rows.map(|row| (text(&row["host"]), text(&row["is_seen"])))
            .collect()
    }

    fn reading(&self, host: &str, seq: u64, meter: ha_model::Meter) -> Reading {
        let mut reading = reading(host, seq);
        let sent = reading.sample.timestamp.unix_micros() - self.behind * 1_000_000;
        reading.sample.timestamp = UtcTime::from_unix_micros(sent);
        reading.sample.meter = meter;
        reading
            .sample
            .metadata
            .insert("interval".to_owned(), Value::from(1.0));
        reading
    }

    /// Keeps `hosts` reporting until all states are as expected. Meanwhile, only the hosts in `silent` may be shown as
    /// silent.
    #[track_caller]
    fn wait(&mut self, (hosts, to): (&[&str], usize), expected: &[(&str, &str)], silent: &[&str]) {
        let expected: BTreeMap<String, String> = expected
            .iter()
            .map(|(host, seen)| ((*host).to_owned(), (*seen).to_owned()))
            .collect();
        let mut since = None;
        wait_until("the expected host states", || {
            let seen = self.beat(hosts, to);
            for (host, is_seen) in &seen {
                let is_dead = ["silent", "stale"].contains(&is_seen.as_str());
                assert!(
                    !is_dead || silent.contains(&host.as_str()),
                    "{host} is alive: {seen:?}"
                );
            }
            // A host shown as `collector_deaf` could become silent a little later, so require this state to persist for
            // a while.
            let stable_for = if expected.values().any(|seen| seen == "collector_deaf") {
                STABLE_FOR
            } else {
                Duration::ZERO
            };
            since = (seen == expected).then(|| since.unwrap_or_else(clock::now));
            let is_over = since.is_some_and(|since| clock::now() >= since + stable_for);
            is_over.then_some(()).ok_or(format!("{seen:?}"))
        });
    }
}

/// How long a state must persist: longer than the silence timeout of hosts that report every second.
const STABLE_FOR: Duration = Duration::from_secs(4);

const UP: [(&str, &str); 3] = [("a", "up"), ("b", "up"), ("c", "up")];

/// With only two hosts, only the missing collector heartbeat can reveal that the collector has failed.
#[test]
fn no_host_is_reported_silent_while_the_collector_is_paused_or_blocked() {
    let site = Loopback::new();
    let collector = site.collector();
    let mut fleet = Fleet::new(site);
    let both = (&["a", "b"][..], 0);
    let unknown = [("a", "collector_silent"), ("b", "collector_silent")];
    fleet.wait(both, &UP[..2], &[]);
    collector.signal(Signal::SIGSTOP);
    fleet.wait(both, &unknown, &[]);
    collector.signal(Signal::SIGCONT);
    fleet.wait(both, &UP[..2], &[]);
    let lock = Lock::hold(&fleet.to[0].database());
    fleet.wait(both, &unknown, &[]);
    lock.release();
    fleet.wait(both, &UP[..2], &[]);
    // A host that really stops reporting is shown as silent.
    fleet.wait((&["a"], 0), &[("a", "up"), ("b", "silent")], &["b"]);
}

#[test]
fn simultaneous_silence_of_all_hosts_is_reported_as_collector_deaf() {
    let site = Loopback::new();
    let _collector = site.collector();
    let mut fleet = Fleet::new(site);
    fleet.wait((&["a", "b", "c"], 0), &UP, &[]);
    let unknown = UP.map(|(host, _)| (host, "collector_deaf"));
    fleet.wait((&[], 0), &unknown, &[]);
    fleet.to[0].wait_for_unready(Daemon::Collector, "no readings from any of 3 hosts");
    let status = fleet.to[0].host("a").unwrap();
    assert_eq!(status["storage"]["reason"], "collector_deaf");
    // A test sample from the collector's own machine is no evidence that its network works.
    let test = "send-sample@controller";
    let mut expected = unknown.to_vec();
    expected.push((test, "up"));
    // The first test sample ends the period without readings, and all hosts then get a few seconds to report. Check
    // twice, so that the second check runs after that grace period.
    for _ in 0..2 {
        fleet.wait((&[test], 0), &expected, &[]);
    }
    // Once two hosts report again, the third is silent.
    wait_until("only the third host to be silent", || {
        let mut seen = fleet.beat(&["a", "b"], 0);
        seen.remove(test);
        let is_expected = seen.values().eq(["up", "up", "silent"]);
        is_expected.then_some(()).ok_or(format!("{seen:?}"))
    });
}

/// Starts two collectors on one database. `name` is the host name of the second collector.
fn two_collectors(name: &str) -> (Fleet, Process, Process) {
    let (first, second) = (Loopback::new(), Loopback::new());
    let one = first.collector();
    let database = first.database();
    let lines = format!(
        "[database]\nconnection = sqlite:///{}\n[DEFAULT]\nhost = {name}",
        database.display()
    );
    let other = second.collector_with(&lines);
    let mut fleet = Fleet::new(first);
    fleet.to.push(second);
    (fleet, one, other)
}

/// The address that hosts report to moves from one collector to another, like a virtual IP.
#[test]
fn surviving_collector_detects_silent_hosts_after_address_failover() {
    let (mut fleet, gone, _second) = two_collectors("second");
    fleet.wait((&["a", "b", "c"], 0), &UP, &[]);
    gone.kill();
    fleet.wait(
        (&[], 0),
        &UP.map(|(host, _)| (host, "collector_silent")),
        &[],
    );
    fleet.wait((&["a", "b"], 1), &[UP[0], UP[1], ("c", "silent")], &["c"]);
}

/// The surviving collector has never received readings on the path that one of the hosts uses.
#[test]
fn host_whose_only_path_led_to_the_dead_collector_is_not_reported_silent() {
    let (mut fleet, gone, _second) = two_collectors("second");
    let up = [("a", "up"), ("cut", "up")];
    fleet.wait((&["a", "cut"], 0), &up, &[]);
    let began = clock::now();
    wait_until("the host's other path to be unused for a while", || {
        let seen = fleet.beat(&["a", "cut"], 0);
        let is_over = clock::now() > began + STABLE_FOR;
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
    gone.kill();
    let mut since = None;
    wait_until("one to be taken over, and not the other", || {
        let seen = fleet.beat(&["a"], 1);
        assert_ne!(seen["cut"], "silent");
        let is_expected = (&*seen["a"], &*seen["cut"]) == ("up", "collector_silent");
        since = is_expected.then(|| since.unwrap_or_else(clock::now));
        let is_over = since.is_some_and(|since| clock::now() >= since + STABLE_FOR);
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
}

/// Several collectors share one URL if they are behind a load balancer, or if a DNS name has several addresses.
#[test]
fn hosts_are_not_silent_if_one_of_two_collectors_with_the_same_url_dies() {
    let (mut fleet, gone, _second) = two_collectors("second");
    let began = clock::now();
    wait_until("both collectors to receive for a while", || {
        fleet.beat(&["c", "d"], 1);
        let seen = fleet.beat(&["a", "b"], 0);
        let is_over = seen.len() == 4 && clock::now() > began + STABLE_FOR;
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
    gone.kill();
    let (a, b) = (("a", "collector_deaf"), ("b", "collector_deaf"));
    fleet.wait((&["c"], 1), &[a, b, ("c", "up"), ("d", "silent")], &["d"]);
}

/// Two collectors get the same name if a configuration file is copied.
#[test]
fn hosts_are_not_silent_if_one_of_two_collectors_with_the_same_name_dies() {
    let (mut fleet, gone, double) = two_collectors("controller");
    wait_until("the duplicate name to be logged", || {
        fleet.beat(&["a", "b"], 0);
        let is_reported = double.log().contains("has the same name");
        is_reported.then_some(()).ok_or(double.log())
    });
    gone.kill();
    let until = clock::now() + 2 * STABLE_FOR;
    wait_until("hosts to be overdue for long", || {
        let seen = fleet.beat(&[], 0);
        assert!(seen.values().all(|seen| seen != "silent"), "{seen:?}");
        (clock::now() > until)
            .then_some(())
            .ok_or(format!("{seen:?}"))
    });
}

#[test]
fn wrong_collector_clock_is_reported_and_no_host_is_reported_silent() {
    let site = Loopback::new();
    let _collector = site.collector();
    let mut fleet = Fleet::new(site);
    let both = (&["a", "b"][..], 0);
    fleet.wait(both, &UP[..2], &[]);
    fleet.behind = 360;
    fleet.wait(
        both,
        &[("a", "collector_deaf"), ("b", "collector_deaf")],
        &[],
    );
    fleet.to[0].wait_for_unready(Daemon::Collector, "the clocks of 2 of 2 reporting hosts");
    let mut doctor = Command::new(program("compute-ha"));
    let config = fleet.to[0].path("collector.conf");
    let found = run_unchecked(doctor.arg("doctor").arg("--config-file").arg(config));
    let found = String::from_utf8(found.stdout).unwrap();
    let words: Vec<&str> = found.split_whitespace().collect();
    let is_reported = words
        .join(" ")
        .contains("its clock is 6 min ahead of the clocks of all 2 hosts");
    assert!(is_reported, "{found}");
}

/// Sends readings of a host and waits until they are stored.
#[track_caller]
fn store(site: &Loopback, host: &str, numbers: std::ops::RangeInclusive<u64>) {
    for seq in numbers.clone() {
        site.send(&signed(&reading(host, seq)));
    }
    wait_until("readings to be stored", || {
        let missing: Vec<u64> = numbers
            .clone()
            .filter(|seq| !is_stored(site, host, *seq))
            .collect();
        missing
            .is_empty()
            .then_some(())
            .ok_or(format!("missing: {missing:?}"))
    });
}

fn is_stored(site: &Loopback, host: &str, seq: u64) -> bool {
    let sql = format!("SELECT count(*) AS n FROM sample WHERE message_id = '{host}-{seq}'");
    // Retry, because a query can fail between the file's replacement and the collector's next batch. During that time,
    // the old write-ahead log is still next to the new file.
    let answer = wait_until("an answer", || {
        let rows = query(&site.database(), &sql);
        rows.first().cloned().ok_or("none".to_owned())
    });
    answer["n"] == 1
}

/// After a backup is restored, readings stored since the backup are gone, and new readings go into the restored file.
#[test]
fn collector_writes_to_the_new_database_after_a_replacement() {
    let site = Loopback::new();
    let _collector = site.collector();
    let (file, backup) = (site.database(), site.path("collector/backup"));
    store(&site, "node-1", 1..=20);
    run(sqlite3(&file).arg(format!(".backup {}", backup.display())));
    store(&site, "node-1", 21..=40);
    fs::rename(&backup, &file).unwrap();
    store(&site, "node-1", 41..=60);
    assert!(is_stored(&site, "node-1", 20));
    assert!(
        !is_stored(&site, "node-1", 21),
        "the old log was taken for the new file's"
    );
    site.assert_intact();
    wait_until("a collector that is ready", || {
        match site.get(Daemon::Collector, "/readyz") {
            Some((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn the_http_endpoints_appear_once_their_address_can_be_bound() {
    let site = Loopback::new();
    let occupant = std::net::TcpListener::bind(site.http_address(Daemon::Agent)).unwrap();
    let agent = site.custom_agent(
        "node-1",
        "    - {name: s, interval: 1, meters: [compute.heartbeat], sinks: [ha_sink]}",
        &format!("http_listen = {}", site.http_address(Daemon::Agent)),
    );
    agent.wait_for_log("failed to bind the HTTP address");
    drop(occupant);
    site.wait_for_health(Daemon::Agent);
}
