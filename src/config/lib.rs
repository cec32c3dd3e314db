//! Turns oslo.config INI files, credentials and environment variables into validated settings.
//!
//! It may not read a file or the environment; `ha_app` does that.
//!
//! `input::sources` passes each source to the `config` crate, which merges them by precedence. `input::values` then
//! expands variables in each option declared in [`options`] and parses it. Finally, `validation::settings` checks the
//! options against each other. All problems are reported together.
//!
//! | Module | Job |
//! |-|-|
//! | `schema` | which options exist, and which program uses each |
//! | `input` | reads and merges the sources, and resolves each option |
//! | `types` | the types of option values, and their parsers |
//! | `validation` | checks names and values, and describes problems |
//! | `derived` | accounts, brokers and the effect of a reload |
//! | `pipeline` | the pipeline file |
//!
//! A relative path is resolved against the directory of the file that contains it.
//!
//! Pure: no I/O and no clock.
#![forbid(unsafe_code)]

use std::path::PathBuf;

mod derived;
mod input;
pub mod pipeline;
mod schema;
mod types;
mod validation;

pub use derived::account::Account;
pub use derived::notification_brokers::notification_brokers;
pub use derived::reload::Change;
pub use ha_model::Subnet;
pub use input::draft::{Draft, Inputs};
pub use input::ini;
pub use input::origin::{Origin, SetOption};
pub use input::secret_text::{SECRET_BYTES_MAX, SecretText};
pub use schema::options::{
    AgentSettings, CentralSettings, CollectorSettings, ComputeSettings, CredentialSettings,
    DashboardSettings, DatabaseSettings, DeciderSettings, Dispatcher, GnocchiSettings,
    IpmiSettings, LibvirtSettings, LogSettings, Namespace, NotifierSettings, NotifySettings,
    PluginSettings, ProcessSettings, PublisherSettings, RatioMeaning, Reserved,
    SelfFencingSettings, Settings, TrustSettings,
};
pub use schema::scope::Scope;
pub use schema::{foreign, lookup, options, spec};
pub use types::command::{CommandLine, PluginFormat, PluginSpec, TAKEN_NAMES};
pub(crate) use types::connection::join_host_port;
pub use types::connection::{
    Connection, ConnectionError, ENDPOINTS_MAX, Endpoint, MysqlConnection, Tls, TlsMode, host_in,
};
pub use types::container_mount::ContainerMount;
pub use types::decider::{ClusterMode, DeciderMode, DrainMode, EventSeverity, SmtpTls};
pub use types::dns_name::is_dns_name;
pub use types::quorum::Quorum;
pub use types::storage_entries::services_of;
pub use types::transport::{BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, Declared};
pub use validation::problem::{Problem, Problems, Severity, settle};
pub use validation::settings::{
    EFFECTIVE_TIMEOUT_MIN, FACILITIES, HistorySettings, RECEIVE_BUFFER, RETENTION_CALM,
    SERVICES_MAX, effective_timeout,
};
pub use validation::{nearest, weak_secret};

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
    scope: Scope,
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
