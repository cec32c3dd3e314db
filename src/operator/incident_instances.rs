//! Accounts for every instance that an incident's host had: how far its evacuation got, and what became of its guest.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::outages::{Outage, OutageState};
use ha_decider_core::{Incident, Instance, InstanceState};
use ha_status::i18n::{Language, tr};
use ha_support::text::printable;

use crate::durations;
use crate::outages::to_tenths;

/// The state of an instance that the incident has not tried to move.
pub(crate) const STAYED: &str = "stayed";

/// What an incident's records say about one instance.
#[derive(Debug)]
pub(crate) struct InstanceAccount<'a> {
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    /// The instance's evacuation or migration, if the incident has planned one.
    pub(crate) evacuation: Option<&'a Instance>,
    /// Its outages during the incident, oldest first.
    outages: Vec<&'a Outage>,
    incident: &'a Incident,
}

/// Returns an account of each instance, ordered by UUID. `outages` may include those of other incidents.
pub(crate) fn account_for<'a>(
    incident: &'a Incident,
    outages: &'a [Outage],
) -> Vec<InstanceAccount<'a>> {
    let mut outages_by_instance: BTreeMap<&String, Vec<&Outage>> = BTreeMap::new();
    for outage in outages
        .iter()
        .filter(|outage| outage.incident == Some(incident.id))
    {
        outages_by_instance
            .entry(&outage.instance)
            .or_default()
            .push(outage);
    }
    let residents = incident.residents.iter().flat_map(BTreeMap::keys);
    let mut ids: BTreeSet<&String> = incident.instances.keys().chain(residents).collect();
    ids.extend(outages_by_instance.keys());

    let account = |id: &'a String| {
        let evacuation = incident.instances.get(id);
        let outages = outages_by_instance.remove(id).unwrap_or_default();
        let resident = incident
            .residents
            .as_ref()
            .and_then(|residents| residents.get(id));
        let name = (evacuation.map(|instance| &instance.name))
            .or(resident.map(|resident| &resident.name))
            .or(outages.first().map(|outage| &outage.name));
        InstanceAccount {
            id,
            name: name.unwrap_or(id),
            evacuation,
            outages,
            incident,
        }
    };
    ids.into_iter().map(account).collect()
}

impl InstanceAccount<'_> {
    /// The state of its evacuation, or [`STAYED`].
    pub(crate) fn state(&self) -> &'static str {
        match self.final_evacuation() {
            _ if self.outcome() == Some(OutageState::Deleted.as_str()) => {
                InstanceState::Deleted.as_str()
            }
            Some(instance) => instance.state.as_str(),
            None if self.has_resumed_elsewhere() => InstanceState::Moved.as_str(),
            None if self.is_left_in_flight() => InstanceState::Unanswered.as_str(),
            None => STAYED,
        }
    }

    /// The evacuation, unless the incident was closed while that was only planned, or under way.
    fn final_evacuation(&self) -> Option<&Instance> {
        let instance = self.evacuation?;
        let is_dropped = instance.state == InstanceState::Planned && self.incident.closed.is_some();
        (!is_dropped && !self.is_left_in_flight()).then_some(instance)
    }

    /// Whether the incident was closed before Nova had finished the evacuation.
    fn is_left_in_flight(&self) -> bool {
        let state = self.evacuation.map(|instance| instance.state);
        let is_in_flight = matches!(
            state,
            Some(InstanceState::Requested | InstanceState::Moving)
        );
        is_in_flight && self.incident.closed.is_some()
    }

    /// Whether its guest ran again on another host, as after an evacuation by someone else.
    fn has_resumed_elsewhere(&self) -> bool {
        let host = self
            .outages
            .last()
            .and_then(|outage| outage.resumed_on.as_ref());
        host.is_some_and(|host| *host != self.incident.host)
    }

    /// Why the instance is in its state. For a guest that ran again, that is left out: it would say where the guest runs,
    /// which does not stay true.
    pub(crate) fn detail(&self) -> &str {
        match self.evacuation {
            Some(instance)
                if instance.state == InstanceState::Recovered && !self.outages.is_empty() =>
            {
                ""
            }
            Some(instance) => &instance.detail,
            None => "",
        }
    }

    /// The ID of the instance's project, which only an outage records.
    pub(crate) fn project(&self) -> Option<&str> {
        let project = &self.outages.first()?.project;
        (!project.is_empty()).then_some(project)
    }

    /// The sum of its outages; None if it had none, or is still down.
    pub(crate) fn downtime_seconds(&self) -> Option<f64> {
        let ended_at = self.outages.last()?.ended_at?;
        let seconds = self.outages.iter().map(|outage| outage.seconds(ended_at));
        Some(to_tenths(seconds.sum()))
    }

    /// What became of the guest: the state of its last outage or, without one, `kept_running`, `not_running`, `moved` or
    /// `gone`. None while that is not known.
    pub(crate) fn outcome(&self) -> Option<&'static str> {
        if let Some(outage) = self.outages.last() {
            return Some(outage.state.as_str());
        }
        let has_moved = self
            .evacuation
            .is_some_and(|instance| instance.destination.is_some());
        match self.incident.residents.as_ref()?.get(self.id) {
            Some(resident) if resident.is_running => Some("kept_running"),
            Some(_) => Some("not_running"),
            None if has_moved => Some("moved"),
            None => Some("gone"),
        }
    }

    /// Describes the outcome; empty if the state says it all.
    pub(crate) fn describe_outcome(&self, language: Language) -> String {
        let time = durations::exact(self.downtime_seconds().unwrap_or_default());
        match (self.outages.last(), self.outcome()) {
            (Some(outage), _) => match outage.state {
                OutageState::Down => tr!(
                    language,
                    "guest-down",
                    remaining = printable(&outage.remaining)
                ),
                OutageState::RanAgain => {
                    let host = printable(outage.resumed_on.as_deref().unwrap_or("?"));
                    tr!(language, "guest-ran-again", time = time, host = host)
                }
                OutageState::Stopped => tr!(language, "guest-stopped", time = time),
                OutageState::Deleted => tr!(language, "guest-deleted", time = time),
            },
            (None, Some("kept_running")) => language.text("guest-kept-running"),
            (None, Some("not_running")) => language.text("guest-not-running"),
            (None, Some("gone")) => language.text("guest-gone"),
            (None, _) => String::new(),
        }
    }
}
