//! Decides whether a collector can prove that a host is silent.
//!
//! A host is silent when two conditions hold for the length of its timeout. No collector has received anything from the
//! host, and at least one collector was [listening](super::listening) on a path that the host last used. Messages that
//! were refused, delayed or had a wrong timestamp count as received.
//!
//! Each collector heartbeat renews the proof for a few seconds. The proof therefore expires when no collector is
//! listening, but survives the loss of one collector among several. If the polling interval is short, it also survives
//! a collector restart.
//!
//! Times are Unix microseconds by the database's clock.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;

use super::listening::Period;

/// How long a collector's heartbeat, and with it a proof of silence, remains valid.
pub(crate) const VALID_MICROS: i64 = 5_000_000;

/// A renewal must extend a proof by more than this. Several collectors then renew it no more often than one does.
const RENEWAL_MICROS: i64 = 600_000;

/// A proof that a host is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Silence {
    /// The later of the host's last message and the start of the listening period.
    pub(crate) since: i64,
    /// When the proof lapses unless it is renewed.
    pub(crate) until: i64,
}

/// A host whose readings are overdue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OverdueHost {
    /// When any collector last received a message from the host, usable or not.
    pub(crate) last_seen: i64,
    pub(crate) timeout: i64,
    /// The stored proof of silence, from any collector.
    pub(crate) proof: Option<Silence>,
}

impl OverdueHost {
    /// The new or renewed proof after a heartbeat sent at `sent_at`, if there is one.
    ///
    /// `periods` are this collector's listening periods on the host's paths. Every other running
    /// collector has stored all that it received before `stored_through`.
    pub(crate) fn prove(
        &self,
        periods: impl Iterator<Item = Period>,
        sent_at: i64,
        stored_through: i64,
    ) -> Option<Silence> {
        let valid = self.valid_proof(sent_at);
        let must_outlast = match valid {
            Some(proof) => proof.until + RENEWAL_MICROS,
            None => sent_at,
        };
        periods
            .filter_map(|period| {
                let since = self.silent_since(period, valid, stored_through)?;
                let until = sent_at.min(period.until + self.timeout) + VALID_MICROS;
                Some(Silence { since, until })
            })
            .filter(|proof| proof.until > must_outlast)
            // Prefer the proof that begins first, and among those the one that lasts longest.
            .min_by_key(|proof| (proof.since, Reverse(proof.until)))
    }

    /// The stored proof, unless a later message has voided it, it has lapsed, or it ends implausibly far ahead.
    fn valid_proof(&self, sent_at: i64) -> Option<Silence> {
        let proof = self.proof?;
        let is_unbroken = proof.since >= self.last_seen;
        let is_current = (0..=2 * VALID_MICROS).contains(&(proof.until - sent_at));
        (is_unbroken && is_current).then_some(proof)
    }

    /// Since when a listening period shows the host to be silent. None if the period is too short.
    fn silent_since(
        &self,
        period: Period,
        valid: Option<Silence>,
        stored_through: i64,
    ) -> Option<i64> {
        let start = period.since.max(self.last_seen);
        if let Some(proof) = valid {
            // Renew the existing proof after one interval of listening, because a recovered host would have reported
            // within that time.
            let has_missed_poll = period.until - start >= self.timeout / 3;
            return has_missed_poll.then_some(proof.since);
        }
        // After `stored_through`, another collector may have received a message that it has not stored yet.
        let end = period.until.min(stored_through);
        let has_timed_out = end - start > self.timeout;
        has_timed_out.then_some(start)
    }
}
