//! Lists the diagnostic checks. Their names are a stable interface in JSON output.
//!
//! Pure: no I/O and no clock.

use std::fmt;

use serde::Serialize;

/// The kind of machine that a diagnostic run examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// A compute node and its agent, checked by `ceilometer-polling-ha --check`.
    Node,
    /// A controller, its database and the hosts recorded in that database, checked by `compute-ha doctor`.
    Controller,
}

/// Generates the `Check` enum from a list of variants and the subjects that each applies to.
///
/// For example, the entry `Clock: [Node, Controller];` defines the variant `Check::Clock`, adds it to `Check::ALL`, and
/// makes `Check::Clock.of()` return `[Subject::Node, Subject::Controller]`.
macro_rules! checks {
    (
        $(
            $(#[$doc:meta])*
            $variant:ident: [$($subject:ident),+];
        )+
    ) => {
        /// One diagnostic check.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Check {
            $( $(#[$doc])* $variant, )+
        }

        impl Check {
            /// All checks, in display order.
            pub const ALL: &'static [Check] = &[$(Check::$variant),+];

            /// Returns the subjects that this check applies to.
            pub fn of(self) -> &'static [Subject] {
                match self {
                    $( Check::$variant => &[$(Subject::$subject),+], )+
                }
            }
        }
    };
}

checks! {
    /// Problems of the fleet's hosts.
    Host: [Controller];
    /// Database reachability and latency.
    Database: [Controller];
    /// The database schema version.
    Schema: [Controller];
    /// The remaining range of sample IDs.
    Ids: [Controller];
    /// The retention period of samples.
    Retention: [Controller];
    /// The local collector's readiness.
    Collector: [Controller];
    /// Host names that are used by two agents at once.
    Identity: [Controller];
    /// The local agent's readiness.
    Agent: [Node];
    /// Permission to send ICMP echo requests, per address family.
    Icmp: [Node];
    /// On a node: reachability of one storage gateway. On a controller: gateways that fail to answer some of the
    /// fleet's probes.
    Gateway: [Node, Controller];
    /// Storage connectivity, derived from the gateways by the quorum rule.
    Storage: [Node];
    /// The route to one gateway, compared with the best route seen so far.
    Path: [Node];
    /// Whether packets of the full MTU reach their destination.
    Mtu: [Node];
    /// The connection to libvirt.
    Libvirt: [Node];
    /// Reachability of one publisher's destination.
    Publisher: [Node];
    /// On a node: how many network interfaces carry readings, as a measure of redundancy. On a controller: delivery
    /// paths on which no readings arrive.
    Ways: [Node, Controller];
    /// Each member of the RabbitMQ cluster.
    Broker: [Node, Controller];
    /// One RabbitMQ queue.
    Queue: [Node, Controller];
    /// The local clock's offset.
    Clock: [Node, Controller];
    /// The socket buffer size that the kernel grants.
    Buffer: [Node, Controller];
    /// The shared signing secret.
    Secret: [Node, Controller];
    /// The host keys.
    Key: [Node, Controller];
    /// The state directory, whose contents must survive a restart.
    State: [Node];
    /// The watchdog with which the node resets itself.
    SelfFencing: [Node];
    /// The disk spool of readings that await delivery to the broker.
    Spool: [Node];
    /// Quarantined messages, which could not be stored.
    Quarantine: [Controller];
}

impl fmt::Display for Check {
    /// Writes the name used in JSON output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
