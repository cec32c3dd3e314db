//! Declares the decider's metrics, and logs its journal entries.

use std::time::{Duration, Instant};

use ha_decider_core::coverage::Blocker;
use ha_decider_core::{
    Action, Event, EventKind, Facts, Failure, FailureKind, GuestAccount, GuestExcuse, Mode,
    NeedCode, Outcome, Phase, Policy, Report, Request, State, Stored, Verdict,
};
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::metrics::{self, Metric as _, metrics};

use super::blockers;

const NEEDS_OPERATOR: &str = "needs_operator";
const SUCCEEDED: &str = "succeeded";

/// The labels of the guests that have no excuse.
const STANDINGS: [&str; 3] = ["running", "down", "unchecked"];

metrics! {
    /// The decider's own metrics.
    METRICS:
    pub(super) LEADER = Gauge::new("ceilometer_ha_decider_leader", &[],
        "1 if this decider holds the lease, 0 if it is a standby");
    MODE = Gauge::new("ceilometer_ha_decider_mode", &["cluster", "mode"],
        "Always 1; the labels hold each entry of cluster_modes, and the default mode with an empty cluster")
        .last_label_is(|| Mode::ALL.map(Mode::as_str).into());
    pub(super) STOPPED = Gauge::new("ceilometer_ha_decider_stopped", &[],
        "1 if the stop file exists or cannot be checked, otherwise 0");
    HOSTS = Gauge::new("ceilometer_ha_decider_hosts", &["verdict"],
        "Compute hosts by verdict; leader only")
        .last_label_is(|| Verdict::ALL.map(Verdict::as_str).into());
    INCIDENTS = Gauge::new("ceilometer_ha_decider_incidents", &["state"],
        "Open incidents by state; leader only")
        .last_label_is(incident_states);
    NEEDS = Gauge::new("ceilometer_ha_decider_needs", &["code"],
        "Open incidents that are escalated to an operator, by escalation code; leader only")
        .last_label_is(|| NeedCode::ALL.map(NeedCode::as_str).into());
    HOST_INCIDENT = Gauge::new("ceilometer_ha_decider_host_incident", &["host", "mode"],
        "The ID of each host's open incident, unless it is a drain; leader only")
        .last_label_is(|| Mode::ALL.map(Mode::as_str).into());
    BLOCKED = Gauge::new("ceilometer_ha_decider_blocked", &["code"],
        "1 for each cause that would stop a failover now; leader only")
        .last_label_is(blockers::codes);
    DUPLICATES = Gauge::new("ceilometer_ha_decider_duplicate_instances", &[],
        "Instances whose guest runs on several hosts; leader only");
    GUESTS = Gauge::new("ceilometer_ha_decider_guests", &["standing"],
        "Instances in the latest audit that are running, down or unchecked, or by their excuse; leader only")
        .last_label_is(|| STANDINGS.into_iter().chain(GuestExcuse::ALL.map(GuestExcuse::as_str)).collect());
    DEVICE_PROBLEMS = Gauge::new("ceilometer_ha_decider_device_problems", &[],
        "Fence levels that failed their latest check; leader only");
    RESULTS = Counter::new("ceilometer_ha_decider_actions_total", &["action", "result"],
        "Finished requests to Nova and fence devices, by action and result")
        .last_label_is(|| [SUCCEEDED].into_iter().chain(FailureKind::ALL.map(FailureKind::as_str)).collect());
    EVENTS = Counter::new("ceilometer_ha_decider_events_total", &["kind"],
        "Journal entries written, by kind")
        .last_label_is(|| EventKind::ALL.map(EventKind::as_str).into());
    LAG = Age::new("ceilometer_ha_decider_evidence_lag_seconds", &[],
        "Seconds since the latest successful read of the evidence began");
    HOSTS_READ = Counter::new("ceilometer_ha_decider_host_reads_total", &[],
        "Reads of one host's evidence from the database");
    pub(super) INTERRUPTIONS = Counter::new("ceilometer_ha_decider_evidence_interruptions_total", &[],
        "Gaps in the evidence and jumps of the database's clock; each restarts startup_period");
    pub(super) PASSES = Histogram::new("ceilometer_ha_decider_pass_duration_seconds", &[],
        "Duration of one pass: lease, evidence, decision and journal commit")
        .buckets(&[0.005, 0.025, 0.1, 0.5, 1.0, 3.0, 10.0]);
    DOWNTIMES = Histogram::new("ceilometer_ha_decider_instance_downtime_seconds", &[],
        "Duration of each outage after which the guest ran again, whatever its cause")
        .buckets(&[10.0, 15.0, 20.0, 30.0, 45.0, 60.0, 120.0, 300.0, 900.0]);
}

/// Starts each action's counters at 0, and sets the other metrics to a standby's values.
pub(super) fn begin() {
    for action in <Action as strum::VariantNames>::VARIANTS {
        RESULTS.begin(&[("action", action)]);
    }
    set_standby_metrics();
}

pub(super) fn set_mode_metrics(policy: &Policy) {
    metrics::change(|| {
        MODE.clear();
        MODE.set(&["", policy.mode.as_str()], true);
        for (cluster, mode) in &policy.cluster_modes {
            MODE.set(&[cluster, mode.as_str()], true);
        }
    });
}

pub(super) fn record_evidence_read(began: Instant, hosts: usize) {
    LAG.restart(&[], began);
    HOSTS_READ.add(&[], hosts);
}

pub(super) fn record_downtime(seconds: f64) {
    DOWNTIMES.observe(&[], Duration::from_secs_f64(seconds));
}

/// Updates the leader-only metrics.
pub(super) fn set_leader_metrics(policy: &Policy, facts: &Facts, report: &Report, state: &State) {
    let stored = state.stored();
    let compute_hosts = facts.hosts.values().filter(|host| host.is_compute).count();
    metrics::change(|| {
        set_verdict_metrics(report, compute_hosts);
        set_incident_metrics(policy, stored);
        if let Some(account) = state.guest_account() {
            set_guest_metrics(account);
        }
        DUPLICATES.set(&[], report.duplicates.len());
        let problems_per_host = stored.hosts.values().map(|host| host.device_problems.len());
        DEVICE_PROBLEMS.set(&[], problems_per_host.sum::<usize>());
    });
}

fn set_guest_metrics(account: &GuestAccount) {
    let counts = [account.running, account.down, account.unchecked];
    for (standing, count) in STANDINGS.into_iter().zip(counts) {
        GUESTS.set(&[standing], count);
    }
    for excuse in GuestExcuse::ALL {
        let count = account.excused.get(&excuse).copied();
        GUESTS.set(&[excuse.as_str()], count.unwrap_or(0));
    }
}

/// Counts the compute hosts by verdict. Those that the report does not list are healthy.
fn set_verdict_metrics(report: &Report, compute_hosts: usize) {
    let unlisted_hosts = compute_hosts.saturating_sub(report.verdicts.len());
    for verdict in Verdict::ALL {
        let mut hosts = report
            .verdicts
            .iter()
            .filter(|(_, listed)| *listed == verdict)
            .count();
        if verdict == Verdict::Healthy {
            hosts += unlisted_hosts;
        }
        HOSTS.set(&[verdict.as_str()], hosts);
    }
}

/// Exports the open incidents by state, by host, and by the reason why they need an operator.
fn set_incident_metrics(policy: &Policy, stored: &Stored) {
    let incidents = || stored.open_incidents();
    for state in incident_states() {
        let in_state = incidents().filter(|incident| incident.state() == state);
        INCIDENTS.set(&[state], in_state.count());
    }

    HOST_INCIDENT.clear();
    for incident in stored
        .incidents
        .values()
        .filter(|incident| !incident.is_draining())
    {
        let mode = policy.mode_of(&incident.cluster);
        HOST_INCIDENT.set(&[&incident.host, mode.as_str()], incident.id);
    }

    for code in NeedCode::ALL {
        let with_need =
            incidents().filter(|incident| incident.needs.iter().any(|need| need.code == code));
        NEEDS.set(&[code.as_str()], with_need.count());
    }
}

pub(super) fn set_blocker_metrics(blockers: &[Blocker]) {
    metrics::change(|| {
        BLOCKED.clear();
        for blocker in blockers {
            BLOCKED.set(&[&blocker.code], true);
        }
    });
}

/// Marks this decider as a standby, and removes the gauges that only the leader exports.
pub(super) fn set_standby_metrics() {
    metrics::change(|| {
        LEADER.set(&[], false);
        for gauge in [
            &HOSTS,
            &INCIDENTS,
            &HOST_INCIDENT,
            &BLOCKED,
            &NEEDS,
            &DUPLICATES,
            &GUESTS,
            &DEVICE_PROBLEMS,
        ] {
            gauge.clear();
        }
    });
}

/// Counts an action's result in the metrics. A failed read action is also logged here, because the journal records only
/// the failures of effects.
pub(super) fn record_action_result(request: &Request, result: &Result<Outcome, Failure>) {
    let action = request.action.name();
    let Err(failure) = result else {
        RESULTS.inc(&[action, SUCCEEDED]);
        return;
    };
    RESULTS.inc(&[action, failure.kind.as_str()]);
    if !request.action.is_effect()
        && let Some(suppressed) = now_and_then("decider read", action, clock::now())
    {
        let host = host_field(&request.host);
        tracing::warn!(host, suppressed, "{action} failed: {failure}");
    }
}

/// Logs a committed journal entry as one line.
pub(super) fn log_event(event: &Event) {
    let kind = event.kind.as_str();
    let incident = event.incident;
    let message = &event.message;
    let host = host_field(&event.host);
    EVENTS.inc(&[kind]);
    match event.kind {
        EventKind::Opened
        | EventKind::WouldFence
        | EventKind::Blocked
        | EventKind::Duplicate
        | EventKind::ActionFailed
        | EventKind::NeedsOperator => tracing::warn!(host, incident, kind, "{message}"),
        _ => tracing::info!(host, incident, kind, "{message}"),
    }
}

/// The `host` field of a log line. It is omitted for requests and events that concern no particular host.
fn host_field(host: &str) -> Option<&str> {
    if host.is_empty() { None } else { Some(host) }
}

/// The values of the label `state`: every phase of an incident, and `needs_operator`.
fn incident_states() -> Vec<&'static str> {
    let phases = Phase::ALL.map(Phase::as_str).into_iter();
    phases.chain([NEEDS_OPERATOR]).collect()
}
