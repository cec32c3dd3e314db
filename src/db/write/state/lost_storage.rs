//! Records in `ha_change` which storage a host has lost, so that past events can name the affected instances.

use ha_model::Value;
use ha_model::storage_probe::LOST_STORAGE;

use crate::plan::batch::{KnownState, StateChange, StateKey};
use crate::session::SqlColumn;

/// The maximum number of lost storage entries recorded per reading. Events omit the instances that use any additional
/// entries.
const ENTRIES_MAX: usize = 32;

/// The width of `resource_id`. A longer entry is not recorded.
const ENTRY_BYTES_MAX: usize = 255;

/// Builds one `ha_change` row for each entry in the `lost_storage` metadata of a `storage_connectivity` state. Rows are
/// built only when a loss begins or its metadata changes.
pub(crate) fn rows(
    key: StateKey<'_>,
    before: Option<&KnownState>,
    change: &StateChange<'_, '_>,
) -> Vec<Vec<SqlColumn>> {
    let Some((row, reading)) = change.shown else {
        return Vec::new();
    };
    let is_about_host = key.resource_id == key.reporter;
    let reports_loss = change.has_advanced && is_about_host && reading.volume == 0.0;
    let is_new =
        !change.changes.is_empty() || before.is_none_or(|before| before.tags != change.state.tags);
    if !reports_loss || !is_new {
        return Vec::new();
    }
    let metadata = row.received.metadata.as_map().unwrap_or_default();
    let Some((_, Value::List(entries))) = metadata.iter().find(|(key, _)| key == LOST_STORAGE)
    else {
        return Vec::new();
    };
    let entries = entries
        .iter()
        .filter_map(Value::as_str)
        .filter(|entry| entry.len() <= ENTRY_BYTES_MAX && !entry.contains(char::is_control));
    let row = |entry: &str| {
        vec![
            ("since", reading.received_at.into()),
            ("observer", key.reporter.into()),
            ("meter", LOST_STORAGE.into()),
            ("resource_id", entry.into()),
            ("epoch", reading.order.epoch.into()),
            ("seq", reading.order.seq.into()),
            ("volume", 0.0.into()),
            ("before_volume", None::<f64>.into()),
            ("before_until", None::<i64>.into()),
        ]
    };
    entries.take(ENTRIES_MAX).map(row).collect()
}
