//! Derives the collector's readiness and liveness from database writes and its own heartbeat.
//!
//! The liveness check fails only if a database call hangs, because a restart would not fix any other fault.
//!
//! The writer and the heartbeat task call the `record_` methods. The health endpoints read [`Readiness::troubles`] and
//! [`Readiness::stuck`].
//!
//! The heartbeat is a message that the collector sends to itself through its own socket and write queue, and then
//! records in the database. If it completes, the whole path works.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

/// How long writes may keep failing before the collector reports that it is not ready. Another client may hold the
/// database lock briefly.
const WRITE_FAILURE_GRACE: Duration = Duration::from_secs(1);
/// How long a write may be pending before readiness fails. A busy database can take seconds.
const PENDING_WRITE_GRACE: Duration = Duration::from_secs(5);
/// How long a write may be pending before the liveness check fails. A restart is a last resort, because it loses the
/// readings in memory and cannot repair a database or a disk.
const STUCK_AFTER: Duration = Duration::from_secs(300);
/// How long the collector heartbeat may be missing before the readiness check fails. A heartbeat is sent every 0.75 s,
/// but it waits in the queue behind earlier messages.
const HEARTBEAT_GRACE: Duration = Duration::from_secs(5);

/// The message for a collector with neither UDP nor RabbitMQ configured.
pub(super) const NOTHING_RECEIVED: &str =
    "nothing is received: [collector] udp_address is empty, and no topic is consumed";

/// The status of database writes and of the collector heartbeat.
#[derive(Debug, Default)]
pub struct Readiness {
    /// Whether neither UDP nor RabbitMQ is configured.
    has_no_transport: bool,
    /// The first write that failed since the last successful one.
    write_failure: Option<WriteFailure>,
    /// The start time of the pending database write, if any.
    pending_since: Option<Instant>,
    /// The heartbeat status, once heartbeats are being sent.
    heartbeat: Option<HeartbeatStatus>,
}

#[derive(Debug)]
struct WriteFailure {
    since: Instant,
    why: String,
}

/// A period in which no readings arrive from any host, which suggests a fault on the collector's side.
#[derive(Debug, Clone, Copy)]
pub struct TotalSilence {
    pub since: Instant,
    /// The number of hosts that are expected to report.
    pub hosts: u64,
}

/// The status of the collector heartbeat.
#[derive(Debug)]
struct HeartbeatStatus {
    /// When a heartbeat last passed through the socket and queue.
    received_at: Instant,
    /// When a heartbeat was last stored and read back over a new connection.
    stored_at: Instant,
    /// The latest error from storing a heartbeat.
    last_error: String,
    total_silence: Option<TotalSilence>,
}

impl Readiness {
    /// Records that no transport is configured, so nothing can be received.
    pub fn record_no_transport(&mut self) {
        self.has_no_transport = true;
    }

    /// Records a successful write. If writes had been failing, returns the time of the first failure.
    pub(crate) fn record_write_success(&mut self) -> Option<Instant> {
        self.write_failure.take().map(|failure| failure.since)
    }

    /// Records a failed write.
    pub fn record_write_failure(&mut self, why: String, now: Instant) {
        self.write_failure
            .get_or_insert(WriteFailure { since: now, why });
    }

    /// Records the start of a database write.
    pub(crate) fn record_write_start(&mut self, now: Instant) {
        self.pending_since = Some(now);
    }

    /// Records the end of a database write, whether or not it succeeded.
    pub(crate) fn record_write_end(&mut self) {
        self.pending_since = None;
    }

    /// Returns a liveness failure if a write has hung for so long that a restart may help.
    pub(crate) fn stuck(&self, now: Instant) -> Option<String> {
        let waited = now.saturating_duration_since(self.pending_since?);
        if waited < STUCK_AFTER {
            return None;
        }
        Some(format!(
            "the database has not answered for {} s",
            waited.as_secs()
        ))
    }

    /// Starts expecting collector heartbeats.
    pub fn expect_heartbeats(&mut self, now: Instant) {
        self.heartbeat = Some(HeartbeatStatus {
            received_at: now,
            stored_at: now,
            last_error: String::new(),
            total_silence: None,
        });
    }

    /// Records that a collector heartbeat reached the writer.
    pub(crate) fn record_heartbeat_received(&mut self, now: Instant) {
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.received_at = now;
        }
    }

    /// Records that a heartbeat was stored, and whether the database reported that all hosts are silent.
    pub fn record_heartbeat_stored(&mut self, silence: Option<TotalSilence>, now: Instant) {
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.stored_at = now;
            heartbeat.total_silence = silence;
        }
    }

    /// Records why a heartbeat could not be stored.
    pub(crate) fn record_heartbeat_error(&mut self, why: String) {
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.last_error = why;
        }
    }

    /// Returns one message for each reason that the collector is not ready.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let mut troubles = Vec::new();
        if self.has_no_transport {
            troubles.push(NOTHING_RECEIVED.to_owned());
        }
        // A write that fails or hangs also stops the heartbeat, so only the first of these causes is reported.
        if let Some(WriteFailure { since, why }) = &self.write_failure {
            troubles.extend(write_trouble(why, *since, WRITE_FAILURE_GRACE, now));
        } else if let Some(since) = self.pending_since {
            let why = "the database is not responding";
            troubles.extend(write_trouble(why, since, PENDING_WRITE_GRACE, now));
        } else if let Some(heartbeat) = &self.heartbeat {
            troubles.extend(heartbeat.trouble(now));
        }
        troubles
    }
}

impl HeartbeatStatus {
    /// Returns a message if no heartbeat was stored recently, or if no readings arrive from any host.
    fn trouble(&self, now: Instant) -> Option<String> {
        let missing_for = now.saturating_duration_since(self.stored_at);
        if missing_for >= HEARTBEAT_GRACE {
            // If heartbeats still reach the writer, storing them fails. Otherwise they are lost on the way.
            let is_received = now.saturating_duration_since(self.received_at) < HEARTBEAT_GRACE;
            let why = if is_received {
                self.last_error.as_str()
            } else {
                "datagrams sent to the collector's own UDP socket do not arrive"
            };
            let lasted = missing_for.as_secs();
            return Some(format!("collector heartbeat missing for {lasted} s: {why}"));
        }
        let TotalSilence { since, hosts } = self.total_silence?;
        let lasted = now.saturating_duration_since(since).as_secs();
        Some(format!(
            "no readings from any of {hosts} hosts for {lasted} s: check this machine's network, clock and telemetry_secret"
        ))
    }
}

/// Describes a problem with database writes, once it has lasted for `grace`.
fn write_trouble(why: &str, since: Instant, grace: Duration, now: Instant) -> Option<String> {
    let lasted = now.saturating_duration_since(since);
    if lasted < grace {
        return None;
    }
    let seconds = lasted.as_secs();
    Some(format!("database writes failing for {seconds} s: {why}"))
}

#[cfg(test)]
mod tests {
    use ha_support::clock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn missing_heartbeat_is_reported_with_its_cause() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        assert!(
            readiness.troubles(start + SECOND * 99).is_empty(),
            "no heartbeat is expected yet"
        );
        readiness.expect_heartbeats(start);
        assert!(readiness.troubles(start + SECOND * 4).is_empty());
        let messages = readiness.troubles(start + SECOND * 5);
        assert!(
            messages[0]
                .ends_with("5 s: datagrams sent to the collector's own UDP socket do not arrive"),
            "{messages:?}"
        );
        readiness.record_heartbeat_received(start + SECOND * 6);
        readiness.record_heartbeat_error("replaced".to_owned());
        let messages = readiness.troubles(start + SECOND * 7);
        assert_eq!(messages, ["collector heartbeat missing for 7 s: replaced"]);
        // A write failure also stops heartbeats, but is reported only once.
        readiness.record_write_failure("disk full".to_owned(), start);
        assert_eq!(readiness.troubles(start + SECOND * 7).len(), 1);
        readiness.record_write_success();
        let silence = TotalSilence {
            since: start,
            hosts: 3,
        };
        readiness.record_heartbeat_stored(Some(silence), start + SECOND * 8);
        let messages = readiness.troubles(start + SECOND * 9);
        assert!(
            messages[0].starts_with("no readings from any of 3 hosts for 9 s"),
            "{messages:?}"
        );
        readiness.record_heartbeat_stored(None, start + SECOND * 9);
        assert!(readiness.troubles(start + SECOND * 9).is_empty());
    }

    #[test]
    fn write_failures_report_the_first_error_until_a_write_succeeds() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.record_write_failure("database is locked".to_owned(), start);
        assert!(readiness.troubles(start).is_empty());
        readiness.record_write_failure("another".to_owned(), start + SECOND);
        assert_eq!(
            readiness.troubles(start + SECOND * 2),
            ["database writes failing for 2 s: database is locked"]
        );
        readiness.record_write_success();
        assert!(readiness.troubles(start + SECOND * 2).is_empty());
    }

    #[test]
    fn hung_write_fails_readiness_after_5_s_and_liveness_after_300_s() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.record_write_start(start);
        assert!(readiness.troubles(start + SECOND * 4).is_empty());
        assert_eq!(
            readiness.troubles(start + SECOND * 5),
            ["database writes failing for 5 s: the database is not responding"]
        );
        assert_eq!(readiness.stuck(start + SECOND * 299), None);
        let stuck = readiness.stuck(start + SECOND * 300);
        assert_eq!(
            stuck.as_deref(),
            Some("the database has not answered for 300 s")
        );
        // A write that returns an error never causes a liveness failure, because a restart would not help.
        readiness.record_write_end();
        readiness.record_write_failure("database is locked".to_owned(), start);
        assert_eq!(readiness.stuck(start + SECOND * 900), None);
        assert_eq!(readiness.troubles(start + SECOND * 900).len(), 1);
    }

    #[test]
    fn collector_without_a_transport_is_not_ready() {
        let mut readiness = Readiness::default();
        readiness.record_no_transport();
        assert_eq!(readiness.troubles(clock::now()), [NOTHING_RECEIVED]);
    }
}
