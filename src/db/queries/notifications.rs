//! Reads stored Nova notifications.

use ha_model::{NOTIFICATIONS_MAX, NovaEvent, NovaNotification, UtcTime};

use crate::error::StoreError;
use crate::session::{DbSession, FromRow, SqlRow, values};

/// Reads the notifications sent in a time range, newest first.
pub(crate) async fn read(
    session: &mut DbSession,
    from: UtcTime,
    to: UtcTime,
) -> Result<Vec<NovaNotification>, StoreError> {
    let text = "SELECT event, message_id, sent_at, host, destination, instance_id, display_name, reason \
         FROM ha_notification WHERE sent_at >= ? AND sent_at < ? ORDER BY sent_at DESC LIMIT ?";
    let values = values![from.unix_micros(), to.unix_micros(), NOTIFICATIONS_MAX];
    let found: Vec<Option<NovaNotification>> = session
        .fetch_all("failed to read Nova notifications", text, values)
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// Yields None for an event type that only a later version knows.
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
