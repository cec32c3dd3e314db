//! Defines which options each program uses.
//!
//! An option is identified by its title, such as `[compute] ping_count`. The lists below hold prefixes of titles, so
//! `[compute]` covers a whole section, and `[DEFAULT] pipeline_` every option there whose name starts that way.
//!
//! Pure: no I/O and no clock.

/// The kind of program that loads the configuration, which determines the options it uses. A compute node may have a
/// copy of a controller's file, so errors in unused options are only warnings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    /// The agent, which ignores collector and database options.
    Agent,
    /// The collector, which ignores probe options.
    Collector,
    /// Operator commands, which need only the database.
    Operator,
    /// The decider, which needs the database and `[decider]`.
    Decider,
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
pub(crate) const BROKER_OPTIONS: &[&str] = &[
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

/// Title prefixes of the options that only the decider reads.
const DECIDER_OPTIONS: &[&str] = &["[decider]"];

impl Scope {
    /// Returns the name of the program with this scope, which also names its log file.
    pub(crate) fn program(self) -> &'static str {
        match self {
            Scope::Agent => "ceilometer-polling-ha",
            Scope::Collector => "ceilometer-collector-ha",
            Scope::Operator | Scope::Wire => "compute-ha",
            Scope::Decider => "compute-ha-decide",
            Scope::Everything => "ceilometer-ha-standalone",
        }
    }

    /// Returns the title prefixes, such as `[collector]`, of the options that this program does not use.
    fn unused_prefixes(self) -> impl Iterator<Item = &'static str> {
        let lists: &[&[&str]] = match self {
            Scope::Agent => &[
                COLLECTOR_OPTIONS,
                OPERATOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[database]"],
            ],
            Scope::Collector => &[AGENT_OPTIONS, OPERATOR_OPTIONS, DECIDER_OPTIONS],
            Scope::Operator => &[
                AGENT_OPTIONS,
                BROKER_OPTIONS,
                COLLECTOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[publisher]"],
            ],
            Scope::Decider => &[
                AGENT_OPTIONS,
                BROKER_OPTIONS,
                COLLECTOR_OPTIONS,
                OPERATOR_OPTIONS,
                &["[publisher]"],
            ],
            Scope::Wire => &[
                AGENT_OPTIONS,
                OPERATOR_OPTIONS,
                DECIDER_OPTIONS,
                &["[database]", "[DEFAULT] meter_dispatchers"],
            ],
            Scope::Everything => &[],
        };
        lists.iter().copied().flatten().copied()
    }

    /// Whether this program uses the option or section with this title, such as `[compute] ping_count`.
    pub(crate) fn uses(self, title: &str) -> bool {
        !self
            .unused_prefixes()
            .any(|prefix| title.starts_with(prefix))
    }
}
