//! Tests a guest whose evacuation or live migration has failed after it had taken the volumes from their host.

use serde_json::{Value as Json, json};

use super::drain::wait_for_copy;
use super::tenant::{evacuations, host_of, port_of, protected_cloud, volume_of, wait_until_back};
use crate::lab::{CINDER, Lab, items, wait_for};

/// A credential that may not remove what a live migration has left.
const WITHOUT_SERVICE_ROLE: [&str; 2] = ["--credential", "restricted-0.7"];

/// Follows the runbook for an instance on node-1.
fn refresh_attachment(lab: &Lab, id: &str, volume: &str) {
    let needs_stop = lab.server(id)["status"] != "SHUTOFF";
    if needs_stop {
        lab.act(id, &json!({"os-stop": null}));
        lab.wait_for_status(id, "SHUTOFF");
    }
    let manage = ["nova-manage", "volume_attachment"];
    let connector =
        lab.run(&[&["on", "node-1"], &manage[..], &["get_connector", "--json"]].concat());
    let path = "/var/tmp/connector.json";
    let copy = r#"printf %s "$1" > "$2""#;
    lab.run(&["on", "ctl-1", "sh", "-c", copy, "sh", &connector, path]);
    let arguments = ["refresh", id, volume, path];
    lab.run(&[&["on", "ctl-1"], &manage[..], &arguments].concat());
    if needs_stop {
        lab.act(id, &json!({"os-start": null}));
    }
}

/// Starts a slow live migration from node-1, and returns its target.
fn begin_live_migration(lab: &Lab, id: &str) -> String {
    lab.run(&["on", "node-1", "virsh", "migrate-setspeed", id, "1"]);
    lab.act(
        id,
        &json!({"os-migrateLive": {"host": null, "block_migration": "auto"}}),
    );
    wait_for_copy(lab, id)
}

/// Returns the ID of the attachment that Nova uses for the instance's only volume.
fn attachment_of(lab: &Lab, id: &str) -> String {
    let listed = lab.api(
        &format!("GET compute /servers/{id}/os-volume_attachments"),
        &Json::Null,
    );
    let attachment = &listed["volumeAttachments"][0]["attachment_id"];
    attachment.as_str().unwrap().to_owned()
}

/// Reboots node-1. Without its BMC, it is back before it can be fenced.
fn reboot_unfenced(lab: &Lab) {
    lab.run(&["fault", "bmc-loss", "node-1"]);
    lab.run(&["fault", "power-loss", "node-1"]);
    lab.run(&["power-on", "node-1"]);
}

/// Returns the path of the instance's only port in Neutron's API.
fn port_path(lab: &Lab, id: &str) -> String {
    let port = port_of(lab, id)["id"].take();
    format!("/v2.0/ports/{}", port.as_str().unwrap())
}

fn unmark_port(lab: &Lab, id: &str) {
    let path = port_path(lab, id);
    let unmarked = json!({"port": {"binding:profile": {}}}).to_string();
    lab.run(&["api", "--as-service", "PUT", "network", &path, &unmarked]);
}

/// Follows the runbook for the instance's only port.
fn release_port(lab: &Lab, id: &str, target: &str) {
    let binding = format!("{}/bindings/{target}", port_path(lab, id));
    lab.run(&["api", "--as-service", "DELETE", "network", &binding]);
    unmark_port(lab, id);
}

/// Follows the runbook.
fn remove_leftovers(lab: &Lab, id: &str, attachment: &str, target: &str) {
    release_port(lab, id, target);
    lab.api(
        &format!("DELETE block-storage /attachments/{attachment}"),
        &Json::Null,
    );
}

#[test]
fn a_guest_whose_attachment_is_gone_is_started_only_after_a_refresh() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    let volume = volume_of(&lab, &web);
    // Nova then deletes the new attachment too, and a reboot would drop the boot volume from the instance.
    lab.set_api_faults(CINDER, "503 os-complete\n");
    lab.run(&["fault", "freeze", "node-1"]);
    lab.wait_for_state("evacuation_failed");
    assert_eq!(lab.event_time("bmc-on", "node-1"), None);

    // It is refused until the last target has listed its guests without a copy.
    wait_for("recover to be accepted", || {
        let output = lab.attempt(&["on", "ctl-1", "compute-ha", "recover", "1"]);
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    });
    let need = wait_for("a need that names the refresh", || {
        let incident = lab.query("incidents 1")["incident"].take();
        let mut needs = items(&incident["needs"]).map(ToString::to_string);
        let need = needs.find(|need| need.contains("nova-manage volume_attachment refresh"));
        need.ok_or_else(|| incident.to_string())
    });
    assert!(need.contains(&volume), "{need}");
    assert_eq!(lab.server(&web)["status"], "ERROR");
    assert_eq!(volume_of(&lab, &web), volume);

    // The steps of the runbook.
    lab.set_api_faults(CINDER, "");
    refresh_attachment(&lab, &web, &volume);

    wait_until_back(&lab);
    assert_eq!(host_of(&lab, &web), "node-1");
    lab.verify(&["web"]);
}

#[test]
fn a_live_migrations_attachment_delays_the_evacuation_until_it_is_deleted() {
    let (lab, [web]) = protected_cloud(&WITHOUT_SERVICE_ROLE, ["web:node-1:port,boot-volume"]);
    let attachment = attachment_of(&lab, &web);
    let target = begin_live_migration(&lab, &web);
    lab.run(&["fault", "power-loss", "node-1"]);
    let needs = lab.wait_for_state("instances_left")["needs"].to_string();
    let command = format!("openstack volume attachment delete {attachment}");
    assert!(needs.contains(&command), "{needs}");
    assert_eq!(evacuations(&lab).len(), 0);

    remove_leftovers(&lab, &web, &attachment, &target);
    wait_until_back(&lab);
    assert_eq!(evacuations(&lab).len(), 1);
    lab.verify(&["web"]);
}

#[test]
fn a_guest_is_refreshed_after_the_source_of_its_live_migration_has_rebooted() {
    let (lab, [web]) = protected_cloud(&WITHOUT_SERVICE_ROLE, ["web:node-1:port,boot-volume"]);
    let attachment = attachment_of(&lab, &web);
    let target = begin_live_migration(&lab, &web);
    reboot_unfenced(&lab);
    let needs = lab.wait_for_state("not_running")["needs"].to_string();
    assert!(
        needs.contains("nova-manage volume_attachment refresh"),
        "{needs}"
    );

    remove_leftovers(&lab, &web, &attachment, &target);
    refresh_attachment(&lab, &web, &volume_of(&lab, &web));
    lab.wait_for_state("cancelled");
    assert_eq!(host_of(&lab, &web), "node-1");
    lab.verify(&["web"]);
}

#[test]
fn a_port_that_a_live_migration_has_marked_is_escalated_until_it_can_be_released() {
    let (lab, [web]) = protected_cloud(&WITHOUT_SERVICE_ROLE, ["web:node-1:port"]);
    let target = begin_live_migration(&lab, &web);
    reboot_unfenced(&lab);
    let needs = lab.wait_for_state("not_running")["needs"].to_string();
    let cause = format!("marked as migrating to {target}");
    assert!(needs.contains(&cause), "{needs}");

    lab.run(&["credential", "restricted"]);
    lab.wait_for_state("cancelled");
    lab.verify(&["web"]);
}

#[test]
fn a_started_guest_with_an_inactive_binding_is_escalated_until_that_can_be_deleted() {
    let (lab, [web]) = protected_cloud(&WITHOUT_SERVICE_ROLE, ["web:node-1:port"]);
    let target = begin_live_migration(&lab, &web);
    // This stands for a failure just after Nova has created the binding, and before it marks the port.
    unmark_port(&lab, &web);
    reboot_unfenced(&lab);
    let needs = lab.wait_for_state("not_running")["needs"].to_string();
    assert!(
        needs.contains(&format!("its port a binding to {target}")),
        "{needs}"
    );

    lab.run(&["credential", "restricted"]);
    lab.wait_for_state("cancelled");
    lab.verify(&["web"]);
}

#[test]
fn an_evacuation_that_waits_for_its_port_names_the_live_migrations_binding() {
    let (lab, [web]) = protected_cloud(&WITHOUT_SERVICE_ROLE, ["web:node-1:port"]);
    let target = begin_live_migration(&lab, &web);
    lab.run(&["fault", "power-loss", "node-1"]);
    let needs = lab.wait_for_state("instance_blocked")["needs"].to_string();
    let port = port_of(&lab, &web);
    let port_id = port["id"].as_str().unwrap();
    let host = port["binding:host_id"].as_str().unwrap();
    assert!(needs.contains(&format!("binding to {target}")), "{needs}");
    let command = format!("openstack port set --host {host} {port_id}");
    assert!(needs.contains(&command), "{needs}");

    let path = port_path(&lab, &web);
    let binding = format!("{path}/bindings/{target}");
    lab.run(&["api", "--as-service", "DELETE", "network", &binding]);
    let same_host = json!({"port": {"binding:host_id": host}});
    lab.api(&format!("PUT network {path}"), &same_host);
    wait_until_back(&lab);
    assert_eq!(evacuations(&lab).len(), 1);
    lab.verify(&["web"]);
}
