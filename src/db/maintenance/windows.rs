//! Starts and ends the maintenance of a host.

use ha_config::nearest::all_nearest;
use ha_model::{HostNames, Maintenance, Resolved};

use crate::error::StoreError;
use crate::session::{OnConflict, SqlTable, table, values};
use crate::write::transaction::Transaction;

const WINDOWS: SqlTable = table(
    "ha_maintenance",
    "failed to store the maintenance period",
    OnConflict::Update(&["observer"]),
);

/// The result of starting or ending maintenance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaintenanceChange {
    /// The change was made. Contains the host's name as its agent reports it.
    Done(String),
    /// There was no maintenance to end on this host.
    NotActive(String),
    /// The name matches all of these hosts.
    Ambiguous(Vec<String>),
    /// No agent has this name; these are the most similar ones.
    Unknown(Vec<String>),
}

impl Transaction {
    /// Replaces a host's maintenance period, or ends it if `window` is None.
    pub(super) async fn set_maintenance(
        &mut self,
        name: &str,
        window: Option<&Maintenance>,
    ) -> Result<MaintenanceChange, StoreError> {
        let text = "SELECT observer FROM ha_observer";
        let agents: Vec<String> = self
            .session
            .fetch_all("failed to list hosts", text, vec![])
            .await?;
        let host_names: HostNames<'_> = agents.iter().map(String::as_str).collect();
        let owned = |names: Vec<&str>| names.into_iter().map(str::to_owned).collect();
        let host = match host_names.resolve(name) {
            Resolved::Host(host) => host.to_owned(),
            Resolved::Ambiguous(hosts) => return Ok(MaintenanceChange::Ambiguous(owned(hosts))),
            Resolved::Unknown => {
                let nearest = all_nearest(name, agents.iter().map(String::as_str));
                return Ok(MaintenanceChange::Unknown(owned(nearest)));
            }
        };
        match window {
            Some(window) => self.store_maintenance_window(host, window).await,
            None => self.end_maintenance_window(host).await,
        }
    }

    async fn end_maintenance_window(
        &mut self,
        host: String,
    ) -> Result<MaintenanceChange, StoreError> {
        // The row is kept, because the view `ha_host` counts a host as dead no earlier than the end of its maintenance.
        let text = "UPDATE ha_maintenance SET expires_at = ? WHERE observer = ? AND expires_at > ?";
        let values = values![self.now, &host, self.now];
        let done = self.session.run(WINDOWS.operation, text, values).await?;
        if done.changed == 0 {
            return Ok(MaintenanceChange::NotActive(host));
        }
        Ok(MaintenanceChange::Done(host))
    }

    async fn store_maintenance_window(
        &mut self,
        host: String,
        window: &Maintenance,
    ) -> Result<MaintenanceChange, StoreError> {
        let row = vec![
            ("observer", (&host).into()),
            ("set_at", self.now.into()),
            ("expires_at", window.until.unix_micros().into()),
            ("reason", (&window.reason).into()),
            ("set_by", (&window.set_by).into()),
        ];
        self.session.put(&WINDOWS, vec![row]).await?;
        Ok(MaintenanceChange::Done(host))
    }
}
