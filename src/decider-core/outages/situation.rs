//! Decides from the agents' reports whether a guest is down, and when it has worked again.

use std::collections::BTreeMap;

use ha_model::UtcTime;

use super::past::Run;
use super::{Outage, OutageCause, OutageState, Past, Scope, Sign};
use crate::ledger::RUNNING_PERIOD;
use crate::memory::storage_loss::has_lost_storage;
use crate::{
    Facts, Gateway, Guest, GuestState, Host, Incident, Mode, Phase, Policy, State, Storage, between,
};

/// What the decider knows about the hosts at one moment. It is a copy, so that outages can be recorded in the
/// background.
#[derive(Debug)]
pub struct Situation {
    pub now: UtcTime,
    hosts: BTreeMap<String, Condition>,
}

/// What matters about one host.
#[derive(Debug, Clone)]
struct Condition {
    storage: Storage,
    gateways: Vec<Gateway>,
    /// The host's whole evidence, if it has lost some storage.
    storage_loss: Option<Box<Host>>,
    is_alive: bool,
    /// Whether a fence keeps its guests from their disks.
    is_fenced: bool,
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

    /// Returns a sign for each loss of storage that has ended, with the situation of its host at that time.
    pub fn ended_storage_losses(&self, past: &Past) -> Vec<(Sign, Situation)> {
        let mut signs = Vec::new();
        for loss in past.ended_losses() {
            let Some(host) = self.hosts.get(loss.host) else {
                continue;
            };
            let evidence = past.evidence_of(&loss, &host.gateways);
            if !has_lost_storage(&evidence) {
                continue;
            }
            let sign = Sign {
                since: loss.since,
                host: loss.host.to_owned(),
                cause: OutageCause::StorageLost,
                scope: Scope::Storage(evidence.lost_storage.clone()),
            };
            let condition = Condition {
                storage_loss: Some(Box::new(evidence)),
                ..host.clone()
            };
            let situation = Situation {
                now: loss.since,
                hosts: [(sign.host.clone(), condition)].into(),
            };
            signs.push((sign, situation));
        }
        signs
    }

    /// Whether a sign about a whole host or its storage concerns this guest of that host.
    pub fn is_affected(&self, sign: &Sign, guest: &Guest, past: &Past) -> bool {
        // A host's report may be from after its return, and show a guest that has started since.
        let is_still_active = guest.is_active() && (!guest.is_current || guest.since <= sign.since);
        let was_active = past
            .was_active(&guest.instance, &guest.host, sign.since)
            .unwrap_or(is_still_active);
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

    /// Ends an outage if the `past` or one of the `reports` of its guest shows it working, and otherwise says what is
    /// left to do.
    pub fn advance(&self, outage: &mut Outage, reports: &[Guest], past: &Past) {
        let host = self.hosts.get(&outage.host);
        outage.incident = outage.incident.or(host.and_then(|host| host.incident));
        let mut resumptions: Vec<(UtcTime, String)> = reports
            .iter()
            .filter_map(|guest| Some((self.resumed_at(outage, guest)?, guest.host.clone())))
            .collect();
        // Such a guest may have been running all along, with I/O errors.
        if outage.cause != OutageCause::NotRunning {
            let runs = self.ended_runs(outage, reports, past).into_iter();
            resumptions.extend(runs.map(|run| (run.since, run.host.to_owned())));
        }
        if let Some((at, host)) = resumptions.into_iter().min() {
            outage.resumed_on = Some(host);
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
        let can_run_guests = host.is_alive && !host.is_fenced;
        (guest.works() && can_run_guests && !host.lacks_storage_of(guest)).then_some(host)
    }

    /// Returns the guest's finished runs with its storage. A run that goes on is judged by the current readings, since
    /// only they show whether the guest is hung or has I/O errors.
    fn ended_runs<'a>(
        &self,
        outage: &'a Outage,
        reports: &[Guest],
        past: &'a Past,
    ) -> Vec<Run<'a>> {
        let report_of = |host: &str| reports.iter().find(|guest| guest.host == host);
        let mut runs = past.runs(&outage.instance, outage.started_at);
        // A shorter run, such as that of a rebuild which then fails, ends an outage only if it is seen while it lasts.
        // A crash is exempt, because the next one has a sign of its own.
        if outage.cause != OutageCause::GuestCrashed {
            runs.retain(|run| {
                run.until
                    .is_none_or(|until| between(run.since, until) >= RUNNING_PERIOD)
            });
        }
        if outage.cause == OutageCause::StorageLost {
            let host = outage.host.as_str();
            let runs_now = report_of(host).is_some_and(|guest| guest.state == GuestState::Running);
            for since in past.storage_reports(host, true, outage.started_at) {
                let was_running = past.was_running(&outage.instance, host, since);
                if was_running.unwrap_or(runs_now) {
                    let until = past.next_halt(&outage.instance, host, since);
                    runs.push(Run { host, since, until });
                }
            }
        }
        runs.retain(|run| {
            let Some(host) = self.hosts.get(run.host) else {
                return false;
            };
            let lacked_storage = past.lacked_storage(run.host, run.since);
            let is_cut_off = lacked_storage.unwrap_or(host.storage_loss.is_some())
                || (host.is_fenced && run.host == outage.host);
            let is_over = run.until.is_some()
                || past
                    .storage_reports(run.host, false, run.since)
                    .next()
                    .is_some()
                || report_of(run.host).is_none_or(|guest| !guest.is_current);
            !is_cut_off && is_over
        });
        runs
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
        let lacks_storage = matches!(host.storage, Storage::Lost { .. });
        let is_evacuating = failure
            .is_some_and(|incident| (Phase::Fencing..Phase::Evacuated).contains(&incident.phase));
        let name_in_nova = service.map_or(name, |service| &service.host);
        let nova_host = (!lacks_storage && !is_evacuating).then(|| name_in_nova.to_owned());
        Condition {
            storage: host.storage,
            storage_loss: lacks_storage.then(|| Box::new(host.clone())),
            gateways: host.gateways.clone(),
            is_alive: host.is_alive(),
            is_fenced: failure.is_some_and(is_fenced),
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
