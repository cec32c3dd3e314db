//! Lists the addresses that identify this host to external probes.
//!
//! A ping reply from one of these addresses counts as evidence that the host is alive. The list therefore omits
//! addresses that can move to another machine or that also exist on other machines.

use std::io;
use std::net::IpAddr;

use nix::net::if_::if_indextoname;

use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::routes::{LOOPBACK, Routes};

/// Maximum number of reported addresses, so that the reading fits a small datagram. IPv4 addresses are kept first.
const ADDRESSES_MAX: usize = 16;

/// Name prefixes of NAT bridges, which have the same address on every host.
const NAT_BRIDGES: [&str; 7] = [
    "virbr", "docker", "podman", "cni", "lxcbr", "lxdbr", "incusbr",
];

/// The host's addresses, as last read.
#[derive(Default)]
pub(super) struct Addresses(Vec<KernelAddress>);

impl Addresses {
    /// The current addresses as sorted `ADDRESS/PREFIX` strings.
    pub(super) fn read(&mut self) -> io::Result<Vec<String>> {
        let mut routes = Routes::open()?;
        let mut current = routes.addresses()?;
        current.retain(|address| is_stable(address) && !is_on_nat_bridge(address));
        // Keep the previous addresses of a link without carrier, because NetworkManager and systemd-networkd remove
        // them.
        for previous in &self.0 {
            let is_present = current.iter().any(|one| one.address == previous.address);
            if !is_present && routes.lacks_carrier(previous.interface)? {
                current.push(*previous);
            }
        }
        current.sort_by_key(|one| one.address);
        current.dedup_by_key(|one| one.address);
        current.truncate(ADDRESSES_MAX);
        let text = |one: &KernelAddress| format!("{}/{}", one.address, one.prefix);
        let mut texts: Vec<String> = current.iter().map(text).collect();
        texts.sort();
        self.0 = current;
        Ok(texts)
    }
}

/// Returns whether the address is a stable global unicast address: it is not temporary and does not look like a virtual
/// IP.
fn is_stable(one: &KernelAddress) -> bool {
    // For IPv6, the secondary flag marks temporary addresses. Cluster managers add IPv6 virtual IPs as deprecated.
    let excluded = libc::IFA_F_SECONDARY | libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED;
    let is_in_subnet = match one.address {
        IpAddr::V4(address) => one.prefix < 32 && !address.is_link_local(),
        IpAddr::V6(_) => one.prefix < 128,
    };
    is_in_subnet
        && one.scope == libc::RT_SCOPE_UNIVERSE
        && u32::from(one.flags) & excluded == 0
        && one.interface != LOOPBACK
        && !one.address.is_multicast()
}

fn is_on_nat_bridge(one: &KernelAddress) -> bool {
    if_indextoname(one.interface).is_ok_and(|name| is_nat_bridge(&name.to_string_lossy()))
}

fn is_nat_bridge(name: &str) -> bool {
    // Docker names its networks br-ID, unlike OpenStack's br-ex or br-storage.
    let is_docker_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    NAT_BRIDGES.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(is_docker_id)
}
