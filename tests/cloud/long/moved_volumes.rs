//! Tests a guest whose evacuation has failed after it had taken the volumes from their host.

use serde_json::json;

use super::tenant::{host_of, protected_cloud, volume_of, wait_until_back};
use crate::lab::{CINDER, items, wait_for};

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
    lab.act(&web, &json!({"os-stop": null}));
    lab.wait_for_status(&web, "SHUTOFF");
    let manage = ["nova-manage", "volume_attachment"];
    let connector =
        lab.run(&[&["on", "node-1"], &manage[..], &["get_connector", "--json"]].concat());
    let path = "/var/tmp/connector.json";
    let copy = r#"printf %s "$1" > "$2""#;
    lab.run(&["on", "ctl-1", "sh", "-c", copy, "sh", &connector, path]);
    let arguments = ["refresh", &web, &volume, path];
    lab.run(&[&["on", "ctl-1"], &manage[..], &arguments].concat());
    lab.act(&web, &json!({"os-start": null}));

    wait_until_back(&lab);
    assert_eq!(host_of(&lab, &web), "node-1");
    lab.verify(&["web"]);
}
