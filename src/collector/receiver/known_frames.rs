//! Remembers accepted frames, so that later frames with the same states can be recognised without decoding them.
//!
//! A datagram in Ceilometer's format, or a reading from RabbitMQ, is treated as a frame once it has been decoded.
//!
//! A frame's *layout* is everything except the measurements and the delivery path: which meters, resources and metadata
//! it reports. Some meters report a state, such as whether storage is reachable, while others, such as a round-trip
//! time, vary all the time. A frame *repeats* the previous frame of its kind if it is newer and all of its states have
//! the same values.
//!
//! A repeat normally waits to be stored together with others. It is *urgent*, and is stored without that wait, shortly
//! after a change of state or a missed frame.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use foldhash::quality::RandomState;
use ha_model::{
    INTERVAL, INTERVAL_SECONDS_MAX, Proof, Received, UtcTime, believed_for, declared_interval,
    meters,
};
use ha_wire::{Frame, FrameContent, Measurement, PollPart, RepeatedFrame, entry};

use crate::receiver::delay::ClockSource;

/// How long a host's frames remain urgent after a state change or a gap between frames. This covers the three polls
/// that confirm a storage loss.
const URGENT_FOR: Duration = Duration::from_secs(3);

/// Two frames count as having a gap if they arrive more than this many polling intervals apart. After a lost frame the
/// stored state is close to expiring, so the next frame must be stored without delay.
const INTERVALS_APART_MAX: f64 = 1.5;

/// Maximum number of frame kinds remembered, at about 150 bytes each. A host sends up to ten kinds on each path. Frames
/// of additional kinds are decoded in full.
const KINDS_MAX: usize = 262_144;

/// The minimum time for which a frame kind is remembered after it stops arriving.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// It is also remembered for this many times its longest regular gap, since a bad link loses several frames in a row.
const KEPT_FOR_GAPS: u32 = 6;

/// Identifies a kind of frame: all frames with the same layout, publisher path and destination address.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameKind {
    /// A hash of the frame's layout.
    pub(super) layout: u64,
    /// A hash of the layout, the publisher path and the destination address, under which the kind is remembered.
    key: u64,
}

/// The properties of a reading that are needed to process a repeat without decoding it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadingRole {
    /// Whether the reading reports a state. A frame is a repeat only if the volumes of such readings are unchanged.
    is_state: bool,
    /// Set if the reading is used to estimate the sender's clock offset.
    pub(super) clock_source: Option<ClockSource>,
}

/// The last accepted frame of a kind.
#[derive(Debug)]
pub(super) struct KnownFrame {
    /// The role of each of the frame's readings, in the frame's order.
    pub(super) roles: Box<[ReadingRole]>,
    pub(super) poll_part: PollPart,
    /// A hash of the volumes of those readings that report a state.
    states_hash: u64,
    /// The sequence number of the frame's first reading.
    first_seq: u64,
    /// The timestamp of the frame's first reading.
    observed_at: UtcTime,
    /// The generation of the verifier that last checked this kind of frame in full. Each reload starts a new
    /// generation, and may change the sender's permissions.
    pub(super) verifier_generation: u64,
    /// The longest time between two frames that does not count as a gap.
    gap_max: Duration,
    /// How long the frame's readings are valid.
    valid_for_seconds: f64,
    /// When the last frame of this kind was processed.
    last_seen_at: Instant,
    /// Since when frames of this kind have arrived unchanged and without a gap. Repeats are urgent until
    /// [`URGENT_FOR`] has passed since then.
    stable_since: Instant,
}

/// An accepted repeat.
pub(super) struct Repeat {
    pub(super) frame: RepeatedFrame,
    /// Whether the frame must be stored without waiting for others.
    pub(super) is_urgent: bool,
}

/// The last accepted frame of each kind.
#[derive(Debug, Default)]
pub(super) struct KnownFrames {
    hasher: RandomState,
    kinds: HashMap<u64, KnownFrame>,
    /// When the kinds that have stopped arriving were last removed.
    swept_at: Option<Instant>,
}

impl KnownFrames {
    pub(super) fn kind_of(&self, frame: &Frame<'_>, to: SocketAddr) -> FrameKind {
        let layout = frame.layout_id(&self.hasher);
        let key = self.hasher.hash_one((layout, frame.path, to));
        FrameKind { layout, key }
    }

    /// The kind of a frame that consists of these decoded readings. None unless they are from one run of one agent, and
    /// agree in their key and path. `to` is the address of a datagram.
    pub(super) fn kind_of_messages(
        &self,
        readings: &[Received],
        to: Option<SocketAddr>,
    ) -> Option<FrameKind> {
        let first = readings.first()?;
        let sender = sender_of(first)?;
        let mut hasher = self.hasher.build_hasher();
        let (reporter, epoch, proof, path) = sender;
        (reporter, epoch, proof).hash(&mut hasher);
        for reading in readings {
            if sender_of(reading)? != sender {
                return None;
            }
            let owner = (&reading.source, &reading.user_id, &reading.project_id);
            (
                &reading.meter,
                &reading.resource_id,
                owner,
                &reading.metadata,
            )
                .hash(&mut hasher);
        }
        let layout = hasher.finish();
        let key = self.hasher.hash_one((layout, path, to));
        Some(FrameKind { layout, key })
    }

    /// Returns decoded readings as a repeat, if they are one. They must all be live, and took `bytes` on the wire.
    pub(super) fn decoded_as_repeat(
        &mut self,
        kind: FrameKind,
        readings: &[Received],
        bytes: usize,
        now: Instant,
    ) -> Option<Repeat> {
        let dated: Vec<(Measurement, UtcTime)> = readings
            .iter()
            .map(dated_measurement)
            .collect::<Option<_>>()?;
        let measurements: Vec<Measurement> =
            dated.iter().map(|(measurement, _)| *measurement).collect();
        let (reporter, epoch, proof, path) = sender_of(readings.first()?)?;
        let known = self.find_repeated(kind, &measurements)?;
        known.record_repeat(measurements.first()?, now);
        let frame = RepeatedFrame {
            content: FrameContent::Decoded {
                readings: readings.into(),
                bytes,
            },
            reporter: reporter.to_owned(),
            epoch,
            path: path.to_owned(),
            proof,
            layout: kind.layout,
            poll_part: known.poll_part,
            measurements: dated,
        };
        Some(Repeat {
            frame,
            is_urgent: known.is_urgent(now),
        })
    }

    /// Remembers a frame whose readings were all accepted, so that its repeats can be recognised.
    pub(super) fn remember(
        &mut self,
        kind: FrameKind,
        readings: &[Received],
        verifier_generation: u64,
        now: Instant,
    ) {
        self.forget_stale_kinds(now);

        let Some(identity) = readings.first().and_then(|first| first.identity.as_ref()) else {
            return;
        };
        let may_remember = match self.kinds.get(&kind.key) {
            // A late or replayed frame must not replace a newer one.
            Some(known) => identity.seq > known.first_seq,
            None => self.kinds.len() < KINDS_MAX,
        };
        if may_remember
            && let Some(known) =
                KnownFrame::summarize(readings, &self.hasher, verifier_generation, now)
        {
            self.kinds.insert(kind.key, known);
        }
    }

    /// Returns the known frame of this kind if the measurements repeat it, which means that they are newer and report
    /// the same states.
    ///
    /// A frame is not a repeat if the previous frame's readings had expired by the time it was produced, because its
    /// states must then be rewritten. That is expensive, so it must not get the priority of a repeat under overload.
    /// The parts of an instance poll are exempt, because one that is stored alone makes its host's list incomplete.
    pub(super) fn find_repeated(
        &mut self,
        kind: FrameKind,
        measurements: &[Measurement],
    ) -> Option<&mut KnownFrame> {
        let known = self.kinds.get_mut(&kind.key)?;
        let first = measurements.first()?;
        let is_newer = first.seq > known.first_seq;
        let seconds_apart = first.observed_at.seconds_since(known.observed_at);
        let is_part_of_poll = matches!(known.poll_part, PollPart::States | PollPart::End);
        let is_previous_valid = seconds_apart <= known.valid_for_seconds || is_part_of_poll;
        let has_same_length = measurements.len() == known.roles.len();
        let may_be_repeat = is_newer && is_previous_valid && has_same_length;
        if !may_be_repeat {
            return None;
        }
        let volumes = measurements.iter().map(|measurement| measurement.volume);
        let has_same_states = hash_states(&self.hasher, &known.roles, volumes) == known.states_hash;
        has_same_states.then_some(known)
    }

    /// Removes the kinds that have stopped arriving. This visits all kinds, so it is done once per [`KEPT_FOR`].
    fn forget_stale_kinds(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now >= at + KEPT_FOR) {
            self.kinds.retain(|_, known| {
                now < known.last_seen_at + known.gap_max * KEPT_FOR_GAPS + KEPT_FOR
            });
            self.swept_at = Some(now);
        }
    }
}

impl KnownFrame {
    /// Summarises a decoded frame. Returns `None` if its first reading has no identity, timestamp or polling interval.
    fn summarize(
        readings: &[Received],
        hasher: &RandomState,
        verifier_generation: u64,
        now: Instant,
    ) -> Option<Self> {
        let first = readings.first()?;
        let metadata = first.metadata.as_map()?;
        let interval_seconds = declared_interval(entry(metadata, INTERVAL)?)?;
        let gap_max_seconds = interval_seconds.min(INTERVAL_SECONDS_MAX) * INTERVALS_APART_MAX;
        // How long a reading with this polling interval stays valid.
        let valid_for = believed_for(Some(interval_seconds));

        let role = |reading: &Received| ReadingRole {
            is_state: meters::is_state(&reading.meter.name),
            clock_source: ClockSource::of(reading),
        };
        let roles: Box<[ReadingRole]> = readings.iter().map(role).collect();
        let volumes = readings.iter().filter_map(|reading| reading.volume);
        Some(KnownFrame {
            states_hash: hash_states(hasher, &roles, volumes),
            roles,
            poll_part: PollPart::of(readings),
            first_seq: first.identity.as_ref()?.seq,
            observed_at: first.timestamp?,
            verifier_generation,
            gap_max: Duration::try_from_secs_f64(gap_max_seconds).ok()?,
            valid_for_seconds: valid_for.as_secs_f64(),
            last_seen_at: now,
            stable_since: now,
        })
    }

    /// Records the arrival of a repeat, whose first reading is `first`.
    pub(super) fn record_repeat(&mut self, first: &Measurement, now: Instant) {
        let follows_gap = now > self.last_seen_at + self.gap_max;
        if follows_gap {
            self.stable_since = now;
        }
        self.first_seq = first.seq;
        self.observed_at = first.observed_at;
        self.last_seen_at = now;
    }

    /// Whether repeats must be stored without waiting, because a state has just changed or a frame was missed.
    pub(super) fn is_urgent(&self, now: Instant) -> bool {
        now < self.stable_since + URGENT_FOR
    }
}

/// An agent's reading as a measurement, with its arrival.
fn dated_measurement(reading: &Received) -> Option<(Measurement, UtcTime)> {
    let measurement = Measurement {
        seq: reading.identity.as_ref()?.seq,
        observed_at: reading.timestamp?,
        volume: reading.volume?,
    };
    Some((measurement, reading.arrived_at?))
}

/// A reading's reporter, epoch, key and path.
fn sender_of(reading: &Received) -> Option<(&str, u64, Proof, &str)> {
    let identity = reading.identity.as_ref()?;
    Some((
        &identity.reporter,
        identity.epoch,
        reading.evidence.proof,
        reading.path.as_deref()?,
    ))
}

/// Hashes the volumes of the readings that report a state. Other volumes may differ in a repeated frame.
fn hash_states(
    hasher: &RandomState,
    roles: &[ReadingRole],
    volumes: impl Iterator<Item = f64>,
) -> u64 {
    let mut hasher = hasher.build_hasher();
    for (role, volume) in roles.iter().zip(volumes) {
        if role.is_state {
            hasher.write_u64(volume.to_bits());
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use ha_config::pipeline::Emitter;
    use ha_model::{Metadata, Proof, Sample, Secret, Volume, metadata};
    use ha_support::clock;
    use ha_wire::Signing;

    use super::*;

    struct Host {
        emitter: Emitter,
        known: KnownFrames,
        began: Instant,
    }

    impl Host {
        fn new() -> Self {
            Host {
                emitter: Emitter::new("node-1", 1, Metadata::new()),
                known: KnownFrames::default(),
                began: clock::now(),
            }
        }

        fn frame(&self, storage: i64, second: i64) -> Vec<u8> {
            let at = UtcTime::from_unix_micros(second * 1_000_000);
            let sample = |meter, volume| Sample::of_host(meter, volume, "node-1", at);
            self.frame_of(vec![
                sample(meters::STORAGE_CONNECTIVITY, storage),
                sample(meters::GATEWAY_RTT, 100 + second),
            ])
        }

        fn frame_of(&self, samples: Vec<Sample>) -> Vec<u8> {
            let signing = Signing::new("test", Secret::new("secret"));
            let mut frames = Vec::new();
            self.emitter
                .emit(Duration::from_secs(1), samples, |readings| {
                    frames = ha_wire::frames(&readings, "udp://test", &signing, 1200);
                });
            frames.remove(0).bytes
        }

        fn receive(&mut self, datagram: &[u8], second: u64) -> &'static str {
            let now = self.began + Duration::from_secs(second);
            let frame = Frame::open(datagram).unwrap();
            let kind = self.known.kind_of(&frame, ([127, 0, 0, 1], 1).into());
            let measurements = frame.measurements().unwrap();
            let known = self.known.find_repeated(kind, &measurements);
            let is_urgent = known.map(|known| {
                known.record_repeat(&measurements[0], now);
                known.is_urgent(now)
            });
            match is_urgent {
                Some(true) => "urgent",
                Some(false) => "waits",
                None => {
                    let readings = frame.readings(Proof::SharedSecret).unwrap();
                    self.known.remember(kind, &readings, 0, now);
                    "decoded"
                }
            }
        }
    }

    #[test]
    fn frames_are_deferred_only_if_they_repeat_the_same_states_without_gaps() {
        let mut host = Host::new();
        let replayed = host.frame(0, 0);
        for (second, storage, expected) in [
            (0_u8, 1, "decoded"),
            (1, 1, "urgent"),
            (2, 1, "urgent"),
            (3, 1, "waits"),
            // One frame is lost.
            (5, 1, "urgent"),
            (6, 1, "urgent"),
            (7, 1, "urgent"),
            (8, 1, "waits"),
            (9, 0, "decoded"),
            (10, 0, "urgent"),
            (11, 1, "decoded"),
            (14, 1, "urgent"),
            // The stored states have expired.
            (18, 1, "decoded"),
        ] {
            let frame = host.frame(storage, second.into());
            assert_eq!(
                host.receive(&frame, second.into()),
                expected,
                "at {second} s"
            );
            assert_eq!(host.receive(&frame, second.into()), "decoded");
            assert_eq!(host.receive(&replayed, second.into()), "decoded");
        }
    }

    #[test]
    fn an_instance_poll_repeats_an_expired_one_but_an_event_does_not() {
        for (key, expected) in [("name", "urgent"), ("event", "decoded")] {
            let mut host = Host::new();
            let outcomes = [0_u8, 60].map(|second| {
                let at = UtcTime::from_unix_micros(i64::from(second) * 1_000_000);
                let details = metadata([("host", "node-1".into()), (key, "started".into())]);
                let state = Sample::new(meters::INSTANCE_STATE, Volume::Int(1), "a", at, details);
                let frame = host.frame_of(vec![state]);
                host.receive(&frame, second.into())
            });
            assert_eq!(outcomes, ["decoded", expected], "{key}");
        }
    }
}
