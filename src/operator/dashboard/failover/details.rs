//! Reads a list of incidents, or one incident with its gates, instances and timeline.
//!
//! Until the host is fenced, the leading decider publishes a preview with its current assessment and the instances that
//! it would evacuate. `or_empty` treats a database without the journal's tables as an empty journal.

use std::sync::Arc;
use std::time::Duration;

use ha_decider::journal::{Entry, IncidentFilter, Journal};
use ha_decider_core::outages::Outage;
use ha_decider_core::{Assessment, EventKind, Incident, Phase, Preview, Prospect};
use ha_model::{Direction, HostNames, Place, Resolved, UtcTime, as_text, parse_time};
use ha_status::i18n::Language;
use ha_status::identity::ambiguous_words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::dashboard::failover_cache::{Failover, or_empty};
use crate::dashboard::layout::natural_key;
use crate::dashboard::snapshot::SnapshotCache;
use crate::incident_instances::{InstanceAccount, account_for};
use crate::incident_story;

/// Maximum number of closed incidents in a list. The newest are kept.
const CLOSED_MAX: u16 = 200;

/// How long an incident request waits for the fleet snapshot. The snapshot supplies the host's instances if the decider
/// has not listed them.
const FLEET_WAIT_MAX: Duration = Duration::from_secs(1);

/// The state of an instance that the leader's preview expects to evacuate. This state and the next two apply only until
/// the evacuation is planned.
pub(super) const EVACUABLE: &str = "evacuable";
/// The state of an instance that the leader's preview would not evacuate.
pub(super) const EXCLUDED: &str = "excluded";
/// The state of an instance that is known only from the last report of the host's agent.
pub(super) const REPORTED: &str = "reported";

/// Selects incidents.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(in crate::dashboard) struct IncidentQuery {
    /// Also list the incidents closed since this time. Give a time in UTC or an age such as `30d`. Default: `7d`.
    pub(super) since: String,
    /// Only list incidents of this host.
    pub(super) host: String,
}

/// A list of incidents, with open incidents before closed ones.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) incidents: Vec<Incident>,
    /// Whether older closed incidents were left out.
    pub(super) is_truncated: bool,
    /// Whether the query names a host that has neither an agent nor a past incident.
    pub(super) is_host_unknown: bool,
}

/// Why a list of incidents could not be read.
pub(super) enum ListingError {
    /// A query parameter is invalid. The text is for the user.
    InvalidQuery(String),
    Database(Arc<str>),
}

impl From<Arc<str>> for ListingError {
    fn from(why: Arc<str>) -> Self {
        ListingError::Database(why)
    }
}

/// All the data shown for one incident.
#[derive(Debug)]
pub(super) struct Details {
    pub(super) failover: Arc<Failover>,
    pub(super) incident: Incident,
    /// While a fence is pending, the leader's current assessment. Otherwise, the assessment that the journal recorded
    /// for the latest fencing decision.
    pub(super) assessment: Option<(UtcTime, Assessment)>,
    pub(super) instances: Vec<AffectedInstance>,
    /// The number of instances that the leader left out of its preview, as it does during a mass outage.
    pub(super) instances_omitted: usize,
    pub(super) timeline: Vec<Entry>,
    /// What bears on the incident besides its own entries.
    pub(super) context: Vec<Entry>,
}

/// An instance of the failed host.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AffectedInstance {
    /// Instance UUID.
    pub(super) id: String,
    pub(super) name: String,
    /// Before the evacuation: `evacuable`, `excluded`, or `reported` if only the host's agent lists it. From then on:
    /// `planned`, `requested`, `moving`, `moved`, `recovered`, `no_capacity`, `refused`, `unanswered`, `failed`,
    /// `ineligible`, `disk_replaced`, `opted_out` or `deleted`. If no evacuation was planned, it is `stayed`, or
    /// `moved` if the guest ran again elsewhere.
    pub(super) state: &'static str,
    /// When the instance entered its state; null before the evacuation.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = Option<String>)]
    pub(super) since: Option<UtcTime>,
    /// The name of the destination host in Nova.
    pub(super) destination: Option<String>,
    /// The project's ID, if the guest had an outage.
    pub(super) project: Option<String>,
    /// Its name, if that is known.
    pub(super) project_name: Option<String>,
    /// What became of the guest: the state of its outage (`down`, `ran_again`, `stopped` or `deleted`) or, in a closed
    /// incident, `kept_running`, `not_running`, `moved` or `gone`. Null while that is not known.
    pub(super) outcome: Option<&'static str>,
    /// The outcome in the page's language.
    #[serde(skip)]
    pub(super) outcome_words: String,
    /// The seconds for which the guest was down, without its own boot. Null while it is down, or if it never was.
    downtime_seconds: Option<f64>,
    /// The reason for the instance's state; may be empty.
    pub(super) detail: String,
}

impl IncidentQuery {
    /// Reads the selected incidents.
    pub(super) async fn read(
        &self,
        cache: &SnapshotCache,
        now: UtcTime,
    ) -> Result<Listing, ListingError> {
        let journal = cache.failover.journal()?;
        let since = match self.since.trim() {
            "" => "7d",
            since => since,
        };
        let closed_since = parse_time(since, now, Direction::Past)
            .map_err(|error| ListingError::InvalidQuery(error.to_string()))?;
        let name = self.host.trim();
        let mut is_host_unknown = false;
        let host = if name.is_empty() {
            None
        } else {
            let hosts = or_empty(journal.hosts().await)?;
            let host = resolve_host(&hosts, name).map_err(ListingError::InvalidQuery)?;
            // Without the journal's tables, no host is listed.
            is_host_unknown = !hosts.is_empty() && !hosts.iter().any(|known| known == host);
            Some(host.to_owned())
        };
        // Read one more than the limit to detect truncation. The extra one is the oldest, and comes last.
        let filter = IncidentFilter {
            host: host.as_deref(),
            closed_since,
            closed_max: u32::from(CLOSED_MAX) + 1,
        };
        let mut incidents = or_empty(journal.incidents(filter).await)?;
        let closed = incidents
            .iter()
            .filter(|incident| incident.closed.is_some());
        let is_truncated = closed.count() > CLOSED_MAX.into();
        if is_truncated {
            incidents.pop();
        }
        Ok(Listing {
            incidents,
            is_truncated,
            is_host_unknown,
        })
    }
}

/// Resolves any spelling of a host name to the name that its agent reports.
fn resolve_host<'h>(hosts: &'h [String], name: &'h str) -> Result<&'h str, String> {
    let names: HostNames<'_> = hosts.iter().map(String::as_str).collect();
    match names.resolve(name) {
        Resolved::Host(host) => Ok(host),
        Resolved::Unknown => Ok(name),
        Resolved::Ambiguous(hosts) => Err(ambiguous_words(name, &hosts)),
    }
}

impl Details {
    /// Reads an incident's details. Returns `None` if the incident does not exist.
    pub(super) async fn read(
        cache: &SnapshotCache,
        failover: Arc<Failover>,
        language: Language,
        id: u64,
    ) -> Result<Option<Details>, Arc<str>> {
        let journal = cache.failover.journal()?;
        let Some(incident) = or_empty(journal.incident(id).await)? else {
            return Ok(None);
        };
        let timeline = or_empty(journal.timeline(id).await)?;
        let live = failover.preview(&incident);
        let preview = live.map(|live| &live.preview);
        let assessment = match preview {
            Some(preview) => Some((preview.at, preview.assessment.clone())),
            None => read_recorded_assessment(journal, &incident.host, &timeline).await?,
        };
        let outages = or_empty(journal.outages_of_incidents(&[id]).await)?;
        let context = or_empty(
            incident_story::read_context(journal, &incident, &outages, failover.now, language)
                .await,
        )?;
        let mut instances =
            read_affected_instances(cache, language, &incident, &outages, preview).await?;
        let projects = or_empty(journal.project_names().await)?;
        for instance in &mut instances {
            let name = instance.project.as_ref().and_then(|id| projects.name(id));
            instance.project_name = name.map(str::to_owned);
        }
        instances.sort_by(|a, b| natural_key(&a.name).cmp(&natural_key(&b.name)));
        let instances_omitted = live.map_or(0, |live| live.omitted);
        Ok(Some(Details {
            failover,
            incident,
            assessment,
            instances,
            instances_omitted,
            timeline,
            context,
        }))
    }
}

/// Reads the assessment on which the latest fencing decision was based, with its time.
async fn read_recorded_assessment(
    journal: &Journal,
    host: &str,
    timeline: &[Entry],
) -> Result<Option<(UtcTime, Assessment)>, Arc<str>> {
    let Some(decided_at) = last_decision_at(timeline) else {
        return Ok(None);
    };
    let recorded = or_empty(journal.basis_at(host, decided_at).await)?;
    Ok(recorded.map(|recorded| (recorded.case.at, recorded.assessment)))
}

/// Returns the time of the latest decision to fence the host or not, so that the page can show the gates as they were
/// then. The start of a failure counts too.
fn last_decision_at(timeline: &[Entry]) -> Option<UtcTime> {
    let mut decided_at = None;
    let mut has_fencing_begun = false;
    for entry in timeline {
        if begins_failure(entry) {
            decided_at = Some(entry.at);
            has_fencing_begun = false;
            continue;
        }
        // Ignore later entries until the host fails again, so that the page keeps showing why it was fenced.
        if has_fencing_begun {
            continue;
        }
        if begins_fencing(entry) {
            decided_at = Some(entry.at);
            has_fencing_begun = true;
        } else if withholds_fence(entry) {
            decided_at = Some(entry.at);
        }
    }
    decided_at
}

/// Whether an entry records the host's first failure, or another one during the same incident.
fn begins_failure(entry: &Entry) -> bool {
    has_kind(entry, EventKind::Opened) || enters_phase(entry, Phase::Failed)
}

fn begins_fencing(entry: &Entry) -> bool {
    enters_phase(entry, Phase::Fencing) || enters_phase(entry, Phase::Fenced)
}

/// Whether an entry records that the host was not fenced, because of a closed gate (`Held`) or because the decider only
/// observes (`WouldFence`).
fn withholds_fence(entry: &Entry) -> bool {
    has_kind(entry, EventKind::Held) || has_kind(entry, EventKind::WouldFence)
}

fn has_kind(entry: &Entry, kind: EventKind) -> bool {
    entry.kind == kind.as_str()
}

/// Whether an entry records a change to `phase`. The message of such an entry starts with the new phase and a colon.
fn enters_phase(entry: &Entry, phase: Phase) -> bool {
    let entered = entry.message.split_once(':').map(|(phase, _)| phase);
    has_kind(entry, EventKind::Phase) && entered == Some(phase.as_str())
}

/// Returns the instances that the incident accounts for. If its plan is still to come, returns the instances in the leader's
/// preview. If the preview has none either, returns the instances that the host's agent last reported.
async fn read_affected_instances(
    cache: &SnapshotCache,
    language: Language,
    incident: &Incident,
    outages: &[Outage],
    preview: Option<&Preview>,
) -> Result<Vec<AffectedInstance>, Arc<str>> {
    let is_before_evacuation = matches!(
        incident.phase,
        Phase::Failed | Phase::Fencing | Phase::Fenced
    );
    let may_evacuate = is_before_evacuation && !incident.is_alarm();
    let awaits_plan = may_evacuate && incident.instances.is_empty() && incident.closed.is_none();
    let accounts = account_for(incident, outages);
    let accounts = accounts
        .iter()
        .map(|account| accounted_instance(language, account));
    if !awaits_plan {
        return Ok(accounts.collect());
    }
    let mut instances = match preview {
        Some(preview) if !preview.instances.is_empty() => {
            preview.instances.iter().map(previewed_instance).collect()
        }
        _ => read_reported_instances(cache, &incident.host).await?,
    };
    // These guests may be down already.
    for account in accounts {
        if let Some(instance) = instances
            .iter_mut()
            .find(|instance| instance.id == account.id)
        {
            instance.project = account.project;
            instance.outcome = account.outcome;
            instance.outcome_words = account.outcome_words;
            instance.downtime_seconds = account.downtime_seconds;
        }
    }
    Ok(instances)
}

/// Returns the instances that a host's agent last reported, or none if they cannot be read in time.
async fn read_reported_instances(
    cache: &SnapshotCache,
    host: &str,
) -> Result<Vec<AffectedInstance>, Arc<str>> {
    let Ok(fleet) = tokio::time::timeout(FLEET_WAIT_MAX, cache.latest()).await else {
        return Ok(Vec::new());
    };
    let status = cache.hosts(&*fleet?, &[host].into()).await?;
    Ok(status
        .instances
        .iter()
        .filter(|instance| instance.place != Place::Gone)
        .map(|instance| {
            unplanned_instance(
                &instance.uuid,
                instance.name.as_deref().unwrap_or_default(),
                REPORTED,
            )
        })
        .collect())
}

fn accounted_instance(language: Language, account: &InstanceAccount<'_>) -> AffectedInstance {
    let evacuation = account.evacuation;
    AffectedInstance {
        id: account.id.to_owned(),
        name: account.name.to_owned(),
        state: account.state(),
        since: evacuation.map(|instance| instance.since),
        destination: evacuation.and_then(|instance| instance.destination.clone()),
        project: account.project().map(str::to_owned),
        project_name: None,
        outcome: account.outcome(),
        outcome_words: account.describe_outcome(language),
        downtime_seconds: account.downtime_seconds(),
        detail: account.detail().to_owned(),
    }
}

fn previewed_instance(prospect: &Prospect) -> AffectedInstance {
    let state = if prospect.exclusion.is_some() {
        EXCLUDED
    } else {
        EVACUABLE
    };
    AffectedInstance {
        detail: prospect.exclusion.clone().unwrap_or_default(),
        ..unplanned_instance(&prospect.id, &prospect.name, state)
    }
}

fn unplanned_instance(id: &str, name: &str, state: &'static str) -> AffectedInstance {
    AffectedInstance {
        id: id.to_owned(),
        name: name.to_owned(),
        state,
        since: None,
        destination: None,
        project: None,
        project_name: None,
        outcome: None,
        outcome_words: String::new(),
        downtime_seconds: None,
        detail: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_gates_come_from_the_latest_fence_decision() {
        let steps = [
            ("opened", "failed_dead: silent", 0),
            ("action", "disabling the Nova service", 0),
            ("held", "not fencing", 2),
            ("phase", "fencing: all gates are open", 3),
            ("phase", "fenced: off", 3),
            ("phase", "fencing: the fenced host is running", 3),
            ("phase", "failed: the host has failed again", 6),
            ("phase", "releasing: the host came back", 6),
        ];
        let mut timeline = Vec::new();
        for (micros, (kind, message, expected)) in (0..).zip(steps) {
            timeline.push(Entry {
                id: 1,
                at: UtcTime::from_unix_micros(micros),
                host: String::new(),
                incident: Some(1),
                kind: kind.to_owned(),
                message: message.to_owned(),
            });
            let at = last_decision_at(&timeline).map(UtcTime::unix_micros);
            assert_eq!(at, Some(expected), "after {message}");
        }
    }
}
