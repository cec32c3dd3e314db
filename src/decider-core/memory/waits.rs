//! Decides when to journal the reason why an incident waits: once per phase, if the wait persists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::data::timer::{between, seconds};
use ha_model::UtcTime;

/// How long a wait must last to be journalled. Shorter waits are ordinary request latency.
const LOG_AFTER: Duration = seconds(5);

/// The waits of one phase, by their reasons.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Waits {
    since: BTreeMap<String, UtcTime>,
    logged: BTreeSet<String>,
}

impl Waits {
    /// Records this step's wait reasons, and returns those to journal.
    pub(crate) fn update(&mut self, reasons: BTreeSet<String>, now: UtcTime) -> Vec<String> {
        self.since.retain(|reason, _| reasons.contains(reason));
        let mut due = Vec::new();
        for reason in reasons {
            if self.logged.contains(&reason) {
                continue;
            }
            let since = *self.since.entry(reason.clone()).or_insert(now);
            if between(since, now) >= LOG_AFTER {
                self.logged.insert(reason.clone());
                due.push(reason);
            }
        }
        due
    }
}
