//! Describes the service and path probes, which are listed among a host's gateways. Also compares their results with
//! the host's ping results.
//!
//! Pure: no I/O and no clock.

use super::event::NAMED_MAX;
use super::i18n::{Language, code_name, tr};
use super::problem::{Problem, ProblemKind};
use super::problem_groups::ProblemGroup;
use super::view::{CodeView, FleetView, GatewayView, HostView, StorageState};
use crate::model::GatewayStatus;
use crate::model::storage_probe::{self, ProbeKind};

/// Describes the status of the probe with this name. Services and paths share the status codes of pings, but have their
/// own texts.
pub(crate) fn status_words(language: Language, name: &str, status: &CodeView) -> String {
    use GatewayStatus::{Answered, Silent, Unreachable};
    let key = match (
        ProbeKind::of(name),
        status.code.and_then(GatewayStatus::from_code),
    ) {
        (ProbeKind::Path, Some(Answered)) => "reply-path-readable",
        (ProbeKind::Path, Some(Silent)) => "reply-path-timeout",
        (ProbeKind::Path, Some(_)) => "reply-path-error",
        (ProbeKind::Ping, _) => return language.reported("gateway", status),
        (_, Some(Answered)) => "reply-service-responds",
        (_, Some(Silent)) => "reply-service-silent",
        (_, Some(Unreachable)) => "reply-service-failed",
        _ => return language.reported("gateway", status),
    };
    language.text(key)
}

impl GatewayView {
    pub(crate) fn is_ping(&self) -> bool {
        storage_probe::is_ping(&self.address)
    }

    fn server(&self) -> Option<&str> {
        let named = storage_probe::server(&self.address).map(|host| host.trim_matches(['[', ']']));
        self.probed.as_deref().or(named)
    }
}

impl HostView {
    /// Finds a service or path probe that responds although pings to the gateway `lost` fail. The probe must be for the
    /// same server. If no ping is answered at all, any responding probe qualifies.
    pub(super) fn contradiction(&self, lost: &GatewayView) -> Option<&GatewayView> {
        if !lost.is_ping() || !lost.is_lost() || self.storage.verdict != StorageState::Reachable {
            return None;
        }
        let responding = || self.gateways.iter().filter(|one| one.answers);
        let same_server = responding().find(|one| !one.is_ping() && one.server() == lost.server());
        same_server.or_else(|| {
            responding()
                .next()
                .filter(|_| !responding().any(GatewayView::is_ping))
        })
    }

    /// Describes the host's failed services and paths, each with its status.
    pub(super) fn failed_probes(&self, language: Language) -> Option<String> {
        let failed = self
            .gateways
            .iter()
            .filter(|one| one.is_lost() && !one.is_ping());
        let words = |one: &GatewayView| {
            tr!(
                language,
                "evidence-probe",
                name = &one.address,
                status = one.status_words(language)
            )
        };
        let words = language.some_of(failed.map(|one| (words(one), 1)), NAMED_MAX);
        Some(words).filter(|words| !words.is_empty())
    }
}

impl FleetView {
    /// Returns the advice for a problem.
    pub(crate) fn advice(&self, language: Language, problem: &Problem) -> String {
        match self.probe_advice(problem) {
            Some(key) => language.text(key),
            None => (language).code("advice", &code_name(problem.kind), problem.kind.advice()),
        }
    }

    /// Returns the advice for a problem group, based on one of its problems.
    pub(crate) fn group_advice(&self, language: Language, group: &ProblemGroup) -> String {
        let same_kind = self.problems.iter().filter(|one| one.kind == group.kind);
        let mut of_first_host = same_kind.filter(|one| one.host.as_ref() == group.hosts.first());
        let is_subject =
            |one: &&Problem| (one.subject.as_ref()).is_some_and(|it| group.words.contains(it));
        match of_first_host
            .clone()
            .find(is_subject)
            .or_else(|| of_first_host.next())
        {
            Some(problem) => self.advice(language, problem),
            None => (language).code("advice", &code_name(group.kind), group.kind.advice()),
        }
    }

    /// Returns the message key of more specific advice, if the problem is a failed service or path probe, or a failed
    /// ping that such a probe contradicts.
    fn probe_advice(&self, problem: &Problem) -> Option<&'static str> {
        let name = problem.host.as_ref();
        let host = || self.hosts.iter().find(|host| Some(&host.host) == name);
        let failed = match problem.kind {
            ProblemKind::GatewayDead | ProblemKind::GatewayLost => problem.subject.as_ref()?,
            ProblemKind::StorageLost => {
                let mut gateways = host()?.gateways.iter();
                &gateways
                    .find(|one| one.is_lost() && !one.is_ping())?
                    .address
            }
            _ => return None,
        };
        match ProbeKind::of(failed) {
            ProbeKind::Ping => {
                let gateway = host()?.gateways.iter().find(|one| one.address == *failed)?;
                host()?.contradiction(gateway).map(|_| "reply-advice-icmp")
            }
            ProbeKind::Path => Some("reply-advice-path"),
            _ => Some("reply-advice-service"),
        }
    }
}
