//! Stores Nova notifications. They are informational and never affect current state.

use ha_model::NovaNotification;

use super::transaction::Transaction;
use crate::error::StoreError;
use crate::session::{OnConflict, SqlTable, table};

/// Nova notifications, deduplicated by message ID.
const NOTIFICATIONS: SqlTable = table(
    "ha_notification",
    "failed to store Nova notifications",
    OnConflict::Ignore,
);

impl Transaction {
    /// Stores the notifications that are not stored yet.
    pub(crate) async fn store_notifications(
        &mut self,
        notifications: &[NovaNotification],
    ) -> Result<(), StoreError> {
        let row = |one: &NovaNotification| {
            // Clamp future timestamps, which would otherwise never expire.
            let sent_at = one.sent_at.unix_micros().min(self.now);
            vec![
                ("message_id", one.message_id.as_str().into()),
                ("sent_at", sent_at.into()),
                ("event", one.event.as_str().into()),
                ("host", one.host.as_deref().into()),
                ("destination", one.destination.as_deref().into()),
                ("instance_id", one.instance_id.as_deref().into()),
                ("display_name", one.display_name.as_deref().into()),
                ("reason", one.reason.as_deref().into()),
            ]
        };
        let rows = notifications.iter().map(row);
        self.session.put(&NOTIFICATIONS, rows).await
    }
}
