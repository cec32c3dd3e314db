//! Finds the states of instances that have left their host, because they were deleted or have moved.

use crate::error::StoreError;
use crate::session::{DbSession, SqlValue, values};

/// How long an instance is still listed on a host after it was last reported there: a day.
const DEPARTED_KEPT_MICROS: i64 = 24 * 3600 * 1_000_000;

/// The maximum number of instances that one step deletes.
const INSTANCES_SWEPT_MAX: usize = 512;

/// Selects the next host with an old state that its latest poll does not include. This reads only stored rows, which is
/// much cheaper than the view.
const NEXT_HOST: &str = "SELECT poll.observer FROM ha_state_stored AS poll \
     WHERE poll.meter = 'instance.round' AND poll.observer > ? AND (SELECT 1 FROM ha_state_stored AS state \
     WHERE state.observer = poll.observer AND state.meter = 'instance.state' AND state.received_at < ? \
     AND (state.epoch < poll.epoch OR state.seq < poll.seq - poll.volume) LIMIT 1) IS NOT NULL \
     ORDER BY poll.observer LIMIT 1";

/// Selects a host's old states that a complete poll has lacked. If readings were lost, the instance may still be there.
const GONE: &str = "SELECT resource FROM ha_present \
     WHERE observer = ? AND meter = 'instance.state' AND place = 'gone' AND age * 1e6 > ? LIMIT ?";

/// Some of the instances that have left one host.
pub(super) struct Departed {
    pub(super) host: String,
    uuids: Vec<String>,
    /// A state that has arrived since this time is kept, because its instance has come back.
    cutoff: i64,
}

/// Searches the hosts whose names follow `after`. Returns None if no such host can have any.
pub(super) async fn find_next(
    session: &mut DbSession,
    after: &str,
    now: i64,
) -> Result<Option<Departed>, StoreError> {
    let operation = "failed to scan for deleted instances";
    let cutoff = now - DEPARTED_KEPT_MICROS;
    let values = values![after, cutoff];
    let mut hosts: Vec<String> = session.fetch_all(operation, NEXT_HOST, values).await?;
    let Some(host) = hosts.pop() else {
        return Ok(None);
    };
    let limit = i64::try_from(INSTANCES_SWEPT_MAX).unwrap_or(i64::MAX);
    let values = values![&host, DEPARTED_KEPT_MICROS, limit];
    let uuids = session.fetch_all(operation, GONE, values).await?;
    Ok(Some(Departed {
        host,
        uuids,
        cutoff,
    }))
}

impl Departed {
    /// Whether the host has no further ones.
    pub(super) fn is_complete(&self) -> bool {
        self.uuids.len() < INSTANCES_SWEPT_MAX
    }

    /// The statement that deletes the instances' states of all meters, and its parameters.
    pub(super) fn deletion(&self) -> Option<(String, Vec<SqlValue>)> {
        if self.uuids.is_empty() {
            return None;
        }
        let marks = vec!["?"; self.uuids.len()].join(",");
        let text = format!(
            "DELETE FROM ha_state_stored WHERE observer = ? AND received_at < ? AND resource_id IN ({marks})"
        );
        let mut values = values![&self.host, self.cutoff];
        values.extend(self.uuids.iter().map(SqlValue::from));
        Some((text, values))
    }
}
