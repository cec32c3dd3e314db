//! Resolves gateway host names in the background.
//!
//! Probe rounds use only cached addresses, so a hung resolver cannot delay them.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;

use ha_model::storage_probe;
use ha_support::metrics::metrics;

use crate::pollsters::storage_memory::SharedMemory;

metrics! {
    /// Name resolution metrics.
    METRICS:
    LOOKUPS = Counter::new("ceilometer_ha_name_lookups_total", &["result"], "DNS lookups of storage gateway names, by result")
        .last_label_is(|| vec!["done", "failed"]);
}

/// Interval between lookups when all names resolve.
pub(crate) const REFRESH: Duration = Duration::from_secs(60);
/// Interval between lookups while any name fails to resolve.
pub const RETRY: Duration = Duration::from_secs(2);

/// Returns the host names of the `configured` gateways and services, without duplicates. IP addresses are left out.
pub(crate) fn names_in(configured: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut names = Vec::new();
    for host in configured.iter().filter_map(|entry| host_of(entry)) {
        let is_address = host.parse::<IpAddr>().is_ok();
        if !is_address && seen.insert(host) {
            names.push(host.to_owned());
        }
    }
    names
}

/// Returns the host name or address of a gateway or service, without brackets. Returns `None` for a storage path.
pub(crate) fn host_of(entry: &str) -> Option<&str> {
    Some(storage_probe::server(entry)?.trim_matches(['[', ']']))
}

/// Resolves every name once, caches its addresses in `memory`, and returns the delay until the next refresh. A name
/// that fails to resolve keeps its cached addresses. Blocks on the resolver.
pub fn refresh(names: &[String], memory: &SharedMemory) -> Duration {
    let mut delay = REFRESH;
    for name in names {
        let addresses: Vec<IpAddr> = match (name.as_str(), 0).to_socket_addrs() {
            Ok(found) => found.map(|address| address.ip()).collect(),
            Err(_) => Vec::new(),
        };
        if addresses.is_empty() {
            LOOKUPS.inc(&["failed"]);
            delay = RETRY;
        } else {
            LOOKUPS.inc(&["done"]);
            memory.resolved(name, &addresses);
        }
    }
    delay
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_stops_resolving_keeps_its_address_and_counts_as_failed() {
        let memory = SharedMemory::default();
        let known: IpAddr = "192.0.2.1".parse().unwrap();
        // A name with an empty label fails without a DNS query.
        let name = "gateway..invalid";
        memory.resolved(name, &[known]);
        assert_eq!(refresh(&[name.to_owned()], &memory), RETRY);
        assert_eq!(memory.addresses_of(name), [known]);
        let both = refresh(&["127.0.0.1".to_owned(), name.to_owned()], &memory);
        assert_eq!(both, RETRY);
        let counted = ["done", "failed"].map(|result| LOOKUPS.one(&[result]).get());
        assert_eq!(counted, [1.0, 2.0]);
        let all_resolved = refresh(&["127.0.0.1".to_owned()], &memory);
        assert_eq!(all_resolved, REFRESH);
    }
}
