//! Finds the host of a device from Pacemaker's `pcmk_host_list` and `pcmk_host_map`.
//!
//! Pure: no I/O and no clock.

use ha_model::is_same_host;

use super::bmc::is_bmc;
use super::entry::Entry;
use crate::problem::Problem;

/// The hosts of a `pcmk_host_map`, each with its port, which is a BMC's address if the device has no `ip`.
pub(super) fn host_map(map: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = map.split([';', ' ', '\t']).filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once([':', '=']).unwrap_or((pair, "")))
}

/// Replaces the entry's host list and host map with its host.
pub(super) fn set_host(entry: &mut Entry<'_>) -> Result<(), Problem> {
    let list = entry.get("pcmk_host_list").unwrap_or_default();
    let map = entry.get("pcmk_host_map").unwrap_or_default();
    let listed = list
        .split([',', ';', ' ', '\t'])
        .filter(|host| !host.is_empty())
        .map(|host| ("pcmk_host_list", host));
    let mapped = host_map(map).map(|(host, _)| ("pcmk_host_map", host));
    let mut hosts = listed.chain(mapped);
    let Some((key, host)) = hosts.next() else {
        return Ok(());
    };
    // Other devices, such as PDUs, may serve several hosts.
    let agent = entry.get("agent").unwrap_or_default();
    if is_bmc(agent) && hosts.any(|(_, other)| !is_same_host(host, other)) {
        let message = "one BMC is given several hosts; leave only its own in pcmk_host_list and pcmk_host_map";
        return Err(Problem::at(entry.line, message));
    }
    let host = host.to_owned();
    // The iterator borrows the entry.
    drop(hosts);
    entry
        .settings
        .retain(|setting| !matches!(setting.name, "host" | "pcmk_host_list" | "pcmk_host_map"));
    entry.set("host", key, host);
    Ok(())
}
