//! The catalogue of problems: each exact code with its released kind, its meaning and its remedy.
//!
//! Pure: no I/O and no clock.

use std::ops::Deref;

use serde::Serialize;

use super::problem::{Problem, ProblemKind};
use crate::text::i18n::{Language, code_name};

/// Generates `ProblemCode`. Each entry has its meaning as a one-line doc comment, and then its code and its
/// [`ProblemKind`]. An entry may name the Fluent keys of a sentence and a remedy that replace those of the kind. For
/// example:
///
/// ```text
/// catalogue! {
///     /// A storage path fails on a host that still has its storage.
///     PathLost: GatewayLost, sentence "problem-probe-lost", remedy "reply-advice-path";
/// }
/// ```
macro_rules! catalogue {
    ($(#[doc = $meaning:literal] $code:ident: $kind:ident $(, sentence $sentence:literal)? $(, remedy $remedy:literal)?;)+) => {
        /// The exact problem. Later releases may add codes; see docs/reference/codes.md.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum ProblemCode { $(#[doc = $meaning] $code,)+ }

        impl ProblemCode {
            /// All codes with their meanings.
            pub const ALL: &[(ProblemCode, &str)] = &[$((ProblemCode::$code, $meaning)),+];

            /// Returns the released kind under which the problem is also reported.
            pub fn kind(self) -> ProblemKind {
                match self { $(ProblemCode::$code => ProblemKind::$kind),+ }
            }

            // Each arm expands to `None.or(Some(KEY))` if the entry names a key, and to `None` otherwise.
            fn sentence_override(self) -> Option<&'static str> {
                match self { $(ProblemCode::$code => None$(.or(Some($sentence)))?),+ }
            }

            fn remedy_override(self) -> Option<&'static str> {
                match self { $(ProblemCode::$code => None$(.or(Some($remedy)))?),+ }
            }
        }
    };
}

catalogue! {
    /// A collector's heartbeat has stopped, so the state of its hosts is unknown.
    CollectorSilent: CollectorSilent;
    /// A collector receives no readings or has only just started, so the state of its hosts is unknown.
    CollectorDeaf: CollectorDeaf;
    /// A collector accepts no readings, and rejects messages.
    CollectorRejecting: CollectorDeaf, remedy "remedy-rejected";
    /// A gateway answers none of the hosts that ping it, and at least two do.
    GatewayDead: GatewayDead;
    /// A storage service fails for all hosts that probe it, and at least two do.
    ServiceDead: GatewayDead, sentence "problem-probe-dead", remedy "reply-advice-service";
    /// A storage path fails on all hosts that read it, and at least two do.
    PathDead: GatewayDead, sentence "problem-probe-dead", remedy "reply-advice-path";
    /// An instance is active on two hosts and is not migrating.
    InstanceTwice: InstanceTwice;
    /// A host has lost its storage, because too few gateways answer its pings.
    StorageLost: StorageLost;
    /// A host has lost its storage, and a storage service fails.
    StorageServiceLost: StorageLost, remedy "reply-advice-service";
    /// A host has lost its storage, and a storage path cannot be read.
    StoragePathLost: StorageLost, remedy "reply-advice-path";
    /// A host neither reports nor replies to external probes, and is neither in maintenance nor rebooting.
    HostDead: HostDead;
    /// A host has stopped reporting.
    HostSilent: HostSilent;
    /// Two agents use the same host name.
    IdentityConflict: IdentityConflict;
    /// The name in `subject` could refer to either this host or another host.
    NameAmbiguous: IdentityConflict, sentence "problem-ambiguous-name";
    /// A host's storage state is unknown, but the host is not known to be silent.
    StorageUnknown: StorageUnknown;
    /// A host's storage state is unknown, because its messages are rejected or delayed.
    ReadingsUnusable: StorageUnknown, remedy "remedy-rejected";
    /// A host's storage state is unknown, because a clock is wrong or went back.
    ReadingsMistimed: StorageUnknown, remedy "remedy-clock";
    /// A gateway does not answer a host's pings, while other hosts reach it or do not probe it.
    GatewayLost: GatewayLost;
    /// A storage service fails for a host that still has its storage.
    ServiceLost: GatewayLost, sentence "problem-probe-lost", remedy "reply-advice-service";
    /// A storage path fails on a host that still has its storage.
    PathLost: GatewayLost, sentence "problem-probe-lost", remedy "reply-advice-path";
    /// A gateway does not answer a host's pings, although a service or path responds.
    PingFiltered: GatewayLost, remedy "reply-advice-icmp";
    /// A gateway answers a host's small pings, but not those of the full MTU.
    LargePacketsLost: GatewayLost, remedy "remedy-mtu";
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
    ObserverUnusable: ProbeFailed, remedy "remedy-rejected";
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

    /// Returns what the operator should do.
    pub fn remedy(self, language: Language) -> String {
        let kind = self.kind();
        match self.remedy_override() {
            Some(key) => language.text(key),
            None => language.code("advice", &code_name(kind), kind.advice()),
        }
    }
}

/// A current problem with its exact code.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct CodedProblem {
    pub code: ProblemCode,
    #[serde(flatten)]
    pub problem: Problem,
}

impl Deref for CodedProblem {
    type Target = Problem;

    fn deref(&self) -> &Problem {
        &self.problem
    }
}
