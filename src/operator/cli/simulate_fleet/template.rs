//! Derives an unchanged agent's next frames from earlier ones. Only the measurements are encoded again.
//!
//! If the simulation built every reading from scratch, it would use half as much CPU as the collector under test.
//!
//! A frame is one datagram in the compact format, and carries several readings of one agent. While the agent's state
//! stays the same, its frames differ from round to round only in the *measurements*: each reading's sequence number,
//! time and value. A template keeps the frames of one round, so that later rounds need only replace these and sign the
//! result.
//!
//! Pure: no I/O and no clock.

use ha_config::pipeline::Emitter;
use ha_model::{UtcTime, Volume, meters};
use ha_transport::publisher::queue::Batch;
use ha_wire::{Datagram, Frame, Signing};

use super::rtt_at;

/// The source of a reading's value in each poll.
enum ValueSource {
    /// The value stays as it was in the template's round.
    Constant(Volume),
    /// A gateway's round-trip time, which is made up again for each poll.
    RoundTripTime,
    /// A heartbeat, whose value is its own sequence number.
    SequenceNumber,
}

/// The frames of one round, and what is needed to fill them with the measurements of a later round.
pub(super) struct FrameTemplate {
    /// The frames of each publisher.
    frames: Vec<Vec<Datagram>>,
    /// Each reading's value source, and its time offset from the first reading in microseconds.
    readings: Box<[(ValueSource, i64)]>,
}

impl FrameTemplate {
    /// Creates a template from each publisher's frames, which hold the readings of `polls` in order.
    pub(super) fn new(frames: Vec<Vec<Datagram>>, polls: &[Batch]) -> Self {
        let samples = polls
            .iter()
            .flat_map(|poll| poll.iter().map(|reading| &reading.sample));
        let first_sample = samples.clone().next();
        let first_at = first_sample.map_or(0, |sample| sample.timestamp.unix_micros());
        let readings = samples.map(|sample| {
            let source = if sample.meter == meters::GATEWAY_RTT {
                ValueSource::RoundTripTime
            } else if sample.meter == meters::HEARTBEAT {
                ValueSource::SequenceNumber
            } else {
                ValueSource::Constant(sample.volume)
            };
            (source, sample.timestamp.unix_micros() - first_at)
        });
        FrameTemplate {
            frames,
            readings: readings.collect(),
        }
    }

    /// Takes the emitter's next sequence numbers, and returns each publisher's frames for polls that start at `now`,
    /// with the first of those numbers. Returns `None` if a stored frame cannot be decoded.
    pub(super) fn next(
        &self,
        emitter: &Emitter,
        signing: &Signing,
        now: UtcTime,
    ) -> Option<(Vec<Vec<Datagram>>, u64)> {
        let first_seq = emitter.take_numbers(self.readings.len() as u64);
        let measurements = (first_seq..).zip(&self.readings);
        let measurements = measurements.map(|(seq, (source, offset))| {
            let volume = match source {
                ValueSource::Constant(volume) => *volume,
                ValueSource::RoundTripTime => Volume::Int(rtt_at(now)),
                ValueSource::SequenceNumber => Volume::Int(seq.cast_signed()),
            };
            let at = UtcTime::from_unix_micros(now.unix_micros() + offset);
            ((seq, at), volume)
        });
        let mut all_frames = Vec::with_capacity(self.frames.len());
        for earlier_frames in &self.frames {
            // Each publisher gets all measurements, divided among its frames as before.
            let mut remaining = measurements.clone();
            let mut frames = Vec::with_capacity(earlier_frames.len());
            for earlier in earlier_frames {
                let frame = Frame::open(&earlier.bytes).ok()?;
                let frame_measurements = remaining.by_ref().take(earlier.messages);
                frames.push(ha_wire::with_measurements(
                    &frame,
                    frame_measurements,
                    signing,
                ));
            }
            all_frames.push(frames);
        }
        Some((all_frames, first_seq))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_model::{Metadata, Sample, Secret};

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
                sample(meters::GATEWAY_RTT, rtt_at(at(0)), at(0)),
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
            let (frames, seq) = template.next(&simulated, &signing, now).unwrap();
            assert_eq!(
                (bytes(frames), seq),
                (bytes(expected), poll[0].identity.seq)
            );
        }
    }
}
