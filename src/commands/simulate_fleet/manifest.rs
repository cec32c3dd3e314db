//! Records the final state of the simulated hosts and compares a host's states with it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::model::{Place, StateRow, UnknownReason, UtcTime, meters};
use crate::program::DaemonError;

/// How far from when it was sent a loss may be dated.
const SEEN_WITHIN_SECONDS: f64 = 1.0;
/// For how long after its last reading a host is asked to have two agents: the present forgets that after a minute.
const DOUBLE_SECONDS: f64 = 50.0;

/// What the database has to show, by host.
pub(super) type Manifest = BTreeMap<String, HostState>;

/// What a host last said.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct HostState {
    /// The epoch and the number of its last reading of the storage.
    pub(super) epoch: u64,
    pub(super) seq: u64,
    /// 1 or 0.
    pub(super) storage: i64,
    /// When it first said so; unix microseconds.
    pub(super) since: i64,
    /// How many instances it has; None if it hasn't told.
    pub(super) instances: Option<u32>,
    /// Whether two agents have its name; None if nobody can know.
    pub(super) is_double: Option<bool>,
    /// When it sent readings of the storage; None in manifests of earlier releases.
    #[serde(default)]
    pub(super) sent: Option<SentTimes>,
}

/// The timestamps of a host's readings, in microseconds by its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct SentTimes {
    pub(super) first_at: i64,
    pub(super) last_at: i64,
    /// The longest time between two of them.
    pub(super) gap_max: i64,
}

impl SentTimes {
    /// After one more reading.
    pub(super) fn with(before: Option<Self>, at: i64) -> Self {
        SentTimes {
            first_at: before.map_or(at, |it| it.first_at),
            last_at: at,
            gap_max: before.map_or(0, |it| it.gap_max.max(at - it.last_at)),
        }
    }
}

/// Writes it down, as JSON.
pub(super) fn write(file: &Path, manifest: &Manifest) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("writing {}", file.display()), error);
    let text = serde_json::to_string(manifest).map_err(|error| failed(error.into()))?;
    fs::write(file, text).map_err(failed)
}

/// What the states of a host show; None if they say nothing of its storage.
pub(super) fn shown(states: &[StateRow]) -> Option<HostState> {
    let is_of_storage = |state: &&StateRow| state.meter == meters::STORAGE_CONNECTIVITY.name;
    let storage = states.iter().find(is_of_storage)?;
    let there = states.iter().filter(|it| it.place == Some(Place::There));
    let is_double = storage.verdict.reason() == Some(UnknownReason::IdentityConflict);
    Some(HostState {
        epoch: storage.epoch,
        seq: storage.seq,
        storage: i64::from(storage.volume > 0.0),
        since: storage.since.unix_micros(),
        instances: there.count().try_into().ok(),
        is_double: (storage.age_seconds < DOUBLE_SECONDS).then_some(is_double),
        sent: None,
    })
}

/// What the database shows otherwise than the host said it.
pub(super) fn difference(told: HostState, shown: Option<&HostState>) -> Option<String> {
    let Some(shown) = shown else {
        return Some("not in the database".to_owned());
    };
    if shown.storage != told.storage {
        return Some(format!(
            "storage_connectivity is {}, expected {}",
            shown.storage, told.storage
        ));
    }
    if shown.epoch != told.epoch {
        return Some(format!("epoch is {}, expected {}", shown.epoch, told.epoch));
    }
    if shown.seq != told.seq {
        return Some(format!(
            "last sequence number is {}, expected {}",
            shown.seq, told.seq
        ));
    }
    if let (Some(shown), Some(told)) = (shown.instances, told.instances)
        && shown != told
    {
        return Some(format!("found {shown} instances, expected {told}"));
    }
    match (shown.is_double, told.is_double) {
        (Some(false), Some(true)) => return Some("found one agent, expected two".to_owned()),
        (Some(true), Some(false)) => return Some("found two agents, expected one".to_owned()),
        _ => {}
    }
    let late =
        UtcTime::from_unix_micros(shown.since).seconds_since(UtcTime::from_unix_micros(told.since));
    // Who waits until a loss has lasted for a while would act too soon.
    if told.storage == 0 && -late > SEEN_WITHIN_SECONDS {
        return Some(format!("storage loss recorded {:.1} s too early", -late));
    }
    // Where nobody heard of a host for a while, it may have had its storage for longer than is shown.
    (told.storage == 0 && late > SEEN_WITHIN_SECONDS)
        .then(|| format!("storage loss recorded {late:.1} s late"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_database_shows_otherwise_is_said() {
        let told = HostState {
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
            ..told
        };
        assert_eq!(difference(told, Some(&seen)), None);
        let up = HostState { storage: 1, ..told };
        let heard_again = HostState {
            since: 90_000_000,
            ..up
        };
        assert_eq!(difference(up, Some(&heard_again)), None);
        for (shown, expected) in [
            (None, "not in the database"),
            (
                Some(HostState { epoch: 8, ..told }),
                "epoch is 8, expected 7",
            ),
            (
                Some(HostState { since: 0, ..told }),
                "storage loss recorded 5.0 s too early",
            ),
            (
                Some(HostState {
                    instances: Some(49),
                    ..told
                }),
                "found 49 instances, expected 50",
            ),
            (
                Some(HostState {
                    is_double: Some(false),
                    ..told
                }),
                "found one agent, expected two",
            ),
            (
                Some(HostState { storage: 1, ..told }),
                "storage_connectivity is 1, expected 0",
            ),
            (
                Some(HostState { seq: 39, ..told }),
                "last sequence number is 39, expected 40",
            ),
            (
                Some(HostState {
                    since: 6_500_000,
                    ..told
                }),
                "storage loss recorded 1.5 s late",
            ),
        ] {
            assert_eq!(difference(told, shown.as_ref()).as_deref(), Some(expected));
        }
    }
}
