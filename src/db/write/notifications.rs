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
        let row = |notification: &NovaNotification| {
            // Clamp future timestamps, which would otherwise never expire.
            let sent_at = notification.sent_at.unix_micros().min(self.now);
            vec![
                ("message_id", notification.message_id.as_str().into()),
                ("sent_at", sent_at.into()),
                ("event", notification.event.as_str().into()),
                ("host", notification.host.as_deref().into()),
                ("destination", notification.destination.as_deref().into()),
                ("instance_id", notification.instance_id.as_deref().into()),
                ("display_name", notification.display_name.as_deref().into()),
                ("reason", notification.reason.as_deref().into()),
            ]
        };
        let rows = notifications.iter().map(row);
        self.session.put(&NOTIFICATIONS, rows).await
    }
}
