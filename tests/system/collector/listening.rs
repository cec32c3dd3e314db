//! A collector that is deaf is not a fleet that is dead: whatever becomes of it, no host is shown to be silent
//! because nobody listened, and one that is silent is. Whole programs on loopback.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use ceilometer_ha::clock;
use ceilometer_ha::model::{Reading, UtcTime, Value, meters};
use nix::sys::signal::Signal;

use crate::support::process::Process;
use crate::support::site::{Daemon, Lock, SECRET, Site, reading, signed, signed_with};
use crate::support::{program, query, run, run_unchecked, sqlite3, wait_until};

/// Hosts that beat as long as somebody looks.
struct Fleet {
    /// Where they report.
    to: Vec<Site>,
    beats: u64,
    /// How far their clocks are behind, in seconds.
    behind: i64,
}

impl Fleet {
    fn new(site: Site) -> Self {
        Fleet {
            to: vec![site],
            beats: 0,
            behind: 0,
        }
    }

    /// Lets these hosts say that they live, to this collector, and looks at what a decider reads of all: by host the
    /// verdict or why there is none.
    fn beat(&mut self, hosts: &[&str], to: usize) -> BTreeMap<String, String> {
        self.beats += 1;
        for host in hosts {
            for (offset, meter) in (1..).zip([meters::HEARTBEAT, meters::STORAGE_CONNECTIVITY]) {
                let reading = self.reading(host, 2 * self.beats + offset, meter);
                // Its way to the others is dead but for its first words.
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

    fn reading(&self, host: &str, seq: u64, meter: ceilometer_ha::model::Meter) -> Reading {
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

    /// Waits until all hosts are seen as told, while some of them beat. Nobody else may be called silent meanwhile.
    #[track_caller]
    fn wait(&mut self, (hosts, to): (&[&str], usize), expected: &[(&str, &str)], silent: &[&str]) {
        let expected: BTreeMap<String, String> = expected
            .iter()
            .map(|(host, seen)| ((*host).to_owned(), (*seen).to_owned()))
            .collect();
        let mut since = None;
        wait_until("hosts to be seen so", || {
            let seen = self.beat(hosts, to);
            for (host, is_seen) in &seen {
                let is_dead = ["silent", "stale"].contains(&is_seen.as_str());
                assert!(
                    !is_dead || silent.contains(&host.as_str()),
                    "{host} lives: {seen:?}"
                );
            }
            // Whoever isn't heard might be called silent a little later.
            let stays = match expected.values().any(|seen| seen == "collector_deaf") {
                true => STAYS,
                false => Duration::ZERO,
            };
            since = (seen == expected).then(|| since.unwrap_or_else(clock::now));
            let is_over = since.is_some_and(|since| clock::now() >= since + stays);
            is_over.then_some(()).ok_or(format!("{seen:?}"))
        });
    }
}

/// For how long something has to stay so: longer than hosts that beat each second may be silent.
const STAYS: Duration = Duration::from_secs(4);

const UP: [(&str, &str); 3] = [("a", "up"), ("b", "up"), ("c", "up")];

/// With two hosts the sign of life alone tells.
#[test]
fn a_collector_that_is_stopped_or_cannot_store_makes_nobody_silent() {
    let site = Site::new();
    let collector = site.collector();
    let mut fleet = Fleet::new(site);
    let both = (&["a", "b"][..], 0);
    let unheard = [("a", "collector_silent"), ("b", "collector_silent")];
    fleet.wait(both, &UP[..2], &[]);
    collector.signal(Signal::SIGSTOP);
    fleet.wait(both, &unheard, &[]);
    collector.signal(Signal::SIGCONT);
    fleet.wait(both, &UP[..2], &[]);
    let lock = Lock::hold(&fleet.to[0].database());
    fleet.wait(both, &unheard, &[]);
    lock.release();
    fleet.wait(both, &UP[..2], &[]);
    // One that is silent is so.
    fleet.wait((&["a"], 0), &[("a", "up"), ("b", "silent")], &["b"]);
}

#[test]
fn a_fleet_that_falls_silent_at_one_moment_is_a_collector_that_hears_nobody() {
    let site = Site::new();
    let _collector = site.collector();
    let mut fleet = Fleet::new(site);
    fleet.wait((&["a", "b", "c"], 0), &UP, &[]);
    let unheard = UP.map(|(host, _)| (host, "collector_deaf"));
    fleet.wait((&[], 0), &unheard, &[]);
    fleet.to[0].wait_for_unready(Daemon::Collector, "no readings from any of 3 hosts");
    let status = fleet.to[0].host("a").unwrap();
    assert_eq!(status["storage"]["reason"], "collector_deaf");
    // Somebody on the collector's machine tries whether it gets anything, which says nothing of its network.
    let test = "send-sample@controller";
    let mut expected = unheard.to_vec();
    expected.push((test, "up"));
    // A gap ends with the first one, and after it everybody has some seconds to speak.
    for _ in 0..2 {
        fleet.wait((&[test], 0), &expected, &[]);
    }
    // Where two speak again, the third one is silent.
    wait_until("the third one alone to be silent", || {
        let mut seen = fleet.beat(&["a", "b"], 0);
        seen.remove(test);
        let is_so = seen.values().eq(["up", "up", "silent"]);
        is_so.then_some(()).ok_or(format!("{seen:?}"))
    });
}

/// Two collectors on one database, of which the second has this name.
fn two_collectors(name: &str) -> (Fleet, Process, Process) {
    let (first, second) = (Site::new(), Site::new());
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

/// The address that hosts report to moves from one collector to another, as with a virtual address.
#[test]
fn hosts_of_a_collector_that_is_gone_are_taken_over_by_one_that_hears_others_of_them() {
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

/// The collector that goes on hasn't heard one of the hosts for a while.
#[test]
fn a_host_that_only_the_dead_collector_heard_is_not_silent() {
    let (mut fleet, gone, _second) = two_collectors("second");
    let up = [("a", "up"), ("cut", "up")];
    fleet.wait((&["a", "cut"], 0), &up, &[]);
    let began = clock::now();
    wait_until("its other way to be dead for a while", || {
        let seen = fleet.beat(&["a", "cut"], 0);
        let is_over = clock::now() > began + STAYS;
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
    gone.kill();
    let mut since = None;
    wait_until("one to be taken over, and not the other", || {
        let seen = fleet.beat(&["a"], 1);
        assert_ne!(seen["cut"], "silent");
        let is_so = (&*seen["a"], &*seen["cut"]) == ("up", "collector_silent");
        since = is_so.then(|| since.unwrap_or_else(clock::now));
        let is_over = since.is_some_and(|since| clock::now() >= since + STAYS);
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
}

/// As behind a load balancer, or with a DNS name that has several addresses.
#[test]
fn a_collector_does_not_vouch_for_hosts_that_reached_another_one_by_the_same_url() {
    let (mut fleet, gone, _second) = two_collectors("second");
    let began = clock::now();
    wait_until("both collectors to receive for a while", || {
        fleet.beat(&["c", "d"], 1);
        let seen = fleet.beat(&["a", "b"], 0);
        let is_over = seen.len() == 4 && clock::now() > began + STAYS;
        is_over.then_some(()).ok_or(format!("{seen:?}"))
    });
    gone.kill();
    let (a, b) = (("a", "collector_deaf"), ("b", "collector_deaf"));
    fleet.wait((&["c"], 1), &[a, b, ("c", "up"), ("d", "silent")], &["d"]);
}

/// As with a configuration that was copied.
#[test]
fn a_collector_does_not_vouch_for_the_hosts_of_another_one_of_its_name() {
    let (mut fleet, gone, double) = two_collectors("controller");
    wait_until("it to notice", || {
        fleet.beat(&["a", "b"], 0);
        let is_told = double.log().contains("has the same name");
        is_told.then_some(()).ok_or(double.log())
    });
    gone.kill();
    let until = clock::now() + 2 * STAYS;
    wait_until("hosts to be overdue for long", || {
        let seen = fleet.beat(&[], 0);
        assert!(seen.values().all(|seen| seen != "silent"), "{seen:?}");
        (clock::now() > until)
            .then_some(())
            .ok_or(format!("{seen:?}"))
    });
}

#[test]
fn a_collector_whose_clock_is_wrong_says_so_and_calls_nobody_silent() {
    let site = Site::new();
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
    let is_told = words
        .join(" ")
        .contains("its clock is 6 min ahead of the clocks of all 2 hosts");
    assert!(is_told, "{found}");
}

/// Sends readings of a host and waits until they are stored.
#[track_caller]
fn store(site: &Site, host: &str, numbers: std::ops::RangeInclusive<u64>) {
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

fn is_stored(site: &Site, host: &str, seq: u64) -> bool {
    let sql = format!("SELECT count(*) AS n FROM sample WHERE message_id = '{host}-{seq}'");
    // Whoever reads between the file's replacement and the next batch finds the old log beside the new file.
    let answer = wait_until("an answer", || {
        let rows = query(&site.database(), &sql);
        rows.first().cloned().ok_or("none".to_owned())
    });
    answer["n"] == 1
}

/// A restored backup is the database from then on: what was stored since the backup is gone with the file that
/// it was in, and what comes after goes into the new one.
#[test]
fn a_database_that_is_replaced_is_written_into_from_then_on() {
    let site = Site::new();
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
