//! Ends Ceph's wait for the clients of a host that is off.
//!
//! An evacuated guest cannot take its image's lock while Ceph lists the old client as a watcher, which it does for 30 s
//! after the client's last message. Blocklisting that client ends the wait. This is no fence: nothing waits for it, and
//! it is not repeated if it fails.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::Action;
use crate::judge::blocklist::reported_subnets;
use crate::turn::Turn;
use ha_model::UnknownReason;

/// Requests the eviction of the Ceph clients of a host that has just been confirmed off.
pub(crate) fn evict(turn: &mut Turn<'_>) {
    let case = &turn.case;
    let has_identity_conflict =
        case.host.heartbeat.unknown_reason() == Some(UnknownReason::IdentityConflict);
    // The addresses of a host that ran on without its agent may belong to another machine by now.
    if !case.devices.has_ceph || has_identity_conflict || case.has_outlived_its_agent() {
        return;
    }
    let mut addresses: BTreeSet<IpAddr> = reported_subnets(&case.host)
        .map(|subnet| subnet.address())
        .collect();
    // A client at an address that another host has too may belong to that host.
    for (name, other) in &turn.facts.hosts {
        if *name == case.name {
            continue;
        }
        for subnet in reported_subnets(other) {
            addresses.remove(&subnet.address());
        }
    }
    if !addresses.is_empty() {
        let what = "evicting the host's Ceph clients, to release their locks";
        turn.send_effect(Action::EvictCephClients { addresses }, what);
    }
}
