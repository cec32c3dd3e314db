//! Sends small pings for checks that first need to know whether a host is reachable.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ha_model::FailReason;

use crate::pollsters::ping::prober::{self, ProbeResults};
use crate::pollsters::ping::round::{Plan, ProbeTally, ProbeTarget};

/// Sends up to five pings, so that a host with 50% loss is rarely mistaken for an unreachable host. Probing ends at the
/// first reply, which is usually immediate.
pub(super) const PLAN: Plan = Plan {
    count: 5,
    spacing: Duration::from_millis(20),
    timeout: Duration::from_millis(400),
    enough: 1,
};

/// Returns the addresses that answer pings over any route, or the reason why no ping could be sent.
pub(super) fn answering(probe_targets: Vec<ProbeTarget>) -> Result<BTreeSet<IpAddr>, FailReason> {
    let addresses: Vec<IpAddr> = probe_targets
        .iter()
        .map(|probe_target| probe_target.address)
        .collect();
    let results = prober::probe(PLAN, probe_targets, &[]);
    // A local fault is an error only if it affects every target.
    if let Some(first) = results.tallies.first()
        && let Some(reason) = first.fault
        && results.tallies.iter().all(|tally| tally.fault.is_some())
    {
        return Err(reason);
    }
    Ok(answered(addresses.into_iter(), &results))
}

/// Returns the addresses that answered, counting late replies. `addresses` must be in the order of the probe targets.
pub(super) fn answered(
    addresses: impl Iterator<Item = IpAddr>,
    results: &ProbeResults,
) -> BTreeSet<IpAddr> {
    let has_answered = |tally: &ProbeTally| tally.answered + tally.too_late > 0;
    addresses
        .zip(&results.tallies)
        .filter(|(_, tally)| has_answered(tally))
        .map(|(address, _)| address)
        .collect()
}

/// Returns the advice for a probe that could not be sent. The agent may have permissions that the current user lacks.
pub(super) fn advice(reason: FailReason) -> &'static str {
    match reason {
        FailReason::NoPermission => "run the check as root, or as the agent's user",
        other => other.advice(),
    }
}
