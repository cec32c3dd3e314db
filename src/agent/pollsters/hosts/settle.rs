//! Defines [`SETTLE`], the minimum time without replies before a host counts as down. [`SettleTimer`] is kept only
//! because it is part of the released API.
//!
//! Pure: no I/O and no clock.
//!
//! After a local outage or a restart, hosts reappear at different times as ARP or NDP requests are retried. Without the
//! delay, the slower ones would be reported as down.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_model::FailReason;

use super::super::ping::verdict::PingVerdict;
use super::judge::missing;

/// Duration of Linux's neighbour resolution before it fails: three requests, one second apart.
pub const SETTLE: Duration = Duration::from_secs(3);

/// Tracks the time at which each network last became observable, meaning that probes of it gave valid results.
#[derive(Debug, Clone, Default)]
pub struct SettleTimer {
    observable_since: BTreeMap<String, Instant>,
}

impl SettleTimer {
    /// Filters one network's verdicts for the round due at `now`. Losses within [`SETTLE`] of the network becoming
    /// observable are replaced by `NoWitness`, which means that the host's state is unknown.
    pub fn settled(
        &mut self,
        network: &str,
        verdicts: Vec<PingVerdict>,
        now: Instant,
    ) -> Vec<PingVerdict> {
        // `missing` lists the reasons for unknown verdicts. A reason without a host affects the whole network.
        let has_network_failure = missing(&verdicts).iter().any(|(host, _)| host.is_none());
        if has_network_failure {
            self.observable_since.remove(network);
            return verdicts;
        }
        let since = *self
            .observable_since
            .entry(network.to_owned())
            .or_insert(now);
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
    use ha_model::GatewayStatus;
    use ha_support::clock;

    use super::super::super::ping::verdict::PingResult;
    use super::*;

    #[test]
    fn loss_counts_only_after_the_settle_time() {
        let of = |status| {
            Ok(PingResult {
                status,
                loss_ratio: 0.0,
                rtt: None,
            })
        };
        let up = of(GatewayStatus::Answered);
        let lost = of(GatewayStatus::Silent);
        let no_witness = Err(FailReason::NoWitness);
        let start = clock::now();
        let mut timer = SettleTimer::default();
        let mut see = |second, verdicts: &[PingVerdict]| {
            let now = start + Duration::from_secs(second);
            timer.settled("m", verdicts.to_vec(), now)
        };
        for second in 0..3 {
            assert_eq!(
                see(second, &[up, lost]),
                [up, no_witness],
                "a start, {second} s"
            );
        }
        assert_eq!(see(3, &[up, lost]), [up, lost]);
        assert_eq!(see(4, &[up, lost]), [up, lost]);
        assert_eq!(see(5, &[no_witness, no_witness]), [no_witness, no_witness]);
        for second in 6..9 {
            assert_eq!(see(second, &[up, lost]), [up, no_witness], "{second} s");
        }
        assert_eq!(see(9, &[up, lost]), [up, lost]);
        let local_fault = Err(FailReason::NoBuffers);
        assert_eq!(
            see(10, &[up, local_fault]),
            [up, local_fault],
            "of one host alone"
        );
        assert_eq!(see(11, &[up, lost]), [up, lost]);
        assert_eq!(
            see(12, &[local_fault, local_fault]),
            [local_fault, local_fault]
        );
        assert_eq!(see(13, &[up, lost]), [up, no_witness]);
    }
}
