//! Declares for each meter who may report it, how its readings are stored, and how its values are interpreted.
//!
//! A meter is one kind of measurement, such as `storage_connectivity`. These properties are a table by meter name,
//! because [`Meter`](crate::Meter) is part of the released API and cannot gain fields.
//!
//! The collector stores readings in several forms, to which the properties refer:
//!
//! - Current state is the newest reading per host, meter and resource. The view `ha_present` interprets it.
//! - History is the `sample` table, which keeps only some of the readings.
//! - The table `ha_change` records when the value of a state changes.
//! - A row of `ha_round` confirms the unchanged readings of one poll together, so that their states are not rewritten.
//!
//! Pure: no I/O and no clock.

/// What a meter measures, and the form of its resource IDs. This decides which host may report a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// The sending host or a part of it: `HOST` or `HOST/…`.
    OwnHost,
    /// A sensor of the sending host: `HOST` or `HOST-…`.
    OwnSensor,
    /// An instance on the sending host, which the metadata key `host` names.
    OwnInstance,
    /// Another host, which the sender probes from outside: `HOST`.
    ProbedHost,
    /// One network of a probed host: `HOST/NETWORK`.
    ProbedNetwork,
    /// Anything else. If the metadata has Ceilometer's key `instance_host`, that must be the sending host.
    Other,
}

/// How often a meter's readings are copied to history. `history_interval` and `sparse_history` are options of the
/// collector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    /// Once per `history_interval`.
    Regular,
    /// Only every ten minutes if `sparse_history` is on, because `ha_change` already records its changes and gaps.
    Sparse,
    /// At each change, and every ten minutes.
    OnChange,
    /// The meter is repeated only for history, long after the previous reading has expired. It is sampled like
    /// `Regular`, but with `sparse_history` an unchanged reading does not update current state.
    Only,
}

/// The properties of one meter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Properties {
    pub resource: Resource,
    pub history: History,
    /// The values are discrete, so that a changed one is an event in `ha_change`.
    pub is_state: bool,
    /// 1 means up and 0 down. `ha_present` reports any other value as unknown.
    pub is_boolean: bool,
    /// The value differs in every poll, as a round-trip time does. The collector ignores it when it tests whether a
    /// host's datagram only repeats the previous one.
    pub is_volatile: bool,
    /// The states never share a row of `ha_round`. Such meters are polled rarely and make up most of a fleet's states,
    /// so the writer looks them up on demand instead of caching them.
    pub is_unshared: bool,
}

/// The meters with properties of their own. The views list some of them, so a change here can need a migration.
const METERS: &[(&str, Properties)] = {
    use History::{OnChange, Only, Regular, Sparse};
    use Resource::{Other, OwnHost, OwnInstance, ProbedHost, ProbedNetwork};
    &[
        ("compute.heartbeat", meter(OwnHost, Sparse).volatile()),
        ("compute.host", meter(OwnHost, Sparse)),
        ("compute.shutdown", meter(OwnHost, Regular)),
        (
            "storage_connectivity",
            meter(OwnHost, Regular).state().boolean(),
        ),
        ("storage_gateway.rtt", meter(OwnHost, Regular).volatile()),
        ("storage_gateway.status", meter(OwnHost, Sparse).state()),
        ("storage_gateway.mtu", meter(OwnHost, Sparse).state()),
        (
            "hypervisor.connectivity",
            meter(OwnHost, Sparse).state().boolean(),
        ),
        (
            "host.connectivity",
            meter(ProbedHost, Sparse).state().boolean(),
        ),
        (
            "host_network.connectivity",
            meter(ProbedNetwork, Sparse).state().boolean(),
        ),
        ("host_network.status", meter(ProbedNetwork, Sparse).state()),
        ("host.power", meter(ProbedHost, Regular).boolean()),
        (
            "hardware.ipmi.chassis.power",
            meter(OwnHost, Regular).state().boolean(),
        ),
        (
            "instance.state",
            meter(OwnInstance, OnChange).state().unshared(),
        ),
        ("instance.round", meter(OwnHost, Sparse).unshared()),
        ("instance", meter(Other, Only).unshared()),
        ("power.state", meter(Other, Only).unshared()),
        (
            "pollster.failed",
            meter(OwnHost, Regular).state().unshared(),
        ),
    ]
};

/// The resources of the other meters, by the prefix of their names.
const RESOURCE_BY_PREFIX: [(&str, Resource); 3] = [
    ("storage_gateway.", Resource::OwnHost),
    ("host_network.", Resource::ProbedNetwork),
    ("hardware.ipmi.", Resource::OwnSensor),
];

/// Returns the properties of any meter. One that is not listed is a plain measurement.
#[inline]
pub fn of(name: &str) -> Properties {
    if let Some(properties) = listed(name) {
        return properties;
    }
    for (prefix, resource) in RESOURCE_BY_PREFIX {
        if name.starts_with(prefix) {
            return meter(resource, History::Regular);
        }
    }
    meter(Resource::Other, History::Regular)
}

/// Returns the properties of a meter that is listed by name.
pub fn listed(name: &str) -> Option<Properties> {
    let entry = METERS.iter().find(|(listed, _)| *listed == name);
    entry.map(|(_, properties)| *properties)
}

/// Returns the names of the listed meters that meet a condition, as the items of an SQL list: `'a', 'b'`.
pub fn sql_list(condition: impl Fn(&Properties) -> bool) -> String {
    let matching = METERS
        .iter()
        .filter(|(_, properties)| condition(properties));
    let quoted: Vec<String> = matching.map(|(name, _)| format!("'{name}'")).collect();
    quoted.join(", ")
}

/// Returns properties with all flags off. The methods below each set one, as in `meter(OwnHost, Sparse).state()`.
const fn meter(resource: Resource, history: History) -> Properties {
    Properties {
        resource,
        history,
        is_state: false,
        is_boolean: false,
        is_volatile: false,
        is_unshared: false,
    }
}

impl Properties {
    const fn state(mut self) -> Self {
        self.is_state = true;
        self
    }

    const fn boolean(mut self) -> Self {
        self.is_boolean = true;
        self
    }

    const fn volatile(mut self) -> Self {
        self.is_volatile = true;
        self
    }

    const fn unshared(mut self) -> Self {
        self.is_unshared = true;
        self
    }
}
