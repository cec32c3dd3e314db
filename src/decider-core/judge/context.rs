//! Assembles one host's case from the facts and the state.

use std::time::Duration;

use super::case::{Case, NovaView};
use super::census::Census;
use super::ceph_witness;
use crate::memory::faulty_paths::FaultyPaths;
use crate::memory::host_memory::HostMemory;
use crate::memory::outages::has_companion;
use crate::memory::targets::matching_reserves;
use crate::survey::host_instances::{Fences, HostInstances};
use crate::{
    CephClients, Decider, Excuse, Facts, Heartbeat, Host, Incident, Phase, Policy, State, Timer,
    seconds,
};

/// Margin added to the maximum wait for a previous leader, which is otherwise twice the duration of the longest effect.
/// The maximum matters if the clock was set back.
const SETTLE_SLACK: Duration = seconds(60);

/// The data that all hosts share during one step.
pub(crate) struct Context<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) facts: &'a Facts,
    /// This decider. Its list of standbys is reduced to those that run on a different, healthy host.
    pub(crate) decider: Decider,
    pub(crate) census: Census<'a>,
    pub(crate) timer: Timer,
}

impl Context<'_> {
    /// Builds the host's case. Also returns its `HostMemory`, which is taken out of the state while the host is processed.
    pub(crate) fn prepare(
        &self,
        state: &mut State,
        name: &str,
        incident: Option<&Incident>,
    ) -> (Box<HostMemory>, Case) {
        let (policy, facts, timer) = (self.policy, self.facts, self.timer);
        let host = facts.hosts.get(name).cloned();
        let mut host = host.unwrap_or_else(|| forgotten(incident, timer));
        if incident.is_some_and(|it| it.phase == Phase::Drained) {
            // The stored maintenance window may be an operator's, and expire.
            host.excuse = Some(Excuse::Maintenance);
        }
        let known = state.host_memories.remove(name);
        let since = known.as_ref().map_or(timer.now, |it| it.since);
        let mut memory = known.unwrap_or_default();
        memory.since = since;
        memory.observe(&host, timer.now);
        memory.losses.update(&host, timer.now);
        match policy.drain_mode {
            Some(_) => memory.faulty_paths.update(&host, timer),
            None => memory.faulty_paths = FaultyPaths::default(),
        }
        if let Some(began) = memory.follow_outage(&host, incident) {
            state
                .stored
                .fleet
                .outages
                .add_return(name, began, timer.now);
        }
        let mut peers = self
            .census
            .peers(name, &host, memory.down_since.unwrap_or(timer.now));
        let outages = &state.stored.fleet.outages;
        if let Some(began) = memory.down_since {
            peers.has_companion = self.census.has_companion(name, began)
                || has_companion(&outages.ended, name, began)
                || memory.shared_outage == Some(began);
            if peers.has_companion && !timer.is_within(began, policy.grace) {
                memory.shared_outage = Some(began);
            }
            peers.returned_at = outages.last_return_from(began);
            peers.is_widespread = outages.is_widespread(began);
        }
        self.census.add_witnesses(&mut peers, &host, &memory.losses);
        let devices = facts.devices.get(name).cloned().unwrap_or_default();
        let record = state.stored.hosts.get(name).cloned().unwrap_or_default();
        let history = state.services.by_host.get(name);
        let (preflight, service) = (memory.preflight(), state.services.of(name));
        let (survey, hosting) = (memory.survey().cloned(), host.hosting.clone());
        let host_instances = HostInstances::new(
            name,
            &hosting,
            survey.as_deref(),
            preflight.as_deref(),
            policy,
            &state.services,
            Fences::of(&state.stored),
        );
        let impact = host_instances.map(|it| it.impact(&host.lost_disks(), incident));
        memory.is_empty = impact.map_or(memory.is_empty, |it| it.instances == 0);
        let survey_error = memory
            .survey
            .as_ref()
            .and_then(|it| it.result.as_ref().err())
            .map(ToString::to_string);
        let error = state.nova_error().map(str::to_owned);
        let level = devices
            .levels
            .iter()
            .find(|level| record.is_verified(level, &host));
        let power = level.and_then(|level| memory.power.get(level));
        let power = power.filter(|it| host.silent_since().is_some_and(|at| it.sent_at >= at));
        let power = power.map(|reading| reading.result.clone());
        memory.follow_power(&host, power.as_ref(), timer.now);
        let restarts = [
            memory.down_since,
            memory.answered_at,
            memory.powered_at,
            incident.and_then(|incident| incident.found_off_at),
            peers.returned_at,
        ];
        let restarted_at = restarts.into_iter().flatten().max();
        let unreachable_for = if host.responds() {
            memory.unreachable.read(None, timer)
        } else {
            memory.unreachable.read(restarted_at, timer)
        };
        let mark = record.valid_log_mark(&host, &devices);
        let crash = mark
            .zip(memory.bmc_log.as_ref())
            .and_then(|(mark, it)| mark.crash(it, timer));
        let reserves = |it| matching_reserves(state.services.reserves(), &facts.hosts, &host, it);
        let mut case = Case {
            at: timer.now,
            policy: policy.clone(),
            decider: self.decider.clone(),
            name: name.to_owned(),
            peers,
            nova: NovaView {
                listing: state.services.listing,
                error: error.or(survey_error),
                history: history.cloned(),
                other_report: state.services.other_report(name),
                resumed_at: state.services.resumed_at,
                targets: state.services.targets.count(&host.hosting, service),
                reserves: service.map_or(0, |it| reserves(it).len()),
            },
            power: power.and_then(Result::ok),
            powered_at: memory.powered_at,
            crash,
            answered_at: memory.answered_at,
            unreachable_for,
            impact,
            misplaced: 0,
            ceph_clients: CephClients::Unknown,
            is_gone: false,
            kdump: memory.kdump_wait(&devices, incident),
            auto_since: state.stored.fleet.auto_since.get(&host.cluster).copied(),
            incident: None,
            host,
            devices,
            record,
        };
        memory.keep_doubt(&mut case.host, timer);
        case.ceph_clients = ceph_witness::consult(&mut case, state, host_instances);
        case.is_gone = case.ceph_clients.has_no_session()
            && !case.host.responds()
            && case.is_service_stale(case.stale_period());
        (memory, case)
    }

    /// Whether a previous leader may still be acting on this incident. Every effect is journalled under an incident
    /// first, so only incidents that the previous leader left open qualify.
    pub(crate) fn is_inherited(&self, state: &State, incident: &Incident) -> bool {
        let (timer, lease) = (self.timer, self.decider.lease);
        let limit = 2 * self.policy.longest_effect() + SETTLE_SLACK;
        incident.id <= state.inherited
            && lease.is_some_and(|lease| timer.now < lease.settled_at)
            && timer.held(state.started_at.unwrap_or(timer.now)) < limit
    }
}

/// Returns a placeholder for a host that `compute-ha forget` has removed.
fn forgotten(incident: Option<&Incident>, timer: Timer) -> Host {
    Host {
        read_at: timer.now,
        cluster: incident.map_or(String::new(), |it| it.cluster.clone()),
        is_compute: true,
        heartbeat: Heartbeat::Unusable {
            reason: "forgotten".to_owned(),
        },
        ..Host::default()
    }
}
