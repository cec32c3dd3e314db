//! Holds a frame whose layout is known, without decoding that layout again.
//!
//! Pure: no I/O and no clock.

use super::{Frame, Measurement};
use crate::model::{Proof, Received, UtcTime};

/// An authenticated, live frame whose readings were all accepted in an earlier frame with the same layout.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RepeatedFrame {
    pub(crate) datagram: Box<[u8]>,
    pub(crate) observer: String,
    pub(crate) epoch: u64,
    pub(crate) path: String,
    pub(crate) proof: Proof,
    /// See [`Frame::layout_id`].
    pub(crate) layout: u64,
    /// Each reading's measurement and its [`Received::arrived_at`].
    pub(crate) measurements: Vec<(Measurement, UtcTime)>,
}

impl RepeatedFrame {
    /// Decodes all readings. This cannot fail, because the layout and the measurements have been decoded before.
    pub(crate) fn readings(&self) -> Vec<Received> {
        let frame = Frame::open(&self.datagram);
        let readings = frame.and_then(|frame| frame.readings(self.proof));
        let mut readings = readings.unwrap_or_default();
        for (reading, (_, arrived_at)) in readings.iter_mut().zip(&self.measurements) {
            reading.arrived_at = Some(*arrived_at);
        }
        readings
    }
}
