//! Tests when a host is reported as dead, using real daemons and one or several controllers.

use std::fs;
use std::process::Command;

use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::{Value as Json, json};

use crate::support::mariadb::Server;
use crate::support::namespace_fleet::{
    AGENT, COLLECTOR, NamespaceFleet, missing_hosts, problem, problems, since, words,
};
use crate::support::store::block;
use crate::support::{program, query, run, wait_for};

#[test]
fn dead_node_stays_dead_when_one_of_two_collectors_fails() {
    let mut cloud = NamespaceFleet::new(5, 2).start();
    assert_eq!(cloud.dead_hosts(), [""; 0]);
    cloud.power_off("node-3");
    cloud.wait_for_problem("host_dead node-3");
    let is_only_node_3_dead = |status: &Json| missing_hosts(status) == ["host_dead node-3"];
    cloud.assert_for(5, is_only_node_3_dead);
    assert_eq!(cloud.dead_hosts(), ["node-3"]);
    cloud.take("ctl-1", COLLECTOR).kill();
    cloud.assert_for(8, is_only_node_3_dead);
}

#[test]
fn aliases_maintenance_and_the_documented_query_work_on_mariadb() {
    let server = Server::start();
    let mut cloud = NamespaceFleet::new(3, 2);
    fs::write(cloud.path("hosts"), "NODE-1.example mg 10.79.2.11\n").unwrap();
    let url = server.url();
    cloud.options = format!("[database]\nconnection = {url}\n[central]\nhosts_file = hosts");
    let mut dbsync = Command::new(program(COLLECTOR));
    run(dbsync
        .arg("dbsync")
        .arg("--config-file")
        .arg(cloud.config("gw")));
    let mut cloud = cloud.start();
    let maintenance = [
        "maintenance",
        "node-2",
        "--until",
        "1h",
        "--reason",
        "caf\u{e9} \u{1f527}",
    ];
    assert_eq!(cloud.compute_ha(&maintenance).0, Some(0));
    for node in ["node-1", "node-2"] {
        cloud.power_off(node);
    }
    let expected = ["host_dead node-1", "host_silent node-2"];
    let status = cloud.wait_for_status("both nodes", |it| missing_hosts(it) == expected);
    assert_eq!(
        status["host_details"]["node-2"]["maintenance"]["reason"],
        maintenance[5]
    );
    let dead = server.sql(block("dead_hosts").unwrap()).concat();
    assert!(
        dead.contains("node-1") && !dead.contains("node-2"),
        "{dead}"
    );
    assert_eq!(
        cloud.compute_ha(&["maintenance", "node-2", "--end"]).0,
        Some(0)
    );
    cloud.wait_for_problem("host_dead node-2");
}

#[test]
fn node_that_also_runs_a_collector_is_reported_dead_in_a_two_node_cloud() {
    let mut cloud = NamespaceFleet::new(2, 0).start();
    // Make node-1's own collector the last one to store its readings.
    cloud.take("node-2", COLLECTOR).kill();
    let stored_by = "SELECT collector FROM ha_observer WHERE observer = 'node-1'";
    wait_for("its own collector to store it", || {
        (query(&cloud.path("ha.sqlite"), stored_by)[0]["collector"] == "node-1:4953").then_some(())
    });
    cloud.power_off("node-1");
    cloud.spawn("node-2", COLLECTOR);
    cloud.wait_for_problem("host_dead node-1");
    cloud.assert_for(8, |status| missing_hosts(status) == ["host_dead node-1"]);
}

#[test]
fn losing_all_nodes_is_urgent_although_the_controller_still_reports() {
    let mut cloud = NamespaceFleet::new(3, 1).start();
    assert_eq!(cloud.compute_ha(&["status", "--problems"]).0, Some(0));
    for node in ["node-1", "node-2", "node-3"] {
        cloud.power_off(node);
    }
    cloud.wait_for_problem("collector_deaf");
    assert_eq!(cloud.compute_ha(&["status", "--problems"]).0, Some(3));
    assert_eq!(cloud.dead_hosts(), [""; 0]);
}

#[test]
fn dead_since_time_is_when_both_the_agent_and_ping_replies_had_stopped() {
    let mut cloud = NamespaceFleet::new(3, 1).start();
    assert!(cloud.take("node-1", AGENT).terminate().success());
    let silent = cloud.wait_for_problem("host_silent node-1");
    let cut_at = clock::utc();
    cloud.power_off("node-1");
    let dead = cloud.wait_for_problem("host_dead node-1");
    assert!(
        since(&silent) < cut_at && cut_at < since(&dead),
        "{silent:#} {dead:#}"
    );
    assert!(words(&dead).contains("its agent was stopped"), "{dead:#}");
}

#[test]
fn lone_controller_is_listed_as_observer_and_rejected_datagrams_are_urgent() {
    let cloud = NamespaceFleet::new(0, 1).start();
    let status = cloud.wait_for_status("the observer", |it| {
        it["observers"][0]["observer"] == "ctl-1"
    });
    assert_eq!(
        (&status["hosts"], &status["problems"]),
        (&json!([]), &json!([]))
    );
    assert!(
        cloud
            .compute_ha(&["status"])
            .1
            .contains("No host has reported yet")
    );

    cloud.inside("gw", "bash -c 'echo garbage > /dev/udp/10.79.2.1/4953'");
    assert_eq!(cloud.wait_for_problem("collector_deaf")["urgent"], true);
}

#[test]
fn stopped_collector_does_not_make_reporting_hosts_count_as_silent() {
    let mut cloud = NamespaceFleet::new(3, 1).start();
    let collector = cloud.take("ctl-1", COLLECTOR);
    collector.signal(Signal::SIGSTOP);
    cloud.assert_for(7, |status| missing_hosts(status).is_empty());
    cloud.wait_for_problem("collector_silent");
    collector.signal(Signal::SIGCONT);
    cloud.wait_until_healthy();
    cloud.take("ctl-1", AGENT).kill();
    cloud.wait_for_problem("host_silent ctl-1");
}

#[test]
fn a_node_that_filters_icmp_is_flagged_and_never_dead() {
    let mut cloud = NamespaceFleet::new(4, 1);
    cloud.reporting_network = 1;
    let mut cloud = cloud.start();
    cloud.inside("node-1", "iptables -A INPUT -p icmp -j DROP");
    cloud.wait_for_status("both contradictions", |status| {
        let has = |name, text| problem(status, name).is_some_and(|it| words(it).contains(text));
        has(
            "storage_lost node-1",
            "still arrive over the storage network",
        ) && has("network_lost node-1", "may be filtering ICMP")
    });
    let fit =
        "SELECT host FROM ha_present WHERE meter = 'storage_connectivity' AND fit_for_fencing = 0";
    let unfit = query(&cloud.path("ha.sqlite"), fit);
    assert_eq!(unfit, [json!({"host": "node-1"})]);

    cloud.take("node-1", AGENT).kill();
    cloud.power_off("node-2");
    cloud.wait_for_problem("host_dead node-2");
    let silent = cloud.wait_for_problem("host_silent node-1");
    assert!(
        words(&silent).contains("failed pings prove nothing"),
        "{silent:#}"
    );
    assert_eq!(cloud.dead_hosts(), ["node-2"]);
}

#[test]
fn probes_under_a_host_alias_count_for_the_same_host() {
    let mut cloud = NamespaceFleet::new(3, 1);
    let hosts = "NODE-1.cloud.example mg 10.79.2.11\nnode-2 mg 10.79.2.12\nnode-3. mg 10.79.2.13\n";
    fs::write(cloud.path("hosts"), hosts).unwrap();
    cloud.options = "[central]\nhosts_file = hosts\nlearn_hosts = false".to_owned();
    let mut cloud = cloud.start();
    let status = cloud.status().unwrap();
    assert_eq!(status["hosts"].as_array().unwrap().len(), 3);
    assert_eq!(
        status["host_details"]["node-1"]["aliases"][0],
        "NODE-1.cloud.example"
    );

    cloud.power_off("node-1");
    cloud.wait_for_status("one dead host", |it| problems(it) == ["host_dead node-1"]);
    assert_eq!(cloud.dead_hosts(), ["node-1"]);
    let (code, events) = cloud.compute_ha(&["events", "--host", "Node-1.cloud.example"]);
    assert!(
        code == Some(0) && events.contains("node-1 stopped reporting"),
        "{events}"
    );
}

mod slow {
    use super::*;

    #[test]
    fn blocking_udp_on_both_controllers_does_not_mark_nodes_as_silent() {
        let mut cloud = NamespaceFleet::new(4, 2).start();
        let firewall = |cloud: &NamespaceFleet, action: &str| {
            for controller in ["ctl-1", "ctl-2"] {
                cloud.inside(
                    controller,
                    &format!("iptables {action} INPUT -i mg -p udp -j DROP"),
                );
            }
        };
        firewall(&cloud, "-A");
        cloud.assert_for(9, |status| missing_hosts(status).is_empty());
        cloud.wait_for_problem("collector_deaf");
        assert_eq!(cloud.compute_ha(&["status", "--problems"]).0, Some(3));

        cloud.power_off("node-2");
        firewall(&cloud, "-D");
        cloud.wait_for_status(
            "only the node that died meanwhile to be missing",
            |status| {
                let missing = missing_hosts(status);
                assert!(
                    missing.iter().all(|it| it.ends_with("node-2")),
                    "{missing:?}"
                );
                missing == ["host_dead node-2"]
            },
        );
    }
}
