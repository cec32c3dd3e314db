//! Simulates a human operator, who acts by scheduling script lines such as `n1 power-on`.
//!
//! While faults are active, the operator only answers the decider's alerts, ten minutes after each and as the runbook
//! says ([`Operator::answer_alerts`]). Afterwards the operator repairs the hardware ([`Operator::repair_hardware`]),
//! and works on the hosts until all are in service again ([`work_on_hosts`]).
//!
//! - An incident's `needs` are the operator's alerts.
//! - A host's *queue* holds the requests that Nova has sent to it while it was down. The operator purges it
//!   (`queue-purged`) so that the host does not start a guest that has since moved.
//! - A *stray* is a guest that a failed migration has left on another host than Nova records.

use std::collections::BTreeMap;

use fastrand::Rng;
use ha_decider_core::{Incident, NeedCode, Phase, Task};

use super::mix::DelayedLine;
use super::oracle::Oracle;
use super::runbook;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::{Machine, Run};
use crate::world::nova_state::Intent;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// The operator's delay before responding to an alert, and between repeated attempts.
pub(super) const DELAY: Seconds = 600;
/// How long after the repair of the cloud a backup is restored.
const RESTORE_DELAY: Seconds = 120;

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
    pub first_alerts: BTreeMap<String, NeedCode>,
}

impl Operator {
    /// Follows the runbooks of the alerts that are due, and returns the hosts that they concern.
    pub(super) fn answer_alerts(&mut self, world: &mut World, trace: &Trace) -> Vec<String> {
        let mut hosts = Vec::new();
        let now = world.now();
        let mut lines = requested_queue_purges(trace, now);
        for (host, incident) in &world.database.stored.incidents {
            for need in &incident.needs {
                self.first_alerts.entry(host.clone()).or_insert(need.code);
                let waiting_since = self
                    .alert_times
                    .entry((incident.id, need.code))
                    .or_insert(now);
                if now - *waiting_since < DELAY {
                    continue;
                }
                *waiting_since = now;
                let steps = runbook::steps(world, incident, need.code);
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
    pub(super) fn repair_hardware(&mut self, world: &mut World, rng: &mut Rng) {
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
                1 if incidents.values().all(may_be_switched_on_by_hand) => {
                    lines.extend(manual_return_lines(world));
                }
                _ => {}
            }
        }
        schedule_all(world, lines);
    }
}

/// Schedules `lines` for the next second, together with the steps that repair each host and bring it closer to being in
/// service.
pub(super) fn work_on_hosts(world: &mut World, mut lines: Vec<String>) {
    for (host, machine) in &world.cloud.machines {
        lines.extend(repair_lines(host, machine));
        lines.extend(steps_to_return(world, host, machine));
    }
    lines.extend(runbook::correct_strays(world, None));
    for line in lines {
        world.schedule(world.now() + 1, &line);
    }
}

/// Schedules the restore of the database's backup.
pub(super) fn schedule_restore(world: &mut World) {
    world.schedule(world.now() + RESTORE_DELAY, "cloud restore");
}

/// Gives every instance a definite intent for the next burst of faults. `Intent::Either` means that the owner's wish
/// cannot be known, so the guest may run or be off. From now on, the owner wants the state that the guest is in.
pub(super) fn fix_unknown_intents(world: &mut World) {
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

fn schedule_all(world: &mut World, lines: Vec<DelayedLine>) {
    for line in lines {
        world.schedule(world.now() + line.delay, &line.text);
    }
}

/// The decider's answer to `abandon` may tell the operator to run `purge_queue compute.HOST`. This looks for such
/// answers among the current second's log lines, and returns the script lines that obey them.
fn requested_queue_purges(trace: &Trace, now: Seconds) -> Vec<DelayedLine> {
    let mut lines = Vec::new();
    for (_, line) in trace.log.iter().rev().take_while(|(at, _)| *at == now) {
        if let Some(answer) = line.strip_prefix("> done: ")
            && let Some((_, rest)) = answer.split_once("purge_queue compute.")
            && let Some(host) = rest.split('`').next()
        {
            lines.push(DelayedLine::after(1, format!("{host} queue-purged")));
        }
    }
    lines
}

/// Whether the incident shows no warning against that, or only one that the operator answers by purging the queue.
fn may_be_switched_on_by_hand(incident: &Incident) -> bool {
    incident.may_boot() || queue_purge_line(incident).is_some()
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
    let Some(incident) = world.database.stored.incidents.get(host) else {
        return steps_without_incident(&world.cloud, host, machine);
    };
    let has_alert = !incident.needs.is_empty();
    let runs_blocklisted = world.cloud.is_blocklisted(host) && machine.runs_daemons();
    match incident.phase {
        // The decider does not power a drained host on, so the last arm does that first.
        Phase::Drained if machine.runs_daemons() => {
            vec![format!("operator recover {}", incident.id)]
        }
        Phase::Evacuated => recovery_lines(incident),
        Phase::Draining | Phase::Evacuating if has_alert => recovery_lines(incident),
        // The decider is still at work, and the host must stay off.
        Phase::Fencing | Phase::Fenced | Phase::Evacuating => Vec::new(),
        // A blocklisted host gets its disks back only after a reboot.
        Phase::Recovering if has_alert && runs_blocklisted => vec![format!("{host} resets 60")],
        _ => boot_line(host, machine).into_iter().collect(),
    }
}

/// Boots a host that has no incident. If it is up but out of service, its incident was abandoned, and the operator
/// undoes the fence by hand.
fn steps_without_incident(cloud: &Cloud, host: &str, machine: &Machine) -> Vec<String> {
    if let Some(line) = boot_line(host, machine) {
        return vec![line];
    }
    if !machine.is_compute || cloud.is_in_service(host) {
        return Vec::new();
    }
    vec![
        format!("{host} nova-compute-restarts"),
        format!("{host} admin-unblocklists"),
        format!("{host} admin-returns"),
    ]
}

/// Powers a host on if it is off, or resets it if it is hung or frozen.
fn boot_line(host: &str, machine: &Machine) -> Option<String> {
    match machine.run {
        Run::Off => Some(format!("{host} power-on")),
        Run::Up { .. } if !machine.runs_daemons() => Some(format!("{host} resets 60")),
        _ => None,
    }
}

/// Orders the recovery of an incident's host, after purging its queue if necessary.
fn recovery_lines(incident: &Incident) -> Vec<String> {
    let id = incident.id;
    match queue_purge_line(incident) {
        Some(purge) => vec![purge, format!("operator recover {id} queue-purged")],
        None => vec![format!("operator recover {id}")],
    }
}

/// Purges the host's queue if the incident asks for that.
fn queue_purge_line(incident: &Incident) -> Option<String> {
    let mut needs = incident.needs.iter();
    let is_asked = needs.any(|need| need.code == NeedCode::QueuedRequest);
    is_asked.then(|| format!("{} queue-purged", incident.host))
}

/// Starts or stops the guests that the operator knows to be wrong, on hosts that work and have no incident.
pub(super) fn correct_guests(world: &World, is_known: impl Fn(&str) -> bool) -> Vec<String> {
    let cloud = &world.cloud;
    let can_correct = |id: &&String| {
        let host = cloud.nova.instances[*id].host();
        let is_host_ready =
            cloud.is_in_service(host) && !world.database.stored.incidents.contains_key(host);
        is_host_ready && !cloud.nova.is_moving(id) && is_known(id)
    };
    let down: Vec<&String> = Oracle::down(world).filter(can_correct).collect();
    let mut lines = Vec::new();
    for id in &down {
        lines.push(format!("{id} admin-reconnects"));
    }
    for id in &down {
        let instance = &cloud.nova.instances[*id];
        if instance.has_task(&Task::RebootStartedHard) {
            lines.push(format!("{id} admin-resets-state"));
        }
        let is_stuck = cloud.machines[instance.host()].is_stuck(id);
        if cloud.hosts_running(id).is_empty() || is_stuck {
            lines.push(format!("{id} admin-reboots"));
        }
    }
    for id in Oracle::unwanted(world).filter(can_correct) {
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
        // A stray that runs alone is the real guest, and `runbook::correct_strays` deals with it.
        let is_lone_stray = is_alone && world.auditor.strays.contains(id);
        if is_lone_stray || cloud.nova.is_moving(id) {
            continue;
        }
        for host in hosts.into_iter().filter(|host| *host != instance.host()) {
            if is_alone {
                lines.push(format!("{id} copy-on {host} is destroyed"));
                let is_wanted =
                    instance.owner.intent == Intent::Runs && instance.server.task_state.is_none();
                if is_wanted && cloud.is_in_service(instance.host()) {
                    lines.push(format!("{id} admin-reboots"));
                }
            } else if may_have_migrated_to(cloud, id, host)
                && trace.has(&format!("{host} event duplicate"))
            {
                lines.push(format!("{id} copy-on {host} is destroyed"));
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
