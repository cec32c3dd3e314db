//! Finds a host whose storage still works although one of its paths has failed, and opens a drain for it.
//!
//! A *path* (`Gateway`) is one storage address or service that the host's agent probes. A *drain* live-migrates the
//! host's guests away before the remaining paths fail too. The *peers* are the other hosts of the cluster that use the
//! same path.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::turn::Turn;
use crate::{Drain, EventKind, Gateway, Incident, Phase, Verdict, between, seconds};

/// How long a host is left alone after an operator has ended its drain.
const DECLINED_FOR: Duration = seconds(24 * 3600);

/// The number of other hosts that must have the path, if that many use it.
const WITNESSES: usize = 2;

/// Opens an incident if the host alone has lacked a path for long enough.
pub(crate) fn open(turn: &mut Turn<'_>, id: u64) -> Option<Incident> {
    let case = &turn.case;
    let timer = turn.timer;
    let is_drainable = case.policy.drain_mode.is_some()
        && turn.finding.verdict == Verdict::Healthy
        && turn.service().is_some();
    let is_declined = case
        .record
        .drain_declined_at
        .is_some_and(|at| timer.is_within(at, DECLINED_FOR));
    if !is_drainable || is_declined {
        return None;
    }
    let paths: BTreeSet<String> = turn
        .memory
        .faulty_paths
        .lasting(case.policy.drain_after, timer)
        .filter(|address| is_fault_local_to_host(turn, address))
        .cloned()
        .collect();
    if paths.is_empty() {
        return None;
    }
    let addresses: Vec<&str> = paths.iter().map(String::as_str).collect();
    let message = format!(
        "degraded: {} lost or lossy for {} s, but reachable from other hosts",
        addresses.join(", "),
        case.policy.drain_after.as_secs()
    );
    turn.journal(EventKind::Opened, message);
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

/// Whether the path's fault lies with this host rather than with the storage, so that moving its guests would help. Few
/// hosts of the cluster may lack the path, and enough others must have had it throughout `drain_after`.
pub(crate) fn is_fault_local_to_host(turn: &Turn<'_>, address: &str) -> bool {
    if are_too_many_affected(turn, address, |path| path.is_faulty(turn.timer)) {
        return false;
    }
    let is_up_long_enough = |since| between(since, turn.timer.now) >= turn.case.policy.drain_after;
    let required = peer_paths(turn, address).take(WITNESSES).count().max(1);
    let witnesses =
        peer_paths(turn, address).filter(|path| path.up_since.is_some_and(is_up_long_enough));
    witnesses.take(required).count() == required
}

/// Whether so many hosts of the cluster report the path as lost now that a running drain should end.
///
/// This looks only at `is_lost`, unlike the check before a drain starts. A reading that arrives late also restarts a
/// path's `up_since`, and the load of the drain's own migrations can cause that. It must not end the drain.
pub(crate) fn has_spread(turn: &Turn<'_>, address: &str) -> bool {
    are_too_many_affected(turn, address, |path| path.is_lost)
}

/// Whether this host and the peers on which the path `is_affected` are too many to be drained. That is so if they are
/// more than `mass_failure_hosts`, or at least half of the hosts that use the path. One host alone is never too many.
fn are_too_many_affected(
    turn: &Turn<'_>,
    address: &str,
    is_affected: impl Fn(&Gateway) -> bool,
) -> bool {
    let limit = turn.case.policy.mass_failure_hosts as usize;
    let mut peers = 0_usize;
    // The host itself is affected, and one host is always allowed.
    let mut affected = 1;
    for path in peer_paths(turn, address) {
        peers += 1;
        if is_affected(path) {
            affected += 1;
        }
        if affected > limit.max(1) {
            return true;
        }
    }
    // The affected hosts must also be under half of the path's users, which are the peers and the host.
    affected > (peers / 2).max(1)
}

/// The same path on each other live host of the cluster that uses it.
fn peer_paths<'a>(turn: &'a Turn<'_>, address: &'a str) -> impl Iterator<Item = &'a Gateway> {
    let case = &turn.case;
    let own_path = case.host.path(address);
    turn.facts.hosts.iter().filter_map(move |(name, host)| {
        let source = &own_path?.source;
        let is_peer =
            host.cluster_key() == case.host.cluster_key() && host.is_alive() && *name != case.name;
        if !is_peer || turn.services.unknown_agents.contains(name) {
            return None;
        }
        // The same address can stand for other storage on another host.
        host.path(address).filter(|path| path.source == *source)
    })
}
