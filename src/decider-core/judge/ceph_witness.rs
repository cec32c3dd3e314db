//! Asks Ceph whether the guests of a host that is down still work.
//!
//! QEMU keeps a session at a Ceph monitor for each RBD disk. The monitor ends a session five minutes after its last
//! keepalive. So if a host's sessions have ended, its guests are dead or stopped, and not merely busy. The decider may
//! then power the host off without an operator's approval. It still has to do so before any evacuation.
//!
//! [`poll_sessions`] requests the monitors' sessions, [`record_sessions`] stores each reading, and [`assess_sessions`]
//! draws the conclusion for one host. The host's storage level names its Ceph cluster and addresses. A *bystander* is a
//! healthy host whose sessions a reading must show to count as complete.

use std::collections::BTreeSet;
use std::time::Duration;

use super::case::CephClients;
use crate::memory::requests::Finished;
use crate::survey::host_instances::HostInstances;
use crate::{
    Action, Case, Facts, Guest, Host, HostRecord, Phase, Sessions, State, StorageLevel, Timer,
    VmState, seconds,
};

/// How long a host is down before the sessions are read. Most failed hosts are fenced by then, and until then even a
/// dead host's sessions still exist.
const READ_AFTER: Duration = seconds(60);
/// The interval between readings.
const READ_INTERVAL: Duration = seconds(10);

/// How long after a host's death its sessions have certainly timed out, with Ceph's default `mon_session_timeout`.
const SESSION_TIMEOUT_MAX: Duration = seconds(7 * 60);

/// Maximum number of healthy hosts whose sessions a reading must show.
const BYSTANDERS_MAX: usize = 5;

impl Case {
    /// Whether something on the host still talks to Ceph. Had the host died when it was last seen, its sessions would
    /// have ended within `SESSION_TIMEOUT_MAX`, so a session that outlasts that time belongs to a running client.
    pub(crate) fn has_live_ceph_client(&self) -> bool {
        let mut last_seen_times = self.last_signs().into_iter().chain(self.failure_began_at());
        self.ceph_clients == CephClients::Connected
            && last_seen_times.all(|at| self.timer().observed_for(at) >= SESSION_TIMEOUT_MAX)
    }

    /// Whether the decider knows all addresses from which the host talks to Ceph. That needs a verified storage level,
    /// no client at an unlisted address, and an agent whose last report is not out of date.
    pub(crate) fn knows_ceph_clients(&self) -> bool {
        let Some(level) = &self.devices.storage else {
            return false;
        };
        self.record.is_verified(&level.id, &self.host)
            && !self.record.has_unlisted_clients
            && !self.has_outlived_its_agent()
    }
}

impl HostRecord {
    /// Records that a monitor shows a session at the host's addresses. That is known only for the host's current boot.
    pub(crate) fn note_session(&mut self, host: &Host) {
        self.ceph_client_boot.clone_from(&host.boot_id);
    }

    /// Whether a monitor has shown a session at the host's addresses during its current boot.
    fn has_had_sessions(&self, host: &Host) -> bool {
        host.boot_id.is_some() && self.ceph_client_boot == host.boot_id
    }

    /// Whether Ceph's sessions can show that the guest is not working: it is inactive anyway, or it has a disk on the
    /// cluster of the host's storage level, and so needs a session there.
    pub(crate) fn can_sessions_show_stop_of(&self, guest: &Guest) -> bool {
        !guest.is_active() || guest.uses_ceph(self.ceph())
    }
}

/// Returns what the sessions show about the case's host. Notes in its record if they show one of its clients.
pub(crate) fn assess_sessions(
    case: &mut Case,
    state: &State,
    host_instances: Option<HostInstances<'_>>,
) -> CephClients {
    let Some(level) = &case.devices.storage else {
        return CephClients::Unknown;
    };
    let Some(failed_at) = case.failure_began_at() else {
        return CephClients::Unknown;
    };
    if !case.knows_ceph_clients() {
        return CephClients::Unknown;
    }
    let history = state.sessions.get(&level.cluster);
    let is_connected = history.is_some_and(|history| {
        history.has_session_at(&level.addresses_to_block(&case.host, &case.record))
    });
    if is_connected {
        case.record.note_session(&case.host);
    }
    let is_certainly_absent =
        !is_connected && history.is_some_and(|history| history.is_conclusive(case.timer()));
    // A missing session is evidence only if a monitor has shown one at these addresses since the host's last boot.
    // Otherwise the decider may be looking for the wrong addresses.
    let have_sessions_ended = is_certainly_absent && case.record.has_had_sessions(&case.host);
    if have_sessions_ended {
        let have_all_guests_stopped =
            host_instances.is_some_and(|surveyed| all_guests_need_sessions(&case.record, surveyed));
        return if have_all_guests_stopped {
            CephClients::Gone
        } else {
            CephClients::Absent
        };
    }
    let may_still_time_out = case.timer().age(failed_at) < SESSION_TIMEOUT_MAX;
    if may_still_time_out && is_timeout_worth_awaiting(case, host_instances) {
        CephClients::Awaited
    } else if is_connected {
        CephClients::Connected
    } else {
        CephClients::Unknown
    }
}

/// Whether the end of the host's sessions could show that its guests have stopped, or that the host itself is dead.
fn is_timeout_worth_awaiting(case: &Case, host_instances: Option<HostInstances<'_>>) -> bool {
    let Some(host_instances) = host_instances else {
        // The guests are not known yet, and may all need a session.
        return true;
    };
    let is_unresponsive_client = !case.host.responds() && case.record.has_had_sessions(&case.host);
    is_unresponsive_client || all_guests_need_sessions(&case.record, host_instances)
}

/// Whether the end of the host's Ceph sessions would show that all of its guests have stopped.
///
/// That needs three things: the agent has reported every instance that Nova has as active there, at least one guest was
/// running, and every running guest had a disk on this Ceph cluster.
fn all_guests_need_sessions(record: &HostRecord, host_instances: HostInstances<'_>) -> bool {
    let are_all_reported = host_instances
        .residents()
        .filter(|server| server.vm_state == VmState::Active)
        .all(|server| host_instances.own_guest(&server.id).is_some());
    are_all_reported
        && host_instances.own_guests().any(Guest::is_active)
        && host_instances
            .own_guests()
            .all(|guest| record.can_sessions_show_stop_of(guest))
}

/// Reads the sessions of each cluster on which a host with instances is down, and is not fenced or has returned since.
pub(crate) fn poll_sessions(state: &mut State, facts: &Facts, timer: Timer) {
    let clusters = clusters_to_read(state, facts, timer);
    // The readings of a cluster that is no longer polled would become outdated.
    state
        .sessions
        .retain(|cluster, _| clusters.contains(cluster));
    for cluster in clusters {
        let history = state.sessions.entry(cluster.clone()).or_default();
        if timer.is_due(history.attempted_at, READ_INTERVAL)
            && !state.requests.is_listing_sessions(cluster)
        {
            let action = list_sessions_action(state, facts, cluster);
            state.requests.send_for_fleet(action, timer.now);
        }
    }
}

fn clusters_to_read<'a>(state: &State, facts: &'a Facts, timer: Timer) -> BTreeSet<&'a String> {
    let mut clusters = BTreeSet::new();
    for (name, memory) in &state.host_memories {
        let Some(since) = memory.observed.down_since() else {
            continue;
        };
        if memory.observed.has_no_instances() || timer.age(since) < READ_AFTER {
            continue;
        }
        if let Some(level) = storage_level(facts, name)
            && may_need_a_fence(state, name)
        {
            clusters.insert(&level.cluster);
        }
    }
    clusters
}

/// Whether the host is not abandoned, and is not fenced or has returned since.
fn may_need_a_fence(state: &State, name: &str) -> bool {
    let is_unfenced =
        state.stored.incidents.get(name).is_none_or(|incident| {
            incident.fenced_at.is_none() || incident.phase == Phase::Releasing
        });
    let record = state.stored.hosts.get(name);
    is_unfenced && record.is_some_and(|record| !record.is_abandoned)
}

/// Builds the request for a cluster's sessions. It names some healthy hosts that have had sessions, so that a reading
/// that lacks them can be recognised as incomplete.
fn list_sessions_action(state: &State, facts: &Facts, cluster: &str) -> Action {
    let is_bystander = |name: &str, record: &HostRecord| {
        storage_level(facts, name).is_some_and(|level| level.cluster == cluster)
            && facts
                .hosts
                .get(name)
                .is_some_and(|host| host.is_healthy() && record.has_had_sessions(host))
    };
    let bystanders: Vec<(&String, &HostRecord)> = state
        .stored
        .hosts
        .iter()
        .filter(|(name, record)| is_bystander(name, record))
        .take(BYSTANDERS_MAX)
        .collect();
    // The bystanders are all on this cluster, so their records hold its ID and its monitors.
    Action::ListSessions {
        cluster: cluster.to_owned(),
        fsid: bystanders
            .iter()
            .find_map(|(_, record)| record.ceph_fsid.clone()),
        monitors: bystanders
            .iter()
            .flat_map(|(_, record)| &record.ceph_monitors)
            .copied()
            .collect(),
        bystanders: bystanders.iter().map(|(name, _)| (*name).clone()).collect(),
    }
}

fn storage_level<'a>(facts: &'a Facts, name: &str) -> Option<&'a StorageLevel> {
    facts.devices.get(name)?.storage.as_ref()
}

/// Records a reading. It is incomplete if it lacks a healthy host that runs a guest on the cluster.
pub(crate) fn record_sessions(
    state: &mut State,
    facts: &Facts,
    cluster: &str,
    finished: &Finished<&Sessions>,
) {
    let addresses_of = |name: &String| {
        let level = storage_level(facts, name)?;
        let host = facts.hosts.get(name)?;
        let record = state.stored.hosts.get(name)?;
        Some(level.addresses_to_block(host, record))
    };
    let is_complete = |sessions: &Sessions| {
        sessions
            .expected
            .iter()
            .filter_map(addresses_of)
            .all(|addresses| !addresses.is_disjoint(&sessions.clients))
    };
    let timer = Timer {
        now: finished.at,
        continuous_since: facts.decider.continuous_since,
    };
    if let Some(history) = state.sessions.get_mut(cluster) {
        history.record(finished, is_complete, timer);
    }
}
