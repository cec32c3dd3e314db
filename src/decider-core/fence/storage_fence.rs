//! The storage fence: blocklists a host in Ceph when no power level works, and checks that the blocklist entries stay
//! in place.
//!
//! The host may keep running under this fence. Only the blocklist confirms the fence, and evidence that the host is
//! running does not invalidate it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ha_model::UnknownReason;

use super::blocklist::{unfenced_disk, unfenced_instance};
use super::fencing;
use super::fencing::CONFIRM_TIMEOUT;
use crate::judge::case::EVIDENCE_AGE_MAX;
use crate::judge::identity::UNLISTED_CLIENTS;
use crate::memory::host_memory::Attempt;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Approval, Blocklist, Cause, CephCluster, EventKind, FencedBy, Hold, Incident, NeedCode,
    POWER_AGE_MAX, Phase, StorageLevel, backoff, seconds,
};

/// How long a round waits for Ceph to mark the daemons of a host as down, which usually takes under 30 s from the fault.
const DAEMON_WAIT: Duration = seconds(30);

/// How often the entries of a host that is also off are read, and added again if they are missing.
const REINFORCE_INTERVAL: Duration = seconds(60);

impl Incident {
    /// Whether the host is fenced only by the Ceph blocklist, and not by a power-off.
    pub fn is_storage_fenced(&self) -> bool {
        matches!(&self.fence, Some(fence) if matches!(fence.by, FencedBy::Storage(_)))
    }
}

/// Returns the storage level if it is the next to try. A drill uses it only if that is the level under test.
pub(crate) fn due_level(turn: &Turn<'_>, incident: &Incident) -> Option<StorageLevel> {
    let level = turn.case.devices.storage.as_ref()?;
    let (round, next) = (&turn.memory.round, fencing::next_level(turn));
    let is_next = match &incident.drill {
        Some(drill) => drill.level == level.id,
        None => round.is_storage_first || next.is_none() || next == round.deferred,
    };
    (is_next && !fencing::has_failed(turn, &level.id)).then(|| level.clone())
}

/// Whether the incident is a drill of the storage level.
pub(crate) fn is_drilled(turn: &Turn<'_>, incident: &Incident) -> bool {
    incident
        .drill
        .as_ref()
        .is_some_and(|it| turn.case.devices.is_storage_level(&it.level))
}

/// Inspects the cluster just before a grace period ends, if no power level is likely to work.
pub(crate) fn read_ahead(turn: &mut Turn<'_>) {
    let Some(level) = &turn.case.devices.storage else {
        return;
    };
    let (cluster, pace) = (level.cluster.clone(), Pace::Routine(POWER_AGE_MAX));
    let unresponsive = fencing::unresponsive_level(turn);
    let is_first = turn
        .case
        .levels()
        .all(|it| Some(it) == unresponsive.as_ref());
    if is_first && turn.is_due(turn.memory.ceph.as_ref(), pace) {
        turn.read(Action::InspectCeph { cluster }, pace);
    }
}

/// Inspects the cluster, blocklists the host, and reads the blocklist back.
pub(crate) fn try_level(turn: &mut Turn<'_>, incident: &mut Incident, level: &StorageLevel) {
    let sent = incident.blocklist.as_ref().map(Blocklist::adding);
    let attempt = sent.as_ref().and_then(|it| turn.memory.attempts.get(it));
    let result = match attempt.cloned() {
        None => send(turn, incident, level),
        Some(Attempt::Pending) => Ok(()),
        Some(Attempt::Ended(ended, mark)) => match ended.result {
            Ok(()) => read_back(turn, incident, mark, turn.timer.held(ended.at)),
            Err(failure) => Err(failure.message),
        },
    };
    if let Err(why) = result {
        if let Some(action) = &sent {
            turn.memory.attempts.remove(action);
        }
        let message = format!("{} did not fence the host: {why}", level.id);
        if incident.drill.is_some() && incident.blocklist.is_none() {
            return turn.abort_drill(incident, message);
        }
        turn.log(EventKind::ActionFailed, message);
        turn.memory.round.awaits_ceph_since = None;
        turn.memory.round.failed.push(level.id.clone());
    }
}

/// Blocklists a host that is off, so that it cannot write even if it is switched on while no decider can react.
pub(crate) fn reinforce(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(level) = turn.case.devices.storage.clone() else {
        return;
    };
    let is_off = incident.fence.is_some() && !incident.is_storage_fenced();
    let last_attempt = turn.memory.round.reinforced_at;
    if !is_off || !turn.is_fence_recent() || !turn.timer.is_due(last_attempt, REINFORCE_INTERVAL) {
        return;
    }
    if let Some(blocklist) = &incident.blocklist
        && unblocked_address(turn, blocklist).is_none()
    {
        return turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(REINFORCE_INTERVAL));
    }
    let result = send(turn, incident, &level);
    let adding = incident.blocklist.as_ref().map(Blocklist::adding);
    if result.is_err() || adding.is_some_and(|action| turn.is_pending(&action)) {
        turn.memory.round.reinforced_at = Some(turn.timer.now);
    }
    if let (Err(why), None) = (result, last_attempt) {
        let message = format!("{} did not blocklist the host: {why}", level.id);
        turn.log(EventKind::ActionFailed, message);
    }
}

fn send(turn: &mut Turn<'_>, incident: &mut Incident, level: &StorageLevel) -> Result<(), String> {
    if !turn.may_act() {
        return Ok(());
    }
    let timer = turn.timer;
    let inspection = turn.memory.ceph.take();
    let Some(read) = inspection.filter(|it| timer.age(it.at) <= POWER_AGE_MAX) else {
        if turn.memory.round.awaits_ceph_since.is_some() {
            turn.wait("Ceph has not marked the host's monitor or OSD as down");
        }
        let cluster = level.cluster.clone();
        turn.read(Action::InspectCeph { cluster }, Pace::URGENT);
        return Ok(());
    };
    let cluster = read.result.map_err(|failure| failure.message)?;
    let case = &mut turn.case;
    case.record
        .note_cluster(&case.name, &case.host, level, turn.facts, &cluster);
    if let Some(why) = refusal(turn, incident, level, &cluster) {
        return Err(why);
    }
    // Ceph must confirm the failure of a host that runs its daemons. They may return while the host is listed.
    let clients = level.clients(&turn.case.host, &turn.case.record);
    let daemon = clients.intersection(&cluster.daemons).next();
    if let Some(address) = daemon.filter(|_| incident.blocklist.is_none()) {
        turn.wait("Ceph has not marked the host's monitor or OSD as down");
        let since = *turn.memory.round.awaits_ceph_since.get_or_insert(timer.now);
        return if timer.age(since) < DAEMON_WAIT {
            Ok(())
        } else {
            Err(format!("Ceph's monitor or OSD at {address} is still up"))
        };
    }
    let mut blocklist = incident.blocklist.clone().unwrap_or_else(|| Blocklist {
        cluster: level.cluster.clone(),
        boot_id: turn.case.host.boot_id.clone(),
        ..Blocklist::default()
    });
    blocklist.addresses.extend(clients);
    blocklist.fsid = cluster.fsid;
    blocklist.monitors = cluster.monitors;
    let what = format!("blocklisting {}", blocklist.describe());
    if turn.act(blocklist.adding(), what) {
        incident.blocklist = Some(blocklist);
    }
    Ok(())
}

/// Why the level must not be used now.
fn refusal(
    turn: &Turn<'_>,
    incident: &Incident,
    level: &StorageLevel,
    cluster: &CephCluster,
) -> Option<String> {
    let case = &turn.case;
    if let Some(problem) = level.problem(&case.name, &case.host, &case.record, turn.facts) {
        return Some(problem);
    }
    if let Some(address) = case.record.unconfirmed(level, &case.host) {
        let why = format!("{address} is not verified as an address of the host");
        return Some(why);
    }
    let why = match (&incident.blocklist, case.host.heartbeat.unknown_reason()) {
        (_, Some(UnknownReason::IdentityConflict)) => {
            "several machines report under the host's name"
        }
        (Some(earlier), _) if earlier.cluster != level.cluster => {
            "the host is already blocklisted on another cluster"
        }
        (Some(_), _) => return None,
        (None, _) if turn.case.has_outlived_its_agent() => {
            "the host ran on without its agent, so its addresses and disks may have changed"
        }
        (None, _) if case.record.has_unlisted_clients => UNLISTED_CLIENTS,
        (None, _) if incident.drill.is_none() && releases_nothing(turn, cluster) => {
            "it would release no instance"
        }
        (None, _) => return None,
    };
    Some(why.to_owned())
}

fn releases_nothing(turn: &Turn<'_>, cluster: &CephCluster) -> bool {
    turn.host_instances().is_some_and(|host_instances| {
        let mut guests = host_instances.own_guests();
        guests.all(|guest| unfenced_disk(Some(guest), cluster.identity()).is_some())
            && host_instances.incoming_migrations().next().is_none()
    })
}

/// Confirms the fence by reading the blocklist back. Readings with a request ID up to `mark` predate the blocklist
/// change and are ignored. `waited` is the time since that change completed.
fn read_back(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    mark: u64,
    waited: Duration,
) -> Result<(), String> {
    let level = turn.case.devices.storage.clone();
    let Some((blocklist, level)) = incident.blocklist.as_ref().zip(level) else {
        return Ok(());
    };
    turn.memory.blocked.take_if(|read| read.id <= mark);
    let obstacle = match turn.memory.blocked.as_ref().map(|read| &read.result) {
        Some(Err(failure)) => failure.message.clone(),
        Some(Ok(blocked)) => match blocklist.addresses.difference(blocked).next() {
            Some(address) => format!("{address} is not in the blocklist"),
            None => {
                fencing::confirm(turn, incident, FencedBy::Storage(level.id));
                return Ok(());
            }
        },
        None => "the blocklist cannot be read".to_owned(),
    };
    if waited >= CONFIRM_TIMEOUT {
        return Err(obstacle);
    }
    turn.poll_blocklist(&blocklist.cluster, Pace::URGENT);
    Ok(())
}

/// Fences the host again if one of its addresses is missing from the blocklist. Returns whether it does.
pub(crate) fn restore_entries(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let Some(blocklist) = &incident.blocklist else {
        return false;
    };
    let Some(address) = unblocked_address(turn, blocklist) else {
        return false;
    };
    let why = format!(
        "{address} is not in the blocklist of ceph {}",
        blocklist.cluster
    );
    fencing::repeat(turn, incident, &why);
    // Try the storage level first, because the host may be writing now and the power levels have already failed.
    turn.memory.round.is_storage_first = true;
    true
}

/// Keeps the entries in place. Returns whether the host should also be powered off.
pub(crate) fn maintain(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    if restore_entries(turn, incident) {
        return false;
    }
    let Some(blocklist) = &incident.blocklist else {
        return false;
    };
    if turn.fresh_blocklist().is_some() {
        turn.memory.confirmed_at = Some(turn.timer.now);
    }
    let is_waiting = incident.any_instance(|one| one.is_held_by(None));
    let interval = if is_waiting {
        seconds(2)
    } else {
        backoff(turn.timer.age(incident.changed_at())).max(seconds(10))
    };
    turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(interval));

    let is_unreadable = matches!(&turn.memory.blocked, Some(read) if read.result.is_err());
    let is_underway = turn.is_powering_off();
    // A drill evacuates a running host, as a real failure may require.
    let is_rehearsing = is_drilled(turn, incident) && incident.phase != Phase::Evacuated;
    let needs_power_off = fencing::evidence_of_running(turn, incident).is_some() && !is_rehearsing
        || incident.any_instance(|one| one.is_held_by(Some(Hold::Withheld)))
        || is_waiting && is_unreadable;
    let is_running = turn.case.host.responds();
    if incident.phase == Phase::Evacuated && is_running && turn.memory.round.has_failed {
        let message = "the host is blocklisted but still running, and its copies of the evacuated guests may use the network; power it off";
        turn.need(NeedCode::FenceFailed, message);
    }
    let is_due = is_underway || needs_power_off && !(is_running && must_keep_role(turn, incident));
    is_due && !turn.case.is_own_host()
}

/// Whether a blocklisted host must stay on until an operator approves, because it may be keeping Ceph or the control
/// plane available. Its disks are safe meanwhile.
fn must_keep_role(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let (now, fenced_at) = (turn.timer.now, incident.fenced_at);
    let is_current = |it: &Approval| Some(it.at) >= fenced_at && (it.at..it.until).contains(&now);
    let is_approved = incident.approval.as_ref().is_some_and(is_current);
    let role_down = turn.case.peers.role_down.as_ref();
    let Some((role, other)) =
        role_down.filter(|_| !is_approved && turn.case.levels().next().is_some())
    else {
        return false;
    };
    let message = format!(
        "the host is blocklisted but still running; powering it off needs approval, because {other}, another {role} \
         node, is down. Repair that node, or run `compute-ha approve {}`",
        incident.id
    );
    turn.need_for(NeedCode::Approval, Some(Cause::RoleDown), message);
    true
}

/// Returns an address of the host that is missing from the blocklist, because the address is new or someone removed its
/// entry.
fn unblocked_address(turn: &Turn<'_>, blocklist: &Blocklist) -> Option<IpAddr> {
    let level = turn.case.devices.storage.as_ref();
    let clients = level.map_or(BTreeSet::new(), |level| {
        level.clients(&turn.case.host, &turn.case.record)
    });
    let new = clients.difference(&blocklist.addresses).next();
    let removed = || {
        blocklist
            .addresses
            .difference(turn.fresh_blocklist()?)
            .next()
    };
    new.or_else(removed).copied()
}

/// Whether a fresh read of the blocklist shows every address of the host.
pub(crate) fn holds(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_current = turn.timer.age(turn.case.host.read_at) <= EVIDENCE_AGE_MAX;
    incident.blocklist.as_ref().is_some_and(|blocklist| {
        is_current
            && turn.fresh_blocklist().is_some()
            && unblocked_address(turn, blocklist).is_none()
    })
}

/// Returns the reason why the instance is unsafe to evacuate despite the storage fence, if any.
pub(crate) fn withholds(
    blocklist: &Blocklist,
    host_instances: HostInstances<'_>,
    id: &str,
) -> Option<String> {
    let (server, guest) = (host_instances.server(id), host_instances.own_guest(id));
    let why = unfenced_instance(server, guest, blocklist.identity())?;
    Some(format!("not released by the storage fence: {why}"))
}
