//! Builds the fleet view: groups rows by reporting host and sorts hosts by severity.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::collectors::collector_views;
use super::details::{Details, FleetStatus, HostDetails, set_liveness};
use super::external::ExternalProbes;
use super::i18n::Language;
use super::identity::{ambiguous_words, match_names};
use super::instances::{on_two_hosts, placed_instances};
use super::problems::problems;
use super::rows::HostRows;
use super::text::printable;
use super::view::{FleetView, HostView, OutsideView, PlacedInstanceView};
use crate::model::{Fleet, HostNames, LivenessRows, Place, Resolved, may_be_host, meters};

impl FleetStatus {
    /// Builds the status from current state and, if the database has that view, from `ha_host`.
    pub(crate) fn new(fleet: &Fleet, liveness: Option<LivenessRows>) -> Self {
        without_problems(fleet, &[]).judged(liveness)
    }

    /// Like [`renewed`]. Liveness is replaced for all hosts.
    pub(crate) fn renewed(&self, news: &Fleet, liveness: Option<LivenessRows>) -> Self {
        with_changes(&self.view, self.host_details.clone(), news).judged(liveness)
    }

    /// Resolves a name that an operator gave. Hosts that are only probed count too.
    pub(crate) fn resolve(&self, name: &str) -> Resolved<'_> {
        let observers = self.observers.iter().filter(|it| !it.is_host);
        let hosts = self.hosts.iter().map(|it| it.host.as_str());
        HostNames::from_iter(hosts.chain(observers.map(|it| it.observer.as_str()))).resolve(name)
    }

    /// The spelling under which a host is stored, or the name itself if it is unknown. An ambiguous name is an error.
    pub(crate) fn host_name<'a>(&'a self, name: &'a str) -> Result<&'a str, String> {
        match self.resolve(name) {
            Resolved::Host(host) => Ok(host),
            Resolved::Unknown => Ok(name),
            Resolved::Ambiguous(hosts) => Err(ambiguous_words(name, &hosts)),
        }
    }

    fn judged(mut self, liveness: Option<LivenessRows>) -> Self {
        set_liveness(&mut self.host_details, &self.view, liveness);
        self.view.problems = problems(Language::English, &self);
        by_urgency(&mut self.view);
        self
    }
}

/// What the rows say at their `now`, which is the database's clock as their times of receipt are.
pub fn view(fleet: &Fleet) -> FleetView {
    FleetStatus::new(fleet, None).view
}

/// An earlier view with what some hosts say now, of which `news` has all rows. What takes the whole fleet to find out stays
/// as it was: how others see a host, which instances two hosts have, and of how many hosts a collector hides the state.
pub fn renewed(before: &FleetView, news: &Fleet) -> FleetView {
    let agents = before.hosts.iter().map(|it| &it.host);
    let agents = agents.chain(before.observers.iter().map(|it| &it.observer));
    let details = agents.map(|name| (name.clone(), HostDetails::default()));
    with_changes(before, details.collect(), news)
        .judged(None)
        .view
}

fn with_changes(before: &FleetView, mut details: Details, news: &Fleet) -> FleetStatus {
    let mut fleet = before.clone();
    fleet.advance_ages(news.now.seconds_since(before.now));
    fleet.now = news.now;
    for collector in &mut fleet.collectors {
        let mut rows = news.collectors.iter();
        if let Some(row) = rows.find(|row| printable(&row.collector) == collector.collector) {
            collector.age_seconds = row.age_seconds;
        }
    }
    let those: BTreeSet<String> = news
        .states
        .iter()
        .map(|row| printable(&row.observer))
        .collect();
    let twice = before.instances.iter().filter(|one| one.two_hosts);
    let twice: Vec<(&str, &str)> = twice
        .map(|one| (one.host.as_str(), one.uuid.as_str()))
        .collect();
    let FleetStatus {
        view: new,
        host_details,
    } = without_problems(news, &twice);
    for (host, renewed) in host_details {
        // Matching names takes the whole fleet.
        let known = details.entry(host).or_default();
        *known = HostDetails {
            aliases: std::mem::take(&mut known.aliases),
            ambiguous_names: std::mem::take(&mut known.ambiguous_names),
            ..renewed
        };
    }
    fleet.instances.retain(|one| !those.contains(&one.host));
    fleet.instances.extend(new.instances);
    by_uuid(&mut fleet.instances);
    let new = new.hosts.into_iter();
    let mut new: BTreeMap<String, HostView> = new
        .filter(|host| those.contains(&host.host))
        .map(|host| (host.host.clone(), host))
        .collect();
    for host in &mut fleet.hosts {
        if let Some(renewed) = new.remove(&host.host) {
            let outside = std::mem::take(&mut host.outside);
            *host = HostView { outside, ..renewed };
        }
    }
    fleet.hosts.extend(new.into_values());
    FleetStatus {
        view: fleet,
        host_details: details,
    }
}

/// Groups the rows by host. `twice` lists instances, by host and UUID, already known to be on two hosts.
fn without_problems(fleet: &Fleet, twice: &[(&str, &str)]) -> FleetStatus {
    let now = fleet.now;
    let mut by_observer = by_observer(fleet);
    let mut contested = on_two_hosts(&by_observer);
    contested.extend(fleet.states.iter().filter_map(|row| {
        let name = (row.observer.as_str(), row.resource_id.as_str());
        let is_there = row.meter == meters::INSTANCE_STATE.name && row.place == Some(Place::There);
        (is_there && twice.contains(&name)).then_some(name)
    }));
    for (host, uuid) in contested {
        if let Some(rows) = by_observer.get_mut(host) {
            rows.on_two_hosts.insert(uuid);
        }
    }
    let placed = by_observer.values().flat_map(placed_instances);
    let mut instances: Vec<PlacedInstanceView> = placed.collect();
    by_uuid(&mut instances);

    // How others see a host, by host.
    let mut outside: BTreeMap<&str, Vec<OutsideView>> = BTreeMap::new();
    let (mut itself, mut observers) = (Vec::new(), Vec::new());
    for (host, rows) in &by_observer {
        let about_others = ExternalProbes::of(rows);
        let is_host = about_others.is_none() || rows.senses_itself();
        if is_host {
            itself.push(rows);
        }
        if let Some(about_others) = about_others {
            let views = about_others.views();
            observers.push((*host, about_others.observer_view(is_host, &views)));
            for (host, view) in views {
                outside.entry(host).or_default().push(view);
            }
        }
    }
    let details = by_observer
        .iter()
        .map(|(host, rows)| (printable(host), HostDetails::of(rows)));
    let mut host_details: Details = details.collect();
    match_names(by_observer.keys().copied(), &mut outside, &mut host_details);
    // One that is no host is shown once, as an observer, even if another looks at it.
    for (host, observer) in observers.iter_mut().filter(|(_, view)| !view.is_host) {
        observer.outside = outside.remove(host).unwrap_or_default();
    }
    let mut hosts: Vec<HostView> = itself
        .into_iter()
        .map(|rows| rows.view(outside.remove(rows.host).unwrap_or_default()))
        .collect();
    let others = outside.into_iter();
    hosts.extend(others.map(|(host, views)| HostRows::new(now, host).view(views)));

    let view = FleetView {
        now,
        problems: Vec::new(),
        hosts,
        observers: observers.into_iter().map(|(_, view)| view).collect(),
        instances,
        collectors: collector_views(fleet),
    };
    FleetStatus { view, host_details }
}

fn by_uuid(instances: &mut [PlacedInstanceView]) {
    instances.sort_by(|a, b| (&a.uuid, &a.host).cmp(&(&b.uuid, &b.host)));
}

/// In the order of their problems. Those without one come after them, and first of these whoever nothing is known of.
fn by_urgency(fleet: &mut FleetView) {
    let mut ranks: BTreeMap<&str, usize> = BTreeMap::new();
    for (rank, problem) in fleet.problems.iter().enumerate() {
        if let Some(host) = &problem.host {
            ranks.entry(host).or_insert(rank);
        }
    }
    let rank = |name: &String| ranks.get(name.as_str()).copied().unwrap_or(usize::MAX);
    let hosts = &mut fleet.hosts;
    hosts.sort_by_cached_key(|view| (rank(&view.host), view.storage.verdict, view.host.clone()));
    let observers = &mut fleet.observers;
    observers.sort_by_cached_key(|view| (rank(&view.observer), view.observer.clone()));
}

/// What hosts say. What is known beside states and paths belongs to those that have any.
fn by_observer(fleet: &Fleet) -> BTreeMap<&str, HostRows<'_>> {
    let mut hosts: BTreeMap<&str, HostRows<'_>> = BTreeMap::new();
    let new = |host| HostRows::new(fleet.now, host);
    for row in fleet.states.iter().filter(|row| may_be_host(&row.observer)) {
        let host = row.observer.as_str();
        hosts.entry(host).or_insert_with(|| new(host)).add(row);
    }
    for row in fleet.paths.iter().filter(|row| may_be_host(&row.observer)) {
        let host = row.observer.as_str();
        let rows = hosts.entry(host).or_insert_with(|| new(host));
        rows.paths.push(row);
    }
    for row in &fleet.rounds {
        if let Some(rows) = hosts.get_mut(row.observer.as_str()) {
            rows.rounds.push(row);
        }
    }
    for row in &fleet.observers {
        if let Some(rows) = hosts.get_mut(row.observer.as_str()) {
            rows.observer = Some(row);
        }
    }
    hosts
}
