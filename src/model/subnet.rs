//! Parses and matches IP subnets in CIDR notation.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// An address with a prefix length, such as `10.0.0.0/24` or `10.0.0.7/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet(IpNet);

impl Subnet {
    /// Parses `ADDRESS/PREFIX`.
    pub fn from_cidr(text: &str) -> Option<Subnet> {
        let (address, prefix) = text.split_once('/')?;
        let network = IpNet::new(address.parse().ok()?, prefix.parse().ok()?);
        network.ok().map(Subnet)
    }

    /// The address as written, including its host bits.
    pub fn address(&self) -> IpAddr {
        self.0.addr()
    }

    /// Whether an address lies in the subnet.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_addresses_with_the_same_prefix_and_family() {
        for (subnet, address, expected) in [
            ("10.0.0.7/24", "10.0.0.255", true),
            ("10.0.0.7/24", "10.0.1.0", false),
            ("10.0.0.7/32", "10.0.0.7", true),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "::1", false),
            ("fd00:20::/64", "fd00:20::9", true),
            ("fd00:20::/64", "fd00:20:0:1::9", false),
        ] {
            let subnet = Subnet::from_cidr(subnet).unwrap();
            let found = subnet.contains(address.parse().unwrap());
            assert_eq!(found, expected, "{address} in {subnet}");
        }
        for text in ["10.0.0.0", "10.0.0.0/33", "::/129", "10.0.0/8", "::/-1"] {
            assert_eq!(Subnet::from_cidr(text), None, "{text}");
        }
    }
}
