//! Decides whether the frames of an instance poll are stored although others of that poll were lost.
//!
//! Such frames are dropped if they only repeat what a recent complete poll has reported. Other paths and collectors
//! usually have the whole poll, and storing a part of it would make the host's list of instances incomplete. Otherwise
//! they are stored, so that the parts from several paths can add up to a complete poll.

use std::time::Duration;

use foldhash::HashMap;
use ha_model::{INTERVAL, Received, believed_for, declared_interval};
use ha_wire::entry;

use crate::error::StoreError;
use crate::json::{self, NonFinite};
use crate::plan::batch::distinct;
use crate::write::transaction::Transaction;

/// Selects the valid readings of some hosts' current instance polls, with the seconds since each was confirmed.
const LISTED: &str = "SELECT observer, resource, value, metadata, coalesce(confirmed_age, age) FROM ha_present \
     WHERE observer IN (*) AND meter IN ('instance.state', 'instance.round') AND reason IS NULL \
     AND (place = 'there' AND confirmed_age IS NOT NULL OR place IS NULL)";

/// What [`LISTED`] shows about one state.
struct Listed {
    value: f64,
    metadata: String,
    age: Duration,
}

impl Transaction {
    /// Drops or forwards each instance poll whose remaining frames are overdue.
    pub(super) async fn resolve_incomplete_polls(&mut self) -> Result<(), StoreError> {
        let polls = self.quiet_frames.lock().incomplete_polls(self.clock());
        let hosts = distinct(polls.iter().map(|poll| poll.reporter.as_str()));
        let rows: Vec<(String, String, f64, String, f64)> = self
            .session
            .fetch_for("failed to read the instance polls", LISTED, vec![], &hosts)
            .await?;
        let mut listed = HashMap::default();
        for (host, resource, value, metadata, age) in rows {
            let age = Duration::try_from_secs_f64(age).unwrap_or_default();
            listed.insert(
                (host, resource),
                Listed {
                    value,
                    metadata,
                    age,
                },
            );
        }
        for poll in &polls {
            let is_redundant = poll.readings.iter().all(|reading| {
                let key = (poll.reporter.clone(), reading.resource_id.clone());
                listed
                    .get(&key)
                    .is_some_and(|listed| listed.is_repeated_by(reading))
            });
            self.quiet_frames
                .lock()
                .end_incomplete_poll(poll, is_redundant);
        }
        Ok(())
    }
}

impl Listed {
    /// Whether the reading says the same, and the state stays valid until the next poll without it.
    fn is_repeated_by(&self, reading: &Received) -> bool {
        let metadata = reading.metadata.as_map().unwrap_or_default();
        let timeout = believed_for(entry(metadata, INTERVAL).and_then(declared_interval));
        self.age < timeout / 2
            && reading.volume == Some(self.value)
            && json::write_map(metadata, NonFinite::AsNull) == self.metadata
    }
}
