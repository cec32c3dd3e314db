//! Describes the local end of the path to a target: link state, route type and subnet.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The state of the local end of the path to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PathState {
    /// A route exists via the expected interface, and its link is up.
    Usable,
    /// A route exists, but the interface's link is down.
    LinkDown,
    /// There is no route via the expected interface.
    NoRoute,
    /// The configured interface does not exist.
    NoInterface,
    /// The configured source address is not on this host.
    NoAddress,
    /// The route moved to another interface during the round.
    Elsewhere,
}

impl PathState {
    /// Whether probes can be sent. Probes are sent even if the link is reported as down, because a reply would prove
    /// that the path works.
    pub(crate) fn can_send(self) -> bool {
        matches!(self, PathState::Usable | PathState::LinkDown)
    }
}

/// How directly a route reaches an address, ordered from least to most direct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Directness {
    /// Through the default router.
    DefaultRoute,
    /// Through a router, by a specific route.
    OwnRoute,
    /// On a directly connected subnet.
    Neighbour,
}

impl Directness {
    /// Returns a phrase that describes the route type in messages.
    pub fn words(self) -> &'static str {
        match self {
            Directness::DefaultRoute => "over the default route",
            Directness::OwnRoute => "over a specific route",
            Directness::Neighbour => "on the local subnet",
        }
    }
}

/// The route from this node to one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The route type.
    pub directness: Directness,
    /// The local address in the outgoing network.
    pub from: IpAddr,
}

/// The local end of the path to one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalPath {
    /// Whether the path is usable, or why not.
    pub state: PathState,
    /// The index of the outgoing interface.
    pub interface: Option<u32>,
    /// The path MTU as known locally. The route's MTU may be lower than the interface's.
    pub mtu: Option<u32>,
    /// The route details, if they were requested.
    pub route: Option<Route>,
}

impl LocalPath {
    /// Creates a path that has only a state and no interface.
    pub fn unusable(state: PathState) -> Self {
        LocalPath {
            state,
            interface: None,
            mtu: None,
            route: None,
        }
    }
}

/// The subnet of a local address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceNetwork {
    address: IpAddr,
    bits: u32,
}

impl SourceNetwork {
    /// Creates the subnet of `address` with prefix length `bits`. An IPv6 /128 address, as assigned by DHCP, is treated
    /// as a /64, because it can change within its network.
    pub fn of(address: IpAddr, bits: u32) -> Self {
        let bits = match address {
            IpAddr::V6(_) if bits >= 128 => 64,
            IpAddr::V6(_) => bits,
            IpAddr::V4(_) => bits.min(32),
        };
        SourceNetwork { address, bits }
    }

    /// Whether the subnet contains an address.
    pub fn contains(&self, other: IpAddr) -> bool {
        let bits = u8::try_from(self.bits).unwrap_or(u8::MAX);
        IpNet::new(self.address, bits).is_ok_and(|network| network.contains(&other))
    }
}

impl std::fmt::Display for SourceNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SourceNetwork { address, bits } = self;
        write!(f, "{address}/{bits}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_contains_only_its_own_addresses() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (local, bits, other, expected) in [
            ("10.77.1.2", 24, "10.77.1.254", true),
            ("10.77.1.2", 24, "10.77.2.2", false),
            ("10.77.1.2", 0, "192.0.2.1", true),
            ("10.77.1.2", 32, "10.77.1.2", true),
            ("10.77.1.2", 32, "10.77.1.3", false),
            ("fd77:1::2", 64, "fd77:1::ffff", true),
            ("fd77:1::2", 128, "fd77:1::ffff", true),
            ("fd77:1::2", 127, "fd77:1::4", false),
            ("fd77:1::2", 0, "10.77.1.2", false),
        ] {
            let subnet = SourceNetwork::of(ip(local), bits);
            assert_eq!(subnet.contains(ip(other)), expected, "{subnet} {other}");
        }
    }
}
