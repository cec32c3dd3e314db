//! Derives a target's status from its probe results, or the reason why it is unknown.
//!
//! Pure: no I/O and no clock.
//!
//! The caller interprets `LocalPathLost`. For a storage gateway it is an outage; for an externally probed host it is
//! inconclusive.

use std::time::Duration;

use ha_model::{FailReason, GatewayStatus};

use super::round::ProbeTally;

/// Tolerance for comparing two ratios of small integers.
const RATIO_EPSILON: f64 = 1e-9;

/// A conclusive probe result for one target.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PingResult {
    /// The probe status, which determines whether the target is up or down.
    pub status: GatewayStatus,
    /// Lost probes divided by sent probes.
    pub loss_ratio: f64,
    /// Median round-trip time, if anything was answered.
    pub rtt: Option<Duration>,
}

impl PingResult {
    /// The result when the local link, address or route is gone.
    pub(crate) const LOCAL_PATH_LOST: PingResult = PingResult {
        status: GatewayStatus::LocalPathLost,
        loss_ratio: 1.0,
        rtt: None,
    };

    /// Whether the target counts as up.
    pub fn is_up(&self) -> bool {
        self.status == GatewayStatus::Answered
    }
}

/// A conclusive result for an address, or the reason why it is unknown.
pub type PingVerdict = Result<PingResult, FailReason>;

/// Returns how many of `count` probes must be answered for lost/sent to be at most `accepted_loss`. The minimum is one,
/// however much loss is accepted.
pub fn enough(count: u16, accepted_loss: f64) -> u16 {
    let is_enough = |answered: &u16| {
        let loss_ratio = loss_ratio(u32::from(count), u32::from(*answered));
        is_acceptable(loss_ratio, accepted_loss)
    };
    (1..=count).find(is_enough).unwrap_or(count)
}

/// Evaluates one target's `count` scheduled probes: it is up if any was answered and lost/sent is at most
/// `accepted_loss`. `tally` is `None` if there was no path to send on.
pub fn weigh(tally: Option<&ProbeTally>, count: u16, accepted_loss: f64) -> PingVerdict {
    let Some(tally) = tally else {
        return Ok(PingResult::LOCAL_PATH_LOST);
    };
    // A local fault, such as a lack of buffers, says nothing about the target.
    if let Some(fault) = tally.fault {
        return Err(fault);
    }
    // A send failed because the link, address or route went away during the round.
    if tally.local_path > 0 {
        return Ok(PingResult::LOCAL_PATH_LOST);
    }
    // Spared probes were skipped on purpose, because the result was already certain.
    if tally.sent + tally.spared < u32::from(count) {
        return Err(FailReason::ProbesNotSent);
    }
    let loss_ratio = loss_ratio(tally.sent, tally.answered);
    let status = if tally.answered > 0 && is_acceptable(loss_ratio, accepted_loss) {
        GatewayStatus::Answered
    } else {
        cause_of_loss(tally)
    };
    Ok(PingResult {
        status,
        loss_ratio,
        rtt: tally.rtt,
    })
}

/// Returns the fraction of the sent probes that went unanswered; 0 if none was sent.
fn loss_ratio(sent: u32, answered: u32) -> f64 {
    f64::from(sent - answered) / f64::from(sent.max(1))
}

fn is_acceptable(loss_ratio: f64, accepted_loss: f64) -> bool {
    loss_ratio <= accepted_loss + RATIO_EPSILON
}

/// Returns the most informative error received instead of replies.
fn cause_of_loss(tally: &ProbeTally) -> GatewayStatus {
    if tally.prohibited > 0 {
        GatewayStatus::Prohibited
    } else if tally.unreachable > 0 {
        GatewayStatus::Unreachable
    } else if tally.time_exceeded > 0 {
        GatewayStatus::TimeExceeded
    } else if tally.path_error > 0 {
        GatewayStatus::PathError
    } else if tally.too_late > 0 {
        GatewayStatus::TooLate
    } else {
        GatewayStatus::Silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_least_one_reply_is_required_at_any_accepted_loss() {
        for (count, accepted_loss, expected) in [
            (4, 0.5, 2),
            (4, 0.0, 4),
            (4, 0.25, 3),
            (4, 0.3, 3),
            (4, 1.0, 1),
            (1, 0.5, 1),
            (10, 0.1, 9),
        ] {
            assert_eq!(enough(count, accepted_loss), expected, "{count}");
        }
        let silent = ProbeTally {
            sent: 4,
            ..ProbeTally::default()
        };
        assert!(!weigh(Some(&silent), 4, 1.0).unwrap().is_up());
    }
}
