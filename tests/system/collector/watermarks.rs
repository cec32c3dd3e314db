//! Tests that a real agent's unchanged readings are not written, and stay current all the same.

use std::fs;
use std::process::Command;

use crate::support::loopback::{Daemon, HOST, Loopback};
use crate::support::mariadb::{Cluster, Server};
use crate::support::process::Process;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run, wait_for_value, wait_until};

const STORAGE: &str = "FROM ha_present WHERE meter = 'storage_connectivity'";

pub(super) fn command(name: &str, site: &Loopback, arguments: &str) -> Command {
    let mut command = Command::new(program(name));
    command.args(arguments.split_whitespace());
    command
        .arg("--config-file")
        .arg(site.path("collector.conf"));
    command
}

/// Starts a collector with the default history on a new database.
fn collector(site: &Loopback, url: &str, name: &str) -> Process {
    let lines =
        format!("[DEFAULT]\nhost = {name}\n[database]\nhistory_interval = 30\nconnection = {url}");
    site.collector_config(&lines);
    run(&mut command("ceilometer-collector-ha", site, "dbsync"));
    site.collector_with(&lines)
}

fn agent_with(site: &Loopback, format: &str) -> Process {
    let (config, pipeline) = (site.agent_config(), site.path("pipeline_ha.yaml"));
    let text = fs::read_to_string(&pipeline).unwrap();
    fs::write(
        pipeline,
        text.replace(&site.url(), &format!("{}?format={format}", site.url())),
    )
    .unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    )
}

pub(super) fn rows(scratch: &Scratch, query: &str) -> Vec<String> {
    let runtime = tokio::runtime::Handle::current();
    tokio::task::block_in_place(|| runtime.block_on(scratch.query_lines(query)))
}

#[track_caller]
pub(super) fn wait_for_row(scratch: &Scratch, query: &str) -> String {
    wait_until(query, || {
        rows(scratch, query).pop().ok_or("no row".to_owned())
    })
}

fn assert_unchanged_host_stays_current(scratch: &Scratch, format: &str) {
    let site = Loopback::new();
    let _collector = collector(&site, scratch.url.expose(), "controller");
    let agent = agent_with(&site, format);
    // The stored reading is long overdue, and the states that release 0.1 and the query `paths` read are current.
    wait_for_row(scratch, "SELECT 1 FROM ha_present AS present, ha_state AS state, ha_path AS route, ha_clock,
        (SELECT max(received_at) AS at FROM ha_state_stored WHERE believed_for = 3000000) AS newest
        WHERE present.meter = 'storage_connectivity' AND present.verdict = 'up' AND present.rounds > 15
        AND state.meter = present.meter AND state.received_at > now - 3000000
        AND route.received_at > now - 3000000 AND newest.at < now - 5000000");
    let status = run(&mut command("compute-ha", &site, "status"));
    assert!(status.contains(HOST), "{status}");

    let alive_at = wait_for_row(scratch, "SELECT received_at FROM ha_observer");
    agent.kill();
    wait_for_row(
        scratch,
        &format!("SELECT 1 FROM ha_host WHERE state = 'silent' AND since >= {alive_at}"),
    );

    // The gap is dated from the last unchanged reading.
    let _agent = agent_with(&site, format);
    wait_for_row(
        scratch,
        &format!(
            "SELECT 1 FROM ha_change WHERE meter = 'storage_connectivity' AND before_until >= {alive_at} - 1000000"
        ),
    );
    wait_for_row(
        scratch,
        "SELECT 1 FROM ha_steady JOIN ha_observer USING (observer, epoch)",
    );

    // A host that is removed while it reports comes back.
    run(&mut command(
        "compute-ha",
        &site,
        &format!("forget {HOST} --force"),
    ));
    wait_for_row(scratch, &format!("SELECT 1 {STORAGE} AND verdict = 'up'"));
    assert_eq!(site.metric(Daemon::Collector, "store_errors_total"), 0);
}

on_each_engine! {
    async fn an_unchanged_host_stays_current_without_being_stored(scratch: Scratch) {
        assert_unchanged_host_stays_current(&scratch, "compact");
    }

    async fn ceilometers_format_is_not_stored_either_while_it_is_unchanged(scratch: Scratch) {
        assert_unchanged_host_stays_current(&scratch, "ceilometer");
    }
}

/// Starts a fleet with a reporter that sends to these collectors, and waits until it is registered.
fn fleet(sites: &[Loopback], server: &Server, hosts: u64) -> Process {
    let publishers = sites
        .iter()
        .map(|it| format!(" --publisher {}?format=compact", it.url()));
    let options = format!(
        "simulate-fleet --hosts {hosts} --instances 1 --observers 1 --for 600{}",
        String::from_iter(publishers)
    );
    let fleet = Process::start(
        &mut command("compute-ha", &sites[0], &options),
        &sites[0].path("fleet.log"),
    );
    wait_until_registered(server, (hosts + 1) * sites.len() as u64);
    fleet
}

/// Waits until this many paths follow a watermark that is current.
fn wait_until_registered(server: &Server, paths: u64) {
    let query = "SELECT count(*) FROM ha_steady JOIN ha_watermark ON id = watermark, ha_clock \
         WHERE block = -1 AND received_at IS NULL AND oldest > now - 3000000";
    wait_until("the hosts to be registered", || {
        let found = server.number(query);
        (found >= paths).then_some(()).ok_or(found.to_string())
    });
}

#[test]
fn the_probes_of_a_forgotten_host_return_on_mariadb() {
    let (server, sites) = (Server::start(), [Loopback::new()]);
    let _collector = collector(&sites[0], &server.url(), "controller");
    let _fleet = fleet(&sites, &server, 3);
    let probes = "SELECT count(*) FROM ha_state WHERE resource_id LIKE 'simulated-00001%' AND observer <> 'simulated-00001'";
    let before = server.number(probes);
    assert!(before > 0);
    run(&mut command(
        "compute-ha",
        &sites[0],
        "forget simulated-00001 --force",
    ));
    wait_for_value("the probes", &before, || server.number(probes));
}

#[test]
fn an_idle_fleet_leaves_little_in_mariadbs_binary_log() {
    let server = Server::start_with(&["--log-bin=binlog", "--binlog-format=ROW"]);
    let sites = [Loopback::new()];
    let _collector = collector(&sites[0], &server.url(), "controller");
    let _fleet = fleet(&sites, &server, 3);
    let count = |file: &str, text: &str| {
        let events = server.sql(&format!("SHOW BINLOG EVENTS IN '{file}'"));
        events
            .iter()
            .filter(|event| event.contains("Annotate_rows") && event.contains(text))
            .count()
    };
    server.sql("FLUSH BINARY LOGS");
    assert!(count("binlog.000001", "INTO ha_state_stored") > 0);
    assert_eq!(
        count("binlog.000001", "('simulated-00001','storage_connectivity'"),
        0
    );
    assert!(count("binlog.000001", ")VALUES(@0,@1,") > 0);

    wait_until("heartbeats without other writes", || {
        let counts =
            ["ha_collector", "ha_listener", "ha_writer"].map(|table| count("binlog.000002", table));
        let [heartbeats, listeners, writers] = counts;
        let is_little = heartbeats >= 8 && listeners < heartbeats / 2 && writers < heartbeats;
        is_little.then_some(()).ok_or(format!("{counts:?}"))
    });
}

#[test]
fn the_views_look_up_single_hosts_by_key_on_mariadb() {
    let (server, sites) = (Server::start(), [Loopback::new()]);
    let _collector = collector(&sites[0], &server.url(), "controller");
    let _fleet = fleet(&sites, &server, 30);
    server.sql("ANALYZE TABLE ha_steady, ha_state_stored, ha_observer_stored, ha_path_stored");
    for view in ["ha_present", "ha_state", "ha_observer", "ha_path"] {
        let plan = server.sql(&format!(
            "EXPLAIN SELECT * FROM {view} WHERE observer = 'simulated-00007'"
        ));
        assert!(
            plan.iter().any(|step| step.contains("\tsteady\t")),
            "{view}: {plan:#?}"
        );
        // These tables have a few rows, whatever the size of the fleet.
        let is_small = |step: &&String| {
            ["mark", "ha_watermark_path", "collector", "listener"]
                .iter()
                .any(|it| step.contains(&format!("\t{it}\t")))
        };
        let is_scan = |step: &&String| step.contains("\tALL\t") || step.contains("\tindex\t");
        let scans = Vec::from_iter(
            plan.iter()
                .filter(|it| is_scan(it) && !is_small(it) && !it.contains("<derived")),
        );
        assert!(scans.is_empty(), "{view}: {plan:#?}");
    }
    let plan = server.sql("EXPLAIN SELECT * FROM ha_host");
    // MariaDB builds an index on the probes, and MySQL a hash table.
    let has_key = |step: &String| {
        let is_hashed = server.is_mysql() && step.contains("(hash join)");
        step.contains("\t<derived") && (step.contains("key0") || is_hashed)
    };
    assert!(
        plan.iter().any(has_key),
        "the probes have no index: {plan:#?}"
    );
}

mod slow {
    use super::*;

    #[test]
    fn unchanged_hosts_are_quiet_again_after_the_writer_is_killed_on_galera() {
        const HOSTS: u64 = 6;
        let (mut cluster, sites) = (Cluster::start(), [Loopback::new(), Loopback::new()]);
        let url = cluster.url(&[0, 1, 2]);
        let _collectors = [0, 1].map(|it| collector(&sites[it], &url, &format!("ctl-{it}")));
        let _fleet = fleet(&sites, &cluster.nodes[2], HOSTS);
        cluster.nodes[0].kill();
        let survivor = &cluster.nodes[2];
        let killed_at = survivor.number("SELECT now FROM ha_clock");
        wait_until("every host to be current again", || {
            assert_eq!(
                survivor.number("SELECT count(*) FROM ha_host WHERE state IN ('silent', 'dead')"),
                0
            );
            let current = survivor.number(&format!(
                "SELECT count(*) {STORAGE} AND verdict = 'up' AND observed_at > {killed_at} + 3000000"
            ));
            (current == HOSTS).then_some(()).ok_or(current.to_string())
        });
        wait_until_registered(survivor, 2 * (HOSTS + 1));
    }
}
