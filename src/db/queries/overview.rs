//! Reads what the fleet's status needs, if it need not list every instance.
//!
//! Most states are those of instances, and the view `ha_present` is slow. So a host's instances are only counted, unless
//! something about them or their host may have to be shown. The tests for that err on the side of reading them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures_util::future::try_join;
use ha_model::meters;
use ha_model::{Fleet, GatewayStatus, InstanceCounts, LivenessRows, StateRow};

use super::fleet::{self, DETAIL_COLUMNS, Extent, own_host_meters, states_query_where};
use super::liveness;
use super::name_lists::fetch_for_names;
use crate::connection::ManagedConnection;
use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::{Access, DbSession, FromRow, SqlRow};

const OPERATION: &str = "failed to read current host states";

/// Selects each instance that may be on its host, and its state code if it is plainly running (1) or shut off (5).
const INSTANCES: &str = "SELECT observer, resource, CASE WHEN place = 'there' \
     AND instr(metadata, 'crashed') + instr(metadata, 'io_errors') = 0 THEN CASE WHEN value = 1 THEN 1 \
     WHEN value = 5 AND instr(metadata, 'failed') = 0 THEN 5 END END \
     FROM ha_present WHERE meter = 'instance.state' AND place <> 'gone'";

struct Instance {
    host: String,
    uuid: String,
    plain_state: Option<i64>,
}

impl FromRow for Instance {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Instance {
            host: row.read()?,
            uuid: row.read()?,
            plain_state: row.read()?,
        })
    }
}

impl Database {
    /// Like [`Database::fleet`] and then [`Database::liveness`], but most hosts' instances are only counted.
    pub async fn overview(&self) -> Result<(Fleet, LivenessRows), StoreError> {
        // A server runs each connection's queries on one core, so two connections share the work.
        let hosts = async { with_reader!(self, |session| read_hosts(session)) };
        let others = async {
            let mut connection = ManagedConnection::new(self.target.clone(), Access::Read);
            let (mut session, _) = connection.take().await?;
            let rows = read_instances_and_probes(&mut session).await;
            session.close().await;
            rows
        };
        let ((mut fleet, liveness), (instances, probes)) = try_join(hosts, others).await?;

        fleet.counted = count_plain_hosts(&fleet.states, &instances);
        fleet.states.extend(probes);
        let reporters = fleet.reporters.iter().map(|agent| &agent.reporter);
        let uncounted: Vec<String> = reporters
            .filter(|name| !fleet.counted.contains_key(*name))
            .cloned()
            .collect();
        let remaining = with_reader!(self, |session| read_remaining(session, &uncounted))?;
        fleet.states.extend(remaining);
        fleet::sort_rows(&mut fleet);
        Ok((fleet, liveness))
    }
}

async fn read_hosts(session: &mut DbSession) -> Result<(Fleet, LivenessRows), StoreError> {
    let fleet = fleet::read(session, Extent::OwnHosts).await?;
    // Liveness is read second, so that it covers every host that is silent in the snapshot.
    Ok((fleet, liveness::read(session).await?))
}

async fn read_instances_and_probes(
    session: &mut DbSession,
) -> Result<(Vec<Instance>, Vec<StateRow>), StoreError> {
    let instances = session.fetch_all(OPERATION, INSTANCES, vec![]).await?;
    let probes = states_query_where(
        DETAIL_COLUMNS,
        &format!("meter IN ({})", meters::probe_list()),
    );
    Ok((
        instances,
        session.fetch_all(OPERATION, probes, vec![]).await?,
    ))
}

/// Reads the states of these reporters that the other queries have left out.
async fn read_remaining(
    session: &mut DbSession,
    reporters: &[String],
) -> Result<Vec<StateRow>, StoreError> {
    let left_out = [
        own_host_meters(),
        meters::probe_list(),
        meters::history_only_list(),
    ]
    .join(", ");
    let condition = format!("observer IN (*) AND meter NOT IN ({left_out})");
    let text = states_query_where(DETAIL_COLUMNS, &condition);
    fetch_for_names(session, OPERATION, text.as_str(), reporters).await
}

/// Counts the instances of each host that polls them, reaches all its storage, and has only plain instances that no
/// other host has.
fn count_plain_hosts(
    states: &[StateRow],
    instances: &[Instance],
) -> BTreeMap<String, InstanceCounts> {
    let mut notable: BTreeSet<&str> = states
        .iter()
        .filter(|row| is_storage_failure(row))
        .map(|row| row.reporter.as_str())
        .collect();
    let mut counts: BTreeMap<String, InstanceCounts> = states
        .iter()
        .filter(|row| row.meter == meters::INSTANCE_ROUND.name && row.resource_id == row.reporter)
        .map(|row| (row.reporter.clone(), InstanceCounts::new()))
        .collect();
    let mut host_by_uuid = HashMap::with_capacity(instances.len());
    for Instance {
        host,
        uuid,
        plain_state,
    } in instances
    {
        if let Some(other_host) = host_by_uuid.insert(uuid, host) {
            notable.extend([host.as_str(), other_host]);
        }
        if let Some(state) = plain_state
            && let Some(counts) = counts.get_mut(host)
        {
            *counts.entry(*state).or_default() += 1;
        } else {
            notable.insert(host);
        }
    }
    counts.retain(|host, _| !notable.contains(host.as_str()));
    counts
}

fn is_storage_failure(row: &StateRow) -> bool {
    let answered = GatewayStatus::Answered.code() as f64;
    (row.meter == meters::STORAGE_CONNECTIVITY.name && row.volume == 0.0)
        || (row.meter == meters::GATEWAY_STATUS.name && row.volume != answered)
}
