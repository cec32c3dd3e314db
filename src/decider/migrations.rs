//! Reads Nova's migration records, which it does not always close.
//!
//! If the conductor fails before it has chosen a host, the record stays `accepted`. The next evacuation then updates
//! that old record, and leaves its own `accepted`. So an open record counts only while the instance agrees with it.
//!
//! Pure: no I/O and no clock.

use super::cloud::{Migration, Server};
use super::eligibility::Tenancy;
use crate::model::UtcTime;

/// The statuses of a migration that took effect.
const SUCCESSES: [&str; 4] = ["done", "completed", "confirmed", "reverted"];

/// The other statuses after which nothing more happens. Any further one, recognised or not, is open.
const FAILURES: [&str; 3] = ["error", "failed", "cancelled"];

impl Migration {
    /// Whether its status is that of a migration in progress.
    pub fn is_open(&self) -> bool {
        !self.has_succeeded() && !FAILURES.contains(&self.status.as_str())
    }

    fn has_succeeded(&self) -> bool {
        SUCCESSES.contains(&self.status.as_str())
    }

    pub(super) fn is_evacuation(&self) -> bool {
        self.kind == "evacuation"
    }

    /// Whether it is an evacuation that no host has begun.
    pub(super) fn is_unclaimed(&self) -> bool {
        self.is_evacuation() && self.status == "accepted"
    }
}

impl Server {
    /// Whether Nova has given up on it, or an administrator has reset its state.
    pub(super) fn is_idle_in_error(&self) -> bool {
        self.vm_state == "error" && self.task_state.is_none()
    }
}

impl<'a> Tenancy<'a> {
    /// The evacuations away from the host.
    pub(super) fn evacuations(self) -> impl Iterator<Item = &'a Migration> {
        let rows = self.migrations.iter();
        rows.filter(move |row| row.is_evacuation() && self.is_host(row.source.as_deref()))
    }

    pub(super) fn evacuations_of(self, id: &str) -> impl Iterator<Item = &'a Migration> {
        self.evacuations().filter(move |row| row.instance == id)
    }

    /// Other migrations are left out, because one that came from another cell has that cell's ID.
    pub(super) fn last_evacuation(self) -> u64 {
        self.evacuations().map(|row| row.id).max().unwrap_or(0)
    }

    pub(super) fn last_evacuation_of(self, id: &str) -> u64 {
        self.evacuations_of(id).map(|row| row.id).max().unwrap_or(0)
    }

    /// The migrations that Nova may still be working on.
    pub(super) fn open_migrations(self, server: &Server) -> impl Iterator<Item = &'a Migration> {
        let rows = move || {
            self.migrations
                .iter()
                .filter(|row| row.instance == server.id)
        };
        rows().filter(move |row| {
            let has_left = server.task_state.is_none() && row.source != server.host;
            let is_stale = server.is_idle_in_error()
                || row.is_unclaimed() && has_left
                || rows().any(|later| later.id > row.id && later.has_succeeded());
            row.is_open() && !is_stale
        })
    }

    /// The instance's latest migration, if it is an evacuation that is still open or has left it in error.
    pub(super) fn unresolved_evacuation(self, server: &Server) -> Option<&'a Migration> {
        let rows = self.migrations.iter();
        let rows = rows.filter(|row| row.instance == server.id);
        rows.max_by_key(|row| row.id).filter(|row| {
            let has_failed = row.status == "failed" && server.vm_state == "error";
            row.is_evacuation() && (row.is_open() || has_failed)
        })
    }

    /// Nova updates the migration, the host and the task in any order, so all three must agree.
    pub(super) fn has_moved(self, server: &Server, newest: Option<&Migration>) -> bool {
        let is_confirmed = match newest {
            Some(row) if row.has_succeeded() => row.destination == server.host,
            Some(row) if !row.is_unclaimed() => false,
            // The move is recorded in an older migration, or someone used other means.
            _ => self.open_migrations(server).next().is_none(),
        };
        is_confirmed
            && server.task_state.is_none()
            && server.host.is_some()
            && !self.is_here(server)
    }

    /// Whether every host that may have started the instance has listed its guests since this time, without it.
    pub(super) fn has_no_copy(self, id: &'a str, since: UtcTime) -> bool {
        let is_begun = |row: &&Migration| row.status == "failed" || row.is_open();
        let begun = self.evacuations_of(id).filter(is_begun);
        let mut targets = begun.filter_map(|row| row.destination.as_ref());
        self.copies(id).next().is_none()
            && targets.all(|host| self.polled_at.get(host).is_some_and(|at| *at > since))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::decider::targets::Targets;

    #[test]
    fn an_instance_has_moved_only_when_migration_host_and_task_agree() {
        for (status, host, task, expected) in [
            ("done", "target", None, true),
            ("completed", "target", None, true),
            ("pre-migrating", "target", None, false),
            ("done", "source", None, false),
            ("done", "third", None, false),
            ("done", "target", Some("rebuild_spawning"), false),
            ("accepted", "target", None, true),
            ("accepted", "source", None, false),
        ] {
            let server = Server {
                host: Some(host.to_owned()),
                task_state: task.map(str::to_owned),
                ..Server::default()
            };
            let row = Migration {
                id: 1,
                instance: server.id.clone(),
                kind: "evacuation".to_owned(),
                status: status.to_owned(),
                source: Some("source".to_owned()),
                destination: Some("target".to_owned()),
            };
            let tenancy = Tenancy {
                host: "source",
                nova_host: "source",
                servers: &[],
                migrations: std::slice::from_ref(&row),
                guests: &[],
                polled_at: &BTreeMap::new(),
                preflight: None,
                targets: &Targets::default(),
                hosting: None,
            };
            let actual = tenancy.has_moved(&server, Some(&row));
            assert_eq!(actual, expected, "{status} {host} {task:?}");
        }
    }
}
