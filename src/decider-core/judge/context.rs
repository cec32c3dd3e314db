//! Builds a host's [`Case`]: all the evidence from which the decider concludes whether the host has failed, and whether
//! it may be powered off.
//!
//! There are three sources. The *facts* are this step's readings from the database. The *census* counts the failures
//! among the other hosts. The host's *memory* holds the answers to earlier requests, such as its power state and the
//! survey of its instances in Nova. [`Context::build_case`] also updates that memory from the facts.

use std::time::Duration;

use ha_model::UtcTime;

use super::case::{Case, KdumpWait, NovaView};
use super::census::Census;
use super::ceph_witness;
use super::peers::Peers;
use crate::memory::host_memory::HostMemory;
use crate::memory::outages::has_companion;
use crate::memory::reads::Reads;
use crate::memory::targets::matching_reserves;
use crate::survey::host_instances::{Fences, HostInstances};
use crate::{
    CephClients, Decider, Devices, Excuse, Facts, Failure, Heartbeat, Host, HostCrash, HostRecord,
    Incident, Phase, Policy, Power, State, Timer, seconds,
};

/// A new leader waits for its predecessor's last request for at most twice the duration of the longest effect, plus
/// this margin. That maximum matters if the clock was set back.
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
    /// Builds the host's case. Also returns its `HostMemory`, which is taken out of the state while the host is
    /// processed.
    pub(crate) fn build_case(
        &self,
        state: &mut State,
        name: &str,
        incident: Option<&Incident>,
    ) -> (Box<HostMemory>, Case) {
        let timer = self.timer;
        let host = self.host_evidence(name, incident);
        let mut memory = self.take_and_update_memory(state, name, &host, incident);
        let peers = self.peers(state, name, &host, &memory);
        self.remember_shared_outage(&peers, &mut memory);
        let devices = self.facts.devices.get(name).cloned().unwrap_or_default();
        let record = state.stored.hosts.get(name).cloned().unwrap_or_default();

        // `HostInstances` borrows these copies, because the originals change below.
        let preflight = memory.reads.preflight();
        let survey = memory.reads.survey().cloned();
        let hosting = host.hosting.clone();
        let host_instances = HostInstances::new(
            name,
            &hosting,
            survey.as_deref(),
            preflight.as_deref(),
            self.policy,
            &state.services,
            Fences::of(&state.stored),
        );
        let impact = host_instances.map(|surveyed| surveyed.impact(&host.lost_disks(), incident));
        if let Some(impact) = impact {
            memory.observed.on_instances_surveyed(impact.instances);
        }

        let power = power_reading(&host, &devices, &record, &memory);
        // An "off" that follows the decider's own command, and does not last, shows a faulty BMC and not a boot.
        let is_unconfirmed_off = power == Some(Ok(Power::Off)) && memory.attempts.has_power_off();
        let reading = if is_unconfirmed_off {
            None
        } else {
            power.as_ref()
        };
        memory.observed.update_power(&host, reading, timer.now);
        let unreachable_since = long_grace_start(&host, &memory, &peers, incident);
        let unreachable_for = memory.unreachable.advance(unreachable_since, timer);
        let crash = crash_in_bmc_log(&host, &devices, &record, &memory.reads, timer);

        let mut case = Case {
            at: timer.now,
            policy: self.policy.clone(),
            decider: self.decider.clone(),
            name: name.to_owned(),
            peers,
            nova: self.nova_view(state, name, &host, &memory),
            power: power.and_then(Result::ok),
            powered_at: memory.observed.power_returned_at(),
            crash,
            answered_at: memory.observed.ping_answered_at(),
            unreachable_for,
            impact,
            kdump: kdump_wait(&memory.reads, &devices, incident),
            auto_since: state.stored.fleet.auto_since.get(&host.cluster).copied(),
            pause: state.stored.fleet.pause.clone(),
            host,
            devices,
            record,
            // These two are derived from the rest of the case below.
            ceph_clients: CephClients::Unknown,
            is_gone: false,
            // These two are filled in when the host is processed.
            misplaced: 0,
            incident: None,
        };
        case.ceph_clients = ceph_witness::assess_sessions(&mut case, state, host_instances);
        case.is_gone = case.ceph_clients.has_no_session()
            && !case.host.responds()
            && case.is_service_stale(case.stale_period());
        (memory, case)
    }

    /// Returns this step's readings of the host, or a placeholder if the host has been removed.
    fn host_evidence(&self, name: &str, incident: Option<&Incident>) -> Host {
        let mut host = match self.facts.hosts.get(name) {
            Some(host) => host.clone(),
            None => forgotten_host(incident, self.timer),
        };
        if incident.is_some_and(|incident| incident.phase == Phase::Drained) {
            // A drained host always counts as in maintenance. The stored maintenance window cannot be relied on for
            // that, because it may be one that an operator has set, and may expire.
            host.excuse = Some(Excuse::Maintenance);
        }
        host
    }

    /// Takes the host's memory out of the state, and updates it from the evidence. Records an outage that has ended.
    fn take_and_update_memory(
        &self,
        state: &mut State,
        name: &str,
        host: &Host,
        incident: Option<&Incident>,
    ) -> Box<HostMemory> {
        let now = self.timer.now;
        let mut memory = state
            .host_memories
            .remove(name)
            .unwrap_or_else(|| Box::new(HostMemory::new(now)));
        memory.observe(host, now);
        // Only automatic drains need to know which storage paths are faulty.
        if self.policy.drain_mode.is_some() {
            memory.faulty_paths.update(host, self.timer);
        } else {
            memory.faulty_paths.clear();
        }
        if let Some(began) = memory.observed.update_outage(host, incident) {
            state.stored.fleet.outages.add_return(name, began, now);
        }
        memory
    }

    /// Returns the state of the other hosts.
    fn peers(&self, state: &State, name: &str, host: &Host, memory: &HostMemory) -> Peers {
        let down_since = memory.observed.down_since();
        let mut peers = self
            .census
            .peers(name, host, down_since.unwrap_or(self.timer.now));
        if let Some(began) = down_since {
            let outages = &state.stored.fleet.outages;
            // A companion is another host whose outage began at about the same time.
            let is_companion_down = self.census.has_companion(name, began);
            let has_companion_returned = has_companion(&outages.ended, name, began);
            let had_companion_earlier = memory.observed.shared_outage_start() == Some(began);
            peers.has_companion =
                is_companion_down || has_companion_returned || had_companion_earlier;
            peers.returned_at = outages.last_return_from(began);
            peers.is_widespread = outages.is_widespread(began);
        }
        self.census.add_witnesses(&mut peers, host, &memory.losses);
        peers
    }

    /// Remembers that another host has shared this host's outage for the whole usual grace period. The outage then
    /// still counts as shared if the other host is later put into maintenance, for example.
    fn remember_shared_outage(&self, peers: &Peers, memory: &mut HostMemory) {
        let Some(began) = memory.observed.down_since() else {
            return;
        };
        let has_usual_grace_passed = !self.timer.is_within(began, self.policy.grace);
        if peers.has_companion && has_usual_grace_passed {
            memory.observed.on_outage_shared(began);
        }
    }

    /// Collects what Nova's service list shows about the host, and counts the hosts that could take its instances.
    fn nova_view(&self, state: &State, name: &str, host: &Host, memory: &HostMemory) -> NovaView {
        let services = &state.services;
        let service = services.of(name);
        let listing_error = state.nova_error().map(str::to_owned);
        let survey_error = memory
            .reads
            .last_survey()
            .and_then(|survey| survey.result.as_ref().err())
            .map(ToString::to_string);
        let reserves = service.map_or(0, |service| {
            matching_reserves(services.reserves(), &self.facts.hosts, host, service).len()
        });
        NovaView {
            listing: services.listing,
            error: listing_error.or(survey_error),
            history: services.by_host.get(name).cloned(),
            other_report: services.other_report(name),
            resumed_at: services.resumed_at,
            targets: services.targets.count(&host.hosting, service),
            reserves,
            // This is filled in when the host is processed.
            lacks_room: false,
        }
    }

    /// Whether a previous leader may still be acting on this incident. Every effect is journalled under an incident
    /// first, so only incidents that the previous leader left open qualify.
    pub(crate) fn is_inherited(&self, state: &State, incident: &Incident) -> bool {
        let timer = self.timer;
        let was_opened_by_predecessor = incident.id <= state.last_inherited_incident;
        let may_have_requests_in_flight = self
            .decider
            .lease
            .is_some_and(|lease| timer.now < lease.settled_at);
        // If the clock was set back, `settled_at` may lie far in the future, so the wait has a limit of its own.
        let wait_max = 2 * self.policy.longest_effect() + SETTLE_SLACK;
        let waited_for = timer.observed_for(state.started_at.unwrap_or(timer.now));
        was_opened_by_predecessor && may_have_requests_in_flight && waited_for < wait_max
    }
}

/// Returns the latest answer of the host's first verified fence device; None if there is none, or the host is not
/// silent. An answer that was requested before the host fell silent is ignored, since it may describe the host before
/// its failure.
fn power_reading(
    host: &Host,
    devices: &Devices,
    record: &HostRecord,
    memory: &HostMemory,
) -> Option<Result<Power, Failure>> {
    let silent_since = host.silent_since()?;
    let level = devices
        .levels
        .iter()
        .find(|level| record.is_verified(level, host))?;
    let reading = memory.reads.power(level)?;
    if reading.sent_at < silent_since {
        return None;
    }
    Some(reading.result.clone())
}

/// Returns a crash that the host's BMC has logged since the last device check, which marked the end of that log.
fn crash_in_bmc_log(
    host: &Host,
    devices: &Devices,
    record: &HostRecord,
    reads: &Reads,
    timer: Timer,
) -> Option<HostCrash> {
    let mark = record.valid_log_mark(host, devices)?;
    let log = reads.bmc_log()?;
    mark.crash(log, timer)
}

/// Returns when the long grace period of a host that answers nowhere last started; None for a host that responds. That
/// period is the time to recover that a host gets if it may not have failed alone.
///
/// The start is the latest of these events: the outage began, the host answered a ping, its power returned, it was
/// found off, or another host returned from the same outage.
fn long_grace_start(
    host: &Host,
    memory: &HostMemory,
    peers: &Peers,
    incident: Option<&Incident>,
) -> Option<UtcTime> {
    if host.responds() {
        return None;
    }
    let events = [
        memory.observed.down_since(),
        memory.observed.ping_answered_at(),
        memory.observed.power_returned_at(),
        incident.and_then(|incident| incident.found_off_at),
        peers.returned_at,
    ];
    events.into_iter().flatten().max()
}

/// Derives the state of the wait for kdump from the latest `AwaitKdump` read, which returns whether a notice arrived.
fn kdump_wait(reads: &Reads, devices: &Devices, incident: Option<&Incident>) -> KdumpWait {
    if !devices.has_kdump {
        return KdumpWait::Over;
    }
    let Some(last_wait) = reads.kdump() else {
        return KdumpWait::Listening;
    };
    let has_notice = last_wait.result == Ok(true);
    if !has_notice {
        return KdumpWait::Over;
    }
    let first_notice_at = incident.and_then(|incident| incident.kdump_at);
    KdumpWait::Dumping(first_notice_at.unwrap_or(last_wait.at))
}

/// Returns a placeholder for a host that `compute-ha forget` has removed.
fn forgotten_host(incident: Option<&Incident>, timer: Timer) -> Host {
    Host {
        read_at: timer.now,
        cluster: incident.map_or(String::new(), |incident| incident.cluster.clone()),
        is_compute: true,
        heartbeat: Heartbeat::Unusable {
            reason: "forgotten".to_owned(),
        },
        ..Host::default()
    }
}
