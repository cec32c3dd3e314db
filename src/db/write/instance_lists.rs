//! Records repeated instance polls. Before a host's instances change, copies the recorded repeats into their rows.
//!
//! A repeat of the stored instance poll updates only the host's `instance.round` row, where `round_before` counts the
//! repeats and `round_place` holds how far the sequence numbers have advanced. See [`crate::plan::instance_lists`].
//!
//! In the SQL fragments, `wanted` is the table of the values that are passed with each update.

use ha_model::{as_count, meters};

use super::state::STATES;
use super::state::state_rows::reporter_key;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, HistorySelection, StateChange, StateKey};
use crate::plan::instance_lists::{InstancePoll, Repeat, SampledAt, concerns_list};
use crate::plan::rounds;
use crate::plan::rows::{AgentReading, ReadingOrder, Row};
use crate::session::{FromRow, OnConflict, SqlColumn, SqlRow, SqlTable, UpdateClauses, table};

/// `ha_state`, with the error message for this module's updates. No rows are inserted, so `OnConflict` does not matter.
const REPEATS: SqlTable = table(
    "ha_state_stored",
    "failed to record unchanged instance lists",
    OnConflict::Fail,
);

/// Selects a host's `instance.round` row.
const ROUND_ROW: &str = "ha_state_stored.observer = wanted.key_observer AND ha_state_stored.meter = 'instance.round' \
     AND ha_state_stored.resource_id = wanted.key_observer";

/// Selects the instances of a stored poll. The unary plus stops SQLite from using the meter index.
const INSTANCE_ROWS: &str = "ha_state_stored.observer = wanted.key_observer \
     AND +ha_state_stored.meter = 'instance.state' \
     AND ha_state_stored.epoch = wanted.key_epoch AND ha_state_stored.seq BETWEEN wanted.first AND wanted.last";

/// Records one more repeat in a host's `instance.round` row.
const RECORD_REPEAT: UpdateClauses<'static> = UpdateClauses {
    set: "rounds = ha_state_stored.rounds + 1, round_place = wanted.advance, round_before = wanted.repeats, \
         observed_at = wanted.observed, received_at = wanted.received",
    on: ROUND_ROW,
};

/// Records in the same row that history samples were taken from the repeat.
const RECORD_SAMPLE_TIME: UpdateClauses<'static> = UpdateClauses {
    set: "history_at = wanted.at, history_volume = ha_state_stored.volume",
    on: ROUND_ROW,
};

/// Updates each instance's row as if all repeats had been written to it.
const COPY_REPEATS_TO_INSTANCES: UpdateClauses<'static> = UpdateClauses {
    set: "seq = ha_state_stored.seq + wanted.advance, rounds = ha_state_stored.rounds + wanted.repeats, \
         observed_at = wanted.observed, received_at = wanted.received, confirmed_at = wanted.received",
    on: INSTANCE_ROWS,
};

/// Makes the last repeat the stored poll, with no repeats of its own.
const CLEAR_REPEATS: UpdateClauses<'static> = UpdateClauses {
    set: "seq = wanted.last, round_place = NULL, round_before = NULL",
    on: ROUND_ROW,
};

/// An `instance.round` row that has repeats.
struct RepeatedRound {
    /// The position of the stored poll's `instance.round` reading.
    order: ReadingOrder,
    /// The number of instances, which is that reading's value.
    instances: f64,
    repeat: Repeat,
}

impl FromRow for RepeatedRound {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(RepeatedRound {
            order: ReadingOrder::from_row(row)?,
            instances: row.read()?,
            repeat: Repeat {
                advance: row.read()?,
                repeats: row.read()?,
                observed_at: row.read()?,
                received_at: row.read()?,
            },
        })
    }
}

/// The instance polls of a batch, split into repeats and others.
#[derive(Default)]
pub(super) struct InstancePolls<'r, 'a> {
    /// The sorted hosts whose poll repeated the stored one.
    pub(super) repeated: Vec<&'a str>,
    /// The number of readings in the repeated polls.
    pub(super) readings: usize,
    /// The other hosts, with their poll if it is complete.
    pub(super) others: Vec<(&'a str, Option<InstancePoll<'r, 'a>>)>,
}

impl InstancePolls<'_, '_> {
    /// Whether a reading belongs to a poll that was stored as a repeat.
    pub(super) fn has_repeated(&self, row: &Row<'_>) -> bool {
        let is_of_repeating_host =
            |reading: AgentReading<'_>| self.repeated.binary_search(&reading.reporter).is_ok();
        concerns_list(&row.received.meter.name, &row.received.resource_id)
            && row.reading.is_some_and(is_of_repeating_host)
    }
}

impl Transaction {
    /// Records the polls that repeat their host's stored list. For all other hosts, copies earlier repeats into the
    /// instances' rows, because those rows are about to change.
    pub(super) async fn record_or_apply_repeats<'r, 'a>(
        &mut self,
        all: Vec<(&'a str, Option<InstancePoll<'r, 'a>>)>,
        history: &mut HistorySelection,
    ) -> Result<InstancePolls<'r, 'a>, StoreError> {
        // A repeat is recognised by the host's cached list. On the quiet route, reload the lists that are not cached.
        if self.uses_quiet_route {
            let complete = all.iter().filter(|(_, poll)| poll.is_some());
            self.load_instance_lists(complete.map(|(host, _)| *host).collect())
                .await?;
        }
        let mut polls = InstancePolls::default();
        let mut repeats = Vec::new();
        let mut sampled = Vec::new();
        for (host, poll) in all {
            if let Some(poll) = &poll
                && let Some((repeat, sampled_at)) = self.try_record_repeat(host, poll, history)
            {
                repeats.extend(repeat.map(|repeat| repeat_columns(host, repeat)));
                if let Some(at) = sampled_at {
                    sampled.push(vec![("key_observer", host.into()), ("at", at.into())]);
                }
                polls.repeated.push(host);
                polls.readings += poll.reading_count();
            } else {
                polls.others.push((host, poll));
            }
        }
        self.update_states(RECORD_REPEAT, repeats).await?;
        self.update_states(RECORD_SAMPLE_TIME, sampled).await?;
        let others: Vec<&str> = polls.others.iter().map(|(host, _)| *host).collect();
        self.copy_repeats_to_instances(&others).await?;
        Ok(polls)
    }

    /// Removes the duplicates among the readings about instances, and records only their arrival. Adding their paths
    /// would rewrite the row of every instance.
    pub(super) async fn drop_instance_copies(
        &mut self,
        deduplicated: &mut Deduplicated<'_>,
    ) -> Result<(), StoreError> {
        let is_copy = |row: &mut Row<'_>| {
            // The meters that cannot share a polling round are those about instances, and `pollster.failed`.
            row.live().is_some() && !rounds::may_share(&row.received.meter.name)
        };
        let copies: Vec<Row<'_>> = deduplicated.duplicates.extract_if(.., is_copy).collect();
        let arrivals = copies
            .iter()
            .filter_map(|row| Some((row.received.path.as_deref()?, row.reading?)));
        self.record_arrivals(arrivals.collect()).await
    }

    /// Caches the complete polls that are being written row by row, so that later polls can be recognised as repeats.
    /// `changes` must be sorted by key.
    pub(super) fn cache_instance_lists<'a>(
        &mut self,
        polls: Vec<(&'a str, Option<InstancePoll<'_, 'a>>)>,
        changes: &[(StateKey<'a>, StateChange<'_, 'a>)],
    ) {
        // Returns a state after the batch, provided that the batch has given it a newer reading.
        let updated_state = |key| {
            let index = changes.binary_search_by_key(&key, |(key, _)| *key).ok()?;
            let (_, change) = changes.get(index)?;
            change.has_advanced.then_some(&change.state)
        };
        for (host, poll) in polls {
            let list = poll.and_then(|poll| poll.to_list(updated_state));
            self.cache.reporter_mut(host).instances = list;
        }
    }

    /// Records a poll in its host's cached instance list. Returns None if the poll differs from that list, or must be
    /// written row by row anyway. A mere copy has no [`Repeat`].
    fn try_record_repeat(
        &mut self,
        host: &str,
        poll: &InstancePoll<'_, '_>,
        history: &mut HistorySelection,
    ) -> Option<(Option<Repeat>, SampledAt)> {
        let list = self.cache.reporter_mut(host).instances.as_mut()?;
        let is_repeat = list.is_repeated_by(poll, self.uses_quiet_route);
        let is_copy = self.uses_quiet_route && list.is_copied_by(poll);
        if !is_repeat && !is_copy {
            return None;
        }
        let sampled_at =
            list.select_samples(poll, self.downsampling, self.uses_quiet_route, history)?;
        Some((is_repeat.then(|| list.count_repeat(poll)), sampled_at))
    }

    /// Moves the repeats from each host's `instance.round` row into the rows of its instances. The view `ha_present`
    /// shows the same before and after.
    async fn copy_repeats_to_instances(&mut self, hosts: &[&str]) -> Result<(), StoreError> {
        let key = |host: &&str| {
            let mut key = reporter_key(host);
            key.push(("meter", (&*meters::INSTANCE_ROUND.name).into()));
            key.push(("resource_id", (*host).into()));
            key
        };
        let columns = "epoch, seq, volume, round_place, round_before, observed_at, received_at";
        let condition = "round_place IS NOT NULL AND round_before IS NOT NULL";
        let repeated_rounds: Vec<(&&str, RepeatedRound)> = self
            .session
            .find_where(&STATES, columns, condition, hosts, key)
            .await?;
        let mut instance_updates = Vec::new();
        let mut round_updates = Vec::new();
        for (host, round) in repeated_rounds {
            let ReadingOrder { epoch, seq } = round.order;
            // The instances' readings directly precede the one that counts them: with 3 instances and `seq` 10, they
            // have the numbers 7 to 9.
            let first_instance_seq = seq - i64::from(as_count(round.instances).unwrap_or(0));
            let mut columns = repeat_columns(host, round.repeat);
            columns.extend([
                ("key_epoch", epoch.into()),
                ("first", first_instance_seq.into()),
                ("last", seq.into()),
            ]);
            instance_updates.push(columns);

            let last_repeat_seq = seq + round.repeat.advance;
            round_updates.push(vec![
                ("key_observer", (*host).into()),
                ("last", last_repeat_seq.into()),
            ]);
        }
        self.update_states(COPY_REPEATS_TO_INSTANCES, instance_updates)
            .await?;
        self.update_states(CLEAR_REPEATS, round_updates).await
    }

    /// Updates `ha_state`. Each element of `wanted` is one row of the table of that name.
    async fn update_states(
        &mut self,
        clauses: UpdateClauses<'_>,
        wanted: Vec<Vec<SqlColumn>>,
    ) -> Result<(), StoreError> {
        self.session.change(&REPEATS, clauses, wanted).await
    }
}

/// The values that an update needs to record a repeated poll. The SQL refers to them as `wanted.<name>`.
fn repeat_columns(host: &str, repeat: Repeat) -> Vec<SqlColumn> {
    let Repeat {
        advance,
        repeats,
        observed_at,
        received_at,
    } = repeat;
    vec![
        ("key_observer", host.into()),
        ("advance", advance.into()),
        ("repeats", repeats.into()),
        ("observed", observed_at.into()),
        ("received", received_at.into()),
    ]
}
