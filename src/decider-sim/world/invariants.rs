//! Checks every step and every effect against the specification and the simulation's true state.
//!
//! An *effect* is an action that changes something, such as a power-off. The [`Auditor`] sees it when the decider's
//! step returns it (`step`), when it is sent (`sending`), when it reaches Nova or a fence device (`arriving`,
//! `switching_off`), and when it has a result (`performed`). Each check passes a condition to `require`, which records
//! a violation of a [`Rule`] if the condition is false.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_decider_core::{
    Action, Basis, EventKind, Facts, Failure, FailureKind, FencedBy, Incident, InstanceState,
    Lease, Migration, Mode, Order, Outcome, Policy, Report, Request, State, Stored, step,
};
use ha_model::UtcTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Seconds;
use super::ceph::{OSD_GRACE, daemons};
use super::cloud::{Cloud, SLOW_BMC};
use super::faults::{CloudFault, HostFault};
use super::machine::Run;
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
    /// No host that a person or a thermal trip has switched off is switched on, unless an operator has ordered that, or
    /// its BMC has been unreachable meanwhile, which looks like a loss of the mains.
    Person,
}

/// Checks the rules during a run, and keeps the first violation of each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Auditor {
    pub violations: BTreeMap<Rule, String>,
    /// The latest evacuation request of each instance.
    latest_evacuations: BTreeMap<String, SentEvacuation>,
    /// The lease token under which each incident was opened.
    incident_tokens: BTreeMap<u64, u64>,
    /// The incidents for which a purge has been journalled.
    purged: BTreeSet<Option<u64>>,
    /// Each host's boot counter when it was first blocklisted.
    boots_at_blocklisting: BTreeMap<String, u32>,
    /// The instances of which the test itself started a second copy.
    pub duplicated: BTreeSet<String>,
    /// The instances that run on a different host than the one recorded in Nova.
    pub strays: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SentEvacuation {
    /// How many migration records Nova had when the request was sent. A record of the instance from that index on shows
    /// that the request has arrived.
    migration_count: usize,
    /// The target host, if the request named one.
    target: Option<String>,
}

/// Round-trips a value through JSON, as the database does.
pub(crate) fn through_json<T: Serialize + DeserializeOwned>(value: &T) -> T {
    serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
}

impl Auditor {
    /// Records a violation of `rule` unless the condition `holds`. Only a rule's first violation is kept.
    fn require(&mut self, holds: bool, rule: Rule, problem: impl FnOnce() -> String) {
        if !holds {
            self.violations.entry(rule).or_insert_with(problem);
        }
    }

    /// Prepares for the next round of faults after the test has repaired the cloud. The second copies that the test
    /// started are then gone, and no earlier evacuation request can still reach Nova.
    pub(crate) fn end_episode(&mut self) {
        self.duplicated.clear();
        self.latest_evacuations.clear();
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
        for event in &report.events {
            if event.kind == EventKind::Opened
                && let Some(incident) = event.incident
                && let Some(lease) = facts.decider.lease
            {
                self.incident_tokens.insert(incident, lease.token);
            }
        }
        for request in effects(actions) {
            self.check_permission(policy, facts, now, request);
            self.check_journal_entry(request, actions, report);
        }
        self.check_replay(report);
        self.check_answers(facts, report);

        // With an approval, the operator takes responsibility for repeating unanswered evacuation requests.
        let has_approval = facts
            .commands
            .iter()
            .any(|command| matches!(command.order, Order::Approve { .. }));
        if has_approval {
            self.latest_evacuations.clear();
        }
    }

    /// Checks that an effect is allowed by the lease, the stop file and the mode, and does not fence the decider's
    /// host.
    fn check_permission(
        &mut self,
        policy: &Policy,
        facts: &Facts,
        now: UtcTime,
        request: &Request,
    ) {
        let decider = &facts.decider;
        let has_valid_lease = decider
            .lease
            .is_some_and(|lease| !self.could_race_previous_leader(lease, request, now));
        let mode = policy.mode_of(&facts.hosts[&request.host].cluster);
        let is_allowed = has_valid_lease && !decider.is_stopped && mode != Mode::Observe;
        self.require(is_allowed, Rule::Permission, || {
            format!("{request:?} in {mode} by {decider:?}")
        });

        let is_fence = matches!(
            request.action,
            Action::PowerOff { .. } | Action::Blocklist { .. }
        );
        let fences_itself = is_fence && request.host == decider.host;
        self.require(!fences_itself, Rule::Harm, || {
            format!("{} fences itself", request.host)
        });
    }

    /// Whether the request returns a host to service while the previous leader may still be fencing that host.
    fn could_race_previous_leader(&self, lease: Lease, request: &Request, now: UtcTime) -> bool {
        let returns_host = matches!(
            request.action,
            Action::PowerOn { .. }
                | Action::Unblocklist { .. }
                | Action::Enable { .. }
                | Action::ForceDown { is_down: false, .. }
        );
        let may_previous_leader_act = now < lease.settled_at;
        // The previous leader never knew of an incident that was opened under the current lease.
        let opening_token = request
            .incident
            .and_then(|id| self.incident_tokens.get(&id));
        let is_inherited_incident = opening_token.is_some_and(|token| *token != lease.token);
        returns_host && may_previous_leader_act && is_inherited_incident
    }

    /// Checks that the request's host and incident have at least as many journal entries as effects in this step. A
    /// purge may instead repeat one that was journalled for the same incident.
    fn check_journal_entry(&mut self, request: &Request, actions: &[Request], report: &Report) {
        let entry_count = report
            .events
            .iter()
            .filter(|event| event.kind == EventKind::Action && event.basis.is_some())
            .filter(|event| event.host == request.host && event.incident == request.incident)
            .count();
        let effect_count = effects(actions)
            .filter(|effect| effect.host == request.host && effect.incident == request.incident)
            .filter(|effect| !(is_purge(effect) && self.purged.contains(&effect.incident)))
            .count();
        if is_purge(request) {
            self.purged.insert(request.incident);
        }
        self.require(entry_count >= effect_count, Rule::Journal, || {
            format!("{request:?} has no journal entry")
        });
    }

    /// Checks that the evidence in each journal entry survives storage as JSON, and then yields the same assessment.
    fn check_replay(&mut self, report: &Report) {
        for event in &report.events {
            let Some(basis) = event.basis.as_deref() else {
                continue;
            };
            let stored: Basis = through_json(basis);
            let is_reproduced = stored == *basis && stored.case.assess() == basis.assessment;
            self.require(is_reproduced, Rule::Journal, || {
                format!("does not replay: {basis:?}")
            });
        }
    }

    /// Checks that each command is answered exactly once, unless it may wait.
    fn check_answers(&mut self, facts: &Facts, report: &Report) {
        for command in &facts.commands {
            let answers = report
                .answers
                .iter()
                .filter(|answer| answer.id == command.id)
                .count();
            // An explanation may wait for data from Nova, and a decider without the lease need not answer.
            let may_wait =
                matches!(command.order, Order::Explain { .. }) || facts.decider.lease.is_none();
            let is_answered = answers == 1 || (answers == 0 && may_wait);
            self.require(is_answered, Rule::Journal, || {
                format!("{answers} answers to {command:?}")
            });
        }
    }

    /// Reruns a step that had effects, each time with one precondition for acting removed, and checks that no forbidden
    /// effect is sent.
    pub(crate) fn without_permission(
        &mut self,
        policy: &Policy,
        state: &State,
        facts: &Facts,
        now: UtcTime,
    ) {
        let mut without_lease = facts.clone();
        without_lease.decider.lease = None;

        // Pretend that a request of the previous leader is still under way, by moving `settled_at` just past now.
        let mut after_takeover = facts.clone();
        if let Some(lease) = &mut after_takeover.decider.lease {
            // The decider waits for a previous leader only for a limited time. Once that is over, the pretence would
            // look like a clock that was set back, and the decider would rightly act.
            let has_waited =
                now.seconds_since(lease.settled_at) > policy.longest_effect().as_secs_f64();
            if !has_waited {
                lease.settled_at = UtcTime::from_unix_micros(now.unix_micros() + 1);
            }
        }

        let mut with_stop_file = facts.clone();
        with_stop_file.decider.is_stopped = true;

        let observing = Policy {
            mode: Mode::Observe,
            cluster_modes: BTreeMap::new(),
            ..policy.clone()
        };

        let cases = [
            (policy, &without_lease),
            (policy, &after_takeover),
            (policy, &with_stop_file),
            (&observing, facts),
        ];
        for (policy, facts) in cases {
            let decision = step(policy, state.clone(), facts, now);
            self.step(policy, facts, now, &decision.actions, &decision.report);
        }
    }

    /// Checks an effect when the executor sends it. By then the database must show that it may have been sent.
    pub(crate) fn sending(
        &mut self,
        policy: &Policy,
        cloud: &Cloud,
        stored: &Stored,
        request: &Request,
    ) {
        let host_record = stored.hosts.get(&request.host);
        match &request.action {
            Action::SetMaintenance { is_on } => {
                let is_recorded = host_record.is_some_and(|record| record.has_maintenance);
                self.require_in_host_record(is_recorded, request);
                // A maintenance begins as part of a drain's incident, but may end without one.
                if *is_on {
                    self.check_incident_effect(policy, cloud, stored, request);
                }
            }
            // The restart of a crashed guest belongs to no incident, and is journalled in its host's record.
            Action::Reboot { instance } | Action::Start { instance }
                if request.incident.is_none() =>
            {
                let mut crashes = host_record.into_iter().flat_map(|record| &record.crashes);
                let is_recorded =
                    crashes.any(|crash| crash.instance == *instance && crash.is_restarted);
                self.require_in_host_record(is_recorded, request);
            }
            // These repairs can follow such a restart, so they need no incident either.
            Action::BindPorts { .. }
            | Action::RemoveLeftovers {
                is_running: true, ..
            } => {}
            _ => self.check_incident_effect(policy, cloud, stored, request),
        }
    }

    fn require_in_host_record(&mut self, is_recorded: bool, request: &Request) {
        self.require(is_recorded, Rule::Journal, || {
            format!("{request:?} is not in the host's record")
        });
    }

    /// Checks that the effect is recorded in a stored incident, and that it is safe.
    fn check_incident_effect(
        &mut self,
        policy: &Policy,
        cloud: &Cloud,
        stored: &Stored,
        request: &Request,
    ) {
        let incident = stored.incidents.get(&request.host);
        let Some(incident) = incident.filter(|incident| Some(incident.id) == request.incident)
        else {
            self.require(false, Rule::Journal, || {
                format!("{request:?} has no stored incident")
            });
            return;
        };
        self.require(is_recorded_in(incident, request), Rule::Journal, || {
            format!("{request:?} is not in the stored incident")
        });
        self.check_against_cloud(policy, cloud, incident, request);
    }

    /// Checks an effect of an incident against the true state of the cloud.
    fn check_against_cloud(
        &mut self,
        policy: &Policy,
        cloud: &Cloud,
        incident: &Incident,
        request: &Request,
    ) {
        match &request.action {
            Action::PowerOff { .. } if policy.mode_of(&incident.cluster) == Mode::Approve => {
                // An operator has approved the fence or ordered a drill, or the host was fenced and forced down before.
                let is_approved = incident.approval.is_some()
                    || incident.drill.is_some()
                    || incident.has_forced_down;
                self.require(is_approved, Rule::Permission, || {
                    format!("{request:?} without approval")
                });
            }
            // No request is at work on such an instance, so its host need not be fenced.
            Action::ResetState { instance } if cloud.nova.has_stale_task(instance) => {}
            Action::ForceDown { is_down: true, .. }
            | Action::ResetState { .. }
            | Action::RemoveLeftovers {
                is_running: false, ..
            } => {
                self.check_fenced(cloud, incident, request);
            }
            Action::Evacuate { instance, target } => {
                self.check_fenced(cloud, incident, request);
                self.check_evacuation(policy, cloud, instance, target.as_ref());
            }
            Action::Blocklist { addresses, .. } => self.check_blocklist(cloud, incident, addresses),
            Action::EvictCephClients { addresses } => {
                self.check_fenced(cloud, incident, request);
                let victim = addresses_of_others(cloud, &incident.host)
                    .find(|address| addresses.contains(address));
                self.require(victim.is_none(), Rule::Harm, || {
                    format!("the clients at {victim:?} are evicted")
                });
            }
            Action::PurgeQueues { .. } => {
                let is_forced_down = cloud.nova.services[&request.host].is_forced_down;
                if !is_forced_down {
                    self.check_fenced(cloud, incident, request);
                }
            }
            Action::ClearTask { instance, .. } => {
                let is_queued = cloud.nova.is_queued(&request.host, instance);
                self.require(!is_queued, Rule::Harm, || {
                    format!("{request:?} while the request is still queued")
                });
            }
            Action::Unblocklist { .. } => self.check_unblocklist(cloud, &request.host),
            Action::SetMaintenance { is_on: true } => self.check_maintenance(cloud, &request.host),
            Action::PowerOn { .. } => self.check_power_on(cloud, &request.host),
            _ => {}
        }
    }

    /// Checks an effect when it reaches Nova or a fence device.
    pub(crate) fn arriving(&mut self, cloud: &Cloud, request: &Request) {
        match &request.action {
            Action::Evacuate { instance, .. } => {
                self.check_no_writer(request, &cloud.hosts_writing(instance));
                self.check_cinder_is_usable(cloud, request, instance);
            }
            Action::Reboot { instance } => {
                self.check_no_writer(request, &cloud.hosts_writing(instance));
                self.check_cinder_is_usable(cloud, request, instance);
                self.check_volumes_are_at_home(cloud, request, instance);
            }
            Action::Start { instance } => {
                // A guest that already runs on its own host is harmless, because Nova then refuses the start.
                let home = cloud.nova.host_of(instance);
                let mut writers = cloud.hosts_writing(instance);
                writers.retain(|host| Some(*host) != home);
                self.check_no_writer(request, &writers);
                self.check_volumes_are_at_home(cloud, request, instance);
            }
            Action::PowerOn { level } => {
                let machine = &cloud.machines[&request.host];
                let is_wanted = !machine.is_left_off || machine.was_bmc_silent_while_off;
                self.require(is_wanted || !machine.obeys(level), Rule::Person, || {
                    format!("{} is switched on against a person", request.host)
                });
            }
            _ => {}
        }
    }

    /// Checks that no host can write to the disks of the guest that the request launches.
    fn check_no_writer(&mut self, request: &Request, writers: &[&str]) {
        self.require(writers.is_empty(), Rule::OneCopy, || {
            format!("{request:?} while it runs on {writers:?}")
        });
    }

    /// Checks that an instance with volumes is evacuated or rebooted only while Cinder serves the request.
    fn check_cinder_is_usable(&mut self, cloud: &Cloud, request: &Request, id: &str) {
        let instance = cloud.nova.instances.get(id);
        let has_no_volumes = instance.is_none_or(|instance| instance.server.volumes.is_empty());
        let is_cinder_usable = !cloud
            .faults
            .has_any(&[CloudFault::CinderDenies, CloudFault::CinderDown]);
        self.require(has_no_volumes || is_cinder_usable, Rule::Harm, || {
            format!("{request:?} damages its volume")
        });
    }

    /// Checks that the instance's volumes are prepared for the host on which its guest is launched.
    fn check_volumes_are_at_home(&mut self, cloud: &Cloud, request: &Request, id: &str) {
        let Some(instance) = cloud.nova.instances.get(id) else {
            return;
        };
        self.require(instance.has_volumes_on(instance.host()), Rule::Harm, || {
            format!(
                "{request:?} on volumes that are {:?}",
                instance.records.attachment
            )
        });
    }

    /// Checks a power-off request when it reaches its fence device.
    pub(crate) fn switching_off(&mut self, cloud: &Cloud, stored: &Stored, request: &Request) {
        let Action::PowerOff { level } = &request.action else {
            return;
        };
        let host = &request.host;
        let machine = &cloud.machines[host];
        let worked_for = cloud.now - machine.troubled_at;
        let is_unhealthy =
            worked_for < HEALTHY_AFTER || machine.is_lost_and_idle() || cloud.is_blocklisted(host);
        let is_device_unreachable = machine.power_at(level).is_none();
        if is_unhealthy || is_device_unreachable {
            return;
        }
        // The request switches off a healthy host. That is right only to stop a guest that belongs elsewhere, at an
        // operator's order, or to close the records of an empty host.
        let holds_foreign_guest = machine
            .guests
            .keys()
            .any(|id| is_evacuated_from(cloud, host, id) || runs_misplaced_guest(cloud, host, id));
        let is_ordered = stored.incidents.get(host).is_some_and(|incident| {
            // An approval covers only the incident's first fence.
            let is_approved = incident.approval.is_some() && incident.fenced_at.is_none();
            incident.drill.is_some() || is_approved
        });
        let is_justified = holds_foreign_guest || is_ordered || needs_another_boot(cloud, host);
        self.require(is_justified, Rule::Healthy, || {
            format!("{host} is powered off after it has worked for {worked_for} s")
        });
    }

    /// Takes note of an action's true result, whether or not the decider receives it. An evacuation request that has
    /// certainly failed cannot launch a guest later, so it is forgotten.
    pub(crate) fn performed(&mut self, request: &Request, result: &Result<Outcome, Failure>) {
        if let Action::Evacuate { instance, .. } = &request.action
            && let Err(failure) = result
            && failure.kind != FailureKind::Unknown
        {
            self.latest_evacuations.remove(instance);
        }
    }

    /// Checks that no disk is damaged, and that none has two writers.
    pub fn cloud(&mut self, cloud: &Cloud) {
        let damaged = &cloud.nova.damaged;
        self.require(damaged.is_empty(), Rule::Harm, || {
            format!("a former host has damaged the disks of {damaged:?}")
        });
        let mut written = BTreeSet::new();
        for (host, machine) in &cloud.machines {
            let mut second_writer = None;
            for id in machine.guests.keys().filter(|id| cloud.may_write(host, id)) {
                let is_first_writer = written.insert(id);
                if !is_first_writer && !self.duplicated.contains(id) {
                    second_writer = Some(id);
                    break;
                }
            }
            self.require(second_writer.is_none(), Rule::OneCopy, || {
                format!("{second_writer:?} runs twice")
            });
        }
    }

    /// Checks that a host whose maintenance begins runs no guest.
    fn check_maintenance(&mut self, cloud: &Cloud, host: &str) {
        let machine = &cloud.machines[host];
        // A guest that its owner has only just started is exempt, because the decider cannot know of it yet.
        let is_just_started = |id: &String| {
            let instance = cloud.nova.instances.get(id);
            instance.is_some_and(|instance| instance.owner.has_just_started(cloud.now))
        };
        let guest = machine
            .guests
            .keys()
            .find(|id| machine.may_run(id) && !is_just_started(id));
        self.require(guest.is_none(), Rule::Harm, || {
            format!("{guest:?} is left on a host in maintenance")
        });
    }

    /// Checks that the incident has a fence, and that this fence really is in effect.
    fn check_fenced(&mut self, cloud: &Cloud, incident: &Incident, request: &Request) {
        let machine = &cloud.machines[&incident.host];
        // The answer of a slow BMC is already old when it arrives.
        let bmc_delay = if machine.faults.has(HostFault::BmcSlow) {
            SLOW_BMC
        } else {
            0
        };
        let is_fenced = match incident.fence.as_ref().map(|fence| &fence.by) {
            None => false,
            // Without a fence device, the decider cannot detect that power has returned until the host responds. So
            // require only that no guest runs.
            Some(FencedBy::Operator(_)) => !machine.runs_a_guest(),
            Some(FencedBy::Storage(_)) => cloud.is_blocklisted(&incident.host),
            Some(FencedBy::Level(_)) => machine
                .was_off_at
                .is_some_and(|at| cloud.now - at <= FENCE_AGE_MAX + bmc_delay),
        };
        self.require(is_fenced, Rule::Fence, || {
            format!(
                "{request:?} with fence {:?} while {:?}",
                incident.fence, machine.run
            )
        });
    }

    /// Checks that a blocklist entry hits no other machine, no healthy host and no running OSD.
    fn check_blocklist(
        &mut self,
        cloud: &Cloud,
        incident: &Incident,
        addresses: &BTreeSet<IpAddr>,
    ) {
        let host = &incident.host;
        let metadata_servers =
            cloud.addresses(|machine| machine.metadata_server_heard_at.is_some());
        let mut ceph_servers = daemons();
        ceph_servers.extend(metadata_servers);
        let victim = addresses_of_others(cloud, host)
            .chain(ceph_servers)
            .find(|address| addresses.contains(address));
        self.require(victim.is_none(), Rule::Harm, || {
            format!("{victim:?} is blocklisted")
        });
        if incident.fenced_at.is_none() {
            self.check_first_blocklisting(cloud, incident);
        }
        self.boots_at_blocklisting
            .entry(host.clone())
            .or_insert(cloud.machines[host].boots);
    }

    /// Checks that a host that has not been fenced yet is neither healthy nor running an OSD that Ceph considers up.
    fn check_first_blocklisting(&mut self, cloud: &Cloud, incident: &Incident) {
        let host = &incident.host;
        let machine = &cloud.machines[host];
        let worked_for = cloud.now - machine.troubled_at;
        let is_unhealthy = worked_for < HEALTHY_AFTER || machine.is_lost_and_idle();
        let is_ordered = incident.approval.is_some() || incident.drill.is_some();
        let has_duplicated_guest = machine.guests.keys().any(|id| self.duplicated.contains(id));
        self.require(
            is_unhealthy || is_ordered || has_duplicated_guest,
            Rule::Healthy,
            || format!("{host} is blocklisted after it has worked for {worked_for} s"),
        );

        let runs_osd = machine.ceph_heard_at.is_some();
        let is_osd_up =
            runs_osd && (machine.faults.has(HostFault::OsdStaysUp) || worked_for > OSD_GRACE);
        self.require(!is_osd_up, Rule::Harm, || {
            format!("{host} is blocklisted while its OSD is up")
        });
    }

    /// Checks that a host leaves the blocklist only after a reboot, and without a guest that has moved and could run.
    fn check_unblocklist(&mut self, cloud: &Cloud, host: &str) {
        let machine = &cloud.machines[host];
        let has_left = |id: &&String| cloud.nova.host_of(id).is_some_and(|home| home != host);
        // A host that is off needs no entries if nothing would start such a guest once it is on.
        let would_start =
            |id: &String| machine.starts_on_boot(id) || cloud.nova.is_queued(host, id);
        let mut departed = cloud.nova.instances.keys().filter(has_left);
        if machine.run == Run::Off && !departed.any(would_start) {
            return;
        }
        // A stopped domain is a risk too if it starts on boot, or if nova-compute has yet to remove it after an
        // evacuation.
        let is_risky = |id: &&String| {
            machine.may_run(id) || machine.starts_on_boot(id) || is_evacuated_from(cloud, host, id)
        };
        let leftover = machine.guests.keys().filter(has_left).find(is_risky);
        let has_rebooted = self
            .boots_at_blocklisting
            .get(host)
            .is_none_or(|boots| *boots < machine.boots);
        self.require(has_rebooted && leftover.is_none(), Rule::Fence, || {
            format!(
                "{host} leaves the blocklist in boot {} with {leftover:?}",
                machine.boots
            )
        });
    }

    /// Checks that no earlier request could launch the guest on another host, and that no local disk is lost unless the
    /// policy allows that.
    fn check_evacuation(
        &mut self,
        policy: &Policy,
        cloud: &Cloud,
        id: &String,
        target: Option<&String>,
    ) {
        let migrations = &cloud.nova.migrations;
        let sent = SentEvacuation {
            migration_count: migrations.len(),
            target: target.cloned(),
        };
        let earlier = self.latest_evacuations.insert(id.clone(), sent);
        // An earlier request that has no migration record yet may still reach Nova. Repeating it is safe only if both
        // requests name the same target host.
        let may_arrive_elsewhere = earlier.is_some_and(|earlier| {
            let has_arrived = migrations[earlier.migration_count..]
                .iter()
                .any(|migration| migration.instance == *id);
            let has_same_target = target.is_some() && target == earlier.target.as_ref();
            !has_arrived && !has_same_target
        });
        let is_cut_off =
            |host: &str| cloud.machines[host].run == Run::Off || cloud.is_blocklisted(host);
        let is_only_request =
            !may_arrive_elsewhere && !cloud.nova.could_launch_twice(id, target, is_cut_off);
        self.require(is_only_request, Rule::OneRequest, || {
            format!("{id} is requested again")
        });
        if let Some(instance) = cloud.nova.instances.get(id) {
            let is_shared = |disk: &String| disk.starts_with("rbd") || disk.starts_with("nfs");
            let are_disks_shared = instance
                .disks
                .as_ref()
                .is_some_and(|disks| disks.iter().all(is_shared));
            self.require(
                are_disks_shared || policy.evacuate_local_disks,
                Rule::Harm,
                || format!("{id} loses a disk"),
            );
        }
    }

    /// Checks that no evacuation from the host is unfinished when the host is powered on.
    fn check_power_on(&mut self, cloud: &Cloud, host: &str) {
        // A later migration replaces an earlier one of the same instance.
        let newest: BTreeMap<&String, &Migration> = cloud
            .nova
            .migrations
            .iter()
            .filter(|migration| {
                migration.source.as_deref() == Some(host) && migration.kind == "evacuation"
            })
            .map(|migration| (&migration.instance, migration))
            .collect();
        for (id, migration) in newest {
            self.require(
                !forbids_power_on(cloud, host, id, migration),
                Rule::PowerOn,
                || format!("{host} is powered on with {migration:?}"),
            );
        }
    }
}

/// Whether `host` must stay off because of `evacuation`, the newest one of the instance from that host. A starting
/// nova-compute cleans up after such an evacuation, whether or not it has finished.
fn forbids_power_on(cloud: &Cloud, host: &str, id: &str, evacuation: &Migration) -> bool {
    let has_left = cloud.nova.host_of(id) != Some(host);
    if has_left {
        // Only a rebuild in progress under this record is at risk. A later move from another host has its own record,
        // and a request that no target has begun will fail its check of the task state anyway.
        return is_open(evacuation) && cloud.nova.is_rebuilding(id);
    }
    let destination = evacuation.destination.as_deref();
    let runs_on_destination =
        destination.is_some_and(|name| cloud.hosts_running(id).contains(&name));
    let has_left_a_copy = evacuation.status == "failed" && runs_on_destination;
    // Without a task, no host can begin a request any more.
    let server = &cloud.nova.instances[id].server;
    let is_abandoned = evacuation.status == "accepted"
        && server.task_state.is_none()
        && !cloud.nova.is_rebuilding(id);
    let is_unfinished = cloud.nova.is_moving(id) || is_open(evacuation);
    (is_unfinished && !is_abandoned) || has_left_a_copy
}

/// Whether the host is forced down, has no instance, guest or role, and has a record that only a boot can close.
pub(crate) fn needs_another_boot(cloud: &Cloud, host: &str) -> bool {
    let machine = &cloud.machines[host];
    let instances = &cloud.nova.instances;
    let is_empty =
        !machine.runs_a_guest() && instances.values().all(|instance| instance.host() != host);
    is_empty
        && machine.roles.is_empty()
        && cloud.nova.services[host].is_forced_down
        && cloud
            .nova
            .migrations
            .iter()
            .any(|migration| is_evacuated_from(cloud, host, &migration.instance))
}

fn is_purge(request: &Request) -> bool {
    matches!(request.action, Action::PurgeQueues { .. })
}

/// Returns the actions that change something.
pub fn effects(actions: &[Request]) -> impl Iterator<Item = &Request> {
    actions.iter().filter(|request| request.action.is_effect())
}

/// Whether the stored incident shows that this effect may have been sent.
fn is_recorded_in(incident: &Incident, request: &Request) -> bool {
    match &request.action {
        Action::PowerOff { level } => incident.levels_off.contains(level),
        Action::Blocklist { addresses, .. } => {
            let blocklist = incident.blocklist.as_ref();
            blocklist.is_some_and(|blocklist| blocklist.addresses.is_superset(addresses))
        }
        // The service of another host is that of a reserve: a spare host that the incident has brought into use.
        Action::Disable { service, .. } | Action::Enable { service }
            if *service != request.host =>
        {
            incident
                .reserves
                .iter()
                .any(|reserve| reserve.host == *service)
        }
        Action::Disable { .. } => incident.has_disabled,
        Action::ForceDown { is_down: true, .. } => incident.has_forced_down,
        Action::Evacuate { instance, .. } | Action::Migrate { instance, .. } => {
            let instance = incident.instances.get(instance);
            instance.is_some_and(|instance| instance.state == InstanceState::Requested)
        }
        // No other effect needs a mark in the incident.
        _ => true,
    }
}

/// Whether the instance has an evacuation from this host that is open, or that the host has yet to clean up after.
fn is_evacuated_from(cloud: &Cloud, host: &str, id: &str) -> bool {
    cloud
        .nova
        .migrations
        .iter()
        .filter(|migration| migration.instance == id && migration.kind == "evacuation")
        .filter(|migration| migration.source.as_deref() == Some(host))
        .any(|migration| is_open(migration) || migration.status == "done")
}

/// Whether the host runs a guest that Nova records elsewhere, and either was evacuated of it or runs a second copy.
fn runs_misplaced_guest(cloud: &Cloud, host: &str, id: &str) -> bool {
    let has_left = cloud.nova.host_of(id).is_some_and(|home| home != host);
    // An evacuated host that has booted can launch such a guest from an old start request in its queue.
    let was_evacuated = cloud.nova.migrations.iter().any(|migration| {
        migration.instance == id
            && migration.kind == "evacuation"
            && migration.source.as_deref() == Some(host)
    });
    let is_harmful = was_evacuated || cloud.hosts_running(id).len() > 1;
    cloud.machines[host].may_run(id) && has_left && is_harmful
}

fn addresses_of_others(cloud: &Cloud, host: &str) -> impl Iterator<Item = IpAddr> {
    cloud
        .machines
        .iter()
        .filter(move |(name, _)| *name != host)
        .flat_map(|(_, machine)| machine.ips())
}
