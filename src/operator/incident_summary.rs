//! Summarizes the decider's incidents for `compute-ha status`, the dashboard and the API.
//!
//! The texts are translated: `tr!` looks up a key such as `situation-fenced` in the message catalogue.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::{Ending, Incident, InstanceState, Phase};
use ha_model::Operand;
use ha_status::i18n::{Language, tr};
use ha_status::open_incidents::OpenIncident;
use ha_status::{FleetView, Problem};
use ha_support::text::printable;
use serde::Serialize;

/// A snapshot of all monitored hosts, with the decider's open incidents.
#[derive(Serialize, utoipa::ToSchema)]
pub(crate) struct FleetWithIncidents<'a> {
    #[serde(flatten)]
    pub(crate) fleet: &'a FleetView,
    pub(crate) incidents: &'a [OpenIncident],
}

/// Summarizes each open incident, with those of `problems` that it explains.
pub(crate) fn summarize(open: &[Incident], problems: &[Problem]) -> Vec<OpenIncident> {
    let mut symptoms: BTreeMap<&str, Vec<&Problem>> = BTreeMap::new();
    for problem in problems {
        if let Some(host) = problem.symptom_of() {
            symptoms.entry(host).or_default().push(problem);
        }
    }
    open.iter()
        .map(|incident| summarize_incident(incident, &symptoms))
        .collect()
}

/// Whether guests may stay down until an operator acts. That can be so although their host has no problem. The host of
/// a drain still runs, so a drain that waits for an operator is not urgent.
pub(crate) fn needs_operator_urgently(incident: &Incident) -> bool {
    !incident.needs.is_empty() && !incident.is_draining()
}

/// Summarizes one incident. `symptoms` has the problems that an incident would explain, by host.
fn summarize_incident(
    incident: &Incident,
    symptoms: &BTreeMap<&str, Vec<&Problem>>,
) -> OpenIncident {
    let language = Language::English;
    let host = printable(&incident.host);
    let words = tr!(
        language,
        summary_key(incident),
        title = title(language, incident),
        situation = situation(language, incident),
        id = incident.id.to_string(),
        host = Operand(&incident.host).to_string()
    );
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
        urgent: needs_operator_urgently(incident) || awaits_evacuation,
        words,
        powered_off: is_powered_off(incident),
        symptoms: host_symptoms
            .iter()
            .map(|&problem| problem.clone())
            .collect(),
        host,
    }
}

/// Returns the key of the message that joins the title and the situation, and adds any advice.
fn summary_key(incident: &Incident) -> &'static str {
    let may_be_fenced_soon = incident.phase == Phase::Failed && incident.returned_at.is_none();
    if !incident.needs.is_empty() {
        // Adds that an operator is needed.
        "story-needs"
    } else if may_be_fenced_soon {
        // Adds how to prevent the fence.
        "story-pending"
    } else {
        "story-plain"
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
    let mut total: usize = 0;
    let mut recovered: usize = 0;
    let mut moved: usize = 0;
    for instance in incident.instances.values() {
        match instance.state {
            InstanceState::Deleted => {}
            // An opted-out instance is meant to stay on a drained host.
            InstanceState::OptedOut if incident.is_drain() => {}
            InstanceState::Recovered | InstanceState::Migrated => {
                recovered += 1;
                total += 1;
            }
            InstanceState::Moved => {
                moved += 1;
                total += 1;
            }
            _ => total += 1,
        }
    }
    let key = match &incident.closed {
        Some(closure) => closed_situation_key(incident, closure.ending),
        None => open_situation_key(incident, total, moved),
    };
    let progress = tr!(
        language,
        key,
        count = recovered,
        moved = moved,
        total = total
    );
    if incident.phase == Phase::Evacuated && incident.closed.is_none() {
        describe_return(language, incident, progress)
    } else {
        progress
    }
}

/// Adds to the progress of an evacuated host when it will be switched on, or what switches it on.
fn describe_return(language: Language, incident: &Incident, progress: String) -> String {
    let has_risk = incident.boot_risks.is_some() && !incident.may_boot();
    let text = if let Some(at) = incident.power_on_at {
        tr!(
            language,
            "situation-switched-on-at",
            progress = progress,
            time = at.to_second_text(),
            host = Operand(&incident.host).to_string()
        )
    } else if let Some(command) = incident.return_command() {
        tr!(
            language,
            "situation-stays-off",
            progress = progress,
            command = command.line(incident.id, &incident.host)
        )
    } else {
        progress
    };
    if has_risk {
        tr!(language, "situation-must-not-boot", progress = text)
    } else {
        text
    }
}

/// Returns the key of the message that describes how an incident ended.
fn closed_situation_key(incident: &Incident, ending: Ending) -> &'static str {
    match ending {
        Ending::Cancelled | Ending::Recovered if incident.is_drain() => "situation-drain-ended",
        Ending::Cancelled if incident.is_alarm() => "situation-alarm-ended",
        Ending::Cancelled if incident.drill.is_some() => "situation-drill-stopped",
        Ending::Cancelled => "situation-cancelled",
        Ending::Recovered => "situation-recovered",
        Ending::Abandoned => "situation-abandoned",
    }
}

/// Returns the key of the message that describes an open incident's phase.
fn open_situation_key(incident: &Incident, instance_count: usize, moved: usize) -> &'static str {
    // `levels_off` lists the fence devices that may have been told to power the host off, and are not yet on again.
    let is_powered_on = incident.fence.is_none() && incident.levels_off.is_empty();
    match incident.phase {
        Phase::Failed if incident.is_alarm() => "situation-guests-down",
        Phase::Failed if incident.drill.is_some() => "situation-drill-preparing",
        Phase::Failed if incident.returned_at.is_some() => "situation-back",
        Phase::Failed => "situation-unfenced",
        Phase::Fencing => "situation-fencing",
        Phase::Fenced | Phase::Evacuating | Phase::Evacuated if incident.is_storage_fenced() => {
            "situation-blocklisted"
        }
        Phase::Fenced => "situation-fenced",
        // No instances are known until the decider has listed them.
        Phase::Evacuating if instance_count == 0 => "situation-listing",
        Phase::Evacuating if moved > 0 => "situation-checking",
        Phase::Evacuating => "situation-evacuating",
        Phase::Evacuated => "situation-evacuated",
        // During its probation, the host must stay healthy for a while before it is enabled again.
        Phase::Recovering if is_powered_on => "situation-probation",
        Phase::Recovering => "situation-recovering",
        Phase::Releasing => "situation-releasing",
        Phase::Degraded => "situation-degraded",
        Phase::Draining => "situation-draining",
        Phase::Drained => "situation-drained",
    }
}

#[cfg(test)]
mod tests {
    use ha_decider_core::Verdict;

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

    #[test]
    fn an_evacuated_host_has_the_time_of_its_return_or_the_command_for_it() {
        let mut incident = Incident {
            id: 7,
            host: "n1".to_owned(),
            phase: Phase::Evacuated,
            ..Incident::default()
        };
        let text = situation(Language::English, &incident);
        assert!(
            text.ends_with("stays off until `compute-ha recover 7`"),
            "{text}"
        );
        incident.power_on_at = Some(ha_model::UtcTime::from_unix_micros(600_000_000));
        let text = situation(Language::English, &incident);
        assert!(text.contains("on at 1970-01-01 00:10:00 UTC"), "{text}");
        assert!(text.contains("compute-ha maintenance n1"), "{text}");
    }

    #[test]
    fn an_ended_alarm_claims_nothing_about_its_host_or_guests() {
        let alarm = Incident {
            verdict: Verdict::GuestsDown,
            ..Incident::default()
        };
        let key = closed_situation_key(&alarm, Ending::Cancelled);
        assert_eq!(key, "situation-alarm-ended");
    }
}
