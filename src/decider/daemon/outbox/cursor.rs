//! Selects the journal entries to send, and tracks each channel's position in the journal.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_decider_core::{Ending, EventKind, Mode, Phase};
use serde::{Deserialize, Serialize};

use crate::journal::Entry;
use crate::notify::Kind;

/// One channel's position in the journal. The database holds it as JSON, so a new field needs a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Cursor {
    /// The ID of the last processed entry.
    pub(super) after: u64,
    /// The ID of the last entry in the notification that is being sent. A retry reads up to the same entry, so the
    /// notification keeps its ID and its events.
    pub(super) sending_through: Option<u64>,
    /// The incidents whose opening has not been reported yet, because they opened in `observe` mode and are still
    /// within their grace period.
    pub(super) unannounced: BTreeSet<u64>,
    /// The incidents whose latest event has said that the host is evacuated. Its return is then no news.
    pub(super) evacuated: BTreeSet<u64>,
}

impl Cursor {
    /// Advances past an entry, and returns the kind of event to send, if any. `mode` matters only for an entry that
    /// opens an incident.
    ///
    /// In `observe` mode, an incident is not reported at all if its host returns within the grace period, because
    /// nothing happens to that host. Other incidents in that mode are reported as opened at the first entry that shows
    /// that the grace period has ended.
    pub(super) fn advance(&mut self, entry: &Entry, mode: Mode) -> Option<Kind> {
        self.after = entry.id;
        let entry_kind = kind_of(entry)?;
        match (entry_kind, entry.incident) {
            // Crashed and duplicate guests are reported whether or not their host has an incident.
            (EventKind::Crash, _) => Some(Kind::Crash),
            (EventKind::Duplicate, _) => Some(Kind::Duplicate),
            // These two report that a failover has become impossible, or possible again.
            (EventKind::Blocked, None) => Some(Kind::Blocked),
            (EventKind::Unblocked, None) => Some(Kind::Unblocked),
            // This one lists the instances that get no alarm.
            (EventKind::NeedsOperator, None) => Some(Kind::NeedsOperator),
            (_, None) => None,
            (_, Some(incident)) => self.advance_incident(incident, entry_kind, entry, mode),
        }
    }

    /// Updates `unannounced` for one entry of an incident, and returns the kind of event to send, if any.
    fn advance_incident(
        &mut self,
        incident: u64,
        entry_kind: EventKind,
        entry: &Entry,
        mode: Mode,
    ) -> Option<Kind> {
        match entry_kind {
            EventKind::Opened if mode == Mode::Observe => {
                self.unannounced.insert(incident);
                None
            }
            EventKind::Opened => Some(Kind::Opened),
            EventKind::Closed => {
                // The end is reported only if the opening was.
                let was_unannounced = self.unannounced.remove(&incident);
                let is_expected = self.evacuated.remove(&incident)
                    && message_code(entry) == Ending::Recovered.as_str();
                if was_unannounced || is_expected {
                    None
                } else {
                    Some(Kind::Closed)
                }
            }
            EventKind::NeedsOperator => {
                // This notification also announces the incident.
                self.unannounced.remove(&incident);
                self.evacuated.remove(&incident);
                Some(Kind::NeedsOperator)
            }
            EventKind::Phase if message_code(entry) == Phase::Evacuated.as_str() => {
                self.evacuated.insert(incident);
                Some(Kind::Evacuated)
            }
            EventKind::Phase if message_code(entry) == Phase::Drained.as_str() => {
                Some(Kind::Drained)
            }
            // These entries show that the grace period has ended, so an unannounced incident is now reported as opened.
            // `Action` and `Phase` are listed because the decider starts to act on such an incident if an operator
            // changes the mode or runs `compute-ha confirm-off`.
            EventKind::WouldFence
            | EventKind::WouldDrain
            | EventKind::Held
            | EventKind::Action
            | EventKind::Phase => {
                let was_unannounced = self.unannounced.remove(&incident);
                was_unannounced.then_some(Kind::Opened)
            }
            _ => None,
        }
    }
}

/// Parses the entry's kind. Returns None for a kind that only a newer version knows.
pub(super) fn kind_of(entry: &Entry) -> Option<EventKind> {
    let mut kinds = EventKind::ALL.into_iter();
    kinds.find(|kind| kind.as_str() == entry.kind)
}

/// Returns the text before the first colon of an entry's message. It names the incident's new phase, or the reason why
/// an operator is needed.
pub(super) fn message_code(entry: &Entry) -> &str {
    entry.message.split(':').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn crashes_and_duplicates_are_sent_with_or_without_an_incident() {
        let kinds = [
            (EventKind::Crash, Kind::Crash),
            (EventKind::Duplicate, Kind::Duplicate),
        ];
        for (journalled, sent) in kinds {
            for incident in [None, Some(7)] {
                let entry = Entry {
                    id: 1,
                    at: UtcTime::from_unix_micros(0),
                    host: "n1".to_owned(),
                    incident,
                    kind: journalled.as_str().to_owned(),
                    message: String::new(),
                };
                let kind = Cursor::default().advance(&entry, Mode::Observe);
                assert_eq!(kind, Some(sent));
            }
        }
    }
}
