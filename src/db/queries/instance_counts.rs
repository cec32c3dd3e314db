//! Lets the server count the instances, and find those that two hosts report.
//!
//! Most states are those of instances, and the view `ha_present` is slow. These queries therefore read the stored rows.
//! They only choose the hosts whose instances are then read from the view, and err on the side of choosing them.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::InstanceCounts;
use sqlx::AssertSqlSafe;

use super::name_lists::fetch_for_names;
use crate::error::StoreError;
use crate::session::{DbSession, Engine};

const OPERATION: &str = "failed to count the instances";

/// libvirt's codes for the states that are counted.
const RUNNING: i64 = 1;
const SHUT_OFF: i64 = 5;

/// Counts the instances of each host whose latest poll has arrived completely, and lists only instances that are
/// running or shut off without a fault.
pub(super) async fn of_plain_hosts(
    session: &mut DbSession,
) -> Result<BTreeMap<String, InstanceCounts>, StoreError> {
    let text = AssertSqlSafe(counts_query(session.engine()));
    let rows: Vec<(String, i64, i64, i64)> = session.fetch_all(OPERATION, text, vec![]).await?;
    let mut hosts = BTreeMap::new();
    for (host, listed, running, shut_off) in rows {
        if running + shut_off == listed {
            let counts = [(RUNNING, running), (SHUT_OFF, shut_off)].into_iter();
            let counts = counts.filter_map(|(state, count)| {
                let count = usize::try_from(count).ok()?;
                (count > 0).then_some((state, count))
            });
            hosts.insert(host, counts.collect());
        }
    }
    Ok(hosts)
}

/// The query for each complete poll's host, number of instances, and numbers of plainly running and shut-off ones.
fn counts_query(engine: Engine) -> String {
    // These are the fastest ways to search a text.
    let lacks = |word: &str| match engine {
        Engine::Sqlite => format!("state.metadata NOT LIKE '%{word}%'"),
        Engine::Mysql => format!("instr(CAST(state.metadata AS BINARY), '{word}') = 0"),
    };
    let is_sound = format!("{} AND {}", lacks("crashed"), lacks("io_errors"));
    let has_not_failed = lacks("failed");
    format!(
        "SELECT poll.observer, count(state.observer), \
         count(CASE WHEN state.volume = {RUNNING} AND {is_sound} THEN 1 END), \
         count(CASE WHEN state.volume = {SHUT_OFF} AND {is_sound} AND {has_not_failed} THEN 1 END) \
         FROM ha_state_stored AS poll \
         LEFT JOIN ha_instance_round AS listing ON listing.observer = poll.observer \
             AND listing.epoch = poll.epoch AND listing.seq = poll.seq \
         LEFT JOIN ha_state_stored AS state ON state.observer = poll.observer AND state.meter = 'instance.state' \
             AND (listing.seq IS NULL OR (state.epoch, state.seq) >= (poll.epoch, poll.seq - listing.instances)) \
         WHERE poll.meter = 'instance.round' AND poll.resource_id = poll.observer \
             AND coalesce(listing.missing, 0) = 0 \
         GROUP BY poll.observer"
    )
}

/// Returns the hosts that have an instance which another host has too. With `hosts`, only their instances count.
pub(super) async fn hosts_sharing_instances(
    session: &mut DbSession,
    hosts: Option<&[String]>,
) -> Result<BTreeSet<String>, StoreError> {
    let stored = "FROM ha_state_stored WHERE meter = 'instance.state'";
    let repeated: Vec<String> = if let Some(hosts) = hosts {
        let text = format!("SELECT resource_id {stored} AND observer IN (*)");
        let own: Vec<String> = fetch_for_names(session, OPERATION, &text, hosts).await?;
        let text = format!(
            "SELECT resource_id {stored} AND resource_id IN (*) GROUP BY resource_id HAVING count(1) > 1"
        );
        fetch_for_names(session, OPERATION, &text, &own).await?
    } else {
        // MariaDB groups numbers five times as fast as names. A collision only adds an instance to check.
        let key = session.engine().choose("resource_id", "crc32(resource_id)");
        let keys = format!(
            "SELECT CAST({key} AS CHAR) {stored} GROUP BY {key} HAVING count(1) > 1 ORDER BY NULL"
        );
        let keys: Vec<String> = session
            .fetch_all(OPERATION, AssertSqlSafe(keys), vec![])
            .await?;
        let text = format!("SELECT DISTINCT resource_id {stored} AND {key} IN (*)");
        fetch_for_names(session, OPERATION, &text, &keys).await?
    };

    // An instance that has moved stays stored on its old host for a day.
    let text = "SELECT resource, observer FROM ha_present \
         WHERE meter = 'instance.state' AND resource IN (*) AND place <> 'gone'";
    let mut reports: Vec<(String, String)> =
        fetch_for_names(session, OPERATION, text, &repeated).await?;
    reports.sort_unstable();
    let by_instance = reports.chunk_by(|a, b| a.0 == b.0);
    let shared = by_instance.filter(|reports| reports.len() > 1).flatten();
    Ok(shared.map(|(_, host)| host.clone()).collect())
}
