//! Holds a datagram whose readings repeat those of an earlier one.
//!
//! Pure: no I/O and no clock.

use ha_model::{Proof, Received, UtcTime, meters};

use super::{Frame, Measurement};
use crate::entry;

/// An authenticated, live datagram whose readings were all accepted in an earlier one with the same layout.
#[derive(Debug, Clone, PartialEq)]
pub struct RepeatedFrame {
    pub content: FrameContent,
    pub reporter: String,
    pub epoch: u64,
    pub path: String,
    pub proof: Proof,
    /// A hash that is equal for datagrams whose readings differ only in their measurements and path.
    pub layout: u64,
    pub poll_part: PollPart,
    /// Each reading's measurement and its [`Received::arrived_at`].
    pub measurements: Vec<(Measurement, UtcTime)>,
}

/// The readings of a [`RepeatedFrame`].
#[derive(Debug, Clone, PartialEq)]
pub enum FrameContent {
    /// A compact frame, which need not be decoded.
    Compact(Box<[u8]>),
    /// Messages in Ceilometer's format, which had to be decoded to be verified, and the size of their datagram.
    Decoded {
        readings: Box<[Received]>,
        bytes: usize,
    },
    /// The frames of one complete instance poll, in order.
    Joined(Box<[RepeatedFrame]>),
}

/// Which part of an instance poll a frame holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollPart {
    /// It has no reading of an instance poll.
    None,
    /// It has only `instance.state` readings.
    States,
    /// It ends with `instance.round`, and has only `instance.state` readings before that.
    End,
    /// It has such readings among others, or one that reports a libvirt event.
    Mixed,
}

impl PollPart {
    pub fn of(readings: &[Received]) -> Self {
        let is_state = |reading: &Received| reading.meter.name == meters::INSTANCE_STATE.name;
        let is_of_poll = |reading: &Received| meters::is_of_instance_poll(&reading.meter.name);
        let is_event = |reading: &Received| {
            entry(reading.metadata.as_map().unwrap_or_default(), "event").is_some()
        };
        match readings.split_last() {
            _ if !readings.iter().any(is_of_poll) => PollPart::None,
            _ if readings.iter().any(is_event) => PollPart::Mixed,
            Some((last, others)) if is_of_poll(last) && others.iter().all(is_state) => {
                if is_state(last) {
                    PollPart::States
                } else {
                    PollPart::End
                }
            }
            _ => PollPart::Mixed,
        }
    }
}

impl RepeatedFrame {
    /// Returns all readings. Decoding cannot fail, because the layout and the measurements have been decoded before.
    pub fn readings(&self) -> Vec<Received> {
        let mut readings = match &self.content {
            FrameContent::Compact(datagram) => Frame::open(datagram)
                .and_then(|frame| frame.readings(self.proof))
                .unwrap_or_default(),
            FrameContent::Decoded { readings, .. } => readings.to_vec(),
            FrameContent::Joined(parts) => parts.iter().flat_map(Self::readings).collect(),
        };
        for (reading, (_, arrived_at)) in readings.iter_mut().zip(&self.measurements) {
            reading.arrived_at = Some(*arrived_at);
        }
        readings
    }

    /// The size of the datagram.
    pub fn bytes(&self) -> usize {
        match &self.content {
            FrameContent::Compact(datagram) => datagram.len(),
            FrameContent::Decoded { bytes, .. } => *bytes,
            FrameContent::Joined(parts) => parts.iter().map(Self::bytes).sum(),
        }
    }
}
