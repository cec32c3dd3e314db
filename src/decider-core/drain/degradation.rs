//! Finds a host whose storage still works although one of its paths has failed, and opens a drain for it.
//!
//! A drain live-migrates the host's guests away before the remaining paths fail too. The *peers* are the other hosts of
//! the cluster that use the same path.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::turn::Turn;
use crate::{Drain, EventKind, Gateway, Incident, Phase, Verdict, between, seconds};

/// How long a host is left alone after an operator has ended its drain.
const PAUSE_AFTER_DECLINE: Duration = seconds(24 * 3600);

/// The number of peers on which the path must work before its fault is blamed on this host.
const WORKING_PEERS_REQUIRED: usize = 2;

/// Opens an incident if the host alone has lacked a path for long enough. `turn` is the state of this host in the
/// current round of decisions.
pub(crate) fn open(turn: &mut Turn<'_>, incident_id: u64) -> Option<Incident> {
    let case = &turn.case;
    let timer = turn.timer;
    let are_drains_enabled = case.policy.drain_mode.is_some();
    if !are_drains_enabled || turn.finding.verdict != Verdict::Healthy {
        return None;
    }
    let is_known_to_nova = turn.service().is_some();
    let is_declined = case
        .record
        .drain_declined_at
        .is_some_and(|at| timer.is_within(at, PAUSE_AFTER_DECLINE));
    if !is_known_to_nova || is_declined {
        return None;
    }
    let paths: BTreeSet<String> = turn
        .memory
        .faulty_paths
        .lost_and_faulty_for(case.policy.drain_after, timer)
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
        ..turn.new_incident(incident_id, Verdict::Degraded)
    })
}

/// Whether the path's fault lies with this host rather than with the storage, so that moving its guests would help. Few
/// hosts of the cluster may lack the path, and enough others must have had it throughout `drain_after`.
pub(crate) fn is_fault_local_to_host(turn: &Turn<'_>, address: &str) -> bool {
    if are_too_many_affected(turn, address, |path| path.is_faulty(turn.timer)) {
        return false;
    }
    let is_up_long_enough = |since| between(since, turn.timer.now) >= turn.case.policy.drain_after;
    // With fewer peers than required, the path must work on all of them. Without any, nothing shows whose fault it is.
    let peers_to_ask = peer_paths(turn, address)
        .take(WORKING_PEERS_REQUIRED)
        .count();
    if peers_to_ask == 0 {
        return false;
    }
    let working_peers = peer_paths(turn, address)
        .filter(|path| path.up_since.is_some_and(is_up_long_enough))
        .take(peers_to_ask)
        .count();
    working_peers == peers_to_ask
}

/// Whether so many hosts of the cluster report the path as lost now that a running drain should end.
///
/// Before a drain starts, a path that has only just come back counts as faulty too. Here it does not: the load of the
/// drain's own migrations can delay a reading, which makes a path look as if it had just come back.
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
    let affected_max = (turn.case.policy.mass_failure_hosts as usize).max(1);
    // Both counts start with this host.
    let mut using_path = 1_usize;
    let mut affected = 1;
    for path in peer_paths(turn, address) {
        using_path += 1;
        if is_affected(path) {
            affected += 1;
        }
        if affected > affected_max {
            return true;
        }
    }
    let is_at_least_half = 2 * affected >= using_path;
    affected > 1 && is_at_least_half
}

/// The same path on each other live host of the cluster that uses it.
fn peer_paths<'a>(turn: &'a Turn<'_>, address: &'a str) -> impl Iterator<Item = &'a Gateway> {
    let case = &turn.case;
    let own_path = case.host.path(address);
    turn.facts.hosts.iter().filter_map(move |(name, host)| {
        let own_storage = &own_path?.source;
        let is_peer =
            host.cluster_key() == case.host.cluster_key() && host.is_alive() && *name != case.name;
        // A host without a Nova service is no peer either.
        if !is_peer || turn.services.unknown_agents.contains(name) {
            return None;
        }
        // The same address can stand for other storage on another host.
        host.path(address)
            .filter(|path| path.source == *own_storage)
    })
}
