//! Derives the list of current problems from a fleet view.
//!
//! `compute-ha status`, the doctor, the dashboard and the collector's metrics all use this list.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::i18n::{Language, code_name, tr};
use super::incidents::{sentence, tally};
use super::problem::{Problem, ProblemKind};
use super::view::{
    CollectorView, FailureView, FleetView, GatewayView, HostView, HypervisorView, ObserverView,
    OutsideView, PathView, Trouble, Verdict,
};
use crate::model::{FailReason, UnknownReason, UtcTime, closed_list, meters};

/// How old the newest sign of life of a collector may be, in seconds, before it is said to be gone: a restart takes less.
const COLLECTOR_GONE_SECONDS: f64 = 15.0;

/// What is wrong, and whom the next problem is about.
struct Problems<'a> {
    language: Language,
    now: UtcTime,
    /// The host, or who looks at hosts; None for what several have in common.
    host: Option<&'a str>,
    cluster: Option<&'a str>,
    /// Whether a collector is to blame for what is unknown.
    is_collector_blamed: bool,
    all: Vec<Problem>,
}

/// Everything that is wrong, the most urgent first, and of each kind the newest.
pub(crate) fn problems(language: Language, fleet: &FleetView) -> Vec<Problem> {
    let mut problems = Problems {
        language,
        now: fleet.now,
        host: None,
        cluster: None,
        is_collector_blamed: fleet.collectors.iter().any(|one| one.trouble.is_some()),
        all: Vec::new(),
    };
    for collector in &fleet.collectors {
        problems.of_collector(collector);
    }
    let dead = problems.dead_gateways(&fleet.hosts);
    for host in &fleet.hosts {
        problems.host = Some(&host.host);
        problems.cluster = host.cluster.as_deref();
        problems.of_host(host, &dead);
    }
    problems.cluster = None;
    for observer in &fleet.observers {
        problems.host = Some(&observer.observer);
        problems.of_observer(observer);
    }
    let mut problems = problems.all;
    for problem in &mut problems {
        problem.words = sentence(language, problem, fleet.now);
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
    /// Adds one that has lasted so long. An empty subject or evidence is none.
    fn add(
        &mut self,
        kind: ProblemKind,
        subject: &str,
        held_seconds: impl Into<Option<f64>>,
        evidence: impl Into<String>,
    ) {
        let held_seconds = held_seconds.into();
        self.all.push(Problem {
            kind,
            urgent: kind.is_urgent(),
            host: self.host.map(str::to_owned),
            cluster: self.cluster.map(str::to_owned),
            subject: Some(subject.to_owned()).filter(|text| !text.is_empty()),
            since: held_seconds.map(|seconds| self.now.before(seconds)),
            // Made of all the rest.
            words: String::new(),
            evidence: Some(evidence.into()).filter(|text| !text.is_empty()),
        });
    }

    fn of_collector(&mut self, collector: &CollectorView) {
        let (name, age) = (&collector.collector, collector.age_seconds);
        let unknown = tr!(
            self.language,
            "evidence-unknown-hosts",
            count = collector.unknown_hosts
        );
        let (kind, held, evidence) = match collector.trouble {
            Some(UnknownReason::CollectorSilent) => {
                (ProblemKind::CollectorSilent, Some(age), unknown)
            }
            Some(_) => (ProblemKind::CollectorDeaf, collector.heard_seconds, unknown),
            None if age > COLLECTOR_GONE_SECONDS => {
                (ProblemKind::CollectorGone, Some(age), String::new())
            }
            None => return,
        };
        self.add(kind, name, held, evidence);
    }

    /// Adds the gateways that several hosts ask and that answer none of them, and returns their addresses.
    fn dead_gateways<'v>(&mut self, hosts: &'v [HostView]) -> BTreeSet<&'v str> {
        let mut asked: BTreeMap<&str, Vec<&GatewayView>> = BTreeMap::new();
        for gateway in hosts.iter().flat_map(|host| &host.gateways) {
            if gateway.is_judged() {
                asked.entry(&gateway.address).or_default().push(gateway);
            }
        }
        asked.retain(|_, views| views.len() > 1 && views.iter().all(|gateway| !gateway.answers));
        for (address, views) in &asked {
            // Nobody has had an answer since the last of them had one.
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
            self.add(ProblemKind::GatewayDead, address, held, evidence);
        }
        asked.into_keys().collect()
    }

    fn of_host(&mut self, host: &HostView, dead: &BTreeSet<&str>) {
        self.of_storage(host);
        if host.is_silent() {
            return;
        }
        if host.storage.verdict != Verdict::Lost {
            let lost = host.gateways.iter().filter(|gateway| gateway.is_lost());
            for gateway in lost.filter(|gateway| !dead.contains(gateway.address.as_str())) {
                let (held, status) = (gateway.held_seconds, gateway.status_words(self.language));
                self.add(ProblemKind::GatewayLost, &gateway.address, held, status);
            }
        }
        if let Some(hypervisor) = host.dead_hypervisor() {
            let held = hypervisor.held_seconds;
            self.add(ProblemKind::HypervisorSilent, "", held, "");
        }
        self.of_instances(host);
        self.lost_networks(&host.outside);
        let is_told = host.storage.reason == Some(UnknownReason::ProbeFailed);
        self.failed_probes(
            host.failures_to_tell().filter(|failure| {
                !is_told || failure.pollster != meters::STORAGE_CONNECTIVITY.name
            }),
        );
        self.quiet_publishers(&host.paths);
    }

    /// What is wrong with its storage, or with all that comes from it.
    fn of_storage(&mut self, host: &HostView) {
        let storage = &host.storage;
        let held = storage.verdict_seconds;
        match storage.reason {
            _ if host.conflict.is_some() => self.add(ProblemKind::IdentityConflict, "", held, ""),
            None if storage.verdict == Verdict::Lost => {
                let evidence = lost_gateways(self.language, &host.gateways);
                self.add(ProblemKind::StorageLost, "", held, evidence);
            }
            // Nobody said that an agent should run there: a router may serve as a witness.
            None | Some(UnknownReason::NeverReported) => {}
            // That is said of the collector.
            Some(reason) if reason.is_of_collector() && self.is_collector_blamed => {}
            Some(_) if host.is_silent() => self.silent(&host.outside, held),
            Some(reason) => {
                let evidence = unknown_evidence(self.language, host, reason);
                self.add(ProblemKind::StorageUnknown, "", held, evidence);
            }
        }
    }

    /// Whoever is silent is dead or cut off if it answers nobody outside either.
    fn silent(&mut self, outside: &[OutsideView], held_seconds: Option<f64>) {
        let who = |answers| {
            let those = outside.iter().filter(|view| view.answers == Some(answers));
            let names: Vec<&str> = those.map(|view| view.observer.as_str()).collect();
            names.join(", ")
        };
        let (kind, evidence) = match (&*who(true), &*who(false)) {
            ("", "") => (ProblemKind::HostSilent, String::new()),
            ("", nobody) => (
                ProblemKind::HostDead,
                tr!(self.language, "evidence-no-ping", observers = nobody),
            ),
            (some, _) => (
                ProblemKind::HostSilent,
                tr!(self.language, "evidence-ping", observers = some),
            ),
        };
        self.add(kind, "", held_seconds, evidence);
    }

    fn of_instances(&mut self, host: &HostView) {
        let instances = host.instances.iter().filter(|instances| !instances.stale);
        // They are in the order of their troubles.
        let alike = instances.flat_map(|all| all.troubled.chunk_by(|a, b| a.trouble == b.trouble));
        for instances in alike {
            let names = instances
                .iter()
                .map(|one| one.name.as_ref().unwrap_or(&one.uuid));
            let evidence = self
                .language
                .some_of(names.map(|name| (name.clone(), 1)), 1);
            let held = instances.iter().map(|instance| instance.held_seconds);
            let held = held.reduce(f64::max);
            let (kind, subject) = match instances.first().and_then(|one| one.trouble) {
                Some(Trouble::TwoHosts) => (ProblemKind::InstanceTwice, String::new()),
                trouble => (
                    ProblemKind::InstanceTrouble,
                    trouble.map_or_else(String::new, |fault| {
                        self.language
                            .code("fault", &code_name(fault), fault.words())
                    }),
                ),
            };
            self.add(kind, &subject, held, evidence);
        }
    }

    /// Networks on which somebody who looks from outside gets no answer.
    fn lost_networks(&mut self, outside: &[OutsideView]) {
        let mut lost: BTreeMap<&str, (f64, Vec<&str>)> = BTreeMap::new();
        for view in outside {
            for network in view.networks.iter().filter(|network| network.is_lost()) {
                let (held, observers) = lost.entry(&network.network).or_default();
                *held = held.max(network.held_seconds);
                observers.push(&view.observer);
            }
        }
        for (network, (held, observers)) in lost {
            let evidence = tr!(
                self.language,
                "evidence-observers",
                observers = observers.join(", ")
            );
            self.add(ProblemKind::NetworkLost, network, held, evidence);
        }
    }

    fn failed_probes<'f>(&mut self, failures: impl Iterator<Item = &'f FailureView>) {
        for failure in failures {
            let (pollster, held) = (&failure.pollster, failure.held_seconds);
            self.add(
                ProblemKind::ProbeFailed,
                pollster,
                held,
                failure.words(self.language),
            );
        }
    }

    /// Where all are quiet, the host is silent, and that is said already.
    fn quiet_publishers(&mut self, paths: &[PathView]) {
        if paths.iter().any(|path| path.fresh) {
            for PathView {
                path, age_seconds, ..
            } in paths.iter().filter(|path| !path.fresh)
            {
                self.add(ProblemKind::PublisherQuiet, path, *age_seconds, "");
            }
        }
    }

    fn of_observer(&mut self, observer: &ObserverView) {
        let age = observer.age_seconds;
        let beats = observer.heartbeat.as_ref().is_some_and(|beat| beat.fresh);
        let is_silent = observer.heartbeat.as_ref().is_some_and(|beat| beat.silent);
        // What concerns it as a host is told there, if it is one.
        if !observer.is_host {
            if observer.conflict.is_some() {
                return self.add(ProblemKind::IdentityConflict, "", None, "");
            }
            if is_silent || (observer.stale && !beats) {
                return self.silent(&observer.outside, Some(age));
            }
            self.lost_networks(&observer.outside);
            self.quiet_publishers(&observer.paths);
        }
        self.failed_probes(observer.failures.iter());
        if observer.stale && beats {
            let evidence = self.language.text("evidence-stale");
            let subject = self.language.text("evidence-other-hosts");
            self.add(ProblemKind::ProbeFailed, &subject, age, evidence);
        }
    }
}

/// How many gateways are down and why, with a count per status if they differ. Empty if none is known to be down.
fn lost_gateways(language: Language, gateways: &[GatewayView]) -> String {
    let total = gateways
        .iter()
        .filter(|gateway| gateway.is_judged())
        .count();
    let lost = gateways.iter().filter(|gateway| gateway.is_lost());
    let statuses = tally(lost.map(|gateway| gateway.status_words(language)));
    let count: usize = statuses.values().sum();
    if count == 0 {
        return String::new();
    }
    let statuses = statuses
        .into_iter()
        .map(|(status, share)| match share == count {
            true => status,
            false => format!("{share} {status}"),
        });
    tr!(
        language,
        "evidence-lost-gateways",
        count = count,
        total = total,
        statuses = language.list(statuses)
    )
}

/// Why the storage state is unknown, without per-host figures, so that hosts can be grouped by it.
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

closed_list! {
    /// What a host is like, in a word. The names are labels of metrics.
    pub HostState {
        /// It doesn't reach its storage.
        Lost = "lost";
        /// Nothing comes from it.
        Silent = "silent";
        /// Nobody knows whether it reaches its storage.
        Unknown = "unknown";
        /// It reaches its storage.
        Reachable = "reachable";
    }
}

impl HostView {
    /// None for one that never told of its storage: who only looks at others is no such host.
    pub fn state(&self) -> Option<HostState> {
        Some(match (self.storage.verdict, self.storage.reason) {
            (Verdict::Lost, _) => HostState::Lost,
            (Verdict::Reachable, _) => HostState::Reachable,
            (_, Some(UnknownReason::NoReading | UnknownReason::NeverReported)) => return None,
            _ if self.is_silent() => HostState::Silent,
            _ => HostState::Unknown,
        })
    }

    /// Whether nothing comes from it any more.
    pub(super) fn is_silent(&self) -> bool {
        let beats = || self.heartbeat.as_ref().is_some_and(|beat| beat.fresh);
        let is_heard = || beats() || self.paths.iter().any(|path| path.fresh);
        match self.storage.reason {
            Some(UnknownReason::Silent) => true,
            // Not every pipeline has a heartbeat.
            Some(UnknownReason::Stale) => !is_heard(),
            _ => false,
        }
    }

    /// Its libvirt, if that is known not to answer.
    pub(super) fn dead_hypervisor(&self) -> Option<&HypervisorView> {
        let hypervisor = self.hypervisor.as_ref();
        hypervisor.filter(|hypervisor| !hypervisor.stale && !hypervisor.answers)
    }

    /// Why it can't look at something. That its instances can't be looked at follows from a dead libvirt.
    pub(super) fn failures_to_tell(&self) -> impl Iterator<Item = &FailureView> {
        let follows = |failure: &&FailureView| {
            self.dead_hypervisor().is_some()
                && failure.pollster == meters::INSTANCE_ROUND.name
                && failure.reason.code == Some(FailReason::HypervisorSilent.code())
        };
        self.failures
            .iter()
            .filter(move |failure| !follows(failure))
    }
}

impl FailureView {
    /// The reason and the detail, for people.
    pub(super) fn words(&self, language: Language) -> String {
        let reason = language.reported("failure", &self.reason);
        match &self.detail {
            Some(detail) => format!("{reason} ({detail})"),
            None => reason,
        }
    }
}

impl GatewayView {
    /// Whether it is known to answer this host or not.
    fn is_judged(&self) -> bool {
        !self.stale && self.status.is_some()
    }

    /// Whether it is known not to answer this host.
    pub(super) fn is_lost(&self) -> bool {
        self.is_judged() && !self.answers
    }

    /// Describes its status.
    pub(crate) fn status_words(&self, language: Language) -> String {
        match &self.status {
            Some(status) => language.reported("gateway", status),
            None => language.text("evidence-no-status"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_that_is_gone_is_told_and_wakes_nobody() {
        let now = UtcTime::from_unix_micros(0);
        let of = |age_seconds| {
            let view = CollectorView {
                collector: "c".to_owned(),
                age_seconds,
                heard_seconds: None,
                hosts: 0,
                lag_seconds: 0.1,
                refused: BTreeMap::new(),
                unknown_hosts: 0,
                trouble: None,
            };
            let mut problems = Problems {
                language: Language::English,
                now,
                host: None,
                cluster: None,
                is_collector_blamed: false,
                all: Vec::new(),
            };
            problems.of_collector(&view);
            let problem = problems.all.pop();
            problem.map(|problem| (problem.kind, problem.urgent))
        };
        assert_eq!(of(4.0), None);
        assert_eq!(of(60.0), Some((ProblemKind::CollectorGone, false)));
    }
}
