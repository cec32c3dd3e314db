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
    let mut symptoms: BTreeMap<&str, Vec<&CodedProblem>> = BTreeMap::new();
    for problem in problems {
        if let Some(host) = problem.symptom_of() {
            symptoms.entry(host).or_default().push(problem);
        }
    }
    open.iter()
        .map(|incident| summarize_incident(incident, &symptoms))
        .collect()
}

/// Summarizes one incident. `symptoms` has the problems that an incident would explain, by host.
fn summarize_incident(
    incident: &Incident,
    symptoms: &BTreeMap<&str, Vec<&CodedProblem>>,
) -> OpenIncident {
    let language = Language::English;
    let needs_operator = !incident.needs.is_empty();
    let key = if needs_operator {
        "story-needs"
    } else if incident.phase == Phase::Failed && incident.returned_at.is_none() {
        "story-pending"
    } else {
        "story-plain"
    };
    let host = printable(&incident.host);
    let words = tr!(
        language,
        key,
        title = title(language, incident),
        situation = situation(language, incident),
        id = incident.id.to_string(),
        host = &host
    );
    let is_failover_stuck = needs_operator && !incident.is_draining();
    // The phases are ordered as a failover passes through them, so this covers everything from the failure until the
    // evacuation is complete.
    let awaits_evacuation = incident.phase < Phase::Evacuated;
    let host_symptoms = symptoms
        .get(host.as_str())
        .map(Vec::as_slice)
        .unwrap_or_default();
    OpenIncident {
        id: incident.id,
        state: incident.state(),
        urgent: is_failover_stuck || awaits_evacuation,
        words,
        powered_off: is_powered_off(incident),
        symptoms: host_symptoms
            .iter()
            .map(|&problem| problem.clone())
            .collect(),
        host,
    }
}

/// Whether the host is confirmed off. A host that is only blocklisted in Ceph is fenced, but may still be running.
pub(crate) fn is_powered_off(incident: &Incident) -> bool {
    incident.fence.is_some() && !incident.is_storage_fenced()
}

pub(crate) fn title(language: Language, incident: &Incident) -> String {
    let host = printable(&incident.host);
    let verdict = incident.verdict.as_str();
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
    let is_drain = incident.is_drain();
    let mut total: usize = 0;
    let mut recovered: usize = 0;
    for instance in incident.instances.values() {
        match instance.state {
            InstanceState::Deleted => continue,
            // An opted-out instance is meant to stay on a drained host.
            InstanceState::OptedOut if is_drain => continue,
            InstanceState::Recovered | InstanceState::Migrated => recovered += 1,
            _ => {}
        }
        total += 1;
    }
    let ending = incident.closed.as_ref().map(|closure| closure.ending);
    let key = match (ending, incident.phase) {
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
        // No fence is in force and no power-off is pending, so the host only has to stay healthy for a while before it
        // is enabled again. That wait is its probation.
        (None, Phase::Recovering) if incident.fence.is_none() && incident.levels_off.is_empty() => {
            "situation-probation"
        }
        (None, Phase::Recovering) => "situation-recovering",
        (None, Phase::Releasing) => "situation-releasing",
        (None, Phase::Degraded) => "situation-degraded",
        (None, Phase::Draining) => "situation-draining",
        (None, Phase::Drained) => "situation-drained",
    };
    tr!(language, key, count = recovered, total = total)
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
