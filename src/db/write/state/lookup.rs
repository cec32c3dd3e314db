//! Loads the stored states that a batch is about to update.

use ha_model::meters;

use super::STATES;
use super::state_rows::reporter_key;
use crate::error::StoreError;
use crate::json;
use crate::plan::batch::{KnownState, StateKey, distinct};
use crate::plan::history::downsampling::NewestSample;
use crate::plan::rows::ReadingOrder;
use crate::plan::state::instance_rounds::InstanceRound;
use crate::plan::value_run::ValueRun;
use crate::session::{FromRow, SqlRow};
use crate::write::transaction::Transaction;

impl Transaction {
    /// Makes these states available in the cache, if they exist.
    pub(crate) async fn load_states_by_key(
        &mut self,
        mut keys: Vec<StateKey<'_>>,
    ) -> Result<(), StoreError> {
        self.load_states(distinct(keys.iter().map(|key| key.reporter)))
            .await?;
        keys.retain(|key| {
            meters::properties(key.meter).is_uncached && self.cache.begin_lookup(*key)
        });
        let key = |key: &StateKey<'_>| {
            vec![
                ("observer", key.reporter.into()),
                ("meter", key.meter.into()),
                ("resource_id", key.resource_id.into()),
            ]
        };
        for (key, state) in self
            .session
            .find(&STATES, KNOWN_COLUMNS, &keys, key)
            .await?
        {
            self.cache.set_state(*key, state);
        }
        Ok(())
    }

    /// Loads these reporters' states into the cache, except for those of uncached meters. Reporters that are already
    /// cached are skipped.
    pub(crate) async fn load_states(&mut self, mut reporters: Vec<&str>) -> Result<(), StoreError> {
        reporters.retain(|reporter| {
            let cached = self.cache.reporter(reporter);
            cached.is_none_or(|cached| !cached.are_states_loaded)
        });
        let columns = format!("meter, resource_id, {KNOWN_COLUMNS}");
        let uncached = meters::sql_list(|meter| meter.is_uncached);
        let is_cached = format!("meter NOT IN ({uncached})");
        let rows: Vec<(&&str, StateRow)> = self
            .session
            .find_where(&STATES, &columns, &is_cached, &reporters, reporter_key)
            .await?;
        for (reporter, row) in rows {
            let key = StateKey {
                reporter,
                meter: &row.meter,
                resource_id: &row.resource_id,
            };
            self.cache.set_state(key, row.state);
        }
        for reporter in reporters {
            self.cache.reporter_mut(reporter).are_states_loaded = true;
        }
        Ok(())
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

/// The columns of a state's row that the writer needs.
const KNOWN_COLUMNS: &str = "epoch, seq, volume, since, since_epoch, since_seq, rounds, received_at, \
     paths, history_at, history_volume, confirmed_at, tags";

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
        let confirmed_at = row.read()?;
        let tags: Option<i64> = row.read()?;
        // `tags` is a hash of the state's metadata. Dropping it makes the next reading rewrite a row whose `paths` are
        // corrupt.
        let tags = if paths.is_ok() { tags } else { None };
        Ok(KnownState {
            run,
            paths: paths.unwrap_or_default().into_iter().collect(),
            in_history,
            confirmed_at,
            tags: tags.unwrap_or(0).cast_unsigned(),
        })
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
