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

use super::listening::{Period, polling_interval};

/// How long a collector's heartbeat, and with it a proof of silence, remains valid.
pub(crate) const VALID_MICROS: i64 = 5_000_000;

/// A stored proof that would stay valid for longer than this is ignored. No heartbeat grants that much time.
const REMAINING_MICROS_MAX: i64 = 2 * VALID_MICROS;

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
        let existing = self.valid_proof(sent_at);
        // A proof is worth storing only if it is still valid now, or extends the existing one noticeably.
        let must_outlast = match existing {
            Some(proof) => proof.until + RENEWAL_MICROS,
            None => sent_at,
        };
        periods
            .filter_map(|period| match existing {
                Some(proof) => self.renewed_proof(proof, period, sent_at),
                None => self.new_proof(period, sent_at, stored_through),
            })
            .filter(|proof| proof.until > must_outlast)
            // Prefer the proof that begins first, and among those the one that lasts longest.
            .min_by_key(|proof| (proof.since, Reverse(proof.until)))
    }

    /// The stored proof, unless a later message has voided it, it has lapsed, or it ends implausibly far ahead.
    fn valid_proof(&self, sent_at: i64) -> Option<Silence> {
        let proof = self.proof?;
        let has_reported_since = self.last_seen > proof.since;
        let remaining = proof.until - sent_at;
        if has_reported_since || !(0..=REMAINING_MICROS_MAX).contains(&remaining) {
            return None;
        }
        Some(proof)
    }

    /// A first proof, if the collector has listened in vain for longer than the host's timeout.
    fn new_proof(&self, period: Period, sent_at: i64, stored_through: i64) -> Option<Silence> {
        let since = period.since.max(self.last_seen);
        // After `stored_through`, another collector may have received a message that it has not stored yet.
        let silent_for = period.until.min(stored_through) - since;
        if silent_for <= self.timeout {
            return None;
        }
        let until = self.proof_expiry(period, sent_at);
        Some(Silence { since, until })
    }

    /// Extends a proof, if the collector has listened in vain for one polling interval. That suffices, because a
    /// recovered host would have reported within that time.
    fn renewed_proof(&self, proof: Silence, period: Period, sent_at: i64) -> Option<Silence> {
        let silent_for = period.until - period.since.max(self.last_seen);
        if silent_for < polling_interval(self.timeout) {
            return None;
        }
        let until = self.proof_expiry(period, sent_at);
        Some(Silence { until, ..proof })
    }

    /// When a proof lapses. Its validity counts from the heartbeat, but from no later than one timeout after the end of
    /// the listening period, so that a path that has stopped working cannot keep renewing it.
    fn proof_expiry(&self, period: Period, sent_at: i64) -> i64 {
        let valid_from = sent_at.min(period.until + self.timeout);
        valid_from + VALID_MICROS
    }
}
