//! Loads the stored states and polling rounds that a batch is about to update.
//!
//! States that are polled together can share a round: one row of `ha_round` then records their latest poll, and their
//! own rows in `ha_state` are not rewritten while they stay unchanged. See [`crate::plan::rounds`].

use foldhash::HashMap;

use super::state_rows::reporter_key;
use super::{SHARED_ROUNDS, STATES};
use crate::error::StoreError;
use crate::json;
use crate::plan::batch::{KnownState, RoundPosition, StateKey, grouped};
use crate::plan::history::downsampling::NewestSample;
use crate::plan::instance_lists::{InstanceList, ListedState, StoredRepeats, concerns_list};
use crate::plan::rounds::{self, SharedRound};
use crate::plan::rows::ReadingOrder;
use crate::plan::state::instance_rounds::InstanceRound;
use crate::plan::value_run::ValueRun;
use crate::session::{FromRow, SqlRow};
use crate::write::transaction::Transaction;

impl Transaction {
    /// Reads the given states that cannot share a round. Such states are never cached.
    pub(crate) async fn read_unshared_states<'a>(
        &mut self,
        mut keys: Vec<StateKey<'a>>,
    ) -> Result<HashMap<StateKey<'a>, KnownState>, StoreError> {
        keys.retain(|key| !rounds::may_share(key.meter));
        let key = |key: &StateKey<'_>| {
            vec![
                ("observer", key.reporter.into()),
                ("meter", key.meter.into()),
                ("resource_id", key.resource_id.into()),
            ]
        };
        let states = self
            .session
            .find(&STATES, KNOWN_COLUMNS, &keys, key)
            .await?;
        Ok(states
            .into_iter()
            .map(|(key, state)| (*key, state))
            .collect())
    }

    /// Loads the hosts' lists of instances into the cache, unless they are there. An unchanged list need not be written
    /// again, which saves far more than reading it costs.
    pub(crate) async fn load_instance_lists(
        &mut self,
        mut hosts: Vec<&str>,
    ) -> Result<(), StoreError> {
        hosts.retain(|host| {
            self.cache
                .reporter(host)
                .is_none_or(|known| known.instances.is_none())
        });
        let columns =
            format!("meter, resource_id, observed_at, round_place, round_before, {KNOWN_COLUMNS}");
        let condition = "meter IN ('instance.state', 'instance.round', 'pollster.failed')";
        let state_rows: Vec<(&&str, ListedState)> = self
            .session
            .find_where(&STATES, &columns, condition, &hosts, reporter_key)
            .await?;
        let listed = state_rows
            .into_iter()
            .filter(|(_, row)| concerns_list(&row.meter, &row.resource_id));
        for (host, rows) in grouped(listed, |(host, _)| **host) {
            let rows = rows.into_iter().map(|(_, row)| row).collect();
            self.cache.reporter_mut(host).instances = InstanceList::from_rows(rows);
        }
        Ok(())
    }

    /// Loads these reporters' shared rounds into the cache, along with the states that may share a round. Reporters
    /// that are already cached are skipped.
    pub(crate) async fn load_states(&mut self, mut reporters: Vec<&str>) -> Result<(), StoreError> {
        reporters.retain(|reporter| {
            let cached = self.cache.reporter(reporter);
            cached.is_none_or(|cached| !cached.are_states_loaded)
        });
        // The rounds come first, because they are applied to the states.
        self.load_shared_rounds(&reporters).await?;
        self.load_shareable_states(&reporters).await?;
        for reporter in reporters {
            self.cache.reporter_mut(reporter).are_states_loaded = true;
        }
        Ok(())
    }

    async fn load_shared_rounds(&mut self, reporters: &[&str]) -> Result<(), StoreError> {
        let columns = "round, epoch, first_seq, observed_at, received_at, believed_for, count, paths, volumes";
        let shared_rounds: Vec<(&&str, NumberedRound)> = self
            .session
            .find(&SHARED_ROUNDS, columns, reporters, reporter_key)
            .await?;
        for (reporter, NumberedRound(number, round)) in shared_rounds {
            let cached = self.cache.reporter_mut(reporter);
            cached.rounds.insert(number, round);
        }
        Ok(())
    }

    async fn load_shareable_states(&mut self, reporters: &[&str]) -> Result<(), StoreError> {
        let columns = format!("meter, resource_id, {KNOWN_COLUMNS}");
        let may_share = rounds::may_share_condition();
        let rows: Vec<(&&str, StateRow)> = self
            .session
            .find_where(&STATES, &columns, &may_share, reporters, reporter_key)
            .await?;
        for (reporter, row) in rows {
            let key = StateKey {
                reporter,
                meter: &row.meter,
                resource_id: &row.resource_id,
            };
            let state = self.with_round_applied(reporter, row.state);
            self.cache.set_state(key, state);
        }
        Ok(())
    }

    /// Brings a state from its own row up to date with its cached round, which may have recorded newer polls.
    fn with_round_applied(&self, reporter: &str, state: KnownState) -> KnownState {
        if let Some(position) = state.round_position
            && let Some(cached) = self.cache.reporter(reporter)
            && let Some(round) = cached.rounds.get(&position.round)
            && let Some(newer) = round.apply_to(&state)
        {
            return newer;
        }
        state
    }
}

/// A row of `ha_state`.
struct StateRow {
    meter: String,
    resource_id: String,
    state: KnownState,
}

impl FromRow for StateRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(StateRow {
            meter: row.read()?,
            resource_id: row.read()?,
            state: KnownState::from_row(row)?,
        })
    }
}

impl FromRow for ListedState {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let meter = row.read()?;
        let resource_id = row.read()?;
        let observed_at = row.read()?;
        // An `instance.round` row reuses the columns `round_place` and `round_before` to record repeated polls.
        let advance: Option<i64> = row.read()?;
        let repeats: Option<i64> = row.read()?;
        Ok(ListedState {
            meter,
            resource_id,
            observed_at,
            repeats: advance
                .zip(repeats)
                .map(|(advance, count)| StoredRepeats { advance, count }),
            state: KnownState::from_row(row)?,
        })
    }
}

/// The columns of a state's own row that the writer needs.
const KNOWN_COLUMNS: &str = "epoch, seq, volume, since, since_epoch, since_seq, rounds, received_at, \
     paths, history_at, history_volume, round, round_place, round_before, tags";

impl FromRow for KnownState {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let run = ValueRun {
            order: ReadingOrder::from_row(row)?,
            volume: row.read()?,
            since: row.read()?,
            began: ReadingOrder::from_row(row)?,
            rounds: row.read()?,
            received_at: row.read()?,
        };
        let paths: String = row.read()?;
        let paths = json::read_texts(&paths);
        let history_at: Option<i64> = row.read()?;
        let history_volume: Option<f64> = row.read()?;
        let in_history = match (history_at, history_volume) {
            (Some(at), Some(volume)) => Some(NewestSample { at, volume }),
            _ => None,
        };
        let round: Option<i64> = row.read()?;
        let round_place: Option<i64> = row.read()?;
        let round_before: Option<i64> = row.read()?;
        let round_position = match (round, round_place, round_before) {
            (Some(round), Some(offset), Some(polls_before_value)) => Some(RoundPosition {
                round,
                offset,
                polls_before_value,
                began: run.began,
            }),
            _ => None,
        };
        let tags: Option<i64> = row.read()?;
        // `tags` is a hash of the state's metadata. Dropping it makes the next reading rewrite a row whose `paths` are
        // corrupt.
        let tags = if paths.is_ok() { tags } else { None };
        Ok(KnownState {
            run,
            paths: paths.unwrap_or_default().into_iter().collect(),
            in_history,
            round_position,
            tags: tags.unwrap_or(0).cast_unsigned(),
        })
    }
}

/// A round with its number.
struct NumberedRound(i64, SharedRound);

impl FromRow for NumberedRound {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let number: i64 = row.read()?;
        let round = SharedRound {
            base: ReadingOrder::from_row(row)?,
            observed_at: row.read()?,
            received_at: row.read()?,
            timeout_micros: row.read()?,
            poll_count: row.read()?,
            // The next poll overwrites corrupt values.
            paths: json::read_texts(&row.read::<String>()?)
                .unwrap_or_default()
                .into_iter()
                .collect(),
            volumes: serde_json::from_str(&row.read::<String>()?).unwrap_or_default(),
        };
        Ok(NumberedRound(number, round))
    }
}

impl FromRow for ReadingOrder {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(ReadingOrder {
            epoch: row.read()?,
            seq: row.read()?,
        })
    }
}

impl FromRow for InstanceRound {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(InstanceRound {
            order: ReadingOrder::from_row(row)?,
            instances: row.read()?,
            missing: row.read()?,
            received_at: row.read()?,
        })
    }
}
