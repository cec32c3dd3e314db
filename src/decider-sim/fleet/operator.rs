//! Simulates an operator. The operator follows the runbook ten minutes after an alert, and repairs the hardware after a
//! burst of faults.

use std::collections::BTreeMap;

use fastrand::Rng;
use ha_decider_core::{Incident, NeedCode, Phase};

use super::oracle::Oracle;
use crate::world::faults::HostFault;
use crate::world::machine::Run;
use crate::world::nova::Instance;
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
    calls: BTreeMap<(u64, NeedCode), Seconds>,
    /// The first alert about each host.
    pub called: BTreeMap<String, NeedCode>,
}

impl Operator {
    /// Follows the runbooks of the alerts that are due, and returns the hosts that they concern.
    pub(super) fn answer(&mut self, world: &mut World, trace: &Trace) -> Vec<String> {
        let mut hosts = Vec::new();
        let (now, mut lines) = (world.now(), Vec::new());
        // The answer to `abandon` may warn of the host's queue.
        for (_, line) in trace.log.iter().rev().take_while(|(at, _)| *at == now) {
            let warning = line
                .strip_prefix("> done: ")
                .and_then(|it| it.split_once("delete_queue compute."));
            let host = warning.and_then(|(_, rest)| rest.split('`').next());
            lines.extend(host.map(|host| (1, format!("{host} queue-purged"))));
        }
        for (host, incident) in &world.database.stored.incidents {
            for need in &incident.needs {
                self.called.entry(host.clone()).or_insert(need.code);
                let since = self.calls.entry((incident.id, need.code)).or_insert(now);
                if now - *since >= DELAY {
                    *since = now;
                    let steps = runbook(world, incident, need.code);
                    hosts.extend((!steps.is_empty()).then(|| host.clone()));
                    lines.extend(steps);
                }
            }
        }
        for (delay, line) in lines {
            world.schedule(now + delay, &line);
        }
        hosts
    }

    /// Repairs the hardware defects. At random, the operator may also take a backup first, or return the evacuated
    /// hosts to service manually instead of through the decider.
    pub(super) fn repair(&mut self, world: &mut World, rng: &mut Rng) {
        let (now, incidents) = (world.now(), &world.database.stored.incidents);
        let is_evacuated =
            !incidents.is_empty() && incidents.values().all(|it| it.phase == Phase::Evacuated);
        let mut lines = Vec::new();
        for (host, machine) in &world.cloud.machines {
            let defects = DEFECTS
                .iter()
                .filter(|(fault, _)| machine.faults.has(*fault));
            lines.extend(defects.map(|(_, name)| (2, format!("{host} {name} ends"))));
        }
        match is_evacuated.then(|| rng.u8(..5)) {
            Some(0) => {
                lines.push((1, "cloud backup".to_owned()));
            }
            Some(1) => {
                lines.push((1, "cloud stop-file for 400".to_owned()));
                for (host, incident) in incidents {
                    lines.extend(purge(incident).map(|line| (3, line)));
                    lines.push((5, format!("{host} power-on")));
                    lines.push((300, format!("{host} admin-returns")));
                }
            }
            _ => {}
        }
        for (delay, line) in lines {
            world.schedule(now + delay, &line);
        }
    }

    /// Returns the repaired hosts to service.
    pub(super) fn bring_back(world: &mut World, mut lines: Vec<String>) {
        for (host, machine) in &world.cloud.machines {
            let defects = DEFECTS
                .iter()
                .filter(|(fault, _)| machine.faults.has(*fault));
            lines.extend(defects.map(|(_, name)| format!("{host} {name} ends")));
            let incident = world.database.stored.incidents.get(host);
            match incident.map(|it| (it.id, it.phase, it.needs.is_empty())) {
                // The decider does not power a drained host on.
                Some((id, Phase::Drained, _)) if machine.runs_daemons() => {
                    lines.push(format!("operator recover {id}"));
                }
                Some(
                    (id, Phase::Evacuated, _)
                    | (id, Phase::Draining, false)
                    | (id, Phase::Evacuating, false),
                ) => {
                    let purge = incident.and_then(purge);
                    let flag = purge.as_ref().map_or("", |_| " queue-purged");
                    lines.extend(purge);
                    lines.push(format!("operator recover {id}{flag}"));
                }
                Some((_, Phase::Fencing | Phase::Fenced | Phase::Evacuating, _)) => {}
                Some((_, Phase::Recovering, false))
                    if world.cloud.is_blocklisted(host) && machine.runs_daemons() =>
                {
                    lines.push(format!("{host} resets 60"));
                }
                _ if machine.run == Run::Off => lines.push(format!("{host} power-on")),
                _ if !machine.runs_daemons() && matches!(machine.run, Run::Up { .. }) => {
                    lines.push(format!("{host} resets 60"));
                }
                // The incident was abandoned.
                None if machine.is_compute && !world.cloud.is_in_service(host) => {
                    lines.push(format!("{host} nova-compute-restarts"));
                    lines.push(format!("{host} admin-unblocklists"));
                    lines.push(format!("{host} admin-returns"));
                }
                _ => {}
            }
        }
        lines.extend(strays(world, None));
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

    /// Lets each owner whose wish could not be known accept what has become of the guest.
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

/// Deletes the host's queue if the incident asks for that.
fn purge(incident: &Incident) -> Option<String> {
    let mut needs = incident.needs.iter();
    let is_asked = needs.any(|need| need.code == NeedCode::QueuedRequest);
    is_asked.then(|| format!("{} queue-purged", incident.host))
}

/// Starts or stops the guests that the operator knows to be wrong, on hosts that work and have no incident.
pub(super) fn correct_guests(world: &World, is_known: impl Fn(&str) -> bool) -> Vec<String> {
    let cloud = &world.cloud;
    let is_due = |id: &&String| {
        let host = cloud.nova.instances[*id].host();
        is_known(id)
            && cloud.is_in_service(host)
            && !world.database.stored.incidents.contains_key(host)
            && !cloud.nova.is_moving(id)
    };
    let down = Oracle::down(world)
        .filter(is_due)
        .filter(|id| cloud.hosts_running(id).is_empty());
    let stops = Oracle::unwanted(world)
        .filter(is_due)
        .map(|id| format!("{id} owner-stops"));
    let reconnections = Oracle::down(world)
        .filter(is_due)
        .map(|id| format!("{id} admin-reconnects"));
    reconnections
        .chain(down.map(|id| format!("{id} admin-reboots")))
        .chain(stops)
        .collect()
}

/// Destroys each second copy that was notified, and that the decider leaves to an operator because of a migration.
/// Also destroys one whose original has stopped, which is no duplicate, and then starts the original.
pub(super) fn destroy_doubtful_copies(world: &World, trace: &Trace) -> Vec<String> {
    let cloud = &world.cloud;
    let mut lines = Vec::new();
    for (id, instance) in &cloud.nova.instances {
        let hosts = cloud.hosts_running(id);
        let is_alone = hosts.len() == 1;
        if is_alone && world.auditor.strays.contains(id) || cloud.nova.is_moving(id) {
            continue;
        }
        for host in hosts.into_iter().filter(|host| *host != instance.host()) {
            let latest = cloud.nova.migrations.iter().rfind(|row| {
                let ends = [row.source.as_deref(), row.destination.as_deref()];
                row.instance == *id && ends.contains(&Some(host))
            });
            let is_in_doubt = latest.is_some_and(|row| {
                !row.has_succeeded() || row.destination.as_deref() == Some(host)
            });
            if is_alone
                || is_in_doubt && !trace.times(&format!("{host} event duplicate")).is_empty()
            {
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

/// Corrects Nova's record of the instances that a failed migration has left on another host.
fn strays(world: &World, source: Option<&String>) -> Vec<String> {
    let cloud = &world.cloud;
    let stray = |id: &String| {
        let instance = cloud.nova.instances.get(id)?;
        let mut rows = cloud.nova.migrations.iter();
        let failed = rows.rfind(|it| it.instance == *id && it.kind == "live-migration")?;
        let host = failed.destination.as_ref()?;
        let machine = &cloud.machines[host];
        let is_due = host != instance.host()
            && machine.is_connected()
            && machine.guests.contains_key(id)
            && instance.server.vm_state == "error"
            && instance.server.task_state.is_none()
            && source.is_none_or(|it| it == instance.host());
        is_due.then(|| format!("{id} admin-assigns {host}"))
    };
    world.auditor.strays.iter().filter_map(stray).collect()
}

/// Returns the script lines that respond to an alert, with their delays.
fn runbook(world: &World, incident: &Incident, code: NeedCode) -> Vec<(Seconds, String)> {
    let (id, host) = (incident.id, &incident.host);
    let machine = &world.cloud.machines[host];
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    let at_once = |lines: Vec<String>| lines.into_iter().map(|line| (1, line)).collect();
    match code {
        _ if is_unfenced && incident.fenced_at.is_none() && machine.is_working() => Vec::new(),
        NeedCode::QueuedRequest if incident.phase == Phase::Recovering => vec![
            (1, format!("{host} queue-purged")),
            (2, format!("operator recover {id} queue-purged")),
        ],
        // The queue is deleted once the host is repaired.
        NeedCode::QueuedRequest => Vec::new(),
        NeedCode::FenceFailed if incident.is_storage_fenced() => {
            vec![(1, format!("{host} power-loss"))]
        }
        NeedCode::FenceFailed | NeedCode::NotFenced | NeedCode::Identity
            if !machine.is_working() =>
        {
            vec![
                (1, format!("{host} power-loss")),
                (10, format!("operator confirm-off {id}")),
            ]
        }
        NeedCode::InstanceBlocked if !strays(world, Some(host)).is_empty() => {
            at_once(strays(world, Some(host)))
        }
        // The runbook allows a retry only once a failed target is off.
        _ if incident
            .instances
            .keys()
            .any(|id| world.cloud.nova.is_moving(id)) =>
        {
            let targets = incident
                .instances
                .values()
                .filter_map(|it| it.destination.as_ref());
            let failed = targets.filter(|it| !world.cloud.machines[*it].is_working());
            at_once(failed.map(|it| format!("{it} resets 60")).collect())
        }
        NeedCode::RecoveryStalled | NeedCode::NovaRefuses
            if machine.is_connected() && !is_unfenced =>
        {
            at_once(vec![format!("{host} nova-compute-restarts")])
        }
        NeedCode::NotRunning => {
            let cloud = &world.cloud;
            let is_down = |(id, it): &(&String, &Instance)| {
                incident.ledger.contains_key(*id)
                    && it.owner.intent != Intent::Off
                    && cloud.hosts_running(id).is_empty()
                    && !cloud.nova.is_moving(id)
                    && cloud.nova.services[it.host()].is_up(cloud.now)
            };
            let down = cloud.nova.instances.iter().filter(is_down);
            let repair =
                |(id, _)| ["admin-reconnects", "admin-reboots"].map(|verb| format!("{id} {verb}"));
            at_once(down.flat_map(repair).collect())
        }
        _ => at_once(vec![format!("operator approve {id}")]),
    }
}
