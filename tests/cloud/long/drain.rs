//! Tests drains and reserved hosts.

use std::fs;
use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use super::tenant;
use crate::lab::{Lab, items, wait_for};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// A second address of the storage server, which stands for a second path to it.
const SECOND_PATH: &str = "198.51.100.110";

const DRAIN_AFTER: Duration = Duration::from_secs(20);

fn shell(lab: &Lab, machine: &str, script: &str) {
    lab.run(&["on", machine, "sh", "-ec", script]);
}

fn host_of(lab: &Lab, id: &str) -> Json {
    lab.server(id)["OS-EXT-SRV-ATTR:host"].take()
}

fn service(lab: &Lab, node: &str) -> Json {
    lab.api(
        &format!("GET compute /os-services?host={node}"),
        &Json::Null,
    )["services"][0]
        .take()
}

/// Starts a drain of node-1, and does not wait for its end.
fn begin_drain(lab: &Lab) {
    shell(
        lab,
        "ctl-1",
        "compute-ha drain node-1 > /var/log/drain.log 2>&1 &",
    );
}

/// Starts a slow drain of node-1, and returns the target once the memory of the instance is being copied.
fn begin_slow_drain(lab: &Lab, id: &str) -> String {
    shell(lab, "node-1", &format!("virsh migrate-setspeed {id} 1"));
    begin_drain(lab);
    wait_for_copy(lab, id)
}

/// Returns the target of the instance's live migration, once its memory is being copied.
pub(super) fn wait_for_copy(lab: &Lab, id: &str) -> String {
    wait_for("the copy to begin", || {
        let listed = lab.api(
            &format!("GET compute /servers/{id}/migrations"),
            &Json::Null,
        );
        let row = &listed["migrations"][0];
        let is_copying = row["memory_processed_bytes"].as_u64() > Some(0);
        let target = row["dest_compute"].as_str().filter(|_| is_copying);
        target.map(str::to_owned).ok_or(listed.to_string())
    })
}

/// Pauses a node's agent until the decider has noticed, as heavy load can.
fn delay_readings(lab: &Lab, node: &str) {
    let pid = "$(pidof ceilometer-polling-ha)";
    shell(lab, node, &format!("kill -STOP {pid}"));
    wait_for("overdue readings", || {
        let report = lab.query(&format!("explain {node}"));
        let verdict = report["assessment"]["verdict"].as_str();
        let is_noticed = verdict.is_some_and(|it| it != "healthy");
        is_noticed.then_some(()).ok_or(report.to_string())
    });
    shell(lab, node, &format!("kill -CONT {pid}"));
}

/// The nodes on which a QEMU process of the instance exists.
fn nodes_running(lab: &Lab, id: &str) -> Vec<&'static str> {
    let runs = |node: &&str| {
        lab.attempt(&["on", node, "pgrep", "-f", &format!("qemu.*{id}")])
            .status
            .success()
    };
    NODES.into_iter().filter(runs).collect()
}

#[track_caller]
fn assert_one_evacuation(lab: &Lab) {
    let listed = lab.api(
        "GET compute /os-migrations?migration_type=evacuation",
        &Json::Null,
    );
    assert_eq!(items(&listed["migrations"]).count(), 1, "{listed:#}");
}

#[test]
fn only_a_host_that_alone_loses_a_storage_path_is_drained() {
    let lab = Lab::up(&[]);
    shell(
        &lab,
        "ceph-1",
        &format!("ip address add {SECOND_PATH}/24 dev storage"),
    );
    for node in NODES {
        let path = lab.etc(node, "ceilometer/ceilometer_ha.conf");
        let text = fs::read_to_string(&path)
            .unwrap()
            .replace("quorum = majority", "quorum = any");
        let key = "storage_server_address = ";
        fs::write(path, text.replace(key, &format!("{key}{SECOND_PATH}, "))).unwrap();
        lab.run(&["service", "restart", node, "agent"]);
    }
    lab.configure_deciders(&format!(
        "drain_mode = auto\ndrain_after = {}",
        DRAIN_AFTER.as_secs()
    ));
    let guests = lab.boot(["web:node-1:port,boot-volume", "db:node-1:port,data-volume"]);
    lab.wait_until_protected("node-1");

    shell(
        &lab,
        "ceph-1",
        &format!("ip address del {SECOND_PATH}/24 dev storage"),
    );
    let began = clock::now();
    wait_for("the shared fault to last", || {
        let report = lab.query("incidents");
        assert_eq!(report["incidents"], json!([]));
        (clock::now() > began + 3 * DRAIN_AFTER)
            .then_some(())
            .ok_or(report.to_string())
    });

    shell(
        &lab,
        "ceph-1",
        &format!("iptables -A INPUT -s 198.51.100.21 -d {SECOND_PATH} -j DROP"),
    );
    shell(
        &lab,
        "ceph-1",
        &format!("ip address add {SECOND_PATH}/24 dev storage"),
    );
    lab.wait_for_state("draining");
    delay_readings(&lab, "node-3");
    let incident = lab.wait_for_state("drained");
    assert_eq!(incident["drain"]["paths"], json!([SECOND_PATH]));
    lab.run(&["fault", "storage-cut", "node-1"]);
    lab.verify(&["web", "db"]);
    for id in &guests {
        assert_ne!(host_of(&lab, id), "node-1");
        let pause = lab.pause_at_migration(id);
        println!("{id} paused for {pause:.2} s");
        assert!(pause <= 2.0);
    }

    lab.run(&["repair", "node-1"]);
    wait_for("the drain to end", || {
        let answer = lab.query("drain node-1 --end");
        answer["message"]
            .as_str()
            .map(drop)
            .ok_or("refused".to_owned())
    });
    lab.wait_for_state("recovered");
    assert_eq!(service(&lab, "node-1")["status"], "enabled");
    assert_eq!(lab.query("maintenance"), json!([]));
}

/// The target's agent first sees the port just before Nova deletes the source's binding. That moment is short, so the
/// test holds the deletion back, and restarts the agent meanwhile.
#[test]
fn a_drained_guest_gets_its_network_although_the_targets_agent_skips_its_port() {
    let lab = Lab::up(&[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let rule = "INPUT -p tcp -m string --algo bm --string 'DELETE /v2.0/ports' -j DROP";
    shell(&lab, "ctl-1", &format!("iptables -A {rule}"));
    for node in ["node-2", "node-3"] {
        lab.run(&["service", "pause", node, "neutron-agent"]);
    }

    begin_drain(&lab);
    let target = wait_for("the migration", || {
        let host = tenant::host_of(&lab, &web);
        if host == "node-1" {
            return Err(host);
        }
        Ok(host)
    });
    lab.run(&["service", "kill", &target, "neutron-agent"]);
    wait_for("the agent to skip the port", || {
        let log = lab.run(&["on", &target, "cat", "/var/log/neutron-agent.log"]);
        let has_skipped = log.contains("is being migrated to host node-1");
        has_skipped.then_some(()).ok_or(log)
    });
    assert_eq!(tenant::port_of(&lab, &web)["status"], "DOWN");

    shell(&lab, "ctl-1", &format!("iptables -D {rule}"));
    lab.wait_for_state("drained");
    tenant::assert_answers_within(&lab, &[&web], clock::wall(), Duration::from_secs(30));
    lab.verify(&["web"]);
}

#[test]
fn a_drain_needs_its_right_and_survives_a_restart_of_the_deciders() {
    let lab = Lab::up(&["--credential", "evacuator"]);
    let [web, cold] = lab.boot(["web:node-1:port,boot-volume", "cold:node-1"]);
    lab.act(&cold, &json!({"os-stop": null}));
    lab.wait_for_status(&cold, "SHUTOFF");
    lab.wait_for_gates("node-1");

    let path = lab.etc("ctl-1", "nova/policy.yaml");
    let policy = fs::read_to_string(&path).unwrap();
    fs::write(&path, policy.replace("migrate_live\":", "unused\":")).unwrap();
    let refused = lab.query("drain node-1");
    assert!(
        refused["problem"]
            .as_str()
            .unwrap()
            .contains("may not live-migrate"),
        "{refused:#}"
    );
    assert!(refused["incident"].is_null());
    assert!(refused["warning"].to_string().contains("role service"));
    fs::write(&path, policy).unwrap();

    // Without KVM, QEMU 7.2 misses some writes to memory during a slow migration, and the guest then crashes.
    lab.wait_until_protected("node-1");
    lab.act(&web, &json!({"pause": null}));
    lab.wait_for_status(&web, "PAUSED");
    begin_slow_drain(&lab, &web);
    lab.restart_deciders();
    let incident = lab.wait_for_state("drained");
    let mut states =
        items(&incident["instances"]).map(|it| (it["name"].clone(), it["state"].clone()));
    assert!(
        states.any(|it| it == (json!("web"), json!("migrated"))),
        "{incident:#}"
    );
    assert_eq!(host_of(&lab, &cold), "node-1");
    assert_eq!(lab.query("maintenance")[0]["host"], "node-1");
    lab.act(&web, &json!({"unpause": null}));
    lab.verify(&["web"]);
}

#[test]
fn a_broken_live_migration_leaves_only_one_instance_in_error() {
    let lab = Lab::up(&[]);
    let guests = lab.boot(["web:node-1:port,boot-volume", "db:node-1:port,data-volume"]);
    lab.wait_until_protected("node-1");
    // The target writes a test file there. If that fails, nova-conductor puts the instance into error.
    for node in ["node-2", "node-3"] {
        shell(&lab, node, "mv /var/lib/nova/instances /var/lib/nova/moved");
    }
    shell(
        &lab,
        "ctl-1",
        "compute-ha drain node-1 > /var/log/drain.log 2>&1 &",
    );
    let incident = lab.wait_for_state("drain_stalled");
    lab.verify(&["web", "db"]);

    let is_in_error = |id: &&String| lab.server(id)["status"] == "ERROR";
    let failed = Vec::from_iter(guests.iter().filter(is_in_error));
    assert_eq!(failed.len(), 1, "{incident:#}");
    let reset = format!("openstack server set --state active {}", failed[0]);
    assert!(
        incident["needs"].to_string().contains(&reset),
        "{incident:#}"
    );
    let listed = lab.api("GET compute /os-migrations", &Json::Null);
    assert_eq!(items(&listed["migrations"]).count(), 1, "{listed:#}");
    println!("{:#}", incident["needs"]);
}

#[test]
fn a_guest_runs_once_after_the_source_of_its_migration_loses_power() {
    let lab = Lab::up(&[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let target = begin_slow_drain(&lab, &web);
    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
    assert_one_evacuation(&lab);
    assert_ne!(host_of(&lab, &web), target);
    assert_eq!(nodes_running(&lab, &web).len(), 1);
    lab.recover();
    assert_eq!(nodes_running(&lab, &web).len(), 1);
}

#[test]
fn a_guest_runs_once_after_the_target_and_then_the_source_lose_power() {
    let lab = Lab::up(&[]);
    lab.run(&["credential", "evacuator", "service"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let target = begin_slow_drain(&lab, &web);
    lab.run(&["fault", "power-loss", &target]);
    lab.wait_for_state("drain_stalled");
    lab.verify(&["web"]);
    assert_eq!(nodes_running(&lab, &web), ["node-1"]);

    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
    assert_eq!(nodes_running(&lab, &web).len(), 1);
}

#[test]
fn a_failover_lands_on_the_reserved_host_if_the_others_are_full() {
    let lab = Lab::up(&[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.append(
        "node-2",
        "nova/nova.conf",
        "[DEFAULT]\nram_allocation_ratio = 0.001\n",
    );
    lab.run(&["service", "restart", "node-2", "nova-compute"]);
    lab.set_service("node-3", "disabled");
    lab.wait_for_coverage(&web, "unprotected", &["no_capacity_estimated"]);

    let id = service(&lab, "node-3")["id"].take();
    let reserve = json!({"status": "disabled", "disabled_reason": "reserved"});
    lab.api(
        &format!("PUT compute /os-services/{}", id.as_str().unwrap()),
        &reserve,
    );
    lab.wait_until_protected("node-1");
    assert_eq!(
        lab.query("coverage")["summary"]["absorbable_failures"],
        json!({"lab": 1})
    );
    lab.run(&["fault", "power-loss", "node-1"]);
    let incident = lab.wait_for_state("evacuated");
    assert_eq!(incident["reserved_hosts"], json!(["node-3"]));
    assert_eq!(host_of(&lab, &web), "node-3");
    assert_eq!(service(&lab, "node-3")["status"], "enabled");
    lab.verify(&["web"]);
}

#[test]
fn a_guest_that_needed_a_second_migration_survives_the_loss_of_its_new_host() {
    let lab = Lab::up(&[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let target = begin_slow_drain(&lab, &web);
    lab.run(&["fault", "power-loss", &target]);
    lab.wait_for_state("drain_stalled");
    shell(
        &lab,
        "node-1",
        &format!("virsh migrate-setspeed {web} 10000"),
    );
    lab.act(&web, &json!({"os-resetState": {"state": "active"}}));
    // The failed migration has halted the drain.
    shell(
        &lab,
        "ctl-1",
        "compute-ha drain node-1 > /var/log/drain.log 2>&1 &",
    );
    lab.wait_for_state("drained");
    lab.query("drain node-1 --end");
    lab.wait_for_state("recovered");

    let host = host_of(&lab, &web);
    lab.run(&["fault", "power-loss", host.as_str().unwrap()]);
    wait_for("the evacuation", || {
        let server = lab.server(&web);
        let is_back = server["OS-EXT-SRV-ATTR:host"] == "node-1" && server["status"] == "ACTIVE";
        is_back.then_some(()).ok_or(server.to_string())
    });
    lab.verify(&["web"]);
    assert_eq!(nodes_running(&lab, &web), ["node-1"]);
    assert_one_evacuation(&lab);
}
