//! Sends and records the collector's heartbeat, which tells a silent host from a failed collector.
//!
//! Every 0.75 s a signed reading passes through the collector's own socket and queue. When it reaches the
//! writer, all earlier messages are stored. A new connection then checks which hosts were seen, and
//! `ha_collector` records until when the collector was receiving.
//!
//! ```text
//! send ──► own socket ──► queue ──► writer ──► new connection ──► ha_collector
//! ```

use std::error::Error;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::health::CollectorHealth;
use crate::clock;
use crate::config::Settings;
use crate::log::{Chain, now_and_then};
use crate::model::{Identity, Metadata, Meter, MeterType, Reading, Sample, Secret, Shared, Volume};
use crate::program::{Configuration, Stop, secret};
use crate::receiver::intake::Inlet;
use crate::receiver::verdicts::refused_so_far;
use crate::storage::{CollectorHeartbeat, Database, Listened, ListeningCollector};
use crate::wire::keys::{HostKey, KeyRing};
use crate::wire::{self, Signing};

/// How often one is sent. Each also releases the waiting frames of unchanged hosts, so this sets how often those are
/// written, and how late at most.
const EVERY: Duration = Duration::from_millis(750);

/// The number of the key that they are proven by where hosts have keys: one that nobody issues.
const KEY: u32 = u32::MAX;

/// What they measure: microseconds since the start. Nothing of it is stored.
const METER: Meter = Meter::new("collector.sign_of_life", MeterType::Cumulative, "us");

/// Who they are from, and which of them are through.
#[derive(Clone)]
pub(super) struct Heartbeat {
    /// Made at each start, and known to this process alone.
    key: HostKey,
    /// They are numbered by the microseconds since then.
    began: Instant,
    through: Arc<watch::Sender<u64>>,
}

/// How they are sent.
pub(super) enum HeartbeatTransport {
    /// To the collector's socket, by this one.
    Socket(UdpSocket),
    /// Into the queue, where there is no socket.
    Queue(Inlet),
}

impl Heartbeat {
    /// Those of a collector on this machine.
    pub(super) fn of(host: &str) -> io::Result<Self> {
        // No host has an `@` in its name.
        let observer = format!("collector@{host}");
        Ok(Heartbeat {
            key: HostKey::new(&observer, KEY, secret::random()?),
            began: clock::now(),
            through: Arc::new(watch::Sender::new(0)),
        })
    }

    /// How they are signed. Who believes hosts by their keys believes the collector by its own.
    pub(super) fn signing(&self, configuration: &Configuration, secret: &Secret) -> Signing {
        let signing = Signing::new(&configuration.settings.sample_source, secret.clone());
        signing.proving(asks_for_keys(configuration).then(|| self.key.clone()))
    }

    /// The keys that the collector believes.
    pub(super) fn ring(&self, configuration: &Configuration) -> KeyRing {
        let mut ring = configuration.keys.ring.clone();
        if asks_for_keys(configuration) {
            ring.add(&self.key);
        }
        ring
    }

    /// One is through: what arrived before it is stored.
    pub(super) fn are_through(&self, sign: Option<u64>) {
        if let Some(sign) = sign {
            self.through.send_replace(sign);
        }
    }

    /// Sends them regularly, as long as nobody aborts it.
    pub(super) async fn send(
        self,
        transport: HeartbeatTransport,
        signing: Shared<Signing>,
        health: Arc<CollectorHealth>,
    ) {
        health.readiness().expect_signs(clock::now());
        let mut ticks = tokio::time::interval(EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let now = clock::now();
            let number = now.saturating_duration_since(self.began).as_micros();
            let number = u64::try_from(number).unwrap_or(u64::MAX);
            match &transport {
                HeartbeatTransport::Socket(socket) => {
                    if let Err(error) = self.send_by(socket, number, &signing.get()) {
                        tell(
                            "failed to send the collector heartbeat to its own UDP socket",
                            &error,
                            now,
                        );
                    }
                }
                // Who hears by a broker alone hears nobody while there is none.
                HeartbeatTransport::Queue(inlet) if health.receivers.consumes_all() => {
                    inlet.sign(number);
                }
                HeartbeatTransport::Queue(_) => {}
            }
        }
    }

    fn send_by(&self, socket: &UdpSocket, number: u64, signing: &Signing) -> io::Result<()> {
        let observer = self.key.host();
        let volume = Volume::Int(i64::try_from(number).unwrap_or(i64::MAX));
        let sign = Reading {
            identity: Identity {
                observer: observer.to_owned(),
                epoch: 1,
                seq: number,
            },
            message_id: number.to_string(),
            sample: Sample::new(METER, volume, observer, clock::utc(), Metadata::new()),
        };
        let path = format!("udp://{}", socket.peer_addr()?);
        socket.send(&wire::encode(&sign, &path, signing)).map(drop)
    }

    /// Has proven what each sign proves that is through, until it is time to stop.
    pub(super) async fn prove(
        self,
        mut listener: ListeningCollector,
        database: Arc<Database>,
        health: Arc<CollectorHealth>,
        stop: Stop,
    ) {
        let mut through = self.through.subscribe();
        // Nobody was listened to before.
        let mut sign = CollectorHeartbeat {
            age: Duration::ZERO,
            lost: Some(Duration::ZERO),
            clocks_off: Vec::new(),
            refused: refused_so_far(),
        };
        while !stop.is_set() {
            match database.prove_listening(&mut listener, sign).await {
                Ok(listened) => {
                    let now = clock::now();
                    let deaf = listened.deaf_for;
                    let deaf = deaf.map(|lasted| now.checked_sub(lasted).unwrap_or(now));
                    let deaf = deaf.map(|since| (since, listened.hosts));
                    health.readiness().proven(Ok(deaf), now);
                    log(&listened, now);
                }
                Err(error) => {
                    let (why, now) = (Chain(&error).to_string(), clock::now());
                    health.readiness().proven(Err(why), now);
                    tell("failed to store the collector heartbeat", &error, now);
                }
            }
            if through.changed().await.is_err() {
                return;
            }
            let sent = self.began + Duration::from_micros(*through.borrow_and_update());
            let now = clock::now();
            health.readiness().sign_came_back(now);
            listener.refused_hosts = health.receivers.refused_hosts(now);
            sign = CollectorHeartbeat {
                age: now.saturating_duration_since(sent),
                lost: health.lost_ago(now),
                clocks_off: health.receivers.clocks_off(now),
                refused: refused_so_far(),
            };
        }
    }
}

/// One was not sent or not stored; another one comes.
fn tell(what: &'static str, error: &dyn Error, now: Instant) {
    if let Some(kept_back) = now_and_then(what, "", now) {
        tracing::warn!(kept_back, "{what}: {}", Chain(error));
    }
}

/// What is wrong although it was stored and read back.
fn log(listened: &Listened, now: Instant) {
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
    if listened.is_double && now_and_then("double_name", "", now).is_some() {
        tracing::error!(
            "another collector on this database has the same name, so silent hosts cannot be detected: give each a unique \
             [DEFAULT] host and restart both"
        );
    }
}

fn asks_for_keys(configuration: &Configuration) -> bool {
    !configuration.keys.ring.is_empty() || configuration.settings.collector.trust.require_proof
}

/// By which name the database knows a collector: two on one machine listen at ports of their own.
pub(super) fn name(settings: &Settings) -> String {
    match settings.collector.udp_address {
        Some(_) => format!("{}:{}", settings.host, settings.collector.udp_port),
        None => settings.host.clone(),
    }
}
