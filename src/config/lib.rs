//! Turns oslo.config INI files, credentials and environment variables into validated settings.
//!
//! The `sources` module passes each source to the `config` crate, which merges them by precedence. The `values` module
//! then expands variables in each option declared in [`options`] and parses it. Finally, the `settings` module checks
//! the options against each other. All problems are reported together.
//!
//! The caller reads the files. A relative path is resolved against the directory of the file that contains it.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

mod account;
mod all_settings;
mod broker;
mod check;
mod command;
mod compat;
mod connection;
mod container_mount;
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
mod scope;
mod secret_text;
mod settings;
mod sources;
pub mod spec;
mod storage_entries;
mod substitution;
mod transport;
mod value;
mod values;
pub(crate) mod weak_secret;

#[cfg(test)]
pub(crate) use command::TAKEN_NAMES;
pub use command::{CommandLine, PluginFormat, PluginSpec};
pub use compat::Purpose;
pub use connection::{
    Connection, ConnectionError, ENDPOINTS_MAX, Endpoint, MysqlConnection, Tls, TlsMode,
};
pub use decider::{ClusterMode, DeciderMode, DrainMode, SmtpTls};
pub use draft::{Draft, Inputs};
pub use ha_model::Subnet;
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
#[doc(hidden)]
pub use scope::Scope;
pub use secret_text::{SECRET_BYTES_MAX, SecretText};
pub use settings::{
    EFFECTIVE_TIMEOUT_MIN, FACILITIES, HistorySettings, RECEIVE_BUFFER, RETENTION_CALM,
    effective_timeout,
};
pub use transport::{BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, Declared};

pub(crate) use account::Account;
pub(crate) use all_settings::AllSettings;
pub(crate) use connection::{host_in, joined};
pub(crate) use container_mount::ContainerMount;
pub(crate) use dns_name::is_dns_name;
pub(crate) use notification_brokers::notification_brokers;
pub(crate) use options::StorageProbeSettings;
pub(crate) use options::{CatalogSettings, NotifySettings};
pub(crate) use problem::settle;
#[cfg(feature = "agent")]
pub(crate) use {settings::SERVICES_MAX, storage_entries::services_of};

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

/// Loads and validates configuration files and `OS_<GROUP>__<OPTION>` variables. Later files override earlier ones, and
/// variables override all files. To use credentials or secret files, see [`Draft`].
pub fn load(
    scope: impl Into<Scope>,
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
    Draft::read(scope, &inputs).check(host_name, &[])
}
