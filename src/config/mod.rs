//! Turns oslo.config INI files, credentials and environment variables into validated settings.
//!
//! `sources` feeds the `config` crate, which layers them; `values` substitutes and parses each option
//! declared in [`options`]; `settings` checks options against each other. All problems are reported
//! together.
//!
//! The caller reads the files. A relative path starts at the directory of the file that contains it.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

mod broker;
mod check;
mod command;
mod connection;
mod decider;
#[cfg(feature = "decider")]
mod decider_policy;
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

/// The longest file that is read, in bytes. A whole commented `ceilometer.conf` has 100 KB; a longer
/// one is something else and is refused as a whole.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// A configuration file that somebody has read.
#[derive(Clone)]
pub struct ConfigText {
    /// Where it was read; messages and relative paths go by it.
    pub path: PathBuf,
    /// What it says.
    pub text: String,
}

impl std::fmt::Debug for ConfigText {
    /// Leaves the text out: it holds secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "ConfigText({}, {} bytes)",
            self.path.display(),
            self.text.len()
        )
    }
}

/// Settings that can be used.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// What holds.
    pub settings: Settings,
    /// What is odd about it: warnings and notes, in the order of files and lines.
    pub warnings: Vec<Problem>,
    /// The options that something sets, in the order of their table, and where; also those that are
    /// set to their default.
    pub options: Vec<SetOption>,
    /// What was read, for the next reload.
    pub texts: Draft,
}

/// What a program needs of the configuration. The files are shared: a compute node may hold a copy of
/// a controller's, so what is wrong with options that a program doesn't use is only a warning to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The agent: no collector, no database.
    Agent,
    /// The collector: no probes.
    Collector,
    /// The operator's commands: the database alone.
    Operator,
    /// Tools that send and receive messages themselves: no probes, no database.
    Wire,
    /// All of it.
    #[default]
    Everything,
}

/// How the titles of options begin that agents alone read.
const OF_AGENTS: &[&str] = &[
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

/// Likewise of those about the message broker.
const OF_BROKER: &[&str] = &[
    "[DEFAULT] transport_url",
    "[DEFAULT] control_exchange",
    "[oslo_messaging_rabbit]",
];

/// Likewise of those that collectors alone read.
const OF_COLLECTORS: &[&str] = &[
    "[collector]",
    "[DEFAULT] meter_dispatchers",
    "[DEFAULT] nova_control_exchange",
    "[dispatcher_gnocchi]",
    "[notification]",
    "[service_credentials]",
];

/// Likewise of those that only operators' programs read.
const OF_OPERATORS: &[&str] = &["[dashboard]"];

/// The section that only the decider reads. [`Purpose`] is released, so the decider is [`Draft::for_decider`].
const OF_DECIDERS: &[&str] = &["[decider]"];

impl Purpose {
    /// The program that reads a configuration for this.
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
            Purpose::Agent => &[OF_COLLECTORS, OF_OPERATORS, OF_DECIDERS, &["[database]"]],
            Purpose::Collector => &[OF_AGENTS, OF_OPERATORS, OF_DECIDERS],
            Purpose::Operator => &[
                OF_AGENTS,
                OF_BROKER,
                OF_COLLECTORS,
                OF_DECIDERS,
                &["[publisher]"],
            ],
            Purpose::Wire => &[
                OF_AGENTS,
                OF_OPERATORS,
                OF_DECIDERS,
                &["[database]", "[DEFAULT] meter_dispatchers"],
            ],
            Purpose::Everything => &[],
        };
        lists.iter().copied().flatten().copied()
    }

    /// Whether a program reads this section, or the section of this option.
    fn uses(self, title: &str) -> bool {
        !self.unused().any(|beginning| title.starts_with(beginning))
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
            true => is_in(OF_DECIDERS) || (self.purpose.uses(title) && !is_in(OF_OPERATORS)),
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

/// Reads files, each above the one before it, and `OS_<GROUP>__<OPTION>` variables above them all:
/// for whoever has no credentials and no files with secrets beside them. See [`Draft`].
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
