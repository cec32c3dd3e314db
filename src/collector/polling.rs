//! The collector's background tasks that poll the database. They export the fleet metrics and the number of unused
//! sample IDs, compare external probes with the agents' own readings, and track how each host authenticates.
//!
//! Failures are not logged here, because the writer already logs the same database errors.

use std::sync::Arc;
use std::time::Duration;

use ha_db::{ChangeFeed, Database};
use ha_status::FleetStatus;
use ha_support::clock;
use ha_support::metrics::metrics;
use ha_wire::{KeyOwners, LegacyHosts};

use super::fleet;

metrics! {
    /// Metrics polled from the database.
    METRICS:
    HEADROOM = Gauge::new("ceilometer_ha_sample_id_headroom_ratio", &[],
        "Fraction of the sample.id range that is still unused");
}

/// Interval between checks of how many sample IDs remain. A database taken over from Ceilometer may run out of IDs. At
/// 10,000 samples per second, about 0.1 % of the `INT` range is used in this interval.
const HEADROOM_EVERY: Duration = Duration::from_secs(300);

/// The minimum pause between fleet snapshots. They are taken in the background, independently of scrapes.
const FLEET_EVERY: Duration = Duration::from_secs(5);

/// The shortest pause between two comparisons of external probes with agent readings.
const CROSS_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The pause after a query is at least the query's duration times this factor. A large fleet on a slow database is
/// therefore polled less often.
const PAUSE_FACTOR: u32 = 20;

/// While the database reports no changes, the fleet is still checked now and then. The pause between those checks is
/// this long for each host, for example 5 s for 100 hosts.
const IDLE_PAUSE_PER_HOST: Duration = Duration::from_millis(50);

/// The longest pause while nothing changes. It is short enough to keep the fleet metrics from expiring.
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(30);

/// How often to poll which hosts have their own keys. It matches the interval at which key use is recorded.
const KEYS_EVERY: Duration = Duration::from_secs(60);
/// The shorter polling interval that replaces `KEYS_EVERY` until the database has answered for the first time.
pub(super) const KEYS_EVERY_AT_FIRST: Duration = Duration::from_secs(1);

/// Keeps the sample ID headroom gauge up to date. Updates it once before returning.
pub(super) async fn watch_headroom(database: Arc<Database>) {
    let update = async move || {
        if let Ok(headroom) = database.sample_id_headroom().await {
            HEADROOM.set(&[], headroom);
        }
    };
    update().await;
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(HEADROOM_EVERY).await;
            update().await;
        }
    });
}

/// Keeps the fleet metrics up to date.
///
/// The metrics are computed from a *snapshot*, which is the status of every host and is expensive to read. While the
/// database reports no changes, only a *tally* is read: the number of hosts in each cluster and storage state, which
/// costs a tenth as much. If the tally is unchanged too, the metrics keep their values and are confirmed as current.
pub(super) async fn watch_fleet(database: Arc<Database>) {
    let mut feed = ChangeFeed::default();
    let mut due_at = clock::now();
    // The tally that was read with the exported snapshot. It is `None` if the next poll must take a new snapshot.
    let mut exported_tally = None;
    loop {
        let may_have_changed = poll_changes(&mut feed, &database).await;
        let begun = clock::now();
        if may_have_changed || begun >= due_at {
            let tally = database.storage_tally().await.ok();
            if let Some(tally) = &tally {
                due_at = begun + IDLE_PAUSE_MAX.min(IDLE_PAUSE_PER_HOST * tally.hosts());
            }
            let has_same_tally = tally.is_some() && tally == exported_tally;
            let is_unchanged = has_same_tally && !may_have_changed;
            let are_metrics_current = is_unchanged && fleet::keep_fresh(clock::now());
            if !are_metrics_current {
                exported_tally = match export_snapshot(&database).await {
                    Snapshot::ValidUntilChange => tally,
                    Snapshot::MayExpire | Snapshot::Unavailable => None,
                };
            }
        }
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(FLEET_EVERY.max(took * PAUSE_FACTOR)).await;
    }
}

/// Polls the database's log of state changes. Returns true if it has new entries, was reset or could not be read.
async fn poll_changes(feed: &mut ChangeFeed, database: &Database) -> bool {
    let Ok(changes) = feed.poll(database).await else {
        return true;
    };
    changes.is_reset || !changes.urgent.is_empty() || !changes.others.is_empty()
}

/// How long the metrics from a snapshot can be relied on.
enum Snapshot {
    /// They stay valid until the database reports a change.
    ValidUntilChange,
    /// Maintenance or an announced shutdown excuses a host's silence, and that can end without any reported change.
    MayExpire,
    /// The snapshot could not be read.
    Unavailable,
}

/// Updates the fleet metrics from a new snapshot.
async fn export_snapshot(database: &Database) -> Snapshot {
    let Some(status) = read_snapshot(database).await else {
        return Snapshot::Unavailable;
    };
    fleet::export(&status, clock::now());
    if status.host_details.values().any(|details| details.excused) {
        Snapshot::MayExpire
    } else {
        Snapshot::ValidUntilChange
    }
}

async fn read_snapshot(database: &Database) -> Option<FleetStatus> {
    let rows = database.fleet_in_brief().await.ok()?;
    let liveness = database.liveness().await.ok()?;
    // This is CPU-heavy with 10,000 hosts, and must not delay the writer.
    let status = tokio::task::spawn_blocking(move || FleetStatus::new(&rows, liveness));
    status.await.ok()
}

/// Keeps comparing external probe results with what the agents report.
pub(super) async fn run_cross_checks(database: Arc<Database>) {
    // The latest change that the last comparison covered. It is `None` if the comparison must be repeated.
    let mut compared_up_to = None;
    let mut due_at = clock::now();
    loop {
        let begun = clock::now();
        // The position of the newest entry in the database's log of state changes. If it has not moved since the last
        // comparison, the next one can wait until `due_at`.
        let latest_change = database.news_mark().await.ok().map(|mark| mark.change);
        let is_up_to_date = compared_up_to.is_some() && compared_up_to == latest_change;
        if !is_up_to_date || begun >= due_at {
            // A comparison is repeated if it fails, or if it returns true to ask for that.
            let must_repeat = database.cross_check().await.unwrap_or(true);
            compared_up_to = if must_repeat { None } else { latest_change };
            due_at = begun + IDLE_PAUSE_MAX;
        }
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(CROSS_CHECK_EVERY.max(took * PAUSE_FACTOR)).await;
    }
}

/// Tracks which hosts have their own keys and which still run a legacy agent, including what other
/// collectors have seen. Polls once before it returns.
pub(super) async fn watch_authentication(database: Arc<Database>) -> (KeyOwners, LegacyHosts) {
    let mut poller = AuthenticationPoller::default();
    let owners = poller.owners.clone();
    let legacy_hosts = poller.legacy_hosts.clone();
    poller.poll(&database).await;
    tokio::spawn(async move {
        loop {
            let pause = if poller.owners.are_loaded() {
                KEYS_EVERY
            } else {
                KEYS_EVERY_AT_FIRST
            };
            tokio::time::sleep(pause).await;
            poller.poll(&database).await;
        }
    });
    (owners, legacy_hosts)
}

#[derive(Default)]
struct AuthenticationPoller {
    owners: KeyOwners,
    legacy_hosts: LegacyHosts,
    /// The number of legacy hosts at the previous poll.
    legacy_count: usize,
}

impl AuthenticationPoller {
    async fn poll(&mut self, database: &Database) {
        let Ok(legacy) = database.legacy_hosts().await else {
            return;
        };
        // Load the legacy hosts before the key owners, because the consumers start as soon as the key owners are
        // loaded.
        self.legacy_hosts.load(&legacy);
        if legacy.len() != self.legacy_count {
            self.legacy_count = legacy.len();
            log_legacy_hosts(&legacy);
        }
        if let Ok(uses) = database.host_key_uses().await {
            self.owners
                .load(uses.iter().map(|key_use| key_use.host.as_str()));
        }
    }
}

fn log_legacy_hosts(hosts: &[String]) {
    /// How many hosts the warning names, so that it stays one readable line.
    const HOSTS_LOGGED_MAX: usize = 10;
    if hosts.is_empty() {
        tracing::info!("all agents of release 0.1 have been upgraded");
        return;
    }
    tracing::warn!(
        count = hosts.len(),
        hosts = hosts.get(..HOSTS_LOGGED_MAX).unwrap_or(hosts).join(", "),
        "agents of release 0.1 need upgrading: until then their readings are unfit for fencing, \
         and are accepted unless [collector] accept_legacy_agents is false"
    );
}
