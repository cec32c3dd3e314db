//! Compares the recorded outages with what the guests themselves wrote, for each kind of cause.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

/// How far a recorded outage may be from the time between a guest's last write and its QEMU's start.
const TOLERANCE_SECONDS: f64 = 5.0;

const DEVICES: &str = "ceilometer/decider/fence_devices.yaml";

/// Waits until the guest's outage with this number has ended, and returns by how much the record is off.
fn error_of_outage(lab: &Lab, name: &str, number: usize) -> f64 {
    lab.run(&["wait", name]);
    let recorded = wait_for(&format!("outage {number} of {name}"), || {
        let report = lab.query(&format!("outages --instance {name}"));
        let has_ended =
            report["total"]["outages"] == number && report["outages"][0]["state"] == "ran_again";
        has_ended
            .then(|| report["outages"][0].clone())
            .ok_or(report.to_string())
    });
    let real: Vec<(f64, f64)> = serde_json::from_str(&lab.run(&["outages", name])).unwrap();
    let (last_write, qemu_start) = real[number - 1];
    println!(
        "{name} was down for {:.1} s; recorded: {recorded}",
        qemu_start - last_write
    );
    assert_ne!(recorded["project"], "");
    recorded["seconds"].as_f64().unwrap() - (qemu_start - last_write)
}

fn wait_until_no_incident_is_open(lab: &Lab) {
    wait_for("the incidents to close", || {
        let report = lab.query("incidents");
        let are_closed =
            items(&report["incidents"]).all(|incident| incident["closed_at"].is_string());
        are_closed.then_some(()).ok_or(report.to_string())
    });
}

/// Interrupts node-1's power, and returns the seconds from nova-compute's first report to the last request for a start.
fn reboot_node(lab: &Lab) -> f64 {
    lab.run(&["fault", "reset", "node-1"]);
    let powered_at = clock::utc().unix_micros() as f64 / 1e6;
    let reported_at = wait_for("nova-compute's first report", || {
        let text = "SELECT timestampdiff(SECOND, '1970-01-01', last_seen_up) FROM nova.services WHERE host = 'node-1'";
        let at: f64 = lab.sql(text).parse().unwrap();
        (at > powered_at).then_some(at).ok_or(String::new())
    });
    lab.run(&["wait", "web", "pet"]);
    let text = "SELECT max(recorded_at) / 1e6 FROM ha_journal WHERE kind = 'action' \
        AND (message LIKE 'rebooting %' OR message LIKE 'starting %')";
    lab.sql(text).parse::<f64>().unwrap() - reported_at
}

fn edit_devices(lab: &Lab, old: &str, new: &str) {
    for controller in ["ctl-1", "ctl-2"] {
        let path = lab.etc(controller, DEVICES);
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(old, new)).unwrap();
    }
    lab.restart_deciders();
}

/// Checks that a BMC without a cipher suite fails `doctor` and the drill, and then makes each request take 4 s.
fn slow_the_bmcs_down(lab: &Lab) {
    edit_devices(lab, "cipher: 3", "privlvl: administrator");
    for command in ["doctor", "drill node-1 --instance pet --dry-run"] {
        let report = lab.query(command).to_string();
        assert!(report.contains("it has no cipher suite"), "{report}");
    }
    for controller in ["ctl-1", "ctl-2"] {
        let path = lab.etc(controller, "ceilometer/slow-ipmitool");
        fs::write(&path, "#!/bin/sh\nsleep 4\nexec ipmitool \"$@\"\n").unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    edit_devices(
        lab,
        "privlvl: administrator",
        "cipher: 3, ipmitool_path: /etc/ceilometer/slow-ipmitool",
    );
}

#[test]
fn every_kind_of_outage_is_recorded_within_five_seconds() {
    let lab = Lab::up(&[]);
    let [_, pet, off] = lab.boot([
        "web:node-1:port,boot-volume",
        "pet:node-1:port",
        "off:node-1",
    ]);
    lab.act(&off, &json!({"os-stop": null}));
    lab.wait_for_status(&off, "SHUTOFF");
    lab.wait_until_protected("node-1");
    let mut errors = Vec::new();
    let mut compare = |number| {
        errors.extend(["web", "pet"].map(|name| error_of_outage(&lab, name, number)));
    };

    lab.run(&["fault", "qemu-crash", "node-1"]);
    compare(1);

    let mut start_delays = Vec::new();
    for number in 2..=4 {
        start_delays.push(reboot_node(&lab));
        compare(number);
        wait_until_no_incident_is_open(&lab);
    }
    println!("starts were requested {start_delays:.1?} s after nova-compute's first report");
    let text = lab.run(&["on", "ctl-1", "compute-ha", "incidents", "node-1"]);
    print!("{text}");
    assert!(!text.contains("by itself after"), "{text}");

    // One guest is evacuated, and the other waits for its host.
    let opt_out = |value| {
        lab.api(
            &format!("PUT compute /servers/{pet}/metadata"),
            &json!({"metadata": value}),
        )
    };
    opt_out(json!({"HA_Enabled": "false"}));
    lab.run(&["fault", "power-loss", "node-1"]);
    compare(5);
    wait_until_no_incident_is_open(&lab);
    print!(
        "{}",
        lab.run(&["on", "ctl-1", "compute-ha", "incidents", "node-1"])
    );
    let incident = lab.query("incidents node-1")["incident"].take();
    let outcomes: Json = items(&incident["instances"])
        .map(|instance| {
            (
                instance["name"].as_str().unwrap(),
                instance["outcome"].clone(),
            )
        })
        .collect();
    assert_eq!(
        outcomes,
        json!({"web": "ran_again", "pet": "ran_again", "off": "moved"})
    );

    opt_out(json!({}));
    slow_the_bmcs_down(&lab);
    lab.wait_for_gates("node-1");
    print!(
        "{}",
        lab.run(&[
            "on",
            "ctl-1",
            "compute-ha",
            "drill",
            "node-1",
            "--instance",
            "pet",
            "--yes"
        ])
    );
    errors.push(error_of_outage(&lab, "pet", 6));

    print!("{}", lab.run(&["on", "ctl-1", "compute-ha", "outages"]));
    lab.verify(&["web", "pet"]);
    assert!(
        errors.iter().all(|error| error.abs() <= TOLERANCE_SECONDS),
        "{errors:.1?}"
    );
    start_delays.sort_by(f64::total_cmp);
    assert!(start_delays[1] <= 10.0, "{start_delays:?}");
}
