//! Detects state changes in a pollster's samples, so that only transitions are logged.
//!
//! Pure: no I/O and no clock.
//!
//! A pollster repeats its samples in every polling round, and may send more on events between rounds. For the meters
//! listed in [`describe`], this module remembers each resource's last state and returns what has changed since.

use std::collections::BTreeMap;

use ha_model::{FailReason, GatewayStatus, Sample, Value, Volume, instance_state_name, meters};

/// Maximum number of tracked resources. An untracked resource is treated as new in every sample.
const TRACKED_MAX: usize = 65_536;

/// Instance state reasons that indicate a fault.
const FAULT_REASONS: [&str; 5] = ["ioerror", "watchdog", "crashed", "failed", "panicked"];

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
    last: BTreeMap<(String, String), LastState>,
}

/// The last known state of one meter of one resource.
#[derive(Debug, Clone, Default)]
struct LastState {
    /// The volume of the last sample, which is a state or reason code.
    code: i64,
    /// Fault codes already logged since the resource was last healthy. The status of a dead on-link gateway alternates
    /// between silent and unreachable, and logging each change would flood the log every second.
    logged_faults: Vec<i64>,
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
        // A pollster never reports a recovery: its `pollster.failed` sample just stops appearing. A round with nothing
        // but failures may have ended early, so a failure that is missing from it may still exist.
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
        let mut ended = Vec::new();
        for (meter, resource_id) in self.last.keys() {
            let is_failure = *meter == meters::POLLSTER_FAILED.name;
            if is_failure && !still_failing.contains(&resource_id.as_str()) {
                ended.push((meter.clone(), resource_id.clone()));
            }
        }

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
        let state = describe(sample, code)?;
        let meter = sample.meter.name.to_string();
        let key = (meter.clone(), sample.resource_id.clone());
        let should_log = match self.last.get(&key) {
            Some(last) => last.code != code && !last.logged_faults.contains(&code),
            // A resource's first state is logged only if it is a fault, or the node's overall storage connectivity.
            None => state.is_bad || sample.meter == meters::STORAGE_CONNECTIVITY,
        };
        self.remember(key, code, state.is_bad);
        if !should_log {
            return None;
        }
        Some(Change {
            meter,
            resource_id: sample.resource_id.clone(),
            description: state.description,
            is_bad: state.is_bad,
        })
    }

    /// Stores `code` as the last state of a meter and resource, unless that would exceed [`TRACKED_MAX`].
    fn remember(&mut self, key: (String, String), code: i64, is_bad: bool) {
        if self.last.len() >= TRACKED_MAX && !self.last.contains_key(&key) {
            return;
        }
        let last = self.last.entry(key).or_default();
        last.code = code;
        if !is_bad {
            // The resource is healthy, so its next fault must be logged again.
            last.logged_faults.clear();
        } else if !last.logged_faults.contains(&code) {
            last.logged_faults.push(code);
        }
    }
}

/// Returns a description of the sample's state and whether it is a fault; `None` for meters that are not logged.
fn describe(sample: &Sample, code: i64) -> Option<DescribedState> {
    let text = |key: &str| sample.metadata.get(key).and_then(Value::as_str);
    match &*sample.meter.name {
        "storage_connectivity" => Some(describe_boolean(code, "reachable", "lost")),
        "hypervisor.connectivity" => Some(describe_boolean(
            code,
            "libvirt is responding",
            "libvirt is not responding",
        )),
        "storage_gateway.mtu" => Some(describe_boolean(
            code,
            "full-size pings are answered",
            "only small pings are answered; check the MTU along the path",
        )),
        "host.connectivity" => Some(describe_boolean(
            code,
            "reachable",
            "unreachable on every network",
        )),
        "storage_gateway.status" => describe_ping_status(code, text("error"), text("address")),
        "host_network.status" => describe_ping_status(code, text("error"), None),
        "instance.state" => {
            let reason = text("reason").unwrap_or_default();
            let state = instance_state_name(code).unwrap_or("unknown");
            Some(DescribedState {
                description: format!("{state} ({reason})"),
                is_bad: FAULT_REASONS.contains(&reason),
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

/// Describes the state of a meter whose volume is 1 if the resource is healthy.
fn describe_boolean(code: i64, if_healthy: &str, if_bad: &str) -> DescribedState {
    let is_healthy = code == 1;
    let description = if is_healthy { if_healthy } else { if_bad };
    DescribedState {
        description: description.to_owned(),
        is_bad: !is_healthy,
    }
}

/// Describes a [`GatewayStatus`] code, preferring the more specific `error`. Returns `None` for an unknown code.
fn describe_ping_status(
    code: i64,
    error: Option<&str>,
    address: Option<&str>,
) -> Option<DescribedState> {
    let status = GatewayStatus::from_code(code)?;
    let text = error.unwrap_or(status.words());
    let description = match address {
        Some(address) => format!("{text}, at {address}"),
        None => text.to_owned(),
    };
    Some(DescribedState {
        description,
        is_bad: status != GatewayStatus::Answered,
    })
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
