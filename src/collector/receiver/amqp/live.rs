//! Keeps the unchanged readings of the live queue from being written.
//!
//! A delivery holds whatever its agent had queued, so its contents vary. Each reading is therefore a frame of its own.

use std::slice;
use std::time::Instant;

use ha_model::{Received, Standing, meters};
use ha_wire::RepeatedFrame;

use crate::receiver::intake::Inlet;
use crate::receiver::known_frames::KnownFrames;

/// Offers the repeats among a delivery's readings to the quiet route. Returns the readings that must update the current
/// state, which may include earlier ones that the route had kept. `bytes` is the size of the delivery.
pub(super) fn without_kept(
    readings: Vec<Received>,
    bytes: usize,
    known: &mut KnownFrames,
    inlet: &Inlet,
    now: Instant,
) -> Vec<Received> {
    let bytes_each = bytes / readings.len().max(1);
    let mut to_store = Vec::new();
    for reading in readings {
        let alone = slice::from_ref(&reading);
        let may_be_kept = reading.evidence.standing == Standing::Live
            && meters::may_stay_unwritten(&reading.meter.name);
        if may_be_kept && let Some(kind) = known.kind_of_messages(alone, None) {
            if let Some(repeat) = known.decoded_as_repeat(kind, alone, bytes_each, now) {
                to_store.extend(
                    inlet
                        .offer(repeat.frame)
                        .iter()
                        .flat_map(RepeatedFrame::readings),
                );
                continue;
            }
            // Every reading is verified in full, so the verifier's generation does not matter.
            known.remember(kind, alone, 0, now);
            to_store.extend(
                inlet
                    .announce(alone)
                    .iter()
                    .flat_map(RepeatedFrame::readings),
            );
        }
        to_store.push(reading);
    }
    to_store
}
