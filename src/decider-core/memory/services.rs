//! Tracks Nova's service list to determine which compute services still report.
//!
//! Each nova-compute *reports* to Nova periodically, which changes its service's `updated_at`. The decider sees that
//! only by comparing successive *listings* of all services. Services are keyed by the name of the host's agent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::requests::Finished;
use super::targets::Targets;
use crate::{Host, Service, Timer, between, seek};
use ha_model::UtcTime;

/// The prefix of the `disabled_reason` that nova-compute sets when it disables itself after losing its libvirt
/// connection.
const NOVA_OWN_REASON: &str = "AUTO: ";

/// The prefix of the `disabled_reason` that the decider sets. The incident's ID follows.
const OWN_REASON: &str = "ceilometer-ha: incident ";

/// What follows that ID once the host is known to have gone off for no known reason. Nova thus keeps that fact even if
/// the decider's database is restored.
pub(crate) const STAYS_OFF: &str = "; stays off";

/// The history of all services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Services {
    pub(crate) by_host: BTreeMap<String, History>,
    /// The latest listing that succeeded.
    pub(crate) listing: Option<Listing>,
    /// The latest attempt to list the services, even if it failed.
    pub(crate) last_attempt: Option<ListingAttempt>,
    /// Listings with a request ID up to this value may have been requested before the decider last changed a service,
    /// and so may not show that change.
    pub(crate) last_request_before_change: u64,
    /// The agents whose services Nova has forced down, until a listing shows that.
    pub(crate) just_forced_down: BTreeSet<String>,
    /// The agents without a Nova service; empty before the first listing.
    pub(crate) unknown_agents: BTreeSet<String>,
    /// The total number of agents when agents and services were last matched.
    matched_agent_count: usize,
    /// When a listing last showed a report of any service.
    last_report_seen_at: Option<UtcTime>,
    /// When service reports resumed after a period without any.
    pub(crate) resumed_at: Option<UtcTime>,
    /// The reports of the two services that reported most recently, newest first. Two are enough for `other_report`,
    /// since at most one of them is from the host in question.
    latest_reports: Vec<(String, ServiceReport)>,
    pub(crate) targets: Targets,
    /// The agents whose services are reserved.
    reserved: Vec<String>,
    /// The agents whose services are down while some host is up, so that Nova would evacuate them. Sorted.
    pub(crate) evacuable: Vec<String>,
}

/// The end of an attempt to list the services.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ListingAttempt {
    pub(crate) ended_at: UtcTime,
    pub(crate) error: Option<String>,
}

/// The request ID and times of one service listing, that is, one request for Nova's list of compute services.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Listing {
    pub id: u64,
    /// When the listing was requested.
    pub sent_at: UtcTime,
    /// When the answer arrived.
    pub at: UtcTime,
}

/// The observed history of one Nova service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    pub service: Service,
    /// When a listing last showed a new report of the service, or first showed the service. It has not been seen to
    /// report since.
    pub still_since: UtcTime,
    /// The service's latest report, if one was seen.
    pub report: Option<ServiceReport>,
    /// If the service is disabled, an upper bound for the time at which it was disabled.
    pub disabled_no_later: Option<UtcTime>,
}

/// A periodic report of a service to Nova, which the decider notices as a change of `updated_at` between two listings.
/// Its exact time is unknown: it lies between `after` and `seen_at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServiceReport {
    /// The last listing that did not show this report.
    pub after: Listing,
    /// When the first listing that showed this report arrived.
    pub seen_at: UtcTime,
}

impl Listing {
    /// Whether the listing is recent. A slow listing stays valid for twice the time that it took, so that the next
    /// listing has time to arrive. Otherwise a hung cell, which slows every listing, would block all failovers.
    pub(crate) fn is_recent(self, timer: Timer, age_max: Duration) -> bool {
        let time_taken = between(self.sent_at, self.at);
        let valid_for = age_max.max(2 * time_taken);
        timer.age(self.at) <= valid_for
    }
}

impl Services {
    /// Records a listing. The histories are updated in place, because copying a large listing would take most of a
    /// step.
    pub(crate) fn record(
        &mut self,
        finished: Finished<&BTreeMap<String, Service>>,
        hosts: &BTreeMap<String, Host>,
        report_interval: Duration,
    ) {
        let Finished {
            id,
            sent_at,
            at,
            result,
        } = finished;
        // Reports can be seen only through listings, so the silence is measured up to the previous attempt.
        let were_all_silent = self.silence_until_last_attempt() >= 2 * report_interval;
        self.last_attempt = Some(ListingAttempt {
            ended_at: at,
            error: result.as_ref().err().map(ToString::to_string),
        });
        // The leader's first attempt starts that measurement.
        self.last_report_seen_at.get_or_insert(at);
        let Ok(services) = result else { return };

        let previous = self.listing.replace(Listing { id, sent_at, at });
        if self.shows_own_changes() {
            self.just_forced_down.clear();
        }
        // Before its first successful listing, the leader could not see any reports, so that time must not count as
        // silence. It assumes that some service reported at most one interval ago.
        if previous.is_none() {
            let assumed_report_at = at.before(report_interval.as_secs_f64());
            self.last_report_seen_at = self.last_report_seen_at.max(Some(assumed_report_at));
        }
        let has_same_hosts = self.by_host.keys().eq(services.keys());
        if previous.is_none() || !has_same_hosts {
            self.add_and_remove_histories(services, at);
            self.match_agents(hosts);
        }

        let has_new_report = self.update_histories(services, hosts, previous, at);
        if has_new_report {
            self.last_report_seen_at = Some(at);
            if were_all_silent {
                self.resumed_at = Some(at);
            }
        }
        self.index_reserved_and_evacuable(services, hosts);
    }

    /// How long no service had been seen to report when the latest attempt to list them ended.
    fn silence_until_last_attempt(&self) -> Duration {
        match (self.last_report_seen_at, &self.last_attempt) {
            (Some(seen_at), Some(attempt)) => between(seen_at, attempt.ended_at),
            _ => Duration::ZERO,
        }
    }

    /// Gives `by_host` the same keys as the listing.
    fn add_and_remove_histories(&mut self, services: &BTreeMap<String, Service>, now: UtcTime) {
        self.by_host.retain(|host, _| services.contains_key(host));
        for (host, service) in services {
            let history = self.by_host.entry(host.clone());
            history.or_insert_with(|| History::new(service, now));
        }
    }

    /// Applies a listing that has the same keys as `by_host`. Returns whether a service has reported since the
    /// `previous` listing.
    fn update_histories(
        &mut self,
        services: &BTreeMap<String, Service>,
        hosts: &BTreeMap<String, Host>,
        previous: Option<Listing>,
        now: UtcTime,
    ) -> bool {
        // The last two services with a new report, for `latest_reports`.
        let mut last = None;
        let mut second_last = None;
        for ((name, history), service) in self.by_host.iter_mut().zip(services.values()) {
            let has_changed = history.update(service, previous, now);
            if has_changed {
                self.targets.update(name, service, hosts.get(name));
            }
            // A report is new if the previous listing was the last one without it.
            if let Some(report) = history.report
                && Some(report.after) == previous
            {
                second_last = last;
                last = Some((name, report));
            }
        }
        for (name, report) in second_last.into_iter().chain(last) {
            self.latest_reports.retain(|(other, _)| other != name);
            self.latest_reports.insert(0, (name.clone(), report));
            self.latest_reports.truncate(2);
        }
        last.is_some()
    }

    /// Rebuilds the lists `reserved` and `evacuable` from a listing.
    fn index_reserved_and_evacuable(
        &mut self,
        services: &BTreeMap<String, Service>,
        hosts: &BTreeMap<String, Host>,
    ) {
        self.reserved = services
            .iter()
            .filter(|(_, service)| service.is_reserved())
            .map(|(name, _)| name.clone())
            .collect();
        let has_target = services.values().any(Service::is_target);
        self.evacuable = services
            .iter()
            .filter(|(name, service)| has_target && !service.is_up && hosts.contains_key(*name))
            .map(|(name, _)| name.clone())
            .collect();
    }

    /// Tracks added and removed agents, and updates the evacuation targets from the healthy hosts in `changed`.
    pub(crate) fn update_agents(
        &mut self,
        hosts: &BTreeMap<String, Host>,
        changed: &[(&String, &Host)],
    ) {
        if self.listing.is_none() {
            return;
        }
        let was_agent_added_or_removed = self.matched_agent_count != hosts.len();
        if was_agent_added_or_removed {
            self.match_agents(hosts);
            return;
        }
        for &(name, host) in changed.iter().filter(|(_, host)| host.is_healthy()) {
            match self.by_host.get(name) {
                Some(history) => self.targets.update(name, &history.service, Some(host)),
                None => {
                    self.unknown_agents.insert(name.clone());
                }
            }
        }
    }

    /// Rebuilds the list of agents without a Nova service, and the evacuation targets.
    fn match_agents(&mut self, hosts: &BTreeMap<String, Host>) {
        // Both maps are sorted by name, so `seek` walks them side by side.
        let mut services = self.by_host.iter().peekable();
        let unknown = hosts
            .keys()
            .filter(|name| seek(&mut services, name).is_none());
        self.unknown_agents = unknown.cloned().collect();
        let services = self
            .by_host
            .iter()
            .map(|(name, history)| (name, &history.service));
        self.targets = Targets::new(services, hosts);
        self.matched_agent_count = hosts.len();
    }

    /// Returns the Nova service of the agent with this name.
    pub(crate) fn of(&self, host: &str) -> Option<&Service> {
        self.by_host.get(host).map(|history| &history.service)
    }

    /// The agent's name and the service's history of the host that Nova calls `nova_host`.
    pub(crate) fn find(&self, nova_host: &str) -> Option<(&String, &History)> {
        let mut services = self.by_host.iter();
        services.find(|(_, history)| history.service.host.eq_ignore_ascii_case(nova_host))
    }

    pub(crate) fn is_forced_down(&self, host: &str) -> bool {
        self.just_forced_down.contains(host)
            || self.of(host).is_some_and(|service| service.is_forced_down)
    }

    pub(crate) fn is_evacuable(&self, host: &String) -> bool {
        self.evacuable.binary_search(host).is_ok()
    }

    pub(crate) fn reserves(&self) -> impl Iterator<Item = (&String, &Service)> {
        self.reserved
            .iter()
            .filter_map(|name| Some((name, self.of(name)?)))
    }

    /// The latest report of any other host's service.
    pub(crate) fn other_report(&self, host: &str) -> Option<ServiceReport> {
        let other = self.latest_reports.iter().find(|(name, _)| name != host);
        other.map(|(_, report)| *report)
    }

    /// Whether the latest listing was requested after the decider's latest change had completed.
    pub(crate) fn shows_own_changes(&self) -> bool {
        self.listing
            .is_some_and(|listing| listing.id > self.last_request_before_change)
    }
}

impl History {
    pub(crate) fn new(service: &Service, now: UtcTime) -> History {
        History {
            service: service.clone(),
            still_since: now,
            report: None,
            disabled_no_later: None,
        }
    }

    /// Applies a newly listed record. Returns whether anything but `updated_at` has changed.
    fn update(&mut self, service: &Service, previous: Option<Listing>, now: UtcTime) -> bool {
        // Copy `updated_at` first, so that the comparison ignores it.
        let old_updated_at = std::mem::replace(&mut self.service.updated_at, service.updated_at);
        let has_changed = self.service != *service;
        // A service with a new ID starts a new history. Otherwise a new `updated_at` is a report, unless an edit
        // through the API explains it.
        if has_changed && self.service.id != service.id {
            *self = History::new(service, now);
        } else if let Some(after) = previous
            && old_updated_at != service.updated_at
            && !is_edited(&self.service, service)
        {
            self.still_since = now;
            self.report = Some(ServiceReport {
                after,
                seen_at: now,
            });
        }
        self.update_disabled_time(service, now);
        if has_changed {
            self.service = service.clone();
        }
        has_changed
    }

    fn update_disabled_time(&mut self, service: &Service, now: UtcTime) {
        if service.is_enabled_or_auto_disabled() {
            self.disabled_no_later = None;
        } else if self.disabled_no_later.is_none() {
            // Nova does not say when a service was disabled. Disabling it sets `updated_at`, though, so it was disabled
            // no later than that, and no later than now.
            self.disabled_no_later = Some(service.updated_at.map_or(now, |at| at.min(now)));
        }
    }
}

/// Whether the service was changed through the API. Nova also updates `updated_at` when a service is disabled or forced
/// down, which is no evidence that the host is running.
fn is_edited(old: &Service, new: &Service) -> bool {
    old.is_enabled != new.is_enabled
        || old.is_forced_down != new.is_forced_down
        || old.disabled_reason != new.disabled_reason
}

/// The reason that marks a service as disabled for this incident.
pub(crate) fn disabled_reason(incident: u64) -> String {
    format!("{OWN_REASON}{incident}")
}

impl Service {
    /// Whether the service is enabled, or will enable itself when libvirt recovers.
    pub(crate) fn is_enabled_or_auto_disabled(&self) -> bool {
        let reason = self.disabled_reason.as_deref();
        self.is_enabled || reason.is_some_and(|reason| reason.starts_with(NOVA_OWN_REASON))
    }

    pub(crate) fn is_disabled_for(&self, incident: u64) -> bool {
        self.disabling_incident() == Some(incident)
    }

    /// The ID of the incident for which the decider has disabled the service.
    pub(crate) fn disabling_incident(&self) -> Option<u64> {
        if self.is_enabled {
            return None;
        }
        let rest = self.disabled_reason.as_ref()?.strip_prefix(OWN_REASON)?;
        rest.trim_end_matches(STAYS_OFF).parse().ok()
    }

    pub(crate) fn is_marked_to_stay_off(&self) -> bool {
        let reason = self.disabled_reason.as_ref();
        reason.is_some_and(|reason| reason.ends_with(STAYS_OFF))
    }

    pub(crate) fn is_disabled_by_someone_else(&self, incident: u64) -> bool {
        !self.is_enabled_or_auto_disabled() && !self.is_disabled_for(incident)
    }
}
