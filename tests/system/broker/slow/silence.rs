//! A failing broker or consumer must not cause any host to be reported as silent. Collector heartbeats cannot reveal
//! these failures, because they are sent over UDP.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::Signal;

use crate::support::loopback::{Lock, Loopback, SECRET};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{program, query, wait_until};

fn agent(site: &Loopback, server: &Server, host: &str) -> Process {
    let pipeline = "sources:\n  - {name: s, interval: 1, meters: [compute.heartbeat], sinks: [k]}\n\
                    sinks:\n  - {name: k, publishers: ['notifier://?policy=drop']}\n";
    fs::write(site.path("pipeline_ha.yaml"), pipeline).unwrap();
    let config = site.path(&format!("{host}.conf"));
    let text = format!(
        "[DEFAULT]\nhost = {host}\nstate_path = {}\ntransport_url = {}\n[agent]\nhttp_listen =\n\
         [publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n",
        site.path(host).display(),
        server.url()
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    let log = site.path(&format!("{host}.log"));
    Process::start(command.arg("--config-file").arg(config), &log)
}

/// Waits until hosts `a` and `b` have the expected heartbeat verdicts and at least `seconds` have passed. Fails if a
/// host is reported as silent in the meantime, unless that is its expected verdict.
#[track_caller]
fn wait_for(site: &Loopback, expected: [&str; 2], seconds: u64) {
    let until = clock::now() + Duration::from_secs(seconds);
    let sql = "SELECT coalesce(reason, verdict) AS state FROM ha_present \
               WHERE meter = 'compute.heartbeat' ORDER BY host";
    wait_until(&format!("{expected:?}"), || {
        let rows = query(&site.database(), sql);
        let states = Vec::from_iter(rows.iter().map(|row| row["state"].as_str().unwrap()));
        for (state, expected) in states.iter().zip(expected) {
            assert!(*state != "silent" || expected == "silent", "{states:?}");
        }
        let is_over = states == expected && clock::now() > until;
        is_over.then_some(()).ok_or(format!("{states:?}"))
    });
}

#[test]
fn no_host_is_reported_silent_when_the_broker_or_a_consumer_hangs() {
    assert_no_false_silence(0);
}

#[test]
fn no_host_is_reported_silent_either_if_unchanged_readings_are_not_stored() {
    assert_no_false_silence(30);
}

fn assert_no_false_silence(history_interval: u32) {
    let (server, site, other) = (Server::start(), Loopback::new(), Loopback::new());
    let lines = format!(
        "[database]\nhistory_interval = {history_interval}\nconnection = sqlite:///{}\n[DEFAULT]\ntransport_url = {}\n",
        site.database().display(),
        server.url()
    );
    let collectors = [
        site.collector_with(&lines),
        other.collector_with(&format!("{lines}host = controller-2")),
    ];
    let [a, _b] = ["a", "b"].map(|host| agent(&site, &server, host));
    wait_for(&site, ["up"; 2], 4);

    server.signal(Signal::SIGSTOP);
    wait_for(&site, ["collector_deaf"; 2], 7);
    server.signal(Signal::SIGCONT);
    wait_for(&site, ["up"; 2], 4);

    for collector in &collectors {
        // Take the database lock first, so that the collector cannot be holding the lock when it is stopped.
        let lock = Lock::hold(&site.database());
        collector.signal(Signal::SIGSTOP);
        lock.release();
        let until = clock::now() + Duration::from_secs(7);
        wait_until("the end of the pause", || {
            let silent = site.number("SELECT count(*) FROM ha_present WHERE reason = 'silent'");
            assert_eq!(silent, 0);
            (clock::now() > until).then_some(()).ok_or_else(String::new)
        });
        collector.signal(Signal::SIGCONT);
        wait_for(&site, ["up"; 2], 0);
    }

    a.kill();
    wait_for(&site, ["silent", "up"], 0);
}
