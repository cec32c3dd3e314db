//! Builds the fleet view: groups rows by reporting host and sorts hosts by severity.
//!
//! Each agent's rows become an `AgentStatus`. `assemble` then combines these, and `with_problems` adds each host's
//! liveness and the list of problems. The results of external probes are filed under the probed host, in its field
//! `outside`.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{Fleet, HostNames, LivenessRows, Resolved, UtcTime};
use ha_support::text::printable;

use super::agent::AgentStatus;
use super::collectors::{Contact, collector_views};
use super::details::{Details, set_liveness};
use super::identity::{AmbiguousHost, match_names, stored_spelling};
use super::rows::{HostRows, group_by_reporter};
use super::snapshot::FleetView;
use super::summary::Contested;
use super::view::{CollectorView, OutsideView, PlacedInstanceView, StorageState};
use crate::problems::detection::problems;
use crate::text::i18n::Language;

impl FleetView {
    /// Builds the status from the current state. `liveness` holds the rows of the SQL view `ha_host`.
    pub fn new(fleet: &Fleet, liveness: LivenessRows) -> Self {
        build_without_problems(fleet).with_problems(liveness)
    }

    /// Resolves a host name given by an operator. Hosts that have no agent and are only probed are also matched.
    pub fn resolve(&self, name: &str) -> Resolved<'_> {
        self.names().resolve(name)
    }

    fn names(&self) -> HostNames<'_> {
        let hosts = self.hosts.iter().map(|view| view.host.as_str());
        let observers = self
            .observers
            .iter()
            .filter(|view| !view.is_host)
            .map(|view| view.observer.as_str());
        hosts.chain(observers).collect()
    }

    /// Returns the spelling under which a host is stored, or `name` itself if it is unknown. An ambiguous name is an
    /// error.
    pub fn host_name<'a>(&'a self, name: &'a str) -> Result<&'a str, AmbiguousHost> {
        stored_spelling(&self.names(), name)
    }

    /// Leaves only what concerns these hosts, including the problems of shared components.
    pub fn retain_hosts(&mut self, names: &[String]) {
        let names: BTreeSet<String> = names.iter().map(|name| printable(name)).collect();
        self.hosts.retain(|host| names.contains(&host.host));
        self.observers
            .retain(|observer| names.contains(&observer.observer));
        self.instances
            .retain(|instance| names.contains(&instance.host));
        self.host_details.retain(|host, _| names.contains(host));
        self.problems.retain(|problem| {
            let host = problem.host.as_ref();
            host.is_none_or(|host| names.contains(host))
        });
    }

    /// The hosts and observers that have a problem or a notice, or are not known to reach their storage.
    pub fn notable_hosts(&self) -> BTreeSet<&str> {
        let problems = self.problems.iter();
        let mut names: BTreeSet<&str> = problems
            .filter_map(|problem| problem.host.as_deref())
            .collect();
        for (name, details) in &self.host_details {
            if !details.notices(Language::English).is_empty() {
                names.insert(name);
            }
        }
        for host in &self.hosts {
            if host.storage.verdict != StorageState::Reachable {
                names.insert(&host.host);
            }
        }
        names
    }

    /// Adds liveness and problems, and sorts the hosts by the urgency of their problems.
    pub(super) fn with_problems(mut self, liveness: LivenessRows) -> Self {
        set_liveness(&mut self.host_details, liveness);
        self.problems = problems(Language::English, &self);
        sort_by_urgency(&mut self);
        self
    }
}

/// Builds the status without liveness and problems.
fn build_without_problems(fleet: &Fleet) -> FleetView {
    let hosts = group_by_reporter(fleet);
    let Contested(contested) = Contested::in_fleet(fleet);
    let agents = hosts.into_iter().map(|(name, mut rows)| {
        rows.mark_contested(&contested);
        (name, AgentStatus::with_instances(&rows))
    });
    let collectors = collector_views(&fleet.collectors, Contact::all_in_fleet(fleet).iter());
    assemble(fleet.now, agents, collectors)
}

/// Combines the agents' statuses into a fleet status without liveness and problems. `agents` must be sorted by name.
pub(super) fn assemble<'a>(
    now: UtcTime,
    agents: impl Iterator<Item = (&'a str, AgentStatus)>,
    collectors: Vec<CollectorView>,
) -> FleetView {
    let mut view = FleetView {
        now,
        problems: Vec::new(),
        hosts: Vec::with_capacity(agents.size_hint().0),
        observers: Vec::new(),
        instances: Vec::new(),
        collectors,
        host_details: Details::new(),
        warnings: Vec::new(),
    };
    let mut names = StoredNames::default();
    let mut probes = Vec::new();
    for (name, agent) in agents {
        names.agents.push(name);
        if let Some(host) = agent.host {
            names.hosts.push(name);
            view.hosts.push(host);
        }
        if let Some(observer) = agent.observer {
            names.observers.push(name);
            view.observers.push(observer);
        }
        view.instances.extend(agent.instances);
        view.host_details.insert(printable(name), agent.details);
        probes.extend(agent.probes);
    }
    sort_by_uuid(&mut view.instances);
    add_external_probes(&mut view, &names, probes);
    view
}

/// The agents' names as the database stores them. Probes are matched by these, whereas the views hold sanitised names.
#[derive(Default)]
struct StoredNames<'a> {
    agents: Vec<&'a str>,
    /// In the order of `FleetView::hosts`.
    hosts: Vec<&'a str>,
    /// In the order of `FleetView::observers`.
    observers: Vec<&'a str>,
}

/// Adds each probe result to the view of the probed node. `probes` pairs each result with the name of its target.
fn add_external_probes(
    view: &mut FleetView,
    names: &StoredNames<'_>,
    probes: Vec<(String, OutsideView)>,
) {
    let (targets, results): (Vec<String>, Vec<OutsideView>) = probes.into_iter().unzip();
    let mut by_target: BTreeMap<&str, Vec<OutsideView>> = BTreeMap::new();
    for (target, result) in targets.iter().zip(results) {
        by_target.entry(target).or_default().push(result);
    }
    match_names(&names.agents, &mut by_target, &mut view.host_details);

    // An observer that is also a compute host gets its results in the next loop.
    for (&name, observer) in names.observers.iter().zip(&mut view.observers) {
        if !observer.is_host {
            observer.outside = by_target.remove(name).unwrap_or_default();
        }
    }
    for (&name, host) in names.hosts.iter().zip(&mut view.hosts) {
        host.outside = by_target.remove(name).unwrap_or_default();
    }
    // The remaining targets have no agent, and are known only from the probes.
    for (name, results) in by_target {
        let no_rows = HostRows::new(view.now, name);
        view.hosts.push(no_rows.host_view(results));
    }
}

fn sort_by_uuid(instances: &mut [PlacedInstanceView]) {
    instances.sort_by(|a, b| (&a.uuid, &a.host).cmp(&(&b.uuid, &b.host)));
}

/// Sorts hosts and observers in the order in which their problems are listed. Hosts without a problem come last. Among
/// these, hosts with an unknown state come first.
fn sort_by_urgency(fleet: &mut FleetView) {
    // A host's rank is the position of its first problem in the list.
    let mut ranks: BTreeMap<&str, usize> = BTreeMap::new();
    for (rank, problem) in fleet.problems.iter().enumerate() {
        if let Some(host) = &problem.host {
            ranks.entry(host).or_insert(rank);
        }
    }
    let rank_of = |name: &String| ranks.get(name.as_str()).copied().unwrap_or(usize::MAX);
    fleet
        .hosts
        .sort_by_cached_key(|view| (rank_of(&view.host), view.storage.verdict, view.host.clone()));
    fleet
        .observers
        .sort_by_cached_key(|view| (rank_of(&view.observer), view.observer.clone()));
}
