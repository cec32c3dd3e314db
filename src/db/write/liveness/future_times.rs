//! Corrects the times that were stored about hosts before the database's clock was set back.
//!
//! A host's next reading replaces most of its times. The times of rare events remain, and are compared with later
//! arrivals. A delayed message that is dated an hour ahead, for example, would void every proof of silence for that
//! hour. Such times are moved to the present, which is the latest at which the event can have happened.
//!
//! Arrival times are left alone, because moving them would make old readings valid again. Registrations of unchanged
//! readings (rows of `ha_steady`) that are dated in the future are deleted instead, because they would appear newer
//! than every later arrival.

use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::schema::conditions::FUTURE_MICROS_MAX;
use crate::session::values;
use crate::write::transaction::Transaction;

/// The tables and columns of the event times.
const EVENT_TIMES: [(&str, &str); 4] = [
    ("ha_liveness", "unusable_at"),
    ("ha_liveness", "ping_failed_at"),
    ("ha_observer_stored", "clock_off_at"),
    ("ha_observer_stored", "began_at"),
];

impl Transaction {
    /// Corrects the event times if the clock has gone back since this process stored its `previous_heartbeat`. Without
    /// one, the clock may have gone back while the collector was stopped.
    pub(crate) async fn correct_future_times(
        &mut self,
        previous_heartbeat: Option<i64>,
    ) -> Result<(), StoreError> {
        let horizon = self.now + FUTURE_MICROS_MAX;
        if previous_heartbeat.is_some_and(|at| at <= horizon) {
            return Ok(());
        }
        let operation = "failed to correct times in the future";
        let text = "DELETE FROM ha_steady WHERE coalesce(received_at, \
             (SELECT newest FROM ha_watermark WHERE id = ha_steady.watermark)) > ?";
        self.session.run(operation, text, values![horizon]).await?;
        let mut changed = 0;
        for (table, column) in EVENT_TIMES {
            let text = AssertSqlSafe(format!(
                "UPDATE {table} SET {column} = ? WHERE {column} > ?"
            ));
            let values = values![self.now, horizon];
            changed += self.session.run(operation, text, values).await?.changed;
        }
        // The caches hold the start and the latest arrival of each epoch.
        if changed > 0 || previous_heartbeat.is_some() {
            self.invalidate_caches();
        }
        Ok(())
    }
}
