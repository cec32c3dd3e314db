//! Tests that a guest which goes down on a healthy host runs again or is reported, unless its owner wants it off.

use std::time::Duration;

use ha_support::clock;
use serde_json::json;

use super::requests::stop;
use super::tenant::{SETTINGS, assert_answers_within, host_of, port_of};
use crate::lab::{CINDER, Lab, NODES, wait_for};

const SIX_MINUTES: Duration = Duration::from_secs(360);

/// Each guest is named after what happens to it.
const GUESTS: [&str; 8] = [
    "g-halted:node-1:port",
    "g-stopped:node-1:port",
    "g-crashed:node-1:port",
    "g-terminated:node-2:port",
    "g-destroyed:node-2:port",
    "g-paused:node-2:port",
    "g-rebooting:node-3:port,boot-volume",
    "g-hung:node-3:port",
];

/// Runs a shell script on the instance's host, with its ID as `$1`. Returns the wall-clock time before that.
fn run_beside(lab: &Lab, id: &str, script: &str) -> Duration {
    let host = host_of(lab, id);
    let began = clock::wall();
    lab.run(&["on", &host, "sh", "-ec", script, "sh", id]);
    began
}

fn signal_qemu(lab: &Lab, id: &str, signal: &str) -> Duration {
    let pid = "$(cat /run/libvirt/qemu/$(virsh domname $1).pid)";
    run_beside(lab, id, &format!("kill -s {signal} {pid}"))
}

/// Types the command on the guest's console, and keeps that open until QEMU ends.
fn power_off_from_inside(lab: &Lab, id: &str) {
    let script = "exec 3<>$(virsh ttyconsole $1); echo poweroff >&3; timeout 60 cat <&3 || true";
    run_beside(lab, id, script);
    lab.wait_for_status(id, "SHUTOFF");
}

fn control_deciders(lab: &Lab, action: &str) {
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", action, controller, "decider"]);
    }
}

/// Returns when the webhook first received an event that names the guest and has this text.
fn first_notification(lab: &Lab, name: &str, text: &str) -> Option<Duration> {
    let events = lab.notifications();
    let event = events.iter().find(|event| {
        let message = event["message"].as_str().unwrap();
        message.contains(name) && message.contains(text)
    })?;
    Some(Duration::from_secs_f64(event["time"].as_f64().unwrap()))
}

#[track_caller]
fn assert_is_reported(lab: &Lab, name: &str, down_since: Duration) {
    let reported_at = wait_for(&format!("an alarm for {name}"), || {
        first_notification(lab, name, "not_running").ok_or(format!("{:#?}", lab.notifications()))
    });
    let delay = reported_at - down_since;
    println!("{name} was reported after {delay:.1?}");
    assert!(delay <= SIX_MINUTES);
}

#[test]
fn within_six_minutes_a_guest_runs_again_or_is_reported_unless_its_owner_wants_it_off() {
    let lab = Lab::up(&[]);
    lab.configure_deciders(SETTINGS);
    let [
        halted,
        stopped,
        crashed,
        terminated,
        destroyed,
        paused,
        rebooting,
        hung,
    ] = &lab.boot(GUESTS);
    for node in NODES {
        lab.wait_until_protected(node);
    }
    stop(&lab, stopped);
    stop(&lab, rebooting);
    power_off_from_inside(&lab, halted);
    let off_since = clock::wall();

    // A hard reboot asks Cinder before it touches the guest, so only one that is off stays down.
    lab.set_api_faults(CINDER, &format!("hang instance_id={rebooting}\n"));
    let rebooted_at = clock::wall();
    lab.act(rebooting, &json!({"reboot": {"type": "HARD"}}));

    control_deciders(&lab, "stop");
    let crashed_at = signal_qemu(&lab, crashed, "KILL");
    lab.wait_for_status(crashed, "SHUTOFF");
    control_deciders(&lab, "start");

    let terminated_at = signal_qemu(&lab, terminated, "TERM");
    let destroyed_at = run_beside(&lab, destroyed, "virsh destroy $1");
    let paused_at = run_beside(&lab, paused, "virsh suspend $1");
    let hung_at = signal_qemu(&lab, hung, "STOP");

    // QEMU may answer one more ping while it ends.
    let margin = Duration::from_secs(3);
    for (id, down_since) in [(crashed, crashed_at), (terminated, terminated_at)] {
        assert_answers_within(&lab, &[id], down_since + margin, SIX_MINUTES - margin);
    }
    assert_is_reported(&lab, "g-destroyed", destroyed_at);
    assert_is_reported(&lab, "g-paused", paused_at);
    assert_is_reported(&lab, "g-hung", hung_at);
    assert_is_reported(&lab, "g-rebooting", rebooted_at);
    assert!(lab.hung_requests().contains(rebooting));

    wait_for("six minutes to pass", || {
        let off_for = clock::wall() - off_since;
        (off_for >= SIX_MINUTES)
            .then_some(())
            .ok_or(format!("{off_for:?}"))
    });
    for event in lab.notifications() {
        println!("{event}");
    }
    let status = lab.attempt(&["on", "ctl-1", "compute-ha", "status"]).stdout;
    let status = String::from_utf8_lossy(&status);
    print!("{status}");
    for (name, id) in [("g-halted", halted), ("g-stopped", stopped)] {
        let port = port_of(&lab, id);
        let mac = port["mac_address"].as_str().unwrap();
        assert_eq!(lab.first_answer(mac, off_since), None, "{name}");
        assert_eq!(first_notification(&lab, name, ""), None, "{name}");
    }
    let account = "2 running, 1 stopped by the owner, 1 shut down from inside, 4 down";
    assert!(status.replace('\n', " ").contains(account), "{status}");
}
