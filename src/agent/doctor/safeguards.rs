//! Checks the safeguards that make the node safe to boot after its guests were evacuated.

use std::path::Path;

use ha_doctor::{Code, Finding};
use ha_support::log::Chain;

use super::Node;
use crate::pollsters::libvirt::disks::{self, NovaConfig};
use crate::pollsters::libvirt::link::LibvirtLink;
use crate::pollsters::libvirt::safeguards::{Autostart, is_mount_required};

pub(super) fn check(node: &Node, link: &mut LibvirtLink) -> Vec<Finding> {
    let root = Path::new("/");
    let settings = &node.configuration.settings.compute;
    let nova = NovaConfig::read(&settings.nova_config_files);
    let mut findings = judge_autostart(Autostart::read(root, nova.as_ref().ok()));
    if let Err(error) = &nova {
        let found = format!("Nova's configuration is unknown: {}", Chain(error));
        findings.push(Code::nova_config_unknown.found(found));
    }

    match disks::shared_mount_points(link, &settings.container_mounts, nova.as_ref().ok()) {
        Ok(mount_points) => {
            findings.extend(mount_points.iter().map(|point| judge_mount(root, point)));
        }
        Err(reason) => findings.push(Code::mount_unchecked.found(reason.words())),
    }
    findings
}

fn judge_autostart(autostart: Autostart) -> Vec<Finding> {
    if autostart.is_prevented() {
        return vec![Code::autostart_prevented.found("nothing starts Nova's guests at boot")];
    }
    let mut findings = Vec::new();
    if !autostart.are_flags_removed {
        let found = "no rule removes the autostart flags of Nova's guests at boot";
        findings.push(Code::autostart_rule_missing.found(found));
    }
    if !autostart.are_once_flags_removed {
        let found = "a rule for autostart/instance-*.xml lacks its twin for the one-time flags, instance-*.xml.once";
        findings.push(Code::autostart_rule_missing.found(found));
    }
    if autostart.libvirt_guests_starts {
        let found = "libvirt-guests may be enabled, and is not known to ignore the guests at boot";
        findings.push(Code::libvirt_guests_starts.found(found));
    }
    if autostart.nova_resumes == Some(true) {
        findings.push(Code::nova_resumes_guests.found("Nova starts guests at boot"));
    }
    findings
}

fn judge_mount(root: &Path, mount_point: &Path) -> Finding {
    let path = mount_point.display();
    if is_mount_required(root, mount_point) {
        return Code::mount_required.found(format!("nova-compute requires {path}"));
    }
    Code::mount_dependency_missing
        .found(format!(
            "nova-compute can start without {path}, so an evacuated guest's disks could be deleted"
        ))
        .advising(format!(
            "run the playbook, or `systemctl edit` nova-compute's unit and add RequiresMountsFor={path} under [Unit]"
        ))
}
