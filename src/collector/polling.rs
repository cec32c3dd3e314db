//! Polls the database for fleet metrics, remaining sample IDs and how each host authenticates.
//!
//! Failures are not logged here, because the writer already logs the same database errors.

use std::sync::Arc;
use std::time::Duration;

use ha_db::{ChangeFeed, Database};
use ha_status::FleetStatus;
use ha_support::clock;
use ha_support::metrics::metrics;
use ha_wire::{KeyOwners, LegacyHosts};

use super::fleet::{confirm, show};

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
const FLEET_SHARE: u32 = 20;

/// While nothing changes, the pause between snapshots grows with the fleet.
const CALM_PAUSE_PER_HOST: Duration = Duration::from_millis(50);

/// The longest such pause, which keeps the metrics from expiring.
const CALM_PAUSE_MAX: Duration = Duration::from_secs(30);

/// How often to poll which hosts have their own keys. It matches the interval at which key use is recorded.
const KEYS_EVERY: Duration = Duration::from_secs(60);
/// The shorter polling interval that replaces `KEYS_EVERY` until the database has answered for the first time.
pub(super) const KEYS_EVERY_AT_FIRST: Duration = Duration::from_secs(1);

/// Keeps the sample ID headroom gauge up to date. Updates it once before returning.
pub(super) async fn headroom(database: Arc<Database>) {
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

/// Keeps the fleet metrics up to date. Without changes, a tally confirms the last snapshot at a tenth of its cost.
pub(super) async fn fleet(database: Arc<Database>) {
    let mut feed = ChangeFeed::default();
    let mut due_at = clock::now();
    // The tally that belongs to the exported snapshot, if an equal tally may confirm that snapshot.
    let mut shown_tally = None;
    loop {
        let is_calm = feed.poll(&database).await.is_ok_and(|changes| {
            !changes.is_reset && changes.urgent.is_empty() && changes.others.is_empty()
        });
        let begun = clock::now();
        if !is_calm || begun >= due_at {
            let tally = database.storage_tally().await.ok();
            if let Some(tally) = &tally {
                due_at = begun + CALM_PAUSE_MAX.min(CALM_PAUSE_PER_HOST * tally.hosts());
            }
            let is_unchanged = is_calm && tally.is_some() && tally == shown_tally;
            let is_confirmed = is_unchanged && confirm(clock::now());
            if !is_confirmed {
                let may_be_confirmed = export_snapshot(&database).await;
                shown_tally = if may_be_confirmed { tally } else { None };
            }
        }
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(FLEET_EVERY.max(took * FLEET_SHARE)).await;
    }
}

/// Updates the fleet metrics from a new snapshot. Returns whether there is one that holds until the fleet changes.
async fn export_snapshot(database: &Database) -> bool {
    let Some(status) = snapshot(database).await else {
        return false;
    };
    show(&status, clock::now());
    // An excuse can expire without any change.
    !status.host_details.values().any(|details| details.excused)
}

async fn snapshot(database: &Database) -> Option<FleetStatus> {
    let rows = database.fleet_in_brief().await.ok()?;
    let liveness = database.liveness().await.ok()?;
    // This is CPU-heavy with 10,000 hosts, and must not delay the writer.
    let status = tokio::task::spawn_blocking(move || FleetStatus::new(&rows, liveness));
    status.await.ok()
}

/// Keeps comparing external probe results with what the agents report.
pub(super) async fn cross_check(database: Arc<Database>) {
    // The latest change at the last comparison, if that left nothing to follow up.
    let mut compared = None;
    let mut due_at = clock::now();
    loop {
        let begun = clock::now();
        let latest = database.news_mark().await.ok().map(|mark| mark.change);
        if compared.is_none() || compared != latest || begun >= due_at {
            let is_calm = matches!(database.cross_check().await, Ok(false));
            compared = if is_calm { latest } else { None };
            due_at = begun + CALM_PAUSE_MAX;
        }
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(CROSS_CHECK_EVERY.max(took * FLEET_SHARE)).await;
    }
}

/// Tracks which hosts have their own keys and which still run a legacy agent, including what other
/// collectors have seen. Polls once before it returns.
pub(super) async fn authentication(database: Arc<Database>) -> (KeyOwners, LegacyHosts) {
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
    const NAMED: usize = 10;
    if hosts.is_empty() {
        tracing::info!("all agents of release 0.1 have been upgraded");
        return;
    }
    tracing::warn!(
        count = hosts.len(),
        hosts = hosts.get(..NAMED).unwrap_or(hosts).join(", "),
        "agents of release 0.1 need upgrading: until then their readings are unfit for fencing, \
         and are accepted unless [collector] accept_legacy_agents is false"
    );
}
