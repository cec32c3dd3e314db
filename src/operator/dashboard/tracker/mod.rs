//! Keeps a summary of the fleet up to date by reading only the hosts that have changed or are due for a refresh.
//!
//! | step | when | finds |
//! |---|---|---|
//! | poll | every call | rows in `ha_change`, silence and name conflicts |
//! | roster | every 1 to 10 s | added, removed and restarted agents, overdue readings, times last seen |
//! | rolling refresh | with the roster | everything else |
//!
//! The poll reads the table `ha_change`, in which the collectors record each change of a value. The roster is the list
//! of all agents and collectors, with one row for each. The rolling refresh rereads all hosts in turn, to catch what
//! the other two miss. These steps only name the hosts to read. [`schedule`] then limits how many of them are read at
//! once, with a budget of database rows that grows with the time since the last step.
//!
//! The rows go into a summary per host. A rebuild combines all summaries into a new [`Overview`] of the fleet.

mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ha_db::{ChangeFeed, Database, HEARTBEAT_AGE_MICROS_MAX, Roster, StoreError};
use ha_model::CollectorRow;
use ha_status::{Contested, FleetSummary, FleetView, InstanceIndex};
use ha_support::clock;

use self::schedule::{Priority, REFRESH_PERIOD_MAX, Schedule};
use crate::fleet_status::CHUNK_HOSTS;

/// Pause between reads of the roster (the list of agents), per host in the fleet. Scaling the pause with the fleet
/// keeps the cost of these reads at about 2% of a core.
const ROSTER_PAUSE_PER_HOST: Duration = Duration::from_millis(5);
/// Minimum pause between roster reads, used for up to 200 hosts. It equals the shortest interval at which agents
/// usually report.
const ROSTER_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause between roster reads, used for 2,000 hosts or more. It limits how stale the last-seen times on a page
/// can be.
const ROSTER_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Delay, per host in the fleet, before non-urgent changes trigger a rebuild of the status. Changes are batched because
/// a rebuild takes 20 µs per host.
const REBUILD_PAUSE_PER_HOST: Duration = Duration::from_micros(500);

/// The database counts as overloaded if a collector's heartbeat within the last minute took longer than this many
/// seconds to be stored.
const OVERLOAD_LAG_SECONDS: f64 = 2.0;
/// While the database is overloaded, all read budgets are divided by this number, so that the dashboard does not slow
/// down the collectors' writes further.
const OVERLOAD_DIVISOR: u32 = 20;

/// The status of the fleet, excluding healthy instances, together with the data needed to read those instances on
/// demand.
#[derive(Debug)]
pub(super) struct Overview {
    pub(super) status: FleetView,
    pub(super) index: InstanceIndex,
    pub(super) contested: Contested,
}

/// The incrementally updated state of the fleet. It must be recreated after an error.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    /// Reports which hosts have changed since the previous step, and reads the roster.
    feed: ChangeFeed,
    schedule: Schedule,
    /// The condensed rows of every host, as last read.
    summary: FleetSummary,
    /// The collectors whose heartbeat was overdue at the last roster read.
    silent_collectors: BTreeSet<String>,
    /// Whether a collector's writes lagged at the last overview; see `OVERLOAD_LAG_SECONDS`.
    is_overloaded: bool,
    /// Whether changed hosts were read since the last overview.
    has_changes: bool,
    /// The times of the last step, roster read and rebuild. `None` before the first step.
    times: Option<Times>,
}

#[derive(Debug, Clone, Copy)]
struct Times {
    /// When the last step ended.
    stepped_at: Instant,
    roster_read_at: Instant,
    rebuilt_at: Instant,
}

impl Tracker {
    /// Reads the hosts that have changed or are due for a refresh at `now`. Returns a new overview, or `None` if the
    /// previous overview is still valid.
    pub(super) async fn step(
        &mut self,
        database: &Database,
        now: Instant,
    ) -> Result<Option<Overview>, StoreError> {
        let began = clock::now();
        // After a long time without clients, every host is due for a refresh, so start again from scratch.
        let is_up_to_date = self
            .times
            .is_some_and(|times| now - times.stepped_at < REFRESH_PERIOD_MAX);
        if !is_up_to_date {
            *self = Tracker::default();
        }
        let changed = self.feed.poll(database).await?;
        let (mut times, must_rebuild) = match self.times {
            Some(mut times) if !changed.is_reset => {
                self.schedule.request(changed.urgent, Priority::Urgent);
                self.schedule.request(changed.others, Priority::Changed);
                let must_rebuild = self.read_due_hosts(database, now, &mut times).await?;
                (times, must_rebuild)
            }
            // There is no usable earlier state, or the feed cannot tell what changed, for example after the database
            // was restored. Read every host, and always rebuild.
            _ => (self.read_all_hosts(database, now).await?, true),
        };
        let mut overview = None;
        if must_rebuild {
            overview = Some(self.build_overview(database).await?);
            times.rebuilt_at = now;
        }
        // The budgets accrue only during the pause between steps, so record when this step ended. The end is derived
        // from `now`, which tests set to a virtual time.
        let step_duration = clock::now() - began;
        times.stepped_at = now + step_duration;
        self.times = Some(times);
        Ok(overview)
    }

    /// Reads every host, and returns the times from which the next step counts.
    async fn read_all_hosts(
        &mut self,
        database: &Database,
        now: Instant,
    ) -> Result<Times, StoreError> {
        let roster = self.feed.roster(database).await?;
        self.silent_collectors = silent_collector_names(&roster.collectors);
        // Known hosts that have left the roster are read too, because a read that finds no rows removes them.
        let scheduled_hosts = self.schedule.hosts().map(str::to_owned);
        let agents = roster.agents.into_iter().map(|agent| agent.reporter);
        let all: BTreeSet<String> = agents.chain(scheduled_hosts).collect();
        self.read_hosts(database, all).await?;
        Ok(Times {
            stepped_at: now,
            roster_read_at: now,
            rebuilt_at: now,
        })
    }

    /// Reads the roster if it is due, and as many queued hosts as the budgets allow. Returns whether to rebuild the
    /// overview.
    async fn read_due_hosts(
        &mut self,
        database: &Database,
        now: Instant,
        times: &mut Times,
    ) -> Result<bool, StoreError> {
        let host_count = u32::try_from(self.schedule.hosts().len()).unwrap_or(u32::MAX);
        let budget_time = self.budget_time(now - times.stepped_at);

        let urgent = self.schedule.choose_waiting(Priority::Urgent, budget_time);
        let has_urgent_changes = !urgent.is_empty();

        // The roster comes before the other two priorities, because it queues hosts for them.
        let since_roster = now - times.roster_read_at;
        let is_roster_due = since_roster >= roster_pause(host_count, has_urgent_changes);
        if is_roster_due {
            times.roster_read_at = now;
            let roster = self.feed.roster(database).await?;
            self.apply_roster(roster);
            self.request_refresh(self.budget_time(since_roster));
        }

        let changed = self.schedule.choose_waiting(Priority::Changed, budget_time);
        if has_urgent_changes || !changed.is_empty() {
            self.has_changes = true;
        }
        let refreshed = self.schedule.choose_waiting(Priority::Refresh, budget_time);

        let mut hosts_to_read = urgent;
        hosts_to_read.extend(changed);
        hosts_to_read.extend(refreshed);
        self.read_hosts(database, hosts_to_read).await?;

        // Urgent changes and a new roster are shown at once. Other changes are batched.
        let is_rebuild_pause_over = now - times.rebuilt_at >= REBUILD_PAUSE_PER_HOST * host_count;
        let are_batched_changes_due = self.has_changes && is_rebuild_pause_over;
        Ok(has_urgent_changes || is_roster_due || are_batched_changes_due)
    }

    /// Returns how much of `elapsed` counts towards the budgets, which grant rows per second.
    fn budget_time(&self, elapsed: Duration) -> Duration {
        if self.is_overloaded {
            elapsed / OVERLOAD_DIVISOR
        } else {
            elapsed
        }
    }

    /// Schedules as much of the rolling refresh as the budget for `elapsed` allows.
    fn request_refresh(&mut self, elapsed: Duration) {
        // An unsettled host is one whose status is likely to change without a row in `ha_change`. Such hosts are
        // refreshed more often than the others.
        let due = self
            .schedule
            .choose_for_refresh(self.summary.unsettled(), elapsed);
        self.schedule.request(due, Priority::Refresh);
    }

    /// Schedules a read of each host that has changed according to the roster.
    fn apply_roster(&mut self, roster: Roster) {
        // Start with the hosts that have an overdue polling round or publisher since the previous roster.
        let mut changed = roster.expired;
        // Each host that the roster lists is removed from this set below.
        let mut unlisted: BTreeSet<&str> = self.schedule.hosts().collect();
        // When a collector falls silent, the states of its hosts become unknown. Read those hosts again whenever their
        // collector falls silent or recovers.
        let silent = silent_collector_names(&roster.collectors);
        let changed_collectors: BTreeSet<String> = silent
            .symmetric_difference(&self.silent_collectors)
            .cloned()
            .collect();
        self.silent_collectors = silent;
        for agent in roster.agents {
            let name = agent.reporter.clone();
            let was_known = unlisted.remove(name.as_str());
            let has_collector_changed = changed_collectors.contains(&agent.collector);
            // This stores the time last seen, which needs no read of the host's rows.
            let has_restarted_or_resumed = self.summary.update_contact(roster.now, agent);
            if has_restarted_or_resumed || !was_known || has_collector_changed {
                changed.push(name);
            }
        }
        // The remaining hosts have left the roster. A read that finds no rows removes them.
        changed.extend(unlisted.into_iter().map(str::to_owned));
        self.schedule.request(changed, Priority::Changed);
    }

    /// Reads the hosts into the summary, and records in the schedule how many rows each of them has.
    async fn read_hosts(
        &mut self,
        database: &Database,
        hosts: impl IntoIterator<Item = String>,
    ) -> Result<(), StoreError> {
        let hosts: Vec<_> = hosts.into_iter().collect();
        for names in hosts.chunks(CHUNK_HOSTS) {
            let fleet = database.fleet_of(names).await?;
            self.summary.update(names, &fleet);
            let mut row_counts: BTreeMap<&str, usize> = BTreeMap::new();
            for state in &fleet.states {
                *row_counts.entry(&state.reporter).or_default() += 1;
            }
            for agent in &fleet.reporters {
                *row_counts.entry(&agent.reporter).or_default() += 1;
            }
            for name in names {
                let row_count = row_counts.get(name.as_str()).copied().unwrap_or(0);
                self.schedule.record_read(name, row_count);
            }
        }
        Ok(())
    }

    /// Builds the fleet's status from the summary, and notes whether the database is overloaded.
    async fn build_overview(&mut self, database: &Database) -> Result<Overview, StoreError> {
        // Reread the hosts with an instance that has become a duplicate, or has ceased to be one.
        let affected = self.summary.compare_instances();
        self.read_hosts(database, affected).await?;
        self.has_changes = false;
        let liveness = database.liveness().await?;
        // With an empty list of hosts, the query returns only the current time and the collectors.
        let current = database.fleet_of(&[]).await?;
        self.is_overloaded = current.collectors.iter().any(has_slow_writes);
        let status = || {
            self.summary
                .status(current.now, &current.collectors, liveness)
        };
        Ok(Overview {
            status: tokio::task::block_in_place(status),
            index: self.summary.index(),
            contested: self.summary.contested(),
        })
    }
}

/// Returns the time that must pass between two reads of the roster.
fn roster_pause(host_count: u32, has_urgent_changes: bool) -> Duration {
    let pause = (ROSTER_PAUSE_PER_HOST * host_count).clamp(ROSTER_PAUSE_MIN, ROSTER_PAUSE_MAX);
    // Reading the roster would delay an urgent change, so it is postponed unless it is long overdue.
    if has_urgent_changes { pause * 2 } else { pause }
}

/// Whether a collector's last heartbeat is recent, and was slow to be stored.
fn has_slow_writes(collector: &CollectorRow) -> bool {
    let is_within_last_minute = collector.age_seconds < 60.0;
    is_within_last_minute && collector.lag_seconds > OVERLOAD_LAG_SECONDS
}

/// Returns the names of the collectors whose heartbeat is overdue.
fn silent_collector_names(collectors: &[CollectorRow]) -> BTreeSet<String> {
    collectors
        .iter()
        .filter(|row| row.age_seconds * 1e6 > HEARTBEAT_AGE_MICROS_MAX as f64)
        .map(|row| row.collector.clone())
        .collect()
}

#[cfg(test)]
mod tests;
