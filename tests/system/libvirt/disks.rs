//! The `disks` and `autostart` metadata of `instance.state`, with a real libvirt.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::guest::Guest;
use crate::support::hypervisor::Hypervisor;
use crate::support::loopback::HOST;
use crate::support::node::{HOUR, Node};
use crate::support::{program, query, wait_for_value};

#[track_caller]
fn wait_for_disks(node: &Node, disks: &[&str]) {
    let sql = "SELECT metadata ->> 'disks' AS disks FROM ha_present WHERE meter = 'instance.state'";
    let expected = vec![json!({"disks": json!(disks).to_string()})];
    wait_for_value("the disks", &expected, || query(&node.site.database(), sql));
}

#[test]
fn disk_list_tracks_hot_plug_and_marks_files_the_agent_cannot_see_as_unknown() {
    let hypervisor = Hypervisor::new();
    let scsi = "<controller type='scsi' model='virtio-scsi'/></devices>";
    let xml = Guest::idle("guest").xml(None, "/dev/null");
    let file = hypervisor.path("guest.xml").display().to_string();
    fs::write(&file, xml.replace("</devices>", scsi)).unwrap();
    hypervisor.virsh(&["create", &file]);
    let node = Node::new(&hypervisor.read_only_uri(), 10.0, HOUR);
    let _agent = node.agent();
    wait_for_disks(&node, &[]);

    // The image exists only in libvirt's mount namespace.
    let image = "/var/lib/libvirt/hot-plugged.img";
    hypervisor.inside(&["truncate", "--size=1M", image]);
    hypervisor.virsh(&["attach-disk", "guest", image, "sda", "--live"]);
    wait_for_disks(&node, &["unknown:file"]);
    hypervisor.virsh(&["detach-disk", "guest", "sda", "--live"]);
    wait_for_disks(&node, &[]);
}

#[test]
fn doctor_warns_about_guests_with_autostart() {
    let hypervisor = Hypervisor::new();
    for name in ["manual", "automatic"] {
        let file = hypervisor.path("guest.xml").display().to_string();
        fs::write(&file, Guest::idle(name).xml(None, "/dev/null")).unwrap();
        hypervisor.virsh(&["define", &file]);
    }
    hypervisor.virsh(&["autostart", "automatic"]);
    let node = Node::new(&hypervisor.read_only_uri(), 10.0, HOUR);
    let _agent = node.agent();
    node.wait_for_rounds(1);

    let mut doctor = Command::new(program("compute-ha"));
    doctor.env("OS_DECIDER__MODE", "auto");
    let config = node.site.collector_config("");
    let report = DiagnosticReport::by(doctor.args(["doctor", "--config-file"]).arg(config));
    let uuid = hypervisor.virsh(&["domuuid", "automatic"]);
    let found = format!("libvirt starts {} on {HOST} at boot", uuid.trim());
    report.expect(("host", "autostart"), "warn", &found, "--disable");
}
