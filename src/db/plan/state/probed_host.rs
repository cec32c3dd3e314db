//! Determines which host an external probe's state refers to.
//!
//! Pure: no I/O and no clock.

use ha_model::meter_properties::{self, Resource};
use ha_model::meters;

/// The SQL condition that `meter` is an external probe, or reports a failed one.
pub(crate) fn meter_condition() -> String {
    let probes = meter_properties::sql_list(|meter| {
        matches!(
            meter.resource,
            Resource::ProbedHost | Resource::ProbedNetwork
        )
    });
    format!("meter IN ({probes}, '{}')", meters::POLLSTER_FAILED.name)
}

/// The probed host, if this state is the result of an external probe.
pub(crate) fn host_of<'r>(observer: &str, meter: &str, resource_id: &'r str) -> Option<&'r str> {
    let resource = meter_properties::listed(meter)?.resource;
    if resource == Resource::ProbedHost {
        return Some(resource_id);
    }
    let place = if resource == Resource::ProbedNetwork {
        resource_id
    } else if meter == meters::POLLSTER_FAILED.name {
        let pollster = resource_id.strip_prefix(observer)?;
        pollster.strip_prefix("/host_network/")?
    } else {
        return None;
    };
    place.split_once('/').map(|(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_probe_states_map_to_the_probed_host() {
        for (meter, resource_id, expected) in [
            ("host.connectivity", "n", Some("n")),
            ("host.power", "n", Some("n")),
            ("host_network.connectivity", "n/storage", Some("n")),
            ("host_network.status", "n/storage/a", Some("n")),
            ("host_network.status", "n", None),
            ("pollster.failed", "c/host_network/n/storage", Some("n")),
            ("pollster.failed", "c/host_network/storage", None),
            ("pollster.failed", "c/host.connectivity", None),
            ("pollster.failed", "d/host_network/n/storage", None),
            ("storage_connectivity", "n", None),
            ("storage_gateway.status", "n/10.0.0.1", None),
        ] {
            assert_eq!(
                host_of("c", meter, resource_id),
                expected,
                "{meter} {resource_id}"
            );
        }
    }

    #[test]
    fn all_external_probe_meters_are_listed() {
        let known = [
            meters::HOST_CONNECTIVITY,
            meters::HOST_NETWORK_CONNECTIVITY,
            meters::HOST_NETWORK_STATUS,
            meters::POLLSTER_FAILED,
        ];
        for meter in known {
            let quoted = format!("'{}'", meter.name);
            assert!(meter_condition().contains(&quoted), "{quoted}");
        }
    }
}
