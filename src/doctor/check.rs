//! Lists the diagnostic checks. Their names are a stable interface in JSON output.
//!
//! Pure: no I/O and no clock.

use std::fmt;

use serde::Serialize;

/// What is looked at as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// A node and its agent, by `ceilometer-polling-ha --check`.
    Node,
    /// A controller, its database and the fleet that it knows, by `compute-ha doctor`.
    Controller,
}

/// Writes the list: variant, and of what it is a part.
macro_rules! checks {
    ($($(#[$doc:meta])* $variant:ident: [$($of:ident),+];)+) => {
        /// One thing that is looked at.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Check { $($(#[$doc])* $variant,)+ }

        impl Check {
            /// Every member, in the order in which they are shown.
            pub const ALL: &'static [Check] = &[$(Check::$variant),+];

            /// Of what it is a part.
            pub fn of(self) -> &'static [Subject] {
                match self { $(Check::$variant => &[$(Subject::$of),+]),+ }
            }
        }
    };
}

checks! {
    /// The hosts: what is wrong with them?
    Host: [Controller];
    /// The database: does it answer, and how soon?
    Database: [Controller];
    /// Its tables.
    Schema: [Controller];
    /// How many numbers are left for samples.
    Ids: [Controller];
    /// How long samples are kept.
    Retention: [Controller];
    /// The collector that runs here, and what it says of itself.
    Collector: [Controller];
    /// Two agents of one name.
    Identity: [Controller];
    /// The agent that runs here, and what it says of itself.
    Agent: [Node];
    /// The permission to ping, for each family of addresses.
    Icmp: [Node];
    /// One storage gateway; and, seen from a controller, which ones answer only a part of what the fleet asks.
    Gateway: [Node, Controller];
    /// What the gateways come to, by the quorum.
    Storage: [Node];
    /// The route to one gateway, beside the best one there was.
    Path: [Node];
    /// Whether packets as large as they may be get through.
    Mtu: [Node];
    /// libvirt.
    Libvirt: [Node];
    /// The way to one publisher's receiver.
    Publisher: [Node];
    /// How many interfaces readings leave by; and, seen from a controller, which ways bring nothing.
    Ways: [Node, Controller];
    /// The message broker, member by member.
    Broker: [Node, Controller];
    /// A queue in it.
    Queue: [Node, Controller];
    /// The clock of this machine.
    Clock: [Node, Controller];
    /// What the kernel grants of the receive buffer.
    Buffer: [Node, Controller];
    /// The secret that signs.
    Secret: [Node, Controller];
    /// The keys of hosts.
    Key: [Node, Controller];
    /// The directory of what must outlive a restart.
    State: [Node];
    /// The watchdog by which the node would reset itself.
    SelfFencing: [Node];
    /// What waits on the disk for the message broker.
    Spool: [Node];
    /// What could not be stored.
    Quarantine: [Controller];
}

impl fmt::Display for Check {
    /// The name in JSON.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
