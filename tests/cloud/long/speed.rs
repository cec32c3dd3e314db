//! Tests what shortens a failover: the Ceph login that `setup` creates, and a crash in the BMC's log.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::lab::{Lab, items, wait_for};

/// Returns the output of `doctor` about Ceph's locks.
fn locks(lab: &Lab) -> String {
    let report = lab.query("doctor");
    let mut findings = items(&report["findings"]);
    let finding = findings.find(|it| it["subject"] == "Ceph locks");
    finding.map_or(report.to_string(), ToString::to_string)
}

#[test]
fn a_recorded_panic_is_recovered_with_the_ceph_login_from_setup() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume"]);
    let keyring = lab.etc("ceph-1", "ceph/keyring");
    let admin_conf = lab.etc("ctl-1", "ceph/admin.conf");
    let conf = fs::read_to_string(lab.etc("ctl-1", "ceph/ceph.conf")).unwrap();
    fs::write(
        &admin_conf,
        format!("{conf}[client.admin]\nkeyring = {}\n", keyring.display()),
    )
    .unwrap();
    lab.run(&["on", "ceph-1", "ceph", "auth", "rm", "client.compute-ha"]);
    let devices = "ceilometer/decider/fence_devices.yaml";
    let text = fs::read_to_string(lab.etc("ctl-1", devices)).unwrap();
    let kept = text.lines().filter(|it| {
        !["ceph", "main:", "mon_host"]
            .iter()
            .any(|word| it.contains(word))
    });
    fs::write(lab.etc("ctl-1", devices), Vec::from_iter(kept).join("\n")).unwrap();
    lab.run(&["service", "stop", "ctl-2", "decider"]);
    assert!(locks(&lab).contains("no Ceph login"), "{}", locks(&lab));

    let admin = "clouds: {admin: {region_name: RegionOne, auth: {auth_url: 'http://192.0.2.11:5000/v3', username: admin, \
                 password: admin, project_name: admin, user_domain_name: Default, project_domain_name: Default}}}";
    let login = lab.etc("ctl-1", "ceph/admin.yaml");
    fs::write(&login, admin).unwrap();
    fs::set_permissions(&login, fs::Permissions::from_mode(0o600)).unwrap();
    fs::remove_file(lab.etc("ctl-1", "ceilometer/decider/clouds.yaml")).unwrap();
    let setup = |conf: &str| {
        let output = lab.attempt(&[
            "on",
            "ctl-1",
            "compute-ha",
            "setup",
            "/etc/ceph/admin.yaml",
            "--ceph-conf",
            conf,
        ]);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let refusal = setup("/etc/ceph/missing.conf");
    assert!(refusal.contains("ceph mon dump: "), "{refusal}");
    assert!(!lab.etc("ctl-1", "ceilometer/decider/clouds.yaml").exists());
    for expected in [
        "changed: copy /etc/ceilometer/decider/ceph_login.conf",
        "unchanged: the Ceph login",
    ] {
        let output = setup("/etc/ceph/admin.conf");
        assert!(output.contains(expected), "{output}");
    }
    lab.run(&["service", "restart", "ctl-1", "decider"]);
    assert!(
        locks(&lab).contains("client.openstack may break locks"),
        "{}",
        locks(&lab)
    );

    lab.wait_until_protected("node-1");
    lab.run(&["fault", "panic", "node-1"]);
    let incident = lab.wait_for_state("evacuated");
    assert!(
        incident["instances"][0]["downtime_seconds"].is_f64(),
        "{incident}"
    );
    let timeline = lab.query("incidents 1").to_string();
    assert!(
        timeline.contains("its BMC recorded a kernel panic"),
        "{timeline}"
    );
    assert!(!timeline.contains("action_failed"), "{timeline}");
    wait_for("the downtime in the metrics", || {
        let metrics = lab.run(&["on", "ctl-1", "curl", "-s", "http://127.0.0.1:9182/metrics"]);
        metrics
            .contains("instance_downtime_seconds_count 1")
            .then_some(())
            .ok_or(metrics)
    });
    lab.verify(&["web"]);
}
