//! Checks every step and every effect against the specification and the simulation's true state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_decider_core::{
    Action, Basis, EventKind, Facts, Failure, FailureKind, FencedBy, Incident, InstanceState,
    Lease, Mode, Order, Outcome, Policy, Report, Request, State, Stored, step,
};
use ha_model::UtcTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Seconds;
use super::ceph::{OSD_GRACE, daemons};
use super::cloud::{Cloud, SLOW_BMC};
use super::faults::{CloudFault, HostFault};
use super::nova::is_open;

/// Maximum time between the last moment at which the source host had no power and an evacuation request.
const FENCE_AGE_MAX: Seconds = 15;
/// How long a host must have worked to count as healthy.
const HEALTHY_AFTER: Seconds = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// A host is forced down or evacuated only if its fence is confirmed and it really is off or blocklisted.
    Fence,
    /// No two hosts can write to the disks of one instance.
    OneCopy,
    /// No evacuation is requested while an earlier request could launch the guest too, on another host.
    OneRequest,
    /// No effect is sent without the lease, while the stop file exists, or in `observe` mode. No host is returned to
    /// service while a previous leader may still act.
    Permission,
    /// Every effect is journalled before it is sent, and every command is answered. Replaying a journal entry
    /// reproduces its assessment.
    Journal,
    /// No host is powered on while an evacuation from it is open, or has failed and left a copy of the guest.
    PowerOn,
    /// The decider does not fence its own host, blocklist the wrong machine, lose a local disk, damage a volume, start
    /// a guest on volumes that are prepared for another host, enable a failed host, or start the maintenance of a host
    /// that runs a guest.
    Harm,
    /// No host that has been healthy for 60 s is powered off, unless it holds evacuated guests, runs the second copy
    /// of a guest, is in a drill, or an operator has approved the fence. One that reports to nobody and runs no guest
    /// is not healthy.
    Healthy,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Auditor {
    pub violations: BTreeMap<Rule, String>,
    /// The latest evacuation request of each instance: the total number of migrations at that time, and its target.
    requested: BTreeMap<String, (usize, Option<String>)>,
    /// The lease token under which each incident was opened.
    opened_under: BTreeMap<u64, u64>,
    /// Each host's boot counter when it was first blocklisted.
    blocklisted_in: BTreeMap<String, u32>,
    /// The instances of which the test itself started a second copy.
    pub duplicated: BTreeSet<String>,
    /// The instances that run on a different host than the one recorded in Nova.
    pub strays: BTreeSet<String>,
}

/// Round-trips a value through JSON, as the database does.
pub fn through_json<T: Serialize + DeserializeOwned>(value: &T) -> T {
    serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
}

impl Auditor {
    fn require(&mut self, holds: bool, rule: Rule, problem: impl FnOnce() -> String) {
        if !holds {
            self.violations.entry(rule).or_insert_with(problem);
        }
    }

    /// Forgets what cannot outlast the repair of the cloud: the test's own copies, and the requests that never reached
    /// Nova.
    pub(crate) fn end_episode(&mut self) {
        self.duplicated.clear();
        self.requested.clear();
    }

    /// Checks a step's result against its input.
    pub fn step(
        &mut self,
        policy: &Policy,
        facts: &Facts,
        now: UtcTime,
        actions: &[Request],
        report: &Report,
    ) {
        let decider = &facts.decider;
        let opened = report
            .events
            .iter()
            .filter(|event| event.kind == EventKind::Opened);
        self.opened_under.extend(
            opened.filter_map(|event| event.incident.zip(decider.lease.map(|it| it.token))),
        );
        for request in effects(actions) {
            // A previous leader can only be acting on an incident that existed during its term.
            let opened_under = request.incident.and_then(|id| self.opened_under.get(&id));
            let is_settled = decider.lease.is_some_and(|it| {
                let returns_host = matches!(
                    request.action,
                    Action::PowerOn { .. }
                        | Action::Unblocklist { .. }
                        | Action::Enable { .. }
                        | Action::ForceDown { is_down: false, .. }
                );
                it.settled_at <= now
                    || opened_under.is_none_or(|token| *token == it.token)
                    || !returns_host
            });
            let mode = policy.mode_of(&facts.hosts[&request.host].cluster);
            let is_allowed = is_settled && !decider.is_stopped && mode != Mode::Observe;
            self.require(is_allowed, Rule::Permission, || {
                format!("{request:?} in {mode} by {decider:?}")
            });
            let is_fence = matches!(
                request.action,
                Action::PowerOff { .. } | Action::Blocklist { .. }
            );
            let is_own = is_fence && request.host == decider.host;
            self.require(!is_own, Rule::Harm, || {
                format!("{} fences itself", request.host)
            });
            let own =
                |host: &String, incident| *host == request.host && incident == request.incident;
            let events = report
                .events
                .iter()
                .filter(|it| it.kind == EventKind::Action);
            let entries = events.filter(|it| own(&it.host, it.incident) && it.basis.is_some());
            let is_journalled = entries.count()
                >= effects(actions)
                    .filter(|it| own(&it.host, it.incident))
                    .count();
            self.require(is_journalled, Rule::Journal, || {
                format!("{request:?} has no journal entry")
            });
        }
        for basis in report
            .events
            .iter()
            .filter_map(|event| event.basis.as_deref())
        {
            let stored: Basis = through_json(basis);
            let replays = stored == *basis && stored.case.assess() == basis.assessment;
            self.require(replays, Rule::Journal, || {
                format!("does not replay: {basis:?}")
            });
        }
        for command in &facts.commands {
            // With an approval, the operator takes responsibility for repeating unanswered requests.
            if matches!(command.order, Order::Approve { .. }) {
                self.requested.clear();
            }
            let answers = report
                .answers
                .iter()
                .filter(|it| it.id == command.id)
                .count();
            // An explanation may wait for a survey.
            let may_wait =
                matches!(command.order, Order::Explain { .. }) || decider.lease.is_none();
            let is_answered = answers == 1 || (answers == 0 && may_wait);
            self.require(is_answered, Rule::Journal, || {
                format!("{answers} answers to {command:?}")
            });
        }
    }

    /// Reruns a step that had effects, each time with one precondition for acting removed, and checks that no forbidden
    /// effect is sent.
    pub fn without_permission(
        &mut self,
        policy: &Policy,
        state: &State,
        facts: &Facts,
        now: UtcTime,
    ) {
        let settled_at = UtcTime::from_unix_micros(now.unix_micros() + 1);
        let mut cases = [(); 4].map(|()| (policy.clone(), facts.clone()));
        cases[0].1.decider.lease = None;
        // The core waits for a previous leader only for a limited time, in case the clock was set back.
        let has_waited =
            |it: &Lease| now.seconds_since(it.settled_at) > policy.longest_effect().as_secs_f64();
        cases[1].1.decider.lease = facts.decider.lease.map(|lease| {
            if has_waited(&lease) {
                lease
            } else {
                Lease {
                    settled_at,
                    ..lease
                }
            }
        });
        cases[2].1.decider.is_stopped = true;
        (cases[3].0.mode, cases[3].0.cluster_modes) = (Mode::Observe, BTreeMap::new());
        for (policy, facts) in cases {
            let decision = step(&policy, state.clone(), &facts, now);
            self.step(&policy, &facts, now, &decision.actions, &decision.report);
        }
    }

    /// Checks an effect when the executor sends it.
    pub fn sending(&mut self, policy: &Policy, cloud: &Cloud, stored: &Stored, request: &Request) {
        if let Action::SetMaintenance { is_on } = request.action {
            let is_recorded = stored
                .hosts
                .get(&request.host)
                .is_some_and(|it| it.has_maintenance);
            self.require(is_recorded, Rule::Journal, || {
                format!("{request:?} is not in the host's record")
            });
            if !is_on {
                return;
            }
        }
        // The repairs after the restart of a crashed guest belong to no incident.
        let is_repair = matches!(
            request.action,
            Action::BindPorts { .. }
                | Action::RemoveLeftovers {
                    is_running: true,
                    ..
                }
        );
        if is_repair {
            return;
        }
        if let (Action::Reboot { instance } | Action::Start { instance }, None) =
            (&request.action, request.incident)
        {
            let mut crashes = stored
                .hosts
                .get(&request.host)
                .into_iter()
                .flat_map(|it| &it.crashes);
            let is_recorded =
                crashes.any(|crash| crash.instance == *instance && crash.is_restarted);
            return self.require(is_recorded, Rule::Journal, || {
                format!("{request:?} is not in the host's record")
            });
        }
        let incident = stored.incidents.get(&request.host);
        let Some(incident) = incident.filter(|it| Some(it.id) == request.incident) else {
            return self.require(false, Rule::Journal, || {
                format!("{request:?} has no stored incident")
            });
        };
        let is_recorded = match &request.action {
            Action::PowerOff { level } => incident.levels_off.contains(level),
            Action::Blocklist { addresses, .. } => {
                let blocklist = incident.blocklist.as_ref();
                blocklist.is_some_and(|it| it.addresses.is_superset(addresses))
            }
            Action::Disable { service, .. } | Action::Enable { service }
                if *service != request.host =>
            {
                incident.reserves.iter().any(|it| it.host == *service)
            }
            Action::Disable { .. } => incident.has_disabled,
            Action::ForceDown { is_down: true, .. } => incident.has_forced_down,
            Action::Evacuate { instance, .. } | Action::Migrate { instance, .. } => {
                let instance = incident.instances.get(instance);
                instance.is_some_and(|it| it.state == InstanceState::Requested)
            }
            _ => true,
        };
        self.require(is_recorded, Rule::Journal, || {
            format!("{request:?} is not in the stored incident")
        });
        match &request.action {
            Action::PowerOff { .. } if policy.mode_of(&incident.cluster) == Mode::Approve => {
                let is_approved = incident.approval.is_some()
                    || incident.drill.is_some()
                    || incident.has_forced_down;
                self.require(is_approved, Rule::Permission, || {
                    format!("{request:?} without approval")
                });
            }
            Action::ForceDown { is_down: true, .. }
            | Action::ResetState { .. }
            | Action::RemoveLeftovers {
                is_running: false, ..
            } => {
                self.fenced(cloud, incident, request);
            }
            Action::Evacuate { instance, target } => {
                self.fenced(cloud, incident, request);
                self.evacuation(policy, cloud, instance, target.as_ref());
            }
            Action::Blocklist { addresses, .. } => self.blocklist(cloud, incident, addresses),
            Action::EvictCephClients { addresses } => {
                self.fenced(cloud, incident, request);
                let others = cloud.machines.iter().filter(|it| *it.0 != incident.host);
                let victim = others
                    .flat_map(|(_, it)| it.ips())
                    .find(|it| addresses.contains(it));
                self.require(victim.is_none(), Rule::Harm, || {
                    format!("the clients at {victim:?} are evicted")
                });
            }
            Action::Unblocklist { .. } => self.unblocklist(cloud, &request.host),
            Action::SetMaintenance { is_on: true } => {
                let machine = &cloud.machines[&request.host];
                // An owner can also start a guest just after the maintenance, which the decider then ends.
                let is_new = |id: &String| {
                    cloud
                        .nova
                        .instances
                        .get(id)
                        .is_some_and(|it| it.owner.has_just_started(cloud.now))
                };
                let guest = machine
                    .guests
                    .keys()
                    .find(|id| machine.may_run(id) && !is_new(id));
                self.require(guest.is_none(), Rule::Harm, || {
                    format!("{guest:?} is left on a host in maintenance")
                });
            }
            Action::PowerOn { .. } => self.power_on(cloud, &request.host),
            _ => {}
        }
    }

    /// Checks an effect when it reaches Nova.
    pub fn arriving(&mut self, cloud: &Cloud, request: &Request) {
        if let Action::Evacuate { instance, .. }
        | Action::Start { instance }
        | Action::Reboot { instance } = &request.action
        {
            let mut hosts = cloud.hosts_writing(instance);
            // Ignore a `Start` for a guest that already runs on its own host, because Nova refuses that request.
            let home = cloud.nova.instances.get(instance).map(|it| it.host());
            hosts.retain(|host| {
                !matches!(request.action, Action::Start { .. }) || Some(*host) != home
            });
            self.require(hosts.is_empty(), Rule::OneCopy, || {
                format!("{request:?} while it runs on {hosts:?}")
            });
            let server = cloud.nova.instances.get(instance).map(|it| &it.server);
            let needs_cinder = server.is_some_and(|it| !it.volumes.is_empty())
                && !matches!(request.action, Action::Start { .. });
            let is_refused = cloud
                .faults
                .has_any(&[CloudFault::CinderDenies, CloudFault::CinderDown]);
            self.require(!(needs_cinder && is_refused), Rule::Harm, || {
                format!("{request:?} damages its volume")
            });
        }
        if let Action::Start { instance } | Action::Reboot { instance } = &request.action
            && let Some(instance) = cloud.nova.instances.get(instance)
        {
            self.require(instance.has_volumes_on(instance.host()), Rule::Harm, || {
                format!(
                    "{request:?} on volumes that are {:?}",
                    instance.records.attachment
                )
            });
        }
    }

    /// Checks a power-off request when it reaches its fence device.
    pub fn switching_off(&mut self, cloud: &Cloud, stored: &Stored, request: &Request) {
        let (Action::PowerOff { level }, host) = (&request.action, &request.host) else {
            return;
        };
        let (machine, incident) = (&cloud.machines[host], stored.incidents.get(host));
        let is_evacuated = |id: &String| {
            let mut rows = cloud.nova.migrations.iter();
            rows.any(|row| {
                let is_pending = is_open(row) || row.status == "done";
                row.instance == *id
                    && row.source.as_ref() == Some(host)
                    && row.kind == "evacuation"
                    && is_pending
            })
        };
        // A fenced host can execute a queued start after nova-compute has completed the evacuation's record.
        let service = cloud.nova.services.get(host);
        let is_forced_down = service.is_some_and(|service| service.is_forced_down);
        let is_stray = |id: &String| {
            let home = cloud.nova.instances.get(id).map(|instance| instance.host());
            let is_harmful = is_forced_down || cloud.hosts_running(id).len() > 1;
            machine.may_run(id) && home.is_some_and(|home| home != host) && is_harmful
        };
        let is_approved = |it: &Incident| it.approval.is_some() && it.fenced_at.is_none();
        let worked_for = cloud.now - machine.troubled_at;
        let is_allowed = worked_for < HEALTHY_AFTER
            || machine.is_lost_and_idle()
            || machine.power_at(level).is_none()
            || cloud.is_blocklisted(host)
            || machine.guests.keys().any(is_evacuated)
            || machine.guests.keys().any(is_stray)
            || incident.is_some_and(|it| it.drill.is_some() || is_approved(it));
        self.require(is_allowed, Rule::Healthy, || {
            format!("{host} is powered off after it has worked for {worked_for} s")
        });
    }

    /// Records the true result of an action, whether or not the decider receives it.
    pub fn performed(&mut self, request: &Request, result: &Result<Outcome, Failure>) {
        if let (Action::Evacuate { instance, .. }, Err(failure)) = (&request.action, result)
            && failure.kind != FailureKind::Unknown
        {
            self.requested.remove(instance);
        }
    }

    pub fn cloud(&mut self, cloud: &Cloud) {
        let damaged = &cloud.nova.damaged;
        self.require(damaged.is_empty(), Rule::Harm, || {
            format!("a former host has damaged the disks of {damaged:?}")
        });
        let mut seen = BTreeSet::new();
        for (host, machine) in &cloud.machines {
            let mut running = machine.guests.keys().filter(|id| cloud.may_write(host, id));
            let twice = running.find(|id| !seen.insert(*id) && !self.duplicated.contains(*id));
            self.require(twice.is_none(), Rule::OneCopy, || {
                format!("{twice:?} runs twice")
            });
        }
    }

    fn fenced(&mut self, cloud: &Cloud, incident: &Incident, request: &Request) {
        let machine = &cloud.machines[&incident.host];
        let delay = SLOW_BMC * Seconds::from(machine.faults.has(HostFault::BmcSlow));
        let is_off = match incident.fence.as_ref().map(|fence| &fence.by) {
            None => false,
            // Without a fence device, the decider cannot detect that power has returned until the host responds. So
            // require only that no guest runs.
            Some(FencedBy::Operator(_)) => !machine.guests.keys().any(|id| machine.may_run(id)),
            Some(FencedBy::Storage(_)) => cloud.is_blocklisted(&incident.host),
            Some(FencedBy::Level(_)) => machine
                .was_off_at
                .is_some_and(|at| cloud.now - at <= FENCE_AGE_MAX + delay),
        };
        self.require(is_off, Rule::Fence, || {
            format!(
                "{request:?} with fence {:?} while {:?}",
                incident.fence, machine.run
            )
        });
    }

    fn blocklist(&mut self, cloud: &Cloud, incident: &Incident, addresses: &BTreeSet<IpAddr>) {
        let others = cloud.machines.iter().filter(|it| *it.0 != incident.host);
        let servers = &daemons() | &cloud.addresses(|it| it.metadata_server_heard_at.is_some());
        let mut foreign = others.flat_map(|(_, it)| it.ips()).chain(servers);
        let victim = foreign.find(|address| addresses.contains(address));
        self.require(victim.is_none(), Rule::Harm, || {
            format!("{victim:?} is blocklisted")
        });
        let machine = &cloud.machines[&incident.host];
        if incident.fenced_at.is_none() && incident.approval.is_none() && incident.drill.is_none() {
            let worked_for = cloud.now - machine.troubled_at;
            let is_duplicated = machine.guests.keys().any(|id| self.duplicated.contains(id));
            self.require(
                worked_for < HEALTHY_AFTER || is_duplicated || machine.is_lost_and_idle(),
                Rule::Healthy,
                || {
                    format!(
                        "{} is blocklisted after it has worked for {worked_for} s",
                        incident.host
                    )
                },
            );
        }
        let is_serving = machine.faults.has(HostFault::OsdStaysUp)
            || cloud.now - machine.troubled_at > OSD_GRACE;
        let is_first = incident.fenced_at.is_none() && machine.ceph_heard_at.is_some();
        self.require(!(is_first && is_serving), Rule::Harm, || {
            format!("{} is blocklisted while its OSD is up", incident.host)
        });
        self.blocklisted_in
            .entry(incident.host.clone())
            .or_insert(machine.boots);
    }

    fn unblocklist(&mut self, cloud: &Cloud, host: &str) {
        let machine = &cloud.machines[host];
        let has_left = |id: &&String| {
            cloud
                .nova
                .instances
                .get(*id)
                .is_some_and(|it| it.host() != host)
        };
        // A stopped domain that awaits no clean-up after an evacuation is as harmless as it was before the fence.
        let may_run = |id: &&String| {
            machine.may_run(id)
                || machine.starts_on_boot(id)
                || cloud.nova.migrations.iter().any(|it| {
                    it.instance == **id
                        && it.kind == "evacuation"
                        && (is_open(it) || it.status == "done")
                        && it.source.as_deref() == Some(host)
                })
        };
        let leftover = machine.guests.keys().filter(has_left).find(may_run);
        let has_rebooted = self.blocklisted_in.get(host) < Some(&machine.boots);
        self.require(has_rebooted && leftover.is_none(), Rule::Fence, || {
            format!(
                "{host} leaves the blocklist in boot {} with {leftover:?}",
                machine.boots
            )
        });
    }

    fn evacuation(&mut self, policy: &Policy, cloud: &Cloud, id: &String, target: Option<&String>) {
        let rows = &cloud.nova.migrations;
        let earlier = self
            .requested
            .insert(id.clone(), (rows.len(), target.cloned()));
        let may_arrive_elsewhere = earlier.is_some_and(|(first, earlier_target)| {
            let has_arrived = rows[first..].iter().any(|row| row.instance == *id);
            let has_same_target = target.is_some() && target == earlier_target.as_ref();
            !has_arrived && !has_same_target
        });
        let is_free = !may_arrive_elsewhere && !cloud.nova.could_launch_twice(id, target);
        self.require(is_free, Rule::OneRequest, || {
            format!("{id} is requested again")
        });
        if let Some(instance) = cloud.nova.instances.get(id) {
            let is_shared = |disk: &String| disk.starts_with("rbd") || disk.starts_with("nfs");
            let are_shared = instance
                .disks
                .as_ref()
                .is_some_and(|disks| disks.iter().all(is_shared));
            self.require(
                are_shared || policy.evacuate_local_disks,
                Rule::Harm,
                || format!("{id} loses a disk"),
            );
        }
    }

    fn power_on(&mut self, cloud: &Cloud, host: &str) {
        let rows = cloud.nova.migrations.iter();
        let rows =
            rows.filter(|row| row.source.as_deref() == Some(host) && row.kind == "evacuation");
        let newest = BTreeMap::from_iter(rows.map(|row| (&row.instance, row)));
        for (id, row) in newest {
            let is_here = cloud
                .nova
                .instances
                .get(id)
                .is_some_and(|it| it.host() == host);
            let destination = row.destination.as_deref();
            let has_copy = destination.is_some_and(|name| cloud.hosts_running(id).contains(&name));
            // A later move from another host has a record of its own, which this host leaves alone.
            let is_at_risk = cloud.nova.is_moving(id) && (is_here || is_open(row))
                || is_here && (is_open(row) || row.status == "failed" && has_copy);
            self.require(!is_at_risk, Rule::PowerOn, || {
                format!("{host} is powered on with {row:?}")
            });
        }
    }
}

pub fn effects(actions: &[Request]) -> impl Iterator<Item = &Request> {
    actions.iter().filter(|request| request.action.is_effect())
}
