//! Decodes and authenticates datagrams, checks their timestamps, and queues the accepted messages for storage.
//!
//! There are two paths. A frame that repeats an earlier accepted one is authenticated, but queued without decoding its
//! readings. Every other datagram is decoded in full. One in Ceilometer's format may then turn out to be a repeat too.
//!
//! Each accepted reading is backdated to the time at which it would have arrived without any delay in transit, so that
//! a delayed reading does not make its host look recently alive.

use std::sync::Arc;
use std::time::Instant;

use ha_model::{Identity, Received, Shared, Standing, UtcTime};
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_wire::{Frame, FrameContent, Measurement, Refusal, RepeatedFrame, Verifier, Via};

use super::socket::DatagramInfo;
use super::{DATAGRAMS, TRANSPORT};
use crate::receiver::delay::{Delays, LiveReading};
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::{Inlet, Lost};
use crate::receiver::known_frames::{KnownFrames, ReadingRole, Repeat};
use crate::receiver::verdicts::Verdicts;

/// Verifies the datagrams of one socket.
pub(super) struct DatagramVerifier<'a> {
    /// The latest verifier, which is replaced when the configuration changes.
    configured: &'a Shared<Verifier>,
    /// The verifier that was last taken from `configured`.
    verifier: Arc<Verifier>,
    /// Counts the replacements of `verifier`. A known frame that an earlier generation checked is checked again.
    verifier_generation: u64,
    inlet: &'a Inlet,
    health: &'a ReceiverHealth,
    verdicts: Verdicts,
    datagrams: prometheus::Counter,
    /// The senders' clock offsets, from which the transit delay of each reading is estimated.
    delays: Delays,
    known_frames: KnownFrames,
}

/// The current time on both clocks.
#[derive(Clone, Copy)]
struct Now {
    wall: UtcTime,
    monotonic: Instant,
}

impl Now {
    /// Reads the wall clock before the monotonic clock. If the thread stalls between the two reads, a reading then
    /// seems to have arrived more slowly, which is harmless. In the other order it would seem faster than it was, and
    /// the sender's clock offset, which follows the fastest delivery, would be wrong.
    fn read() -> Self {
        let wall = clock::utc();
        let monotonic = clock::now();
        Now { wall, monotonic }
    }
}

impl<'a> DatagramVerifier<'a> {
    pub(super) fn new(
        configured: &'a Shared<Verifier>,
        inlet: &'a Inlet,
        health: &'a ReceiverHealth,
    ) -> Self {
        DatagramVerifier {
            configured,
            verifier: configured.get(),
            verifier_generation: 0,
            inlet,
            health,
            verdicts: Verdicts::for_transport(TRANSPORT),
            datagrams: DATAGRAMS.one(&[TRANSPORT]),
            delays: Delays::default(),
            known_frames: KnownFrames::default(),
        }
    }

    /// Verifies and decodes one datagram, then queues its messages or counts their refusals. Never blocks.
    pub(super) fn verify(&mut self, datagram: &[u8], arrived: &DatagramInfo) {
        if self.try_queue_repeat(datagram, arrived) {
            return;
        }
        if arrived.is_heartbeat {
            self.queue_heartbeat(datagram, arrived);
            return;
        }
        self.count_datagram(datagram);
        let (accepted, is_whole) = self.decode_and_accept(datagram, arrived);
        // Only a datagram whose readings were all accepted as live can be kept as a whole.
        let kind = match Frame::open(datagram) {
            _ if !is_whole || !accepted.iter().all(is_live) => None,
            Ok(frame) => Some(self.known_frames.kind_of(&frame, arrived.to)),
            Err(_) => self
                .known_frames
                .kind_of_messages(&accepted, Some(arrived.to)),
        };
        let now = clock::now();
        if let Some(kind) = kind {
            if let Some(repeat) =
                self.known_frames
                    .decoded_as_repeat(kind, &accepted, datagram.len(), now)
            {
                self.queue_repeat(repeat, arrived);
                return;
            }
            self.known_frames
                .remember(kind, &accepted, self.verifier_generation, now);
        }
        self.flush_earlier_frames(&accepted, arrived, now);
        self.queue_messages(accepted, arrived);
    }

    /// Verifies and queues the datagram if it repeats an accepted frame. Returns false for any other datagram.
    pub(super) fn try_queue_repeat(&mut self, datagram: &[u8], arrived: &DatagramInfo) -> bool {
        self.refresh_verifier();
        let Some(repeat) = self.accept_as_repeat(datagram, arrived) else {
            return false;
        };
        self.count_datagram(datagram);
        self.verdicts
            .count_accepted(repeat.frame.measurements.len());
        self.queue_repeat(repeat, arrived);
        true
    }

    fn queue_repeat(&self, repeat: Repeat, arrived: &DatagramInfo) {
        let Repeat { frame, is_urgent } = repeat;
        let from = arrived.source_ip();
        // A frame for which the repeat queue has no room is decoded, and goes to the ordinary queue.
        for without_room in self.inlet.push_repeat(frame, from, is_urgent, clock::now()) {
            self.queue_messages(without_room.readings(), arrived);
        }
    }

    /// Switches to the latest verifier, if the configuration has changed.
    fn refresh_verifier(&mut self) {
        let verifier = self.configured.get();
        if !Arc::ptr_eq(&verifier, &self.verifier) {
            self.verifier = verifier;
            self.verifier_generation += 1;
        }
    }

    /// Queues a heartbeat that the collector has sent to itself. It is neither counted nor stored as a reading.
    fn queue_heartbeat(&self, datagram: &[u8], arrived: &DatagramInfo) {
        let (messages, _) = ha_wire::receive(datagram, &self.verifier, Via::Udp(arrived.to));
        for message in &messages {
            if let Some(heartbeat) = &message.identity {
                self.inlet.push_heartbeat(heartbeat.seq);
            }
        }
    }

    fn count_datagram(&self, datagram: &[u8]) {
        self.datagrams.inc();
        self.verdicts.count_bytes(datagram.len());
    }

    /// Queues accepted messages for the writer, and records those that were dropped for lack of space.
    fn queue_messages(&self, messages: Vec<Received>, arrived: &DatagramInfo) {
        let now = clock::now();
        let lost = self.inlet.push(messages, arrived.source_ip(), now);
        if lost != Lost::default() {
            self.health.record_queue_full(lost.states, now);
            lost.record(now);
        }
    }

    /// Accepts a datagram if it repeats a previously accepted frame. Returns `None` for all other datagrams, including
    /// those that must be refused. [`Self::decode_and_accept`] handles these.
    fn accept_as_repeat(&mut self, datagram: &[u8], arrived: &DatagramInfo) -> Option<Repeat> {
        // The datagram must be a well-formed, authentic frame that repeats a known one.
        let frame = Frame::open(datagram).ok()?;
        let kind = self.known_frames.kind_of(&frame, arrived.to);
        let measurements = frame.measurements().ok()?;
        let known = self.known_frames.find_repeated(kind, &measurements)?;
        let proof = frame.authenticate(&self.verifier).ok()?;

        // A reload may have changed what the sender may report, so check the whole frame once more.
        if known.verifier_generation != self.verifier_generation {
            let (_, refusals) = frame.receive(&self.verifier, Via::Udp(arrived.to));
            if !refusals.is_empty() {
                return None;
            }
            known.verifier_generation = self.verifier_generation;
        }

        // A repeat stays undecoded, so there is no way to mark some of its readings as not live.
        let now = Now::read();
        let received_at = arrived.kernel_time.unwrap_or(now.wall);
        let are_all_live = measurements.iter().all(|measurement| {
            self.verifier
                .is_live(frame.epoch, measurement.observed_at, received_at)
        });
        if !are_all_live {
            return None;
        }

        // The frame is accepted.
        let first = measurements.first()?;
        let mut identity = Identity {
            reporter: frame.reporter.to_owned(),
            epoch: frame.epoch,
            seq: first.seq,
        };
        known.record_repeat(first, now.monotonic);
        let is_urgent = known.is_urgent(now.monotonic);
        self.health.record_valid_timestamp(&identity, now.monotonic);
        let dated = backdate_measurements(
            &mut self.delays,
            &mut identity,
            measurements,
            &known.roles,
            arrived,
            now,
        );
        let frame = RepeatedFrame {
            content: FrameContent::Compact(datagram.into()),
            reporter: identity.reporter,
            epoch: frame.epoch,
            path: frame.path.to_owned(),
            proof,
            layout: kind.layout,
            poll_part: known.poll_part,
            measurements: dated,
        };
        Some(Repeat { frame, is_urgent })
    }

    /// Decodes and verifies a whole datagram, and records the outcome. Returns the accepted messages, backdated, and
    /// whether none was refused.
    fn decode_and_accept(
        &mut self,
        datagram: &[u8],
        arrived: &DatagramInfo,
    ) -> (Vec<Received>, bool) {
        let (messages, mut refusals) =
            ha_wire::receive(datagram, &self.verifier, Via::Udp(arrived.to));
        let now = Now::read();
        let mut accepted = Vec::with_capacity(messages.len());
        for mut message in messages {
            match self.check_timestamp_and_backdate(&mut message, arrived, now) {
                Ok(()) => accepted.push(message),
                Err(refusal) => refusals.push(refusal),
            }
        }

        let now = now.monotonic;
        if accepted.is_empty()
            && let Some(refusal) = refusals.first()
        {
            self.record_refused_host(datagram, *refusal, now);
        }
        self.verdicts.count_accepted(accepted.len());
        let is_whole = refusals.is_empty();
        self.record_refusals(refusals, arrived, now);
        (accepted, is_whole)
    }

    /// Checks a message's epoch and timestamp, records any clock skew, and backdates the message unless it is refused.
    fn check_timestamp_and_backdate(
        &mut self,
        message: &mut Received,
        arrived: &DatagramInfo,
        now: Now,
    ) -> Result<(), Refusal> {
        let received_at = arrived.kernel_time.unwrap_or(now.wall);
        // `judge` marks a skewed message as not live. The skew is recorded even if the message is refused.
        let checked = self.verifier.judge(message, received_at);
        self.health.record_timestamp_check(message, now.monotonic);
        checked?;
        message.arrived_at = arrived.kernel_time;
        self.delays.backdate(message, now.monotonic, now.wall);
        Ok(())
    }

    /// Queues the host's earlier frames as urgent, because they must be stored before the readings of a decoded frame.
    fn flush_earlier_frames(&self, readings: &[Received], arrived: &DatagramInfo, now: Instant) {
        let Some(identity) = readings.first().and_then(|first| first.identity.as_ref()) else {
            return;
        };
        let from = arrived.source_ip();
        for without_room in self.inlet.release_earlier_frames(readings, from, now) {
            self.queue_messages(without_room.readings(), arrived);
        }
        self.inlet.mark_urgent(&identity.reporter, now);
    }

    /// Records the host that a wholly refused datagram names, so that the host is not mistaken for a silent one.
    fn record_refused_host(&self, datagram: &[u8], refusal: Refusal, now: Instant) {
        if let Ok(frame) = Frame::open(datagram) {
            self.health
                .record_refused_host(frame.reporter, refusal, now);
        } else if let Some(Ok(first)) = ha_wire::msgpack::messages(datagram).first() {
            self.health.record_refused_message(first, refusal, now);
        }
    }

    /// Logs and counts refusals.
    fn record_refusals(&self, refusals: Vec<Refusal>, arrived: &DatagramInfo, now: Instant) {
        for refusal in refusals {
            self.verdicts.count_refused(refusal, 1);
            // Any sender can cause refusals, so the log is rate-limited. `kept_back` counts the suppressed lines.
            if let Some(kept_back) = now_and_then(refusal.as_str(), "", now) {
                let from = arrived.from.map(|from| from.to_string());
                let from = from.unwrap_or_else(|| "an unknown address".to_owned());
                tracing::warn!(
                    reason = refusal.as_str(),
                    from,
                    kept_back,
                    "message refused: {refusal}"
                );
            }
        }
    }
}

fn is_live(message: &Received) -> bool {
    message.evidence.standing == Standing::Live
}

/// Pairs each measurement of a repeat with the time at which it would have arrived without any transit delay.
/// `identity` names the frame's sender; its sequence number is overwritten.
fn backdate_measurements(
    delays: &mut Delays,
    identity: &mut Identity,
    measurements: Vec<Measurement>,
    roles: &[ReadingRole],
    arrived: &DatagramInfo,
    now: Now,
) -> Vec<(Measurement, UtcTime)> {
    let mut dated: Vec<(Measurement, UtcTime)> = Vec::with_capacity(measurements.len());
    for (measurement, role) in measurements.into_iter().zip(roles) {
        // Readings with the same timestamp have the same delay, so the previous result is reused. A clock source must
        // still be passed on, because it updates the sender's clock offset.
        if let Some(&(previous, arrived_at)) = dated.last()
            && previous.observed_at == measurement.observed_at
            && role.clock_source.is_none()
        {
            dated.push((measurement, arrived_at));
            continue;
        }
        identity.seq = measurement.seq;
        let reading = LiveReading {
            identity,
            observed_at: measurement.observed_at,
            clock_source: role.clock_source,
        };
        let arrived_at =
            delays.learn_and_backdate(Some(reading), arrived.kernel_time, now.monotonic, now.wall);
        dated.push((measurement, arrived_at));
    }
    dated
}
