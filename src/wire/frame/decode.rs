//! Authenticates untrusted compact frames and turns them into readings.
//!
//! A frame's layout holds the fields that stay the same from poll to poll, with one entry (a series) for each reading.
//! Its measurements hold each reading's sequence number, timestamp and value. The reporter is the host that sent the
//! frame, and the epoch identifies the run of its agent.
//!
//! Pure: no I/O and no clock.

use std::hash::BuildHasher;

use ha_model::{Evidence, Identity, Proof, Received, UtcTime, is_host_name};
use hmac::Mac;

use super::input::Input;
use super::layout::LayoutReader;
use super::{
    MAC_BYTES, MALFORMED, MARKER, READINGS_MAX, VERSION, compute_mac, measurement_flag, time_base,
};
use crate::msgpack::DATAGRAM_BYTES_MAX;
use crate::{Refusal, Verifier, Via};

/// A frame split into its parts. The contents are untrusted until the frame is authenticated.
pub struct Frame<'a> {
    pub reporter: &'a str,
    pub epoch: u64,
    pub path: &'a str,
    key_number: u32,
    layout: &'a [u8],
    measurements: &'a [u8],
    /// The bytes that the MAC covers: the whole frame up to the MAC.
    signed_bytes: &'a [u8],
    mac: &'a [u8; MAC_BYTES],
}

/// The part of a reading that changes from poll to poll.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Measurement {
    pub seq: u64,
    pub observed_at: UtcTime,
    pub volume: f64,
}

impl<'a> Frame<'a> {
    /// Reads the header, and splits off the layout, the measurements and the MAC without decoding or checking them.
    pub fn open(datagram: &'a [u8]) -> Result<Self, Refusal> {
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(Refusal::TooLarge);
        }
        let (signed_bytes, mac) = datagram.split_last_chunk().ok_or(MALFORMED)?;
        let [MARKER, VERSION, rest @ ..] = signed_bytes else {
            // Releases without frame support report the same reason for any frame.
            return Err(Refusal::NotMsgpack);
        };
        let mut input = Input::new(rest);
        let key_number = input.read_number()?.try_into().map_err(|_| MALFORMED)?;
        let reporter = input.read_literal()?;
        let epoch = input.read_number()?;
        let path = input.read_literal()?;
        let layout_length = input.read_number()?;
        let layout = input.read_bytes(layout_length)?;
        Ok(Frame {
            reporter,
            epoch,
            path,
            key_number,
            layout,
            // The measurements have no length field, and extend up to the MAC.
            measurements: input.unread,
            signed_bytes,
            mac,
        })
    }

    /// Returns the bytes of the header and the layout.
    pub(super) fn before_measurements(&self) -> &'a [u8] {
        let length = self.signed_bytes.len() - self.measurements.len();
        self.signed_bytes.get(..length).unwrap_or_default()
    }

    /// Checks the MAC.
    pub fn authenticate(&self, verifier: &Verifier) -> Result<Proof, Refusal> {
        verifier.authenticate_frame(self.reporter, self.key_number, |key| {
            // Constant-time comparison.
            let sum = compute_mac(key, self.signed_bytes);
            sum.verify_truncated_left(self.mac).is_ok()
        })
    }

    /// Authenticates the frame, then decodes it. A reading that the sender is not authorised to report is rejected
    /// individually; any other error rejects the whole frame.
    pub fn receive(&self, verifier: &Verifier, via: Via<'_>) -> (Vec<Received>, Vec<Refusal>) {
        let mut readings = match self.authenticate_and_decode(verifier) {
            Ok(readings) => readings,
            Err(refusal) => return (Vec::new(), vec![refusal]),
        };
        let mut refusals = Vec::new();
        readings.retain(|reading| match verifier.check_origin(reading, via) {
            Ok(()) => true,
            Err(refusal) => {
                refusals.push(refusal);
                false
            }
        });
        (readings, refusals)
    }

    fn authenticate_and_decode(&self, verifier: &Verifier) -> Result<Vec<Received>, Refusal> {
        let proof = self.authenticate(verifier)?;
        self.readings(proof)
    }

    /// A hash that is equal for frames whose readings differ only in their measurements and path.
    pub fn layout_id(&self, hasher: &impl BuildHasher) -> u64 {
        hasher.hash_one((self.reporter, self.epoch, self.key_number, self.layout))
    }

    /// Decodes the changing part of each reading.
    pub fn measurements(&self) -> Result<Vec<Measurement>, Refusal> {
        let mut input = Input::new(self.measurements);
        // Each measurement is encoded relative to the previous one. Unless its flags announce otherwise, its sequence
        // number is one higher and its timestamp is the same. These are the starting values for the first measurement.
        let mut seq = 0_u64;
        let mut micros = time_base(self.epoch);
        let mut measurements = Vec::with_capacity(16);
        while !input.unread.is_empty() {
            let [flags] = input.read_array()?;
            let has_seq = flags & measurement_flag::SEQ != 0;
            let has_timestamp = flags & measurement_flag::TIMESTAMP != 0;
            let unknown_flags = flags & !(measurement_flag::SEQ | measurement_flag::TIMESTAMP);
            if unknown_flags != 0 {
                return Err(MALFORMED);
            }
            if measurements.len() == READINGS_MAX {
                return Err(Refusal::TooManyMessages);
            }
            seq = if has_seq {
                input.read_number()?
            } else {
                seq.wrapping_add(1)
            };
            // Sequence numbers start at 1.
            if seq == 0 {
                return Err(Refusal::BadIdentity);
            }
            if has_timestamp {
                micros = micros.wrapping_add(from_zigzag(input.read_number()?));
            }
            measurements.push(Measurement {
                seq,
                observed_at: UtcTime::from_unix_micros(micros),
                volume: read_volume(&mut input)?,
            });
        }
        Ok(measurements)
    }

    /// Decodes the readings without checking the MAC. `proof` is the result of [`Frame::authenticate`], and is recorded
    /// in each reading.
    pub fn readings(&self, proof: Proof) -> Result<Vec<Received>, Refusal> {
        if !is_host_name(self.reporter) {
            return Err(Refusal::NotAHost);
        }
        let mut layout = LayoutReader::new(self.layout, self.reporter, self.path)?;
        // A frame has no Ceilometer signature, so its MAC is stored in that field.
        let signature = base16ct::lower::encode_string(self.mac);
        let measurements = self.measurements()?;
        let mut readings = Vec::with_capacity(measurements.len());
        for measurement in measurements {
            let (series, message_id) = layout.next_series()?;
            let identity = Identity {
                reporter: self.reporter.to_owned(),
                epoch: self.epoch,
                seq: measurement.seq,
            };
            readings.push(Received {
                // A frame leaves out a message ID that can be derived from the identity.
                message_id: message_id.unwrap_or_else(|| identity.message_id()),
                identity: Some(identity),
                path: Some(self.path.to_owned()),
                evidence: Evidence {
                    proof,
                    ..Evidence::default()
                },
                arrived_at: None,
                signature: signature.clone(),
                source: series.source,
                meter: series.meter,
                volume: Some(measurement.volume),
                resource_id: series.resource_id,
                user_id: series.user_id,
                project_id: series.project_id,
                timestamp: Some(measurement.observed_at),
                metadata: series.metadata,
            });
        }
        // The layout must have exactly one series for each measurement.
        if !layout.is_finished() {
            return Err(MALFORMED);
        }
        Ok(readings)
    }
}

/// Reads a reading's value, which must be a number.
fn read_volume(input: &mut Input<'_>) -> Result<f64, Refusal> {
    let head = input.read_head()?;
    let volume = input.read_scalar(head)?.and_then(|value| value.as_f64());
    volume.ok_or(Refusal::BadField("counter_volume"))
}

/// Decodes a zigzag number, whose lowest bit is the sign: 0, 1, 2, 3 stand for 0, -1, 1, -2.
fn from_zigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}
