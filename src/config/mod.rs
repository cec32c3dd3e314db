//! Turns oslo.config INI files, credentials and environment variables into validated settings.
//!
//! `sources` feeds the `config` crate, which layers them; `values` substitutes and parses each option
//! declared in [`options`]; `settings` checks options against each other. All problems are reported
//! together.
//!
//! The caller reads the files. A relative path is resolved against the directory of the file that contains it.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

mod broker;
mod check;
mod command;
mod connection;
mod decider;
mod dns_name;
mod draft;
pub mod foreign;
pub(crate) mod ini;
mod layers;
mod lint;
pub mod lookup;
mod names;
pub(crate) mod nearest;
mod notification_brokers;
pub mod options;
mod origin;
#[cfg(feature = "publisher")]
#[doc(hidden)]
pub mod pipeline;
mod problem;
mod quorum;
mod reload;
mod rules;
mod secret_text;
mod settings;
mod sources;
pub mod spec;
mod storage_entries;
mod subnet;
mod substitution;
mod transport;
mod value;
mod values;
pub(crate) mod weak_secret;

#[cfg(test)]
pub(crate) use command::TAKEN_NAMES;
pub use command::{CommandLine, PluginFormat, PluginSpec};
pub use connection::{
    Connection, ConnectionError, ENDPOINTS_MAX, Endpoint, MysqlConnection, Tls, TlsMode,
};
pub use decider::{ClusterMode, DeciderMode, SmtpTls};
pub use draft::{Draft, Inputs};
pub use options::{
    AgentSettings, CentralSettings, CollectorSettings, ComputeSettings, CredentialSettings,
    DashboardSettings, DatabaseSettings, DeciderSettings, Dispatcher, GnocchiSettings,
    IpmiSettings, LearningSettings, LegacySettings, LibvirtSettings, LogSettings, Namespace,
    NotifierSettings, PluginSettings, ProcessSettings, PublisherSettings, RatioMeaning, Reserved,
    SelfFencingSettings, Settings, TrustSettings,
};
pub use origin::{Origin, SetOption};
pub use problem::{Problem, Problems, Severity};
pub use quorum::Quorum;
pub use reload::Change;
pub use secret_text::{SECRET_BYTES_MAX, SecretText};
pub use settings::{
    EFFECTIVE_TIMEOUT_MIN, FACILITIES, HistorySettings, RECEIVE_BUFFER, RETENTION_CALM,
    effective_timeout,
};
pub use subnet::Subnet;
pub use transport::{BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, Declared};

pub(crate) use connection::{host_in, joined};
pub(crate) use dns_name::is_dns_name;
pub(crate) use notification_brokers::{notification_brokers, nova_exchange};
#[cfg(feature = "agent")]
pub(crate) use options::StorageProbeSettings;
pub(crate) use options::{CatalogSettings, NotifySettings, RotationSettings};
pub(crate) use problem::settle;

/// Maximum size of a configuration file, in bytes; larger files are rejected. A fully commented `ceilometer.conf` is
/// about 100 KB.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// The path and contents of a configuration file.
#[derive(Clone)]
pub struct ConfigText {
    /// The file's path, used in messages and to resolve relative paths.
    pub path: PathBuf,
    /// The file's contents.
    pub text: String,
}

impl std::fmt::Debug for ConfigText {
    /// Omits the text, which contains secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "ConfigText({}, {} bytes)",
            self.path.display(),
            self.text.len()
        )
    }
}

/// A successfully validated configuration.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The effective settings.
    pub settings: Settings,
    /// Warnings and notes, ordered by file and line.
    pub warnings: Vec<Problem>,
    /// The explicitly set options and their origins, in declaration order. Includes options set to their default value.
    pub options: Vec<SetOption>,
    /// The merged raw values, kept for comparison at the next reload.
    pub texts: Draft,
}

/// The kind of program that loads the configuration, which determines the options it uses. A compute node may have a
/// copy of a controller's file, so errors in unused options are only warnings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The agent, which ignores collector and database options.
    Agent,
    /// The collector, which ignores probe options.
    Collector,
    /// Operator commands, which need only the database.
    Operator,
    /// Tools that send or receive messages directly, which ignore probe and database options.
    Wire,
    /// A program that uses all options.
    #[default]
    Everything,
}

/// Title prefixes of the options that only agents read.
const AGENT_OPTIONS: &[&str] = &[
    "[compute]",
    "[central]",
    "[agent]",
    "[plugins]",
    "[ipmi]",
    "[self_fencing]",
    "[DEFAULT] polling_namespaces",
    "[DEFAULT] pipeline_",
    "[DEFAULT] refresh_pipeline_cfg",
    "[DEFAULT] reserved_metadata_",
];

/// Title prefixes of the message broker's options.
const BROKER_OPTIONS: &[&str] = &[
    "[DEFAULT] transport_url",
    "[DEFAULT] control_exchange",
    "[oslo_messaging_rabbit]",
];

/// Title prefixes of the options that only collectors read.
const COLLECTOR_OPTIONS: &[&str] = &[
    "[collector]",
    "[DEFAULT] meter_dispatchers",
    "[DEFAULT] nova_control_exchange",
    "[dispatcher_gnocchi]",
    "[notification]",
    "[service_credentials]",
];

/// Title prefixes of the options that only operator commands read.
const OPERATOR_OPTIONS: &[&str] = &["[dashboard]"];

/// The section that only the decider reads. [`Purpose`] is released API and cannot gain a variant, so the decider uses
/// [`Draft::for_decider`].
const DECIDER_OPTIONS: &[&str] = &["[decider]"];

impl Purpose {
    /// Returns the name of the program with this purpose.
    fn program(self) -> &'static str {
        match self {
            Purpose::Agent => "ceilometer-polling-ha",
            Purpose::Collector => "ceilometer-collector-ha",
            Purpose::Operator | Purpose::Wire => "compute-ha",
            Purpose::Everything => "ceilometer-ha-standalone",
        }
    }

    fn unused(self) -> impl Iterator<Item = &'static str> {
        let lists: &[&[&str]] = match self {
            Purpose::Agent => &[
                COLLECTOR_OPTIONS,
                OPERATOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[database]"],
            ],
            Purpose::Collector => &[AGENT_OPTIONS, OPERATOR_OPTIONS, DECIDER_OPTIONS],
            Purpose::Operator => &[
                AGENT_OPTIONS,
                BROKER_OPTIONS,
                COLLECTOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[publisher]"],
            ],
            Purpose::Wire => &[
                AGENT_OPTIONS,
                OPERATOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[database]", "[DEFAULT] meter_dispatchers"],
            ],
            Purpose::Everything => &[],
        };
        lists.iter().copied().flatten().copied()
    }

    /// Whether a program reads this section, or the section of this option.
    fn uses(self, title: &str) -> bool {
        !self.unused().any(|prefix| title.starts_with(prefix))
    }
}

impl Draft {
    /// Turns an operator's configuration into the decider's, which has `[decider]` in place of `[dashboard]`.
    #[cfg(feature = "decider")]
    pub(crate) fn for_decider(self) -> Self {
        Draft {
            is_decider: true,
            ..self
        }
    }

    /// Whether this program reads a section, or the section of an option.
    fn uses(&self, title: &str) -> bool {
        let is_in = |sections: &[&str]| sections.iter().any(|name| title.starts_with(name));
        match self.is_decider {
            true => {
                is_in(DECIDER_OPTIONS) || (self.purpose.uses(title) && !is_in(OPERATOR_OPTIONS))
            }
            false => self.purpose.uses(title),
        }
    }

    fn ignores(&self, problem: &Problem) -> bool {
        !self.uses(problem.option.as_deref().unwrap_or_default())
    }

    /// The name of this program's log file, without the extension.
    fn program(&self) -> &'static str {
        match self.is_decider {
            true => "compute-ha-decide",
            false => self.purpose.program(),
        }
    }
}

/// Loads and validates configuration files and `OS_<GROUP>__<OPTION>` variables. Later files override earlier ones, and
/// variables override all files. To use credentials or secret files, see [`Draft`].
pub fn load(
    purpose: Purpose,
    files: &[ConfigText],
    environment: &[(String, String)],
    host_name: &str,
    strict: bool,
) -> Result<Loaded, Problems> {
    let inputs = Inputs {
        files,
        credentials: &[],
        environment,
        strict,
    };
    Draft::read(purpose, &inputs).check(host_name, &[])
}
