//! Derives summary states from the views of a host, its gateways and its pollster failures.
//!
//! Pure: no I/O and no clock.

use super::host::GATEWAY_POLLSTER;
use super::i18n::{Language, tr};
use super::probes;
use super::view::{FailureView, GatewayView, HostView, HypervisorView, Verdict};
use crate::model::storage_probe::is_ping;
use crate::model::{FailReason, UnknownReason, closed_list, meters};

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
        let is_heard = || self.paths.iter().any(|path| path.fresh);
        match self.storage.reason {
            Some(UnknownReason::Silent) => true,
            // Not every pipeline has a heartbeat.
            Some(UnknownReason::Stale) => self.heartbeat.is_none() && !is_heard(),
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
        let target = self.pollster.strip_prefix(GATEWAY_POLLSTER);
        match &self.detail {
            // The words of the reasons are about pings.
            Some(detail) if target.is_some_and(|name| !is_ping(name)) => {
                match self.reason.code == Some(FailReason::NeverAnswered.code()) {
                    true => tr!(language, "reply-never", detail = detail),
                    false => detail.clone(),
                }
            }
            Some(detail) => format!("{reason} ({detail})"),
            None => reason,
        }
    }
}

impl GatewayView {
    /// Whether it is known to answer this host or not.
    pub(super) fn is_judged(&self) -> bool {
        !self.stale && self.status.is_some()
    }

    /// Whether it is known not to answer this host.
    pub(super) fn is_lost(&self) -> bool {
        self.is_judged() && !self.answers
    }

    /// Describes its status.
    pub(crate) fn status_words(&self, language: Language) -> String {
        match &self.status {
            // These are the agent's own words for a failed service or path.
            Some(status) if language == Language::English => status.words.clone(),
            Some(status) => probes::status_words(language, &self.address, status),
            None => language.text("evidence-no-status"),
        }
    }
}
