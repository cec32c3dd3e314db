//! Reads the evidence that only the coverage report needs.

use std::collections::{BTreeMap, BTreeSet};

use super::guests::GUESTS;
use super::host::Topology;
use super::rows::{self, HostRows};
use crate::db::database::{Database, with_reader};
use crate::db::error::StoreError;
use crate::db::queries::name_lists::NAMES_MAX;
use crate::failover::core::Guest;

impl Database {
    /// Returns the guests that the agents of all hosts have reported.
    #[doc(hidden)]
    pub async fn all_guests(&self) -> Result<Vec<Guest>, StoreError> {
        let operation = "failed to read the instances' current state";
        with_reader!(self, |session| session.fetch_all(operation, GUESTS, vec![]))
    }

    /// Returns, for each of these hosts, the observers that would detect its failure by probing its storage network.
    #[doc(hidden)]
    pub async fn storage_observers(
        &self,
        names: &[String],
        topology: &Topology,
    ) -> Result<BTreeMap<String, BTreeSet<String>>, StoreError> {
        let mut observers = BTreeMap::new();
        for chunk in names.chunks(NAMES_MAX) {
            let hosts = with_reader!(self, |session| rows::read_with(session, chunk, |_| true))?;
            for (name, rows) in hosts {
                observers.insert(name, down_on_storage(rows, topology));
            }
        }
        Ok(observers)
    }
}

fn down_on_storage(mut rows: HostRows, topology: &Topology) -> BTreeSet<String> {
    for network in &mut rows.networks {
        network.value = 0.0;
    }
    let observers = rows.probes.iter().map(|probe| &probe.observer);
    let observers = observers.filter(|observer| rows.is_down_on_storage(observer, topology));
    observers.cloned().collect()
}
