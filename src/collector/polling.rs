//! The collector's background tasks that poll the database. They export the fleet metrics and the number of unused
//! sample IDs, compare external probes with the agents' own readings, and track which hosts have their own keys.
//!
//! Failures are not logged here, because the writer already logs the same database errors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_db::{ChangeFeed, Database};
use ha_status::FleetView;
use ha_support::clock;
use ha_support::log::or_warn;
use ha_support::metrics::metrics;
use ha_wire::KeyOwners;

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
    update_headroom(&database).await;
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(HEADROOM_EVERY).await;
            update_headroom(&database).await;
        }
    });
}

async fn update_headroom(database: &Database) {
    if let Some(headroom) = or_warn(database.sample_id_headroom().await) {
        HEADROOM.set(&[], headroom);
    }
}

/// Keeps the fleet metrics up to date.
///
/// The metrics are computed from a *snapshot*, which is the status of every host and is expensive to read. While the
/// database reports no changes, a cheaper check is made now and then: it reads only the number of hosts in each cluster
/// and storage state. If those counts are unchanged too, the metrics keep their values.
pub(super) async fn watch_fleet(database: Arc<Database>) {
    let mut feed = ChangeFeed::default();
    let mut next_idle_check = clock::now();
    // The host counts that were read with the exported snapshot. `None` forces a new snapshot at the next check.
    let mut exported_counts = None;
    loop {
        let may_have_changed = poll_changes(&mut feed, &database).await;
        let started = clock::now();
        if may_have_changed || started >= next_idle_check {
            let counts = or_warn(database.storage_tally().await);
            if let Some(counts) = &counts {
                next_idle_check = started + idle_pause(counts.hosts());
            }

            let has_same_counts = counts.is_some() && counts == exported_counts;
            let now = clock::now();
            if !may_have_changed && has_same_counts && fleet::is_fresh(now) {
                fleet::mark_fresh(now);
            } else {
                exported_counts = match export_snapshot(&database).await {
                    Snapshot::ValidUntilChange => counts,
                    Snapshot::MayExpire | Snapshot::Unavailable => None,
                };
            }
        }
        pause_after_query(started, FLEET_EVERY).await;
    }
}

/// The pause between two checks of a fleet of this size, while the database reports no changes.
fn idle_pause(hosts: u32) -> Duration {
    IDLE_PAUSE_MAX.min(IDLE_PAUSE_PER_HOST * hosts)
}

/// Sleeps for `minimum`, or longer if the query that began at `started` was slow.
async fn pause_after_query(started: Instant, minimum: Duration) {
    let took = clock::now().saturating_duration_since(started);
    tokio::time::sleep(minimum.max(took * PAUSE_FACTOR)).await;
}

/// Polls the database's log of state changes. Returns true if it has new entries, was reset or could not be read.
async fn poll_changes(feed: &mut ChangeFeed, database: &Database) -> bool {
    let Some(changes) = or_warn(feed.poll(database).await) else {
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

async fn read_snapshot(database: &Database) -> Option<FleetView> {
    let rows = or_warn(database.fleet_in_brief().await)?;
    let liveness = or_warn(database.liveness().await)?;
    // This is CPU-heavy with 10,000 hosts, and must not delay the writer.
    let status = tokio::task::spawn_blocking(move || FleetView::new(&rows, liveness));
    status.await.ok()
}

/// Keeps comparing external probe results with what the agents report. The comparison runs after each change of state,
/// and otherwise every [`IDLE_PAUSE_MAX`].
pub(super) async fn run_cross_checks(database: Arc<Database>) {
    // The latest change of state that the last comparison covered. `None` forces another comparison.
    let mut compared_change = None;
    let mut next_idle_check = clock::now();
    loop {
        let started = clock::now();
        let latest_change = or_warn(database.latest_change().await);
        let is_up_to_date = compared_change.is_some() && compared_change == latest_change;
        if !is_up_to_date || started >= next_idle_check {
            compared_change = match or_warn(database.cross_check().await) {
                // `true` asks for another comparison even if no state changes.
                Some(true) | None => None,
                Some(false) => latest_change,
            };
            next_idle_check = started + IDLE_PAUSE_MAX;
        }
        pause_after_query(started, CROSS_CHECK_EVERY).await;
    }
}

/// Tracks which hosts have their own keys, including what other collectors have seen. Polls once before it returns.
pub(super) async fn watch_key_owners(database: Arc<Database>) -> KeyOwners {
    let owners = KeyOwners::default();
    load_key_owners(&database, &owners).await;
    let polled = owners.clone();
    tokio::spawn(async move {
        loop {
            let pause = if polled.are_loaded() {
                KEYS_EVERY
            } else {
                KEYS_EVERY_AT_FIRST
            };
            tokio::time::sleep(pause).await;
            load_key_owners(&database, &polled).await;
        }
    });
    owners
}

async fn load_key_owners(database: &Database, owners: &KeyOwners) {
    if let Some(uses) = or_warn(database.host_key_uses().await) {
        owners.load(uses.iter().map(|key_use| key_use.host.as_str()));
    }
}
