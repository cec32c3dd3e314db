//! Implements the deciders' and incidents' routes under `/v1`.
//!
//! The stored records can change between releases, so the API defines separate types for its JSON. All times come from
//! the database's clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use ha_decider::journal::{Entry, RunningDecider};
use ha_decider_core::{Assessment, GateReport, Incident, Need, Opener};
use ha_model::UtcTime;
use ha_status::i18n::Language;
use serde::Serialize;
use utoipa::ToSchema;

use super::commands::{self, OperatorCommand};
use super::details::{AffectedInstance, Details, IncidentQuery, ListingError};
use super::summary::grace_end;
use crate::dashboard::api_response::{ApiError, json};
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::snapshot::SnapshotCache;
use crate::guest_account::GuestAccountView;

/// A time by the database clock (ISO 8601, UTC, no zone suffix).
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::dashboard) struct Time(String);

impl From<UtcTime> for Time {
    fn from(at: UtcTime) -> Self {
        Time(at.to_string())
    }
}

impl From<ListingError> for ApiError {
    fn from(error: ListingError) -> Self {
        match error {
            ListingError::InvalidQuery(why) => ApiError::new(StatusCode::BAD_REQUEST, &why),
            ListingError::Database(why) => ApiError::from(why),
        }
    }
}

/// The running deciders.
#[derive(Debug, Serialize, ToSchema)]
struct DeciderList<'a> {
    now: Time,
    /// Whether a decider has ever used this database.
    has_run: bool,
    /// The deciders, with the leader first.
    deciders: Vec<DeciderView<'a>>,
}

/// A decider that has announced itself within the last 10 seconds.
#[derive(Debug, Serialize, ToSchema)]
struct DeciderView<'a> {
    host: &'a str,
    version: &'a str,
    seen_at: Time,
    is_leader: bool,
    /// Null if the decider's version is too new for this server to read its status.
    status: Option<DeciderStatusView<'a>>,
}

/// A decider's settings.
#[derive(Debug, Serialize, ToSchema)]
struct DeciderStatusView<'a> {
    /// `observe`, `approve` or `auto`, for the clusters that `cluster_modes` does not list.
    mode: &'a str,
    cluster_modes: BTreeMap<String, String>,
    /// Whether the decider's stop file exists.
    is_stopped: bool,
    /// Inputs for which the decider has no data source.
    missing: Vec<String>,
    /// The number of hosts that have lost their storage but are not fenced, because no witness host can reach that
    /// storage either.
    hosts_in_shared_outage: usize,
    /// Conditions that would currently block a failover, with a description for each code. Only the leader reports
    /// them.
    blockers: BTreeMap<&'a str, &'a str>,
    /// Null for a standby, and before the leader's first audit.
    guests: Option<GuestAccountView<'a>>,
}

/// A list of incidents. Open incidents come before closed ones, and each group is sorted newest first.
#[derive(Debug, Serialize, ToSchema)]
struct IncidentList<'a> {
    now: Time,
    incidents: Vec<IncidentSummary<'a>>,
    /// Whether closed incidents beyond the newest 200 were left out.
    is_truncated: bool,
}

/// One failure of one host.
#[derive(Debug, Serialize, ToSchema)]
struct IncidentSummary<'a> {
    id: u64,
    host: &'a str,
    /// Empty if the host has no cluster.
    cluster: &'a str,
    /// For a closed incident: `cancelled`, `recovered` or `abandoned`. For an open incident: `needs_operator` or the
    /// phase.
    state: &'a str,
    /// `failed`, `fencing`, `fenced`, `evacuating`, `evacuated`, `recovering` or `releasing`; for a drain also
    /// `degraded`, `draining` or `drained`.
    phase: &'a str,
    /// `failed_storage`, `failed_powered_off`, `failed_dead`, `hung`, `unknown`, `rebooted`, `drill`, `drain` or
    /// `degraded`.
    verdict: &'a str,
    /// The time of the first evidence of the failure.
    failed_at: Time,
    opened_at: Time,
    /// When the grace period is expected to end; null unless a leader is counting it down.
    grace_ends_at: Option<Time>,
    /// In `observe` mode, when `auto` would have fenced the host.
    would_fence_at: Option<Time>,
    /// When the host was confirmed off.
    fenced_at: Option<Time>,
    /// When the evacuated host will be switched on; null if it stays off, or is not evacuated.
    power_on_at: Option<Time>,
    /// When the host became healthy again without having been fenced.
    returned_at: Option<Time>,
    closed_at: Option<Time>,
    /// How the incident ended; null while it is open.
    outcome: Option<&'a str>,
    approval: Option<ApprovalView<'a>>,
    /// Issues that only an operator can resolve; empty once the incident is closed.
    needs: Vec<NeedView<'a>>,
    /// The commands that an operator can currently choose between.
    commands: Vec<OperatorCommand>,
    /// The number of instances in each state, once the evacuation is planned.
    instance_counts: BTreeMap<&'static str, usize>,
}

/// An operator's permission to fence.
#[derive(Debug, Serialize, ToSchema)]
struct ApprovalView<'a> {
    by: &'a str,
    reason: &'a str,
    at: Time,
    until: Time,
}

/// An issue that only an operator can resolve.
#[derive(Debug, Serialize, ToSchema)]
struct NeedView<'a> {
    /// The code, which is also the name of its runbook, such as `approval` or `fence_failed`.
    code: &'a str,
    message: &'a str,
}

/// An incident with its gates, instances and timeline.
#[derive(Debug, Serialize, ToSchema)]
struct IncidentDetails<'a> {
    now: Time,
    incident: IncidentSummary<'a>,
    assessment: Option<AssessmentView<'a>>,
    /// Sorted by name.
    instances: &'a [AffectedInstance],
    /// The number of instances omitted from the list. During a mass outage, instances are omitted until the evacuation
    /// is planned.
    instances_omitted: usize,
    /// The journal's entries, oldest first.
    timeline: Vec<TimelineEntry<'a>>,
    /// What else bears on the incident, oldest first: its first evidence (the kind `beginning`), the operators' other
    /// actions, and each guest's return (`guest_returned`).
    context: Vec<TimelineEntry<'a>>,
}

/// The decider's reasons for fencing or not fencing the host.
#[derive(Debug, Serialize, ToSchema)]
struct AssessmentView<'a> {
    at: Time,
    /// True if this is the leader's current assessment. False if it is the assessment that the journal recorded for the
    /// latest fencing decision.
    is_live: bool,
    /// The mode of the host's cluster.
    mode: &'a str,
    verdict: &'a str,
    evidence: &'a str,
    /// Null unless the verdict is a failure.
    grace: Option<GraceView<'a>>,
    gates: Vec<GateView<'a>>,
    /// Inputs for which the decider has no data source.
    missing: Vec<String>,
}

/// The grace period: the delay before a failed host is fenced.
#[derive(Debug, Serialize, ToSchema)]
struct GraceView<'a> {
    seconds: u64,
    /// The time left at the moment of the assessment, rounded up.
    remaining_seconds: u64,
    /// Why the grace period differs from the configured one; empty if it does not.
    detail: &'a str,
}

/// One condition for fencing.
#[derive(Debug, Serialize, ToSchema)]
struct GateView<'a> {
    /// The gate's name, such as `mass_failure`.
    gate: &'a str,
    is_open: bool,
    /// The measured values and thresholds behind the gate's state.
    detail: &'a str,
    /// What would open the gate if it is closed: `waiting`, `approval`, `operator` or `configuration`.
    opened_by: Option<&'a str>,
    /// How to open the gate; empty if it is open.
    remedy: &'a str,
}

/// A journal entry.
#[derive(Debug, Serialize, ToSchema)]
struct TimelineEntry<'a> {
    at: Time,
    /// The entry's type, such as `opened`, `action`, `phase` or `instance`.
    kind: &'a str,
    message: &'a str,
}

/// List the running deciders and their modes.
#[utoipa::path(
    get,
    path = "/v1/deciders",
    tag = "decider",
    responses(
        (status = 200, body = DeciderList),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(in crate::dashboard) async fn deciders(
    State(cache): State<Arc<SnapshotCache>>,
) -> Result<Response, ApiError> {
    let failover = cache.failover.latest().await?;
    json(&DeciderList {
        now: failover.now.into(),
        has_run: failover.has_run,
        deciders: failover.deciders.iter().map(decider_view).collect(),
    })
}

/// List all open incidents and the recently closed ones.
#[utoipa::path(
    get,
    path = "/v1/incidents",
    tag = "decider",
    params(IncidentQuery),
    responses(
        (status = 200, body = IncidentList),
        (status = 400, description = "Invalid time, ambiguous host name or duplicate parameter"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(in crate::dashboard) async fn incidents(
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<IncidentQuery>,
) -> Result<Response, ApiError> {
    let failover = cache.failover.latest().await?;
    let listing = query.read(&cache, failover.now).await?;
    json(&IncidentList {
        now: failover.now.into(),
        incidents: listing
            .incidents
            .iter()
            .map(|incident| summarize_incident(&failover, incident))
            .collect(),
        is_truncated: listing.is_truncated,
    })
}

/// Get one incident with its gates, instances and timeline.
#[utoipa::path(
    get,
    path = "/v1/incidents/{id}",
    tag = "decider",
    params(("id" = u64, Path, description = "The incident's ID")),
    responses(
        (status = 200, body = IncidentDetails),
        (status = 400, description = "The ID is not a number"),
        (status = 404, description = "Incident not found", body = ApiError, content_type = "application/problem+json"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(in crate::dashboard) async fn incident(
    State(cache): State<Arc<SnapshotCache>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let invalid = "invalid incident ID: expected a number";
    let id = id
        .parse()
        .map_err(|_| ApiError::new(StatusCode::BAD_REQUEST, invalid))?;
    let failover = cache.failover.latest().await?;
    let Some(details) = Details::read(&cache, failover, Language::English, id).await? else {
        return Err(ApiError::new(StatusCode::NOT_FOUND, "incident not found"));
    };
    // Until fencing begins, the leader publishes its current assessment as a preview.
    let is_live = details.failover.preview(&details.incident).is_some();
    let assessed = details.assessment.as_ref();
    json(&IncidentDetails {
        now: details.failover.now.into(),
        incident: summarize_incident(&details.failover, &details.incident),
        assessment: assessed.map(|(at, assessment)| assessment_view(*at, is_live, assessment)),
        instances: &details.instances,
        instances_omitted: details.instances_omitted,
        timeline: details.timeline.iter().map(entry_view).collect(),
        context: details.context.iter().map(entry_view).collect(),
    })
}

fn decider_view(decider: &RunningDecider) -> DeciderView<'_> {
    let status = decider.status.as_ref().map(|status| {
        let modes = status.cluster_modes.iter();
        DeciderStatusView {
            mode: status.mode.as_str(),
            cluster_modes: modes
                .map(|(cluster, mode)| (cluster.clone(), mode.to_string()))
                .collect(),
            is_stopped: status.is_stopped,
            hosts_in_shared_outage: status.hosts_in_shared_outage,
            blockers: status
                .blockers
                .iter()
                .map(|blocker| (&*blocker.code, &*blocker.message))
                .collect(),
            missing: status.missing.clone(),
            guests: status.guests.as_ref().map(GuestAccountView::new),
        }
    });
    DeciderView {
        host: &decider.host,
        version: &decider.version,
        seen_at: decider.seen_at.into(),
        is_leader: decider.is_leader,
        status,
    }
}

fn summarize_incident<'a>(failover: &Failover, incident: &'a Incident) -> IncidentSummary<'a> {
    let mut instance_counts = BTreeMap::new();
    for instance in incident.instances.values() {
        *instance_counts.entry(instance.state.as_str()).or_default() += 1;
    }
    let closed = incident.closed.as_ref();
    let needs = if closed.is_some() {
        Vec::new()
    } else {
        incident.needs.iter().map(need_view).collect()
    };
    let grace_ends_at = failover
        .preview(incident)
        .and_then(|live| grace_end(&live.preview));
    IncidentSummary {
        id: incident.id,
        host: &incident.host,
        cluster: &incident.cluster,
        state: incident.state(),
        phase: incident.phase.as_str(),
        verdict: incident.verdict.as_str(),
        failed_at: incident.began_at().into(),
        opened_at: incident.opened_at.into(),
        grace_ends_at: grace_ends_at.map(Time::from),
        would_fence_at: incident.would_fence_at.map(Time::from),
        fenced_at: incident.fenced_at.map(Time::from),
        power_on_at: incident.power_on_at.map(Time::from),
        returned_at: incident.returned_at.map(Time::from),
        closed_at: closed.map(|closure| closure.at.into()),
        outcome: closed.map(|closure| closure.message.as_str()),
        approval: incident.approval.as_ref().map(|approval| ApprovalView {
            by: &approval.by,
            reason: &approval.reason,
            at: approval.at.into(),
            until: approval.until.into(),
        }),
        needs,
        commands: commands::pending(incident),
        instance_counts,
    }
}

fn need_view(need: &Need) -> NeedView<'_> {
    NeedView {
        code: need.code.as_str(),
        message: &need.message,
    }
}

fn assessment_view(at: UtcTime, is_live: bool, assessment: &Assessment) -> AssessmentView<'_> {
    AssessmentView {
        at: at.into(),
        is_live,
        mode: assessment.mode.as_str(),
        verdict: assessment.verdict.as_str(),
        evidence: &assessment.evidence,
        grace: assessment.grace.as_ref().map(|grace| GraceView {
            seconds: grace.seconds,
            remaining_seconds: grace.remaining_seconds,
            detail: &grace.detail,
        }),
        gates: assessment.gates.iter().map(gate_view).collect(),
        missing: assessment.missing.clone(),
    }
}

fn gate_view(gate: &GateReport) -> GateView<'_> {
    GateView {
        gate: gate.gate.as_str(),
        is_open: gate.is_open,
        detail: &gate.detail,
        opened_by: gate.opened_by.map(Opener::as_str),
        remedy: &gate.remedy,
    }
}

fn entry_view(entry: &Entry) -> TimelineEntry<'_> {
    TimelineEntry {
        at: entry.at.into(),
        kind: &entry.kind,
        message: &entry.message,
    }
}
