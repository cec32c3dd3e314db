//! Describes the service and path probes, which are listed among a host's gateways. Also compares their results with
//! the host's ping results.
//!
//! A probe's name shows its kind: a plain address is a ping, `SCHEME://HOST:PORT` a service, and `path:PATH` a mounted
//! directory. The API calls all three a gateway, so each is a [`GatewayView`].
//!
//! Pure: no I/O and no clock.

use ha_model::GatewayStatus;
use ha_model::storage_probe::{self, ProbeKind};

use super::view::{CodeView, GatewayView, HostView, StorageState};
use crate::problems::codes::ProblemCode;
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// Describes the status of the probe with this name. Services and paths share the status codes of pings, but have their
/// own texts.
pub fn status_words(language: Language, name: &str, status: &CodeView) -> String {
    let code = status.code.and_then(GatewayStatus::from_code);
    let own_key = match ProbeKind::of(name) {
        ProbeKind::Ping => None,
        ProbeKind::Path => code.map(path_status_key),
        _ => code.and_then(service_status_key),
    };
    match own_key {
        Some(key) => language.text(key),
        // Use the text for pings, which also covers codes that this version does not know.
        None => language.reported("gateway", status),
    }
}

fn path_status_key(status: GatewayStatus) -> &'static str {
    match status {
        GatewayStatus::Answered => "reply-path-readable",
        GatewayStatus::Silent => "reply-path-timeout",
        _ => "reply-path-error",
    }
}

fn service_status_key(status: GatewayStatus) -> Option<&'static str> {
    match status {
        GatewayStatus::Answered => Some("reply-service-responds"),
        GatewayStatus::Silent => Some("reply-service-silent"),
        GatewayStatus::Unreachable => Some("reply-service-failed"),
        _ => None,
    }
}

impl GatewayView {
    pub(crate) fn is_ping(&self) -> bool {
        storage_probe::is_ping(&self.address)
    }

    /// Returns the probed server: its resolved address if known, or else its configured name.
    fn server(&self) -> Option<&str> {
        // A URL has brackets around an IPv6 address, but a pinged address has none.
        let named = storage_probe::server(&self.address).map(|host| host.trim_matches(['[', ']']));
        self.probed.as_deref().or(named)
    }
}

impl HostView {
    /// Looks for evidence that the gateway `lost` only filters ICMP: a service or path probe that still responds. For
    /// example, a server ignores pings, but its NFS port answers.
    pub(crate) fn find_contradicting_probe(&self, lost: &GatewayView) -> Option<&GatewayView> {
        let is_failed_ping = lost.is_ping() && lost.is_lost();
        if !is_failed_ping || self.storage.verdict != StorageState::Reachable {
            return None;
        }
        let responding = || self.gateways.iter().filter(|probe| probe.answers);
        let same_server =
            responding().find(|probe| !probe.is_ping() && probe.server() == lost.server());
        if same_server.is_some() {
            return same_server;
        }
        // If some ping is answered, ICMP is not filtered in general, so other servers say nothing about this one.
        if responding().any(GatewayView::is_ping) {
            return None;
        }
        // No ping is answered at all, so any responding probe suggests that ICMP is filtered.
        responding().next()
    }

    /// Describes the host's failed services and paths, each with its status.
    pub(crate) fn describe_failed_probes(&self, language: Language) -> Option<String> {
        let descriptions = self
            .gateways
            .iter()
            .filter(|probe| probe.is_lost() && !probe.is_ping())
            .map(|probe| {
                tr!(
                    language,
                    "evidence-probe",
                    name = &probe.address,
                    status = probe.status_words(language)
                )
            });
        let words = language.short_list(descriptions, NAMED_MAX);
        (!words.is_empty()).then_some(words)
    }
}

impl ProblemCode {
    /// Returns the code for a probe that fails on all hosts.
    pub(crate) fn of_dead_gateway(name: &str) -> Self {
        match ProbeKind::of(name) {
            ProbeKind::Ping => ProblemCode::GatewayDead,
            ProbeKind::Path => ProblemCode::PathDead,
            _ => ProblemCode::ServiceDead,
        }
    }

    /// Returns the code for a probe that fails on a host that still has its storage. `is_contradicted` tells whether
    /// [`HostView::find_contradicting_probe`] has found one.
    pub(crate) fn of_lost_gateway(name: &str, is_contradicted: bool) -> Self {
        match ProbeKind::of(name) {
            ProbeKind::Ping if is_contradicted => ProblemCode::PingFiltered,
            ProbeKind::Ping => ProblemCode::GatewayLost,
            ProbeKind::Path => ProblemCode::PathLost,
            _ => ProblemCode::ServiceLost,
        }
    }

    /// Returns the code for a host that has lost its storage. A failed service or path says more than a failed ping.
    pub(crate) fn of_lost_storage(host: &HostView) -> Self {
        let failed = host
            .gateways
            .iter()
            .find(|probe| probe.is_lost() && !probe.is_ping());
        match failed.map(|probe| ProbeKind::of(&probe.address)) {
            None => ProblemCode::StorageLost,
            Some(ProbeKind::Path) => ProblemCode::StoragePathLost,
            Some(_) => ProblemCode::StorageServiceLost,
        }
    }
}
