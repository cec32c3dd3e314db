//! Starts and ends the maintenance of hosts, in the caller's transaction.

use ha_model::Maintenance;

use crate::error::StoreError;
use crate::session::{DbSession, OnConflict, SqlTable, table, values};

const WINDOWS: SqlTable = table(
    "ha_maintenance",
    "failed to store the maintenance period",
    OnConflict::Update(&["observer"]),
);

/// Replaces the maintenance period of each host. The names must be those of their agents.
pub async fn start(
    session: &mut DbSession,
    hosts: &[String],
    window: &Maintenance,
) -> Result<(), StoreError> {
    let now = session.now().await?;
    let rows = hosts.iter().map(|host| {
        vec![
            ("observer", host.into()),
            ("set_at", now.into()),
            ("expires_at", window.until.unix_micros().into()),
            ("reason", (&window.reason).into()),
            ("set_by", (&window.set_by).into()),
        ]
    });
    let rows: Vec<_> = rows.collect();
    session.put(&WINDOWS, rows).await?;
    Ok(())
}

/// Ends the maintenance of each host, and returns those that were in maintenance.
pub async fn end(session: &mut DbSession, hosts: &[String]) -> Result<Vec<String>, StoreError> {
    let now = session.now().await?;
    // The row is kept, because the view `ha_host` counts a host as dead no earlier than the end of its maintenance.
    let text = "UPDATE ha_maintenance SET expires_at = ? WHERE observer = ? AND expires_at > ?";
    let mut ended = Vec::new();
    for host in hosts {
        let values = values![now, host, now];
        let done = session.run(WINDOWS.operation, text, values).await?;
        if done.changed > 0 {
            ended.push(host.clone());
        }
    }
    Ok(ended)
}
