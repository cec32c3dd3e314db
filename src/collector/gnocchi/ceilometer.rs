//! Ceilometer's archive policies and resource types, for the meters that both Ceilometer and this collector send to
//! Gnocchi.
//!
//! A metric's archive policy and a resource's type cannot be changed after creation, so the first writer has to get
//! them right. The source is Ceilometer's `publisher/data/gnocchi_resources.yaml`.
//!
//! Pure: no I/O and no clock.

use serde_json::{Value, json};

const POLICY_LOW: &str = "ceilometer-low";
const POLICY_LOW_RATE: &str = "ceilometer-low-rate";

const INSTANCE: &str = "instance";
/// The resource type of instance disks. `ceilometer-upgrade` creates it, so its presence in Gnocchi indicates that
/// Ceilometer uses that Gnocchi service.
pub(super) const DISK: &str = "instance_disk";
const INTERFACE: &str = "instance_network_interface";
const SENSOR: &str = "ipmi_sensor";

/// The length of a UUID with hyphens.
const UUID_CHARS: usize = 36;

/// The names and definitions of the policies that [`archive_policy`] returns.
pub(super) fn archive_policies() -> [(&'static str, Value); 2] {
    let policy = |name: &'static str, methods: &[&str]| {
        let points = json!([{"granularity": "5 minutes", "timespan": "30 days"}]);
        let body = json!({"name": name, "aggregation_methods": methods, "definition": points});
        (name, body)
    };
    [
        policy(POLICY_LOW, &["mean"]),
        policy(POLICY_LOW_RATE, &["mean", "rate:mean"]),
    ]
}

/// The archive policy of a meter, or None if Ceilometer doesn't send that meter.
pub(super) fn archive_policy(meter: &str) -> Option<&'static str> {
    type_and_policy_of(meter).map(|(_, policy)| policy)
}

/// Returns the type and required attributes of a resource with these meters, or None if Ceilometer has no such
/// resource. Attributes that cannot be derived from the ID are left empty. Ceilometer fills them in with its first
/// sample.
pub(super) fn resource<'a>(
    id: &str,
    mut meters: impl Iterator<Item = &'a str>,
) -> Option<(&'static str, Value)> {
    // An instance is identified by its bare UUID.
    if is_uuid(id) {
        let attributes =
            json!({"display_name": "", "flavor_id": "", "flavor_name": "", "host": ""});
        return Some((INSTANCE, attributes));
    }
    // Otherwise the first meter that Ceilometer knows decides the type.
    let (resource_type, _policy) = meters.find_map(type_and_policy_of)?;
    match resource_type {
        SENSOR => Some((SENSOR, json!({"node": ""}))),
        DISK | INTERFACE => {
            let (instance, name) = split_device(id)?;
            Some((
                resource_type,
                json!({"instance_id": instance, "name": name}),
            ))
        }
        // An instance whose ID is not a UUID is not one of Ceilometer's.
        _ => None,
    }
}

/// The resource type and archive policy of a meter.
fn type_and_policy_of(meter: &str) -> Option<(&'static str, &'static str)> {
    let parts: Vec<&str> = meter.split('.').collect();
    Some(match parts.as_slice() {
        ["cpu"] => (INSTANCE, POLICY_LOW_RATE),
        ["vcpus" | "memory"]
        | ["power", "state"]
        | ["memory", "available" | "usage" | "resident"]
        | ["memory", "swap", "in" | "out"]
        | ["disk", "root" | "ephemeral", "size"] => (INSTANCE, POLICY_LOW),
        ["disk", "device", "read" | "write", "requests" | "bytes"] => (DISK, POLICY_LOW_RATE),
        ["disk", "device", "read" | "write", "latency"]
        | ["disk", "device", "capacity" | "allocation" | "usage"] => (DISK, POLICY_LOW),
        ["network", "incoming" | "outgoing", "bytes" | "packets"]
        | [
            "network",
            "incoming" | "outgoing",
            "packets",
            "drop" | "error",
        ] => (INTERFACE, POLICY_LOW_RATE),
        [
            "hardware",
            "ipmi",
            "power" | "temperature" | "current" | "voltage" | "fan",
        ] => (SENSOR, POLICY_LOW),
        _ => return None,
    })
}

/// Splits `UUID-vda` or `instance-0000002a-UUID-tap0` into the instance's UUID and the device name.
fn split_device(id: &str) -> Option<(&str, &str)> {
    // Search from the end for a UUID that is followed by a hyphen.
    for (start, _) in id.char_indices().rev() {
        let (_, tail) = id.split_at(start);
        if let Some((uuid, rest)) = tail.split_at_checked(UUID_CHARS)
            && let Some(name) = rest.strip_prefix('-')
            && is_uuid(uuid)
        {
            return Some((uuid, name));
        }
    }
    None
}

fn is_uuid(id: &str) -> bool {
    let lengths = id.split('-').map(str::len);
    lengths.eq([8, 4, 4, 4, 12]) && id.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "b0000000-0000-4000-8000-000000000001";

    #[test]
    fn device_attributes_come_from_the_resource_id() {
        let resource_of = |id: &str, meter| resource(id, ["custom", meter].into_iter());
        let device = |name| json!({"instance_id": UUID, "name": name});
        let disk = format!("{UUID}-vda");
        let tap = format!("gäst-0000002a-{UUID}-tap1a-2b");
        assert_eq!(
            resource_of(&disk, "disk.device.usage"),
            Some((DISK, device("vda")))
        );
        assert_eq!(
            resource_of(&tap, "network.incoming.bytes"),
            Some((INTERFACE, device("tap1a-2b")))
        );
        assert_eq!(resource_of("node-1-vda", "disk.device.usage"), None);
        assert_eq!(resource_of("node-1", "cpu"), None);
        assert_eq!(resource_of("node-1", "hardware.ipmi.chassis.power"), None);
    }
}
