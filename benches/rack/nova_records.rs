//! Formats Nova's records. Instances and migrations have all their fields, since parsing them is part of the decider's
//! cost. They are formatted as text, which leaves more CPU time to the programs under test.
//!
//! Pure: no I/O and no clock.

use ha_model::UtcTime;
use serde_json::{Value, json};

use crate::cloud::{Cloud, Evacuation, Guest, Host};

const USER: &str = "5c48ebaa193f44d1b1a27f1c03a5b6d7";
const IMAGE: &str = "70a599e0-31e7-49b7-b260-868f441e862b";

pub(crate) fn service(host: &Host, now: UtcTime) -> Value {
    json!({
        "id": host.service_id,
        "binary": "nova-compute",
        "host": host.name,
        "zone": "nova",
        "status": if host.disabled_reason.is_some() { "disabled" } else { "enabled" },
        "state": if host.is_up(now) { "up" } else { "down" },
        "disabled_reason": host.disabled_reason,
        "forced_down": host.is_forced_down,
        "updated_at": time(host.reported_at(now)),
    })
}

pub(crate) fn server(cloud: &Cloud, guest: &Guest) -> String {
    let Guest {
        id, name, project, ..
    } = guest;
    let host = &cloud.hosts[guest.host].name;
    let (status, task) = if cloud.is_rebuilding(guest) {
        ("REBUILD", r#""rebuilding""#)
    } else {
        ("ACTIVE", "null")
    };
    let volumes = guest.volume.as_ref().map_or(String::new(), |volume| {
        format!(r#"{{"id": "{volume}", "delete_on_termination": false}}"#)
    });
    format!(
        r#"{{"id": "{id}", "name": "{name}", "status": "{status}", "tenant_id": "{project}", "user_id": "{USER}",
"metadata": {{}}, "hostId": "2091634baaccdc4c5a1d57069c833e402921df696b7f970791b12ec6",
"image": {{"id": "{IMAGE}", "links": [{{"rel": "bookmark", "href": "http://localhost/images/{IMAGE}"}}]}},
"flavor": {{"vcpus": 2, "ram": 4096, "disk": 40, "ephemeral": 0, "swap": 0, "original_name": "m1.medium",
"extra_specs": {{}}}}, "created": "2026-01-01T00:00:00Z", "updated": "2026-01-01T00:00:10Z",
"addresses": {{"private": [{{"version": 4, "addr": "192.0.2.30", "OS-EXT-IPS:type": "fixed",
"OS-EXT-IPS-MAC:mac_addr": "fa:16:3e:0c:0d:11"}}]}}, "accessIPv4": "", "accessIPv6": "",
"links": [{{"rel": "self", "href": "http://localhost/v2.1/servers/{id}"}},
{{"rel": "bookmark", "href": "http://localhost/servers/{id}"}}],
"OS-DCF:diskConfig": "MANUAL", "progress": 0, "OS-EXT-AZ:availability_zone": "nova", "config_drive": "",
"key_name": null, "OS-SRV-USG:launched_at": "2026-01-01T00:00:10.000000", "OS-SRV-USG:terminated_at": null,
"OS-EXT-SRV-ATTR:host": "{host}", "OS-EXT-SRV-ATTR:instance_name": "instance-00000001",
"OS-EXT-SRV-ATTR:hypervisor_hostname": "{host}", "OS-EXT-SRV-ATTR:reservation_id": "r-y0w4v32k",
"OS-EXT-SRV-ATTR:launch_index": 0, "OS-EXT-SRV-ATTR:hostname": "{name}", "OS-EXT-SRV-ATTR:kernel_id": "",
"OS-EXT-SRV-ATTR:ramdisk_id": "", "OS-EXT-SRV-ATTR:root_device_name": "/dev/vda", "OS-EXT-SRV-ATTR:user_data": null,
"OS-EXT-STS:task_state": {task}, "OS-EXT-STS:vm_state": "active", "OS-EXT-STS:power_state": 1,
"os-extended-volumes:volumes_attached": [{volumes}], "locked": false, "description": null, "tags": [],
"host_status": "UP", "security_groups": [{{"name": "default"}}]}}"#
    )
}

pub(crate) fn status(evacuation: &Evacuation, now: UtcTime) -> &'static str {
    if evacuation.finished_at.is_some() {
        "done"
    } else if evacuation.is_scheduled(now) {
        "pre-migrating"
    } else {
        "accepted"
    }
}

pub(crate) fn migration(cloud: &Cloud, id: u64, evacuation: &Evacuation, now: UtcTime) -> String {
    let instance = &evacuation.guest;
    let status = status(evacuation, now);
    let source = &cloud.hosts[evacuation.source].name;
    let target = if evacuation.is_scheduled(now) {
        format!(r#""{}""#, cloud.hosts[evacuation.target].name)
    } else {
        "null".to_owned()
    };
    let created_at = time(evacuation.requested_at);
    let updated_at = time(evacuation.finished_at.unwrap_or(evacuation.requested_at));
    format!(
        r#"{{"id": {id}, "uuid": "00000000-0000-4000-8000-{id:012}", "instance_uuid": "{instance}",
"migration_type": "evacuation", "status": "{status}", "source_compute": "{source}", "source_node": "{source}",
"dest_compute": {target}, "dest_node": {target}, "dest_host": null, "old_instance_type_id": null,
"new_instance_type_id": null, "created_at": "{created_at}", "updated_at": "{updated_at}"}}"#
    )
}

pub(crate) fn action(evacuation: &Evacuation) -> Value {
    json!({"action": "evacuate", "user_id": USER, "start_time": time(evacuation.requested_at)})
}

/// Formats a time as Nova does, with whole seconds and no zone.
fn time(at: UtcTime) -> String {
    format!("{}.000000", at.to_second_text().replace(' ', "T"))
}
