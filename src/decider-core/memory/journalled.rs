//! Remembers what the journal already says about a host, so that no step repeats it.

use std::collections::BTreeSet;

use ha_model::UtcTime;

use super::waits::Waits;
use crate::data::timer::RETRY_PAUSE_MAX;
use crate::{Gate, Need, Verdict, between};

/// What was last journalled about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Journalled {
    /// The latest verdict in the journal.
    verdict: Verdict,
    /// The gates that were closed when closed gates were last journalled.
    held_by: Vec<Gate>,
    waits: Waits,
    /// The needs that have ended within `RETRY_PAUSE_MAX`, and when. One that returns by then has only paused for a
    /// retry, and is not journalled or notified again.
    ended_needs: Vec<(Need, UtcTime)>,
    /// When an operator last gave a command.
    commanded_at: Option<UtcTime>,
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

    pub(crate) fn closed_gates(&self) -> &[Gate] {
        &self.held_by
    }

    pub(crate) fn forget_closed_gates(&mut self) {
        self.held_by.clear();
    }

    /// Records this step's wait reasons, and returns those to journal.
    pub(crate) fn note_waits(&mut self, reasons: BTreeSet<String>, now: UtcTime) -> Vec<String> {
        self.waits.update(reasons, now)
    }

    /// Compares this step's needs with those of the step before, and returns the ones to journal.
    pub(crate) fn note_needs<'a>(
        &mut self,
        previous: &[Need],
        current: &'a [Need],
        now: UtcTime,
    ) -> Vec<&'a Need> {
        let is_recent = |at: UtcTime| between(at, now) < RETRY_PAUSE_MAX;
        self.ended_needs
            .retain(|(_, ended_at)| is_recent(*ended_at));
        // An operator who has just answered a need must learn if it returns.
        if self.commanded_at.is_some_and(is_recent) {
            self.ended_needs.clear();
        }
        let paused = self.ended_needs.iter().map(|(need, _)| need);
        let known: Vec<&Need> = previous.iter().chain(paused).collect();
        let new_needs = current
            .iter()
            .filter(|need| !known.contains(need))
            .collect();

        for need in previous {
            if !current.contains(need) {
                self.ended_needs.push((need.clone(), now));
            }
        }
        new_needs
    }

    pub(crate) fn on_command(&mut self, now: UtcTime) {
        self.commanded_at = Some(now);
    }

    pub(crate) fn on_phase_change(&mut self) {
        self.waits = Waits::default();
    }
}
