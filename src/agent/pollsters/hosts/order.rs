//! Orders a round's samples by when their hosts were first probed.
//!
//! A new host then changes only the round's last datagrams, and the collectors need not store the others again.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;

use ha_model::Sample;

/// How many hosts are remembered before the order starts afresh. This exceeds any observer's targets.
const HOSTS_MAX: usize = 65_536;

/// The position of each host that has been probed.
#[derive(Debug, Default)]
pub(super) struct HostOrder(HashMap<String, usize>);

impl HostOrder {
    /// Puts the samples of each host together. Those that are no probe results come last.
    pub(super) fn sort(&mut self, samples: &mut [Sample]) {
        if self.0.len() > HOSTS_MAX {
            self.0.clear();
        }
        samples.sort_by_cached_key(|sample| {
            let host = sample.probed_host();
            host.map_or(usize::MAX, |host| self.position(host))
        });
    }

    fn position(&mut self, host: &str) -> usize {
        if let Some(&position) = self.0.get(host) {
            return position;
        }
        let next = self.0.len();
        self.0.insert(host.to_owned(), next);
        next
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{UtcTime, meters};

    use super::*;

    #[test]
    fn new_hosts_follow_the_known_ones() {
        let mut order = HostOrder::default();
        let mut sorted = |resources: &[&str]| {
            let sample = |resource: &&str| {
                let meter = match resource.split_once('/') {
                    None => meters::HOST_CONNECTIVITY,
                    Some(("observer", _)) => meters::POLLSTER_FAILED,
                    Some(_) => meters::HOST_NETWORK_STATUS,
                };
                Sample::of_host(meter, 1, resource, UtcTime::from_unix_micros(0))
            };
            let mut samples: Vec<Sample> = resources.iter().map(sample).collect();
            order.sort(&mut samples);
            let resources: Vec<String> = samples
                .into_iter()
                .map(|sample| sample.resource_id)
                .collect();
            resources.join(" ")
        };
        assert_eq!(sorted(&["b", "c", "b/n", "c/n"]), "b b/n c c/n");
        assert_eq!(
            sorted(&["a", "c", "observer/x", "a/n", "c/n"]),
            "c c/n a a/n observer/x"
        );
    }
}
