//! Holds a datagram whose readings repeat those of an earlier one.
//!
//! Pure: no I/O and no clock.

use ha_model::{Proof, Received, UtcTime};

use super::{Frame, Measurement};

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
}

impl RepeatedFrame {
    /// Returns all readings. Decoding cannot fail, because the layout and the measurements have been decoded before.
    pub fn readings(&self) -> Vec<Received> {
        let mut readings = match &self.content {
            FrameContent::Compact(datagram) => Frame::open(datagram)
                .and_then(|frame| frame.readings(self.proof))
                .unwrap_or_default(),
            FrameContent::Decoded { readings, .. } => readings.to_vec(),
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
        }
    }
}
