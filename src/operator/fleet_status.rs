//! Reads the status of the whole fleet from the database.

use ha_db::{Database, StoreError};
use ha_model::LivenessRows;
use ha_status::{Contested, FleetView, Selection};

/// Number of hosts read per transaction. A transaction of this size takes about 50 ms, so it does not delay SQLite's
/// checkpoints.
pub(crate) const CHUNK_HOSTS: usize = 64;

/// Returns the fleet as the table of `compute-ha status` shows it. Its lists of instances and disks are incomplete.
pub(crate) async fn read(database: &Database) -> Result<FleetView, StoreError> {
    let (fleet, liveness) = database.overview().await?;
    Ok(FleetView::new(&fleet, liveness))
}

/// Returns the fleet with all its instances.
pub(crate) async fn read_with_instances(database: &Database) -> Result<FleetView, StoreError> {
    let (fleet, _) = database.overview().await?;
    let contested = Contested::in_fleet(&fleet);
    let agents: Vec<String> = fleet
        .reporters
        .iter()
        .map(|agent| agent.reporter.clone())
        .collect();
    drop(fleet);
    let (selection, liveness) = read_agents(database, &agents, &contested).await?;
    Ok(selection.into_fleet(liveness))
}

/// Reads all that these agents report. Only one chunk of rows is in memory at a time.
pub(crate) async fn read_agents(
    database: &Database,
    agents: &[String],
    contested: &Contested,
) -> Result<(Selection, LivenessRows), StoreError> {
    // Even a read of no agents gives the time and the collectors.
    let mut chunks = agents.chunks(CHUNK_HOSTS);
    let first = database.fleet_of(chunks.next().unwrap_or_default()).await?;
    let mut selection = Selection::new(first.now);
    selection.add(&first, contested);
    for names in chunks {
        selection.add(&database.fleet_of(names).await?, contested);
    }
    // Liveness is read last, so that it covers every host that is silent in those rows.
    Ok((selection, database.liveness().await?))
}
