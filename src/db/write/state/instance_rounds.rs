//! Writes `ha_instance_round`. An *instance round* is one poll of a host's instances. Once all its readings have arrived,
//! it is complete, and confirms that those instances are still there.

use std::collections::BTreeMap;

use super::state_rows::reporter_key;
use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, Windows};
use crate::plan::rows::ReadingOrder;
use crate::plan::state::instance_rounds::{self, InstanceRound, StoredInstances};
use crate::session::{OnConflict, SqlColumn, SqlTable, UpdateClauses, table, values};
use crate::write::transaction::Transaction;

/// The retained instance polling rounds.
const INSTANCE_ROUNDS: SqlTable = table(
    "ha_instance_round",
    "failed to update instance polling rounds",
    OnConflict::Fail,
);

/// The table and error message for the update that confirms the instances listed by a complete round.
const STATES_TO_CONFIRM: SqlTable = table(
    "ha_state_stored",
    "failed to confirm instance states",
    OnConflict::Fail,
);

/// The `SET` and `WHERE` clauses for [`STATES_TO_CONFIRM`]. The unary plus stops SQLite from using the meter
/// index, which would scan the instances of all hosts.
pub(crate) const CONFIRM_INSTANCES: UpdateClauses<'static> = UpdateClauses {
    set: "confirmed_at = wanted.at",
    on: "ha_state_stored.observer = wanted.key_observer AND +ha_state_stored.meter = 'instance.state' \
     AND ha_state_stored.epoch = wanted.key_epoch AND ha_state_stored.seq BETWEEN wanted.first AND wanted.last \
     AND coalesce(ha_state_stored.confirmed_at, 0) <> wanted.at",
};

/// Rounds by their reporter.
type Rounds<'a> = BTreeMap<&'a str, Vec<InstanceRound>>;

impl Transaction {
    /// Stores the instance rounds, and records for each instance when a complete round last listed it. The batch's
    /// states must have been written.
    pub(super) async fn put_instance_rounds(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        windows: &Windows<'_>,
    ) -> Result<(), StoreError> {
        let new = instance_rounds::by_reporter(deduplicated);
        let reporters: Vec<&str> = new.keys().copied().collect();
        let mut stored_by_reporter = self.read_instance_rounds(&reporters).await?;
        let counts = self.count_instances([&new, &stored_by_reporter]).await?;
        let mut changed = Vec::new();
        let mut rows = Vec::new();
        let mut completed = Vec::new();
        for (&reporter, new) in &new {
            let mut stored = stored_by_reporter.remove(reporter).unwrap_or_default();
            stored.sort_unstable_by_key(|round| round.order);
            let count = |round: &InstanceRound| {
                let counted = counts.get(&(reporter, round.order));
                counted.copied().unwrap_or_default()
            };
            let updated = instance_rounds::update_rounds(reporter, &stored, new, windows, count);
            for round in &updated.completed {
                completed.push(confirmation_row(reporter, round));
            }
            if updated.to_store != stored {
                changed.push(reporter);
                let to_store = updated.to_store.iter();
                rows.extend(to_store.map(|round| instance_round_row(reporter, round)));
            }
        }
        self.session
            .change(&STATES_TO_CONFIRM, CONFIRM_INSTANCES, completed)
            .await?;
        let text = "DELETE FROM ha_instance_round WHERE observer IN (*)";
        self.session
            .run_for(INSTANCE_ROUNDS.operation, text, &changed)
            .await?;
        self.session.put(&INSTANCE_ROUNDS, rows).await
    }

    /// Reads the stored instance rounds of these reporters.
    async fn read_instance_rounds<'o>(
        &mut self,
        reporters: &[&'o str],
    ) -> Result<Rounds<'o>, StoreError> {
        let columns = "epoch, seq, instances, missing, received_at";
        let rows: Vec<(&&str, InstanceRound)> = self
            .session
            .find(&INSTANCE_ROUNDS, columns, reporters, reporter_key)
            .await?;
        let mut by_reporter = Rounds::new();
        for (reporter, round) in rows {
            by_reporter.entry(*reporter).or_default().push(round);
        }
        Ok(by_reporter)
    }

    /// Counts the rows of the instances that each incomplete round has updated.
    async fn count_instances<'o>(
        &mut self,
        all: [&Rounds<'o>; 2],
    ) -> Result<BTreeMap<(&'o str, ReadingOrder), StoredInstances>, StoreError> {
        let mut incomplete = Vec::new();
        for (&reporter, rounds) in all.into_iter().flatten() {
            let rounds = rounds.iter().filter(|round| !round.is_complete());
            incomplete.extend(rounds.map(|round| (reporter, *round)));
        }
        let query = "count(CASE WHEN (epoch, seq) < (?, ?) THEN 1 END), count(*) FROM ha_state_stored \
             WHERE observer = ? AND meter = 'instance.state' AND (epoch, seq) >= (?, ?)";
        let values = |(reporter, round): &(&str, InstanceRound)| {
            let ReadingOrder { epoch, seq } = round.order;
            values![epoch, seq, *reporter, epoch, round.first_seq()]
        };
        let rows = self
            .session
            .fetch_each(INSTANCE_ROUNDS.operation, query, &incomplete, values)
            .await?;
        let mut counts = BTreeMap::new();
        for (&(reporter, round), (from_round, since_round)) in rows {
            let stored = StoredInstances {
                from_round,
                since_round,
            };
            counts.insert((reporter, round.order), stored);
        }
        Ok(counts)
    }
}

/// The values for [`CONFIRM_INSTANCES`], which refers to them by these names.
fn confirmation_row(reporter: &str, round: &InstanceRound) -> Vec<SqlColumn> {
    vec![
        ("key_observer", reporter.into()),
        ("key_epoch", round.order.epoch.into()),
        ("first", round.first_seq().into()),
        ("last", round.order.seq.into()),
        ("at", round.received_at.into()),
    ]
}

fn instance_round_row(reporter: &str, round: &InstanceRound) -> Vec<SqlColumn> {
    vec![
        ("observer", reporter.into()),
        ("epoch", round.order.epoch.into()),
        ("seq", round.order.seq.into()),
        ("instances", round.instances.into()),
        ("missing", round.missing.into()),
        ("received_at", round.received_at.into()),
    ]
}
