//! The configuration files and the settings that they yield.

pub use ha_config::{
    AgentSettings, BROKERS_MAX, BrokerMember, BrokerSettings, BrokerTls, CentralSettings, Change,
    ClusterMode, CollectorSettings, CommandLine, ComputeSettings, ConfigText, Connection,
    ConnectionError, CredentialSettings, DashboardSettings, DatabaseSettings, DeciderMode,
    DeciderSettings, Declared, Dispatcher, Draft, DrainMode, EFFECTIVE_TIMEOUT_MIN, ENDPOINTS_MAX,
    Endpoint, FACILITIES, FILE_BYTES_MAX, GnocchiSettings, HistorySettings, Inputs, IpmiSettings,
    LearningSettings, LegacySettings, LibvirtSettings, Loaded, LogSettings, MysqlConnection,
    Namespace, NotifierSettings, Origin, PluginFormat, PluginSettings, PluginSpec, Problem,
    Problems, ProcessSettings, PublisherSettings, Purpose, Quorum, RECEIVE_BUFFER, RETENTION_CALM,
    RatioMeaning, Reserved, SECRET_BYTES_MAX, SecretText, SelfFencingSettings, SetOption, Settings,
    Severity, SmtpTls, Subnet, Tls, TlsMode, TrustSettings, effective_timeout, load,
};

pub mod foreign {
    pub use ha_config::foreign::{EXPECTED, Expected, is_option, is_section};
}

pub mod lookup {
    pub use ha_config::lookup::{find, find_by_any_name, same_group};
}

pub mod options {
    pub use ha_config::options::{
        AgentSettings, CatalogSettings, CentralSettings, CollectorAccountSettings,
        CollectorSettings, ComputeSettings, ConsumeNotifier, CredentialSettings, DashboardSettings,
        DatabaseSettings, DeciderSettings, Dispatcher, GnocchiSettings, Hypervisor, IpmiSettings,
        LearningSettings, LegacySettings, LibvirtSettings, LogSettings, Namespace,
        NotificationSettings, NotifierSettings, NotifySettings, NovaExchangeSettings, OPTIONS,
        PluginSettings, ProcessSettings, PublisherSettings, RabbitSettings, RatioMeaning, Reserved,
        RotationSettings, SelfFencingSettings, Settings, SparseSettings, StorageProbeSettings,
        TransportSettings, TrustSettings,
    };
}

pub mod spec {
    pub use ha_config::spec::{DEFAULT, Form, OptionSpec, Reload, TypedOption};
}
