//! Reads the status of the whole fleet from the database.

use ha_db::{Database, StoreError};
use ha_status::FleetView;

/// Returns the fleet as `compute-ha status` shows it.
pub(crate) async fn read(database: &Database) -> Result<FleetView, StoreError> {
    // Liveness is read second, so that it covers every host that is silent in the snapshot.
    let fleet = database.fleet().await?;
    let liveness = database.liveness().await?;
    Ok(FleetView::new(&fleet, liveness))
}
