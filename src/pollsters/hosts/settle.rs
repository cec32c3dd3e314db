//! Defines [`SETTLE`], the minimum silence before a host is down. [`SettleTimer`] remains only as a released item.
//!
//! Pure: no I/O and no clock.
//!
//! After a local outage or a restart, hosts reappear at different times as ARP or NDP requests are retried. Without the
//! delay, the slower ones would be reported as down.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::super::ping::verdict::PingVerdict;
use super::judge::missing;
use crate::model::FailReason;

#[doc(hidden)]
#[deprecated(note = "renamed to `SettleTimer`")]
pub use self::SettleTimer as Sight;

/// How long Linux asks for a neighbour before it gives up: three requests, a second apart.
pub const SETTLE: Duration = Duration::from_secs(3);

/// What an observer knows of its own sight.
#[derive(Debug, Clone, Default)]
pub struct SettleTimer {
    clear_since: BTreeMap<String, Instant>,
}

impl SettleTimer {
    /// Takes in one network's verdicts of the round that was due `now`, and gives them back without
    /// the losses that come too soon.
    pub fn settled(
        &mut self,
        network: &str,
        verdicts: Vec<PingVerdict>,
        now: Instant,
    ) -> Vec<PingVerdict> {
        let lacks_all = missing(&verdicts).iter().any(|(host, _)| host.is_none());
        if lacks_all {
            self.clear_since.remove(network);
            return verdicts;
        }
        let since = *self.clear_since.entry(network.to_owned()).or_insert(now);
        if now.saturating_duration_since(since) >= SETTLE {
            return verdicts;
        }
        let without_losses = verdicts.into_iter().map(|verdict| match verdict {
            Ok(result) if !result.is_up() => Err(FailReason::NoWitness),
            other => other,
        });
        without_losses.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::ping::verdict::PingResult;
    use super::*;
    use crate::clock;
    use crate::model::GatewayStatus;

    #[test]
    fn a_loss_counts_once_the_network_has_been_seen_clearly_for_a_while() {
        let of = |status| {
            Ok(PingResult {
                status,
                loss_ratio: 0.0,
                rtt: None,
            })
        };
        let (up, lost) = (of(GatewayStatus::Answered), of(GatewayStatus::Silent));
        let blind = Err(FailReason::NoWitness);
        let start = clock::now();
        let mut sight = SettleTimer::default();
        let mut see = |second, verdicts: &[PingVerdict]| {
            let now = start + Duration::from_secs(second);
            sight.settled("m", verdicts.to_vec(), now)
        };
        for second in 0..3 {
            assert_eq!(see(second, &[up, lost]), [up, blind], "a start, {second} s");
        }
        assert_eq!(see(3, &[up, lost]), [up, lost]);
        assert_eq!(see(4, &[up, lost]), [up, lost]);
        assert_eq!(see(5, &[blind, blind]), [blind, blind]);
        for second in 6..9 {
            assert_eq!(see(second, &[up, lost]), [up, blind], "{second} s");
        }
        assert_eq!(see(9, &[up, lost]), [up, lost]);
        let ours = Err(FailReason::NoBuffers);
        assert_eq!(see(10, &[up, ours]), [up, ours], "of one host alone");
        assert_eq!(see(11, &[up, lost]), [up, lost]);
        assert_eq!(see(12, &[ours, ours]), [ours, ours]);
        assert_eq!(see(13, &[up, lost]), [up, blind]);
    }
}
