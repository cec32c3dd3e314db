//! Determines which host an external probe's state refers to.
//!
//! The result of an external probe is stored under the observer's name, and the probed host appears only in the
//! resource ID.
//!
//! Pure: no I/O and no clock.

use ha_model::meters::{self, Resource};

/// The SQL condition that `meter` is an external probe, or reports a failed one.
pub(crate) fn meter_condition() -> String {
    let probes = meters::probe_list();
    format!("meter IN ({probes}, '{}')", meters::POLLSTER_FAILED.name)
}

/// The probed host, if this state is the result of an external probe. The resource ID has one of three forms:
///
/// - `HOST` for a probe of the whole host;
/// - `HOST/NETWORK` for a probe of one of its networks;
/// - `OBSERVER/host_network/HOST/NETWORK` if the observer failed to run such a network probe.
pub(crate) fn host_of<'r>(reporter: &str, meter: &str, resource_id: &'r str) -> Option<&'r str> {
    match meters::built_in(meter)?.resource {
        Resource::ProbedHost => Some(resource_id),
        Resource::ProbedNetwork => host_of_network(resource_id),
        _ if meter == meters::POLLSTER_FAILED.name => {
            let pollster = resource_id.strip_prefix(reporter)?;
            let host_and_network = pollster.strip_prefix("/host_network/")?;
            host_of_network(host_and_network)
        }
        _ => None,
    }
}

fn host_of_network(host_and_network: &str) -> Option<&str> {
    let (host, _network) = host_and_network.split_once('/')?;
    Some(host)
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
