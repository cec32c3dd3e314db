//! Tests `compute-ha doctor` while each part that a failover needs is hung or stopped.

#[path = "../../support/doctor_table.rs"]
mod doctor_table;

use std::fs;
use std::process::Output;

use self::doctor_table::assert_leads_with;
use crate::lab::{Lab, wait_for};

/// The agents probe Ceph too, and their problem may be shown first.
const CEPH_CODES: &[&str] = &["ceph_unavailable", "service_dead", "storage_service_lost"];

/// Each part: its machine and service, the codes that may lead the report, and the name that must appear there.
const PARTS: [(&str, &str, &[&str], &str); 7] = [
    ("ctl-1", "nova-api", &["nova_unavailable"], "Nova"),
    ("ctl-1", "neutron-api", &["neutron_unavailable"], "Neutron"),
    ("ctl-1", "cinder-api", &["cinder_unavailable"], "Cinder"),
    ("ctl-1", "keystone", &["keystone_unavailable"], "Keystone"),
    ("rack", "bmc-node-1", &["device_unavailable"], "node-1"),
    ("ceph-1", "ceph-mon", CEPH_CODES, "ceph"),
    ("ctl-1", "mariadb", &["database_unavailable"], "database"),
];

fn doctor(lab: &Lab) -> Output {
    lab.attempt(&["on", "ctl-1", "env", "COLUMNS=1000", "compute-ha", "doctor"])
}

fn wait_for_pass(lab: &Lab) {
    wait_for("doctor to pass", || {
        let output = doctor(lab);
        let table = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success().then_some(()).ok_or(table)
    });
}

/// Signals the process group of a service.
fn signal(lab: &Lab, machine: &str, service: &str, name: &str) {
    let running = lab.etc(machine, "").with_file_name("running");
    let pid = fs::read_to_string(running.join(service)).unwrap();
    let script = format!("kill -s {name} -- -{}", pid.trim());
    lab.run(&["on", machine, "sh", "-c", &script]);
}

#[test]
fn doctor_names_each_part_that_is_hung_or_stopped() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    wait_for_pass(&lab);
    for (machine, service, codes, name) in PARTS {
        let assert_named = |state: &str| {
            let output = doctor(&lab);
            let table = String::from_utf8_lossy(&output.stdout);
            let problems = table.lines().filter(|it| !it.starts_with("pass"));
            println!(
                "--- {service} {state}\n{}",
                Vec::from_iter(problems).join("\n")
            );
            assert_leads_with(&output, codes, name);
        };
        signal(&lab, machine, service, "STOP");
        assert_named("hung");
        signal(&lab, machine, service, "CONT");
        lab.run(&["service", "stop", machine, service]);
        assert_named("stopped");
        lab.run(&["service", "start", machine, service]);
        wait_for_pass(&lab);
    }
    lab.verify(&["web"]);
}
