//! Summarizes the decider's incidents for `compute-ha status`, the dashboard and the API.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::{Ending, Incident, InstanceState, Phase};
use ha_status::i18n::{Language, tr};
use ha_status::open_incidents::OpenIncident;
use ha_status::{CodedProblem, FleetJson};
use ha_support::text::printable;
use serde::Serialize;

/// A snapshot of all monitored hosts, with the decider's open incidents.
#[derive(Serialize, utoipa::ToSchema)]
pub(crate) struct FleetWithIncidents<'a> {
    #[serde(flatten)]
    pub(crate) fleet: FleetJson<'a>,
    pub(crate) incidents: &'a [OpenIncident],
}

pub(crate) fn summarize(open: &[Incident], problems: &[CodedProblem]) -> Vec<OpenIncident> {
    let language = Language::English;
    let mut symptoms: BTreeMap<&str, Vec<&CodedProblem>> = BTreeMap::new();
    for (host, problem) in problems
        .iter()
        .filter_map(|it| Some((it.symptom_of()?, it)))
    {
        symptoms.entry(host).or_default().push(problem);
    }
    let summary = |incident: &Incident| {
        let (title, situation) = (title(language, incident), situation(language, incident));
        let key = match (incident.needs.is_empty(), incident.phase) {
            (false, _) => "story-needs",
            (true, Phase::Failed) if incident.returned_at.is_none() => "story-pending",
            (true, _) => "story-plain",
        };
        let (id, host) = (incident.id.to_string(), printable(&incident.host));
        let own = symptoms.get(&*host).into_iter().flatten();
        OpenIncident {
            id: incident.id,
            state: incident.state(),
            urgent: !incident.needs.is_empty() && !incident.is_draining()
                || incident.phase < Phase::Evacuated,
            words: tr!(
                language,
                key,
                title = title,
                situation = situation,
                id = id,
                host = &host
            ),
            powered_off: is_powered_off(incident),
            symptoms: own.map(|it| (*it).clone()).collect(),
            host,
        }
    };
    open.iter().map(summary).collect()
}

pub(crate) fn is_powered_off(incident: &Incident) -> bool {
    incident.fence.is_some() && !incident.is_storage_fenced()
}

pub(crate) fn title(language: Language, incident: &Incident) -> String {
    let (host, verdict) = (printable(&incident.host), incident.verdict.as_str());
    let cause = language.code("verdict", verdict, verdict);
    tr!(
        language,
        "incident-title",
        id = incident.id.to_string(),
        host = host,
        cause = cause
    )
}

/// Describes the incident's progress in one sentence.
pub(crate) fn situation(language: Language, incident: &Incident) -> String {
    let instances = || incident.instances.values();
    let total = instances().filter(|it| it.state != InstanceState::Deleted);
    let is_drain = incident.is_drain();
    let total = total.filter(|it| !is_drain || it.state != InstanceState::OptedOut);
    let recovered = instances()
        .filter(|it| matches!(it.state, InstanceState::Recovered | InstanceState::Migrated));
    let (total, count) = (total.count(), recovered.count());
    let key = match (incident.closed.as_ref().map(|it| it.ending), incident.phase) {
        (Some(Ending::Cancelled | Ending::Recovered), _) if is_drain => "situation-drain-ended",
        (Some(Ending::Cancelled), _) if incident.drill.is_some() => "situation-drill-stopped",
        (Some(Ending::Cancelled), _) => "situation-cancelled",
        (Some(Ending::Recovered), _) => "situation-recovered",
        (Some(Ending::Abandoned), _) => "situation-abandoned",
        (None, Phase::Failed) if incident.drill.is_some() => "situation-drill-preparing",
        (None, Phase::Failed) if incident.returned_at.is_some() => "situation-back",
        (None, Phase::Failed) => "situation-unfenced",
        (None, Phase::Fencing) => "situation-fencing",
        (None, Phase::Fenced | Phase::Evacuating | Phase::Evacuated)
            if incident.is_storage_fenced() =>
        {
            "situation-blocklisted"
        }
        (None, Phase::Fenced) => "situation-fenced",
        (None, Phase::Evacuating) if total == 0 => "situation-listing",
        (None, Phase::Evacuating) => "situation-evacuating",
        (None, Phase::Evacuated) => "situation-evacuated",
        (None, Phase::Recovering) if incident.fence.is_none() && incident.levels_off.is_empty() => {
            "situation-probation"
        }
        (None, Phase::Recovering) => "situation-recovering",
        (None, Phase::Releasing) => "situation-releasing",
        (None, Phase::Degraded) => "situation-degraded",
        (None, Phase::Draining) => "situation-draining",
        (None, Phase::Drained) => "situation-drained",
    };
    tr!(language, key, count = count, total = total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returning_host_is_described_as_on_probation_once_every_level_is_on() {
        let mut incident = Incident {
            phase: Phase::Recovering,
            ..Incident::default()
        };
        assert!(situation(Language::English, &incident).contains("probation"));
        incident.levels_off.push("bmc".to_owned());
        assert_eq!(
            situation(Language::English, &incident),
            "Powering the host on"
        );
    }
}
