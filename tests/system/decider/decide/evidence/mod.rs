//! Tests how stored readings become the decider's evidence, on each database engine.

pub(crate) mod fleet;
mod guests;
mod storage_probes;

use ha_decider::evidence;
use ha_decider_core::{Excuse, GuestState, Heartbeat, ProbeResult, Storage};
use serde_json::json;

use self::fleet::{Fleet, GATEWAY, PATH, at};
use crate::support::store::Scratch;

/// Runs each function as a test on both database engines. Unlike with `on_each_engine!`, the functions are defined
/// outside the macro, so rustfmt can format them.
macro_rules! on_both_engines {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            mod quick {
                #[tokio::test]
                async fn on_sqlite() {
                    super::super::$name(super::super::Scratch::sqlite()).await;
                }
            }

            #[tokio::test]
            async fn on_mariadb() {
                super::$name(super::Scratch::mariadb()).await;
            }
        }
    )+};
}

use self::guests::{
    duplicates_are_current_reports_of_running_guests, only_a_recorded_stop_ends_a_run,
};

on_both_engines!(
    duplicates_are_current_reports_of_running_guests,
    only_a_recorded_stop_ends_a_run,
    silence_requires_a_non_legacy_agent_and_a_listening_collector,
    storage_is_not_lost_if_readings_still_arrive_over_the_storage_network,
    probe_results_account_for_aliases_subnets_and_ignored_pings,
    silence_counts_from_the_end_of_maintenance_or_an_announced_reboot,
    host_identity_comes_from_the_current_run_and_similar_names_are_a_conflict,
    pass_reads_changed_hosts_and_refreshes_the_rest_within_a_minute,
    guest_query_includes_reports_of_the_same_instances_from_other_hosts,
    only_guests_running_before_a_reboot_are_listed_as_interrupted,
    the_next_pass_reads_a_change_of_novas_storage,
    a_shared_directory_is_unavailable_while_a_live_agent_cannot_confirm_it,
);

fn unusable(reason: &str) -> Heartbeat {
    let reason = reason.to_owned();
    Heartbeat::Unusable { reason }
}

fn probes(fleet: &Fleet, host: &str) -> Vec<ProbeResult> {
    Vec::from_iter(fleet.hosts[host].probes.iter().map(|probe| probe.result))
}

/// Compares the evidence with the view `ha_host`, whose rules the evidence reader reimplements.
async fn assert_agrees_with_ha_host(fleet: &Fleet) {
    let text =
        "SELECT host, excuse, CASE WHEN state = 'dead' THEN 'dead' END FROM ha_host ORDER BY host";
    let expected = fleet.hosts.iter().map(|(name, host)| {
        let results = probes(fleet, name);
        let is_dead = matches!(host.heartbeat, Heartbeat::Silent { .. })
            && host.excuse.is_none()
            && !results.contains(&ProbeResult::Answers)
            && results
                .iter()
                .any(|it| matches!(it, ProbeResult::Down { .. }));
        let excuse = host.excuse.map(|excuse| excuse.to_string());
        vec![
            Some(name.clone()),
            excuse,
            is_dead.then(|| "dead".to_owned()),
        ]
    });
    assert_eq!(fleet.scratch.cells(text).await, Vec::from_iter(expected));
}

async fn silence_requires_a_non_legacy_agent_and_a_listening_collector(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    fleet.node("dies");
    fleet.node("legacy");
    fleet.node("mute").unset("compute.heartbeat");
    fleet.node("send-sample@ctl");
    fleet.run(5).await;
    let stored_by_0_7 = "UPDATE ha_state_stored SET quality = 'legacy' WHERE observer = 'legacy'";
    fleet.scratch.change(stored_by_0_7).await;
    fleet.read(&["legacy"]).await;
    assert_eq!(fleet.hosts["dies"].heartbeat, Heartbeat::Alive);
    assert_eq!(fleet.hosts["legacy"].heartbeat, unusable("legacy_agent"));
    assert_eq!(fleet.hosts["mute"].heartbeat, unusable("no_heartbeat"));
    assert!(!fleet.hosts.contains_key("send-sample@ctl"));

    fleet.agents.retain(|name, _| name.starts_with("steady"));
    fleet.run(5).await;
    assert_eq!(
        fleet.hosts["dies"].heartbeat,
        Heartbeat::Silent { since: at(5) }
    );
    assert_eq!(fleet.hosts["dies"].storage, Storage::Unknown);
    assert_eq!(fleet.hosts["legacy"].heartbeat, unusable("legacy_agent"));

    fleet.has_collector = false;
    fleet.run(7).await;
    for host in ["dies", "steady-1"] {
        assert_eq!(fleet.hosts[host].heartbeat, unusable("collector_silent"));
    }
    fleet.has_collector = true;
    fleet.run(1).await;
    assert_eq!(fleet.hosts["dies"].heartbeat, unusable("collector_deaf"));
    assert_eq!(fleet.hosts["steady-1"].heartbeat, Heartbeat::Alive);
}

async fn storage_is_not_lost_if_readings_still_arrive_over_the_storage_network(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    for name in ["cut", "filtered"] {
        let status = (format!("{name}/removed"), json!({"gateway": "removed"}));
        fleet
            .node(name)
            .set("storage_gateway.status", &status.0, 0.0, status.1);
    }
    fleet.run(2).await;
    assert_eq!(
        fleet.hosts["cut"].storage,
        Storage::Reachable { since: at(1) }
    );
    assert_eq!(fleet.hosts["cut"].gateways[0].up_since, Some(at(1)));
    for (name, paths) in [("cut", ["udp://other"]), ("filtered", [PATH])] {
        let agent = fleet.agent(name);
        agent.set(
            "storage_connectivity",
            name,
            0.0,
            json!({"storage_network_paths": paths}),
        );
        agent.unset("storage_gateway.status");
        let resource = format!("{name}/{GATEWAY}");
        agent.set(
            "storage_gateway.status",
            &resource,
            1.0,
            json!({"gateway": GATEWAY}),
        );
    }
    fleet.run(4).await;
    let lost = Storage::Lost {
        since: at(3),
        rounds: 4,
    };
    for (name, storage) in [("cut", lost), ("filtered", Storage::Unknown)] {
        let host = &fleet.hosts[name];
        assert_eq!(host.storage, storage);
        assert_eq!(host.do_only_probes_fail, name == "filtered");
        let gateways = host.gateways.iter().map(|it| (&*it.address, it.up_since));
        assert_eq!(Vec::from_iter(gateways), [(GATEWAY, None)]);
    }
}

async fn probe_results_account_for_aliases_subnets_and_ignored_pings(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "storage_networks = 10.9.0.0/16").await;
    let targets = [
        ("ctl-1", "DIES.example", "10.1.0.7"),
        ("ctl-2", "dies", "10.2.0.7"),
        ("ctl-3", "dies", "10.9.3.7"),
        ("ctl-4", "dies", "10.1.0.7"),
        ("dies", "dies", "10.1.0.7"),
    ];
    for (observer, name, address) in targets {
        fleet.observer(observer).probe(name, true, &[address]);
    }
    fleet.node("dies");
    fleet.node("filters");
    let alias = "INSERT INTO ha_host_alias VALUES ('DIES.example', 'dies')";
    fleet.scratch.run(alias).await;
    fleet.agent("ctl-1").probe("filters", false, &["10.1.0.7"]);
    fleet.run(6).await;
    fleet.read(&["dies"]).await;
    assert_eq!(probes(&fleet, "dies"), [ProbeResult::Answers; 4]);
    assert!(fleet.hosts["dies"].is_compute && !fleet.hosts["ctl-1"].is_compute);

    for (observer, name, address) in targets {
        fleet.agent(observer).probe(name, false, &[address]);
    }
    fleet
        .agents
        .retain(|name, _| !["dies", "filters"].contains(&name.as_str()));
    fleet.run(1).await;
    fleet.agent("ctl-4").unset("host.connectivity");
    fleet.run(5).await;
    let down = |on_storage| ProbeResult::Down {
        since: at(7),
        on_storage,
    };
    let expected = [down(true), down(false), down(true), ProbeResult::Unknown];
    assert_eq!(probes(&fleet, "dies"), expected);
    assert_eq!(probes(&fleet, "filters"), [ProbeResult::Unknown]);
    assert_agrees_with_ha_host(&fleet).await;
}

async fn silence_counts_from_the_end_of_maintenance_or_an_announced_reboot(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    let endings = [
        ("stop", 1.0, 0),
        ("reboot", 2.0, 1),
        ("empty", 3.0, 0),
        ("busy", 3.0, 1),
    ];
    for name in endings.map(|it| it.0).into_iter().chain(["planned"]) {
        fleet.node(name);
        fleet.observer("ctl").probe(name, true, &[]);
    }
    fleet.run(4).await;
    let until = at(20).unix_micros();
    fleet
        .scratch
        .run(&format!(
            "INSERT INTO ha_maintenance VALUES ('planned', 0, {until}, '', '')"
        ))
        .await;
    for (name, kind, running) in endings {
        fleet.agent(name).set(
            "compute.shutdown",
            name,
            kind,
            json!({"running_instances": running}),
        );
    }
    fleet.run(1).await;
    let names = ["stop", "reboot", "empty", "busy", "planned"];
    let excuses = [
        None,
        Some(Excuse::Reboot),
        Some(Excuse::Poweroff),
        None,
        Some(Excuse::Maintenance),
    ];
    assert_eq!(names.map(|name| fleet.hosts[name].excuse), excuses);
    assert_eq!(
        names.map(|name| fleet.hosts[name].is_agent_stopped),
        [true, false, false, false, false]
    );

    for name in names {
        fleet.agents.remove(name);
        fleet.agent("ctl").probe(name, false, &[]);
    }
    fleet.run(5).await;
    assert_agrees_with_ha_host(&fleet).await;
    fleet.run(11).await;
    assert_eq!(
        fleet.hosts["planned"].heartbeat,
        Heartbeat::Silent { since: at(20) }
    );
    fleet.second = 898;
    fleet.run(6).await;
    assert_eq!(fleet.hosts["reboot"].excuse, Some(Excuse::Reboot));
    assert_agrees_with_ha_host(&fleet).await;
    fleet.run(1).await;
    assert_eq!(
        fleet.hosts["reboot"].heartbeat,
        Heartbeat::Silent { since: at(905) }
    );
    assert_agrees_with_ha_host(&fleet).await;
}

async fn host_identity_comes_from_the_current_run_and_similar_names_are_a_conflict(
    scratch: Scratch,
) {
    let mut fleet = Fleet::new(scratch, "").await;
    for name in ["twin", "other", "restarts"] {
        fleet.node(name);
    }
    fleet.run(2).await;
    fleet.node("TWIN.example");
    let info = json!({"system_uuid": "uuid-2"});
    fleet
        .node("other.example")
        .set("compute.host", "other.example", 1.0, info);
    fleet.run(1).await;
    let heartbeats = ["twin", "TWIN.example", "other"].map(|it| fleet.hosts[it].heartbeat.clone());
    let conflict = unusable("identity_conflict");
    assert_eq!(heartbeats, [conflict.clone(), conflict, Heartbeat::Alive]);
    fleet.agents.remove("TWIN.example");
    fleet
        .scratch
        .run("DELETE FROM ha_observer_stored WHERE observer = 'TWIN.example'")
        .await;
    fleet.read(&[]).await;
    assert_eq!(fleet.hosts["twin"].heartbeat, Heartbeat::Alive);
    assert!(!fleet.hosts.contains_key("TWIN.example"));

    for (boot_id, expected) in [
        (None, (None, None)),
        (Some("boot-1"), (Some("boot-1"), Some("uuid-1"))),
        (Some("boot-2"), (Some("boot-2"), None)),
    ] {
        let agent = fleet.agent("restarts");
        agent.epoch += 1;
        agent.unset("compute.host");
        agent.unset("compute.heartbeat");
        if let Some(boot_id) = boot_id {
            agent.set(
                "compute.heartbeat",
                "restarts",
                0.0,
                json!({"boot_id": boot_id}),
            );
        }
        fleet.tick().await;
        fleet.read(&["restarts"]).await;
        let host = &fleet.hosts["restarts"];
        assert_eq!(
            (host.boot_id.as_deref(), host.system_uuid.as_deref()),
            expected
        );
    }
}

async fn pass_reads_changed_hosts_and_refreshes_the_rest_within_a_minute(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    for number in 0..300 {
        let name = format!("node-{number}");
        fleet.node(&name);
        fleet.observer("ctl").probe(&name, true, &["10.1.0.7"]);
    }
    assert_eq!(fleet.run(1).await, 303);
    assert_eq!(fleet.run(1).await, 0, "the rolling refresh reads batches");
    assert_eq!(fleet.run(4).await, 30, "only the rolling refresh");
    if !fleet.scratch.is_sqlite() {
        // MariaDB and MySQL keep their status tables in different schemas.
        let lookups = |scratch: &mut Scratch| -> u64 {
            let row = scratch
                .server()
                .sql("SHOW GLOBAL STATUS LIKE 'Handler_read_key'");
            row[0].split_whitespace().nth(1).unwrap().parse().unwrap()
        };
        let before = lookups(&mut fleet.scratch);
        assert_eq!(fleet.read(&["node-7", "node-8"]).await, 2);
        let lookups = lookups(&mut fleet.scratch) - before;
        assert!(lookups < 300, "{lookups} index lookups for two hosts");
    }

    fleet
        .agent("node-1")
        .set("storage_connectivity", "node-1", 0.0, json!({}));
    let tags =
        json!({"user_metadata": {"rack": "r2", "storage": "true", "control": "No", "row": "7"}});
    fleet
        .agent("node-2")
        .set("compute.heartbeat", "node-2", 0.0, tags);
    assert_eq!(fleet.run(1).await, 1);
    assert!(matches!(
        fleet.hosts["node-1"].storage,
        Storage::Lost { .. }
    ));
    assert_eq!(fleet.hosts["node-2"].domains, [""; 0]);

    // Extend the readings' validity, so that no reading expires and nothing is written to `ha_change`.
    let extend = "UPDATE ha_state_stored SET believed_for = 100000000; UPDATE ha_observer_stored SET believed_for = 100000000";
    fleet.scratch.run(extend).await;
    fleet.has_collector = false;
    for _ in 0..10 {
        fleet.second += 4;
        assert!(fleet.run(1).await < 303);
    }
    assert_eq!(fleet.hosts["node-2"].domains, ["rack=r2"]);
    assert_eq!(fleet.hosts["node-2"].roles, ["storage"]);
}

const SHARE: &str = "nfs:filer:/nova";
const UNAVAILABLE: &str = "unknown:unavailable";

fn report_store(fleet: &mut Fleet, host: &str, store: &str) {
    let metadata = json!({"nova_storage": [store]});
    fleet.node(host).set("instance.round", host, 0.0, metadata);
}

async fn the_next_pass_reads_a_change_of_novas_storage(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    for store in [SHARE, UNAVAILABLE, SHARE, "local:sda", SHARE] {
        report_store(&mut fleet, "target", store);
        fleet.run(1).await;
        assert_eq!(fleet.hosts["target"].hosting.nova_storage, [store]);
        // The following polls are stored as repeats.
        fleet.run(4).await;
    }
}

async fn a_shared_directory_is_unavailable_while_a_live_agent_cannot_confirm_it(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    let hosts = ["rebooted", "no-libvirt", "on-rbd", "dead"];
    let before = [SHARE, SHARE, "rbd:vms", SHARE];
    let stores = |fleet: &Fleet| hosts.map(|host| fleet.hosts[host].hosting.nova_storage.concat());
    for (host, store) in hosts.into_iter().zip(before) {
        report_store(&mut fleet, host, store);
    }
    fleet.run(2).await;

    fleet.agents.remove("dead");
    let booting = fleet.agents.remove("rebooted").unwrap();
    fleet.run(5).await;
    fleet.agents.insert("rebooted".to_owned(), booting);
    for host in ["rebooted", "no-libvirt", "on-rbd"] {
        fleet.agent(host).unset("instance.round");
    }
    fleet.agent("rebooted").epoch += 1;
    fleet.agent("on-rbd").epoch += 1;
    let agent = fleet.agent("no-libvirt");
    let pollster = "no-libvirt/instance.round";
    agent.set("pollster.failed", pollster, 16.0, json!({}));
    fleet.run(1).await;
    assert_eq!(stores(&fleet), [UNAVAILABLE, UNAVAILABLE, "rbd:vms", SHARE]);

    fleet.agent("no-libvirt").unset("pollster.failed");
    report_store(&mut fleet, "no-libvirt", SHARE);
    report_store(&mut fleet, "rebooted", SHARE);
    fleet.run(1).await;
    assert_eq!(stores(&fleet), before);
}

async fn guest_query_includes_reports_of_the_same_instances_from_other_hosts(scratch: Scratch) {
    use GuestState::{IoError, Paused, Running, Stopped};
    let mut fleet = Fleet::new(scratch, "").await;
    let on_ceph = json!({"disks": ["rbd:vms"], "rbd_fsids": ["ours"], "rbd_configured_monitors": ["10.0.0.1:3300"]});
    let reports = [
        ("source", "a", 1.0, on_ceph),
        ("source", "b", 3.0, json!({"reason": "ioerror"})),
        ("source", "c", 1.0, json!({"event": "io_error"})),
        ("source", "d", 5.0, json!({})),
        ("source", "e", 42.0, json!({})),
        ("target", "a", 3.0, json!({"reason": "migration"})),
        ("target", "unrelated", 1.0, json!({})),
        ("former", "a", 1.0, json!({})),
    ];
    for (host, instance, state, metadata) in reports {
        fleet
            .node(host)
            .set("instance.state", instance, state, metadata);
    }
    fleet.run(4).await;
    fleet.agents.remove("source");
    fleet.agent("former").unset("instance.state");
    fleet
        .agent("former")
        .set("instance.round", "former", 0.0, json!({}));
    fleet.run(5).await;
    let guests = evidence::guests(&fleet.database, "source", &["A".to_owned()])
        .await
        .unwrap();
    let found = guests
        .iter()
        .map(|it| (&*it.instance, &*it.host, it.state, it.is_current));
    let expected = [
        ("a", "source", Running, false),
        ("a", "target", Paused, true),
        ("b", "source", IoError, false),
        ("c", "source", IoError, false),
        ("d", "source", Stopped, false),
        ("e", "source", Paused, false),
    ];
    assert_eq!(Vec::from_iter(found), expected);
    assert_eq!(guests[0].disks, Some(vec!["rbd:vms".to_owned()]));
    assert_eq!(guests[0].rbd_fsids, ["ours@10.0.0.1:3300"]);
    assert_eq!((guests[1].disks.as_ref(), guests[1].since), (None, at(1)));
}

async fn only_guests_running_before_a_reboot_are_listed_as_interrupted(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    let set = |fleet: &mut Fleet, instance: &str, state: f64| {
        let agent = fleet.agent("node");
        agent.set("instance.state", instance, state, json!({}));
    };
    fleet.node("node");
    set(&mut fleet, "never-ran", 5.0);
    for instance in ["stopped-earlier", "stopped-by-shutdown", "running"] {
        set(&mut fleet, instance, 1.0);
    }
    fleet.run(2).await;
    set(&mut fleet, "stopped-earlier", 5.0);
    fleet.run(15).await;
    set(&mut fleet, "stopped-by-shutdown", 5.0);
    fleet.run(1).await;
    let mut agent = fleet.agents.remove("node").unwrap();
    fleet.run(15).await;
    agent.epoch += 1;
    fleet.agents.insert("node".to_owned(), agent);
    set(&mut fleet, "running", 5.0);
    fleet.run(2).await;
    let list = evidence::guest_list(&fleet.database, "node").await.unwrap();
    assert_eq!(list.guests.len(), 4);
    assert_eq!(
        Vec::from_iter(list.interrupted),
        ["running", "stopped-by-shutdown"]
    );

    // The host boots once more before a decider has started them.
    fleet.run(15).await;
    let mut agent = fleet.agents.remove("node").unwrap();
    fleet.run(15).await;
    agent.epoch += 1;
    fleet.agents.insert("node".to_owned(), agent);
    fleet.run(2).await;
    let list = evidence::guest_list(&fleet.database, "node").await.unwrap();
    assert_eq!(
        Vec::from_iter(list.interrupted),
        ["running", "stopped-by-shutdown"]
    );

    set(&mut fleet, "running", 1.0);
    fleet.run(2).await;
    let list = evidence::guest_list(&fleet.database, "node").await.unwrap();
    assert!(list.interrupted.is_empty(), "{list:?}");
}

#[tokio::test]
async fn overdue_hosts_are_read_in_rotation_but_a_lost_storage_at_once() {
    const HOSTS: usize = 300;
    let mut fleet = Fleet::new(Scratch::sqlite(), "").await;
    for number in 0..HOSTS {
        fleet.node(&format!("node-{number}"));
    }
    fleet.run(1).await;
    fleet.has_collector = false;
    assert!(fleet.run(8).await < HOSTS / 2);
    assert!(
        fleet
            .hosts
            .values()
            .all(|it| matches!(it.heartbeat, Heartbeat::Unusable { .. }))
    );

    fleet.has_collector = true;
    let lost = ["node-0", "node-150", "node-250", "node-99"];
    for name in lost {
        fleet
            .agent(name)
            .set("storage_connectivity", name, 0.0, json!({}));
    }
    assert!(fleet.run(1).await < HOSTS / 2);
    assert!(
        lost.iter()
            .all(|it| matches!(fleet.hosts[*it].storage, Storage::Lost { .. }))
    );
    fleet.run(3).await;
    assert!(
        fleet
            .hosts
            .values()
            .all(|it| it.heartbeat == Heartbeat::Alive)
    );
}
