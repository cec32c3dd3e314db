//! Keeps an instance's ports and volumes on the host that runs it.
//!
//! An evacuation binds the ports to its target, then replaces the volume attachments, and then launches the guest. Nova
//! undoes none of that if it is interrupted, and no start or reboot repairs it. So the decider reads what Neutron and
//! Cinder hold before it evacuates an instance, before it starts one whose move was interrupted, and before it calls a
//! guest recovered. A drain also checks the ports after a live migration.
//!
//! The entry points are [`prepare_evacuation`], [`prepare_start`], [`check_running_guest`] and
//! [`reconnect_after_live_migration`]. Each is called in every step, and reports that it is not finished until the
//! reading or the repair that it has requested has been answered. Data is *hidden* if the decider lacks the permission
//! to read it, and *unavailable* if the read has failed.

use ha_model::Argument;
use ha_model::is_same_host;

use crate::memory::attempts::Attempt;
use crate::survey::host_instances::HostInstances;
use crate::turn::NOVA_AGE_MAX;
use crate::turn::Turn;
use crate::{
    Action, Attachment, AttachmentState, ConnectionQuery, Connections, FailureKind, Goal, Incident,
    Instance, InstanceState, Lookup, Migration, Phase, Port, Server, Task, VmState, backoff,
};

/// Maximum number of instances in one read, which requests them all at once. The others follow in later ones.
const QUERIES_MAX: usize = 16;

/// The statuses in which Cinder reserves the attachment for an evacuation.
const ATTACHABLE: [&str; 4] = ["in-use", "reserved", "available", "downloading"];

/// Whether the ports and volumes of an instance belong to its host.
pub(crate) enum Check {
    Connected,
    /// The decider cannot see all of them. The text says which, and why.
    Unchecked(String),
    /// They are being read or repaired.
    Pending,
    /// The text has the cause and the remedy.
    Disconnected(String),
}

/// Whether an evacuation can be requested.
#[derive(PartialEq, Eq)]
pub(crate) enum Preparation {
    Done,
    /// A read or a clean-up has been sent.
    InProgress,
    Blocked,
}

/// The latest reading of one instance.
struct Reading {
    connections: Connections,
    /// Whether it is recent, and shows all of the decider's repairs.
    is_current: bool,
}

/// Cleans up after an earlier move, and checks that Cinder would accept the volumes.
pub(crate) fn prepare_evacuation(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Preparation {
    let clean_up = clean_up_before_evacuation(server);
    let what = describe_clean_up(server);
    // It does not matter whether the clean-up has succeeded. After a failed one, the evacuation is still tried.
    let has_clean_up_ended = turn.finished_attempt(&clean_up).is_some();
    let has_unfinished_move = host_instances.unfinished_moves(&server.id).next().is_some();
    if has_unfinished_move && !has_clean_up_ended {
        turn.send_effect(clean_up, what);
        return Preparation::InProgress;
    }
    let needs_ports = server.has_ports && reusable_live_migration(server, host_instances).is_some();
    if server.volumes.is_empty() && !needs_ports {
        return Preparation::Done;
    }

    let reading = poll_reading(turn, server);
    let Some(Reading { connections, .. }) = reading.filter(|reading| reading.is_current) else {
        return Preparation::InProgress;
    };
    let are_ports_unread = matches!(connections.ports, Lookup::Unavailable(_));
    if needs_ports && (are_ports_unread || device_obstacle(turn, server, host_instances).is_some())
    {
        return Preparation::Blocked;
    }
    let attachments = connections.attachments.items();
    // The clean-up completes an attachment that is `attaching`, and deletes a conflicting one. The evacuation cannot go
    // on before that, so in these cases the clean-up is repeated until it works.
    let is_attaching = attachments.iter().any(Attachment::is_attaching);
    let must_clean_up = is_attaching || connections.conflicting_attachment().is_some();
    // The check above can miss an unfinished move, because the survey lists only the migrations from and to this host.
    // An attachment that an older move between two other hosts has left behind shows only in Cinder.
    let has_unused_attachments = attachments.iter().any(|volume| volume.has_unused_siblings);
    let needs_clean_up = must_clean_up || (has_unused_attachments && !has_clean_up_ended);
    if needs_clean_up {
        let is_sent = turn.send_effect_with_retries(clean_up, &what);
        if is_sent {
            return Preparation::InProgress;
        }
    }

    let cinder_accepts = connections.volume_statuses.is_ok() && connections.busy_volume().is_none();
    if must_clean_up || !cinder_accepts {
        turn.note_wait("Cinder has not shown that it accepts an instance's volumes");
        return Preparation::Blocked;
    }
    Preparation::Done
}

/// Returns why an evacuation would give the guest the devices of its old host, and the remedy. With the record of a live
/// migration, Nova claims no new devices, and keeps the ports' addresses and providers.
pub(crate) fn device_obstacle(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let migration = reusable_live_migration(server, host_instances)?;
    let has_passthrough_port = latest_connections(turn, &server.id).is_some_and(|connections| {
        let mut ports = connections.ports.items().iter();
        ports.any(|port| port.is_passthrough)
    });
    (server.has_devices || has_passthrough_port).then(|| {
        format!(
            "its evacuation would take over live migration {}, and keep this host's devices; it is evacuated once that migration has failed",
            migration.id
        )
    })
}

fn reusable_live_migration<'a>(
    server: &Server,
    host_instances: HostInstances<'a>,
) -> Option<&'a Migration> {
    let mut migrations = host_instances.migrations_of(&server.id);
    migrations.find(|migration| migration.is_live() && migration.is_reusable())
}

/// Returns why Cinder would refuse an evacuation, and the remedy. Nova asks Cinder only after it has moved the ports.
pub(crate) fn volume_obstacle(
    turn: &Turn<'_>,
    server: &Server,
    instance: Option<&Instance>,
) -> Option<String> {
    if let Some((volume, attachment)) = lasting_conflict(turn, server, instance) {
        return Some(format!(
            "a failed move has left its volume {volume} attached twice; it is evacuated after `openstack volume attachment delete {attachment}`"
        ));
    }
    let (volume, status) = latest_connections(turn, &server.id)?.busy_volume()?;
    // The volume may have been detached since the reading.
    if !server.volumes.contains(volume) {
        return None;
    }
    let is_ineligible =
        instance.is_some_and(|instance| instance.state == InstanceState::Ineligible);
    if !is_ineligible && !reading_shows_repair(turn, server, &roll_back_action(server)) {
        return None;
    }
    if status == Connections::MISSING_VOLUME {
        return Some(format!(
            "Nova cannot find its volume {volume} in Cinder, so it can only be started on its own host"
        ));
    }
    Some(format!(
        "its volume is {status}; it is evacuated once that has ended, or after `openstack volume set --state in-use --attached {volume}`"
    ))
}

/// Returns a volume and its conflicting attachment, if the clean-up has not deleted that at its first attempt. Cinder
/// lets only the role `service` or an administrator's password login delete it.
fn lasting_conflict<'a>(
    turn: &'a Turn<'_>,
    server: &Server,
    instance: Option<&Instance>,
) -> Option<(&'a String, &'a String)> {
    let clean_up = clean_up_before_evacuation(server);
    let is_repeated = turn.memory.attempts.count(&clean_up) > 1;
    // Each phase counts the attempts from zero, so the instance's state has to keep the finding.
    let is_ineligible =
        instance.is_some_and(|instance| instance.state == InstanceState::Ineligible);
    if !is_repeated && !is_ineligible {
        return None;
    }
    latest_connections(turn, &server.id)?.conflicting_attachment()
}

/// Returns the remedy if a live migration's binding may keep an evacuation waiting for its port.
///
/// The evacuation is requested in spite of that binding, because OVN and earlier releases of Neutron ignore it.
pub(crate) fn leftover_binding(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    if !server.has_ports || !has_unfinished_live_migration(server, host_instances) {
        return None;
    }
    let reading = poll_reading(turn, server)?;
    let ports = reading.connections.ports.items().iter();
    ports
        .filter(|port| port.is_down)
        .find_map(Port::describe_inactive_binding)
}

fn has_unfinished_live_migration(server: &Server, host_instances: HostInstances<'_>) -> bool {
    let mut moves = host_instances.unfinished_moves(&server.id);
    moves.any(Migration::is_live)
}

/// Checks an instance that is about to be started, and binds its ports to its host again.
///
/// A guest must never start on volumes that were prepared for another host. Nova would use that host's LUN numbers,
/// which may be another guest's disks here, and a reboot drops a volume whose attachment is gone. If the decider cannot
/// rule that out, an operator has to.
pub(crate) fn prepare_start(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    is_approved: bool,
) -> Check {
    // When the old host boots, Nova marks its open evacuations as completed, so the migration records may not show that
    // one was interrupted. Any instance in error is therefore checked too.
    let may_have_moved =
        server.vm_state == VmState::Error || host_instances.has_touched_another_host(server);
    if !server.has_connections() || !may_have_moved {
        return Check::Connected;
    }
    let Some(reading) = poll_reading(turn, server) else {
        return Check::Pending;
    };
    let needs_approval = !is_approved && are_volumes_in_doubt(turn, server, host_instances);
    match check_and_rebind(turn, server, &reading, host_instances) {
        Check::Unchecked(why) if needs_approval => Check::Disconnected(describe_doubt(turn, &why)),
        // An old reading can delay a start, but only a current one allows it.
        Check::Connected | Check::Unchecked(_) if !reading.is_current => Check::Pending,
        verdict => verdict,
    }
}

/// Checks the volumes of an instance that only an operator may start. It repairs nothing.
pub(crate) fn check_volumes(turn: &mut Turn<'_>, server: &Server) -> Check {
    if server.volumes.is_empty() {
        return Check::Connected;
    }
    let Some(reading) = poll_reading(turn, server) else {
        return Check::Pending;
    };
    let host = server.host.as_deref().unwrap_or_default();
    match reading.connections.attachment_fault(host) {
        Some(fault) => Check::Disconnected(fault),
        None => reading.connections.connected_unless_hidden(),
    }
}

/// Asks an operator to check the ports or volumes that the decider cannot see, and to approve the start.
fn describe_doubt(turn: &Turn<'_>, why: &str) -> String {
    let approval = match &turn.case.incident {
        Some(incident) => format!(", then run `compute-ha approve {}`", incident.id),
        None => String::new(),
    };
    format!("its evacuation has failed, and {why}; check that they belong to its host{approval}")
}

/// Whether the instance could start on its fenced host, if that host were switched on again. It could not if a failed
/// evacuation has given its volumes or a passthrough port to its target. The answer is also false while a reading that
/// is needed is missing.
pub(crate) fn can_start_at_home(turn: &Turn<'_>, id: &str) -> bool {
    let Some(host_instances) = turn.host_instances() else {
        return false;
    };
    let Some(server) = host_instances.server(id) else {
        // Nova lists no such instance, and so no volumes that could prevent a start.
        return true;
    };
    // The request that waits in the host's queue connects the ports and volumes itself.
    let awaits_resize = server.task_state == Some(Task::ResizeMigrated);
    if awaits_resize
        || !server.has_connections()
        || !host_instances.has_touched_another_host(server)
    {
        return true;
    }
    let Some(connections) = latest_connections(turn, id) else {
        return false;
    };
    let home = host_instances.nova_host;
    let mut ports = connections.ports.items().iter();
    if ports.any(|port| port.is_passthrough && !port.is_bound_to(home)) {
        return false;
    }
    match &connections.attachments {
        Lookup::Found(attachments) => attachments
            .iter()
            .all(|attachment| attachment.belongs_to(home)),
        Lookup::Hidden(_) => !are_volumes_in_doubt(turn, server, host_instances),
        Lookup::Unavailable(_) => server.volumes.is_empty(),
    }
}

/// Checks the ports and volumes of a guest that runs. Binds its ports again and removes unused attachments if
/// necessary.
pub(crate) fn check_running_guest(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Check {
    if !server.has_connections() {
        return Check::Connected;
    }
    // Starting the guest discards the earlier readings (see `forget`). So if the latest reading shows no fault, it is
    // enough, however old it is.
    let host = server.host.as_deref().unwrap_or_default();
    let good_reading = latest_connections(turn, &server.id)
        .filter(|connections| connections.fault(host).is_none())
        .filter(|connections| connections.migration_leftover(host).is_none());
    let is_update_in_doubt = is_port_update_in_doubt(turn, server);
    if !is_update_in_doubt && let Some(connections) = good_reading.cloned() {
        return remove_unused_attachments(turn, server, &connections);
    }
    let Some(reading) = poll_reading(turn, server) else {
        return Check::Pending;
    };
    if reading.connections.fault(host).is_some() {
        return check_and_rebind(turn, server, &reading, host_instances);
    }
    // Only a running guest is checked for this. It endangers no data, so it must not delay a start.
    let leftover = reading.connections.migration_leftover(host);
    let has_attempt_ended = rebind_ports(turn, server, &reading, host_instances);
    match leftover {
        Some(leftover) if has_attempt_ended => Check::Disconnected(leftover),
        _ => Check::Pending,
    }
}

/// Whether an update of the ports is pending, or may have been carried out only in part. No reading shows that the
/// host's agent has still to connect a port whose leftover binding has been deleted.
fn is_port_update_in_doubt(turn: &Turn<'_>, server: &Server) -> bool {
    let action = bind_ports_action(server);
    let last_attempt = turn.finished_attempt(&action);
    let failure = last_attempt.and_then(|attempt| attempt.result.as_ref().err());
    turn.is_pending(&action) || failure.is_some_and(|failure| failure.kind == FailureKind::Unknown)
}

/// Finishes the check of a running guest whose reading shows no fault.
///
/// An interrupted evacuation can leave a reserved attachment that Nova does not use. The guest runs regardless, but the
/// volume would not become `available` when its owner detaches it later. So this tries once to remove it.
fn remove_unused_attachments(
    turn: &mut Turn<'_>,
    server: &Server,
    connections: &Connections,
) -> Check {
    let attachments = connections.attachments.items();
    let has_unused_attachments = attachments.iter().any(|volume| volume.has_unused_siblings);
    let clean_up = clean_up_while_running(server);
    if has_unused_attachments && turn.finished_attempt(&clean_up).is_none() {
        let what = format!("removing the unused attachments of {}", server.label());
        turn.send_effect(clean_up, what);
        return Check::Pending;
    }
    connections.connected_unless_hidden()
}

/// Updates the ports of a live-migrated guest if one is down. Returns whether that is done, or is not needed.
///
/// Open vSwitch's agent skips a port while the source's binding exists, and is not told when Nova deletes that binding
/// at the end of the migration. An update after that end makes the agent connect the port, however slow it is.
pub(crate) fn reconnect_after_live_migration(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let last_attempt = turn.finished_attempt(&bind_ports_action(server));
    let is_attempt_final = last_attempt.is_some_and(|attempt| match &attempt.result {
        Ok(()) => true,
        Err(failure) => failure.kind == FailureKind::Refused,
    });
    if !server.has_ports || is_attempt_final {
        return true;
    }
    let Some(reading) = poll_reading(turn, server).filter(|reading| reading.is_current) else {
        return false;
    };
    let ports = match &reading.connections.ports {
        Lookup::Found(ports) => ports,
        Lookup::Hidden(_) => return true,
        Lookup::Unavailable(_) => {
            turn.note_wait("the ports of a migrated guest cannot be read");
            return false;
        }
    };
    let needs_update = ports
        .iter()
        .any(|port| port.is_down && !port.is_passthrough);
    if needs_update {
        rebind_ports(turn, server, &reading, host_instances);
    }
    !needs_update
}

/// Keeps reading the ports and volumes that decide whether a waiting instance can leave its fenced host, or could run there.
/// Also repeats a clean-up that has left a conflicting attachment, since Cinder may only have had an outage.
pub(crate) fn watch_waiting_instances(turn: &mut Turn<'_>, incident: &Incident) {
    let Some(host_instances) = turn.host_instances() else {
        return;
    };
    for (id, instance) in &incident.instances {
        let server = host_instances.resident(id);
        let Some(server) = server.filter(|server| server.has_connections()) else {
            continue;
        };
        let may_be_stranded = incident.goal(id) == Some(Goal::Start)
            && !instance.is_in_flight()
            && !can_start_at_home(turn, id);
        let read_at = turn.memory.reads.connections(id).map(|reading| reading.at);
        let interval = backoff(turn.timer.age(instance.since)).max(NOVA_AGE_MAX);
        let waits_for_volumes =
            may_be_stranded || volume_obstacle(turn, server, Some(instance)).is_some();
        if waits_for_volumes && turn.timer.is_due(read_at, interval) {
            queue_query(turn, server);
        }
        let is_held_by_conflict = instance.state == InstanceState::Ineligible
            && host_instances.exclusion(server).is_none()
            && lasting_conflict(turn, server, Some(instance)).is_some();
        if is_held_by_conflict && incident.phase == Phase::Evacuating {
            let what = describe_clean_up(server);
            turn.send_effect_with_retries(clean_up_before_evacuation(server), &what);
        }
    }
}

/// Rolls back the instance's detach, if its volumes have one. Call it only if no host will carry that detach out.
pub(crate) fn roll_back_detach(turn: &mut Turn<'_>, server: &Server) {
    let is_detaching = |connections: &Connections| {
        let mut statuses = connections.volume_statuses.iter().flatten();
        statuses.any(|(volume, status)| status == "detaching" && server.volumes.contains(volume))
    };
    let is_settled = latest_connections(turn, &server.id).is_some_and(|connections| {
        connections.volume_statuses.is_ok() && !is_detaching(connections)
    });
    if is_settled {
        return;
    }
    if let Some(reading) = poll_reading(turn, server)
        && reading.is_current
        && is_detaching(&reading.connections)
    {
        let what = format!("rolling back the lost detach of {}", server.label());
        turn.send_effect_with_retries(roll_back_action(server), &what);
    }
}

/// Reads the ports and volumes of the first instances that have volumes, so that their evacuations need not wait for
/// that reading later.
pub(crate) fn read_ahead(turn: &mut Turn<'_>) {
    let residents = turn
        .host_instances()
        .into_iter()
        .flat_map(HostInstances::residents);
    for server in residents
        .filter(|server| !server.volumes.is_empty())
        .take(QUERIES_MAX)
    {
        poll_reading(turn, server);
    }
}

/// Discards what is known of an instance, because a request is about to change it.
pub(crate) fn forget(turn: &mut Turn<'_>, server: &Server) {
    turn.memory.reads.discard_connections(&server.id);
    for action in repair_actions(server) {
        if !turn.is_pending(&action) {
            turn.memory.attempts.forget(&action);
        }
    }
}

/// Compares a reading with the instance's host, and binds the ports to that host if necessary.
fn check_and_rebind(
    turn: &mut Turn<'_>,
    server: &Server,
    reading: &Reading,
    host_instances: HostInstances<'_>,
) -> Check {
    let host = server.host.as_deref().unwrap_or_default();
    let connections = &reading.connections;
    let mut ports = connections.ports.items().iter();
    // A passthrough port also needs the profile of its device on the new host, so it is left to an operator.
    let can_rebind = ports.any(|port| !port.is_bound_to(host) && !port.is_passthrough);
    if can_rebind && !rebind_ports(turn, server, reading, host_instances) {
        return Check::Pending;
    }
    match connections.fault(host) {
        Some(fault) => Check::Disconnected(fault),
        None => connections.connected_unless_hidden(),
    }
}

/// Keeps trying to bind the ports to the instance's host, and returns whether an attempt has ended. That usually
/// repairs them, so a port is reported as a fault only if it is still wrong afterwards.
fn rebind_ports(
    turn: &mut Turn<'_>,
    server: &Server,
    reading: &Reading,
    host_instances: HostInstances<'_>,
) -> bool {
    let action = bind_ports_action(server);
    let has_attempt_ended = turn.finished_attempt(&action).is_some();
    let has_no_task_or_migration =
        server.task_state.is_none() && host_instances.open_migrations(server).next().is_none();
    if reading.is_current && has_no_task_or_migration {
        let host = server.host.as_deref().unwrap_or_default();
        let what = format!("binding the ports of {} to {host}", server.label());
        turn.send_effect_with_retries(action, &what);
    }
    has_attempt_ended
}

/// Whether an evacuation has failed on a target, and the decider cannot see where that has left the volumes.
fn are_volumes_in_doubt(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let are_attachments_hidden = latest_connections(turn, &server.id)
        .is_some_and(|connections| matches!(connections.attachments, Lookup::Hidden(_)));
    let mut moves = host_instances.unfinished_moves(&server.id);
    let has_failed_on_a_target =
        moves.any(|migration| migration.is_evacuation() && !migration.is_unclaimed());
    are_attachments_hidden && has_failed_on_a_target && server.vm_state == VmState::Error
}

/// The latest reading of the instance's ports and volumes, however old it is.
fn latest_connections<'a>(turn: &'a Turn<'_>, id: &str) -> Option<&'a Connections> {
    turn.memory.reads.connections(id)?.result.as_ref().ok()
}

/// Whether the instance's ports and volumes were read recently enough to act on.
pub(crate) fn is_reading_recent(turn: &Turn<'_>, server: &Server) -> bool {
    let finished = turn.memory.reads.connections(&server.id);
    finished.is_some_and(|read| turn.timer.age(read.at) <= NOVA_AGE_MAX)
}

/// Returns the latest reading. Asks for another if that is not current, once no repair is running.
fn poll_reading(turn: &mut Turn<'_>, server: &Server) -> Option<Reading> {
    let repairs = repair_actions(server);
    let is_repairing = repairs.iter().any(|repair| turn.is_pending(repair));
    let shows_all_repairs = repairs
        .iter()
        .all(|repair| reading_shows_repair(turn, server, repair));
    let is_current = is_reading_recent(turn, server) && shows_all_repairs;
    if !is_current && !is_repairing {
        queue_query(turn, server);
    }
    let connections = latest_connections(turn, &server.id)?.clone();
    Some(Reading {
        connections,
        is_current,
    })
}

/// Whether the instance's latest reading would show the result of `repair`. That is so if the repair was never sent, or
/// if the read was sent after the repair had ended.
fn reading_shows_repair(turn: &Turn<'_>, server: &Server, repair: &Action) -> bool {
    match turn.memory.attempts.get(repair) {
        None => true,
        Some(Attempt::Pending) => false,
        Some(Attempt::Ended {
            last_request_id, ..
        }) => {
            let read = turn.memory.reads.connections(&server.id);
            read.is_some_and(|read| read.id > *last_request_id)
        }
    }
}

/// Adds the instance to the read that [`Turn::send_connection_queries`] sends at the end of the turn.
fn queue_query(turn: &mut Turn<'_>, server: &Server) {
    let queries = turn.outbox.connection_queries();
    let is_queued = queries.iter().any(|query| query.instance == server.id);
    if !is_queued && queries.len() < QUERIES_MAX {
        let has_unfinished_live_migration = turn
            .host_instances()
            .is_some_and(|host_instances| has_unfinished_live_migration(server, host_instances));
        turn.query_connections(ConnectionQuery {
            instance: server.id.clone(),
            project: server.project.clone(),
            has_ports: server.has_ports,
            has_unfinished_live_migration,
            volumes: server.volumes.clone(),
        });
    }
}

/// Every request with which the decider changes the instance's ports or volumes.
fn repair_actions(server: &Server) -> [Action; 4] {
    [
        roll_back_action(server),
        clean_up_before_evacuation(server),
        clean_up_while_running(server),
        bind_ports_action(server),
    ]
}

/// The action that removes what an unfinished move has left behind, for an instance that is about to be evacuated.
fn clean_up_before_evacuation(server: &Server) -> Action {
    Action::RemoveLeftovers {
        instance: server.id.clone(),
        is_running: false,
    }
}

fn describe_clean_up(server: &Server) -> String {
    format!("cleaning up after an unfinished move of {}", server.label())
}

/// The action that removes the unused attachments of an instance whose guest is running. It deletes only reserved ones,
/// since deleting another could disconnect the guest.
fn clean_up_while_running(server: &Server) -> Action {
    Action::RemoveLeftovers {
        instance: server.id.clone(),
        is_running: true,
    }
}

fn roll_back_action(server: &Server) -> Action {
    Action::RollBackDetach {
        instance: server.id.clone(),
    }
}

fn bind_ports_action(server: &Server) -> Action {
    Action::BindPorts {
        instance: server.id.clone(),
        host: server.host.clone().unwrap_or_default(),
    }
}

impl Server {
    fn has_connections(&self) -> bool {
        self.has_ports || !self.volumes.is_empty()
    }
}

impl Connections {
    /// Returns a volume whose status in Cinder rules out an evacuation, such as `backing-up`, together with that
    /// status. A volume with an attachment that is `attaching` does not count, because the clean-up completes that
    /// attachment.
    fn busy_volume(&self) -> Option<(&String, &String)> {
        let can_be_completed = |volume: &String| {
            let mut attachments = self.attachments.items().iter();
            attachments.any(|attachment| attachment.volume == *volume && attachment.is_attaching())
        };
        let mut statuses = self.volume_statuses.iter().flatten();
        statuses.find(|(volume, status)| {
            !ATTACHABLE.contains(&status.as_str()) && !can_be_completed(volume)
        })
    }

    /// Returns a volume and the unused attachment because of which Cinder would not connect it to another host.
    fn conflicting_attachment(&self) -> Option<(&String, &String)> {
        let mut attachments = self.attachments.items().iter();
        attachments.find_map(|used| Some((&used.volume, used.conflicting_sibling.as_ref()?)))
    }

    /// Describes a live migration's mark or binding that keeps this host from connecting a port, and the remedy.
    fn migration_leftover(&self, host: &str) -> Option<String> {
        let mut ports = self.ports.items().iter();
        ports.find_map(|port| {
            // The remedy for a mark includes the binding.
            port.describe_mark(host)
                .or_else(|| port.describe_inactive_binding())
        })
    }

    /// Describes a volume that is not attached to this host, and the remedy.
    fn attachment_fault(&self, host: &str) -> Option<String> {
        let mut attachments = self.attachments.items().iter();
        let attachment = attachments.find(|attachment| !attachment.belongs_to(host))?;
        Some(format!(
            "its volume {} is not attached to {host}; stop it, and start it only after `nova-manage volume_attachment refresh`",
            attachment.volume
        ))
    }

    /// Describes what keeps a guest on this host from being usable, or from being checked for now.
    fn fault(&self, host: &str) -> Option<String> {
        if let Some(fault) = self.attachment_fault(host) {
            return Some(fault);
        }
        if let Some(port) = self
            .ports
            .items()
            .iter()
            .find(|port| !port.is_bound_to(host))
        {
            let id = &port.id;
            let inactive_host = port.inactive_binding.as_ref();
            if inactive_host.is_some_and(|inactive| inactive.eq_ignore_ascii_case(host)) {
                return Some(format!(
                    "its port has an inactive binding to {host}; with the role service, delete that binding, and run `openstack port set --host {} {id}`",
                    Argument(host)
                ));
            }
            let profile = if port.is_passthrough {
                " with the `--binding-profile` of its device or provider there"
            } else {
                ""
            };
            return Some(format!(
                "its port is not bound to {host}; run `openstack port set --host {} {id}`{profile}",
                Argument(host)
            ));
        }
        match (&self.ports, &self.attachments) {
            (Lookup::Unavailable(_), _) => {
                Some("its ports cannot be read; check Neutron".to_owned())
            }
            (_, Lookup::Unavailable(_)) => {
                Some("its volumes cannot be read; check Cinder".to_owned())
            }
            _ => None,
        }
    }

    /// The result for a reading without a fault: `Connected`, or `Unchecked` if the decider cannot see all of it.
    fn connected_unless_hidden(&self) -> Check {
        let (what, cause) = match (&self.ports, &self.attachments) {
            (Lookup::Hidden(cause), Lookup::Hidden(_)) => ("ports and volumes", cause),
            (Lookup::Hidden(cause), _) => ("ports", cause),
            (_, Lookup::Hidden(cause)) => ("volumes", cause),
            _ => return Check::Connected,
        };
        Check::Unchecked(format!("its {what} were not checked: {cause}"))
    }
}

impl Port {
    pub fn is_bound_to(&self, host: &str) -> bool {
        let bound = self.host.as_ref();
        bound.is_some_and(|bound| bound.eq_ignore_ascii_case(host))
    }

    /// The host for which a live migration has marked the port, unless that is `host`.
    pub fn other_target(&self, host: &str) -> Option<&str> {
        let target = self.migrating_to.as_deref()?;
        (!target.eq_ignore_ascii_case(host)).then_some(target)
    }

    fn describe_mark(&self, host: &str) -> Option<String> {
        let id = &self.id;
        let target = self.other_target(host)?;
        Some(format!(
            "its port is still marked as migrating to {target}; with the role service, delete its binding to that host, and run `openstack port unset --binding-profile migrating_to {id}`"
        ))
    }

    fn describe_inactive_binding(&self) -> Option<String> {
        let id = &self.id;
        let host = self.host.as_ref()?;
        let other_host = self.inactive_binding.as_ref()?;
        Some(format!(
            "a live migration has left its port a binding to {other_host}; with the role service, delete that binding, and run `openstack port set --host {} {id}`",
            Argument(host)
        ))
    }
}

impl Attachment {
    fn is_attaching(&self) -> bool {
        self.state == AttachmentState::Attaching
    }

    /// Whether the volume is attached to this host. An attachment without a host counts too: it predates the attachment
    /// API, so no evacuation has made it.
    fn belongs_to(&self, host: &str) -> bool {
        match &self.state {
            AttachmentState::Attached {
                host: Some(attached),
            } => is_same_host(attached, host),
            AttachmentState::Attached { host: None } => true,
            AttachmentState::Attaching | AttachmentState::Disconnected => false,
        }
    }
}
