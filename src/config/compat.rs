//! Public items of `config` that are kept only for API compatibility with earlier releases.
//!
//! Pure: no I/O and no clock.

use crate::input::draft::Draft;
use crate::input::values::Values;
use crate::schema::options::*;
use crate::schema::scope::Scope;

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

impl From<Purpose> for Scope {
    fn from(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Agent => Scope::Agent,
            Purpose::Collector => Scope::Collector,
            Purpose::Operator => Scope::Operator,
            Purpose::Wire => Scope::Wire,
            Purpose::Everything => Scope::Everything,
        }
    }
}

/// Adds the released constructor `from_draft` to each listed settings struct, as in `from_draft!(LogSettings)`.
macro_rules! from_draft {
    ($($section:ident),+ $(,)?) => {$(
        impl $section {
            /// Reads these options from a validated configuration, such as `Loaded::texts`. Fields derived from
            /// several options are set only in `Loaded::settings`.
            pub fn from_draft(draft: &Draft) -> Self {
                Self::read(&Values::read(draft))
            }
        }
    )+};
}

from_draft!(
    Settings,
    LogSettings,
    ProcessSettings,
    TransportSettings,
    Reserved,
    ComputeSettings,
    StorageProbeSettings,
    LibvirtSettings,
    CentralSettings,
    LearningSettings,
    AgentSettings,
    PluginSettings,
    IpmiSettings,
    SelfFencingSettings,
    CollectorSettings,
    TrustSettings,
    LegacySettings,
    RotationSettings,
    NotificationSettings,
    DatabaseSettings,
    GnocchiSettings,
    CredentialSettings,
    CatalogSettings,
    DashboardSettings,
    DeciderSettings,
    NotifySettings,
    PublisherSettings,
    NotifierSettings,
    RabbitSettings
);
