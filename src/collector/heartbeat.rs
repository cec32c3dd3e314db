//! Sends and records the collector's heartbeat, which distinguishes a silent host from a failed collector.
//!
//! ```text
//! run_sender ──► own socket ──► write queue ──► writer ──► run_recorder ──► table ha_collector
//! ```
//!
//! Every 0.75 s the collector sends itself a signed reading, along the same path as the hosts' readings. The heartbeat
//! is *completed* when it reaches the writer, because all earlier messages have been stored by then. The recorder then
//! writes to the database that this collector was able to receive up to the time of the heartbeat.
//!
//! A host counts as silent only once every collector has recorded a heartbeat from after the host's timeout. To shorten
//! that wait, the recorder asks the sender for an *additional* heartbeat when a timeout is about to expire.

use std::error::Error;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_app::{Configuration, Stop, secret};
use ha_config::Settings;
use ha_db::{CollectorHeartbeat, Database, Listened, ListeningCollector, StoreError};
use ha_model::{Identity, Metadata, Meter, MeterType, Reading, Sample, Secret, Shared, Volume};
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use ha_wire::Signing;
use ha_wire::keys::{HostKey, KeyRing};
use tokio::sync::watch;
use tokio::time::Interval;

use super::health::CollectorHealth;
use super::readiness::TotalSilence;
use crate::receiver::intake::Inlet;
use crate::receiver::verdicts::refused_so_far;

/// The heartbeat interval. Each heartbeat also flushes the queued frames of hosts whose readings have not changed. This
/// interval is therefore also the write interval and the maximum delay of those frames.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(750);

/// The shortest pause before an additional heartbeat.
const PAUSE_MIN: Duration = Duration::from_millis(60);

/// The pause before an additional heartbeat is at least this multiple of the time that the last heartbeat took from
/// sending to recording. On a slow database, the next regular heartbeat then comes first.
const PAUSE_FACTOR: u32 = 3;

/// The key ID that authenticates heartbeats when host keys are in use. It is never issued to a host.
const KEY_ID: u32 = u32::MAX;

/// The heartbeat's meter: microseconds since startup. These readings are not stored.
const METER: Meter = Meter::new("collector.sign_of_life", MeterType::Cumulative, "us");

/// The heartbeat's identity, and the latest heartbeat that has reached the writer.
#[derive(Clone)]
pub(super) struct Heartbeat {
    /// The key that authenticates heartbeats. It is generated at startup and known only to this process.
    key: HostKey,
    /// When the collector started. A heartbeat's number is the microseconds from then until it is sent.
    started_at: Instant,
    /// The number of the latest heartbeat that has reached the writer.
    completed: Arc<watch::Sender<u64>>,
    /// A request from the recorder to the sender: "send an additional heartbeat after the one with this number". It is
    /// ignored if a later heartbeat has been sent since, because that one serves the same purpose.
    additional_after: Arc<watch::Sender<Option<u64>>>,
}

/// How heartbeats reach the writer.
pub(super) enum HeartbeatTransport {
    /// Through this socket, which is connected to the collector's own UDP port.
    Socket(UdpSocket),
    /// Directly through the writer's queue, if UDP is disabled.
    Queue(Inlet),
}

impl Heartbeat {
    /// Creates the heartbeat of a collector on this host.
    pub(super) fn for_host(host: &str) -> io::Result<Self> {
        // Host names never contain `@`, so this name can't collide with a host name.
        let reporter = format!("collector@{host}");
        Ok(Heartbeat {
            key: HostKey::new(&reporter, KEY_ID, secret::random()?),
            started_at: clock::now(),
            completed: Arc::new(watch::Sender::new(0)),
            additional_after: Arc::default(),
        })
    }

    /// The signing settings for heartbeats. If host keys are in use, heartbeats are authenticated with the collector's
    /// own key.
    pub(super) fn signing(&self, configuration: &Configuration, secret: &Secret) -> Signing {
        let signing = Signing::new(&configuration.settings.sample_source, secret.clone());
        let key = uses_host_keys(configuration).then(|| self.key.clone());
        signing.proving(key)
    }

    /// The host keys that the collector accepts, including its own heartbeat key if keys are in use.
    pub(super) fn key_ring(&self, configuration: &Configuration) -> KeyRing {
        let mut ring = configuration.keys.ring.clone();
        if uses_host_keys(configuration) {
            ring.add(&self.key);
        }
        ring
    }

    /// Records that a heartbeat reached the writer, so everything received before it is stored.
    pub(super) fn mark_completed(&self, heartbeat: Option<u64>) {
        if let Some(heartbeat) = heartbeat {
            self.completed.send_replace(heartbeat);
        }
    }

    /// Sends heartbeats periodically until the task is aborted.
    pub(super) async fn run_sender(
        self,
        transport: HeartbeatTransport,
        signing: Shared<Signing>,
        health: Arc<CollectorHealth>,
    ) {
        health.readiness().expect_heartbeats(clock::now());
        let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut requested = self.additional_after.subscribe();
        let mut number = 0;
        loop {
            wait_until_due(&mut ticks, &mut requested, number).await;
            let now = clock::now();
            let elapsed = now.saturating_duration_since(self.started_at).as_micros();
            number = u64::try_from(elapsed).unwrap_or(u64::MAX);
            match &transport {
                HeartbeatTransport::Socket(socket) => {
                    if let Err(error) = self.send_udp(socket, number, &signing.get()) {
                        warn_failure(
                            "failed to send the collector heartbeat to its own UDP socket",
                            &error,
                            now,
                        );
                    }
                }
                HeartbeatTransport::Queue(inlet) => {
                    // Without UDP, nothing is received while RabbitMQ is disconnected, so no heartbeat is sent then.
                    if health.receivers.consumes_all() {
                        inlet.push_heartbeat(number);
                    }
                }
            }
        }
    }

    fn send_udp(&self, socket: &UdpSocket, number: u64, signing: &Signing) -> io::Result<()> {
        let reporter = self.key.host();
        let volume = Volume::Int(i64::try_from(number).unwrap_or(i64::MAX));
        let reading = Reading {
            identity: Identity {
                reporter: reporter.to_owned(),
                epoch: 1,
                seq: number,
            },
            message_id: number.to_string(),
            sample: Sample::new(METER, volume, reporter, clock::utc(), Metadata::new()),
        };
        let path = format!("udp://{}", socket.peer_addr()?);
        socket.send(&ha_wire::encode(&reading, &path, signing))?;
        Ok(())
    }

    /// Writes a database record for each heartbeat that reaches the writer. Runs until `stop` is set.
    pub(super) async fn run_recorder(
        self,
        mut collector: ListeningCollector,
        database: Arc<Database>,
        health: Arc<CollectorHealth>,
        stop: Stop,
    ) {
        let mut completed = self.completed.subscribe();
        let mut record = startup_record();
        let mut number = 0;
        let mut sent_at = clock::now();
        while !stop.is_set() {
            let result = database.prove_listening(&mut collector, record).await;
            record_outcome(result, &health);

            // The database call sets `silence_due_in` if a host's timeout is about to expire.
            if let Some(timeout_in) = collector.silence_due_in.take() {
                let pause = pause_before_additional(timeout_in, sent_at);
                self.request_additional(pause, number, completed.clone())
                    .await;
            }

            // Wait for the next heartbeat to reach the writer, and prepare its record.
            if completed.changed().await.is_err() {
                return;
            }
            number = *completed.borrow_and_update();
            sent_at = self.started_at + Duration::from_micros(number);
            let now = clock::now();
            health.readiness().record_heartbeat_received(now);
            collector.refused_hosts = health.receivers.refused_hosts(now);
            record = heartbeat_record(sent_at, &health, now);
        }
    }

    /// Requests an additional heartbeat after `pause`, unless a regular one completes first. `last_number` is the
    /// number of the last recorded heartbeat.
    ///
    /// `completed` must be a clone of the caller's receiver, because waiting on it marks a completed heartbeat as seen.
    async fn request_additional(
        &self,
        pause: Duration,
        last_number: u64,
        mut completed: watch::Receiver<u64>,
    ) {
        let timed_out = tokio::time::timeout(pause, completed.changed())
            .await
            .is_err();
        if timed_out {
            self.additional_after.send_replace(Some(last_number));
        }
    }
}

/// The record that is written before the first heartbeat. It reports a message loss just now, because whatever hosts
/// sent before this collector started was not received.
fn startup_record() -> CollectorHeartbeat {
    CollectorHeartbeat {
        age: Duration::ZERO,
        lost: Some(Duration::ZERO),
        clocks_off: Vec::new(),
        refused: refused_so_far(),
    }
}

/// The record of a heartbeat that was sent at `sent_at`, with the receivers' current problems.
fn heartbeat_record(
    sent_at: Instant,
    health: &CollectorHealth,
    now: Instant,
) -> CollectorHeartbeat {
    CollectorHeartbeat {
        age: now.saturating_duration_since(sent_at),
        lost: health.time_since_message_loss(now),
        clocks_off: health.receivers.clocks_off(now),
        refused: refused_so_far(),
    }
}

/// How long to wait before an additional heartbeat, if a host's timeout expires in `timeout_in`. Only a heartbeat from
/// after that moment can show that the host is silent.
fn pause_before_additional(timeout_in: Duration, last_sent_at: Instant) -> Duration {
    let last_took = clock::now().saturating_duration_since(last_sent_at);
    timeout_in.max(PAUSE_MIN).max(last_took * PAUSE_FACTOR)
}

/// Waits until the next heartbeat is due. `latest` is the number of the last heartbeat sent. The next is due after the
/// regular interval, or as soon as `latest` has been stored and an additional heartbeat is requested.
///
/// An additional heartbeat restarts the interval, so that a regular one does not follow immediately. The stored times
/// of two heartbeats that close together could be reversed, and the database would take that for an interruption in the
/// collector's listening.
async fn wait_until_due(
    ticks: &mut Interval,
    requested: &mut watch::Receiver<Option<u64>>,
    latest: u64,
) {
    tokio::select! {
        _ = ticks.tick() => {}
        _ = requested.wait_for(|after| *after == Some(latest)) => ticks.reset(),
    }
}

/// Updates the readiness with the result of storing a heartbeat, and logs any problem.
fn record_outcome(result: Result<Listened, StoreError>, health: &CollectorHealth) {
    let now = clock::now();
    match result {
        Ok(listened) => {
            // `deaf_for` is the time since any host last reported. It is set only if all hosts are silent.
            let total_silence = listened.deaf_for.map(|lasted| TotalSilence {
                since: now.checked_sub(lasted).unwrap_or(now),
                hosts: listened.hosts,
            });
            health
                .readiness()
                .record_heartbeat_stored(total_silence, now);
            log_problems(&listened, now);
        }
        Err(error) => {
            let why = Chain(&error).to_string();
            health.readiness().record_heartbeat_error(why);
            warn_failure("failed to store the collector heartbeat", &error, now);
        }
    }
}

/// Logs a rate-limited warning that a heartbeat was not sent or stored. The next heartbeat acts as the retry.
fn warn_failure(what: &'static str, error: &dyn Error, now: Instant) {
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then(what, "", now) {
        tracing::warn!(kept_back, "{what}: {}", Chain(error));
    }
}

/// Logs problems found while storing the heartbeat: no readings from any host, or a duplicate collector name.
fn log_problems(listened: &Listened, now: Instant) {
    let hosts = listened.hosts;
    if listened.deaf_for.is_some()
        && let Some(kept_back) = now_and_then("deaf", "", now)
    {
        tracing::error!(
            hosts,
            kept_back,
            "no readings from any host, so all hosts are reported as unknown; check this collector's network, clock and telemetry_secret"
        );
    }
    let has_duplicate_name = listened.is_double;
    if has_duplicate_name && now_and_then("double_name", "", now).is_some() {
        tracing::error!(
            "another collector on this database has the same name, so silent hosts cannot be detected: give each a unique \
             [DEFAULT] host and restart both"
        );
    }
}

fn uses_host_keys(configuration: &Configuration) -> bool {
    !configuration.keys.ring.is_empty() || configuration.settings.collector.trust.require_proof
}

/// The collector's name in the database. It includes the UDP port, which distinguishes collectors on one host.
pub(super) fn name(settings: &Settings) -> String {
    match settings.collector.udp_address {
        Some(_) => format!("{}:{}", settings.host, settings.collector.udp_port),
        None => settings.host.clone(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{interval, timeout};

    use super::*;

    #[tokio::test]
    async fn an_additional_heartbeat_waits_until_the_latest_is_stored() {
        let mut ticks = interval(Duration::from_secs(3600));
        ticks.tick().await;
        let (_sender, mut requested) = watch::channel(Some(1));
        for (latest, is_due) in [(2, false), (1, true)] {
            let wait = wait_until_due(&mut ticks, &mut requested, latest);
            assert_eq!(timeout(Duration::ZERO, wait).await.is_ok(), is_due);
        }
    }
}
