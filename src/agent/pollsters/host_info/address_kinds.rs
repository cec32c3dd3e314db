//! Tells a host's own addresses from those that can move to another machine.

use std::net::IpAddr;

use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::routes::LOOPBACK;

/// Whether the address stays with this host. A virtual IP does not; it is typically a /32 or /128, or on loopback.
pub(super) fn is_stable(local: &KernelAddress) -> bool {
    let single_address_prefix = if local.address.is_ipv4() { 32 } else { 128 };
    let may_be_virtual_ip = local.prefix >= single_address_prefix || local.interface == LOOPBACK;
    is_primary_unicast(local) && !may_be_virtual_ip
}

/// Whether the address is a global unicast address that is neither secondary nor temporary.
pub(super) fn is_primary_unicast(local: &KernelAddress) -> bool {
    // For IPv6, the secondary flag marks temporary addresses. Cluster managers add IPv6 virtual IPs as deprecated.
    let excluded = libc::IFA_F_SECONDARY | libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED;
    let is_link_local = matches!(local.address, IpAddr::V4(address) if address.is_link_local());
    let is_global_unicast =
        local.scope == libc::RT_SCOPE_UNIVERSE && !is_link_local && !local.address.is_multicast();
    let has_excluded_flag = u32::from(local.flags) & excluded != 0;
    is_global_unicast && !has_excluded_flag
}
