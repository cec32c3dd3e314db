//! Simulates a human operator, who acts by scheduling script lines such as `n1 power-on`.
//!
//! While faults are active, the operator only answers the decider's alerts, ten minutes after each and as the runbook
//! says ([`Operator::answer`]). Afterwards the operator repairs the hardware ([`Operator::repair`]), and works on the
//! hosts until all are in service again ([`Operator::bring_back`]).
//!
//! - An incident's `needs` are its alerts, and its `ledger` lists the guests that the decider follows.
//! - A host's *queue* holds the requests that Nova has sent to it while it was down. The operator deletes it
//!   (`queue-purged`) so that the host does not start a guest that has since moved.
//! - A *stray* is a guest that a failed migration has left on another host than Nova records.

use std::collections::BTreeMap;

use fastrand::Rng;
use ha_decider_core::{Incident, NeedCode, Phase};

use super::mix::DelayedLine;
use super::oracle::Oracle;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::{Machine, Run};
use crate::world::tenant::Intent;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// The operator's delay before responding to an alert, and between repeated attempts.
pub(super) const DELAY: Seconds = 600;

/// The hardware faults that persist until the operator repairs them.
const DEFECTS: [(HostFault, &str); 4] = [
    (HostFault::BmcLies, "bmc-lies"),
    (HostFault::StorageCut, "storage-cut"),
    (HostFault::PduDead, "pdu-dead"),
    (HostFault::FeedDead, "feed-dead"),
];

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// By incident ID and alert code, when the alert was raised or the operator last responded to it.
    alert_times: BTreeMap<(u64, NeedCode), Seconds>,
    /// The first alert about each host.
    pub called: BTreeMap<String, NeedCode>,
}

impl Operator {
    /// Follows the runbooks of the alerts that are due, and returns the hosts that they concern.
    pub(super) fn answer(&mut self, world: &mut World, trace: &Trace) -> Vec<String> {
        let mut hosts = Vec::new();
        let now = world.now();
        let mut lines = requested_queue_purges(trace, now);
        for (host, incident) in &world.database.stored.incidents {
            for need in &incident.needs {
                self.called.entry(host.clone()).or_insert(need.code);
                let waiting_since = self
                    .alert_times
                    .entry((incident.id, need.code))
                    .or_insert(now);
                if now - *waiting_since < DELAY {
                    continue;
                }
                *waiting_since = now;
                let steps = runbook_steps(world, incident, need.code);
                if !steps.is_empty() {
                    hosts.push(host.clone());
                }
                lines.extend(steps);
            }
        }
        schedule_all(world, lines);
        hosts
    }

    /// Repairs the hardware defects. At random, the operator may also take a backup first, or return the evacuated
    /// hosts to service manually instead of through the decider.
    pub(super) fn repair(&mut self, world: &mut World, rng: &mut Rng) {
        let mut lines = Vec::new();
        for (host, machine) in &world.cloud.machines {
            lines.extend(repair_lines(host, machine).map(|line| DelayedLine::after(2, line)));
        }
        let incidents = &world.database.stored.incidents;
        let are_all_evacuated = !incidents.is_empty()
            && incidents
                .values()
                .all(|incident| incident.phase == Phase::Evacuated);
        if are_all_evacuated {
            // Each variation has a chance of one in five. The backup is restored after the repair.
            match rng.u8(..5) {
                0 => lines.push(DelayedLine::after(1, "cloud backup")),
                1 => lines.extend(manual_return_lines(world)),
                _ => {}
            }
        }
        schedule_all(world, lines);
    }

    /// Schedules `lines` for the next second, together with the steps that repair each host and bring it closer to
    /// being in service.
    pub(super) fn bring_back(world: &mut World, mut lines: Vec<String>) {
        for (host, machine) in &world.cloud.machines {
            lines.extend(repair_lines(host, machine));
            lines.extend(steps_to_return(world, host, machine));
        }
        lines.extend(stray_correction_lines(world, None));
        for line in lines {
            world.schedule(world.now() + 1, &line);
        }
    }

    /// Restores the backup, if one was taken, and returns whether it did.
    pub(super) fn restore(world: &mut World) -> bool {
        let has_backup = world.database.backup.is_some();
        if has_backup {
            world.schedule(world.now() + 120, "cloud restore");
        }
        has_backup
    }

    /// Gives every instance a definite intent for the next episode. `Intent::Either` means that the owner's wish cannot
    /// be known, so the guest may run or be off. From now on, the owner wants the state that the guest is in.
    pub(super) fn settle(world: &mut World) {
        let cloud = &mut world.cloud;
        for (id, instance) in &mut cloud.nova.instances {
            if instance.owner.intent == Intent::Either {
                let is_running = cloud.machines[instance.host()].may_run(id);
                instance.owner.intent = if is_running {
                    Intent::Runs
                } else {
                    Intent::Off
                };
            }
        }
    }
}

fn schedule_all(world: &mut World, lines: Vec<DelayedLine>) {
    for line in lines {
        world.schedule(world.now() + line.delay, &line.text);
    }
}

/// The decider's answer to `abandon` may tell the operator to run `delete_queue compute.HOST`. This looks for such
/// answers among the current second's log lines, and returns the script lines that obey them.
fn requested_queue_purges(trace: &Trace, now: Seconds) -> Vec<DelayedLine> {
    let mut lines = Vec::new();
    for (_, line) in trace.log.iter().rev().take_while(|(at, _)| *at == now) {
        if let Some(answer) = line.strip_prefix("> done: ")
            && let Some((_, rest)) = answer.split_once("delete_queue compute.")
            && let Some(host) = rest.split('`').next()
        {
            lines.push(DelayedLine::after(1, format!("{host} queue-purged")));
        }
    }
    lines
}

/// Returns the script lines that pause the decider with its stop file, and return each incident's host by hand.
fn manual_return_lines(world: &World) -> Vec<DelayedLine> {
    let mut lines = vec![DelayedLine::after(1, "cloud stop-file for 400")];
    for (host, incident) in &world.database.stored.incidents {
        if let Some(line) = queue_purge_line(incident) {
            lines.push(DelayedLine::after(3, line));
        }
        lines.push(DelayedLine::after(5, format!("{host} power-on")));
        lines.push(DelayedLine::after(300, format!("{host} admin-returns")));
    }
    lines
}

/// Returns the script lines that end a host's hardware defects.
fn repair_lines(host: &str, machine: &Machine) -> impl Iterator<Item = String> {
    DEFECTS
        .iter()
        .filter(|(fault, _)| machine.faults.has(*fault))
        .map(move |(_, name)| format!("{host} {name} ends"))
}

/// Returns the script lines that bring a host a step closer to being in service.
fn steps_to_return(world: &World, host: &str, machine: &Machine) -> Vec<String> {
    let incident = world.database.stored.incidents.get(host);
    if let Some(incident) = incident {
        let has_needs = !incident.needs.is_empty();
        let runs_blocklisted = world.cloud.is_blocklisted(host) && machine.runs_daemons();
        match incident.phase {
            // The decider does not power a drained host on.
            Phase::Drained if machine.runs_daemons() => {
                return vec![format!("operator recover {}", incident.id)];
            }
            Phase::Evacuated => return recovery_lines(incident),
            Phase::Draining | Phase::Evacuating if has_needs => return recovery_lines(incident),
            Phase::Fencing | Phase::Fenced | Phase::Evacuating => return Vec::new(),
            Phase::Recovering if has_needs && runs_blocklisted => {
                return vec![format!("{host} resets 60")];
            }
            _ => {}
        }
    }
    if machine.run == Run::Off {
        vec![format!("{host} power-on")]
    } else if matches!(machine.run, Run::Up { .. }) && !machine.runs_daemons() {
        vec![format!("{host} resets 60")]
    } else if incident.is_none() && machine.is_compute && !world.cloud.is_in_service(host) {
        // The incident was abandoned.
        vec![
            format!("{host} nova-compute-restarts"),
            format!("{host} admin-unblocklists"),
            format!("{host} admin-returns"),
        ]
    } else {
        Vec::new()
    }
}

/// Orders the recovery of an incident's host, after deleting its queue if necessary.
fn recovery_lines(incident: &Incident) -> Vec<String> {
    let id = incident.id;
    match queue_purge_line(incident) {
        Some(purge) => vec![purge, format!("operator recover {id} queue-purged")],
        None => vec![format!("operator recover {id}")],
    }
}

/// Deletes the host's queue if the incident asks for that.
fn queue_purge_line(incident: &Incident) -> Option<String> {
    let mut needs = incident.needs.iter();
    let is_asked = needs.any(|need| need.code == NeedCode::QueuedRequest);
    is_asked.then(|| format!("{} queue-purged", incident.host))
}

/// Starts or stops the guests that the operator knows to be wrong, on hosts that work and have no incident.
pub(super) fn correct_guests(world: &World, is_known: impl Fn(&str) -> bool) -> Vec<String> {
    let cloud = &world.cloud;
    let is_due = |id: &&String| {
        let host = cloud.nova.instances[*id].host();
        let is_host_ready =
            cloud.is_in_service(host) && !world.database.stored.incidents.contains_key(host);
        is_host_ready && !cloud.nova.is_moving(id) && is_known(id)
    };
    let down: Vec<&String> = Oracle::down(world).filter(is_due).collect();
    let mut lines = Vec::new();
    for id in &down {
        lines.push(format!("{id} admin-reconnects"));
    }
    for id in &down {
        if cloud.hosts_running(id).is_empty() {
            lines.push(format!("{id} admin-reboots"));
        }
    }
    for id in Oracle::unwanted(world).filter(is_due) {
        lines.push(format!("{id} owner-stops"));
    }
    lines
}

/// Returns the script lines that destroy the copies of guests that the decider leaves to an operator. A copy is a guest
/// that runs on another host than Nova records. There are two cases:
///
/// - The decider has notified the duplicate, but does not fence its host, because a migration makes it unclear which
///   copy is the right one.
/// - The original has stopped, so the copy runs alone and the decider sees no duplicate. The original is then started
///   again, if its owner wants that.
pub(super) fn destroy_doubtful_copies(world: &World, trace: &Trace) -> Vec<String> {
    let cloud = &world.cloud;
    let mut lines = Vec::new();
    for (id, instance) in &cloud.nova.instances {
        let hosts = cloud.hosts_running(id);
        let is_alone = hosts.len() == 1;
        let is_lone_stray = is_alone && world.auditor.strays.contains(id);
        if is_lone_stray || cloud.nova.is_moving(id) {
            continue;
        }
        for host in hosts.into_iter().filter(|host| *host != instance.host()) {
            let is_in_doubt = may_have_migrated_to(cloud, id, host);
            let was_notified = || trace.has(&format!("{host} event duplicate"));
            if is_alone || (is_in_doubt && was_notified()) {
                lines.push(format!("{id} copy-on {host} is destroyed"));
            }
            let is_wanted =
                instance.owner.intent == Intent::Runs && instance.server.task_state.is_none();
            if is_alone && is_wanted && cloud.is_in_service(instance.host()) {
                lines.push(format!("{id} admin-reboots"));
            }
        }
    }
    lines
}

/// Whether a migration could explain a guest on this host: the instance's latest one from or to the host has not
/// succeeded, or has led to it.
fn may_have_migrated_to(cloud: &Cloud, id: &str, host: &str) -> bool {
    let latest = cloud.nova.migrations.iter().rfind(|row| {
        let ends = [row.source.as_deref(), row.destination.as_deref()];
        row.instance == id && ends.contains(&Some(host))
    });
    latest.is_some_and(|row| !row.has_succeeded() || row.destination.as_deref() == Some(host))
}

/// Returns the script lines that correct Nova's record of the instances that a failed migration has left on another
/// host. With `source`, only the instances that Nova records on that host are corrected.
fn stray_correction_lines(world: &World, source: Option<&String>) -> Vec<String> {
    let cloud = &world.cloud;
    let correction_for = |id: &String| {
        let instance = cloud.nova.instances.get(id)?;
        let mut rows = cloud.nova.migrations.iter();
        let failed = rows.rfind(|row| row.instance == *id && row.kind == "live-migration")?;
        let host = failed.destination.as_ref()?;
        let machine = &cloud.machines[host];
        let has_strayed =
            host != instance.host() && machine.is_connected() && machine.guests.contains_key(id);
        let is_idle_in_error =
            instance.server.vm_state == "error" && instance.server.task_state.is_none();
        let is_from_source = source.is_none_or(|source| source == instance.host());
        if has_strayed && is_idle_in_error && is_from_source {
            Some(format!("{id} admin-assigns {host}"))
        } else {
            None
        }
    };
    world
        .auditor
        .strays
        .iter()
        .filter_map(correction_for)
        .collect()
}

/// Returns the script lines that respond to an alert, with their delays.
fn runbook_steps(world: &World, incident: &Incident, code: NeedCode) -> Vec<DelayedLine> {
    let id = incident.id;
    let host = &incident.host;
    let machine = &world.cloud.machines[host];
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    // A host that works again before its first fence needs no operator.
    if is_unfenced && incident.fenced_at.is_none() && machine.is_working() {
        return Vec::new();
    }
    match code {
        NeedCode::QueuedRequest if incident.phase == Phase::Recovering => vec![
            DelayedLine::after(1, format!("{host} queue-purged")),
            DelayedLine::after(2, format!("operator recover {id} queue-purged")),
        ],
        // The queue is deleted once the host is repaired.
        NeedCode::QueuedRequest => Vec::new(),
        NeedCode::FenceFailed if incident.is_storage_fenced() => {
            vec![DelayedLine::after(1, format!("{host} power-loss"))]
        }
        NeedCode::FenceFailed | NeedCode::NotFenced | NeedCode::Identity
            if !machine.is_working() =>
        {
            vec![
                DelayedLine::after(1, format!("{host} power-loss")),
                DelayedLine::after(10, format!("operator confirm-off {id}")),
            ]
        }
        _ => {
            let lines = immediate_steps(world, incident, code);
            lines
                .into_iter()
                .map(|line| DelayedLine::after(1, line))
                .collect()
        }
    }
}

/// The part of the runbook whose lines all run in the next second.
fn immediate_steps(world: &World, incident: &Incident, code: NeedCode) -> Vec<String> {
    let cloud = &world.cloud;
    let host = &incident.host;
    if code == NeedCode::InstanceBlocked {
        let corrections = stray_correction_lines(world, Some(host));
        if !corrections.is_empty() {
            return corrections;
        }
    }
    // The runbook allows a retry only once a failed target is off.
    if incident.instances.keys().any(|id| cloud.nova.is_moving(id)) {
        return incident
            .instances
            .values()
            .filter_map(|instance| instance.destination.as_ref())
            .filter(|target| !cloud.machines[*target].is_working())
            .map(|target| format!("{target} resets 60"))
            .collect();
    }
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    match code {
        NeedCode::RecoveryStalled | NeedCode::NovaRefuses
            if cloud.machines[host].is_connected() && !is_unfenced =>
        {
            vec![format!("{host} nova-compute-restarts")]
        }
        NeedCode::NotRunning => start_down_guests(cloud, incident),
        _ => vec![format!("operator approve {}", incident.id)],
    }
}

/// Reconnects and reboots the incident's guests that should run but do not.
fn start_down_guests(cloud: &Cloud, incident: &Incident) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, instance) in &cloud.nova.instances {
        if !incident.ledger.contains_key(id) || instance.owner.intent == Intent::Off {
            continue;
        }
        let is_down = cloud.hosts_running(id).is_empty() && !cloud.nova.is_moving(id);
        if is_down && cloud.nova.services[instance.host()].is_up(cloud.now) {
            lines.push(format!("{id} admin-reconnects"));
            lines.push(format!("{id} admin-reboots"));
        }
    }
    lines
}
