//! Holds a frame whose layout is known, without decoding that layout again.
//!
//! Pure: no I/O and no clock.

use ha_model::{Proof, Received, UtcTime};

use super::{Frame, Measurement};

/// An authenticated, live frame whose readings were all accepted in an earlier frame with the same layout.
#[derive(Debug, Clone, PartialEq)]
pub struct RepeatedFrame {
    pub datagram: Box<[u8]>,
    pub reporter: String,
    pub epoch: u64,
    pub path: String,
    pub proof: Proof,
    /// See [`Frame::layout_id`].
    pub layout: u64,
    /// Each reading's measurement and its [`Received::arrived_at`].
    pub measurements: Vec<(Measurement, UtcTime)>,
}

impl RepeatedFrame {
    /// Decodes all readings. This cannot fail, because the layout and the measurements have been decoded before.
    pub fn readings(&self) -> Vec<Received> {
        let mut readings = Frame::open(&self.datagram)
            .and_then(|frame| frame.readings(self.proof))
            .unwrap_or_default();
        for (reading, (_, arrived_at)) in readings.iter_mut().zip(&self.measurements) {
            reading.arrived_at = Some(*arrived_at);
        }
        readings
    }
}
