//! What Nova told by its notifications. Nothing else reads or moves anything by it.

use super::error::StoreError;
use super::session::{DbSession, Existing, FromRow, SqlRow, SqlTable, table, values};
use super::transaction::Transaction;
use crate::model::{NovaEvent, NovaNotification, UtcTime};

/// The most that are read at once: the evacuation of a hundred full hosts. Of more the newest are read.
const NOTIFICATIONS_MAX: i64 = 10_000;

/// Each once, however often it comes.
const NOTIFICATIONS: SqlTable = table("ha_notification", "storing notifications", Existing::Stays);

impl Transaction {
    /// Stores those that aren't there yet.
    pub(crate) async fn store_notifications(
        &mut self,
        notifications: &[NovaNotification],
    ) -> Result<(), StoreError> {
        let row = |one: &NovaNotification| {
            // What comes from the future would never be past its time.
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

/// Reads those that were sent from one moment to another.
pub(crate) async fn read(
    session: &mut DbSession,
    (from, to): (UtcTime, UtcTime),
) -> Result<Vec<NovaNotification>, StoreError> {
    let text = "SELECT event, message_id, sent_at, host, destination, instance_id, display_name, reason \
         FROM ha_notification WHERE sent_at >= ? AND sent_at < ? ORDER BY sent_at DESC LIMIT ?";
    let values = values![from.unix_micros(), to.unix_micros(), NOTIFICATIONS_MAX];
    let ask = session.ask("reading notifications", text, values);
    let found: Vec<Option<NovaNotification>> = ask.await?;
    Ok(found.into_iter().flatten().collect())
}

/// None for what a later version keeps.
impl FromRow for Option<NovaNotification> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let name: String = row.read()?;
        let mut events = NovaEvent::ALL.into_iter();
        let Some(event) = events.find(|event| event.as_str() == name) else {
            return Ok(None);
        };
        Ok(Some(NovaNotification {
            event,
            message_id: row.read()?,
            sent_at: UtcTime::from_unix_micros(row.read()?),
            host: row.read()?,
            destination: row.read()?,
            instance_id: row.read()?,
            display_name: row.read()?,
            reason: row.read()?,
        }))
    }
}
