//! Tests two collectors on one MariaDB server, to both of which every host sends its frames.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::loopback::{Daemon, Loopback, series_value};
use crate::support::mariadb::Server;
use crate::support::process::Process;
use crate::support::{program, run, wait_for, wait_until};

const STORAGE_UP: &str = "ha_present WHERE meter = 'storage_connectivity' AND verdict = 'up'";

struct Controllers {
    _fleet: Process,
    collectors: Vec<Process>,
    server: Server,
    sites: [Loopback; 2],
}

impl Controllers {
    fn start(hosts: u64) -> Self {
        let (sites, server) = ([Loopback::new(), Loopback::new()], Server::start());
        let lines = |number: usize| {
            let database = format!(
                "[database]\nhistory_interval = 30\nconnection = {}",
                server.url()
            );
            format!("[DEFAULT]\nhost = ctl-{number}\n{database}")
        };
        let config = sites[0].collector_config(&lines(0));
        let command = |name: &str, arguments: &str| {
            let mut command = Command::new(program(name));
            command.args(arguments.split_whitespace());
            command.arg("--config-file").arg(&config);
            command
        };
        run(&mut command("ceilometer-collector-ha", "dbsync"));
        let collectors = Vec::from_iter((0..2).map(|it| sites[it].collector_with(&lines(it))));
        let publishers = sites
            .each_ref()
            .map(|it| format!("--publisher {}?format=compact", it.url()));
        let fleet = format!(
            "simulate-fleet --hosts {hosts} --instances 5 --for 600 --ramp 1 {}",
            publishers.join(" ")
        );
        let fleet = Process::start(
            &mut command("compute-ha", &fleet),
            &sites[0].path("fleet.log"),
        );
        Controllers {
            _fleet: fleet,
            collectors,
            server,
            sites,
        }
    }

    /// Waits for this many rows, and asserts meanwhile that no host is silent.
    fn wait_for_rows(&self, what: &str, from: &str, expected: u64) {
        wait_until(what, || {
            let silent = "SELECT count(*) FROM ha_host WHERE state IN ('silent', 'dead')";
            assert_eq!(self.server.number(silent), 0);
            let count = self.server.number(&format!("SELECT count(*) FROM {from}"));
            (count >= expected).then_some(()).ok_or(count.to_string())
        });
    }

    /// Waits until each host has been current for five polls since now, on both paths, and is stored only once.
    fn wait_until_settled(&self, hosts: u64) {
        let now = self.server.number("SELECT now FROM ha_clock");
        let current = format!("{STORAGE_UP} AND rounds >= 5 AND observed_at > {now} + 5000000");
        self.wait_for_rows("current state", &current, hosts);
        let paths = "ha_path, ha_clock WHERE received_at > now - 3000000";
        self.wait_for_rows("both paths of each host", paths, 2 * hosts);
        // A collector that stored a reading again would add its path.
        let stored_once = format!("{STORAGE_UP} AND age > 0.75 AND json_length(paths) = 1");
        self.wait_for_rows("frames that were stored once", &stored_once, hosts / 4);
    }
}

#[test]
fn a_collector_leaves_unchanged_hosts_to_their_owner_and_takes_over_when_it_is_killed() {
    const HOSTS: u64 = 12;
    let mut controllers = Controllers::start(HOSTS);
    controllers.wait_until_settled(HOSTS);
    let of_second = "SELECT count(*) FROM ha_observer WHERE collector LIKE 'ctl-1:%'";
    let killed = usize::from(controllers.server.number(of_second) > HOSTS / 2);
    controllers.collectors.remove(killed).kill();

    let newest = controllers
        .server
        .number("SELECT max(received_at) FROM ha_observer");
    let taken_over = format!(
        "ha_observer WHERE collector NOT LIKE 'ctl-{killed}:%' AND received_at > {newest} + 6000000"
    );
    controllers.wait_for_rows("the takeover", &taken_over, HOSTS);
    // A gap of three polls would have been recorded as a change.
    let gaps = format!(
        "SELECT count(*) FROM ha_change WHERE meter = 'storage_connectivity' AND since > {newest}"
    );
    assert_eq!(controllers.server.number(&gaps), 0);
    assert_eq!(
        controllers.sites[1 - killed].metric(Daemon::Collector, "store_errors_total"),
        0
    );
}

mod slow {
    use super::*;

    #[test]
    fn state_becomes_current_again_after_an_overload_and_after_an_outage() {
        const HOSTS: u64 = 40;
        let mut controllers = Controllers::start(HOSTS);
        controllers.wait_until_settled(HOSTS);

        // The server stalls for longer than the readings are valid, and again as soon as it has committed something.
        let commit_age = |site: &Loopback| {
            series_value::<f64>(&site.scrape(Daemon::Collector), "commit_age_seconds").unwrap()
        };
        for _ in 0..3 {
            controllers.server.signal(Signal::SIGSTOP);
            let are_stalled = || controllers.sites.iter().all(|it| commit_age(it) > 4.0);
            wait_for("the stall", || are_stalled().then_some(()));
            controllers.server.signal(Signal::SIGCONT);
            wait_for("a commit", || (!are_stalled()).then_some(()));
        }
        controllers.wait_until_settled(HOSTS);

        controllers.server.kill();
        for site in &controllers.sites {
            let errors = || site.metric(Daemon::Collector, "store_errors_total");
            let before = errors();
            wait_for("a long outage", || (errors() > before + 8).then_some(()));
        }
        controllers.server.start_again();
        controllers.wait_until_settled(HOSTS);
    }
}
