//! Asks Ceph whether the guests of a host that is down still work.
//!
//! QEMU has a monitor session for each RBD disk. A monitor ends it five minutes after its last keepalive, which a dead
//! or stopped client no longer sends, and a busy one does. The answer only replaces an approval; it is no fence.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::memory::requests::Finished;
use crate::survey::host_instances::HostInstances;
use crate::{Action, Case, Facts, Guest, Host, HostRecord, Phase, Sessions, State, Timer, seconds};

/// How long a host is down before the sessions are read. Most are fenced by then, and their own sessions still exist.
const READ_AFTER: Duration = seconds(60);
const READ_INTERVAL: Duration = seconds(10);
/// The interval once every host has been down for `ANSWER_WAIT`.
const IDLE_INTERVAL: Duration = seconds(30);

/// How long after a failure Ceph should have answered, with its default `mon_session_timeout`.
const ANSWER_WAIT: Duration = seconds(7 * 60);

/// Maximum number of healthy hosts whose sessions a reading must show.
const BYSTANDERS_MAX: usize = 5;

/// What the monitors' sessions show about a host that is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CephClients {
    /// Ceph cannot tell, or the readings are in doubt.
    #[default]
    Unknown,
    /// The sessions would not have timed out yet.
    Awaited,
    Connected,
    /// The host has no session, but it ran no guest, or one that works without a session.
    Absent,
    /// The host has no session, and each of its guests had one.
    Gone,
}

impl CephClients {
    pub(crate) fn has_no_session(self) -> bool {
        matches!(self, CephClients::Absent | CephClients::Gone)
    }

    /// Describes the finding as an addition to a gate's detail.
    pub(crate) fn remark(self) -> &'static str {
        match self {
            CephClients::Unknown => "",
            CephClients::Awaited => "; waiting for its Ceph sessions to end",
            CephClients::Connected => "; it still has Ceph sessions",
            CephClients::Absent => "; it has no Ceph session, but may work without one",
            CephClients::Gone => "; its Ceph sessions have ended",
        }
    }
}

impl Case {
    /// Whether the host has a session that would have timed out, had it died at its last sign.
    pub(crate) fn has_live_ceph_client(&self) -> bool {
        let mut signs = self.last_signs().into_iter().chain(self.trouble_since());
        self.ceph_clients == CephClients::Connected
            && signs.all(|at| self.timer().held(at) >= ANSWER_WAIT)
    }

    /// Whether the addresses of the host's Ceph clients are known.
    pub(crate) fn knows_ceph_clients(&self) -> bool {
        let mut level = self.devices.storage.iter();
        level.any(|it| self.record.is_verified(&it.id, &self.host))
            && !self.record.has_unlisted_clients
            && !self.has_outlived_its_agent()
    }
}

impl HostRecord {
    fn has_had_sessions(&self, host: &Host) -> bool {
        host.boot_id.is_some() && self.ceph_client_boot == host.boot_id
    }

    /// Whether the guest cannot work without a session on the cluster of the host's storage level.
    pub(crate) fn is_witnessed(&self, guest: &Guest) -> bool {
        !guest.is_active() || guest.uses_ceph(self.ceph())
    }
}

/// Returns what the sessions show about the case's host. Notes in its record if they show one of its clients.
pub(crate) fn consult(
    case: &mut Case,
    state: &State,
    host_instances: Option<HostInstances<'_>>,
) -> CephClients {
    let level = case
        .devices
        .storage
        .as_ref()
        .filter(|_| case.knows_ceph_clients());
    let Some((level, since)) = level.zip(case.trouble_since()) else {
        return CephClients::Unknown;
    };
    let history = state.sessions.get(&level.cluster);
    let is_connected = history.is_some_and(|it| it.shows(&level.clients(&case.host, &case.record)));
    if is_connected {
        case.record.ceph_client_boot.clone_from(&case.host.boot_id);
    }
    let is_absent = !is_connected
        && case.record.has_had_sessions(&case.host)
        && history.is_some_and(|it| it.is_conclusive(case.timer()));
    let is_witnessed = host_instances.is_some_and(|it| {
        let mut active = it.residents().filter(|server| server.vm_state == "active");
        active.all(|server| it.own_guest(&server.id).is_some())
            && it.own_guests().any(Guest::is_active)
            && it.own_guests().all(|guest| case.record.is_witnessed(guest))
    });
    // For a host that answers nowhere, the end of its sessions is an answer even if some guests never had one.
    let is_dead_client = !case.host.responds() && case.record.has_had_sessions(&case.host);
    let may_answer = is_witnessed || is_dead_client || host_instances.is_none();
    match (is_absent, is_witnessed) {
        (true, true) => CephClients::Gone,
        (true, false) => CephClients::Absent,
        (false, _) if may_answer && case.timer().age(since) < ANSWER_WAIT => CephClients::Awaited,
        (false, _) if is_connected => CephClients::Connected,
        (false, _) => CephClients::Unknown,
    }
}

/// Reads the sessions of each cluster on which a host with instances is down, and is not fenced or has returned since.
pub(crate) fn poll(state: &mut State, facts: &Facts, timer: Timer) {
    let mut intervals: BTreeMap<&String, Duration> = BTreeMap::new();
    for (name, memory) in &state.host_memories {
        if let Some(since) = memory
            .down_since
            .filter(|at| !memory.is_empty && timer.age(*at) >= READ_AFTER)
            && let Some(level) = facts.devices.get(name).and_then(|it| it.storage.as_ref())
            && state.stored.incidents.get(name).is_none_or(|incident| {
                incident.fenced_at.is_none() || incident.phase == Phase::Releasing
            })
            && state
                .stored
                .hosts
                .get(name)
                .is_some_and(|it| !it.is_abandoned)
        {
            let interval = intervals.entry(&level.cluster).or_insert(IDLE_INTERVAL);
            if timer.held(since) < ANSWER_WAIT {
                *interval = READ_INTERVAL;
            }
        }
    }
    state
        .sessions
        .retain(|cluster, _| intervals.contains_key(cluster));
    for (cluster, interval) in intervals {
        let history = state.sessions.entry(cluster.clone()).or_default();
        if !timer.is_due(history.attempted_at, interval)
            || state.requests.is_listing_sessions(cluster)
        {
            continue;
        }
        let bystanders = state.stored.hosts.iter().filter(|(name, record)| {
            let level = facts.devices.get(*name).and_then(|it| it.storage.as_ref());
            level.is_some_and(|it| it.cluster == *cluster)
                && facts
                    .hosts
                    .get(*name)
                    .is_some_and(|it| it.is_healthy() && record.has_had_sessions(it))
        });
        let bystanders = bystanders.take(BYSTANDERS_MAX);
        let monitors = bystanders.clone().flat_map(|(_, it)| &it.ceph_monitors);
        let fsid = bystanders
            .clone()
            .find_map(|(_, record)| record.ceph_fsid.clone());
        let action = Action::ListSessions {
            cluster: cluster.clone(),
            fsid,
            monitors: monitors.copied().collect(),
            bystanders: bystanders.map(|(name, _)| name.clone()).collect(),
        };
        state.requests.send("", None, action, timer.now);
    }
}

/// Records a reading. It is incomplete if it lacks a healthy host that runs a guest on the cluster.
pub(crate) fn record(
    state: &mut State,
    facts: &Facts,
    cluster: &str,
    finished: &Finished<&Sessions>,
) {
    let clients = |name: &String| {
        let level = facts.devices.get(name)?.storage.as_ref()?;
        Some(level.clients(facts.hosts.get(name)?, state.stored.hosts.get(name)?))
    };
    let is_complete = |sessions: &Sessions| {
        sessions
            .expected
            .iter()
            .filter_map(clients)
            .all(|it| !it.is_disjoint(&sessions.clients))
    };
    let timer = Timer {
        now: finished.at,
        continuous_since: facts.decider.continuous_since,
    };
    if let Some(history) = state.sessions.get_mut(cluster) {
        history.record(finished, is_complete, timer);
    }
}
