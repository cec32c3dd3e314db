//! Starts and ends the maintenance of hosts.

use ha_model::Maintenance;

use crate::error::StoreError;
use crate::session::{OnConflict, SqlTable, table, values};
use crate::write::transaction::Transaction;

const WINDOWS: SqlTable = table(
    "ha_maintenance",
    "failed to store the maintenance period",
    OnConflict::Update(&["observer"]),
);

impl Transaction {
    /// Replaces the maintenance period of each host.
    pub(super) async fn start_maintenance(
        &mut self,
        hosts: &[String],
        window: &Maintenance,
    ) -> Result<(), StoreError> {
        let now = self.now;
        let rows = hosts.iter().map(|host| {
            vec![
                ("observer", host.into()),
                ("set_at", now.into()),
                ("expires_at", window.until.unix_micros().into()),
                ("reason", (&window.reason).into()),
                ("set_by", (&window.set_by).into()),
            ]
        });
        let rows: Vec<_> = rows.collect();
        self.session.put(&WINDOWS, rows).await?;
        Ok(())
    }

    /// Ends the maintenance of each host, and returns those that were in maintenance.
    pub(super) async fn end_maintenance(
        &mut self,
        hosts: &[String],
    ) -> Result<Vec<String>, StoreError> {
        // The row is kept, because the view `ha_host` counts a host as dead no earlier than the end of its maintenance.
        let text = "UPDATE ha_maintenance SET expires_at = ? WHERE observer = ? AND expires_at > ?";
        let mut ended = Vec::new();
        for host in hosts {
            let values = values![self.now, host, self.now];
            let done = self.session.run(WINDOWS.operation, text, values).await?;
            if done.changed > 0 {
                ended.push(host.clone());
            }
        }
        Ok(ended)
    }
}
