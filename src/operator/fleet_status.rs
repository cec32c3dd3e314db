//! Reads the status of the fleet, or of some hosts, from the database.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use ha_db::{Database, Depth, KnownNames, StoreError};
use ha_status::{Contested, FleetView, Problem, ProblemCode, Selection};

/// Number of hosts read per transaction. A transaction of this size takes about 50 ms, so it does not delay SQLite's
/// checkpoints.
pub(crate) const CHUNK_HOSTS: usize = 64;

/// Returns the fleet with every host's details. Its lists of instances and disks are incomplete.
pub(crate) async fn read(database: &Database) -> Result<FleetView, StoreError> {
    let (fleet, liveness) = database.overview(Depth::Details).await?;
    Ok(FleetView::new(&fleet, liveness))
}

/// Returns the fleet with all its problems, but with details only for its notable hosts and for `wanted`.
pub(crate) async fn read_notable(
    database: &Database,
    wanted: &[String],
) -> Result<FleetView, StoreError> {
    let (mut fleet, liveness) = database.overview(Depth::Outline).await?;
    let outline = FleetView::new(&fleet, liveness.clone());
    let mut hosts: BTreeSet<&str> = outline.notable_hosts();
    hosts.extend(wanted.iter().map(String::as_str));
    if hosts.is_empty() {
        return Ok(outline);
    }
    let hosts: Vec<String> = hosts.into_iter().map(str::to_owned).collect();
    database.complete(&mut fleet, &hosts).await?;
    Ok(FleetView::new(&fleet, liveness))
}

/// Returns these hosts with their instances and problems, and the problems of shared components.
pub(crate) async fn read_hosts(
    database: &Database,
    hosts: &[String],
    names: &KnownNames,
) -> Result<FleetView, StoreError> {
    let (fleet, liveness) = database.fleet_around(hosts, names).await?;
    let mut view = FleetView::new(&fleet, liveness);
    view.retain_hosts(hosts);
    // Only the hosts with an agent show whether their collector works.
    let lacks_agents = view.host_details.is_empty();
    if lacks_agents || view.problems.iter().any(depends_on_other_hosts) {
        view = read_notable(database, hosts).await?;
        view.retain_hosts(hosts);
    }
    Ok(view)
}

/// Whether a few hosts cannot show that a problem is real, or how urgent it is.
fn depends_on_other_hosts(problem: &Problem) -> bool {
    problem.host.is_none() || problem.code == ProblemCode::ReadingsMistimed
}

/// Returns the fleet with all its instances.
pub(crate) async fn read_with_instances(database: &Database) -> Result<FleetView, StoreError> {
    let sharing = database.hosts_sharing_instances().await?;
    let sharing: Vec<_> = sharing.into_iter().collect();
    let contested = Contested::in_fleet(&database.fleet_of(&sharing).await?);
    let names = database.known_names().await?;
    let agents: Vec<String> = names.hosts().into_iter().map(str::to_owned).collect();
    let selection = read_agents(database, &agents, &contested).await?;
    // Liveness is read last, so that it covers every host that is silent in those rows.
    Ok(selection.into_fleet(database.liveness().await?))
}

/// Reads all that these agents report. Two connections take turns, and only their chunks of rows are in memory.
pub(crate) async fn read_agents(
    database: &Database,
    agents: &[String],
    contested: &Contested,
) -> Result<Selection, StoreError> {
    // Even a read of no agents gives the time and the collectors.
    let mut chunks = agents.chunks(CHUNK_HOSTS);
    let first = database.fleet_of(chunks.next().unwrap_or_default()).await?;
    let mut selection = Selection::new(first.now);
    selection.add(&first, contested);
    drop(first);

    let sibling = database.sibling();
    let mut reads = Vec::new();
    for (names, connection) in chunks.zip([database, &sibling].into_iter().cycle()) {
        reads.push(connection.fleet_of(names));
    }
    let mut results = stream::iter(reads).buffered(2);
    while let Some(chunk) = results.next().await {
        selection.add(&chunk?, contested);
    }
    sibling.close().await;
    Ok(selection)
}
