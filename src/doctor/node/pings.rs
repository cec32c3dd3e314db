//! Sends small pings for checks that first need to know whether a host is reachable.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crate::model::FailReason;
use crate::pollsters::ping::prober::{self, ProbeResults};
use crate::pollsters::ping::round::{Plan, ProbeTally, ProbeTarget};

/// So many that somebody who answers every other one is seldom taken for silent. Most are answered at once, and
/// then nothing is waited for.
pub(super) const PLAN: Plan = Plan {
    count: 5,
    spacing: Duration::from_millis(20),
    timeout: Duration::from_millis(400),
    enough: 1,
};

/// Who answers, by whichever way; or why nobody could be asked.
pub(super) fn answering(aims: Vec<ProbeTarget>) -> Result<BTreeSet<IpAddr>, FailReason> {
    let addresses: Vec<IpAddr> = aims.iter().map(|aim| aim.address).collect();
    let findings = prober::probe(PLAN, aims, &[]);
    let mut faults = findings.tallies.iter().map(|tally| tally.fault);
    match faults.next().flatten() {
        Some(reason) if faults.all(|fault| fault.is_some()) => Err(reason),
        _ => Ok(answered(addresses.into_iter(), &findings)),
    }
}

/// Whose probes were answered, in the order of the aims. One that is late is an answer here.
pub(super) fn answered(
    addresses: impl Iterator<Item = IpAddr>,
    findings: &ProbeResults,
) -> BTreeSet<IpAddr> {
    let has_answered = |tally: &ProbeTally| tally.answered + tally.too_late > 0;
    let tallies = addresses.zip(&findings.tallies);
    let answered = tallies.filter(|(_, tally)| has_answered(tally));
    answered.map(|(address, _)| address).collect()
}

/// What to do where this process couldn't ask; the agent may do what whoever checks may not.
pub(super) fn advice(reason: FailReason) -> &'static str {
    match reason {
        FailReason::NoPermission => "run the check as root, or as the agent's user",
        other => other.advice(),
    }
}
