//! Records the final state of the simulated hosts in a manifest, and compares each host's state in the database with
//! that manifest.
//!
//! The manifest is a JSON file that a simulation run writes, and that `--verify` reads later. [`HostState`] describes
//! both sides of the comparison: what a host *reported*, according to the manifest, and what is *stored* in the
//! database.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ha_app::DaemonError;
use ha_model::{Place, StateRow, UnknownReason, UtcTime, meters};
use serde::{Deserialize, Serialize};

/// Tolerance between the time at which a storage loss was sent and the time recorded for it.
const LOSS_TIME_TOLERANCE_SECONDS: f64 = 1.0;
/// The check for duplicate agents is skipped if a host's last reading is older than this many seconds. The database
/// stops reporting an identity conflict after a minute.
const DUPLICATE_CHECK_AGE_MAX_SECONDS: f64 = 50.0;

/// The expected database state, by host name.
pub(super) type Manifest = BTreeMap<String, HostState>;

/// A host's last reported state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct HostState {
    /// The epoch (the number of the agent's run) and the sequence number of the host's last storage reading.
    pub(super) epoch: u64,
    pub(super) seq: u64,
    /// The value of `storage_connectivity`: 1 if the host reaches its storage, and 0 if it has lost it.
    pub(super) storage: i64,
    /// When the host first reported this value, in Unix microseconds.
    pub(super) since: i64,
    /// The instance count, or `None` if the host has not reported one.
    pub(super) instances: Option<u32>,
    /// Whether two agents use this host name, or `None` if that cannot be determined.
    pub(super) is_double: Option<bool>,
    /// The timestamps of the host's storage readings. `None` in manifests written by earlier releases.
    #[serde(default)]
    pub(super) sent: Option<SentTimes>,
}

/// The timestamps of a host's readings, in microseconds by its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct SentTimes {
    pub(super) first_at: i64,
    pub(super) last_at: i64,
    /// The longest gap between consecutive readings.
    pub(super) gap_max: i64,
}

impl SentTimes {
    /// Returns `before` updated with a reading taken at `at`.
    pub(super) fn including(before: Option<Self>, at: i64) -> Self {
        match before {
            Some(before) => SentTimes {
                first_at: before.first_at,
                last_at: at,
                gap_max: before.gap_max.max(at - before.last_at),
            },
            None => SentTimes {
                first_at: at,
                last_at: at,
                gap_max: 0,
            },
        }
    }
}

/// Writes the manifest as JSON.
pub(super) fn write(file: &Path, manifest: &Manifest) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("writing {}", file.display()), error);
    let text = serde_json::to_string(manifest).map_err(|error| failed(error.into()))?;
    fs::write(file, text).map_err(failed)
}

/// Derives a host's state from its database rows. Returns `None` without a storage reading.
pub(super) fn state_from_rows(states: &[StateRow]) -> Option<HostState> {
    let is_of_storage = |state: &&StateRow| state.meter == meters::STORAGE_CONNECTIVITY.name;
    let storage = states.iter().find(is_of_storage)?;
    // One row for each instance that is currently on the host.
    let present = states
        .iter()
        .filter(|state| state.place == Some(Place::There));
    let is_double = storage.verdict.reason() == Some(UnknownReason::IdentityConflict);
    Some(HostState {
        epoch: storage.epoch,
        seq: storage.seq,
        storage: i64::from(storage.volume > 0.0),
        since: storage.since.unix_micros(),
        instances: present.count().try_into().ok(),
        // If the reading is too old, the database may no longer report a conflict, so the answer is `None`.
        is_double: (storage.age_seconds < DUPLICATE_CHECK_AGE_MAX_SECONDS).then_some(is_double),
        // The current state has only the newest timestamp. `difference` uses only `last_at` of this value.
        sent: Some(SentTimes::including(
            None,
            storage.observed_at.unix_micros(),
        )),
    })
}

/// Describes the first difference between a host's reported and stored state.
pub(super) fn difference(reported: HostState, stored: Option<&HostState>) -> Option<String> {
    let Some(stored) = stored else {
        return Some("not in the database".to_owned());
    };
    if stored.storage != reported.storage {
        return Some(format!(
            "storage_connectivity is {}, expected {}",
            stored.storage, reported.storage
        ));
    }
    if stored.epoch != reported.epoch {
        return Some(format!(
            "epoch is {}, expected {}",
            stored.epoch, reported.epoch
        ));
    }
    if !has_last_reading(stored, &reported) {
        return Some(format!(
            "last sequence number is {}, expected {}",
            stored.seq, reported.seq
        ));
    }
    if let Some(stored) = stored.instances
        && let Some(reported) = reported.instances
        && stored != reported
    {
        return Some(format!("found {stored} instances, expected {reported}"));
    }
    match (stored.is_double, reported.is_double) {
        (Some(false), Some(true)) => return Some("found one agent, expected two".to_owned()),
        (Some(true), Some(false)) => return Some("found two agents, expected one".to_owned()),
        _ => {}
    }
    // Check the timestamp only for a storage loss. After a gap in reporting, the recorded start of a healthy state may
    // be later than the real start.
    let has_lost_storage = reported.storage == 0;
    if has_lost_storage {
        return loss_time_difference(stored, &reported);
    }
    None
}

/// Whether the database reflects the host's last reading.
fn has_last_reading(stored: &HostState, reported: &HostState) -> bool {
    if stored.seq >= reported.seq {
        return stored.seq == reported.seq;
    }
    // For an unchanged reading, the collector advances only the stored timestamp and not the sequence number. A lower
    // sequence number is therefore accepted if the stored timestamp lags behind the last reading by at most 1.5 times
    // the longest gap between readings.
    match (stored.sent, reported.sent) {
        (Some(stored), Some(sent)) => stored.last_at >= sent.last_at - sent.gap_max * 3 / 2,
        _ => false,
    }
}

/// Describes by how much the stored time of a storage loss is off, unless it is within the tolerance.
fn loss_time_difference(stored: &HostState, reported: &HostState) -> Option<String> {
    let seconds_late = UtcTime::from_unix_micros(stored.since)
        .seconds_since(UtcTime::from_unix_micros(reported.since));
    // If a storage loss were recorded as earlier than it happened, a client would end its grace period too soon.
    if -seconds_late > LOSS_TIME_TOLERANCE_SECONDS {
        return Some(format!(
            "storage loss recorded {:.1} s too early",
            -seconds_late
        ));
    }
    if seconds_late > LOSS_TIME_TOLERANCE_SECONDS {
        return Some(format!("storage loss recorded {seconds_late:.1} s late"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_from_the_manifest_are_described() {
        let reported = HostState {
            sent: None,
            epoch: 7,
            seq: 40,
            storage: 0,
            since: 5_000_000,
            instances: Some(50),
            is_double: Some(true),
        };
        let seen = HostState {
            since: 5_900_000,
            ..reported
        };
        assert_eq!(difference(reported, Some(&seen)), None);
        let up = HostState {
            storage: 1,
            ..reported
        };
        let after_gap = HostState {
            since: 90_000_000,
            ..up
        };
        assert_eq!(difference(up, Some(&after_gap)), None);
        for (stored, expected) in [
            (None, "not in the database"),
            (
                Some(HostState {
                    epoch: 8,
                    ..reported
                }),
                "epoch is 8, expected 7",
            ),
            (
                Some(HostState {
                    since: 0,
                    ..reported
                }),
                "storage loss recorded 5.0 s too early",
            ),
            (
                Some(HostState {
                    instances: Some(49),
                    ..reported
                }),
                "found 49 instances, expected 50",
            ),
            (
                Some(HostState {
                    is_double: Some(false),
                    ..reported
                }),
                "found one agent, expected two",
            ),
            (
                Some(HostState {
                    storage: 1,
                    ..reported
                }),
                "storage_connectivity is 1, expected 0",
            ),
            (
                Some(HostState {
                    seq: 39,
                    ..reported
                }),
                "last sequence number is 39, expected 40",
            ),
            (
                Some(HostState {
                    since: 6_500_000,
                    ..reported
                }),
                "storage loss recorded 1.5 s late",
            ),
        ] {
            assert_eq!(
                difference(reported, stored.as_ref()).as_deref(),
                Some(expected)
            );
        }
    }
}
