//! What simulated hosts said, and whether the database shows it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::commands::ask;
use crate::config::Settings;
use crate::model::{Place, StateRow, UnknownReason, UtcTime, meters};
use crate::program::{DaemonError, output};
use crate::storage::Database;

/// How far from when it was sent a loss may be dated.
const SEEN_WITHIN_SECONDS: f64 = 1.0;
/// How often, a second apart, the database is looked at again that doesn't show everything.
const LOOKS_AGAIN: usize = 2;
/// For how long after its last reading a host is asked to have two agents: the present forgets that after a minute.
const DOUBLE_SECONDS: f64 = 50.0;

/// What the database has to show, by host.
pub(super) type Manifest = BTreeMap<String, Told>;

/// What a host last said.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Told {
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
}

/// Writes it down, as JSON.
pub(super) fn write(file: &Path, manifest: &Manifest) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("writing {}", file.display()), error);
    let text = serde_json::to_string(manifest).map_err(|error| failed(error.into()))?;
    fs::write(file, text).map_err(failed)
}

/// Says of how many hosts the database shows what they said.
pub(super) async fn verify(settings: &Settings, file: &Path) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed(format!("reading {}", file.display()), error);
    let text = fs::read_to_string(file).map_err(failed)?;
    let manifest: Manifest = serde_json::from_str(&text).map_err(|error| failed(error.into()))?;
    let mut wrong = differences(settings, &manifest).await?;
    // What was sent just now may be on its way.
    for _ in 0..LOOKS_AGAIN {
        if wrong.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        wrong = differences(settings, &manifest).await?;
    }
    for line in wrong.iter().take(20) {
        output::say!("{line}")?;
    }
    match wrong.len() {
        0 => output::say!("the database shows what {} hosts said", manifest.len()),
        count => {
            let what = format!("finding what {} hosts said", manifest.len());
            let why = format!("{count} are shown otherwise");
            Err(DaemonError::failed(what, why))
        }
    }
}

/// What the database shows otherwise than hosts said it, by name. It is asked host by host: all of a large fleet at once takes
/// gigabytes.
async fn differences(settings: &Settings, manifest: &Manifest) -> Result<Vec<String>, DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    ask("reading the database", database, async |database| {
        let mut wrong = Vec::new();
        for (host, told) in manifest {
            let shown = shown(&database.states_of(host).await?);
            let difference = difference(*told, shown.as_ref());
            wrong.extend(difference.map(|difference| format!("{host}: {difference}")));
        }
        Ok(wrong)
    })
    .await
}

/// What the states of a host show; None if they say nothing of its storage.
fn shown(states: &[StateRow]) -> Option<Told> {
    let is_of_storage = |state: &&StateRow| state.meter == meters::STORAGE_CONNECTIVITY.name;
    let storage = states.iter().find(is_of_storage)?;
    let there = states.iter().filter(|it| it.place == Some(Place::There));
    let is_double = storage.verdict.reason() == Some(UnknownReason::IdentityConflict);
    Some(Told {
        epoch: storage.epoch,
        seq: storage.seq,
        storage: i64::from(storage.volume > 0.0),
        since: storage.since.unix_micros(),
        instances: there.count().try_into().ok(),
        is_double: (storage.age_seconds < DOUBLE_SECONDS).then_some(is_double),
    })
}

/// What the database shows otherwise than the host said it.
fn difference(told: Told, shown: Option<&Told>) -> Option<String> {
    let Some(shown) = shown else {
        return Some("not there".to_owned());
    };
    if shown.storage != told.storage {
        return Some(format!(
            "its storage is {}, not {}",
            shown.storage, told.storage
        ));
    }
    if shown.epoch != told.epoch {
        return Some(format!("its epoch is {}, not {}", shown.epoch, told.epoch));
    }
    if shown.seq != told.seq {
        return Some(format!(
            "its last reading is {}, not {}",
            shown.seq, told.seq
        ));
    }
    if let (Some(shown), Some(told)) = (shown.instances, told.instances)
        && shown != told
    {
        return Some(format!("it has {shown} instances, not {told}"));
    }
    match (shown.is_double, told.is_double) {
        (Some(false), Some(true)) => return Some("it has one agent, not two".to_owned()),
        (Some(true), Some(false)) => return Some("it has two agents, not one".to_owned()),
        _ => {}
    }
    let late =
        UtcTime::from_unix_micros(shown.since).seconds_since(UtcTime::from_unix_micros(told.since));
    // Who waits until a loss has lasted for a while would act too soon.
    if told.storage == 0 && -late > SEEN_WITHIN_SECONDS {
        return Some(format!(
            "its storage is shown as lost {:.1} s too early",
            -late
        ));
    }
    // Where nobody heard of a host for a while, it may have had its storage for longer than is shown.
    (told.storage == 0 && late > SEEN_WITHIN_SECONDS)
        .then(|| format!("its storage changed {late:.1} s before that was seen"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_database_shows_otherwise_is_said() {
        let told = Told {
            epoch: 7,
            seq: 40,
            storage: 0,
            since: 5_000_000,
            instances: Some(50),
            is_double: Some(true),
        };
        let seen = Told {
            since: 5_900_000,
            ..told
        };
        assert_eq!(difference(told, Some(&seen)), None);
        let up = Told { storage: 1, ..told };
        let heard_again = Told {
            since: 90_000_000,
            ..up
        };
        assert_eq!(difference(up, Some(&heard_again)), None);
        for (shown, expected) in [
            (None, "not there"),
            (Some(Told { epoch: 8, ..told }), "its epoch is 8, not 7"),
            (
                Some(Told { since: 0, ..told }),
                "its storage is shown as lost 5.0 s too early",
            ),
            (
                Some(Told {
                    instances: Some(49),
                    ..told
                }),
                "it has 49 instances, not 50",
            ),
            (
                Some(Told {
                    is_double: Some(false),
                    ..told
                }),
                "it has one agent, not two",
            ),
            (Some(Told { storage: 1, ..told }), "its storage is 1, not 0"),
            (
                Some(Told { seq: 39, ..told }),
                "its last reading is 39, not 40",
            ),
            (
                Some(Told {
                    since: 6_500_000,
                    ..told
                }),
                "its storage changed 1.5 s before that was seen",
            ),
        ] {
            assert_eq!(difference(told, shown.as_ref()).as_deref(), Some(expected));
        }
    }
}
