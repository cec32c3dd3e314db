//! Derives an unchanged agent's next frames from earlier ones. Only the measurements are encoded again.
//!
//! If the simulation built every reading from scratch, it would use half as much CPU as the collector under test.
//!
//! While the agent's state stays the same, its frames differ from round to round only in the measurements: each
//! reading's sequence number, time and value. A template keeps the frames of one round, so that later rounds need only
//! replace these and sign the result.
//!
//! Pure: no I/O and no clock.

use ha_config::pipeline::Emitter;
use ha_model::{Sample, UtcTime, Volume, meters};
use ha_transport::publisher::queue::Batch;
use ha_wire::{Datagram, Frame, Signing};

use super::fake_rtt_micros;

/// The source of a reading's value in each poll.
enum ValueSource {
    /// The value stays as it was in the template's round.
    Constant(Volume),
    /// A gateway's round-trip time, which is made up again for each poll.
    RoundTripTime,
    /// A heartbeat, whose value is its own sequence number.
    SequenceNumber,
}

/// How to compute one reading's measurement in a later round.
struct ReadingTemplate {
    value_source: ValueSource,
    /// The time from the round's first reading to this one.
    offset_micros: i64,
}

/// A reading's sequence number and time, and its value, in the form that `ha_wire::with_measurements` takes.
type Measurement = ((u64, UtcTime), Volume);

/// The frames of one round, and what is needed to fill them with the measurements of a later round.
pub(super) struct FrameTemplate {
    /// Every publisher sends all readings, but in frames of its own.
    frames_by_publisher: Vec<Vec<Datagram>>,
    readings: Vec<ReadingTemplate>,
}

/// The frames of a later round.
pub(super) struct DerivedFrames {
    pub(super) frames_by_publisher: Vec<Vec<Datagram>>,
    /// The sequence number of the round's first reading.
    pub(super) first_seq: u64,
}

impl FrameTemplate {
    /// Creates a template from each publisher's frames, which hold the readings of `polls` in order.
    pub(super) fn new(frames_by_publisher: Vec<Vec<Datagram>>, polls: &[Batch]) -> Self {
        let mut readings = Vec::new();
        let mut round_start = None;
        for reading in polls.iter().flat_map(|poll| poll.iter()) {
            let at = reading.sample.timestamp.unix_micros();
            let first_at = *round_start.get_or_insert(at);
            readings.push(ReadingTemplate {
                value_source: ValueSource::of(&reading.sample),
                offset_micros: at - first_at,
            });
        }
        FrameTemplate {
            frames_by_publisher,
            readings,
        }
    }

    /// Builds the frames of a round that starts at `now`. This uses up the emitter's next sequence numbers. Returns
    /// `None` if a stored frame cannot be decoded.
    pub(super) fn emit_round(
        &self,
        emitter: &Emitter,
        signing: &Signing,
        now: UtcTime,
    ) -> Option<DerivedFrames> {
        let first_seq = emitter.take_numbers(self.readings.len() as u64);
        let mut frames_by_publisher = Vec::with_capacity(self.frames_by_publisher.len());
        for old_frames in &self.frames_by_publisher {
            let measurements = (first_seq..)
                .zip(&self.readings)
                .map(|(seq, reading)| reading.measure(seq, now));
            frames_by_publisher.push(replace_measurements(old_frames, measurements, signing)?);
        }
        Some(DerivedFrames {
            frames_by_publisher,
            first_seq,
        })
    }
}

/// Copies frames with new measurements, and signs the copies. Each frame takes as many measurements as it held before.
fn replace_measurements(
    old_frames: &[Datagram],
    mut measurements: impl Iterator<Item = Measurement>,
    signing: &Signing,
) -> Option<Vec<Datagram>> {
    let mut new_frames = Vec::with_capacity(old_frames.len());
    for old in old_frames {
        let decoded = Frame::open(&old.bytes).ok()?;
        let reading_count = old.messages;
        let replacements = measurements.by_ref().take(reading_count);
        new_frames.push(ha_wire::with_measurements(&decoded, replacements, signing));
    }
    Some(new_frames)
}

impl ValueSource {
    fn of(sample: &Sample) -> Self {
        if sample.meter == meters::GATEWAY_RTT {
            ValueSource::RoundTripTime
        } else if sample.meter == meters::HEARTBEAT {
            ValueSource::SequenceNumber
        } else {
            ValueSource::Constant(sample.volume)
        }
    }
}

impl ReadingTemplate {
    /// Returns this reading's measurement for a round that starts at `round_start`.
    fn measure(&self, seq: u64, round_start: UtcTime) -> Measurement {
        let value = match self.value_source {
            ValueSource::Constant(value) => value,
            ValueSource::RoundTripTime => Volume::Int(fake_rtt_micros(round_start)),
            ValueSource::SequenceNumber => Volume::Int(seq.cast_signed()),
        };
        let at = UtcTime::from_unix_micros(round_start.unix_micros() + self.offset_micros);
        ((seq, at), value)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_model::{Metadata, Secret};

    use super::*;

    #[test]
    fn derived_frames_match_frames_encoded_by_the_agent() {
        let signing = Signing::new("openstack", Secret::new("secret"));
        let agent = Emitter::new("node-1", 7, Metadata::new());
        let simulated = Emitter::new("node-1", 7, Metadata::new());
        let encoded = |emitter: &Emitter, micros: i64| {
            let at = |offset| UtcTime::from_unix_micros(micros + offset);
            let sample = |meter, volume, at| Sample::of_host(meter, volume, "node-1", at);
            let loss = Sample {
                volume: Volume::ratio(0.0),
                ..sample(meters::GATEWAY_LOSS_RATIO, 0, at(0))
            };
            let samples = vec![
                sample(meters::STORAGE_CONNECTIVITY, 1, at(0)),
                loss,
                sample(meters::GATEWAY_RTT, fake_rtt_micros(at(0)), at(0)),
                sample(meters::HEARTBEAT, 0, at(3)),
            ];
            let mut poll = Batch::from([]);
            emitter.emit(Duration::from_secs(1), samples, |readings| {
                poll = readings.into();
            });
            let frames = [("udp://a", 1200), ("udp://b", 1)]
                .map(|(path, limit)| ha_wire::frames(poll.iter(), path, &signing, limit));
            assert!(frames[1].len() > 1);
            (Vec::from(frames), poll)
        };
        encoded(&agent, 1_000_000);
        let (frames, poll) = encoded(&simulated, 1_000_000);
        let template = FrameTemplate::new(frames, &[poll]);
        let bytes = |frames: Vec<Vec<Datagram>>| -> Vec<_> {
            frames
                .into_iter()
                .flatten()
                .map(|frame| frame.bytes)
                .collect()
        };
        for micros in (2..50).map(|second| second * 1_000_013) {
            let (expected, poll) = encoded(&agent, micros);
            let now = UtcTime::from_unix_micros(micros);
            let derived = template.emit_round(&simulated, &signing, now).unwrap();
            assert_eq!(
                (bytes(derived.frames_by_publisher), derived.first_seq),
                (bytes(expected), poll[0].identity.seq)
            );
        }
    }
}
