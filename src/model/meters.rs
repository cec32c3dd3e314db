//! Declares the built-in meters: name, type and unit, who may report each, and how its readings are stored and
//! interpreted.
//!
//! Pure: no I/O and no clock.

use self::History::{OnChange, Only, Regular, Sparse};
use self::Resource::{Other, OwnHost, OwnInstance, OwnSensor, ProbedHost, ProbedNetwork};
use crate::{Meter, MeterType};

/// Declares each meter as `CONSTANT = (name, type, unit), properties;`.
///
/// A [`Meter`] travels with every sample, but a collector must not trust a sender about the properties. It looks them
/// up by name instead.
macro_rules! meters {
    ($(
        $(#[$doc:meta])*
        $constant:ident = ($name:literal, $kind:ident, $unit:literal), $properties:expr;
    )*) => {
        $(
            $(#[$doc])*
            pub const $constant: Meter = Meter::new($name, MeterType::$kind, $unit);
        )*

        const BUILT_IN: &[(&str, Properties)] = &[$(($name, $properties)),*];

        /// Returns the properties of a built-in meter.
        pub fn built_in(name: &str) -> Option<Properties> {
            match name {
                $($name => Some(const { $properties }),)*
                _ => None,
            }
        }
    };
}

// Names, types and units are stable. The views list some meters in this order, so a change can need a migration.
meters! {
    /// The agent's heartbeat. The value is the reading's own sequence number (`ha_seq`). Resource: the host.
    HEARTBEAT = ("compute.heartbeat", Cumulative, ""), meter(OwnHost, Sparse).volatile();
    /// Always 1; the metadata has the boot ID, system UUID and addresses. Resource: the host.
    HOST = ("compute.host", Gauge, ""), meter(OwnHost, Sparse);
    /// Sent as the agent's last reading: 1 if only the agent stops, 2 for a reboot, 3 for a power-off. Resource: the
    /// host.
    SHUTDOWN = ("compute.shutdown", Gauge, ""), meter(OwnHost, Regular);
    /// 1 if the node reaches its storage, 0 if not. Resource: the host.
    STORAGE_CONNECTIVITY = ("storage_connectivity", Gauge, ""), meter(OwnHost, Regular).state().boolean();
    /// Median round-trip time of the answered probes. Resource: host/gateway.
    GATEWAY_RTT = ("storage_gateway.rtt", Gauge, "us"), meter(OwnHost, Regular).volatile();
    /// The code of a [`GatewayStatus`](crate::GatewayStatus). Resource: host/gateway.
    GATEWAY_STATUS = ("storage_gateway.status", Gauge, ""), meter(OwnHost, Sparse).state();
    /// 1 if the gateway answers full-size pings, 0 if it answers only small ones. Resource: host/gateway.
    GATEWAY_MTU = ("storage_gateway.mtu", Gauge, ""), meter(OwnHost, Sparse).state();
    /// 1 if libvirt responds, 0 if not. Resource: the host.
    HYPERVISOR_CONNECTIVITY = ("hypervisor.connectivity", Gauge, ""), meter(OwnHost, Sparse).state().boolean();
    /// 1 if the host answers external probes on any network, 0 if on none. Resource: the
    /// probed host.
    HOST_CONNECTIVITY = ("host.connectivity", Gauge, ""), meter(ProbedHost, Sparse).state().boolean();
    /// 1 if the host answers on this network, 0 if not. Resource: host/network.
    HOST_NETWORK_CONNECTIVITY =
        ("host_network.connectivity", Gauge, ""), meter(ProbedNetwork, Sparse).state().boolean();
    /// The code of a [`GatewayStatus`](crate::GatewayStatus). Resource: host/network.
    HOST_NETWORK_STATUS = ("host_network.status", Gauge, ""), meter(ProbedNetwork, Sparse).state();
    /// 1 if another host is powered on, 0 if off. No built-in pollster reports it. Resource: the probed host.
    HOST_POWER = ("host.power", Gauge, ""), meter(ProbedHost, Regular).boolean();
    /// 1 if the BMC reports that the chassis is powered on, 0 if off. Resource: the host.
    IPMI_CHASSIS_POWER = ("hardware.ipmi.chassis.power", Gauge, ""), meter(OwnHost, Regular).state().boolean();
    /// libvirt's state of the domain (`virDomainState`), with its reason in the metadata. Resource:
    /// the instance's UUID.
    INSTANCE_STATE = ("instance.state", Gauge, ""), meter(OwnInstance, OnChange).state().uncached();
    /// The number of instances found by a complete poll. The poll's `instance.state` readings, one per instance, have
    /// the sequence numbers directly before this reading. Resource: the host.
    INSTANCE_ROUND = ("instance.round", Gauge, "instance"), meter(OwnHost, Sparse).uncached();
    /// Always 1, meaning that the instance exists. Resource: the instance's UUID. Ceilometer has the same meter.
    INSTANCE = ("instance", Gauge, "instance"), meter(Other, Only).uncached();
    /// libvirt's state of the domain (`virDomainState`). Resource: the instance's UUID. Ceilometer has the same meter.
    POWER_STATE = ("power.state", Gauge, ""), meter(Other, Only).uncached();
    /// The code of a [`FailReason`](crate::FailReason). Resource: host/pollster.
    POLLSTER_FAILED = ("pollster.failed", Gauge, ""), meter(OwnHost, Regular).state().uncached();
    /// The fraction of probes lost, 0 to 1. Resource: host/gateway.
    GATEWAY_LOSS_RATIO = ("storage_gateway.loss_ratio", Gauge, "ratio"), meter(OwnHost, Regular);
    /// A temperature sensor, as in Ceilometer. Resource: host-sensor.
    IPMI_TEMPERATURE = ("hardware.ipmi.temperature", Gauge, "C"), meter(OwnSensor, Regular);
    /// A voltage sensor.
    IPMI_VOLTAGE = ("hardware.ipmi.voltage", Gauge, "V"), meter(OwnSensor, Regular);
    /// A current sensor.
    IPMI_CURRENT = ("hardware.ipmi.current", Gauge, "A"), meter(OwnSensor, Regular);
    /// A fan sensor.
    IPMI_FAN = ("hardware.ipmi.fan", Gauge, "RPM"), meter(OwnSensor, Regular);
    /// A power sensor.
    IPMI_POWER = ("hardware.ipmi.power", Gauge, "W"), meter(OwnSensor, Regular);
}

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

impl Resource {
    /// Whether the meter holds the result of an external probe.
    pub fn is_probed(self) -> bool {
        matches!(self, ProbedHost | ProbedNetwork)
    }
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
    /// What the meter measures.
    pub resource: Resource,
    /// How often it is sampled.
    pub history: History,
    /// The values are discrete, so that a changed one is an event in `ha_change`.
    pub is_state: bool,
    /// 1 means up and 0 down. `ha_present` reports any other value as unknown.
    pub is_boolean: bool,
    /// The value differs in every poll, as a round-trip time does. The collector ignores it when it tests whether a
    /// host's datagram only repeats the previous one.
    pub is_volatile: bool,
    /// The writer looks the states up on demand instead of caching them. Such meters are polled rarely, and make up
    /// most of a fleet's states.
    pub is_uncached: bool,
}

/// The resources of the other meters, by the prefix of their names.
const RESOURCE_BY_PREFIX: [(&str, Resource); 3] = [
    ("storage_gateway.", OwnHost),
    ("host_network.", ProbedNetwork),
    ("hardware.ipmi.", OwnSensor),
];

/// Returns the properties of any meter. One that is not built in is a plain measurement.
#[inline]
pub fn properties(name: &str) -> Properties {
    if let Some(properties) = built_in(name) {
        return properties;
    }
    for (prefix, resource) in RESOURCE_BY_PREFIX {
        if name.starts_with(prefix) {
            return meter(resource, Regular);
        }
    }
    meter(Other, Regular)
}

/// Whether a meter's values are discrete states, so that a changed value is an event and not just another measurement.
pub fn is_state(name: &str) -> bool {
    properties(name).is_state
}

/// Whether a meter's readings make up an *instance poll*: one `instance.state` for each instance, then `instance.round`.
pub fn is_of_instance_poll(name: &str) -> bool {
    name == INSTANCE_STATE.name || name == INSTANCE_ROUND.name
}

/// Whether a collector may record only the arrival of an unchanged reading. A shutdown and a failed poll are compared
/// with other readings by their sequence numbers, and so are always stored.
pub fn may_stay_unwritten(name: &str) -> bool {
    let is_repeated_in_time = properties(name).history != Only;
    is_repeated_in_time && name != SHUTDOWN.name && name != POLLSTER_FAILED.name
}

/// Returns the names of the built-in meters that meet a condition, as the items of an SQL list: `'a', 'b'`.
pub fn sql_list(condition: impl Fn(&Properties) -> bool) -> String {
    let matching = BUILT_IN
        .iter()
        .filter(|(_, properties)| condition(properties));
    let quoted: Vec<String> = matching.map(|(name, _)| format!("'{name}'")).collect();
    quoted.join(", ")
}

/// The meters of external probes, as an SQL list.
pub fn probe_list() -> String {
    sql_list(|meter| meter.resource.is_probed())
}

/// The meters that exist only for history, as an SQL list. They are two thirds of all states, and no status shows them.
pub fn history_only_list() -> String {
    sql_list(|meter| meter.history == Only)
}

/// Returns properties with all flags off. The methods below each set one, as in `meter(OwnHost, Sparse).state()`.
const fn meter(resource: Resource, history: History) -> Properties {
    Properties {
        resource,
        history,
        is_state: false,
        is_boolean: false,
        is_volatile: false,
        is_uncached: false,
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

    const fn uncached(mut self) -> Self {
        self.is_uncached = true;
        self
    }
}
