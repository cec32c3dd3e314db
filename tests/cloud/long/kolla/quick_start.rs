//! Follows docs/guide/get-protected.md on a cloud without any of the product.

use ha_model::{Direction, parse_time};
use ha_support::clock;
use serde_json::json;

use super::*;
use crate::long::drain::wait_for_copy;

const PYTHON: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/openstack/venv/bin/python"
);
const RABBITMQCTL: &str = "/usr/lib/rabbitmq/bin/rabbitmqctl";

/// Returns a cloud with a list of BMCs, and the ID of its instance on node-1.
fn prepare() -> (Lab, String) {
    let lab = Lab::up(&["--kolla"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume,swap"]);
    fs::write(lab.kolla("config/ceilometer-ha/bmcs.csv"), BMCS).unwrap();
    set_globals(&lab, &json!({"ceilometer_ha_mode": "auto"}));
    sync_commits(&lab);
    (lab, web)
}

pub(super) fn create_ceph_key(lab: &Lab) {
    let create = "on ceph-1 ceph auth get-or-create client.compute-ha";
    let keyring = lab.run(&Vec::from_iter(create.split(' ')));
    let path = lab.kolla("config/ceilometer-ha/ceph.client.compute-ha.keyring");
    fs::write(path, keyring).unwrap();
}

/// Returns a cloud after the quick start.
pub(super) fn protected_cloud() -> (Lab, String) {
    let (lab, web) = prepare();
    create_ceph_key(&lab);
    // Every server of some vendors has this address on the link to its BMC.
    for node in ["node-1", "node-2", "node-3"] {
        lab.run(&[
            "on",
            node,
            "sh",
            "-c",
            "ip link add ilo up type bridge; ip address add 16.1.15.2/30 dev ilo",
        ]);
    }
    assert_contains(&deploy(&lab, ""), &["1 protected"]);
    (lab, web)
}

#[test]
fn a_power_loss_is_fenced_within_six_seconds_after_the_quick_start() {
    let (lab, web) = protected_cloud();
    lab.run(&["fault", "power-loss", "node-1"]);
    // Polling through SSH would take the CPU from the fence agent.
    wait_for("the evacuation", || {
        lab.event_time("evacuate", &web).ok_or(String::new())
    });
    wait_for_incident(&lab, "node-1", "evacuated");
    let fenced_at = query(&lab, "incidents node-1")["incident"]["fenced_at"].take();
    let fenced_at = parse_time(fenced_at.as_str().unwrap(), clock::utc(), Direction::Past).unwrap();
    let fenced_at = fenced_at.unix_micros() as f64 / 1e6;
    let delay = fenced_at
        - lab
            .event_time("power-loss", "node-1")
            .unwrap()
            .as_secs_f64();
    println!("fenced after {delay:.1} s");
    // A fenced host fails neither `doctor` nor, therefore, the playbook.
    deploy(
        &lab,
        "--limit control -e enable_grafana=yes -e enable_prometheus=yes",
    );
    assert!(
        lab.kolla("config/grafana/dashboards/ceilometer-ha.json")
            .exists()
    );
    assert!(delay <= 6.0, "{delay}");
}

/// This fence closes the gate `mass_failure` while its host is down, so it needs a cloud of its own.
#[test]
fn a_pulled_power_cord_needs_no_operator_after_one_playbook_run() {
    let (lab, _) = protected_cloud();
    let [local] = lab.boot(["local:node-1:port"]);
    wait_for("the local disk to be recognised", || {
        let report = query(&lab, "coverage");
        (report["failures"][2]["reasons"] == json!({"local_disk": 1}))
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
    lab.run(&["fault", "power-cord", "node-1"]);
    wait_for_incident(&lab, "node-1", "needs_operator");
    lab.api(&format!("DELETE compute /servers/{local}"), &json!(null));
    wait_for_incident(&lab, "node-1", "evacuated");
    lab.verify(&["web"]);

    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    wait_for_incident(&lab, "node-1", "recovering");
    wait_for_incident(&lab, "node-1", "recovered");
    lab.verify(&["web"]);
    print!("{}", command(&lab, "incidents 1"));
}

#[test]
fn a_host_that_dies_during_a_live_migration_needs_no_command() {
    let (lab, _) = protected_cloud();
    let [moving] = lab.boot(["moving:node-1:port,boot-volume"]);
    wait_until_all_are_protected(&lab, 2);
    lab.run(&["on", "node-1", "virsh", "migrate-setspeed", &moving, "1"]);
    lab.act(
        &moving,
        &json!({"os-migrateLive": {"host": null, "block_migration": "auto"}}),
    );
    wait_for_copy(&lab, &moving);
    // Not a loss of power: the decider returns only a host that it has switched off itself.
    lab.run(&["fault", "freeze", "node-1"]);
    wait_without_a_person(&lab, 1, "recovered");
    assert_ne!(host_of(&lab, &moving), "node-1");
    lab.verify(&["web", "moving"]);
    wait_until_all_are_protected(&lab, 2);
    print!("{}", command(&lab, "incidents 1"));
}

#[test]
fn playbook_and_drill_protect_a_cloud_from_one_list_of_bmcs() {
    let (lab, web) = prepare();
    assert_refused(&lab, "-e api_interface=eth7", &["have no address: eth7"]);
    assert_refused(
        &lab,
        "-e ceilometer_ha_ceph_fence=true",
        &["ceph auth get-or-create client.compute-ha"],
    );
    keep_binary_log(&lab, 100_000);
    assert_refused(&lab, "", &["the tables of 5 hosts would take another"]);
    keep_binary_log(&lab, 1);
    create_ceph_key(&lab);
    assert_contains(&deploy(&lab, ""), &["1 protected"]);
    assert_installation_is_clean(&lab);
    wait_until_all_are_protected(&lab, 1);
    assert_broker_account_only_reads_host_queues(&lab);

    // As `kolla-ansible rabbitmq-reset-state` does.
    lab.run(&["on", "ctl-1", RABBITMQCTL, "delete_user", "ceilometer_ha"]);
    deploy(&lab, "--limit node-3");
    assert_broker_account_only_reads_host_queues(&lab);

    println!("{}", command(&lab, "drain node-1 --reason test"));
    lab.verify(&["web"]);
    command(&lab, "drain node-1 --end");
    let failed = host_of(&lab, &web);
    assert_ne!(failed, "node-1");
    wait_until_all_are_protected(&lab, 1);
    lab.run(&["fault", "power-loss", &failed]);
    wait_for_incident(&lab, &failed, "evacuated");
    lab.verify(&["web"]);

    // This run names no mode, and skips the fenced host.
    set_globals(&lab, &json!({}));
    let printed = deploy(&lab, "");
    assert_unchanged(&printed);
    assert_contains(&printed, &[&format!("Skipped as unreachable: {failed}.")]);

    // The probation only shortens the test.
    let options = json!({"decider": {"recovery_probation": 5}});
    set_globals(
        &lab,
        &json!({"ceilometer_ha_mode": "approve", "ceilometer_ha_options": options}),
    );
    deploy(&lab, "--limit control");
    recover(&lab, &failed);
    deploy(&lab, "--limit compute -e ceilometer_ha_clusters_from=zone");
    wait_for("the cluster", || {
        let report = query(&lab, "coverage");
        let found =
            Vec::from_iter(items(&report["hosts"]).map(|it| json!([it["cluster"], it["mode"]])));
        (found == vec![json!(["nova", "approve"]); 3])
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
    wait_for_open_steps(&lab, 1);

    let drill = format!("drill {} --instance web --yes", host_of(&lab, &web));
    println!("{}", command(&lab, &drill));
    lab.verify(&["web"]);
    assert_node_cannot_report_for_another(&lab);
    assert_only_the_decider_writes_the_journal(&lab);

    // The other nodes are empty, so only the monitors from Cinder's ceph.conf make them witnesses.
    let cut = host_of(&lab, &web);
    lab.run(&["fault", "storage-cut", &cut]);
    approve_failover(&lab, &cut, "failed_storage");
}

/// Waits until the cloud has this many instances, all protected, and the broker is verified for every node.
#[track_caller]
fn wait_until_all_are_protected(lab: &Lab, count: usize) {
    wait_for("every instance to be protected", || {
        let report = query(lab, "coverage");
        let instances = items(&report["hosts"]).flat_map(|host| items(&host["instances"]));
        let protections: Vec<_> = instances.map(|instance| &instance["protection"]).collect();
        let are_protected = protections == vec![&json!("protected"); count];
        let is_verified = !report.to_string().contains("broker_unverified");
        if are_protected && is_verified && report["warning"].is_null() {
            Ok(())
        } else {
            Err(format!("{report:#}"))
        }
    });
}

pub(super) fn assert_broker_account_only_reads_host_queues(lab: &Lab) {
    let password = lab.kolla("config/ceilometer-ha/broker_password");
    let script = include_str!("try_broker.py");
    let allowed = lab.run(&[
        "on",
        "ctl-2",
        PYTHON,
        "-c",
        script,
        password.to_str().unwrap(),
    ]);
    assert_eq!(
        serde_json::from_str::<Json>(&allowed).unwrap(),
        json!([
            "find a host's queue",
            "read a host's queue",
            "purge a host's queue",
            "purge its second queue"
        ])
    );
    let users = lab.run(&["on", "ctl-1", RABBITMQCTL, "list_users"]);
    assert_contains(&users, &["ceilometer_ha\t[]"]);
    for controller in ["ctl-1", "ctl-2"] {
        let stat = "stat --format='%U:%G %a' /etc/ceilometer/decider/nova_transport_url";
        assert_eq!(
            lab.run(&["ssh", controller, stat]),
            "root:compute-ha-decider 640\n"
        );
    }
}

fn assert_installation_is_clean(lab: &Lab) {
    for host in HOSTS {
        let traces = "journalctl --no-pager; ps axww; grep -rs '' /run/ceilometer-ha-*; true";
        assert_no_secret(lab, &lab.run(&["ssh", host, traces]));
        assert_contains(&installed(lab, host, "ceilometer_ha.conf"), &[COLLECTORS]);
    }
    assert_has_no_libvirt_password(lab, "node-1");
    assert!(lab.kolla("config/prometheus/ceilometer-ha.rules").exists());
    let status = query(lab, "status");
    let rejected = Vec::from_iter(items(&status["collectors"]).map(|it| &it["refused"]));
    assert_eq!(rejected, [&json!({}); 2], "{status:#}");
    assert_eq!(status["problems"], json!([]));
}

#[track_caller]
fn wait_for_open_steps(lab: &Lab, count: usize) {
    wait_for("doctor's list to shrink", || {
        let report = query(lab, "doctor");
        let steps = report["before_auto"].as_array();
        steps
            .is_some_and(|it| it.len() == count)
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
}

/// node-2 reports as node-3 with its own key, and as an invented host with the shared secret alone.
fn assert_node_cannot_report_for_another(lab: &Lab) {
    for (name, key, reason) in [
        ("node-3", "/tmp/key", "bad_proof"),
        ("node-9", "", "shared_proof"),
    ] {
        let forge = format!(
            "umask 077; sed 's/^node-2 /{name} /' /etc/ceilometer/host_key >/tmp/key; \
             OS_DEFAULT__HOST={name} OS_DEFAULT__STATE_PATH=$(mktemp -d) OS_COMPUTE__CLUSTER=forged \
             OS_PUBLISHER__HOST_KEY_FILE={key} ceilometer-polling-ha --once --publish"
        );
        lab.run(&["ssh", "node-2", &forge]);
        wait_for("the rejection", || {
            let log = lab.run(&[
                "ssh",
                "ctl-1",
                "journalctl --no-pager --unit ceilometer-collector-ha",
            ]);
            let is_rejected = log.contains(&format!("reason=\"{reason}\" from=\"192.0.2.22:"));
            is_rejected.then_some(()).ok_or(log.clone())
        });
    }
    let status = query(lab, "status").to_string();
    assert!(
        status.contains("node-3") && !status.contains("forged"),
        "{status}"
    );
}

fn assert_only_the_decider_writes_the_journal(lab: &Lab) {
    // `runuser` has the dashboard's rights.
    for prefix in [
        "runuser -u ceilometer-ha --",
        "OS_DATABASE__CONNECTION=$(cat /etc/ceilometer/collector/database_connection)",
    ] {
        let refusal =
            text(&lab.attempt(&["ssh", "ctl-1", &format!("{prefix} compute-ha approve 1")]));
        assert!(refusal.contains("command denied"), "{refusal}");
    }
    for account in ["reader", "collector"] {
        let password =
            fs::read_to_string(lab.kolla(&format!("config/ceilometer-ha/database_{account}")))
                .unwrap();
        let login = format!(
            "MYSQL_PWD={} mariadb --user=ceilometer_ha_{account} ceilometer_ha",
            password.trim()
        );
        let statement = "UPDATE ha_incident SET state = 'fenced'";
        let refusal = text(&lab.attempt(&[
            "on",
            "ctl-1",
            "sh",
            "-c",
            &format!("{login} -e \"{statement}\""),
        ]));
        assert!(refusal.contains("UPDATE command denied"), "{refusal}");
    }
    let peek = "nsenter --mount --target $(systemctl show --value -p MainPID compute-ha) ls /etc/ceilometer/collector";
    assert_eq!(
        lab.run(&["ssh", "ctl-1", peek]),
        "",
        "the dashboard sees the collector's secrets"
    );
}
