//! Finds a host whose storage still works although one of its paths has failed, and opens a drain for it.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use super::records::{Drain, Incident, Phase, Verdict};
use super::report::EventKind;
use super::timer::{between, seconds};
use super::turn::Turn;

/// How long a host is left alone after an operator has ended its drain.
const DECLINED_FOR: Duration = seconds(24 * 3600);

/// The number of other hosts that must have the path, if that many use it.
const WITNESSES: usize = 2;

/// Opens an incident if the host alone has lacked a path for long enough.
pub(super) fn open(turn: &mut Turn<'_>, id: u64) -> Option<Incident> {
    let (case, timer) = (&turn.case, turn.timer);
    let is_declined =
        (case.record.drain_declined_at).is_some_and(|at| timer.is_within(at, DECLINED_FOR));
    if case.policy.drain_mode.is_none()
        || turn.finding.verdict != Verdict::Healthy
        || turn.service().is_none()
        || is_declined
    {
        return None;
    }
    let lasting = (turn.watch.faulty_paths).lasting(case.policy.drain_after, timer);
    let paths = BTreeSet::from_iter(lasting.filter(|it| is_own_fault(turn, it)).cloned());
    if paths.is_empty() {
        return None;
    }
    let message = format!(
        "degraded: {} lost or lossy for {} s, but reachable from other hosts",
        Vec::from_iter(paths.iter().map(String::as_str)).join(", "),
        case.policy.drain_after.as_secs()
    );
    turn.log(EventKind::Opened, message);
    Some(Incident {
        phase: Phase::Degraded,
        failed_at: timer.now,
        drain: Some(Drain {
            paths,
            ..Drain::default()
        }),
        ..turn.new_incident(id, Verdict::Degraded)
    })
}

/// Whether few hosts of the cluster lack the path, and enough others have had it throughout `drain_after`.
pub(super) fn is_own_fault(turn: &Turn<'_>, address: &str) -> bool {
    let (case, timer) = (&turn.case, turn.timer);
    let Some(own) = case.host.path(address) else {
        return false;
    };
    let limit = case.policy.mass_failure_hosts as usize;
    let (mut users, mut faulty, mut witnesses) = (1_usize, 1, 0);
    for (name, host) in &turn.facts.hosts {
        let is_peer = host.cluster_key() == case.host.cluster_key()
            && host.is_alive()
            && *name != case.name
            && !turn.services.unknown_agents.contains(name);
        let path = host
            .path(address)
            .filter(|it| is_peer && it.source == own.source);
        let Some(path) = path else { continue };
        let has_had_it = |since| between(since, timer.now) >= case.policy.drain_after;
        users += 1;
        faulty += usize::from(path.is_faulty(timer));
        witnesses += usize::from(path.up_since.is_some_and(has_had_it));
        if faulty > limit.max(1) {
            return false;
        }
    }
    let below_half = (users - 1) / 2;
    faulty <= below_half.max(1) && witnesses >= (users - 1).clamp(1, WITNESSES)
}
