//! Finds the host of a device from Pacemaker's `pcmk_host_list` and `pcmk_host_map`.
//!
//! Pure: no I/O and no clock.

use ha_model::is_same_host;

use super::bmc::is_bmc;
use super::entry::Entry;
use crate::problem::Problem;

/// The hosts of a `pcmk_host_map`, each with its port, which is a BMC's address if the device has no `ip`.
pub(super) fn host_map(map: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = map.split([';', ' ', '\t']).filter(|it| !it.is_empty());
    pairs.map(|pair| pair.split_once([':', '=']).unwrap_or((pair, "")))
}

/// Replaces the entry's host list and host map with its host.
pub(super) fn name_host(entry: &mut Entry<'_>) -> Result<(), Problem> {
    let [list, map] =
        ["pcmk_host_list", "pcmk_host_map"].map(|it| entry.get(it).unwrap_or_default());
    let listed = list
        .split([',', ';', ' ', '\t'])
        .filter(|it| !it.is_empty());
    let listed = listed.map(|host| ("pcmk_host_list", host));
    let mut hosts = listed.chain(host_map(map).map(|it| ("pcmk_host_map", it.0)));
    let Some((key, host)) = hosts.next() else {
        return Ok(());
    };
    if is_bmc(entry.get("agent").unwrap_or_default()) && hosts.any(|it| !is_same_host(host, it.1)) {
        let message = "one BMC is given several hosts; leave only its own in pcmk_host_list and pcmk_host_map";
        return Err(Problem::at(entry.line, message));
    }
    let host = host.to_owned();
    drop(hosts);
    entry
        .settings
        .retain(|it| !["host", "pcmk_host_list", "pcmk_host_map"].contains(&it.name));
    entry.set("host", key, host);
    Ok(())
}
