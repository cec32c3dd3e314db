//! Decides from the agents' reports whether a guest is down, and when it has worked again.

use std::collections::BTreeMap;

use ha_model::UtcTime;

use super::{Outage, OutageCause, OutageState, Scope, Sign};
use crate::{Facts, Guest, Host, Incident, Mode, Phase, Policy, State, Storage};

/// What the decider knows about the hosts at one moment. It is a copy, so that outages can be recorded in the
/// background.
#[derive(Debug)]
pub struct Situation {
    pub now: UtcTime,
    hosts: BTreeMap<String, Condition>,
}

/// What matters about one host.
#[derive(Debug)]
struct Condition {
    storage: Storage,
    /// The host's whole evidence, if it has lost some storage.
    storage_loss: Option<Box<Host>>,
    /// Whether it sends heartbeats, and no fence keeps its guests from their disks.
    can_run_guests: bool,
    /// The ID of its open incident or alarm, unless that is a drain.
    incident: Option<u64>,
    /// The ID of the incident or alarm that needs an operator.
    escalation: Option<u64>,
    is_only_observed: bool,
    /// Its name in Nova, unless Nova is busy with its evacuation or may be asked about every host at once.
    nova_host: Option<String>,
}

impl Situation {
    pub fn take(policy: &Policy, state: &State, facts: &Facts) -> Situation {
        let conditions = facts
            .hosts
            .iter()
            .map(|(name, host)| (name.clone(), Condition::of(name, host, policy, state)));
        Situation {
            now: facts.decider.read_at,
            hosts: conditions.collect(),
        }
    }

    /// Whether a sign about a whole host or its storage concerns this guest of that host.
    pub fn is_affected(&self, sign: &Sign, guest: &Guest) -> bool {
        // A host's report may be from after its return, and show a guest that has started since.
        let was_active = guest.is_active() && (!guest.is_current || guest.since <= sign.since);
        match sign.scope {
            Scope::Storage(_) => {
                let host = self.hosts.get(&sign.host);
                was_active && host.is_some_and(|host| host.lacks_storage_of(guest))
            }
            _ => was_active,
        }
    }

    /// Whether the guest of a new outage has worked all along, given all reports of it. It may have just migrated, or have
    /// recovered before its alarm was read.
    pub fn was_never_down(&self, outage: &Outage, reports: &[Guest]) -> bool {
        reports.iter().any(|guest| {
            let has_left = guest.host != outage.host;
            let is_unharmed = has_left || outage.cause == OutageCause::NotRunning;
            is_unharmed && guest.since <= outage.started_at && self.working_host(guest).is_some()
        })
    }

    /// Ends an outage if one of the `reports` of its guest shows it working, and otherwise says what is left to do.
    pub fn advance(&self, outage: &mut Outage, reports: &[Guest]) {
        let host = self.hosts.get(&outage.host);
        outage.incident = outage.incident.or(host.and_then(|host| host.incident));
        let resumptions = reports
            .iter()
            .filter_map(|guest| Some((self.resumed_at(outage, guest)?, &guest.host)));
        if let Some((at, host)) = resumptions.min() {
            outage.resumed_on = Some(host.clone());
            outage.end(OutageState::RanAgain, at);
        } else {
            outage.remaining = describe_remaining(host);
        }
    }

    /// Returns the host's name in Nova, if this is a good time to ask Nova about its instances.
    pub fn nova_host<'a>(&'a self, host: &'a str) -> Option<&'a str> {
        match self.hosts.get(host) {
            Some(condition) => condition.nova_host.as_deref(),
            // The host has been removed, but Nova still knows what has become of its instances.
            None => Some(host),
        }
    }

    /// Returns the guest's host, if the report shows that the guest works there now.
    fn working_host(&self, guest: &Guest) -> Option<&Condition> {
        let host = self.hosts.get(&guest.host)?;
        (guest.works() && host.can_run_guests && !host.lacks_storage_of(guest)).then_some(host)
    }

    /// Returns when the guest has begun to work again, according to one report.
    fn resumed_at(&self, outage: &Outage, guest: &Guest) -> Option<UtcTime> {
        let host = self.working_host(guest)?;
        // A guest that is resumed or restarted where it has lost its storage works only once that is back.
        let awaits_storage = outage.cause == OutageCause::StorageLost && guest.host == outage.host;
        if guest.since > outage.started_at && !awaits_storage {
            return Some(guest.since);
        }
        match host.storage {
            Storage::Reachable { since } if since > outage.started_at => {
                Some(since.max(guest.since))
            }
            Storage::Unknown if outage.cause == OutageCause::StorageLost => None,
            _ => Some(self.now),
        }
    }
}

impl Condition {
    fn of(name: &str, host: &Host, policy: &Policy, state: &State) -> Condition {
        let incident = state.stored.incidents.get(name);
        let failure = incident.filter(|incident| !incident.is_drain());
        let incidents = || failure.into_iter().chain(state.stored.alarms.get(name));
        let service = state.services.of(name);
        let has_lost_storage = matches!(host.storage, Storage::Lost { .. });
        let is_evacuating = failure
            .is_some_and(|incident| (Phase::Fencing..Phase::Evacuated).contains(&incident.phase));
        let name_in_nova = service.map_or(name, |service| &service.host);
        let nova_host = (!has_lost_storage && !is_evacuating).then(|| name_in_nova.to_owned());
        Condition {
            storage: host.storage,
            storage_loss: has_lost_storage.then(|| Box::new(host.clone())),
            can_run_guests: host.is_alive() && !failure.is_some_and(is_fenced),
            incident: incidents().next().map(|incident| incident.id),
            escalation: incidents()
                .find(|incident| !incident.needs.is_empty())
                .map(|incident| incident.id),
            is_only_observed: policy.mode_for(host, service) == Mode::Observe,
            nova_host,
        }
    }

    fn lacks_storage_of(&self, guest: &Guest) -> bool {
        let host = self.storage_loss.as_ref();
        host.is_some_and(|host| host.lacks_storage_of(Some(guest)))
    }
}

fn is_fenced(incident: &Incident) -> bool {
    incident.fence.is_some() || incident.blocklist.is_some()
}

fn describe_remaining(host: Option<&Condition>) -> String {
    match host {
        None => "its host is no longer monitored".to_owned(),
        Some(Condition {
            escalation: Some(id),
            ..
        }) => format!("an operator has to act: see `compute-ha incidents {id}`"),
        Some(host) if host.is_only_observed => {
            "its host is only observed, so the decider does not restart it".to_owned()
        }
        Some(Condition {
            incident: Some(id), ..
        }) => format!("the decider is handling incident {id}"),
        Some(host) if host.storage_loss.is_some() => "its storage has to return".to_owned(),
        Some(_) => "it has to be started again".to_owned(),
    }
}
