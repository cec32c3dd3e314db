//! Follows docs/guide/routine.md from the latest release, while a node and the first controller are off.

use serde_json::json;

use super::quick_start::assert_broker_account_only_reads_host_queues;
use super::*;
use crate::releases;

const DEVICES: &str = "decider/fence_devices.yaml";
const TARGETS: &str = "config/prometheus/prometheus.yml.d/ceilometer-ha.yml";
const REMOVE: &str = "-e ceilometer_ha_state=absent -e ceilometer_ha_purge=true";

#[test]
fn routine_tasks_work_while_a_node_and_a_controller_are_off() {
    let lab = Lab::up(&["--kolla"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    let inventory = fs::read_to_string(lab.kolla("multinode")).unwrap();
    fs::write(
        lab.kolla("multinode"),
        inventory.replace("\nnode-3 ", "\n#node-3 "),
    )
    .unwrap();
    list_bmcs(&lab, &BMCS.replace("203.0.113.23,fencer,fencer,3\n", ""));
    sync_commits(&lab);
    install_latest_release(&lab);

    // OpenStack keeps running on the machine around this host.
    lab.run(&["service", "stop", "ctl-1", "host"]);
    lab.run(&["fault", "power-loss", "node-2"]);
    upgrade(&lab);
    fs::write(lab.kolla("multinode"), inventory).unwrap();
    add_node(&lab);
    change_bmc_password(&lab);

    lab.run(&["fault", "power-loss", "node-1"]);
    wait_for_incident(&lab, "node-1", "evacuated");
    lab.verify(&["web"]);
    assert_eq!(host_of(&lab, &web), "node-3");

    change_mode(&lab);
    // That run was the first of this version to reach the broker.
    assert_broker_account_only_reads_host_queues(&lab);
    recover(&lab, "node-1");
    lab.run(&["fault", "power-loss", "node-3"]);
    approve_failover(&lab, "node-3", "failed_powered_off");

    lab.run(&["service", "stop", "ctl-1", "host"]);
    assert_refused(&lab, REMOVE, &["of node-3 is open (evacuated)"]);
    wait_for("a leader", || {
        let report = query(&lab, "explain node-1");
        (report["source"] == "leader")
            .then_some(())
            .ok_or(report.to_string())
    });
    let report = query(&lab, "incidents");
    for open in items(&report["incidents"]).filter(|it| it["closed_at"].is_null()) {
        command(&lab, &format!("abandon {} --reason removal", open["id"]));
    }
    remove_nodes(&lab);
    uninstall(&lab);
}

fn list_bmcs(lab: &Lab, text: &str) {
    fs::write(lab.kolla("config/ceilometer-ha/bmcs.csv"), text).unwrap();
}

/// Returns the nodes that a text names.
fn nodes_in(text: &str) -> Vec<&'static str> {
    Vec::from_iter(HOSTS[2..].iter().copied().filter(|it| text.contains(it)))
}

#[track_caller]
fn assert_fenced_and_scraped(lab: &Lab, nodes: &[&str]) {
    assert_eq!(nodes_in(&installed(lab, "ctl-2", DEVICES)), nodes);
    let targets = fs::read_to_string(lab.kolla(TARGETS)).unwrap();
    assert_eq!(nodes_in(&targets), nodes);
    assert_contains(&targets, &["192.0.2.11:9182"]);
}

fn install_latest_release(lab: &Lab) {
    let packages = releases::build_directory(releases::latest()).join("packages");
    set_globals(
        lab,
        &json!({"ceilometer_ha_mode": "auto", "ceilometer_ha_packages": packages}),
    );
    let playbook = packages.join("ansible/deploy.yml");
    play(lab, playbook.to_str().unwrap(), "").unwrap_or_else(|printed| panic!("{printed}"));
}

fn upgrade(lab: &Lab) {
    write_globals(lab, &json!({}));
    let refusal = play(lab, PLAYBOOK, "").unwrap_err();
    assert_contains(&refusal, &["nobody would be told"]);
    // The probation only shortens the test.
    let options = json!({"decider": {"recovery_probation": 5}});
    set_globals(lab, &json!({"ceilometer_ha_options": options}));
    assert_contains(
        &deploy(lab, ""),
        &[
            "Skipped as unreachable: ctl-1, node-2.",
            "No host of the broker was reachable",
        ],
    );
    for host in ["ctl-2", "node-1"] {
        let version = lab.run(&["ssh", host, "ceilometer-polling-ha --version"]);
        assert_contains(&version, &[env!("CARGO_PKG_VERSION")]);
    }
    assert_contains(
        &installed(lab, "ctl-2", "ceilometer_ha.conf"),
        &[
            "mode = auto",
            "collectors = 192.0.2.11, ",
            "@192.0.2.11:3306/",
        ],
    );
    assert_has_no_libvirt_password(lab, "node-1");
    assert_fenced_and_scraped(lab, &["node-1", "node-2"]);
}

fn add_node(lab: &Lab) {
    list_bmcs(lab, BMCS);
    deploy(lab, "--limit node-3");
    assert_contains(
        &installed(lab, "node-3", "ceilometer_ha.conf"),
        &["collectors = 192.0.2.11, "],
    );
    assert_fenced_and_scraped(lab, &HOSTS[2..]);
}

/// The BMC of the node that is off does not answer meanwhile.
fn change_bmc_password(lab: &Lab) {
    let password = "{{s3cret}}'#$x";
    let change = format!(
        "on rack ipmitool -I lanplus -C 3 -H 203.0.113.21 -U fencer -P fencer user set password 2 {password}"
    );
    lab.run(&Vec::from_iter(change.split(' ')));
    list_bmcs(
        lab,
        &BMCS.replace("21,fencer,fencer", &format!("21,fencer,{password}")),
    );
    lab.run(&["fault", "bmc-loss", "node-2"]);
    deploy(lab, "--limit node-1");
    lab.run(&["repair", "node-2"]);
    assert_contains(&installed(lab, "ctl-2", DEVICES), &[password]);
    assert_fenced_and_scraped(lab, &HOSTS[2..]);
}

/// The first controller then returns with an old release, mode, credential and list of devices.
fn change_mode(lab: &Lab) {
    deploy(lab, "--limit control -e ceilometer_ha_mode=approve");
    let shared = |host| {
        ["decider/clouds.yaml", "collector/host_keys", DEVICES].map(|it| installed(lab, host, it))
    };
    let current = shared("ctl-2");
    lab.run(&["service", "start", "ctl-1", "host"]);
    wait_for("ctl-1 to boot", || {
        let output = lab.attempt(&["ssh", "ctl-1", "systemctl is-active compute-ha-decider"]);
        output.status.success().then_some(()).ok_or(text(&output))
    });
    deploy(lab, "");
    for host in ["ctl-1", "ctl-2"] {
        assert_contains(
            &installed(lab, host, "ceilometer_ha.conf"),
            &["mode = approve", COLLECTORS],
        );
        assert!(shared(host) == current, "{host} has outdated files");
        assert_contains(
            &installed(lab, host, "decider/nova_transport_url"),
            &["@192.0.2.11:5672/"],
        );
    }
}

/// One of the two is running, and one is off.
fn remove_nodes(lab: &Lab) {
    deploy(lab, &format!("--limit node-1,node-2 {REMOVE}"));
    assert_is_purged(lab, "node-1");
    assert_fenced_and_scraped(lab, &["node-3"]);
    wait_for("the last external probes to be removed", || {
        let hosts = query(lab, "status")["hosts"].to_string();
        (nodes_in(&hosts) == ["node-3"]).then_some(()).ok_or(hosts)
    });
}

fn uninstall(lab: &Lab) {
    assert_contains(
        &deploy(lab, REMOVE),
        &[
            "openstack user delete compute-ha",
            "DROP USER ceilometer_ha_reader",
            "rabbitmqctl delete_user ceilometer_ha",
            "Skipped as unreachable: ctl-1, node-2, node-3.",
        ],
    );
    assert_is_purged(lab, "ctl-2");
    assert!(
        !lab.kolla(TARGETS).exists()
            && !lab.kolla("config/prometheus/ceilometer-ha.rules").exists()
    );
    lab.verify(&["web"]);
}

#[track_caller]
fn assert_is_purged(lab: &Lab, host: &str) {
    let left = "find /etc/ceilometer /usr/bin /var/lib /var/cache /var/log -maxdepth 1 2>/dev/null \
                | grep -E 'ceilometer.|compute-ha'; pgrep -l 'ceilometer|compute-ha'; true";
    assert_eq!(lab.run(&["ssh", host, left]), "", "left on {host}");
}
