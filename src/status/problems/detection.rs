//! Derives the list of current problems from a fleet view.
//!
//! `compute-ha status`, the doctor, the dashboard and the collector's metrics all use this list.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::Name;
use ha_model::{Liveness, UnknownReason, UtcTime, meters};

use super::codes::ProblemCode;
use super::groups::describe_problem;
use super::kinds::ProblemKind;
use super::problem::Problem;
use crate::fleet::collectors::is_long_overdue;
use crate::fleet::details::{HostDetails, append_affected};
use crate::fleet::rows::tally;
use crate::fleet::snapshot::FleetView;
use crate::fleet::view::{
    CollectorView, FailureView, GatewayView, HostView, InstanceView, ObserverView, OutsideView,
    PathView, StorageState, Trouble,
};
use crate::text::i18n::{Language, code_name, tr};

/// A collector is reported as gone once its last heartbeat is older than this many seconds. A normal restart is faster
/// than that.
const COLLECTOR_GONE_SECONDS: f64 = 15.0;

/// A problem that was detected, before it is attributed to a host and described.
struct Finding<'a> {
    code: ProblemCode,
    is_urgent: bool,
    /// Empty if the problem concerns the host as a whole.
    subject: &'a str,
    since: Option<UtcTime>,
    /// The clauses of the evidence.
    evidence: Vec<String>,
}

impl<'a> Finding<'a> {
    /// A problem with its kind's default urgency, and without a subject, a start or evidence.
    fn new(code: ProblemCode) -> Self {
        Finding {
            code,
            is_urgent: code.kind().is_urgent(),
            subject: "",
            since: None,
            evidence: Vec::new(),
        }
    }

    fn urgent_if(self, is_urgent: bool) -> Self {
        Finding { is_urgent, ..self }
    }

    fn urgent(self) -> Self {
        self.urgent_if(true)
    }

    fn not_urgent(self) -> Self {
        self.urgent_if(false)
    }

    fn subject(self, subject: &'a str) -> Self {
        Finding { subject, ..self }
    }

    fn since(mut self, since: impl Into<Option<UtcTime>>) -> Self {
        self.since = since.into();
        self
    }

    /// Appends a clause to the evidence, unless it is `None` or empty.
    fn evidence(mut self, clause: impl Into<Option<String>>) -> Self {
        let clause: Option<String> = clause.into();
        self.evidence
            .extend(clause.filter(|clause| !clause.is_empty()));
        self
    }
}

/// Collects problems. Each is attributed to the host of the last call to `select_host`, or to no host before the first.
struct ProblemListBuilder<'a> {
    language: Language,
    now: UtcTime,
    /// The current host or observer, or `None` for a shared component.
    host: Option<&'a str>,
    cluster: Option<&'a str>,
    /// The current host's details.
    details: &'a HostDetails,
    /// Whether the storage state of every host is unknown. In that case, a clock problem is urgent.
    is_whole_fleet_unknown: bool,
    /// Seconds for which each duplicate instance has been active on two hosts, by UUID.
    duplicate_seconds: BTreeMap<&'a str, f64>,
    /// Whether any collector is silent or receives no readings. Hosts whose state is unknown for that reason get no
    /// problem of their own, because the collector's problem covers them.
    has_collector_problem: bool,
    problems: Vec<Problem>,
}

/// Returns all current problems, the most urgent first and, within a kind, the newest first.
pub fn problems(language: Language, fleet: &FleetView) -> Vec<Problem> {
    let no_details = HostDetails::default();
    let mut builder = ProblemListBuilder {
        language,
        now: fleet.now,
        host: None,
        cluster: None,
        details: &no_details,
        is_whole_fleet_unknown: fleet
            .hosts
            .iter()
            .all(|host| host.storage.verdict == StorageState::Unknown),
        duplicate_seconds: duplicate_seconds(&fleet.hosts),
        has_collector_problem: fleet
            .collectors
            .iter()
            .any(|collector| collector.trouble.is_some()),
        problems: Vec::new(),
    };
    for collector in &fleet.collectors {
        builder.add_collector_problems(collector, fleet);
    }
    let dead_gateways = find_dead_gateways(&fleet.hosts);
    for (address, views) in &dead_gateways {
        builder.add_dead_gateway(address, views);
    }
    for host in &fleet.hosts {
        let details = fleet.host_details.get(&host.host).unwrap_or(&no_details);
        builder.select_host(&host.host, host.cluster.as_deref(), details);
        builder.add_ambiguous_names();
        builder.add_host_problems(host, &dead_gateways);
    }
    for observer in &fleet.observers {
        let name = &observer.observer;
        let details = fleet.host_details.get(name).unwrap_or(&no_details);
        builder.select_host(name, None, details);
        builder.add_observer_problems(observer);
    }

    let mut problems = builder.problems;
    for problem in &mut problems {
        problem.words = describe_with_instances(language, problem, fleet);
    }
    problems.sort_by(|a, b| {
        let newest = b.since.cmp(&a.since);
        a.kind
            .cmp(&b.kind)
            .then(newest)
            .then_with(|| (&a.host, &a.subject).cmp(&(&b.host, &b.subject)))
    });
    problems
}

/// Describes a problem in a sentence. That of a storage loss also names the affected instances.
fn describe_with_instances(language: Language, problem: &Problem, fleet: &FleetView) -> String {
    let mut words = describe_problem(language, problem, fleet.now);
    if problem.kind == ProblemKind::StorageLost {
        append_affected(
            language,
            &mut words,
            problem.host.as_slice(),
            &fleet.host_details,
        );
    }
    words
}

impl<'a> ProblemListBuilder<'a> {
    /// Sets the host to which the next problems are attributed.
    fn select_host(&mut self, host: &'a str, cluster: Option<&'a str>, details: &'a HostDetails) {
        self.host = Some(host);
        self.cluster = cluster;
        self.details = details;
    }

    /// Adds a problem of the current host. If the host is in maintenance, the problem is not marked urgent unless it
    /// risks disk corruption.
    fn add(&mut self, finding: Finding<'_>) {
        let Finding {
            code,
            is_urgent,
            subject,
            since,
            evidence: mut clauses,
        } = finding;
        let is_excused_by_maintenance =
            self.details.maintenance.is_some() && code != ProblemCode::InstanceTwice;
        if is_excused_by_maintenance {
            clauses.push(self.language.text("evidence-maintenance"));
        }
        let evidence = if clauses.is_empty() {
            None
        } else {
            Some(clauses.join(&self.language.text("list-clauses")))
        };
        self.problems.push(Problem {
            code,
            kind: code.kind(),
            urgent: is_urgent && !is_excused_by_maintenance,
            host: self.host.map(str::to_owned),
            cluster: self.cluster.map(str::to_owned),
            subject: (!subject.is_empty()).then(|| subject.to_owned()),
            since,
            // The function `problems` fills in this sentence once all problems have been collected.
            words: String::new(),
            evidence,
        });
    }

    /// The start of a condition that has lasted this many seconds, if that number is known.
    fn ago(&self, seconds: impl Into<Option<f64>>) -> Option<UtcTime> {
        seconds.into().map(|seconds| self.now.before(seconds))
    }

    fn add_collector_problems(&mut self, collector: &CollectorView, fleet: &FleetView) {
        let Some((mut code, held_seconds)) = collector_problem(collector, fleet) else {
            return;
        };
        let language = self.language;
        let unknown_hosts = (collector.unknown_hosts > 0).then(|| {
            tr!(
                language,
                "evidence-unknown-hosts",
                count = collector.unknown_hosts
            )
        });
        let mut rejections = None;
        if code == ProblemCode::CollectorDeaf && is_rejecting(collector, fleet) {
            code = ProblemCode::CollectorRejecting;
            rejections = Some(tr!(
                language,
                "evidence-refusing",
                refusals = collector.refusals()
            ));
        }
        self.add(
            Finding::new(code)
                .subject(&collector.collector)
                .since(self.ago(held_seconds))
                .evidence(unknown_hosts)
                .evidence(rejections),
        );
    }

    /// Adds a problem for each name that could refer to either this host or another host.
    fn add_ambiguous_names(&mut self) {
        for name in &self.details.ambiguous_names {
            self.add(
                Finding::new(ProblemCode::NameAmbiguous)
                    .not_urgent()
                    .subject(name),
            );
        }
    }

    /// Adds the problem of a gateway that no host reaches. `views` has an entry for each host that probes it.
    fn add_dead_gateway(&mut self, address: &str, views: &[&GatewayView]) {
        let statuses: BTreeSet<String> = views
            .iter()
            .map(|gateway| gateway.status_words(self.language))
            .collect();
        let statuses: Vec<String> = statuses.into_iter().collect();
        let evidence = tr!(
            self.language,
            "evidence-dead-gateway",
            statuses = statuses.join(&self.language.text("list-or")),
            count = views.len()
        );
        // The outage began when the last host lost the gateway.
        let outage_seconds = views
            .iter()
            .map(|gateway| gateway.held_seconds)
            .reduce(f64::min);
        self.add(
            Finding::new(ProblemCode::of_dead_gateway(address))
                .subject(address)
                .since(self.ago(outage_seconds))
                .evidence(evidence),
        );
    }

    /// Adds all problems of one host. `dead_gateways` are already reported for the whole fleet, and are not repeated.
    fn add_host_problems(&mut self, host: &HostView, dead_gateways: &GatewaysByAddress<'_>) {
        self.add_storage_problem(host);
        // Without usable readings, nothing else is known about the host.
        if host.is_silent() || self.details.is_silent_or_dead() || self.details.unusable.is_some() {
            return;
        }
        // A storage loss already lists the lost gateways as its evidence.
        if host.storage.verdict != StorageState::Lost {
            self.add_lost_gateways(host, dead_gateways);
        }
        self.add_mtu_failures();
        if let Some(hypervisor) = host.unresponsive_hypervisor() {
            let since = self.ago(hypervisor.held_seconds);
            self.add(Finding::new(ProblemCode::HypervisorSilent).since(since));
        }
        self.add_instance_problems(host);
        self.add_lost_networks(&host.outside);
        // If a failure of the storage pollster is why the state is unknown, the storage problem already reports it.
        let is_storage_failure_reported = host.storage.reason == Some(UnknownReason::ProbeFailed);
        let is_reported = |failure: &FailureView| {
            is_storage_failure_reported && failure.pollster == meters::STORAGE_CONNECTIVITY.name
        };
        self.add_failed_pollsters(
            host.reportable_failures()
                .filter(|failure| !is_reported(failure)),
        );
        self.add_stale_publishers(&host.paths);
    }

    /// Adds a problem for each gateway that answers small pings, but not full-size ones.
    fn add_mtu_failures(&mut self) {
        for failure in &self.details.mtu_failures {
            let mtu = failure
                .mtu
                .map_or_else(|| "?".to_owned(), |mtu| mtu.to_string());
            let evidence = tr!(self.language, "evidence-mtu", mtu = mtu);
            self.add(
                Finding::new(ProblemCode::LargePacketsLost)
                    .subject(&failure.gateway)
                    .since(failure.since)
                    .evidence(evidence),
            );
        }
    }

    /// Adds a problem for each gateway that the host has lost, unless it is already reported as dead for all hosts.
    fn add_lost_gateways(&mut self, host: &HostView, dead_gateways: &GatewaysByAddress<'_>) {
        for gateway in &host.gateways {
            if !gateway.is_lost() || dead_gateways.contains_key(gateway.address.as_str()) {
                continue;
            }
            let since = self.ago(gateway.held_seconds);
            let caveat = host
                .find_contradicting_probe(gateway)
                .map(|probe| tr!(self.language, "evidence-ping-vetoed", name = &probe.address));
            let code = ProblemCode::of_lost_gateway(&gateway.address, caveat.is_some());
            self.add(
                Finding::new(code)
                    .subject(&gateway.address)
                    .since(since)
                    .evidence(gateway.status_words(self.language))
                    .evidence(caveat),
            );
        }
    }

    /// Adds the host's storage problem. If the storage state is unknown because the host is silent or has a name
    /// conflict, adds that problem instead.
    fn add_storage_problem(&mut self, host: &HostView) {
        let since = self.ago(host.storage.verdict_seconds);
        if host.conflict.is_some() {
            self.add(Finding::new(ProblemCode::IdentityConflict).since(since));
        } else if self.details.is_silent_or_dead() {
            self.add_silent_host(&host.outside, since);
        } else if let Some(reason) = host.storage.reason {
            self.add_unknown_storage(host, reason, since);
        } else if host.storage.verdict == StorageState::Lost {
            self.add_lost_storage(host, since);
        }
    }

    fn add_lost_storage(&mut self, host: &HostView, since: Option<UtcTime>) {
        let paths = &self.details.storage_network_paths;
        let caveat = if paths.is_empty() {
            None
        } else {
            Some(tr!(
                self.language,
                "evidence-storage-path",
                paths = paths.join(", ")
            ))
        };
        self.add(
            Finding::new(ProblemCode::of_lost_storage(host))
                .since(since)
                .evidence(host.describe_failed_probes(self.language))
                .evidence(describe_lost_gateways(self.language, &host.gateways))
                .evidence(caveat),
        );
    }

    /// Adds the problem of a host whose storage state is unknown for this reason, unless that is expected or already
    /// reported.
    fn add_unknown_storage(
        &mut self,
        host: &HostView,
        reason: UnknownReason,
        since: Option<UtcTime>,
    ) {
        // It is not a problem if a host has never reported. It may have no agent, for example if it is a router that is
        // probed as a witness.
        if reason == UnknownReason::NeverReported {
            return;
        }
        // This is already reported as a collector problem.
        if reason.is_of_collector() && self.has_collector_problem {
            return;
        }

        if let Some(evidence) = self.details.unusable_words(self.language) {
            self.add(
                Finding::new(ProblemCode::ReadingsUnusable)
                    .urgent()
                    .since(since)
                    .evidence(evidence),
            );
            return;
        }
        if host.is_silent() {
            self.add_silent_host(&host.outside, since);
            return;
        }

        let is_clock_problem = matches!(
            reason,
            UnknownReason::ClockOff | UnknownReason::ClockWentBack
        );
        let finding = if is_clock_problem {
            Finding::new(ProblemCode::ReadingsMistimed).urgent_if(self.is_whole_fleet_unknown)
        } else {
            // An unknown state is normally not urgent. It is if a working collector would by now have reported the host
            // as silent.
            let may_hide_silent_host = reason.is_of_collector() && is_long_overdue(host);
            Finding::new(ProblemCode::StorageUnknown).urgent_if(may_hide_silent_host)
        };
        let evidence = describe_unknown_reason(self.language, host, reason);
        self.add(finding.since(since).evidence(evidence));
    }

    /// Adds a problem for a silent or dead host, with the results of the external probes as evidence. The start time
    /// comes from the SQL view `ha_host`. If that view provides none, `last_seen` is used.
    fn add_silent_host(&mut self, outside: &[OutsideView], last_seen: Option<UtcTime>) {
        let details = self.details;
        let language = self.language;
        let probes = describe_pings(language, outside, details);
        let code = match details.liveness {
            Liveness::Dead => ProblemCode::HostDead,
            _ => ProblemCode::HostSilent,
        };
        let since = details.since.or(last_seen);
        // A silence is excused if maintenance or an announced shutdown explains it.
        let is_urgent = !details.excused;
        self.add(
            Finding::new(code)
                .urgent_if(is_urgent)
                .since(since)
                .evidence(details.shutdown_words(language))
                .evidence(probes),
        );
    }

    /// Adds one problem for each kind of fault among the host's instances. Stale instance data is ignored.
    fn add_instance_problems(&mut self, host: &HostView) {
        let Some(instances) = &host.instances else {
            return;
        };
        if instances.stale {
            return;
        }
        // `troubled` is sorted by fault.
        for same_fault in instances.troubled.chunk_by(|a, b| a.trouble == b.trouble) {
            let names = same_fault
                .iter()
                .map(|instance| Name(instance.name.as_ref().unwrap_or(&instance.uuid)).to_string());
            // Name one instance and count the others.
            let evidence = self.language.short_list(names, 1);
            let longest_seconds = same_fault
                .iter()
                .filter_map(|instance| self.fault_seconds(instance))
                .reduce(f64::max);
            let (code, subject) = match same_fault.first().and_then(|instance| instance.trouble) {
                Some(Trouble::TwoHosts) => (ProblemCode::InstanceTwice, String::new()),
                Some(fault) => {
                    let fault_text = self
                        .language
                        .code("fault", &code_name(fault), fault.words());
                    (ProblemCode::InstanceTrouble, fault_text)
                }
                None => (ProblemCode::InstanceTrouble, String::new()),
            };
            self.add(
                Finding::new(code)
                    .subject(&subject)
                    .since(self.ago(longest_seconds))
                    .evidence(evidence),
            );
        }
    }

    /// Returns how long an instance has had its fault.
    fn fault_seconds(&self, instance: &InstanceView) -> Option<f64> {
        match instance.trouble {
            Some(Trouble::TwoHosts) => self.duplicate_seconds.get(instance.uuid.as_str()).copied(),
            _ => Some(instance.held_seconds),
        }
    }

    /// Adds a problem for each network on which the host fails external probes.
    fn add_lost_networks(&mut self, outside: &[OutsideView]) {
        // For each lost network, the observers whose probes fail, each with the seconds for which they have.
        let mut failures_by_network: BTreeMap<&str, Vec<(&str, f64)>> = BTreeMap::new();
        for view in outside {
            for network in view.networks.iter().filter(|network| network.is_lost()) {
                let failures = failures_by_network.entry(&network.network).or_default();
                failures.push((view.observer.as_str(), network.held_seconds));
            }
        }
        for (network, failures) in failures_by_network {
            let observers: Vec<&str> = failures.iter().map(|(observer, _)| *observer).collect();
            let shortest_seconds = failures
                .iter()
                .map(|(_, seconds)| *seconds)
                .reduce(f64::min);
            let evidence = tr!(
                self.language,
                "evidence-observers",
                observers = observers.join(", ")
            );
            let caveat = self
                .details
                .ignores_pings
                .then(|| self.language.text("evidence-ignores-pings"));
            let since = self.ago(shortest_seconds);
            self.add(
                Finding::new(ProblemCode::NetworkLost)
                    .subject(network)
                    .since(since)
                    .evidence(evidence)
                    .evidence(caveat),
            );
        }
    }

    fn add_failed_pollsters<'f>(&mut self, failures: impl Iterator<Item = &'f FailureView>) {
        for failure in failures {
            self.add(
                Finding::new(ProblemCode::ProbeFailed)
                    .subject(&failure.pollster)
                    .since(self.ago(failure.held_seconds))
                    .evidence(failure.words(self.language)),
            );
        }
    }

    /// Adds a problem for each publisher that delivers no readings while another publisher does. If no publisher
    /// delivers, the host is already reported as silent.
    fn add_stale_publishers(&mut self, paths: &[PathView]) {
        if !paths.iter().any(|path| path.fresh) {
            return;
        }
        for path in paths.iter().filter(|path| !path.fresh) {
            self.add(
                Finding::new(ProblemCode::PublisherQuiet)
                    .subject(&path.path)
                    .since(self.ago(path.age_seconds)),
            );
        }
    }

    /// Adds the problems of a node that probes other hosts.
    fn add_observer_problems(&mut self, observer: &ObserverView) {
        let age = observer.age_seconds;
        let is_running = observer.heartbeat.as_ref().is_some_and(|beat| beat.fresh);
        // If the observer is also a host, these problems were already added for the host.
        if !observer.is_host {
            if observer.conflict.is_some() {
                self.add(Finding::new(ProblemCode::IdentityConflict));
                return;
            }
            self.add_ambiguous_names();
            if self.details.is_silent_or_dead() {
                self.add_silent_host(&observer.outside, self.ago(age));
                return;
            }
            if let Some(evidence) = self.details.unusable_words(self.language) {
                let subject = self.language.text("evidence-other-hosts");
                self.add(
                    Finding::new(ProblemCode::ObserverUnusable)
                        .subject(&subject)
                        .since(self.ago(age))
                        .evidence(evidence),
                );
                return;
            }
            self.add_lost_networks(&observer.outside);
            self.add_stale_publishers(&observer.paths);
        }
        self.add_failed_pollsters(observer.failures.iter());
        // The observer still sends heartbeats, but its probe results have stopped arriving.
        if observer.stale && is_running {
            let evidence = self.language.text("evidence-stale");
            let subject = self.language.text("evidence-other-hosts");
            self.add(
                Finding::new(ProblemCode::ObserverStale)
                    .subject(&subject)
                    .since(self.ago(age))
                    .evidence(evidence),
            );
        }
    }
}

/// For each gateway's address, its view from each host that probes it.
type GatewaysByAddress<'v> = BTreeMap<&'v str, Vec<&'v GatewayView>>;

/// Returns the gateways that are probed by several hosts and reachable from none of them.
fn find_dead_gateways(hosts: &[HostView]) -> GatewaysByAddress<'_> {
    let mut gateways: GatewaysByAddress<'_> = BTreeMap::new();
    // If a host's pings fail while its service or path probe responds, the gateway may merely filter ICMP.
    let mut may_filter_icmp = BTreeSet::new();
    for host in hosts {
        for gateway in &host.gateways {
            if !gateway.has_current_status() {
                continue;
            }
            gateways.entry(&gateway.address).or_default().push(gateway);
            if host.find_contradicting_probe(gateway).is_some() {
                may_filter_icmp.insert(gateway.address.as_str());
            }
        }
    }
    gateways.retain(|address, _| !may_filter_icmp.contains(address));
    gateways.retain(|_, views| views.len() > 1 && views.iter().all(|gateway| !gateway.answers));
    gateways
}

/// Returns a collector's problem, if it has one, and for how many seconds it has lasted, if that is known.
fn collector_problem(
    collector: &CollectorView,
    fleet: &FleetView,
) -> Option<(ProblemCode, Option<f64>)> {
    let heartbeat_age = Some(collector.age_seconds);
    match collector.trouble {
        Some(UnknownReason::CollectorSilent) => {
            return Some((ProblemCode::CollectorSilent, heartbeat_age));
        }
        Some(_) => return Some((ProblemCode::CollectorDeaf, collector.heard_seconds)),
        None => {}
    }

    // The hosts' readings show no problem with this collector, so only its own heartbeat is left to judge it by. If the
    // heartbeats of all collectors are missing, that is the urgent `CollectorSilent`. If another collector is still
    // running, it is only `CollectorGone`.
    let is_gone = |collector: &CollectorView| collector.age_seconds > COLLECTOR_GONE_SECONDS;
    if fleet.collectors.iter().all(is_gone) {
        Some((ProblemCode::CollectorSilent, heartbeat_age))
    } else if is_gone(collector) {
        Some((ProblemCode::CollectorGone, heartbeat_age))
    } else if fleet.hosts.is_empty() && !collector.refused.is_empty() {
        // Messages arrive, but no host is known, so none of them has been accepted.
        Some((ProblemCode::CollectorDeaf, None))
    } else {
        None
    }
}

/// Whether a collector that gets no readings is in fact rejecting them, for example because the secrets differ. Its
/// rejection counts add up since its start, so they may be old. They are taken as the cause only if no host is known at
/// all, or if some host's messages are unusable right now.
fn is_rejecting(collector: &CollectorView, fleet: &FleetView) -> bool {
    let is_any_host_unusable = fleet
        .host_details
        .values()
        .any(|details| details.unusable.is_some());
    let is_recent = fleet.hosts.is_empty() || is_any_host_unusable;
    is_recent && !collector.refused.is_empty()
}

/// Returns how long each duplicate instance has been active on two hosts, counted from when the second copy started.
fn duplicate_seconds(hosts: &[HostView]) -> BTreeMap<&str, f64> {
    let faulty_instances = hosts
        .iter()
        .filter_map(|host| host.instances.as_ref())
        .flat_map(|instances| &instances.troubled);
    let mut seconds_by_uuid = BTreeMap::new();
    for copy in faulty_instances.filter(|instance| instance.trouble == Some(Trouble::TwoHosts)) {
        let shortest = seconds_by_uuid
            .entry(copy.uuid.as_str())
            .or_insert(copy.held_seconds);
        *shortest = f64::min(*shortest, copy.held_seconds);
    }
    seconds_by_uuid
}

/// Describes whether a silent host still answers the observers' pings.
fn describe_pings(
    language: Language,
    outside: &[OutsideView],
    details: &HostDetails,
) -> Option<String> {
    // Lists the observers whose pings the host answers (`true`) or does not answer (`false`). An observer without a
    // valid result is in neither list.
    let observers_where = |answers| -> Vec<&str> {
        outside
            .iter()
            .filter(|view| view.answers == Some(answers))
            .map(|view| view.observer.as_str())
            .collect()
    };
    let answered = observers_where(true);
    let unanswered = observers_where(false);
    if !answered.is_empty() {
        Some(tr!(
            language,
            "evidence-ping",
            observers = answered.join(", ")
        ))
    } else if details.ignores_pings {
        // This host did not answer pings even while it was healthy and reporting, so unanswered pings do not show
        // that it is down.
        Some(language.text("evidence-ignored-pings"))
    } else if !unanswered.is_empty() {
        Some(tr!(
            language,
            "evidence-no-ping",
            observers = unanswered.join(", ")
        ))
    } else {
        None
    }
}

/// Describes how many pinged gateways are down and why. If their statuses differ, gives a count per status. Returns an
/// empty string if no gateway is known to be down.
fn describe_lost_gateways(language: Language, gateways: &[GatewayView]) -> String {
    let pinged = gateways.iter().filter(|gateway| gateway.is_ping());
    let total = pinged
        .clone()
        .filter(|gateway| gateway.has_current_status())
        .count();
    let lost = pinged.filter(|gateway| gateway.is_lost());
    let statuses = tally(lost.map(|gateway| gateway.status_words(language)));
    let count: usize = statuses.values().sum();
    if count == 0 {
        return String::new();
    }
    let statuses = statuses.into_iter().map(|(status, share)| {
        if share == count {
            status
        } else {
            format!("{share} {status}")
        }
    });
    tr!(
        language,
        "evidence-lost-gateways",
        count = count,
        total = total,
        statuses = language.list(statuses)
    )
}

/// Describes why the storage state is unknown. The text contains no host-specific numbers, so that hosts with the same
/// reason can be grouped.
fn describe_unknown_reason(language: Language, host: &HostView, reason: UnknownReason) -> String {
    let key = match reason {
        UnknownReason::ProbeFailed => match host.storage_failure() {
            Some(failure) => return failure.words(language),
            None => "evidence-probe-failed",
        },
        UnknownReason::NoReading => "unknown-no-reading",
        UnknownReason::EarlierLife => "unknown-earlier-epoch",
        UnknownReason::ClockOff => "unknown-clock-off",
        UnknownReason::ClockWentBack => "evidence-clock-went-back",
        UnknownReason::StrangeValue => "evidence-strange-value",
        _ => "evidence-stale",
    };
    language.text(key)
}

#[cfg(test)]
mod tests {
    use ha_model::{CollectorRow, Fleet};

    use super::*;

    /// Returns the problems of a fleet without hosts, given each collector's heartbeat age and number of rejected
    /// messages.
    fn of_collectors(collectors: &[(f64, u64)]) -> Vec<(ProblemCode, bool)> {
        let collector = |&(age_seconds, refused): &(f64, u64)| CollectorRow {
            collector: age_seconds.to_string(),
            age_seconds,
            hosts: 0,
            lag_seconds: 0.1,
            refused: if refused > 0 {
                BTreeMap::from([("bad_signature".to_owned(), refused)])
            } else {
                BTreeMap::new()
            },
        };
        let fleet = Fleet {
            counted: Default::default(),
            now: UtcTime::from_unix_micros(0),
            states: Vec::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            reporters: Vec::new(),
            collectors: collectors.iter().map(collector).collect(),
        };
        let problems = FleetView::new(&fleet, ha_model::LivenessRows::new())
            .problems
            .into_iter();
        problems
            .map(|problem| (problem.code, problem.urgent))
            .collect()
    }

    #[test]
    fn losing_a_redundant_collector_is_reported_but_not_urgent() {
        assert_eq!(of_collectors(&[(0.5, 0), (4.0, 0)]), []);
        let gone = (ProblemCode::CollectorGone, false);
        assert_eq!(of_collectors(&[(0.5, 0), (60.0, 0)]), [gone]);
    }

    #[test]
    fn last_collector_going_silent_or_rejecting_all_messages_is_urgent() {
        let silent = (ProblemCode::CollectorSilent, true);
        assert_eq!(of_collectors(&[(60.0, 0)]), [silent]);
        let deaf = (ProblemCode::CollectorRejecting, true);
        assert_eq!(of_collectors(&[(0.5, 3)]), [deaf]);
    }
}
