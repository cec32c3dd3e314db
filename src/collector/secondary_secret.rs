//! Reports use of the secondary secret, so that the operator can see when a rotation is complete.

use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;

metrics! {
    /// Use of the secondary secret.
    METRICS:
    MESSAGES = Counter::new("ceilometer_ha_secondary_secret_messages_total", &[],
        "Messages signed with [collector] secondary_secret; remove that secret once this stops increasing");
}

/// Counts a message that was signed with the secondary secret. `reporter` is `None` for a plain Ceilometer sample.
pub(super) fn record_use(reporter: Option<&str>) {
    MESSAGES.inc(&[]);
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then("secondary_secret", "", clock::now()) {
        tracing::info!(
            observer = reporter,
            kept_back,
            "received a message signed with the secondary secret"
        );
    }
}
