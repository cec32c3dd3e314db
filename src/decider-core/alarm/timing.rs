//! Decides when a guest that is down is due for an alarm.
//!
//! That is after [`DOWN_MAX`]. While Nova, an incident or an announced reboot is at work on the guest, that time does
//! not count, for at most [`WAIT_MAX`] in all. A guest that an incident has escalated needs no alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::UtcTime;

use crate::memory::state::State;
use crate::memory::watch::{DownGuest, Trouble, Watch};
use crate::{
    EventKind, Excuse, Facts, Goal, Host, Incident, LIMIT_PERIOD, Mode, Phase, Policy, Report,
    Timer, Verdict, WAIT_MAX, between, seconds,
};

/// How long a guest is down before its alarm opens. An agent lists its guests every 30 s, and the decider looks for
/// trouble every 15 s, so the alarm comes within two minutes. A dead host first takes Nova a minute to notice.
const DOWN_MAX: Duration = seconds(75);

/// The hosts of a shared outage notice it a few seconds apart. So when one alarm opens, those that are due within this
/// time open too, and one notification carries them all.
const GATHER_SLACK: Duration = seconds(20);

/// The long grace period lasts for `WAIT_MAX` too. The failover that follows it gets this much longer.
const FENCE_SLACK: Duration = seconds(40);

/// After this many alarms within [`LIMIT_PERIOD`], a project's guests wait for [`WAIT_MAX`] or for another alarm. A
/// tenant whose guests keep failing then causes one notification in about four minutes.
const PROJECT_ALARMS_MAX: usize = 3;

/// Notes for each guest that is down whether something is at work on it, and whether an operator has been called.
pub(super) fn update(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    timer: Timer,
    report: &Report,
) {
    note_calls(state, timer, report);
    if state
        .watch
        .hosts
        .values()
        .all(|watched| watched.down.is_empty())
    {
        return;
    }
    let mut hosts = std::mem::take(&mut state.watch.hosts);
    let attention = Attention::of(state, timer.now);
    for (name, watched) in hosts
        .iter_mut()
        .filter(|(_, watched)| !watched.down.is_empty())
    {
        let excuse = facts.hosts.get(name).and_then(|host| host.excuse);
        let is_silent = facts.hosts.get(name).is_some_and(Host::is_silent);
        let failover = failover(policy, state, facts, name);
        let is_host_attended = excuse == Some(Excuse::Reboot) || failover.is_some();
        for (id, guest) in &mut watched.down {
            guest.awaits_fence = match failover {
                Some(incident) => awaits_fence(incident, guest, timer),
                // A silent host may be about to count as hung.
                None => is_silent && guest.trouble == Trouble::Unwatched,
            };
            // A dead host's incident opens soon after Nova has noticed.
            let is_newly_dead = guest.trouble == Trouble::HostDown && guest.attended_at.is_none();
            let is_attended = is_host_attended
                || is_newly_dead
                || guest.has_task
                || guest.trouble.is_lack_of_evidence()
                || attention.starting.contains(id);
            if is_attended {
                guest.attended_at = Some(timer.now);
            }
            if attention.is_escalated(name, id, guest) {
                guest.escalated_at = Some(timer.now);
            }
        }
    }
    state.watch.hosts = hosts;
}

fn note_calls(state: &mut State, timer: Timer, report: &Report) {
    let watch = &mut state.watch;
    for event in &report.events {
        if event.kind == EventKind::NeedsOperator {
            watch.called_at.insert(event.host.clone(), timer.now);
        }
    }
    let incidents = &state.stored.incidents;
    watch
        .called_at
        .retain(|name, _| incidents.contains_key(name));
    watch.project_alarms.retain(|_, times| {
        times.retain(|at| timer.is_within(*at, LIMIT_PERIOD));
        !times.is_empty()
    });
}

/// Returns the incident that is failing the host over.
pub(super) fn failover<'a>(
    policy: &Policy,
    state: &'a State,
    facts: &Facts,
    name: &str,
) -> Option<&'a Incident> {
    let incident = state.stored.incidents.get(name)?;
    let memory = state.host_memories.get(name);
    let verdict = memory.and_then(|memory| memory.observed.verdict());
    let is_failing_over = match incident.phase {
        Phase::Failed => verdict.is_some_and(Verdict::is_failure) || !incident.needs.is_empty(),
        Phase::Releasing | Phase::Degraded | Phase::Draining | Phase::Drained => false,
        _ => true,
    };
    let mode = policy.mode_for(facts.hosts.get(name)?, state.services.of(name));
    (is_failing_over && mode != Mode::Observe).then_some(incident)
}

fn awaits_fence(incident: &Incident, guest: &DownGuest, timer: Timer) -> bool {
    let is_same_failure = between(guest.since, incident.failed_at) <= GATHER_SLACK;
    is_same_failure
        && incident
            .fenced_at
            .is_none_or(|at| timer.is_within(at, FENCE_SLACK))
}

/// What the incidents and alarms are doing for each guest. A mass outage has too many of them to search for every guest.
#[derive(Default)]
struct Attention<'a> {
    /// The instances that an incident is starting.
    starting: BTreeSet<&'a String>,
    /// The instances that an alarm names.
    alarmed: BTreeSet<&'a String>,
    /// When each incident that still needs an operator has called one, by its host.
    host_calls: BTreeMap<&'a String, UtcTime>,
    /// The latest such call, by each instance that its incident has to start. An incident says nothing of a guest
    /// that has only strayed to its host, until it has fenced that host.
    instance_calls: BTreeMap<&'a String, UtcTime>,
}

impl<'a> Attention<'a> {
    fn of(state: &'a State, now: UtcTime) -> Self {
        let mut attention = Attention::default();
        for alarm in state.stored.alarms.values() {
            attention.alarmed.extend(alarm.ledger.keys());
        }
        for incident in state.stored.incidents.values() {
            // An earlier leader's call counts as recent.
            let called_at = *state.watch.called_at.get(&incident.host).unwrap_or(&now);
            let needs_operator = !incident.needs.is_empty();
            if needs_operator {
                attention.host_calls.insert(&incident.host, called_at);
            }
            let ledger = incident.ledger.iter();
            for (id, _) in ledger.filter(|(_, entry)| entry.goal == Goal::Start) {
                if incident.phase != Phase::Failed {
                    attention.starting.insert(id);
                }
                if needs_operator {
                    let latest = attention.instance_calls.entry(id).or_insert(called_at);
                    *latest = called_at.max(*latest);
                }
            }
        }
        attention
    }

    /// Whether an alarm names the guest, or its incident still needs the operator whom it has called since the guest
    /// went down.
    fn is_escalated(&self, host: &String, id: &String, guest: &DownGuest) -> bool {
        let called_at = self.host_calls.get(host).max(self.instance_calls.get(id));
        self.alarmed.contains(id) || called_at.is_some_and(|at| *at >= guest.since)
    }
}

/// Whether a guest that no alarm names needs one. `is_gathering` means that a notification is sent anyway.
pub(super) fn is_due(watch: &Watch, guest: &DownGuest, is_gathering: bool, timer: Timer) -> bool {
    if guest.runs_again || guest.escalated_at == Some(timer.now) {
        return false;
    }
    let slack = if is_gathering {
        GATHER_SLACK
    } else {
        Duration::ZERO
    };
    let has_waited = |since: Option<UtcTime>, limit: Duration| {
        let since = since.map_or(guest.since, |at| at.max(guest.since));
        timer.has_passed(since, limit.saturating_sub(slack))
    };
    let alarms = watch.project_alarms.get(&guest.project);
    let is_noisy = alarms.is_some_and(|times| times.len() >= PROJECT_ALARMS_MAX);
    let is_held_back = is_noisy && !guest.trouble.is_of_host() && !is_gathering;
    let extra = if guest.awaits_fence {
        FENCE_SLACK
    } else {
        Duration::ZERO
    };
    // After a gap in the evidence, the reports need a moment to become current again.
    let is_evidence_whole = has_waited(Some(timer.continuous_since), GATHER_SLACK + slack);
    is_evidence_whole
        && (has_waited(guest.escalated_at, WAIT_MAX + extra)
            || (has_waited(guest.attended_at, DOWN_MAX) && !is_held_back))
}

/// Counts an alarm for this guest against its project.
pub(super) fn note_alarm(watch: &mut Watch, guest: &DownGuest, now: UtcTime) {
    if !guest.trouble.is_of_host() {
        let times = watch
            .project_alarms
            .entry(guest.project.clone())
            .or_default();
        if times.last() != Some(&now) {
            times.push(now);
        }
    }
}
