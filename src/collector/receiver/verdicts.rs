//! Counts accepted and refused messages per transport.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ha_support::metrics::{self, metrics};
use ha_wire::Refusal;
use prometheus::Counter;

metrics! {
    /// Per-transport metrics.
    METRICS:
    MESSAGES = Counter::new("ceilometer_ha_messages_total", &["transport", "verdict"],
        "Metering messages received, by verdict: accepted, or the reason for refusal")
        .last_label_is(|| ["accepted"].into_iter().chain(Refusal::ALL.map(Refusal::as_str)).collect());
    RECEIVED_BYTES = Counter::new("ceilometer_ha_received_bytes_total", &["transport"],
        "Payload bytes received over UDP or from RabbitMQ");
}

/// The number of messages refused since startup, by reason. The collector heartbeat stores these counts in the
/// database.
static REFUSED_TOTALS: [AtomicU64; Refusal::ALL.len()] =
    [const { AtomicU64::new(0) }; Refusal::ALL.len()];

/// The number of messages refused since startup, by reason.
pub(crate) fn refused_so_far() -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for (refusal, counter) in Refusal::ALL.iter().zip(&REFUSED_TOTALS) {
        let count = counter.load(Ordering::Relaxed);
        if count > 0 {
            counts.insert(refusal.as_str().to_owned(), count);
        }
    }
    counts
}

/// Counts the messages of one transport. The metric series are looked up once and cached. A lookup by label takes about
/// 0.1 µs, and receiving a datagram takes about 3 µs in total.
pub(super) struct Verdicts {
    bytes: Counter,
    accepted: Counter,
    refused: [Counter; Refusal::ALL.len()],
}

impl Verdicts {
    pub(super) fn for_transport(transport: &str) -> Self {
        metrics::begin(&[METRICS], &[("transport", transport)]);
        let verdict = |verdict| MESSAGES.one(&[transport, verdict]);
        Verdicts {
            bytes: RECEIVED_BYTES.one(&[transport]),
            accepted: verdict("accepted"),
            refused: Refusal::ALL.map(|refusal| verdict(refusal.as_str())),
        }
    }

    /// Counts received payload bytes.
    pub(super) fn count_bytes(&self, bytes: usize) {
        self.bytes.inc_by(bytes as f64);
    }

    /// Counts accepted messages.
    pub(super) fn count_accepted(&self, messages: usize) {
        self.accepted.inc_by(messages as f64);
    }

    /// Counts refused messages, both in the metric and in the totals that [`refused_so_far`] returns.
    pub(super) fn count_refused(&self, refusal: Refusal, messages: usize) {
        if let Some(counter) = self.refused.get(refusal.index()) {
            counter.inc_by(messages as f64);
        }
        if let Some(count) = REFUSED_TOTALS.get(refusal.index()) {
            count.fetch_add(messages as u64, Ordering::Relaxed);
        }
    }
}
