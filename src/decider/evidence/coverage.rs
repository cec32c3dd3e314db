//! Reads the evidence that only the coverage report needs.

use std::collections::{BTreeMap, BTreeSet};

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::NAMES_MAX;
use ha_db::session::DbSession;
use ha_decider_core::Guest;

use super::guests::{GUESTS, GuestRow, fill_in_ran_until};
use super::host::Topology;
use super::rows::{self, HostRows};

/// Returns the guests that the agents of all hosts have reported.
pub async fn all_guests(database: &Database) -> Result<Vec<Guest>, StoreError> {
    with_reader!(database, |session| read_all_guests(session))
}

async fn read_all_guests(session: &mut DbSession) -> Result<Vec<Guest>, StoreError> {
    let operation = "failed to read the instances' current state";
    let rows: Vec<GuestRow> = session.fetch_all(operation, GUESTS, vec![]).await?;
    let mut guests: Vec<Guest> = rows.into_iter().map(|GuestRow(guest)| guest).collect();
    fill_in_ran_until(session, operation, &mut guests).await?;
    Ok(guests)
}

/// Returns, for each of these hosts, the observers that would detect its failure by probing its storage network.
pub async fn storage_observers(
    database: &Database,
    names: &[String],
    topology: &Topology,
) -> Result<BTreeMap<String, BTreeSet<String>>, StoreError> {
    let mut observers = BTreeMap::new();
    for chunk in names.chunks(NAMES_MAX) {
        let hosts = with_reader!(database, |session| rows::read_with(session, chunk, |_| {
            true
        }))?;
        for (name, rows) in hosts {
            observers.insert(name, observers_detecting_failure(rows, topology));
        }
    }
    Ok(observers)
}

/// Returns the observers that would report the host as down on its storage network if it stopped answering.
fn observers_detecting_failure(mut rows: HostRows, topology: &Topology) -> BTreeSet<String> {
    // Simulate the host's failure: no network probe is answered.
    for network in &mut rows.networks {
        network.value = 0.0;
    }
    let observers = rows.probes.iter().map(|probe| &probe.observer);
    let observers = observers.filter(|observer| rows.is_down_on_storage(observer, topology));
    observers.cloned().collect()
}
