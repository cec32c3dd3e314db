//! Derives summary states from the views of a host, its gateways and its pollster failures.
//!
//! Methods named `…words` return text for the operator.
//!
//! Pure: no I/O and no clock.

use ha_model::storage_probe::{INSTANCES_PATH, is_ping};
use ha_model::{FailReason, UnknownReason, closed_list, meters};

use super::host::GATEWAY_POLLSTER;
use super::probes;
use super::view::{FailureView, GatewayView, HostView, HypervisorView, StorageState};
use crate::text::i18n::{Language, tr};

closed_list! {
    /// A host's overall state. The names are used as metric labels.
    pub HostState {
        /// The host cannot reach its storage.
        Lost = "lost";
        /// The host has stopped reporting.
        Silent = "silent";
        /// The host's storage connectivity is unknown.
        Unknown = "unknown";
        /// The host reaches its storage.
        Reachable = "reachable";
    }
}

impl HostView {
    /// Returns the host's overall state. Returns `None` if the host has never reported storage connectivity, for
    /// example because it is only an observer.
    pub fn state(&self) -> Option<HostState> {
        match self.storage.verdict {
            StorageState::Lost => Some(HostState::Lost),
            StorageState::Reachable => Some(HostState::Reachable),
            StorageState::Unknown => {
                let has_never_reported = matches!(
                    self.storage.reason,
                    Some(UnknownReason::NoReading | UnknownReason::NeverReported)
                );
                if has_never_reported {
                    None
                } else if self.is_silent() {
                    Some(HostState::Silent)
                } else {
                    Some(HostState::Unknown)
                }
            }
        }
    }

    /// Whether the host has stopped reporting.
    pub(crate) fn is_silent(&self) -> bool {
        match self.storage.reason {
            Some(UnknownReason::Silent) => true,
            // Not every pipeline sends heartbeats. Without them, a host counts as silent if none of its paths delivers
            // readings.
            Some(UnknownReason::Stale) => {
                self.heartbeat.is_none() && !self.paths.iter().any(|path| path.fresh)
            }
            _ => false,
        }
    }

    /// Returns the host's libvirt state if libvirt is known not to respond.
    pub(crate) fn unresponsive_hypervisor(&self) -> Option<&HypervisorView> {
        self.hypervisor
            .as_ref()
            .filter(|hypervisor| !hypervisor.stale && !hypervisor.answers)
    }

    /// Returns the pollster failures. A failed instance poll is omitted if libvirt is already reported as unresponsive.
    pub(crate) fn reportable_failures(&self) -> impl Iterator<Item = &FailureView> {
        let is_libvirt_down = self.unresponsive_hypervisor().is_some();
        let repeats_libvirt_failure = move |failure: &FailureView| {
            is_libvirt_down
                && failure.pollster == meters::INSTANCE_ROUND.name
                && failure.reason.code == Some(FailReason::HypervisorSilent.code())
        };
        self.failures
            .iter()
            .filter(move |failure| !repeats_libvirt_failure(failure))
    }
}

impl FailureView {
    /// Describes the failure's reason and detail.
    pub(crate) fn words(&self, language: Language) -> String {
        let reason = language.reported("failure", &self.reason);
        let Some(detail) = &self.detail else {
            return reason;
        };
        // The standard reasons are worded for pings, so other probes are described by the agent's detail alone.
        if self.is_of_service_or_path() {
            let has_never_answered = self.reason.code == Some(FailReason::NeverAnswered.code());
            if has_never_answered {
                tr!(language, "reply-never", detail = detail)
            } else {
                detail.clone()
            }
        } else if self.pollster == INSTANCES_PATH {
            detail.clone()
        } else {
            format!("{reason} ({detail})")
        }
    }

    /// Whether the failed pollster probes a storage service or a mounted directory, instead of pinging a gateway.
    fn is_of_service_or_path(&self) -> bool {
        let target = self.pollster.strip_prefix(GATEWAY_POLLSTER);
        target.is_some_and(|name| !is_ping(name))
    }
}

impl GatewayView {
    /// Whether the gateway has a current status, reachable or not.
    pub(crate) fn has_current_status(&self) -> bool {
        !self.stale && self.status.is_some()
    }

    /// Whether the gateway is known to be unreachable from this host.
    pub(crate) fn is_lost(&self) -> bool {
        self.has_current_status() && !self.answers
    }

    /// Describes the gateway's status.
    pub fn status_words(&self, language: Language) -> String {
        match &self.status {
            // The stored text is in English. For a failed service or path, it is the agent's own error message, which
            // has no translation.
            Some(status) if language == Language::English => status.words.clone(),
            Some(status) => probes::status_words(language, &self.address, status),
            None => language.text("evidence-no-status"),
        }
    }
}
