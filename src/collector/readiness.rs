//! Derives the collector's readiness and liveness from database writes and its own heartbeat.
//!
//! Only a database call that hangs fails liveness, because a restart fixes none of the other faults.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

/// How long batches may fail before it counts: somebody else may hold the database's lock for a
/// moment.
const UNSTORED_AFTER: Duration = Duration::from_secs(1);
/// How long the database may leave a batch without an answer before it counts: a busy one takes seconds.
const UNANSWERED_AFTER: Duration = Duration::from_secs(5);
/// How long it may take for the process to count as stuck. A restart loses what waits in memory, and mends
/// neither a database nor a disk; by now it can hardly lose more than it may win.
const STUCK_AFTER: Duration = Duration::from_secs(300);
/// How long the collector's own sign of life may be missing before it counts: one comes every 0.75 s, and waits for
/// what arrived before it.
const UNPROVEN_AFTER: Duration = Duration::from_secs(5);

/// What is said where nothing is configured to receive by.
pub(super) const NOTHING_RECEIVED: &str =
    "nothing is received: [collector] udp_address is empty, and no topic is consumed";

/// Facts about storing and the collector's own signs of life.
#[derive(Debug, Default)]
pub struct Readiness {
    is_deaf: bool,
    unstored: Option<(Instant, String)>,
    /// Since when the database has been asked to store something and hasn't answered.
    asked: Option<Instant>,
    /// What became of the collector's own signs of life, once there are any.
    own: Option<HeartbeatStatus>,
}

/// The collector's own signs of life.
#[derive(Debug)]
struct HeartbeatStatus {
    /// When one last came back through socket and queue.
    came_back: Instant,
    /// When what it proves was last read over a fresh connection.
    proven: Instant,
    /// Why not since.
    why: String,
    /// Since when none of so many hosts has been heard.
    deaf: Option<(Instant, u64)>,
}

impl Readiness {
    /// Nothing is configured to receive by.
    pub fn deaf(&mut self) {
        self.is_deaf = true;
    }

    /// Something was stored. Returns since when that had failed, if it had.
    pub fn stored(&mut self) -> Option<Instant> {
        self.unstored.take().map(|(since, _)| since)
    }

    /// Something couldn't be stored.
    pub fn unstored(&mut self, why: String, now: Instant) {
        self.unstored.get_or_insert((now, why));
    }

    /// The database is asked to store something.
    pub fn asked(&mut self, now: Instant) {
        self.asked = Some(now);
    }

    /// It has answered, whatever it said.
    pub fn answered(&mut self) {
        self.asked = None;
    }

    /// What a restart may help.
    pub fn stuck(&self, now: Instant) -> Option<String> {
        let waited = now.saturating_duration_since(self.asked?);
        (waited >= STUCK_AFTER)
            .then(|| format!("the database has not answered for {} s", waited.as_secs()))
    }

    /// Signs of life are sent from now on.
    pub fn expect_signs(&mut self, now: Instant) {
        self.own = Some(HeartbeatStatus {
            came_back: now,
            proven: now,
            why: String::new(),
            deaf: None,
        });
    }

    /// A sign of life came back.
    pub fn sign_came_back(&mut self, now: Instant) {
        if let Some(own) = &mut self.own {
            own.came_back = now;
        }
    }

    /// What it proves was read over a fresh connection, with since when none of so many hosts has been heard; or
    /// why not.
    pub fn proven(&mut self, result: Result<Option<(Instant, u64)>, String>, now: Instant) {
        let Some(own) = &mut self.own else { return };
        match result {
            Ok(deaf) => (own.proven, own.deaf) = (now, deaf),
            Err(why) => own.why = why,
        }
    }

    /// What isn't ready, why and since when, one text each.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let mut troubles = Vec::new();
        if self.is_deaf {
            troubles.push(NOTHING_RECEIVED.to_owned());
        }
        let failing = self
            .unstored
            .as_ref()
            .map(|(since, why)| (*since, why.as_str(), UNSTORED_AFTER));
        let waiting = self
            .asked
            .map(|since| (since, "the database is not responding", UNANSWERED_AFTER));
        if let Some((since, why, patience)) = failing.or(waiting) {
            let lasted = now.saturating_duration_since(since);
            if lasted >= patience {
                let lasted = lasted.as_secs();
                troubles.push(format!("database writes failing for {lasted} s: {why}"));
            }
        } else if let Some(own) = &self.own {
            troubles.extend(own.trouble(now));
        }
        troubles
    }
}

impl HeartbeatStatus {
    fn trouble(&self, now: Instant) -> Option<String> {
        let unproven = now.saturating_duration_since(self.proven);
        if unproven >= UNPROVEN_AFTER {
            let is_back = now.saturating_duration_since(self.came_back) < UNPROVEN_AFTER;
            let why = match is_back {
                true => self.why.as_str(),
                false => "datagrams sent to the collector's own UDP socket do not arrive",
            };
            let lasted = unproven.as_secs();
            return Some(format!("collector heartbeat missing for {lasted} s: {why}"));
        }
        let (since, hosts) = self.deaf?;
        let lasted = now.saturating_duration_since(since).as_secs();
        Some(format!(
            "no readings from any of {hosts} hosts for {lasted} s: check this machine's network, clock and telemetry_secret"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_sign_of_life_that_is_missing_is_told_with_how_far_it_came() {
        let start = clock::now();
        let mut book = Readiness::default();
        assert!(
            book.troubles(start + SECOND * 99).is_empty(),
            "none is sent"
        );
        book.expect_signs(start);
        assert!(book.troubles(start + SECOND * 4).is_empty());
        let told = book.troubles(start + SECOND * 5);
        assert!(
            told[0]
                .ends_with("5 s: datagrams sent to the collector's own UDP socket do not arrive"),
            "{told:?}"
        );
        book.sign_came_back(start + SECOND * 6);
        book.proven(Err("replaced".to_owned()), start + SECOND * 6);
        let told = book.troubles(start + SECOND * 7);
        assert_eq!(told, ["collector heartbeat missing for 7 s: replaced"]);
        // One cause has one line.
        book.unstored("disk full".to_owned(), start);
        assert_eq!(book.troubles(start + SECOND * 7).len(), 1);
        book.stored();
        book.proven(Ok(Some((start, 3))), start + SECOND * 8);
        let told = book.troubles(start + SECOND * 9);
        assert!(
            told[0].starts_with("no readings from any of 3 hosts for 9 s"),
            "{told:?}"
        );
        book.proven(Ok(None), start + SECOND * 9);
        assert!(book.troubles(start + SECOND * 9).is_empty());
    }

    #[test]
    fn batches_that_fail_for_a_second_are_told_with_their_first_reason_until_one_is_stored() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.unstored("database is locked".to_owned(), start);
        assert!(book.troubles(start).is_empty());
        book.unstored("another".to_owned(), start + SECOND);
        assert_eq!(
            book.troubles(start + SECOND * 2),
            ["database writes failing for 2 s: database is locked"]
        );
        book.stored();
        assert!(book.troubles(start + SECOND * 2).is_empty());
    }

    #[test]
    fn a_database_that_does_not_answer_is_told_after_seconds_and_calls_for_a_restart_after_minutes()
    {
        let start = clock::now();
        let mut book = Readiness::default();
        book.asked(start);
        assert!(book.troubles(start + SECOND * 4).is_empty());
        assert_eq!(
            book.troubles(start + SECOND * 5),
            ["database writes failing for 5 s: the database is not responding"]
        );
        assert_eq!(book.stuck(start + SECOND * 299), None);
        let stuck = book.stuck(start + SECOND * 300);
        assert_eq!(
            stuck.as_deref(),
            Some("the database has not answered for 300 s")
        );
        // It fails for as long as it likes: a restart is no help against that.
        book.answered();
        book.unstored("database is locked".to_owned(), start);
        assert_eq!(book.stuck(start + SECOND * 900), None);
        assert_eq!(book.troubles(start + SECOND * 900).len(), 1);
    }

    #[test]
    fn who_has_nothing_to_receive_by_says_so() {
        let mut book = Readiness::default();
        book.deaf();
        assert_eq!(book.troubles(clock::now()), [NOTHING_RECEIVED]);
    }
}
