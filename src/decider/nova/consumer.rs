//! Describes an instance as a *consumer* in Placement: its owner, its compute node and the resources that it needs.

use std::collections::BTreeMap;

use ha_decider_core::{Task, VmState};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::direct::CallError;
use super::records::Flavor;

/// The beginnings of the extra specs that add to a flavor's resources or replace some.
const RESOURCE_SPECS: [&str; 6] = [
    "resources",
    "accel:",
    "pci_passthrough:",
    "hw:cpu_policy",
    "hw:mem_encryption",
    "hw:pmem",
];

/// The extra specs with which `nova-manage placement heal_allocations` refuses an instance.
const UNHEALABLE_SPECS: [&str; 2] = ["resources:VGPU", "accel:device_profile"];

/// The fields of an instance that its allocation depends on.
#[derive(Deserialize)]
pub(super) struct Consumer {
    pub(super) tenant_id: String,
    pub(super) user_id: String,
    #[serde(rename = "OS-EXT-SRV-ATTR:hypervisor_hostname")]
    node_name: Option<String>,
    #[serde(rename = "OS-EXT-STS:vm_state")]
    vm_state: VmState,
    #[serde(rename = "OS-EXT-STS:task_state")]
    task_state: Option<Task>,
    /// An object, or an empty string if the instance boots from a volume.
    image: Value,
    flavor: Flavor,
    /// The addresses by network.
    #[serde(default)]
    addresses: BTreeMap<String, IgnoredAny>,
}

impl Consumer {
    /// The name of the instance's compute node, which is also that of its provider.
    pub(super) fn node_name(&self) -> Result<&str, CallError> {
        let name = self.node_name.as_deref();
        name.ok_or_else(|| CallError::hidden("Nova does not show the instance's node".to_owned()))
    }

    /// Whether the instance belongs on one node, and Nova is not working on it.
    pub(super) fn is_settled(&self) -> bool {
        let is_between_nodes =
            matches!(self.vm_state, VmState::Resized | VmState::ShelvedOffloaded);
        self.task_state.is_none() && !is_between_nodes
    }

    pub(super) fn has_ports(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Whether the flavor asks for a vGPU or an accelerator.
    pub(super) fn has_unhealable_device(&self) -> bool {
        UNHEALABLE_SPECS.iter().any(|key| self.has_spec(key))
    }

    /// Whether the flavor decides if the CPUs are pinned. Otherwise the image may.
    pub(super) fn has_cpu_policy(&self) -> bool {
        self.has_spec("hw:cpu_policy") || self.has_spec("resources:PCPU")
    }

    fn has_spec(&self, key: &str) -> bool {
        let specs = self.flavor.extra_specs.as_ref();
        specs.is_some_and(|specs| specs.get(key).is_some())
    }

    /// The amount of each resource class, as Nova's scheduler requests it. A flavor with special resources is refused,
    /// because only the scheduler knows their classes and providers.
    pub(super) fn resources(&self) -> Result<BTreeMap<String, u64>, CallError> {
        let flavor = &self.flavor;
        let specs = flavor.extra_specs.as_ref().and_then(Value::as_object);
        if specs.is_none_or(|specs| specs.keys().any(|key| is_resource_spec(key))) {
            return Err(CallError::hidden(
                "its flavor may need special resources".to_owned(),
            ));
        }
        let root_disk = if self.image.is_object() {
            flavor.disk
        } else {
            0
        };
        let disks = root_disk + flavor.ephemeral + flavor.swap.div_ceil(1024);
        let amounts = [
            ("VCPU", flavor.vcpus),
            ("MEMORY_MB", flavor.ram),
            ("DISK_GB", disks),
        ];
        // Placement rejects an amount of zero.
        let needed = amounts.into_iter().filter(|(_, amount)| *amount > 0);
        Ok(needed
            .map(|(class, amount)| (class.to_owned(), amount))
            .collect())
    }
}

fn is_resource_spec(key: &str) -> bool {
    RESOURCE_SPECS.iter().any(|prefix| key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn resources_of(image: &Value, flavor_changes: &Value) -> Option<Value> {
        let mut flavor = json!({"vcpus": 2, "ram": 512, "disk": 10, "ephemeral": 0, "swap": 0, "extra_specs": {}});
        for (key, value) in flavor_changes.as_object().unwrap() {
            flavor[key] = value.clone();
        }
        let server = json!({"tenant_id": "p", "user_id": "u", "OS-EXT-STS:vm_state": "active", "image": image, "flavor": flavor});
        let consumer: Consumer = serde_json::from_value(server).unwrap();
        consumer.resources().ok().map(|amounts| json!(amounts))
    }

    #[test]
    fn the_disk_claim_sums_the_local_disks_and_rounds_swap_up() {
        let further_disks = json!({"ephemeral": 5, "swap": 1025});
        assert_eq!(
            resources_of(&json!({"id": "image"}), &further_disks),
            Some(json!({"VCPU": 2, "MEMORY_MB": 512, "DISK_GB": 17}))
        );
        assert_eq!(
            resources_of(&json!(""), &json!({})),
            Some(json!({"VCPU": 2, "MEMORY_MB": 512}))
        );
    }

    #[test]
    fn a_flavor_with_special_or_hidden_resources_is_refused() {
        for (specs, is_accepted) in [
            (json!({"hw:watchdog_action": "reset"}), true),
            (json!({"hw:cpu_policy": "dedicated"}), false),
            (json!({"resources1:VGPU": "1"}), false),
            (Value::Null, false),
        ] {
            let resources = resources_of(&json!(""), &json!({"extra_specs": specs}));
            assert_eq!(resources.is_some(), is_accepted, "{specs}");
        }
    }
}
