//! Unchanged readings that come through RabbitMQ are not written, and changes among them are.

use std::process::Command;

use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{program, run, wait_for_value};

const HOSTS: u64 = 6;

/// Counts the hosts whose storage is up, although no such reading was stored within its timeout.
const UP_WITHOUT_WRITES: &str = "SELECT count(*) FROM ha_present AS present \
     JOIN ha_state_stored AS state USING (observer, meter), ha_clock \
     WHERE meter = 'storage_connectivity' AND verdict = 'up' \
     AND state.received_at < now - 4000000";

/// The latest sample that a healthy host's row notes.
const NOTED_SAMPLES: &str = "SELECT history_at FROM ha_state_stored \
     WHERE observer = 'simulated-00006' AND meter = 'storage_connectivity'";

fn assert_only_changes_are_stored(also_over_udp: bool) {
    let (server, sites) = (Server::start(), [Loopback::new(), Loopback::new()]);
    let site = &sites[0];
    let _collectors = [0, 1].map(|number| {
        sites[number].collector_with(&format!(
            "[database]\nhistory_interval = 5\nconnection = sqlite:///{}\n[DEFAULT]\nhost = ctl-{number}\ntransport_url = {}",
            site.database().display(),
            server.url()
        ))
    });
    let simulation = |option: &str| {
        let mut command = Command::new(program("compute-ha"));
        command.args(["simulate-fleet", "--config-file"]);
        command.arg(site.path("collector.conf"));
        command.arg(option).arg(site.path("sent.json"));
        command
    };
    let mut options = format!(
        "--hosts {HOSTS} --instances 3 --for 36 --faults-after 24 --cut 1 --silent 1 --restart 1 --publisher notifier://"
    );
    if also_over_udp {
        options.extend(
            sites
                .iter()
                .map(|it| format!(" --publisher {}?format=compact", it.url())),
        );
    }
    let mut fleet = Process::start(
        simulation("--manifest").args(options.split(' ')),
        &site.path("fleet.log"),
    );
    wait_for_value("hosts without writes", &HOSTS, || {
        site.number(UP_WITHOUT_WRITES)
    });
    let noted = site.number(NOTED_SAMPLES);
    wait_for_value("a silent host", &1, || {
        site.number("SELECT count(*) FROM ha_host WHERE state = 'silent'")
    });
    assert!(fleet.wait().success());

    assert_eq!(site.number(NOTED_SAMPLES), noted);
    run(&mut simulation("--verify"));
    let losses =
        "SELECT count(*) FROM ha_change WHERE meter = 'storage_connectivity' AND volume = 0";
    assert_eq!(site.number(losses), 1);
    site.assert_no_duplicate_samples();
    wait_for_value("an empty queue", &Some(0), || {
        server.queue_length("metering_ha.sample")
    });
    for site in &sites {
        assert_eq!(site.metric(Daemon::Collector, "store_errors_total"), 0);
    }
}

#[test]
fn only_changes_are_stored_from_rabbitmq() {
    assert_only_changes_are_stored(false);
}

#[test]
fn only_changes_are_stored_from_rabbitmq_and_udp_together() {
    assert_only_changes_are_stored(true);
}
