//! The catalogue of problems: each code with its kind, its meaning and its remedy.
//!
//! A [`ProblemKind`] is a broad category, and a [`ProblemCode`] is more exact. By default, a code is described with the
//! sentence and the advice of its kind. The texts are in the Fluent files in `locales/`.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

use super::kinds::ProblemKind;
use crate::text::i18n::{Language, code_name};

/// Generates the enum `ProblemCode`. Each entry has its meaning as a one-line doc comment, and then its code and its
/// [`ProblemKind`]. For example:
///
/// ```text
/// catalogue! {
///     /// A path probe fails on a host that still has its storage.
///     PathLost: GatewayLost;
/// }
/// ```
macro_rules! catalogue {
    ($(#[doc = $meaning:literal] $code:ident: $kind:ident;)+) => {
        /// The exact problem. Later releases may add codes; see docs/reference/codes.md.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum ProblemCode { $(#[doc = $meaning] $code,)+ }

        impl ProblemCode {
            /// All codes with their meanings.
            pub const ALL: &[(ProblemCode, &str)] = &[$((ProblemCode::$code, $meaning)),+];

            /// Returns the kind under which the problem is also reported.
            pub fn kind(self) -> ProblemKind {
                match self { $(ProblemCode::$code => ProblemKind::$kind),+ }
            }
        }
    };
}

// Each line reads `CODE: KIND;`. The most general code of a kind has the same name as the kind.
catalogue! {
    /// A collector's heartbeat has stopped, so the state of its hosts is unknown.
    CollectorSilent: CollectorSilent;
    /// A collector receives no readings or has only just started, so the state of its hosts is unknown.
    CollectorDeaf: CollectorDeaf;
    /// A collector accepts no readings, and rejects messages.
    CollectorRejecting: CollectorDeaf;
    /// A gateway answers none of the hosts that ping it, and at least two do.
    GatewayDead: GatewayDead;
    /// A storage service fails for all hosts that probe it, and at least two do.
    ServiceDead: GatewayDead;
    /// A path probe fails on all hosts that run it, and at least two do.
    PathDead: GatewayDead;
    /// An instance is active on two hosts and is not migrating.
    InstanceTwice: InstanceTwice;
    /// A host has lost its storage, because too few gateways answer its pings.
    StorageLost: StorageLost;
    /// A host has lost its storage, and a storage service fails.
    StorageServiceLost: StorageLost;
    /// A host has lost its storage, and a path probe fails.
    StoragePathLost: StorageLost;
    /// A host neither reports nor replies to external probes, and is neither in maintenance nor rebooting.
    HostDead: HostDead;
    /// A host has stopped reporting.
    HostSilent: HostSilent;
    /// Two agents use the same host name.
    IdentityConflict: IdentityConflict;
    /// The name in `subject` could refer to either this host or another host.
    NameAmbiguous: IdentityConflict;
    /// A host's storage state is unknown, but the host is not known to be silent.
    StorageUnknown: StorageUnknown;
    /// A host's storage state is unknown, because its messages are rejected or delayed.
    ReadingsUnusable: StorageUnknown;
    /// A host's storage state is unknown, because a clock is wrong or went back.
    ReadingsMistimed: StorageUnknown;
    /// A gateway does not answer a host's pings, while other hosts reach it or do not probe it.
    GatewayLost: GatewayLost;
    /// A storage service fails for a host that still has its storage.
    ServiceLost: GatewayLost;
    /// A path probe fails on a host that still has its storage.
    PathLost: GatewayLost;
    /// A gateway does not answer a host's pings, although a service or path probe succeeds.
    PingFiltered: GatewayLost;
    /// A gateway answers a host's small pings, but not those of the full MTU.
    LargePacketsLost: GatewayLost;
    /// libvirt is not responding.
    HypervisorSilent: HypervisorSilent;
    /// Instances have crashed or were paused by a fault.
    InstanceTrouble: InstanceTrouble;
    /// A running host does not reply to external probes on one network.
    NetworkLost: NetworkLost;
    /// A pollster failed because of a local error.
    ProbeFailed: ProbeFailed;
    /// An observer runs, but its probes of other hosts are outdated.
    ObserverStale: ProbeFailed;
    /// An observer's messages are rejected or delayed.
    ObserverUnusable: ProbeFailed;
    /// One of a host's publishers delivers no readings while another does.
    PublisherQuiet: PublisherQuiet;
    /// A collector's heartbeat has stopped, but other collectors cover its hosts.
    CollectorGone: CollectorGone;
}

impl ProblemCode {
    /// Returns the Fluent key of the sentence that describes the problem.
    pub(super) fn sentence_key(self) -> String {
        match self.sentence_override() {
            Some(key) => key.to_owned(),
            None => format!("problem-{}", code_name(self.kind())),
        }
    }

    /// The key of a sentence that replaces that of the code's kind.
    fn sentence_override(self) -> Option<&'static str> {
        match self {
            Self::ServiceDead | Self::PathDead => Some("problem-probe-dead"),
            Self::NameAmbiguous => Some("problem-ambiguous-name"),
            Self::ServiceLost | Self::PathLost => Some("problem-probe-lost"),
            _ => None,
        }
    }

    /// The key of a remedy that replaces the advice for the code's kind.
    fn remedy_override(self) -> Option<&'static str> {
        match self {
            Self::CollectorRejecting | Self::ReadingsUnusable | Self::ObserverUnusable => {
                Some("remedy-rejected")
            }
            Self::ServiceDead | Self::StorageServiceLost | Self::ServiceLost => {
                Some("reply-advice-service")
            }
            Self::PathDead | Self::StoragePathLost | Self::PathLost => Some("reply-advice-path"),
            Self::ReadingsMistimed => Some("remedy-clock"),
            Self::PingFiltered => Some("reply-advice-icmp"),
            Self::LargePacketsLost => Some("remedy-mtu"),
            _ => None,
        }
    }

    /// Returns what the operator should do.
    pub fn remedy(self, language: Language) -> String {
        let kind = self.kind();
        match self.remedy_override() {
            Some(key) => language.text(key),
            // The English advice is defined with the kind, and its translations have the key `advice-KIND`.
            None => language.code("advice", &code_name(kind), kind.advice()),
        }
    }
}
