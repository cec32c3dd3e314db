//! Runs the query of the `ha_host` view: which hosts are silent, dead, shut down or in maintenance.

use ha_model::{LivenessRow, LivenessRows, Maintenance, UtcTime, named};
use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::schema::host_view;
use crate::session::{DbSession, FromRow, SqlRow, SqlValue, intact};

const OPERATION: &str = "failed to read host liveness";

/// Beyond this many targets, evaluating all pings costs little more.
const TARGETS_MAX: usize = 128;

const COLUMNS: &str = "host, state, since, unusable, ignores_pings, announced, excuse, \
     maintenance_until, maintenance_reason, maintenance_by";

const IS_NOTABLE: &str =
    "(state <> 'up' OR ignores_pings = 1 OR announced IS NOT NULL OR excuse IS NOT NULL)";

/// Selects the names whose pings can change a host's row: those that have failed one and, since the failure may be under
/// another name, those of hosts with several.
const FAILING_TARGETS: &str = "SELECT resource_id FROM ha_state_stored \
     WHERE meter = 'host.connectivity' AND volume <> 1 \
     UNION SELECT alias FROM ha_host_alias UNION SELECT observer FROM ha_host_alias";

/// Reads the hosts that are not up, or that ignore pings, announced a shutdown or are excused.
pub(super) async fn read(session: &mut DbSession) -> Result<LivenessRows, StoreError> {
    let targets: Vec<String> = session
        .fetch_all(OPERATION, FAILING_TARGETS, vec![])
        .await?;
    fetch(session, &targets, false).await
}

/// Like [`read`], but it may leave out other hosts than these. `names` must include every name under which they are
/// pinged.
pub(super) async fn read_hosts(
    session: &mut DbSession,
    names: &[String],
) -> Result<LivenessRows, StoreError> {
    fetch(session, names, true).await
}

/// Evaluates only the pings of `targets`, unless they are many. `is_limited` also leaves out all other hosts.
async fn fetch(
    session: &mut DbSession,
    targets: &[String],
    is_limited: bool,
) -> Result<LivenessRows, StoreError> {
    let mut text = format!("SELECT {COLUMNS} FROM ha_host WHERE {IS_NOTABLE}");
    let mut values = Vec::new();
    if targets.len() <= TARGETS_MAX {
        // `NULL` matches nothing, and keeps an empty list valid.
        let list = format!("({}NULL)", "?, ".repeat(targets.len()));
        let hosts = host_view::query(session.engine(), &format!(" AND resource IN {list}"));
        text = format!("SELECT {COLUMNS} FROM ({hosts}) AS hosts WHERE {IS_NOTABLE}");
        values.extend(targets.iter().map(SqlValue::from));
        if is_limited {
            text += &format!(" AND host IN {list}");
            values.extend_from_within(..);
        }
    }
    let rows: Vec<HostRow> = session
        .fetch_all(OPERATION, AssertSqlSafe(text), values)
        .await?;
    let by_host = rows
        .into_iter()
        .map(|HostRow(host, liveness)| (host, liveness));
    Ok(by_host.collect())
}

/// A host's name and its liveness.
struct HostRow(String, LivenessRow);

impl FromRow for HostRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let host: String = row.read()?;
        let liveness = LivenessRow {
            state: intact("ha_host", &host, named(&row.read::<String>()?).ok_or(()))?,
            since: row.read::<Option<i64>>()?.map(UtcTime::from_unix_micros),
            unusable: row.read()?,
            ignores_pings: row.read::<i64>()? != 0,
            shutdown: row.read::<Option<String>>()?.as_deref().and_then(named),
            is_excused: row.read::<Option<String>>()?.is_some(),
            maintenance: match row.read::<Option<i64>>()? {
                Some(until) => Some(Maintenance {
                    until: UtcTime::from_unix_micros(until),
                    reason: row.read()?,
                    set_by: row.read()?,
                }),
                None => None,
            },
        };
        Ok(HostRow(host, liveness))
    }
}
