//! Spreads the reads that no decision is waiting for over several passes.
//!
//! When the database is overloaded, the readings of every host become overdue. Reading all those hosts in each pass
//! would prolong the overload, and make the pass too slow for a failover to act on.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

/// The maximum number of hosts that one pass takes from the backlog.
const HOSTS_PER_PASS: usize = 128;

/// The hosts that wait to be read. They are taken in rotation.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    hosts: BTreeSet<String>,
    last_taken: String,
}

impl Backlog {
    pub(super) fn add(&mut self, host: String) {
        self.hosts.insert(host);
    }

    pub(super) fn take(&mut self) -> Vec<String> {
        // Continue after the last host taken, so that hosts that are added again cannot starve the others.
        let later = self.hosts.iter().filter(|host| **host > self.last_taken);
        let earlier = self.hosts.iter().filter(|host| **host <= self.last_taken);
        let taken: Vec<String> = later.chain(earlier).take(HOSTS_PER_PASS).cloned().collect();
        for host in &taken {
            self.hosts.remove(host);
        }
        self.last_taken = taken.last().cloned().unwrap_or_default();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_are_added_again_do_not_starve_the_others() {
        let mut backlog = Backlog::default();
        let mut taken = BTreeSet::new();
        for _ in 0..3 {
            for number in 0..3 * HOSTS_PER_PASS {
                backlog.add(number.to_string());
            }
            taken.extend(backlog.take());
        }
        assert_eq!(taken.len(), 3 * HOSTS_PER_PASS);
    }
}
