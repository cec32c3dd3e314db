//! Sends pings of a given size, to find paths that drop large packets.

use std::net::IpAddr;

use super::prober;
use super::round::{Plan, ProbeTarget};

/// Maximum number of targets that are sent large packets at once, so that their replies fit the smallest receive
/// buffer.
pub(crate) const AT_ONCE: usize = 8;
/// The size of the largest IP packet.
pub(crate) const PACKET_BYTES_MAX: u32 = 65_535;

/// Returns whether each target answers unfragmentable pings of `packet_bytes` bytes. With `None` as the size, sends
/// ordinary pings. A late reply counts as an answer. A target's result is `None` if a local fault may explain its
/// missing reply.
pub(crate) fn answers(
    packet_bytes: Option<u32>,
    plan: Plan,
    targets: Vec<ProbeTarget>,
    sources: &[IpAddr],
) -> Vec<Option<bool>> {
    let bytes = packet_bytes.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let results = prober::run(plan, targets, sources, bytes);
    let answers = results.tallies.iter().map(|tally| {
        let is_answered = tally.answered + tally.too_late > 0;
        let is_conclusive = results.void.is_none() && tally.sent == u32::from(plan.count);
        if is_answered {
            Some(true)
        } else if is_conclusive {
            Some(false)
        } else {
            None
        }
    });
    answers.collect()
}
