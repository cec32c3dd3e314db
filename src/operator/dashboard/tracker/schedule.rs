//! Chooses which hosts to read next. Each priority has its own budget, measured in database rows.
//!
//! Reading a row takes about 20 µs of CPU time. Within each priority, the least recently read host comes first.
//!
//! A budget is a rate, like a token bucket. For example, after a pause of 250 ms, a rate of 20,000 rows per second
//! allows 5,000 rows, or 50 hosts of 100 rows each. The hosts that do not fit stay in the queue for the next step. A
//! host's cost is taken to be the number of rows that its last read returned.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time between two reads of a host. This catches changes that nothing else reveals, such as a renamed
/// instance.
pub(super) const REFRESH_PERIOD_MAX: Duration = Duration::from_secs(300);

/// The minimum rate of the rolling refresh, which rereads all hosts in turn even if no change is known. A fleet with
/// fewer rows than this is read in full every second.
const REFRESH_ROWS_PER_SECOND: f64 = 1000.0;

/// Additional refresh budget, in rows per second, for unsettled hosts. Their status is likely to change without a row
/// in the table `ha_change`, so only rereading them reveals it.
const UNSETTLED_ROWS_PER_SECOND: f64 = 500.0;

/// Budget for urgent changes, in rows per second of pause between polls. It limits their cost to 70% of a core.
const URGENT_ROWS_PER_SECOND: f64 = 120_000.0;

/// Budget for each non-urgent priority, in rows per second of pause between polls. It limits the cost to 30% of a core.
/// This leaves CPU time for the collector while a fleet is starting, and keeps the delay of urgent changes short.
const OTHER_ROWS_PER_SECOND: f64 = 20_000.0;

/// The row count assumed for a host that was never read.
const NEW_HOST_ROWS: usize = 60;

/// Why a host must be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// A periodic refresh without a known change.
    Refresh,
    /// The host is known to have changed, but not in an urgent way.
    Changed,
    /// A storage loss, a silence or a name conflict has begun or ended.
    Urgent,
}

/// Tracks when each host was last read and which hosts are waiting to be read.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    hosts: BTreeMap<String, LastRead>,
    /// The hosts that are queued for a read.
    waiting: BTreeMap<String, Priority>,
    /// The number of reads so far, from which each read gets its sequence number.
    read_count: u64,
    /// Limits the reads of hosts that wait with [`Priority::Urgent`].
    urgent_reads: Budget,
    /// Limits the reads of hosts that wait with [`Priority::Changed`].
    changed_reads: Budget,
    /// Limits the reads of hosts that wait with [`Priority::Refresh`].
    refresh_reads: Budget,
    /// Sets the pace at which all hosts, in turn, become due for a refresh.
    rolling_pace: Budget,
    /// Sets the pace at which unsettled hosts become due for an additional refresh.
    unsettled_pace: Budget,
}

#[derive(Debug, Clone, Copy)]
struct LastRead {
    /// The sequence number of this read among all reads.
    number: u64,
    rows: usize,
}

impl Schedule {
    /// Queues the hosts for a read. A host that is already waiting keeps the higher of its two priorities.
    pub(super) fn request(&mut self, hosts: impl IntoIterator<Item = String>, priority: Priority) {
        for host in hosts {
            let queued_priority = self.waiting.entry(host).or_insert(priority);
            *queued_priority = priority.max(*queued_priority);
        }
    }

    /// Records that a host was read. A host without rows is removed.
    pub(super) fn record_read(&mut self, host: &str, rows: usize) {
        self.waiting.remove(host);
        self.read_count += 1;
        let number = self.read_count;
        if rows == 0 {
            self.hosts.remove(host);
        } else {
            self.hosts
                .insert(host.to_owned(), LastRead { number, rows });
        }
    }

    /// Returns the known hosts, sorted by name.
    pub(super) fn hosts(&self) -> impl ExactSizeIterator<Item = &str> {
        self.hosts.keys().map(String::as_str)
    }

    /// Spends the row budget that accrued during `pause` on hosts that are waiting with this priority, and returns
    /// them. They stay in the queue until [`Self::record_read`] is called.
    pub(super) fn choose_waiting(
        &mut self,
        priority: Priority,
        pause: Duration,
    ) -> BTreeSet<String> {
        let (budget, rate) = match priority {
            Priority::Urgent => (&mut self.urgent_reads, URGENT_ROWS_PER_SECOND),
            Priority::Changed => (&mut self.changed_reads, OTHER_ROWS_PER_SECOND),
            Priority::Refresh => (&mut self.refresh_reads, OTHER_ROWS_PER_SECOND),
        };
        let waiting = self
            .waiting
            .iter()
            .filter(|(_, requested)| **requested == priority)
            .map(|(host, _)| host.as_str());
        budget.spend(rate * pause.as_secs_f64(), waiting, &self.hosts)
    }

    /// Spends the refresh budgets that accrued during `elapsed`, and returns the hosts to refresh.
    pub(super) fn choose_for_refresh<'a>(
        &mut self,
        unsettled: impl Iterator<Item = &'a str>,
        elapsed: Duration,
    ) -> BTreeSet<String> {
        let seconds = elapsed.as_secs_f64();
        let fleet_rows: usize = self.hosts.values().map(|last| last.rows).sum();
        // A large fleet needs a higher rate to read every host within the maximum period.
        let rate_for_max_period = fleet_rows as f64 / REFRESH_PERIOD_MAX.as_secs_f64();
        let rolling_rows = REFRESH_ROWS_PER_SECOND.max(rate_for_max_period) * seconds;
        let all_hosts = self.hosts.keys().map(String::as_str);
        let mut due = self
            .rolling_pace
            .spend(rolling_rows, all_hosts, &self.hosts);

        let unsettled_rows = UNSETTLED_ROWS_PER_SECOND * seconds;
        due.extend(
            self.unsettled_pace
                .spend(unsettled_rows, unsettled, &self.hosts),
        );
        due
    }
}

/// Limits the rows that are read over a series of calls. Hosts are read whole, so a call may exceed its allowance, and
/// the excess is deducted from the next call's. Unused allowance is not saved up.
#[derive(Debug, Default)]
struct Budget {
    /// The number of rows by which earlier calls exceeded their allowance.
    excess_rows: f64,
}

impl Budget {
    /// Chooses hosts until their rows use up `allowed_rows`. The last host chosen may exceed the allowance.
    fn spend<'a>(
        &mut self,
        allowed_rows: f64,
        hosts: impl Iterator<Item = &'a str>,
        last_reads: &BTreeMap<String, LastRead>,
    ) -> BTreeSet<String> {
        let mut candidates: Vec<Candidate<'a>> = hosts
            .map(|host| Candidate::new(host, last_reads.get(host)))
            .collect();
        // Hosts that were never read come first, and then the least recently read ones.
        candidates.sort_unstable_by_key(|candidate| (candidate.last_read_number, candidate.host));

        let mut rows_left = allowed_rows - self.excess_rows;
        let mut chosen = BTreeSet::new();
        for candidate in candidates {
            if rows_left <= 0.0 {
                break;
            }
            rows_left -= candidate.expected_rows as f64;
            chosen.insert(candidate.host.to_owned());
        }
        self.excess_rows = if rows_left < 0.0 { -rows_left } else { 0.0 };
        chosen
    }
}

/// A host on which a budget may be spent.
struct Candidate<'a> {
    host: &'a str,
    /// `None` if the host was never read.
    last_read_number: Option<u64>,
    expected_rows: usize,
}

impl<'a> Candidate<'a> {
    fn new(host: &'a str, last_read: Option<&LastRead>) -> Self {
        Candidate {
            host,
            last_read_number: last_read.map(|read| read.number),
            expected_rows: last_read.map_or(NEW_HOST_ROWS, |read| read.rows),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn fleet(hosts: usize, rows: usize) -> Schedule {
        let mut schedule = Schedule::default();
        for host in 0..hosts {
            schedule.record_read(&format!("{host:05}"), rows);
        }
        schedule
    }

    #[test]
    fn refresh_reads_small_fleets_every_second_and_large_fleets_within_max_period() {
        assert_eq!(
            fleet(50, 20)
                .choose_for_refresh(iter::empty(), SECOND)
                .len(),
            50
        );
        let mut schedule = fleet(10_000, 60);
        let mut read = BTreeSet::new();
        for _ in 0..REFRESH_PERIOD_MAX.as_secs() / 5 {
            let due = schedule.choose_for_refresh(iter::once("09999"), 5 * SECOND);
            assert!(due.contains("09999") && due.len() < 170, "{}", due.len());
            for host in &due {
                schedule.record_read(host, 60);
            }
            read.extend(due);
        }
        assert_eq!(read.len(), 10_000);
    }

    #[test]
    fn backlog_does_not_delay_urgent_hosts_or_starve_other_hosts() {
        let mut schedule = fleet(1000, 100);
        let mut read = BTreeSet::new();
        let all: Vec<_> = schedule.hosts().map(str::to_owned).collect();
        schedule.request(["00999".to_owned()], Priority::Urgent);
        schedule.request(all.clone(), Priority::Changed);
        let urgent = schedule.choose_waiting(Priority::Urgent, SECOND);
        assert_eq!(urgent, BTreeSet::from(["00999".to_owned()]));
        schedule.record_read("00999", 100);
        for _ in 0..5 {
            schedule.request(all.clone(), Priority::Changed);
            let chosen = schedule.choose_waiting(Priority::Changed, SECOND);
            assert_eq!(chosen.len(), 200);
            for host in &chosen {
                schedule.record_read(host, 100);
            }
            read.extend(chosen);
        }
        assert_eq!(read.len(), 1000);
    }
}
