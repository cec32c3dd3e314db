//! The storage fence: blocklists a host in Ceph when no power level works, and checks that the blocklist entries stay
//! in place.
//!
//! The host may keep running under this fence. Only the blocklist confirms the fence, and evidence that the host is
//! running does not invalidate it.
//!
//! [`try_level`] is called in every step: it first inspects the cluster, then adds the entries, and then reads them
//! back. Afterwards, [`watch_entries`] keeps them in place. An instance is *withheld* from evacuation if the blocklist
//! does not cover all its disks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ha_model::UnknownReason;

use super::fencing;
use super::fencing::CONFIRM_TIMEOUT;
use crate::judge::case::EVIDENCE_AGE_MAX;
use crate::judge::identity::UNLISTED_CLIENTS;
use crate::memory::attempts::Attempt;
use crate::survey::disks::{unfenced_disk, unfenced_instance};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Blocklist, Case, Cause, CephCluster, EventKind, FOLLOWING_INTERVAL, FencedBy, Hold,
    Incident, NeedCode, POWER_AGE_MAX, Phase, RiskKind, StorageLevel, URGENT_INTERVAL, backoff,
    seconds,
};

/// How long a round waits for Ceph to mark the daemons of a host as down, which usually takes under 30 s from the
/// fault.
const DAEMON_WAIT: Duration = seconds(30);

/// How often the entries of a host that is also off are read, and added again if they are missing.
const WHILE_OFF_INTERVAL: Duration = seconds(60);

/// Why the storage level has failed to fence the host.
///
/// A function that returns `Result<(), LevelFailure>` takes one step of the fence. `Ok` only means that nothing has
/// failed so far: the next step continues until the fence is confirmed.
struct LevelFailure(String);

/// Returns the storage level if it is the next to try. A drill uses it only if that is the level under test.
pub(crate) fn due_level(turn: &Turn<'_>, incident: &Incident) -> Option<StorageLevel> {
    let level = turn.case.devices.storage.as_ref()?;
    if turn.memory.round.has_level_failed(&level.id) {
        return None;
    }
    let is_next = match &incident.drill {
        Some(drill) => drill.level == level.id,
        None => {
            // The storage level follows the power levels, but precedes one that has not answered.
            let round = &turn.memory.round;
            let power_level = fencing::next_level(turn);
            let are_power_levels_used_up =
                power_level.is_none() || power_level.as_ref() == round.deferred_level();
            round.is_storage_first() || are_power_levels_used_up
        }
    };
    is_next.then(|| level.clone())
}

/// Whether the incident is a drill of the storage level.
pub(crate) fn is_drilled(case: &Case, incident: &Incident) -> bool {
    incident
        .drill
        .as_ref()
        .is_some_and(|drill| case.devices.is_storage_level(&drill.level))
}

/// Inspects the cluster just before a grace period ends, if no power level is likely to work.
pub(crate) fn read_ahead(turn: &mut Turn<'_>) {
    let Some(level) = &turn.case.devices.storage else {
        return;
    };
    let cluster = level.cluster.clone();
    let pace = Pace::Routine(POWER_AGE_MAX);
    let unresponsive = fencing::unresponsive_level(turn);
    let has_no_responsive_level = turn
        .case
        .levels()
        .all(|power_level| Some(power_level) == unresponsive.as_ref());
    if has_no_responsive_level && turn.is_due(turn.memory.reads.ceph(), pace) {
        turn.send_read(Action::InspectCeph { cluster }, pace);
    }
}

/// Inspects the cluster, blocklists the host, and reads the blocklist back.
pub(crate) fn try_level(turn: &mut Turn<'_>, incident: &mut Incident, level: &StorageLevel) {
    let add_action = incident.blocklist.as_ref().map(Blocklist::add_action);
    let attempt = add_action
        .as_ref()
        .and_then(|action| turn.memory.attempts.get(action));
    let result = match attempt.cloned() {
        None => send_blocklist(turn, incident, level),
        Some(Attempt::Pending) => Ok(()),
        Some(Attempt::Ended {
            finished,
            last_request_id,
        }) => match finished.result {
            Ok(()) => {
                let waited = turn.timer.observed_for(finished.at);
                read_back(turn, incident, last_request_id, waited)
            }
            Err(failure) => Err(LevelFailure(failure.message)),
        },
    };
    if let Err(LevelFailure(why)) = result {
        // Forgetting the request lets the next round begin with a new inspection.
        if let Some(action) = &add_action {
            turn.memory.attempts.forget(action);
        }
        give_up_level(turn, incident, level, &why);
    }
}

/// Journals the failure, and marks the storage level as failed for this round.
fn give_up_level(turn: &mut Turn<'_>, incident: &mut Incident, level: &StorageLevel, why: &str) {
    let message = format!("{} did not fence the host: {why}", level.id);
    // A drill is simply aborted if no blocklist request has been sent. Once one has, the host's guests may have lost
    // their disks, so the drill has to go on like a real failover.
    if incident.drill.is_some() && incident.blocklist.is_none() {
        turn.abort_drill(incident, message);
        return;
    }
    turn.journal(EventKind::ActionFailed, message);
    turn.memory.round.on_storage_level_failed(level.id.clone());
}

/// Blocklists a host that is off, so that it cannot write even if it is switched on while no decider can react.
pub(crate) fn blocklist_while_off(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(level) = turn.case.devices.storage.clone() else {
        return;
    };
    let is_off = incident.fence.is_some() && !incident.is_storage_fenced();
    let last_attempt = turn.memory.round.extra_blocklist_tried_at();
    // Only a recent confirmation shows that the host is off. An older one may come from a restored backup, and
    // blocklisting would then cut off a host that is in service again.
    let is_known_off = is_off && turn.is_fence_recent();
    if !is_known_off {
        return;
    }

    // While no entry is known to be missing, only keep reading the blocklist.
    if let Some(blocklist) = &incident.blocklist
        && missing_address(turn, blocklist).is_none()
    {
        poll_while_off(turn, blocklist);
        return;
    }

    if !turn.timer.is_due(last_attempt, WHILE_OFF_INTERVAL) {
        return;
    }
    let result = send_blocklist(turn, incident, &level);
    let add_action = incident.blocklist.as_ref().map(Blocklist::add_action);
    let is_request_sent = add_action.is_some_and(|action| turn.is_pending(&action));
    // A step that only waits for the inspection is no attempt, so the next step goes on without a pause.
    if is_request_sent || result.is_err() {
        turn.memory.round.on_extra_blocklist_tried(turn.timer.now);
    }
    // The attempt is repeated every minute, so only a failure of the first is journalled.
    if let Err(LevelFailure(why)) = result
        && last_attempt.is_none()
    {
        let message = format!("{} did not blocklist the host: {why}", level.id);
        turn.journal(EventKind::ActionFailed, message);
    }
}

/// Reads the entries of a host that is off: once they have been added, and then at intervals.
fn poll_while_off(turn: &mut Turn<'_>, blocklist: &Blocklist) {
    match turn.memory.attempts.get(&blocklist.add_action()) {
        Some(Attempt::Pending) => return,
        Some(&Attempt::Ended {
            last_request_id, ..
        }) => turn.memory.reads.discard_blocklist_up_to(last_request_id),
        None => {}
    }
    turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(WHILE_OFF_INTERVAL));
}

/// Records whether a fresh reading of the blocklist shows all of the host's entries.
pub(crate) fn track_entries(turn: &Turn<'_>, incident: &mut Incident) {
    if let Some(blocklist) = &incident.blocklist
        && turn.fresh_blocklist().is_some()
    {
        let lacks_entry = missing_address(turn, blocklist).is_some();
        incident.on_blocklist_read(lacks_entry);
    }
}

/// Adds the host's addresses to the blocklist, once a fresh inspection of the cluster allows it.
fn send_blocklist(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    level: &StorageLevel,
) -> Result<(), LevelFailure> {
    if !turn.may_act() {
        return Ok(());
    }
    let timer = turn.timer;
    // Each inspection is used once, so that another attempt reads the cluster again.
    let inspection = turn.memory.reads.take_ceph();
    let Some(read) = inspection.filter(|read| timer.age(read.at) <= POWER_AGE_MAX) else {
        request_inspection(turn, level);
        return Ok(());
    };
    let cluster = read
        .result
        .map_err(|failure| LevelFailure(failure.message))?;
    let case = &mut turn.case;
    case.record
        .note_cluster(&case.name, &case.host, level, turn.facts, &cluster);
    if let Some(why) = reason_to_refuse(turn, incident, level, &cluster) {
        return Err(LevelFailure(why));
    }
    // If the host runs a monitor or an OSD, Ceph must first mark that daemon as down. The daemon may return while the
    // host is blocklisted, so restoring a missing entry does not wait for that.
    let clients = level.addresses_to_block(&turn.case.host, &turn.case.record);
    let is_first_request = incident.blocklist.is_none();
    if is_first_request && let Some(address) = clients.intersection(&cluster.daemons).next() {
        return await_daemon_down(turn, *address);
    }
    add_entries(turn, incident, level, cluster, clients);
    Ok(())
}

fn request_inspection(turn: &mut Turn<'_>, level: &StorageLevel) {
    if turn.memory.round.is_waiting_for_ceph() {
        turn.note_wait("Ceph has not marked the host's monitor or OSD as down");
    }
    let cluster = level.cluster.clone();
    turn.send_read(Action::InspectCeph { cluster }, Pace::URGENT);
}

/// Notes that the fence waits for Ceph to mark the daemon at `address` as down. Fails after `DAEMON_WAIT`.
fn await_daemon_down(turn: &mut Turn<'_>, address: IpAddr) -> Result<(), LevelFailure> {
    turn.note_wait("Ceph has not marked the host's monitor or OSD as down");
    let since = turn.memory.round.get_or_start_ceph_wait(turn.timer.now);
    if turn.timer.age(since) >= DAEMON_WAIT {
        let why = format!("Ceph's monitor or OSD at {address} is still up");
        return Err(LevelFailure(why));
    }
    Ok(())
}

/// Sends the request for the host's addresses, together with those of an earlier one, and records it in the incident.
fn add_entries(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    level: &StorageLevel,
    cluster: CephCluster,
    clients: BTreeSet<IpAddr>,
) {
    let mut blocklist = incident.blocklist.clone().unwrap_or_else(|| Blocklist {
        cluster: level.cluster.clone(),
        boot_id: turn.case.host.boot_id.clone(),
        is_precaution: incident.fence.is_some() && !incident.is_storage_fenced(),
        ..Blocklist::default()
    });
    blocklist.addresses.extend(clients);
    blocklist.fsid = cluster.fsid;
    blocklist.monitors = cluster.monitors;
    let what = format!("blocklisting {}", blocklist.describe());
    let is_sent = turn.send_effect(blocklist.add_action(), what);
    if is_sent {
        incident.on_blocklist_sent(blocklist);
    }
}

/// Returns why the storage level must not be used now.
fn reason_to_refuse(
    turn: &Turn<'_>,
    incident: &Incident,
    level: &StorageLevel,
    cluster: &CephCluster,
) -> Option<String> {
    let case = &turn.case;
    if let Some(problem) = level.problem(&case.name, &case.host, &case.record, turn.facts) {
        return Some(problem);
    }
    if let Some(address) = case.record.unconfirmed_address(level, &case.host) {
        let why = format!("{address} is not verified as an address of the host");
        return Some(why);
    }
    if case.host.heartbeat.unknown_reason() == Some(UnknownReason::IdentityConflict) {
        return Some("several machines report under the host's name".to_owned());
    }
    if let Some(earlier) = &incident.blocklist {
        if earlier.cluster != level.cluster {
            return Some("the host is already blocklisted on another cluster".to_owned());
        }
        // Evacuations may rely on the earlier entries, so the remaining reasons must not prevent restoring them.
        return None;
    }
    if case.has_outlived_its_agent() {
        let why = "the host ran on without its agent, so its addresses and disks may have changed";
        return Some(why.to_owned());
    }
    if case.record.has_unlisted_clients {
        return Some(UNLISTED_CLIENTS.to_owned());
    }
    if incident.drill.is_none() && allows_no_evacuation(turn, cluster) {
        return Some("it would release no instance".to_owned());
    }
    None
}

/// Whether each guest has a disk that the blocklist would not cover, and no migration to the host waits for the fence.
fn allows_no_evacuation(turn: &Turn<'_>, cluster: &CephCluster) -> bool {
    let Some(host_instances) = turn.host_instances() else {
        return false;
    };
    let arriving = host_instances
        .residents()
        .filter_map(|server| host_instances.guest_before_resize(&server.id));
    let covers_no_guest = host_instances
        .own_guests()
        .chain(arriving)
        .all(|guest| unfenced_disk(Some(guest), cluster.identity()).is_some());
    covers_no_guest && host_instances.incoming_migrations().next().is_none()
}

/// Confirms the fence by reading the blocklist back. Readings up to `last_request_id` predate the blocklist
/// change and are ignored. `waited` is the time since that change completed.
fn read_back(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    last_request_id: u64,
    waited: Duration,
) -> Result<(), LevelFailure> {
    let Some(level) = turn.case.devices.storage.clone() else {
        return Ok(());
    };
    let Some(blocklist) = &incident.blocklist else {
        return Ok(());
    };
    turn.memory.reads.discard_blocklist_up_to(last_request_id);
    let Some(why) = reason_not_to_confirm(turn, blocklist) else {
        track_entries(turn, incident);
        fencing::confirm(turn, incident, FencedBy::Storage(level.id));
        return Ok(());
    };
    if waited >= CONFIRM_TIMEOUT {
        return Err(LevelFailure(why));
    }
    turn.poll_blocklist(&blocklist.cluster, Pace::URGENT);
    Ok(())
}

/// Returns None if the latest reading of Ceph's blocklist has all of the host's addresses.
fn reason_not_to_confirm(turn: &Turn<'_>, blocklist: &Blocklist) -> Option<String> {
    match turn.memory.reads.blocklist().map(|read| &read.result) {
        None => Some("the blocklist cannot be read".to_owned()),
        Some(Err(failure)) => Some(failure.message.clone()),
        Some(Ok(blocked)) => {
            let missing = blocklist.addresses.difference(blocked).next();
            missing.map(|address| format!("{address} is not in the blocklist"))
        }
    }
}

/// Fences the host again if one of its addresses is missing from the blocklist. Returns whether it does.
pub(crate) fn fence_again_if_entry_missing(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let Some(blocklist) = &incident.blocklist else {
        return false;
    };
    let Some(address) = missing_address(turn, blocklist) else {
        return false;
    };
    let why = format!(
        "{address} is not in the blocklist of ceph {}",
        blocklist.cluster
    );
    fencing::fence_again(turn, incident, &why);
    // Try the storage level first, because the host may be writing now and the power levels have already failed.
    turn.memory.round.put_storage_first();
    true
}

/// Keeps reading the blocklist of a host that it alone fences, and notifies an operator if that host cannot be powered
/// off.
pub(crate) fn watch_entries(turn: &mut Turn<'_>, incident: &Incident) {
    let Some(blocklist) = &incident.blocklist else {
        return;
    };
    if turn.fresh_blocklist().is_some() {
        turn.memory.observed.on_seen_fenced(turn.timer.now);
    }
    let has_instance_ready_to_evacuate =
        incident.any_instance(|instance| instance.is_planned_without_hold());
    let interval = if has_instance_ready_to_evacuate {
        URGENT_INTERVAL
    } else {
        backoff(turn.timer.age(incident.changed_at())).max(FOLLOWING_INTERVAL)
    };
    turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(interval));

    let is_running = turn.case.host.responds();
    let has_power_off_failed = turn.memory.round.has_any_round_failed();
    if incident.phase == Phase::Evacuated && is_running && has_power_off_failed {
        let message = "the host is blocklisted but still running, and its copies of the evacuated guests may use the network; power it off";
        turn.raise_need(NeedCode::FenceFailed, message);
    }
}

/// Returns whether a blocklisted host should be powered off as well. If only an operator's approval is missing for
/// that, it asks for one.
pub(crate) fn decide_power_off(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    if incident.blocklist.is_none() {
        return false;
    }
    // A decider never powers off the host on which it runs.
    let is_another_host = !turn.case.is_own_host();
    if turn.is_powering_off() {
        // An `off` that has been sent is followed to its end, whatever has changed since.
        return is_another_host;
    }
    if !needs_power_off(turn, incident) {
        return false;
    }
    // The blocklist protects every disk but those in a shared directory.
    let is_directory_at_risk = incident
        .boot_risk(|kind| kind == RiskKind::LostMount)
        .is_some();
    if turn.is_power_off_paused(incident) && !is_directory_at_risk {
        turn.note_wait(Cause::Paused.summary());
        return false;
    }
    if turn.case.host.responds()
        && let Some(message) = missing_approval(turn, incident)
    {
        turn.raise_need_with_cause(NeedCode::Approval, Some(Cause::RoleDown), message);
        return false;
    }
    is_another_host
}

/// Whether a blocklisted host is running, or instances wait for its power-off.
fn needs_power_off(turn: &Turn<'_>, incident: &Incident) -> bool {
    // A running host is normally powered off as well. A drill of the storage level leaves it on until its evacuation
    // has ended, to rehearse a real failure in which no power level works.
    let is_drill_still_evacuating =
        is_drilled(&turn.case, incident) && incident.phase != Phase::Evacuated;
    if !is_drill_still_evacuating && fencing::evidence_of_running(turn, incident).is_some() {
        return true;
    }
    // An instance is withheld if the blocklist does not cover all of its disks. It can be evacuated only once the host
    // is off.
    if incident.any_instance(|instance| instance.is_planned_with_hold(Some(Hold::Withheld))) {
        return true;
    }
    // Each evacuation needs a fresh reading that shows the entries. While the blocklist cannot be read, an instance
    // that is ready to be evacuated therefore depends on a power-off too.
    let is_unreadable = turn
        .memory
        .reads
        .blocklist()
        .is_some_and(|read| read.result.is_err());
    is_unreadable && incident.any_instance(|instance| instance.is_planned_without_hold())
}

/// Returns the request for an operator's approval, if the power-off needs one and has none. It needs one while another
/// node with the same role is down, since this host may then be what keeps Ceph or the control plane available.
fn missing_approval(turn: &Turn<'_>, incident: &Incident) -> Option<String> {
    let (role, other) = turn.case.peers.role_down.as_ref()?;
    let is_approved = incident.approval.as_ref().is_some_and(|approval| {
        // An approval from before the fence was not given for this power-off.
        let follows_fence = incident.fenced_at.is_none_or(|at| approval.at >= at);
        follows_fence && (approval.at..approval.until).contains(&turn.timer.now)
    });
    let has_power_level = turn.case.levels().next().is_some();
    if is_approved || !has_power_level {
        return None;
    }
    Some(format!(
        "the host is blocklisted but still running; powering it off needs approval, because {other}, another {role} \
         node, is down. Repair that node, or run `compute-ha approve {}`",
        incident.id
    ))
}

/// Returns an address of the host that is known to be missing from the blocklist: either it is new, or a fresh reading
/// shows that someone has removed its entry.
fn missing_address(turn: &Turn<'_>, blocklist: &Blocklist) -> Option<IpAddr> {
    if let Some(level) = &turn.case.devices.storage {
        let clients = level.addresses_to_block(&turn.case.host, &turn.case.record);
        if let Some(new) = clients.difference(&blocklist.addresses).next() {
            return Some(*new);
        }
    }
    let blocked = turn.fresh_blocklist()?;
    blocklist.addresses.difference(blocked).next().copied()
}

/// Whether a fresh read of the blocklist shows every address of the host.
pub(crate) fn is_still_blocklisted(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_evidence_recent = turn.timer.age(turn.case.host.read_at) <= EVIDENCE_AGE_MAX;
    incident.blocklist.as_ref().is_some_and(|blocklist| {
        is_evidence_recent
            && turn.fresh_blocklist().is_some()
            && missing_address(turn, blocklist).is_none()
    })
}

/// Returns the reason why the instance is unsafe to evacuate despite the storage fence, if any.
pub(crate) fn reason_to_withhold(
    blocklist: &Blocklist,
    host_instances: HostInstances<'_>,
    id: &str,
) -> Option<String> {
    let server = host_instances.server(id);
    let guest = host_instances
        .own_guest(id)
        .or_else(|| host_instances.guest_before_resize(id));
    let why = unfenced_instance(server, guest, blocklist.identity())?;
    Some(format!("not released by the storage fence: {why}"))
}
