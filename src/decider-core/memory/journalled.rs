//! Remembers what the journal already says about a host, so that no step repeats it.

use std::collections::BTreeSet;

use ha_model::UtcTime;

use super::waits::Waits;
use crate::{Gate, Verdict};

/// What was last journalled about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Journalled {
    /// The latest verdict in the journal.
    verdict: Verdict,
    /// The gates that were closed when closed gates were last journalled.
    held_by: Vec<Gate>,
    waits: Waits,
}

impl Journalled {
    /// Returns whether the verdict is new to the journal.
    pub(crate) fn note_verdict(&mut self, verdict: Verdict) -> bool {
        let is_new = self.verdict != verdict;
        self.verdict = verdict;
        is_new
    }

    /// Returns whether the set of closed gates is new to the journal.
    pub(crate) fn note_closed_gates(&mut self, closed: Vec<Gate>) -> bool {
        let is_new = self.held_by != closed;
        self.held_by = closed;
        is_new
    }

    pub(crate) fn forget_closed_gates(&mut self) {
        self.held_by.clear();
    }

    /// Records this step's wait reasons, and returns those to journal.
    pub(crate) fn note_waits(&mut self, reasons: BTreeSet<String>, now: UtcTime) -> Vec<String> {
        self.waits.update(reasons, now)
    }

    pub(crate) fn on_phase_change(&mut self) {
        self.waits = Waits::default();
    }
}
