//! Reads what the fleet's status needs, if it need not list every instance.
//!
//! A host's instances are only counted, unless something about them or their host may have to be shown.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join;
use ha_model::meters;
use ha_model::{Fleet, GatewayStatus, InstanceCounts, LivenessRows, StateRow};

use super::fleet::{self, DETAIL_COLUMNS, Extent, own_host_meters, states_query_where};
use super::name_lists::fetch_for_names;
use super::{instance_counts, liveness};
use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::DbSession;

const OPERATION: &str = "failed to read current host states";

/// How much an overview holds about each host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// All that the host reports about itself, and all probes of it.
    Details,
    /// Enough to find every host that may have a problem. [`Database::complete`] adds what describes that problem.
    Outline,
}

/// What the second connection reads.
struct InstancesAndProbes {
    counted: BTreeMap<String, InstanceCounts>,
    probes: Vec<StateRow>,
}

impl Database {
    /// Like [`Database::fleet`] and then [`Database::liveness`], but most hosts' instances are only counted.
    pub async fn overview(&self, depth: Depth) -> Result<(Fleet, LivenessRows), StoreError> {
        let sibling = self.sibling();
        let hosts = async { with_reader!(self, |session| read_hosts(session, depth)) };
        let others =
            async { with_reader!(sibling, |session| read_instances_and_probes(session, depth)) };
        let both = try_join(hosts, others).await;
        sibling.close().await;
        let ((mut fleet, liveness), InstancesAndProbes { counted, probes }) = both?;

        let notable = hosts_needing_instances(&fleet, depth);
        fleet.counted = counted;
        fleet.counted.retain(|host, _| !notable.contains(host));
        fleet.states.extend(probes);
        let reporters = fleet.reporters.iter().map(|agent| &agent.reporter);
        let uncounted: Vec<String> = reporters
            .filter(|name| !fleet.counted.contains_key(*name))
            .cloned()
            .collect();
        let remaining = with_reader!(self, |session| read_remaining(session, &uncounted, depth))?;
        fleet.states.extend(remaining);
        fleet::sort_rows(&mut fleet);
        Ok((fleet, liveness))
    }

    /// The hosts that have an instance which another host has too.
    pub async fn hosts_sharing_instances(&self) -> Result<BTreeSet<String>, StoreError> {
        with_reader!(self, |session| instance_counts::hosts_sharing_instances(
            session, None
        ))
    }
}

async fn read_hosts(
    session: &mut DbSession,
    depth: Depth,
) -> Result<(Fleet, LivenessRows), StoreError> {
    let extent = match depth {
        Depth::Details => Extent::OwnHosts,
        Depth::Outline => Extent::Outline,
    };
    let fleet = fleet::read(session, extent).await?;
    // Liveness is read second, so that it covers every host that is silent in the snapshot.
    Ok((fleet, liveness::read(session).await?))
}

async fn read_instances_and_probes(
    session: &mut DbSession,
    depth: Depth,
) -> Result<InstancesAndProbes, StoreError> {
    let mut counted = instance_counts::of_plain_hosts(session).await?;
    let sharing = instance_counts::hosts_sharing_instances(session, None).await?;
    counted.retain(|host, _| !sharing.contains(host));

    let mut condition = format!("meter IN ({})", meters::probe_list());
    if depth == Depth::Outline {
        // A network's status is 0 if all is well, and its connectivity 1.
        condition += " AND CASE meter WHEN 'host_network.status' THEN value <> 0 \
             WHEN 'host_network.connectivity' THEN value <> 1 ELSE meter = 'host.connectivity' END";
    }
    let text = states_query_where(DETAIL_COLUMNS, &condition);
    let probes = session.fetch_all(OPERATION, text, vec![]).await?;
    Ok(InstancesAndProbes { counted, probes })
}

/// Reads the states of these reporters that the other queries have left out.
async fn read_remaining(
    session: &mut DbSession,
    reporters: &[String],
    depth: Depth,
) -> Result<Vec<StateRow>, StoreError> {
    let mut left_out = vec![meters::probe_list(), meters::history_only_list()];
    if depth == Depth::Details {
        left_out.push(own_host_meters());
    }
    let condition = format!("observer IN (*) AND meter NOT IN ({})", left_out.join(", "));
    let text = states_query_where(DETAIL_COLUMNS, &condition);
    fetch_for_names(session, OPERATION, text.as_str(), reporters).await
}

/// Returns the hosts whose instances may be affected by a storage failure. An outline adds those without a storage
/// reading, because only their other readings show whether they are compute hosts.
fn hosts_needing_instances(fleet: &Fleet, depth: Depth) -> BTreeSet<String> {
    let failures = fleet.states.iter().filter(|row| is_storage_failure(row));
    let mut hosts: BTreeSet<String> = failures.map(|row| row.reporter.clone()).collect();
    if depth == Depth::Outline {
        let rows = fleet.states.iter();
        let with_storage: BTreeSet<&String> = rows
            .filter(|row| row.meter == meters::STORAGE_CONNECTIVITY.name)
            .map(|row| &row.reporter)
            .collect();
        let names = fleet.reporters.iter().map(|agent| &agent.reporter);
        hosts.extend(names.filter(|name| !with_storage.contains(name)).cloned());
    }
    hosts
}

fn is_storage_failure(row: &StateRow) -> bool {
    let answered = GatewayStatus::Answered.code() as f64;
    (row.meter == meters::STORAGE_CONNECTIVITY.name && row.volume == 0.0)
        || (row.meter == meters::GATEWAY_STATUS.name && row.volume != answered)
}
