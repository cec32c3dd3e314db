//! Turns oslo.config INI files, credentials and environment variables into validated settings.
//!
//! It may not read a file or the environment; `ha_app` does that.
//!
//! The `sources` module passes each source to the `config` crate, which merges them by precedence. The `values` module
//! then expands variables in each option declared in [`options`] and parses it. Finally, the `settings` module checks
//! the options against each other. All problems are reported together.
//!
//! A relative path is resolved against the directory of the file that contains it.
//!
//! Pure: no I/O and no clock.
#![forbid(unsafe_code)]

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
pub mod ini;
mod layers;
mod lint;
pub mod lookup;
mod names;
pub mod nearest;
mod notification_brokers;
pub mod options;
mod origin;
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
pub mod weak_secret;

pub use account::Account;
pub use all_settings::AllSettings;
pub use command::{CommandLine, PluginFormat, PluginSpec, TAKEN_NAMES};
pub use compat::Purpose;
pub(crate) use connection::joined;
pub use connection::{
    Connection, ConnectionError, ENDPOINTS_MAX, Endpoint, MysqlConnection, Tls, TlsMode, host_in,
};
pub use container_mount::ContainerMount;
pub use decider::{ClusterMode, DeciderMode, DrainMode, SmtpTls};
pub use dns_name::is_dns_name;
pub use draft::{Draft, Inputs};
pub use ha_model::Subnet;
pub use notification_brokers::notification_brokers;
pub use options::{
    AgentSettings, CatalogSettings, CentralSettings, CollectorSettings, ComputeSettings,
    CredentialSettings, DashboardSettings, DatabaseSettings, DeciderSettings, Dispatcher,
    GnocchiSettings, IpmiSettings, LearningSettings, LegacySettings, LibvirtSettings, LogSettings,
    Namespace, NotifierSettings, NotifySettings, PluginSettings, ProcessSettings,
    PublisherSettings, RatioMeaning, Reserved, SelfFencingSettings, Settings, StorageProbeSettings,
    TrustSettings,
};
pub use origin::{Origin, SetOption};
pub use problem::{Problem, Problems, Severity, settle};
pub use quorum::Quorum;
pub use reload::Change;
pub use scope::Scope;
pub use secret_text::{SECRET_BYTES_MAX, SecretText};
pub use settings::{
    EFFECTIVE_TIMEOUT_MIN, FACILITIES, HistorySettings, RECEIVE_BUFFER, RETENTION_CALM,
    SERVICES_MAX, effective_timeout,
};
pub use storage_entries::services_of;
pub use transport::{BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, Declared};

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
