//! Records the final state of the simulated hosts in a manifest, and compares each host's state in the database with
//! that manifest.
//!
//! The manifest is a JSON file that a simulation run writes, and that `--verify` reads later. [`HostState`] describes
//! both sides of the comparison: what is expected, according to the manifest, and what is stored in the database.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ha_app::DaemonError;
use ha_model::{Place, StateRow, UnknownReason, UtcTime, meters};
use ha_support::files::read_whole;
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
    #[serde(rename = "since")]
    pub(super) storage_since: i64,
    /// The instance count, or `None` if the host has not reported one.
    pub(super) instances: Option<u32>,
    /// Whether two agents use this host name, or `None` if that cannot be determined.
    #[serde(rename = "is_double")]
    pub(super) has_two_agents: Option<bool>,
    /// The timestamps of the host's storage readings.
    pub(super) sent: SentTimes,
}

/// The timestamps of a host's readings, in microseconds by its own clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SentTimes {
    pub(super) first_at: i64,
    pub(super) last_at: i64,
    /// The longest gap between consecutive readings.
    pub(super) gap_max: i64,
}

impl HostState {
    /// Whether the host has sent a storage reading. Sequence numbers start at 1.
    pub(super) fn has_reported(&self) -> bool {
        self.seq > 0
    }

    /// Records a storage reading that was taken at `at`, in Unix microseconds.
    pub(super) fn record_reading(&mut self, epoch: u64, seq: u64, at: i64) {
        if self.has_reported() {
            self.sent.gap_max = self.sent.gap_max.max(at - self.sent.last_at);
            self.sent.last_at = at;
        } else {
            self.sent = SentTimes::of_one_reading(at);
        }
        self.epoch = epoch;
        self.seq = seq;
    }
}

impl SentTimes {
    fn of_one_reading(at: i64) -> Self {
        SentTimes {
            first_at: at,
            last_at: at,
            gap_max: 0,
        }
    }
}

/// The largest manifest that is read.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// Writes the manifest as JSON.
pub(super) fn write(file: &Path, manifest: &Manifest) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("writing {}", file.display()), error);
    let text = serde_json::to_string(manifest).map_err(|error| failed(error.into()))?;
    fs::write(file, text).map_err(failed)
}

/// Reads a manifest that [`write()`] wrote.
pub(super) fn read(file: &Path) -> Result<Manifest, DaemonError> {
    let failed = |error| DaemonError::failed(format!("reading {}", file.display()), error);
    let text = fs::File::open(file).and_then(|file| read_whole(file, FILE_BYTES_MAX));
    serde_json::from_slice(&text.map_err(failed)?).map_err(|error| failed(error.into()))
}

/// Derives a host's state from its database rows. Returns `None` without a storage reading.
pub(super) fn state_from_rows(states: &[StateRow]) -> Option<HostState> {
    let storage_row = states
        .iter()
        .find(|row| row.meter == meters::STORAGE_CONNECTIVITY.name)?;
    // Only an instance's row has a place. `There` means that the instance is currently on the host.
    let instance_count = states
        .iter()
        .filter(|row| row.place == Some(Place::There))
        .count();
    let has_two_agents = if storage_row.age_seconds < DUPLICATE_CHECK_AGE_MAX_SECONDS {
        Some(storage_row.verdict.reason() == Some(UnknownReason::IdentityConflict))
    } else {
        None
    };
    // The row has only the time of the newest reading, which is all that the comparison needs.
    let last_reading_at = storage_row.observed_at.unix_micros();
    Some(HostState {
        epoch: storage_row.epoch,
        seq: storage_row.seq,
        storage: i64::from(storage_row.volume > 0.0),
        storage_since: storage_row.since.unix_micros(),
        instances: instance_count.try_into().ok(),
        has_two_agents,
        sent: SentTimes::of_one_reading(last_reading_at),
    })
}

/// Describes the first difference between a host's expected and stored state. Returns `None` if they agree.
pub(super) fn difference(expected: HostState, stored: Option<&HostState>) -> Option<String> {
    let Some(stored) = stored else {
        return Some("not in the database".to_owned());
    };
    if stored.storage != expected.storage {
        return Some(format!(
            "storage_connectivity is {}, expected {}",
            stored.storage, expected.storage
        ));
    }
    if stored.epoch != expected.epoch {
        return Some(format!(
            "epoch is {}, expected {}",
            stored.epoch, expected.epoch
        ));
    }
    if !has_last_reading(stored, &expected) {
        return Some(format!(
            "last sequence number is {}, expected {}",
            stored.seq, expected.seq
        ));
    }
    if let Some(stored) = stored.instances
        && let Some(expected) = expected.instances
        && stored != expected
    {
        return Some(format!("found {stored} instances, expected {expected}"));
    }
    match (stored.has_two_agents, expected.has_two_agents) {
        (Some(false), Some(true)) => return Some("found one agent, expected two".to_owned()),
        (Some(true), Some(false)) => return Some("found two agents, expected one".to_owned()),
        _ => {}
    }
    // Check the timestamp only for a storage loss. After a gap in reporting, the recorded start of a healthy state may
    // be later than the real start.
    let has_lost_storage = expected.storage == 0;
    if has_lost_storage {
        return loss_time_difference(stored, &expected);
    }
    None
}

/// Whether the database reflects the host's last reading.
fn has_last_reading(stored: &HostState, expected: &HostState) -> bool {
    if stored.seq == expected.seq {
        return true;
    }
    if stored.seq > expected.seq {
        return false;
    }
    // For an unchanged reading, the collector advances only the stored timestamp and not the sequence number. A lower
    // sequence number is therefore accepted if that timestamp lags by at most 1.5 times the longest gap.
    let lag_micros = expected.sent.last_at - stored.sent.last_at;
    let allowed_lag_micros = expected.sent.gap_max * 3 / 2;
    lag_micros <= allowed_lag_micros
}

/// Describes by how much the stored time of a storage loss is off, unless it is within the tolerance.
fn loss_time_difference(stored: &HostState, expected: &HostState) -> Option<String> {
    let recorded_at = UtcTime::from_unix_micros(stored.storage_since);
    let lost_at = UtcTime::from_unix_micros(expected.storage_since);
    let seconds_late = recorded_at.seconds_since(lost_at);
    let seconds_early = -seconds_late;
    if seconds_early > LOSS_TIME_TOLERANCE_SECONDS {
        return Some(format!(
            "storage loss recorded {seconds_early:.1} s too early"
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
        let expected = HostState {
            sent: SentTimes::of_one_reading(9_000_000),
            epoch: 7,
            seq: 40,
            storage: 0,
            storage_since: 5_000_000,
            instances: Some(50),
            has_two_agents: Some(true),
        };
        let seen = HostState {
            storage_since: 5_900_000,
            ..expected
        };
        assert_eq!(difference(expected, Some(&seen)), None);
        let up = HostState {
            storage: 1,
            ..expected
        };
        let after_gap = HostState {
            storage_since: 90_000_000,
            ..up
        };
        assert_eq!(difference(up, Some(&after_gap)), None);
        for (stored, message) in [
            (None, "not in the database"),
            (
                Some(HostState {
                    epoch: 8,
                    ..expected
                }),
                "epoch is 8, expected 7",
            ),
            (
                Some(HostState {
                    storage_since: 0,
                    ..expected
                }),
                "storage loss recorded 5.0 s too early",
            ),
            (
                Some(HostState {
                    instances: Some(49),
                    ..expected
                }),
                "found 49 instances, expected 50",
            ),
            (
                Some(HostState {
                    has_two_agents: Some(false),
                    ..expected
                }),
                "found one agent, expected two",
            ),
            (
                Some(HostState {
                    storage: 1,
                    ..expected
                }),
                "storage_connectivity is 1, expected 0",
            ),
            (
                Some(HostState {
                    seq: 39,
                    sent: SentTimes::of_one_reading(8_000_000),
                    ..expected
                }),
                "last sequence number is 39, expected 40",
            ),
            (
                Some(HostState {
                    storage_since: 6_500_000,
                    ..expected
                }),
                "storage loss recorded 1.5 s late",
            ),
        ] {
            assert_eq!(
                difference(expected, stored.as_ref()).as_deref(),
                Some(message)
            );
        }
    }
}
