//! Defines the value types of the `[decider]` options.
//!
//! Pure: no I/O and no clock.

use std::path::Path;

use super::value::{one_of, words};
use crate::schema::spec::{InvalidValue, OptionSpec, OptionType, invalid};

words! {
    /// The decider's level of automation.
    DeciderMode {
        /// Only records what the decider would do, and changes nothing.
        #[default]
        Observe = "observe",
        /// Fences after an operator's approval.
        Approve = "approve",
        /// Fences automatically when all safety checks (gates) pass.
        Auto = "auto",
    }

    /// What the decider does with a degraded host.
    DrainMode {
        /// Ignores it.
        #[default]
        Off = "off",
        /// Records that it would have drained the host.
        Observe = "observe",
        /// Drains it after an operator's approval.
        Approve = "approve",
        /// Drains it.
        Auto = "auto",
    }

    /// How urgent an event is, from the least to the most. Alertmanager and paging services use the same names.
    EventSeverity {
        /// Something that an operator has ordered, or the end of some trouble.
        #[default]
        Info = "info",
        /// A failure that the decider is handling, or a fault that can wait for working hours.
        Warning = "warning",
        /// Guests stay down, or a disk is in danger, until a person acts.
        Critical = "critical",
    }

    /// How the connection to the SMTP server is encrypted.
    SmtpTls {
        /// STARTTLS is required.
        #[default]
        StartTls = "starttls",
        /// TLS from the first byte.
        Implicit = "implicit",
        /// No encryption.
        None = "none",
    }
}

/// The decider mode configured for one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMode {
    /// The cluster name, as set in the agents' `[compute] cluster` option.
    pub cluster: String,
    /// The decider's mode for this cluster.
    pub mode: DeciderMode,
}

impl OptionType for ClusterMode {
    const TYPE_NAME: &'static str = "CLUSTER:MODE";

    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, InvalidValue> {
        let (cluster, mode) = text.rsplit_once(':').unwrap_or_default();
        let cluster = cluster.trim().to_owned();
        match DeciderMode::parse(mode.trim(), spec, base) {
            Ok(mode) if !cluster.is_empty() && !cluster.contains('\n') => {
                Ok(ClusterMode { cluster, mode })
            }
            _ => Err(invalid(format!(
                "comma-separated CLUSTER:MODE pairs, where MODE is {}",
                one_of(DeciderMode::WORDS)
            ))),
        }
    }

    fn text(&self) -> String {
        format!("{}:{}", self.cluster, self.mode)
    }
}
