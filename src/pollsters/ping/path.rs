//! Describes the local end of the path to a target: link state, route type and subnet.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// What our own side of the path to one target looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PathState {
    /// There is a route by the right interface, and its link is up.
    Usable,
    /// There is a route, but the interface has no link.
    LinkDown,
    /// No route by the right interface.
    NoRoute,
    /// The interface that it should go by doesn't exist.
    NoInterface,
    /// The source address that it should go from isn't on this host.
    NoAddress,
    /// The route led by one interface when the round began and leads by another one now.
    Elsewhere,
}

impl PathState {
    /// Whether probes can be tried. Without a link they still are: an answer would outweigh what
    /// the link says of itself.
    pub fn can_send(self) -> bool {
        matches!(self, PathState::Usable | PathState::LinkDown)
    }
}

/// How directly a route leads to an address, the least direct first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Directness {
    /// By a router that is there for everything that has no other route.
    DefaultRoute,
    /// By a router, for addresses such as this one.
    OwnRoute,
    /// It is on a link of ours.
    Neighbour,
}

impl Directness {
    /// How to say it.
    pub fn words(self) -> &'static str {
        match self {
            Directness::DefaultRoute => "over the default route",
            Directness::OwnRoute => "over a specific route",
            Directness::Neighbour => "on the local subnet",
        }
    }
}

/// How packets to one target leave this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// How directly they get there.
    pub directness: Directness,
    /// Our own address in the network that they leave by.
    pub from: IpAddr,
}

/// Our own side of the path to one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalPath {
    /// Whether there is one.
    pub state: PathState,
    /// The interface that it leaves by.
    pub interface: Option<u32>,
    /// The largest packet that goes this way in one piece as far as our side knows: its route may say
    /// less than the interface.
    pub mtu: Option<u32>,
    /// How it leads there, for who asks.
    pub route: Option<Route>,
}

impl LocalPath {
    /// A path that can't be used.
    pub fn unusable(state: PathState) -> Self {
        LocalPath {
            state,
            interface: None,
            mtu: None,
            route: None,
        }
    }
}

/// A network that an address of ours is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    address: IpAddr,
    bits: u32,
}

impl Subnet {
    /// The one of this address whose first bits are the network's. An IPv6 address that stands alone, as DHCP gives
    /// them, counts as one of the usual 64 bits: it changes within its network.
    pub fn of(address: IpAddr, bits: u32) -> Self {
        let bits = match address {
            IpAddr::V6(_) if bits >= 128 => 64,
            IpAddr::V6(_) => bits,
            IpAddr::V4(_) => bits.min(32),
        };
        Subnet { address, bits }
    }

    /// Whether an address is in it.
    pub fn contains(&self, other: IpAddr) -> bool {
        let bits = |address: IpAddr| match address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        };
        let common_bits = (bits(self.address) ^ bits(other)).leading_zeros();
        self.address.is_ipv4() == other.is_ipv4() && common_bits >= self.bits
    }
}

impl std::fmt::Display for Subnet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Subnet { address, bits } = self;
        write!(f, "{address}/{bits}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_holds_its_addresses_and_no_others() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (ours, bits, other, expected) in [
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
            let subnet = Subnet::of(ip(ours), bits);
            assert_eq!(subnet.contains(ip(other)), expected, "{subnet} {other}");
        }
    }
}
