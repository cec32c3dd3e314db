//! Derives the list of current problems from a fleet view.
//!
//! `compute-ha status`, the doctor, the dashboard and the collector's metrics all use this list.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{Liveness, UnknownReason, UtcTime, meters};

use super::codes::{CodedProblem, ProblemCode};
use super::collectors::is_long_overdue;
use super::details::{FleetStatus, HostDetails, append_affected};
use super::i18n::{Language, code_name, tr};
use super::problem::{Problem, ProblemKind};
use super::problem_groups::sentence;
use super::rows::tally;
use super::view::{
    CollectorView, FailureView, GatewayView, HostView, ObserverView, OutsideView, PathView,
    StorageState, Trouble,
};

/// A collector is reported as gone once its last heartbeat is older than this many seconds. A normal restart is faster
/// than that.
const COLLECTOR_GONE_SECONDS: f64 = 15.0;

/// Collects problems. Each added problem is attributed to the host that is currently set in this struct.
struct Problems<'a> {
    language: Language,
    now: UtcTime,
    /// The current host or observer, or `None` for a shared component.
    host: Option<&'a str>,
    cluster: Option<&'a str>,
    /// The current host's details.
    details: &'a HostDetails,
    /// Whether no host has a known storage state.
    is_whole_fleet_unknown: bool,
    /// Seconds for which each duplicate instance has been active on two hosts, by UUID.
    duplicate_seconds: BTreeMap<&'a str, f64>,
    /// Whether a collector problem explains the hosts' unknown states.
    is_collector_blamed: bool,
    all: Vec<CodedProblem>,
}

/// Returns all current problems, the most urgent first and, within a kind, the newest first.
pub fn problems(language: Language, fleet: &FleetStatus) -> Vec<CodedProblem> {
    let none = HostDetails::default();
    let mut problems = Problems {
        language,
        now: fleet.now,
        host: None,
        cluster: None,
        details: &none,
        is_whole_fleet_unknown: fleet
            .hosts
            .iter()
            .all(|host| host.storage.verdict == StorageState::Unknown),
        duplicate_seconds: duplicate_seconds(&fleet.hosts),
        is_collector_blamed: fleet.collectors.iter().any(|one| one.trouble.is_some()),
        all: Vec::new(),
    };
    for collector in &fleet.collectors {
        problems.add_collector_problems(collector, fleet);
    }
    let dead = problems.dead_gateways(&fleet.hosts);
    for host in &fleet.hosts {
        problems.host = Some(&host.host);
        problems.cluster = host.cluster.as_deref();
        problems.details = fleet.host_details.get(&host.host).unwrap_or(&none);
        problems.ambiguous_names();
        problems.add_host_problems(host, &dead);
    }
    problems.cluster = None;
    for observer in &fleet.observers {
        problems.host = Some(&observer.observer);
        problems.details = fleet.host_details.get(&observer.observer).unwrap_or(&none);
        problems.add_observer_problems(observer);
    }
    let mut problems = problems.all;
    for coded in &mut problems {
        coded.problem.words = sentence(language, coded, fleet.now);
        let problem = &mut coded.problem;
        if problem.kind == ProblemKind::StorageLost {
            let (words, hosts) = (&mut problem.words, problem.host.as_slice());
            append_affected(language, words, hosts, &fleet.host_details);
        }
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

impl Problems<'_> {
    /// Adds a problem that has lasted `held_seconds`, with its kind's default urgency. An empty subject or evidence is
    /// omitted.
    fn add(
        &mut self,
        code: ProblemCode,
        subject: &str,
        held_seconds: impl Into<Option<f64>>,
        evidence: impl Into<String>,
    ) {
        let since = held_seconds.into().map(|seconds| self.now.before(seconds));
        self.push(
            code,
            code.kind().is_urgent(),
            subject,
            since,
            [Some(evidence.into())],
        );
    }

    /// Adds a problem. If the host is in maintenance, the problem is not marked urgent unless it risks disk corruption.
    fn push(
        &mut self,
        code: ProblemCode,
        urgent: bool,
        subject: &str,
        since: Option<UtcTime>,
        evidence: impl IntoIterator<Item = Option<String>>,
    ) {
        let is_muted = self.details.maintenance.is_some() && code != ProblemCode::InstanceTwice;
        let muted = is_muted.then(|| self.language.text("evidence-maintenance"));
        let evidence = evidence.into_iter().chain([muted]).flatten();
        let evidence: Vec<String> = evidence.filter(|text| !text.is_empty()).collect();
        let problem = Problem {
            kind: code.kind(),
            urgent: urgent && !is_muted,
            host: self.host.map(str::to_owned),
            cluster: self.cluster.map(str::to_owned),
            subject: Some(subject.to_owned()).filter(|text| !text.is_empty()),
            since,
            // Derived from the other fields later.
            words: String::new(),
            evidence: (!evidence.is_empty())
                .then(|| evidence.join(&self.language.text("list-clauses"))),
        };
        self.all.push(CodedProblem { code, problem });
    }

    fn add_collector_problems(&mut self, collector: &CollectorView, fleet: &FleetStatus) {
        let (name, age) = (&collector.collector, collector.age_seconds);
        let is_gone = |collector: &CollectorView| collector.age_seconds > COLLECTOR_GONE_SECONDS;
        let has_no_hosts = fleet.hosts.is_empty();
        let (code, held) = match collector.trouble {
            Some(UnknownReason::CollectorSilent) => (ProblemCode::CollectorSilent, Some(age)),
            Some(_) => (ProblemCode::CollectorDeaf, collector.heard_seconds),
            None if fleet.collectors.iter().all(is_gone) => {
                (ProblemCode::CollectorSilent, Some(age))
            }
            None if is_gone(collector) => (ProblemCode::CollectorGone, Some(age)),
            None if has_no_hosts && !collector.refused.is_empty() => {
                (ProblemCode::CollectorDeaf, None)
            }
            None => return,
        };
        let count = collector.unknown_hosts;
        let unknown =
            (count > 0).then(|| tr!(self.language, "evidence-unknown-hosts", count = count));
        let is_refusing =
            has_no_hosts || fleet.host_details.values().any(|it| it.unusable.is_some());
        let refused =
            (code == ProblemCode::CollectorDeaf && is_refusing && !collector.refused.is_empty())
                .then(|| {
                    tr!(
                        self.language,
                        "evidence-refusing",
                        refusals = collector.refusals()
                    )
                });
        let since = held.map(|seconds| self.now.before(seconds));
        let code = if refused.is_some() {
            ProblemCode::CollectorRejecting
        } else {
            code
        };
        self.push(
            code,
            code.kind().is_urgent(),
            name,
            since,
            [unknown, refused],
        );
    }

    /// Adds a problem for each name that could refer to either this host or another host.
    fn ambiguous_names(&mut self) {
        for name in &self.details.ambiguous_names {
            self.push(ProblemCode::NameAmbiguous, false, name, None, []);
        }
    }

    /// Adds a problem for each gateway that is probed by several hosts and reachable from none of them. Returns those
    /// gateways' addresses.
    fn dead_gateways<'v>(&mut self, hosts: &'v [HostView]) -> BTreeSet<&'v str> {
        let mut probed: BTreeMap<&str, Vec<&GatewayView>> = BTreeMap::new();
        let mut filtered = BTreeSet::new();
        for host in hosts {
            for gateway in host
                .gateways
                .iter()
                .filter(|gateway| gateway.has_current_status())
            {
                probed.entry(&gateway.address).or_default().push(gateway);
                filtered.extend(host.contradiction(gateway).map(|_| &*gateway.address));
            }
        }
        probed.retain(|address, _| !filtered.contains(address));
        probed.retain(|_, views| views.len() > 1 && views.iter().all(|gateway| !gateway.answers));
        for (address, views) in &probed {
            // The outage began when the last host lost the gateway.
            let held = views.iter().map(|gateway| gateway.held_seconds);
            let statuses = views
                .iter()
                .map(|gateway| gateway.status_words(self.language));
            let statuses: BTreeSet<String> = statuses.collect();
            let statuses = Vec::from_iter(statuses).join(&self.language.text("list-or"));
            let evidence = tr!(
                self.language,
                "evidence-dead-gateway",
                statuses = statuses,
                count = views.len()
            );
            let held = held.reduce(f64::min);
            self.add(
                ProblemCode::of_dead_gateway(address),
                address,
                held,
                evidence,
            );
        }
        probed.into_keys().collect()
    }

    fn add_host_problems(&mut self, host: &HostView, dead: &BTreeSet<&str>) {
        self.add_storage_problem(host);
        if host.is_silent() || self.details.is_missing() || self.details.unusable.is_some() {
            return;
        }
        if host.storage.verdict != StorageState::Lost {
            let lost = host.gateways.iter().filter(|gateway| gateway.is_lost());
            for gateway in lost.filter(|gateway| !dead.contains(gateway.address.as_str())) {
                let since = Some(self.now.before(gateway.held_seconds));
                let caveat = host
                    .contradiction(gateway)
                    .map(|one| tr!(self.language, "evidence-ping-vetoed", name = &one.address));
                let code = ProblemCode::of_lost_gateway(&gateway.address, caveat.is_some());
                let evidence = [Some(gateway.status_words(self.language)), caveat];
                self.push(code, false, &gateway.address, since, evidence);
            }
        }
        for failure in &self.details.mtu_failures {
            let mtu = failure
                .mtu
                .map_or_else(|| "?".to_owned(), |mtu| mtu.to_string());
            let evidence = tr!(self.language, "evidence-mtu", mtu = mtu);
            let (code, since) = (ProblemCode::LargePacketsLost, Some(failure.since));
            self.push(code, false, &failure.gateway, since, [Some(evidence)]);
        }
        if let Some(hypervisor) = host.dead_hypervisor() {
            let held = hypervisor.held_seconds;
            self.add(ProblemCode::HypervisorSilent, "", held, "");
        }
        self.add_instance_problems(host);
        self.lost_networks(&host.outside);
        let is_reported = host.storage.reason == Some(UnknownReason::ProbeFailed);
        self.failed_probes(host.reportable_failures().filter(|failure| {
            !is_reported || failure.pollster != meters::STORAGE_CONNECTIVITY.name
        }));
        self.quiet_publishers(&host.paths);
    }

    /// Adds the host's storage problem. If the storage state is unknown because the host is silent or has a name
    /// conflict, adds that problem instead.
    fn add_storage_problem(&mut self, host: &HostView) {
        let storage = &host.storage;
        let held = storage.verdict_seconds;
        let since = held.map(|seconds| self.now.before(seconds));
        match storage.reason {
            _ if host.conflict.is_some() => self.add(ProblemCode::IdentityConflict, "", held, ""),
            _ if self.details.is_missing() => self.silent(&host.outside, since),
            None if storage.verdict == StorageState::Lost => {
                let gateways = lost_gateways(self.language, &host.gateways);
                let paths = &self.details.storage_network_paths;
                let caveat = (!paths.is_empty()).then(|| {
                    tr!(
                        self.language,
                        "evidence-storage-path",
                        paths = paths.join(", ")
                    )
                });
                self.push(
                    ProblemCode::of_lost_storage(host),
                    true,
                    "",
                    since,
                    [host.failed_probes(self.language), Some(gateways), caveat],
                );
            }
            // It is not a problem if a host has never reported. It may have no agent, for example if it is a router
            // that is probed as a witness.
            None | Some(UnknownReason::NeverReported) => {}
            // Already reported as a collector problem.
            Some(reason) if reason.is_of_collector() && self.is_collector_blamed => {}
            Some(_) if self.details.unusable.is_some() => {
                let evidence = self.details.unusable_words(self.language);
                self.push(ProblemCode::ReadingsUnusable, true, "", since, [evidence]);
            }
            Some(_) if host.is_silent() => self.silent(&host.outside, since),
            Some(reason) => {
                // A host whose readings are all missing or unusable is treated as urgently as a silent host.
                let (code, is_urgent) = match reason {
                    UnknownReason::ClockOff | UnknownReason::ClockWentBack => {
                        (ProblemCode::ReadingsMistimed, self.is_whole_fleet_unknown)
                    }
                    _ => (
                        ProblemCode::StorageUnknown,
                        reason.is_of_collector() && is_long_overdue(host),
                    ),
                };
                let evidence = unknown_evidence(self.language, host, reason);
                self.push(code, is_urgent, "", since, [Some(evidence)]);
            }
        }
    }

    /// Adds a problem for a silent or dead host. `last_seen` is used as the start time if `ha_host` provides none.
    fn silent(&mut self, outside: &[OutsideView], last_seen: Option<UtcTime>) {
        let (details, language) = (self.details, self.language);
        let observers = |key, answers| {
            let matching = outside.iter().filter(|view| view.answers == Some(answers));
            let names: Vec<&str> = matching.map(|view| view.observer.as_str()).collect();
            (!names.is_empty()).then(|| tr!(language, key, observers = names.join(", ")))
        };
        let probes = observers("evidence-ping", true).or_else(|| {
            if details.ignores_pings {
                Some(language.text("evidence-ignored-pings"))
            } else {
                observers("evidence-no-ping", false)
            }
        });
        let code = match details.liveness {
            Liveness::Dead => ProblemCode::HostDead,
            _ => ProblemCode::HostSilent,
        };
        let evidence = [details.shutdown_words(language), probes];
        let since = details.since.or(last_seen);
        self.push(code, !details.excused, "", since, evidence);
    }

    fn add_instance_problems(&mut self, host: &HostView) {
        let instances = host.instances.iter().filter(|instances| !instances.stale);
        // `troubled` is sorted by fault.
        let by_fault =
            instances.flat_map(|all| all.troubled.chunk_by(|a, b| a.trouble == b.trouble));
        for instances in by_fault {
            let names = instances
                .iter()
                .map(|one| one.name.as_ref().unwrap_or(&one.uuid));
            let evidence = self
                .language
                .some_of(names.map(|name| (name.clone(), 1)), 1);
            let held = instances.iter().map(|instance| match instance.trouble {
                Some(Trouble::TwoHosts) => self.duplicate_seconds.get(&*instance.uuid),
                _ => Some(&instance.held_seconds),
            });
            let held = held.flatten().copied();
            let held = held.reduce(f64::max);
            let (code, subject) = match instances.first().and_then(|one| one.trouble) {
                Some(Trouble::TwoHosts) => (ProblemCode::InstanceTwice, String::new()),
                trouble => (
                    ProblemCode::InstanceTrouble,
                    trouble.map_or_else(String::new, |fault| {
                        self.language
                            .code("fault", &code_name(fault), fault.words())
                    }),
                ),
            };
            self.add(code, &subject, held, evidence);
        }
    }

    /// Adds a problem for each network on which the host fails external probes.
    fn lost_networks(&mut self, outside: &[OutsideView]) {
        let mut lost: BTreeMap<&str, (f64, Vec<&str>)> = BTreeMap::new();
        for view in outside {
            for network in view.networks.iter().filter(|network| network.is_lost()) {
                let (held, observers) = lost
                    .entry(&network.network)
                    .or_insert((f64::INFINITY, Vec::new()));
                *held = held.min(network.held_seconds);
                observers.push(&view.observer);
            }
        }
        for (network, (held, observers)) in lost {
            let evidence = tr!(
                self.language,
                "evidence-observers",
                observers = observers.join(", ")
            );
            let ignores = self.details.ignores_pings;
            let caveat = ignores.then(|| self.language.text("evidence-ignores-pings"));
            let (code, since) = (ProblemCode::NetworkLost, Some(self.now.before(held)));
            self.push(code, false, network, since, [Some(evidence), caveat]);
        }
    }

    fn failed_probes<'f>(&mut self, failures: impl Iterator<Item = &'f FailureView>) {
        for failure in failures {
            let (pollster, held) = (&failure.pollster, failure.held_seconds);
            self.add(
                ProblemCode::ProbeFailed,
                pollster,
                held,
                failure.words(self.language),
            );
        }
    }

    /// Adds a problem for each publisher that delivers no readings while another publisher does. If no publisher
    /// delivers, the host is already reported as silent.
    fn quiet_publishers(&mut self, paths: &[PathView]) {
        if paths.iter().any(|path| path.fresh) {
            for PathView {
                path, age_seconds, ..
            } in paths.iter().filter(|path| !path.fresh)
            {
                self.add(ProblemCode::PublisherQuiet, path, *age_seconds, "");
            }
        }
    }

    fn add_observer_problems(&mut self, observer: &ObserverView) {
        let age = observer.age_seconds;
        let beats = observer.heartbeat.as_ref().is_some_and(|beat| beat.fresh);
        // If the observer is also a host, these problems were already added for the host.
        if !observer.is_host {
            if observer.conflict.is_some() {
                return self.add(ProblemCode::IdentityConflict, "", None, "");
            }
            self.ambiguous_names();
            if self.details.is_missing() {
                return self.silent(&observer.outside, Some(self.now.before(age)));
            }
            if let Some(evidence) = self.details.unusable_words(self.language) {
                let subject = self.language.text("evidence-other-hosts");
                return self.add(ProblemCode::ObserverUnusable, &subject, age, evidence);
            }
            self.lost_networks(&observer.outside);
            self.quiet_publishers(&observer.paths);
        }
        self.failed_probes(observer.failures.iter());
        if observer.stale && beats {
            let evidence = self.language.text("evidence-stale");
            let subject = self.language.text("evidence-other-hosts");
            self.add(ProblemCode::ObserverStale, &subject, age, evidence);
        }
    }
}

/// Returns how long each duplicate instance has been active on two hosts, counted from when the second copy started.
fn duplicate_seconds(hosts: &[HostView]) -> BTreeMap<&str, f64> {
    let instances = hosts.iter().flat_map(|host| &host.instances);
    let troubled = instances.flat_map(|instances| &instances.troubled);
    let mut seconds = BTreeMap::new();
    for instance in troubled.filter(|it| it.trouble == Some(Trouble::TwoHosts)) {
        let held = seconds.entry(&*instance.uuid).or_insert(f64::INFINITY);
        *held = held.min(instance.held_seconds);
    }
    seconds
}

/// Describes how many pinged gateways are down and why. If their statuses differ, gives a count per status. Returns an
/// empty string if no gateway is known to be down.
fn lost_gateways(language: Language, gateways: &[GatewayView]) -> String {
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
fn unknown_evidence(language: Language, host: &HostView, reason: UnknownReason) -> String {
    language.text(match reason {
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
    })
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
            refused: BTreeMap::from_iter(
                (refused > 0).then(|| ("bad_signature".to_owned(), refused)),
            ),
        };
        let fleet = Fleet {
            now: UtcTime::from_unix_micros(0),
            states: Vec::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            observers: Vec::new(),
            collectors: collectors.iter().map(collector).collect(),
        };
        let problems = FleetStatus::new(&fleet, None).problems.into_iter();
        problems.map(|it| (it.code, it.urgent)).collect()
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
