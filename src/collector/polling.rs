//! Polls the database for fleet metrics, remaining sample IDs and how each host authenticates.
//!
//! Failures are not logged here, because the writer reports the same ones.

use std::sync::Arc;
use std::time::Duration;

use super::fleet::show;
use crate::clock;
use crate::metrics::metrics;
use crate::status::FleetStatus;
use crate::storage::Database;
use crate::wire::{KeyOwners, LegacyHosts};

metrics! {
    /// What is looked up.
    METRICS:
    HEADROOM = Gauge::new("ceilometer_ha_sample_id_headroom_ratio", &[],
        "Fraction of the sample.id range that is still unused");
}

/// How often is looked how many numbers are left for samples, because a database that was taken over may run out of
/// them. At ten thousand samples a second a tenth of a percent of an INT's numbers goes by in that time.
const HEADROOM_EVERY: Duration = Duration::from_secs(300);

/// How long after a look at the fleet the next one begins, so that a scrape shows it, whoever scrapes.
const FLEET_EVERY: Duration = Duration::from_secs(5);

/// The shortest pause between two comparisons of external probes with agent readings.
const CROSS_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The share of the time that a look at the fleet may take, as one part of so many: a large fleet on a slow database is
/// looked at less often.
const FLEET_SHARE: u32 = 20;

/// How often is looked which hosts have keys of their own: as often as the use of a key is written.
const KEYS_EVERY: Duration = Duration::from_secs(60);
/// How often while the database has not answered yet.
pub(super) const KEYS_EVERY_AT_FIRST: Duration = Duration::from_secs(1);

/// Tells how many numbers are left for samples; once before it returns.
pub(super) async fn headroom(database: Arc<Database>) {
    let tell = async move || {
        if let Ok(headroom) = database.sample_id_headroom().await {
            HEADROOM.set(&[], headroom);
        }
    };
    tell().await;
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(HEADROOM_EVERY).await;
            tell().await;
        }
    });
}

/// Tells what the fleet is like.
pub(super) async fn fleet(database: Arc<Database>) {
    loop {
        let begun = clock::now();
        if let Ok(rows) = database.fleet_in_brief().await
            && let Ok(liveness) = database.liveness().await
        {
            // Of ten thousand hosts this is some work, and those who store wait for none of it.
            let status = tokio::task::spawn_blocking(move || FleetStatus::new(&rows, liveness));
            if let Ok(status) = status.await {
                show(&status, clock::now());
            }
        }
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(FLEET_EVERY.max(took * FLEET_SHARE)).await;
    }
}

/// Keeps comparing external probe results with what the agents report.
pub(super) async fn cross_check(database: Arc<Database>) {
    loop {
        let begun = clock::now();
        let _ = database.cross_check().await;
        let took = clock::now().saturating_duration_since(begun);
        tokio::time::sleep(CROSS_CHECK_EVERY.max(took * FLEET_SHARE)).await;
    }
}

/// Tracks which hosts have their own keys and which still run a legacy agent, including what other
/// collectors have seen. Polls once before it returns.
pub(super) async fn authentication(database: Arc<Database>) -> (KeyOwners, LegacyHosts) {
    let mut poller = AuthenticationPoller::default();
    let shared = (poller.owners.clone(), poller.legacy_hosts.clone());
    poller.poll(&database).await;
    tokio::spawn(async move {
        loop {
            let pause = match poller.owners.are_loaded() {
                true => KEYS_EVERY,
                false => KEYS_EVERY_AT_FIRST,
            };
            tokio::time::sleep(pause).await;
            poller.poll(&database).await;
        }
    });
    shared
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
        // Before the key owners, because loading those releases the consumers.
        self.legacy_hosts.load(&legacy);
        if std::mem::replace(&mut self.legacy_count, legacy.len()) != legacy.len() {
            log_legacy_hosts(&legacy);
        }
        if let Ok(uses) = database.host_key_uses().await {
            self.owners.load(uses.iter().map(|one| one.host.as_str()));
        }
    }
}

fn log_legacy_hosts(hosts: &[String]) {
    const NAMED: usize = 10;
    if hosts.is_empty() {
        return tracing::info!("all agents of release 3bc7489 have been upgraded");
    }
    tracing::warn!(
        count = hosts.len(),
        hosts = hosts.get(..NAMED).unwrap_or(hosts).join(", "),
        "agents of release 3bc7489 need upgrading: until then their readings are unfit for fencing, \
         and are accepted unless [collector] accept_legacy_agents is false"
    );
}
