//! Detects state changes in a pollster's samples, so that only transitions are logged.
//!
//! Pure: no I/O and no clock.
//!
//! A pollster repeats its samples in every polling round, and may send more on events between rounds. For the meters
//! listed in [`describe`], this module remembers each resource's last state and returns what has changed since.

use std::collections::BTreeMap;

use ha_model::{FailReason, GatewayStatus, Sample, Value, Volume, instance_state_name, meters};

/// Maximum number of tracked resources. An untracked resource is treated as new in every sample.
const WATCHED_MAX: usize = 65_536;

/// Instance state reasons that indicate a fault.
const BAD_REASONS: [&str; 5] = ["ioerror", "watchdog", "crashed", "failed", "panicked"];

/// A state change to be logged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) meter: String,
    pub(super) resource_id: String,
    /// Description of the new state.
    pub(super) description: String,
    /// Whether the new state is a fault.
    pub(super) is_bad: bool,
}

/// Tracks the last value of each meter and resource.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Keyed by meter name and resource ID.
    last: BTreeMap<(String, String), Last>,
}

/// The last known state of one meter of one resource.
#[derive(Debug, Clone, Default)]
struct Last {
    /// The volume of the last sample, which is a state or reason code.
    code: i64,
    /// Fault codes already logged since the resource was last healthy. The status of a dead on-link gateway alternates
    /// between silent and unreachable, and logging each change would flood the log every second.
    logged: Vec<i64>,
}

/// The state that a sample reports, in words.
struct DescribedState {
    description: String,
    is_bad: bool,
}

impl Changes {
    /// Returns the state changes in the samples of one polling round.
    pub(super) fn of_round(&mut self, samples: &[Sample]) -> Vec<Change> {
        let mut changes = self.of_events(samples);
        // Only a round with readings reports every current failure.
        let has_readings = samples
            .iter()
            .any(|sample| sample.meter != meters::POLLSTER_FAILED);
        if has_readings {
            changes.extend(self.remove_ended_failures(samples));
        }
        changes
    }

    /// Forgets each known failure that is missing from a round's samples, and returns a recovery for it.
    fn remove_ended_failures(&mut self, samples: &[Sample]) -> Vec<Change> {
        let still_failing: Vec<&str> = samples
            .iter()
            .filter(|sample| sample.meter == meters::POLLSTER_FAILED)
            .map(|sample| sample.resource_id.as_str())
            .collect();
        let has_ended = |(meter, resource_id): &&(String, String)| {
            *meter == meters::POLLSTER_FAILED.name && !still_failing.contains(&resource_id.as_str())
        };
        let ended: Vec<(String, String)> = self.last.keys().filter(has_ended).cloned().collect();

        let mut recoveries = Vec::new();
        for key in ended {
            self.last.remove(&key);
            let (meter, resource_id) = key;
            recoveries.push(Change {
                meter,
                resource_id,
                description: "recovered".to_owned(),
                is_bad: false,
            });
        }
        recoveries
    }

    /// Returns the state changes in event-driven samples, which arrive between rounds.
    pub(super) fn of_events(&mut self, samples: &[Sample]) -> Vec<Change> {
        samples
            .iter()
            .filter_map(|sample| self.record_sample(sample))
            .collect()
    }

    /// Records the state in `sample`. Returns a change if that state should be logged.
    fn record_sample(&mut self, sample: &Sample) -> Option<Change> {
        let Volume::Int(code) = sample.volume else {
            return None;
        };
        let DescribedState {
            description,
            is_bad,
        } = describe(sample, code)?;
        let meter = sample.meter.name.to_string();
        let key = (meter.clone(), sample.resource_id.clone());
        let before = self.last.get(&key).cloned();
        // An initially healthy state is not logged, except for the storage verdict.
        let is_change = match &before {
            Some(last) => last.code != code && !last.logged.contains(&code),
            None => is_bad || sample.meter == meters::STORAGE_CONNECTIVITY,
        };
        if self.last.len() < WATCHED_MAX || before.is_some() {
            // A healthy sample clears the list, so that the next fault is logged again.
            let mut logged = match before {
                Some(last) if is_bad => last.logged,
                _ => Vec::new(),
            };
            if is_bad && !logged.contains(&code) {
                logged.push(code);
            }
            self.last.insert(key, Last { code, logged });
        }
        if !is_change {
            return None;
        }
        Some(Change {
            meter,
            resource_id: sample.resource_id.clone(),
            description,
            is_bad,
        })
    }
}

/// Returns a description of the sample's state and whether it is a fault; `None` for meters that are not logged.
fn describe(sample: &Sample, code: i64) -> Option<DescribedState> {
    let text = |key: &str| sample.metadata.get(key).and_then(Value::as_str);
    let one_or_zero = |healthy: &str, bad: &str| {
        let is_healthy = code == 1;
        let description = if is_healthy { healthy } else { bad };
        Some(DescribedState {
            description: description.to_owned(),
            is_bad: !is_healthy,
        })
    };
    match &*sample.meter.name {
        "storage_connectivity" => one_or_zero("reachable", "lost"),
        "hypervisor.connectivity" => {
            one_or_zero("libvirt is responding", "libvirt is not responding")
        }
        "storage_gateway.mtu" => one_or_zero(
            "full-size pings are answered",
            "only small pings are answered; check the MTU along the path",
        ),
        "host.connectivity" => one_or_zero("reachable", "unreachable on every network"),
        meter @ ("storage_gateway.status" | "host_network.status") => {
            let status = GatewayStatus::from_code(code)?;
            let address_suffix = match text("address") {
                Some(address) if meter == "storage_gateway.status" => format!(", at {address}"),
                _ => String::new(),
            };
            let description = format!(
                "{}{address_suffix}",
                text("error").unwrap_or(status.words())
            );
            Some(DescribedState {
                description,
                is_bad: status != GatewayStatus::Answered,
            })
        }
        "instance.state" => {
            let reason = text("reason").unwrap_or_default();
            let state = instance_state_name(code).unwrap_or("unknown");
            Some(DescribedState {
                description: format!("{state} ({reason})"),
                is_bad: BAD_REASONS.contains(&reason),
            })
        }
        "pollster.failed" => {
            let reason = FailReason::from_code(code)?;
            let description = match text("error") {
                Some(error) => format!("{reason}: {error}"),
                None => reason.words().to_owned(),
            };
            Some(DescribedState {
                description,
                is_bad: true,
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{Metadata, Meter, UtcTime};

    use super::*;

    fn sample(meter: Meter, resource: &str, code: i64) -> Sample {
        Sample {
            meter,
            volume: Volume::Int(code),
            resource_id: resource.to_owned(),
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(0),
            metadata: Metadata::new(),
        }
    }

    #[test]
    fn failed_pollster_recovers_on_a_round_with_a_reading() {
        let mut changes = Changes::default();
        let code = FailReason::PluginTimeout.code();
        let failed = [sample(meters::POLLSTER_FAILED, "n/raid", code)];
        assert_eq!(changes.of_round(&failed).len(), 1);
        let meter = |name| Meter::new(name, ha_model::MeterType::Gauge, "");
        let own = [sample(meter("raid.wear"), "n/sda", 1)];
        assert!(
            changes.of_events(&own).is_empty(),
            "events do not signal recovery"
        );
        assert_eq!(changes.of_round(&own)[0].description, "recovered");
    }

    #[test]
    fn only_state_changes_are_reported() {
        let mut changes = Changes::default();
        let mut found = |samples: &[Sample]| -> Vec<String> {
            changes
                .of_round(samples)
                .into_iter()
                .map(|change| format!("{}: {}", change.resource_id, change.description))
                .collect()
        };
        let healthy = [
            sample(meters::STORAGE_CONNECTIVITY, "n", 1),
            sample(meters::GATEWAY_STATUS, "n/g", 0),
        ];
        let lost = [
            sample(meters::STORAGE_CONNECTIVITY, "n", 0),
            sample(meters::GATEWAY_STATUS, "n/g", 1),
        ];
        let late = [sample(
            meters::POLLSTER_FAILED,
            "n/storage_connectivity",
            FailReason::TimersLate.code(),
        )];
        assert_eq!(found(&healthy), ["n: reachable"]);
        assert!(found(&healthy).is_empty());
        assert_eq!(found(&lost), ["n: lost", "n/g: silent"]);
        assert!(found(&lost).is_empty());
        let unreachable = [sample(meters::GATEWAY_STATUS, "n/g", 2)];
        assert_eq!(found(&unreachable).len(), 1);
        assert!(found(&lost).is_empty() && found(&unreachable).is_empty());
        assert!(
            found(&lost).is_empty(),
            "alternating faults are logged once"
        );
        assert_eq!(
            found(&late),
            ["n/storage_connectivity: the agent was stopped or starved of CPU"]
        );
        assert!(found(&late).is_empty());
        assert_eq!(
            found(&healthy),
            [
                "n: reachable",
                "n/g: answers",
                "n/storage_connectivity: recovered"
            ]
        );
        assert!(found(&healthy).is_empty());
    }

    #[test]
    fn external_probe_failures_and_recoveries_are_reported() {
        let mut changes = Changes::default();
        let mut found = |samples: &[Sample]| -> Vec<String> {
            changes
                .of_round(samples)
                .into_iter()
                .map(|change| format!("{}: {}", change.resource_id, change.description))
                .collect()
        };
        let host = |name: &str, code| sample(meters::HOST_CONNECTIVITY, name, code);
        let network = |name: &str, code| sample(meters::HOST_NETWORK_STATUS, name, code);
        let failed =
            |name: &str, reason: FailReason| sample(meters::POLLSTER_FAILED, name, reason.code());
        let healthy = [
            host("a", 1),
            network("a/m", 0),
            host("b", 1),
            network("b/m", 0),
        ];
        let cut = [
            host("a", 0),
            network("a/m", 1),
            host("b", 1),
            network("b/m", 0),
        ];
        let blind = [failed("ctl/host_network/m", FailReason::NoWitness)];
        let partly = [
            host("b", 1),
            network("b/m", 0),
            failed("ctl/host_network/m", FailReason::NoWitness),
            failed("ctl/host_network/a/m", FailReason::NoBuffers),
        ];
        let late = [failed("ctl/host.connectivity", FailReason::TimersLate)];
        assert!(
            found(&healthy).is_empty(),
            "an initially healthy state is not logged"
        );
        assert_eq!(
            found(&cut),
            ["a: unreachable on every network", "a/m: silent"]
        );
        assert!(found(&cut).is_empty());
        assert_eq!(
            found(&blind),
            ["ctl/host_network/m: too few hosts on this network answer to rule out a local fault"]
        );
        assert_eq!(
            found(&partly),
            ["ctl/host_network/a/m: out of socket buffers"],
            "a failure that is still listed has not recovered"
        );
        assert_eq!(
            found(&healthy),
            [
                "a: reachable",
                "a/m: answers",
                "ctl/host_network/a/m: recovered",
                "ctl/host_network/m: recovered"
            ]
        );
        assert_eq!(found(&late).len(), 1);
        assert_eq!(found(&healthy), ["ctl/host.connectivity: recovered"]);
        assert!(found(&healthy).is_empty());
    }
}
