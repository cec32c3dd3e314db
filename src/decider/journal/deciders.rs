//! Keeps the list of running deciders.
//!
//! Each decider regularly rewrites its own row of `ha_decider`, whose key is its random name (`holder`). The decider
//! that holds the lease is the leader, and the others are standbys.

use std::collections::BTreeMap;

use ha_db::error::StoreError;
use ha_db::schema::view;
use ha_db::session::{FromRow, OnConflict, SqlRow, SqlTable, table, values};
use ha_decider_core::coverage::Blocker;
use ha_decider_core::{GuestAccount, LeftDisabled, Mode};
use ha_model::{UtcTime, as_text};
use serde::{Deserialize, Serialize};
use sqlx::AssertSqlSafe;

use super::columns::{encode, micros, name};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::lease::LEASE_DURATION;

const DECIDERS: SqlTable = table(
    "ha_decider",
    "failed to store the decider's status",
    OnConflict::Replace,
);

/// The status that a decider publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeciderStatus {
    /// The mode of clusters that `cluster_modes` does not list.
    pub mode: Mode,
    pub cluster_modes: BTreeMap<String, Mode>,
    /// Whether the decider's stop file exists.
    pub is_stopped: bool,
    /// The data sources that are not configured, such as OpenStack credentials or fence devices.
    pub missing: Vec<String>,
    /// The number of hosts that have lost their storage but are not fenced, because no witness host can reach that
    /// storage either.
    #[serde(default)]
    pub hosts_in_shared_outage: usize,
    /// The conditions known to the leader that would currently block a failover.
    #[serde(default)]
    pub blockers: Vec<Blocker>,
    /// What the leader's latest audit has found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guests: Option<GuestAccount>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_disabled: Vec<LeftDisabled>,
    /// The hosts whose decider has stopped within the last day.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_standbys: Vec<String>,
    /// Whether a pause, a maintenance or a fence device has changed since the latest coverage report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_coverage_outdated: bool,
}

/// A decider that has announced itself within [`LEASE_DURATION`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunningDecider {
    /// The decider's [`Journal::holder`].
    pub holder: String,
    pub host: String,
    pub version: String,
    #[serde(serialize_with = "as_text")]
    pub seen_at: UtcTime,
    pub is_leader: bool,
    /// None if the decider runs a version whose status this build cannot parse.
    pub status: Option<DeciderStatus>,
}

impl Journal {
    /// Lists this decider as running for the next [`LEASE_DURATION`]. Leader and standbys call it every few seconds.
    pub async fn announce(&self, host: &str, status: &DeciderStatus) -> Result<(), JournalError> {
        let status = encode(status)?;
        transaction!(self, |session| {
            let row = vec![
                ("holder", (&self.holder).into()),
                ("host", name(host).into()),
                ("version", env!("CARGO_PKG_VERSION").into()),
                ("seen_at", session.now().await?.into()),
                ("status", (&status).into()),
            ];
            Ok(session.put(&DECIDERS, vec![row]).await?)
        })
    }

    /// Removes this decider from the list when it shuts down.
    pub async fn retire(&self) -> Result<(), JournalError> {
        transaction!(self, |session| {
            let text = "DELETE FROM ha_decider WHERE holder = ?";
            let values = values![&self.holder];
            session.run(DECIDERS.operation, text, values).await?;
            Ok(())
        })
    }

    /// Lists the running deciders, including this decider. The leader comes first, and the others are ordered by host.
    pub async fn deciders(&self) -> Result<Vec<RunningDecider>, JournalError> {
        // The filter skips old rows. Through `abs`, it also skips rows that are dated in the future. Such a row was
        // written before the clock jumped back, by a decider that has since stopped.
        query!(self.reader, |session| {
            let text = AssertSqlSafe(format!(
                "SELECT decider.holder, decider.host, version, seen_at, status, \
                 CASE WHEN lease.expires_at > {} THEN 1 ELSE 0 END AS is_leader \
                 FROM ha_decider AS decider CROSS JOIN ha_clock AS clock \
                 LEFT JOIN ha_lease AS lease ON lease.holder = decider.holder \
                 WHERE abs(clock.now - seen_at) < ? ORDER BY is_leader DESC, decider.host, decider.holder",
                view::clock(session.engine())
            ));
            let operation = "failed to list deciders";
            let values = values![micros(LEASE_DURATION)];
            Ok(session.fetch_all(operation, text, values).await?)
        })
    }

    /// The hosts of the other running deciders.
    pub async fn standbys(&self) -> Result<Vec<String>, JournalError> {
        let mut deciders = self.deciders().await?;
        deciders.retain(|decider| decider.holder != self.holder);
        Ok(deciders.into_iter().map(|decider| decider.host).collect())
    }
}

impl FromRow for RunningDecider {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(RunningDecider {
            holder: row.read()?,
            host: row.read()?,
            version: row.read()?,
            seen_at: UtcTime::from_unix_micros(row.read()?),
            status: serde_json::from_str(&row.read::<String>()?).ok(),
            is_leader: row.read::<i64>()? == 1,
        })
    }
}
