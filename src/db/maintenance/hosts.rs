//! Implements the `forget` and `reset-identity` commands.
//!
//! `forget` removes a host from current state, for example after it was decommissioned. `reset-identity` accepts an
//! agent whose epoch is lower than the stored one.
//!
//! Normally a host's highest epoch is the current one. To *retire* readings is to record in `ha_seen` that they may
//! never update current state again.
//!
//! Both keep history and deduplication records, so a replayed reading cannot restore removed state.

use std::collections::{BTreeMap, BTreeSet};

use ha_config::nearest::all_nearest;
use ha_model::{UtcTime, meters};
use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::plan::batch::distinct;
use crate::plan::seq_set::SeqSet;
use crate::plan::state::probed_host;
use crate::session::{OnConflict, SqlTable, table, values};
use crate::write::deduplication::{RETIRED, decode_seen};
use crate::write::transaction::Transaction;

/// A host seen within this many seconds counts as active: if it were removed, its next reading would recreate it. The
/// value equals four polls at 15 s, Ceilometer's shortest usual interval. If two epochs of a host were both seen within
/// this time, two agents are running under the same name.
const RECENTLY_SEEN_SECONDS: f64 = 60.0;

/// The upsert that retires an epoch's readings up to the sequence number `retired_seq`. In an existing row, it changes
/// only that column. The listed ones are kept, including `runs`, the sequence numbers that are already stored.
const RETIRED_EPOCHS: SqlTable = table(
    "ha_seen",
    "failed to retire the host's agent epochs",
    OnConflict::Update(&["observer", "epoch", "runs", "seen_at"]),
);

const LOOKUP_OPERATION: &str = "failed to look up the host";

/// Options for removing a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ForgetOptions {
    /// Remove the host even if it was seen recently.
    pub force: bool,
    /// Report the outcome without changing anything.
    pub dry_run: bool,
}

/// The outcome of the `forget` command.
#[derive(Debug, Clone, PartialEq)]
pub enum Forgetting {
    /// The host was removed, or would be in a dry run.
    Forgotten(Forgotten),
    /// Nothing was changed, because the host reported or was probed recently.
    HeardLately {
        /// The agent that reported: the host's own, or one that probes it.
        reporter: String,
        /// The age of that report.
        age_seconds: f64,
    },
    /// No host has this name.
    Unknown {
        /// The most similar known names.
        nearest: Vec<String>,
    },
}

/// The number of rows that were removed, by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Forgotten {
    /// The number of states that the host reported.
    pub states: u64,
    /// States that other hosts reported about the host.
    pub states_of_others: u64,
    /// Paths over which the host's readings were received.
    pub paths: u64,
    /// The host's instance polling rounds.
    pub rounds: u64,
    /// The host's rows in `ha_observer`.
    pub reporters: u64,
    /// The age of the newest stored reading from or about the host.
    pub last_heard_seconds: f64,
}

/// The outcome of the `reset-identity` command, which makes a lower epoch current. This is needed when a host lost its
/// state directory while its clock was behind: its agent then starts with a lower epoch than before, and its readings
/// look older than the stored ones.
#[derive(Debug, Clone, PartialEq)]
pub enum Resetting {
    /// The identity was reset, or would be in a dry run.
    Reset(Reset),
    /// Nothing was changed, because the most recently seen epoch is already the highest.
    NotNeeded {
        /// The current epoch.
        epoch: i64,
        /// How long ago that epoch was last seen.
        age_seconds: f64,
    },
    /// Nothing was changed, because the highest epoch was also seen recently.
    StillThere {
        /// The highest epoch.
        epoch: i64,
        /// How long ago that epoch was last seen.
        age_seconds: f64,
    },
    /// No host of this name has reported.
    Unknown {
        /// The most similar known names.
        nearest: Vec<String>,
    },
}

/// The changes made by an identity reset.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reset {
    /// The new current epoch.
    pub epoch: i64,
    /// How long ago the new current epoch was last seen.
    pub age_seconds: f64,
    /// The previous current epoch.
    pub was_epoch: i64,
    /// The number of retired epochs, which no longer update current state.
    pub retired: usize,
    /// The number of states that were removed.
    pub states: u64,
}

/// The stored progress of one epoch of a reporter.
#[derive(Debug, Clone, Copy, Default)]
struct KnownEpoch {
    /// The highest sequence number in the deduplication records or in current state.
    last_seq: i64,
    /// When a reading of the epoch was last stored; 0 if the epoch appears only in current state.
    seen_at: i64,
    /// The sequence number up to which readings no longer update current state.
    retired_seq: i64,
}

/// Which of a host's readings to retire.
#[derive(Clone, Copy)]
enum Retirement {
    /// In each epoch, those up to the highest known sequence number. Later readings can update current state again.
    KnownReadings,
    /// All past and future readings of every known epoch except this one.
    AllEpochsExcept(i64),
}

impl Retirement {
    /// The sequence number up to which an epoch's readings are retired; 0 for none.
    fn up_to(self, epoch: i64, known: KnownEpoch) -> i64 {
        match self {
            Retirement::KnownReadings => known.last_seq,
            Retirement::AllEpochsExcept(kept) if kept == epoch => 0,
            Retirement::AllEpochsExcept(_) => RETIRED,
        }
    }
}

/// What current state holds about a host.
struct HostRecords {
    /// The reporter that last reported for or about the host, and when. None if the host is unknown.
    last_seen: Option<(String, i64)>,
    /// The states in which a reporter, possibly the host itself, reports on the host.
    probes: Vec<Probe>,
    /// The known names, from which similar ones are suggested if the host is unknown.
    known_names: BTreeSet<String>,
}

/// The key of a state that holds a probe result.
struct Probe {
    reporter: String,
    meter: String,
    resource_id: String,
}

impl Transaction {
    /// Removes a host's current state, unless the host is unknown or was seen recently.
    pub(crate) async fn forget_host(
        &mut self,
        host: &str,
        force: bool,
    ) -> Result<Forgetting, StoreError> {
        let records = self.find_host_records(host).await?;
        let Some((reporter, seen_at)) = records.last_seen else {
            let nearest = similar_names(host, &records.known_names);
            return Ok(Forgetting::Unknown { nearest });
        };
        let age_seconds = self.age_in_seconds(seen_at);
        if age_seconds < RECENTLY_SEEN_SECONDS && !force {
            return Ok(Forgetting::HeardLately {
                reporter,
                age_seconds,
            });
        }

        self.record_silent_period(host).await?;
        // Retire the known readings, so that replaying them through `store` or `store_states` cannot restore the host.
        self.retire_epochs(host, Retirement::KnownReadings).await?;
        let forgotten = self
            .delete_host_rows(host, &records.probes, age_seconds)
            .await?;
        Ok(Forgetting::Forgotten(forgotten))
    }

    /// Deletes a host's rows and the states of its probes, and counts them. `age_seconds` is copied to the result.
    async fn delete_host_rows(
        &mut self,
        host: &str,
        probes: &[Probe],
        age_seconds: f64,
    ) -> Result<Forgotten, StoreError> {
        self.delete_from("ha_host_key", host).await?;
        let mut forgotten = Forgotten {
            last_heard_seconds: age_seconds,
            ..Forgotten::default()
        };
        // Collectors skip storing unchanged readings that are registered in `ha_steady`, and so assume that their
        // states exist. The probes' states are deleted below, so close their observers' registrations.
        let reporters = distinct(probes.iter().map(|probe| probe.reporter.as_str()));
        self.close_registrations_of(&reporters).await?;
        // The probes include those of the host by itself. Those are deleted and counted here, and not again below.
        for probe in probes {
            let deleted = self.delete_probe(probe).await?;
            if probe.reporter == host {
                forgotten.states += deleted;
            } else {
                forgotten.states_of_others += deleted;
            }
        }
        forgotten.states += self.delete_from("ha_state_stored", host).await?;
        forgotten.paths = self.delete_from("ha_path_stored", host).await?;
        forgotten.rounds = self.delete_from("ha_instance_round", host).await?;
        forgotten.reporters = self.delete_from("ha_observer_stored", host).await?;
        for table in ["ha_liveness", "ha_maintenance", "ha_host_alias"] {
            self.delete_from(table, host).await?;
        }
        Ok(forgotten)
    }

    /// Finds the states that report on a host, and when it was last seen.
    async fn find_host_records(&mut self, host: &str) -> Result<HostRecords, StoreError> {
        // A sighting is a reporter's name and the time of its report. Those of the host's own agent come first, and
        // the loop below may add those of the observers that probe the host.
        let mut sightings = self.known_reporters().await?;
        let mut known_names: BTreeSet<String> =
            sightings.iter().map(|(name, _)| name.clone()).collect();
        sightings.retain(|(reporter, _)| reporter == host);

        let text = format!(
            "SELECT observer, meter, resource_id, received_at FROM ha_state WHERE {}",
            probed_host::meter_condition()
        );
        let rows: Vec<(String, String, String, i64)> = self
            .session
            .fetch_all(LOOKUP_OPERATION, AssertSqlSafe(text), vec![])
            .await?;
        let has_agent = self.has_agent(host).await?;

        let mut probes = Vec::new();
        for (reporter, meter, resource_id, seen_at) in rows {
            let Some(probed) = probed_host::host_of(&reporter, &meter, &resource_id) else {
                continue;
            };
            if probed != host {
                known_names.insert(probed.to_owned());
                continue;
            }
            // Once an agent is removed, observers stop probing the addresses that it reported. Their probes therefore
            // count as activity only if the host has no agent.
            if !has_agent {
                sightings.push((reporter.clone(), seen_at));
            }
            probes.push(Probe {
                reporter,
                meter,
                resource_id,
            });
        }
        let last_seen = sightings
            .into_iter()
            .max_by_key(|(reporter, at)| (*at, reporter.clone()));
        Ok(HostRecords {
            last_seen,
            probes,
            known_names,
        })
    }

    /// Whether a host has an agent of its own, as opposed to only being probed. Only an agent reports the host meter.
    async fn has_agent(&mut self, host: &str) -> Result<bool, StoreError> {
        let text = "SELECT count(*) FROM ha_state WHERE observer = ? AND meter = ?";
        let values = values![host, &*meters::HOST.name];
        let host_states: i64 = self
            .session
            .fetch_one(LOOKUP_OPERATION, text, values)
            .await?;
        Ok(host_states > 0)
    }

    /// Records a host's silent period as a change, so that timelines still show it after the host's removal.
    ///
    /// A silent period is normally recorded when the next heartbeat arrives, which for a removed host may never happen.
    /// This inserts such a row into `ha_change`, from the last heartbeat (`before_until`) to now (`since`). It inserts
    /// nothing unless the heartbeat is overdue.
    async fn record_silent_period(&mut self, host: &str) -> Result<(), StoreError> {
        let text = "INSERT INTO ha_change \
             (since, observer, meter, resource_id, epoch, seq, volume, before_volume, before_until) \
             SELECT ?, observer, meter, resource_id, epoch, seq, volume, volume, received_at FROM ha_state \
             WHERE observer = ? AND meter = 'compute.heartbeat' AND resource_id = observer \
             AND received_at < ? - believed_for";
        let values = values![self.now, host, self.now];
        self.session
            .run("failed to delete the host's current state", text, values)
            .await?;
        Ok(())
    }

    /// Deletes the state of a probe, and returns the number of deleted rows.
    async fn delete_probe(&mut self, probe: &Probe) -> Result<u64, StoreError> {
        let text =
            "DELETE FROM ha_state_stored WHERE observer = ? AND meter = ? AND resource_id = ?";
        let values = values![&probe.reporter, &probe.meter, &probe.resource_id];
        let operation = "failed to delete the host's current state";
        let done = self.session.run(operation, text, values).await?;
        Ok(done.changed)
    }

    /// Makes a reporter's most recently seen epoch the current one. Readings of its other epochs are stored only as
    /// history from then on.
    pub(crate) async fn reset_identity(&mut self, host: &str) -> Result<Resetting, StoreError> {
        let mut epochs = self.read_epochs(host).await?;
        // Ignore the epochs that an earlier reset has retired completely.
        epochs.retain(|_, known| known.retired_seq < RETIRED);
        let last_seen = epochs
            .iter()
            .max_by_key(|(epoch, known)| (known.seen_at, **epoch));
        let Some((&epoch, known)) = last_seen else {
            let reporters = self.known_reporters().await?;
            let names = reporters.into_iter().map(|(name, _)| name).collect();
            let nearest = similar_names(host, &names);
            return Ok(Resetting::Unknown { nearest });
        };
        // `epoch` is the one that reported last. The map contains it, so the fallback is never used.
        let (&highest, highest_known) = epochs.last_key_value().unwrap_or((&epoch, known));
        let age_seconds = self.age_in_seconds(known.seen_at);
        let age_of_highest = self.age_in_seconds(highest_known.seen_at);
        if epoch == highest {
            return Ok(Resetting::NotNeeded { epoch, age_seconds });
        }
        if age_of_highest < RECENTLY_SEEN_SECONDS {
            return Ok(Resetting::StillThere {
                epoch: highest,
                age_seconds: age_of_highest,
            });
        }
        let retired = self
            .retire_epochs(host, Retirement::AllEpochsExcept(epoch))
            .await?;
        // States of higher epochs would outrank every reading of the new current epoch.
        let states = self.delete_from("ha_state_stored", host).await?;
        for table in ["ha_path_stored", "ha_instance_round", "ha_observer_stored"] {
            self.delete_from(table, host).await?;
        }
        Ok(Resetting::Reset(Reset {
            epoch,
            age_seconds,
            was_epoch: highest,
            retired,
            states,
        }))
    }

    /// Lists the reporters that have a state, path or agent record. A reporter appears once per table, with its latest
    /// arrival time in that table.
    async fn known_reporters(&mut self) -> Result<Vec<(String, i64)>, StoreError> {
        let text = "SELECT observer, max(received_at) FROM ha_state GROUP BY observer \
             UNION ALL SELECT observer, max(received_at) FROM ha_path GROUP BY observer \
             UNION ALL SELECT observer, received_at FROM ha_observer";
        self.session
            .fetch_all("failed to list reporting hosts", text, vec![])
            .await
    }

    /// The age of a timestamp in seconds, by the database's clock.
    fn age_in_seconds(&self, at: i64) -> f64 {
        UtcTime::from_unix_micros(self.now).seconds_since(UtcTime::from_unix_micros(at))
    }

    /// Deletes a reporter's rows from a table and returns their number.
    async fn delete_from(
        &mut self,
        table: &'static str,
        reporter: &str,
    ) -> Result<u64, StoreError> {
        let text = format!("DELETE FROM {table} WHERE observer IN (*)");
        self.session
            .run_for(
                "failed to delete the host's current state",
                &text,
                &[reporter],
            )
            .await
    }

    /// Reads the known epochs of a reporter.
    async fn read_epochs(
        &mut self,
        reporter: &str,
    ) -> Result<BTreeMap<i64, KnownEpoch>, StoreError> {
        let operation = "failed to read the host's agent epochs";
        let text = "SELECT epoch, runs, seen_at, retired_seq FROM ha_seen WHERE observer = ?";
        let seen: Vec<(i64, Vec<u8>, i64, i64)> = self
            .session
            .fetch_all(operation, text, values![reporter])
            .await?;
        let mut epochs = BTreeMap::new();
        for (epoch, runs, seen_at, retired_seq) in seen {
            let runs = decode_seen(reporter, epoch, &runs);
            let known = KnownEpoch {
                last_seq: i64::try_from(runs.last()).unwrap_or(i64::MAX),
                seen_at,
                retired_seq,
            };
            epochs.insert(epoch, known);
        }
        let text = "SELECT epoch, max(seq) FROM (SELECT epoch, seq FROM ha_state WHERE observer = ? \
             UNION ALL SELECT epoch, seq FROM ha_observer WHERE observer = ?) AS positions GROUP BY epoch";
        let in_current_state: Vec<(i64, i64)> = self
            .session
            .fetch_all(operation, text, values![reporter, reporter])
            .await?;
        for (epoch, last) in in_current_state {
            let known = epochs.entry(epoch).or_default();
            known.last_seq = known.last_seq.max(last);
        }
        Ok(epochs)
    }

    /// Retires readings of a reporter, so that they never update current state again. The deduplication records are
    /// kept, so that duplicates are still detected. Returns the number of epochs whose limit was raised.
    async fn retire_epochs(
        &mut self,
        reporter: &str,
        retirement: Retirement,
    ) -> Result<usize, StoreError> {
        let mut rows = Vec::new();
        for (epoch, known) in self.read_epochs(reporter).await? {
            let up_to = retirement.up_to(epoch, known);
            if up_to > known.retired_seq {
                rows.push(vec![
                    ("observer", reporter.into()),
                    ("epoch", epoch.into()),
                    // Used only for an epoch that has no deduplication record yet.
                    ("runs", SeqSet::default().encode().into()),
                    ("seen_at", self.now.into()),
                    ("retired_seq", up_to.into()),
                ]);
            }
        }
        let count = rows.len();
        self.session.put(&RETIRED_EPOCHS, rows).await?;
        // Otherwise the watermarks would keep recording the arrival of unchanged frames for the retired readings.
        self.delete_from("ha_steady", reporter).await?;
        self.invalidate_caches();
        Ok(count)
    }
}

/// The known names that resemble `host`, to suggest after a typing error.
fn similar_names(host: &str, names: &BTreeSet<String>) -> Vec<String> {
    let nearest = all_nearest(host, names.iter().map(String::as_str));
    nearest.into_iter().map(str::to_owned).collect()
}
