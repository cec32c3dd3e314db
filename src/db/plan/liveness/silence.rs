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
        let valid = self.proof.filter(|proof| {
            let lasts = proof.until - sent_at;
            proof.since >= self.last_seen && (0..=2 * VALID_MICROS).contains(&lasts)
        });
        let proofs = periods.filter_map(|period| {
            let start = period.since.max(self.last_seen);
            let since = match valid {
                // Renew the existing proof after one interval of listening, because a recovered host would have
                // reported within that time.
                Some(proof) => (period.until - start >= self.timeout / 3).then_some(proof.since),
                None => (period.until.min(stored_through) - start > self.timeout).then_some(start),
            };
            let until = sent_at.min(period.until + self.timeout) + VALID_MICROS;
            Some(Silence {
                since: since?,
                until,
            })
        });
        let renews =
            |new: &Silence| new.until > valid.map_or(sent_at, |old| old.until + RENEWAL_MICROS);
        proofs
            .filter(renews)
            .min_by_key(|proof| (proof.since, -proof.until))
    }
}
