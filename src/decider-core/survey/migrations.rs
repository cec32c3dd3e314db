//! Interprets Nova's migration records, which Nova sometimes leaves open after a migration has ended.
//!
//! If nova-conductor fails before it has chosen a host, the record stays `accepted`. The next evacuation then updates
//! that old record and leaves its own record `accepted`. An open record therefore counts only while the instance's
//! state is consistent with it.
//!
//! An evacuation's record starts as `accepted`, becomes `pre-migrating` when a target host takes it on, and `done` when
//! the instance is rebuilt there. It becomes `completed` once the old host has destroyed its guest. It is
//! *unclaimed* while it is `accepted`.
//!
//! [`HostInstances`] is one reading of a host's instances and migrations. "Here" and "the host" mean that host.

use ha_model::UtcTime;

use super::host_instances::HostInstances;
use crate::{Guest, InstanceState, Migration, Server, Task, VmState};

/// The statuses of a migration that took effect.
const SUCCESSES: [&str; 4] = ["done", "completed", "confirmed", "reverted"];

/// The terminal statuses of a migration that failed. Any status in neither list, recognised or not, counts as open.
const FAILURES: [&str; 3] = ["error", "failed", "cancelled"];

impl Migration {
    /// Whether the migration is still in progress, according to its status.
    pub fn is_open(&self) -> bool {
        !self.has_succeeded() && !self.has_failed()
    }

    pub(crate) fn has_failed(&self) -> bool {
        FAILURES.contains(&self.status.as_str())
    }

    pub fn has_succeeded(&self) -> bool {
        SUCCESSES.contains(&self.status.as_str())
    }

    /// Whether an evacuation failed after a target host was chosen. Nova uses the status `error` instead if the
    /// scheduler finds no host.
    pub(super) fn has_failed_on_target(&self) -> bool {
        self.status == "failed"
    }

    /// Whether the instance has been rebuilt on its new host, but the old host has yet to destroy its guest.
    fn awaits_cleanup(&self) -> bool {
        self.status == "done"
    }

    /// Whether a starting nova-compute on the old host has closed this evacuation. It does so even if the instance has
    /// not moved.
    pub(crate) fn is_closed_by_source(&self) -> bool {
        self.is_evacuation() && self.status == "completed"
    }

    /// Whether the record alone does not prove that the migration took effect.
    pub fn may_be_unsuccessful(&self) -> bool {
        !self.has_succeeded() || self.is_closed_by_source()
    }

    /// Whether the migration is newer than the one with this ID; true if no ID is given.
    pub(super) fn is_after(&self, other_id: Option<u64>) -> bool {
        other_id.is_none_or(|other_id| self.id > other_id)
    }

    pub(crate) fn is_evacuation(&self) -> bool {
        self.kind == "evacuation"
    }

    pub(crate) fn is_live(&self) -> bool {
        self.kind == "live-migration"
    }

    /// Whether this is an evacuation that no host has started.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.is_evacuation() && self.status == "accepted"
    }

    /// Whether the next evacuation of the instance would take over this record. nova-conductor uses any that is
    /// `accepted`, as a live migration's is until its source has received it.
    pub(crate) fn is_reusable(&self) -> bool {
        self.status == "accepted"
    }

    /// Whether this is an evacuation that a host has started, and has not ended.
    pub(crate) fn is_claimed(&self) -> bool {
        self.is_evacuation() && self.status == "pre-migrating"
    }
}

impl Server {
    /// Whether the instance is stopped or in error on another host. It may have been migrated since it left this one.
    pub fn is_down_elsewhere(&self, nova_host: &str) -> bool {
        matches!(self.vm_state, VmState::Stopped | VmState::Error)
            && self
                .host
                .as_ref()
                .is_some_and(|host| !host.eq_ignore_ascii_case(nova_host))
    }

    /// Whether the instance is in `error` without a task: Nova has given up on it, or an administrator has reset its
    /// state.
    pub(crate) fn is_idle_in_error(&self) -> bool {
        self.vm_state == VmState::Error && self.task_state.is_none()
    }
}

impl<'a> HostInstances<'a> {
    /// The evacuations away from the host.
    pub(crate) fn evacuations(self) -> impl Iterator<Item = &'a Migration> {
        let migrations = self.migrations.iter();
        migrations.filter(move |migration| self.is_evacuation_from_here(migration))
    }

    pub(crate) fn evacuations_of(self, id: &str) -> impl Iterator<Item = &'a Migration> {
        let migrations = self.migrations_of(id);
        migrations.filter(move |migration| self.is_evacuation_from_here(migration))
    }

    fn is_evacuation_from_here(self, migration: &Migration) -> bool {
        migration.is_evacuation() && self.is_host(migration.source.as_deref())
    }

    /// Returns an unfinished evacuation from the host.
    pub(crate) fn open_evacuation(self) -> Option<&'a Migration> {
        self.evacuations()
            .find(|migration| migration.is_open() && !self.is_obsolete_evacuation(migration))
    }

    /// Returns an unfinished evacuation that the host's boot could disturb. nova-compute then takes it for finished and
    /// removes the domain, which a hard reboot creates again.
    pub(crate) fn evacuation_against_boot(self) -> Option<&'a Migration> {
        self.evacuations().find(|migration| {
            migration.is_open()
                && !self.is_obsolete_evacuation(migration)
                && !self.is_abandoned_unbegun(migration)
        })
    }

    /// Whether no host has begun the evacuation, and none can any more, since its instance has no task.
    fn is_abandoned_unbegun(self, migration: &Migration) -> bool {
        let id = &migration.instance;
        // nova-compute would ask a named destination whether the instance's directory is shared, and delete it on a no.
        let keeps_disks = migration.destination.is_none() || self.has_no_disk_in_directory(id);
        migration.is_unclaimed()
            && keeps_disks
            && self.resident(id).is_some_and(Server::is_idle_in_error)
    }

    /// The number of evacuations from the host that a start of its nova-compute has yet to close.
    pub(crate) fn unclosed_records(self) -> usize {
        self.evacuations()
            .filter(|migration| migration.is_open() || migration.awaits_cleanup())
            .count()
    }

    /// Whether an open evacuation record no longer matters: its instance has left the host, and either no host took
    /// this evacuation on, or a later one has succeeded.
    fn is_obsolete_evacuation(self, migration: &Migration) -> bool {
        let has_left = self.resident(&migration.instance).is_none();
        let is_superseded = self
            .evacuations_of(&migration.instance)
            .any(|later| later.id > migration.id && later.has_succeeded());
        has_left && (migration.is_unclaimed() || is_superseded)
    }

    /// Whether a lost evacuation has left an open record, although its instance has since left the host. Should the
    /// instance come back, the next start of nova-compute would destroy its guest.
    pub(crate) fn has_obsolete_evacuation(self) -> bool {
        self.evacuations()
            .any(|migration| migration.is_open() && self.is_obsolete_evacuation(migration))
    }

    /// Whether nova-compute has destroyed the old guest of every evacuation from the host.
    pub(crate) fn is_cleaned_up(self) -> bool {
        self.open_evacuation().is_none()
            && !self
                .evacuations()
                .any(|migration| migration.awaits_cleanup())
    }

    /// Whether no evacuated guest is left on the host. Unlike [`Self::is_cleaned_up`], this accepts an evacuation that
    /// is still `done` if the agent does not list its guest. Nova leaves the record `done` if nova-compute has started
    /// during the evacuation.
    pub(crate) fn has_no_old_guest(self) -> bool {
        let mut done = self
            .evacuations()
            .filter(|migration| migration.awaits_cleanup());
        self.open_evacuation().is_none()
            && done.all(|migration| self.own_guest(&migration.instance).is_none())
    }

    /// Whether the instance's latest migration has completed on its present host, and was no evacuation.
    pub(crate) fn has_migrated(self, server: &Server) -> bool {
        self.last_migration_of(&server.id).is_some_and(|migration| {
            migration.has_succeeded()
                && !migration.is_evacuation()
                && migration.destination == server.host
        })
    }

    /// Whether the agent last reported this guest as active although Nova has evacuated it or is evacuating it.
    pub(crate) fn is_duplicated(self, guest: &Guest) -> bool {
        guest.is_active()
            && self.evacuations_of(&guest.instance).any(|migration| {
                self.is_under_way_or_done(migration) && !self.is_superseded_by_return(migration)
            })
    }

    /// Whether an evacuation from the host may start its guest elsewhere, or has done so while the old guest has not
    /// been destroyed.
    fn is_under_way_or_done(self, migration: &Migration) -> bool {
        match self.resident(&migration.instance) {
            // Nova still has the instance here, so the record counts only while the instance is being rebuilt.
            Some(server) => {
                server.is_rebuilding() && (migration.is_open() || migration.awaits_cleanup())
            }
            // An unclaimed record may date from an earlier time when the instance was on this host.
            None if migration.is_unclaimed() => false,
            None => migration.is_open() || migration.awaits_cleanup(),
        }
    }

    /// Whether a later migration leads back to the host. Nova can leave a record `done` or `accepted` although the
    /// instance has since come back, or is on its way.
    fn is_superseded_by_return(self, migration: &Migration) -> bool {
        self.migrations_of(&migration.instance).any(|later| {
            later.id > migration.id
                && self.is_host(later.destination.as_deref())
                && !later.has_failed()
        })
    }

    /// The migrations to the host that are open or may have left a guest on it, and for which another incident waits.
    pub(crate) fn incoming_migrations(self) -> impl Iterator<Item = &'a Migration> {
        self.migrations.iter().filter(move |migration| {
            self.is_host(migration.destination.as_deref())
                && migration.may_be_unsuccessful()
                && self.is_awaited_by_source(migration)
        })
    }

    /// Whether the source host of a migration to this host has an incident that waits for the migration's outcome.
    ///
    /// An evacuation is awaited if it belongs to the incident's latest request for the instance, and the instance is
    /// still moving or has failed. Any other migration is awaited while it is open, or while this host reports its
    /// guest as active.
    fn is_awaited_by_source(self, migration: &Migration) -> bool {
        let Some(incident) = migration
            .source
            .as_ref()
            .and_then(|source| self.fences.incident_on(source))
        else {
            return false;
        };
        if !migration.is_evacuation() {
            return migration.is_open()
                || self
                    .own_guest(&migration.instance)
                    .is_some_and(Guest::is_active);
        }
        let Some(instance) = incident.instances.get(&migration.instance) else {
            return false;
        };
        // `migration_floor` is the highest migration ID from before the latest request.
        let is_latest_request = migration.id > instance.migration_floor;
        is_latest_request
            && matches!(
                instance.state,
                InstanceState::Moving | InstanceState::Failed
            )
    }

    pub(crate) fn last_migration_of(self, id: &str) -> Option<&'a Migration> {
        self.migrations_of(id).max_by_key(|migration| migration.id)
    }

    /// The instance's latest migration from or to the host. An evacuation that no host has begun does not count: when
    /// Nova reuses an older record for a request, the newer one stays `accepted`, and would hide what has happened.
    pub(crate) fn last_move_at_host(self, id: &str) -> Option<&'a Migration> {
        self.migrations_of(id)
            .filter(|migration| !migration.is_unclaimed())
            .filter(|migration| {
                self.is_host(migration.source.as_deref())
                    || self.is_host(migration.destination.as_deref())
            })
            .max_by_key(|migration| migration.id)
    }

    /// The ID of the instance's latest migration that took effect.
    pub(super) fn last_success_of(self, id: &str) -> Option<u64> {
        let successes = self
            .migrations_of(id)
            .filter(|migration| migration.has_succeeded() && !self.is_closed_unmoved(migration));
        successes.map(|migration| migration.id).max()
    }

    /// Whether an evacuation says `completed`, although Nova has the instance on its source.
    fn is_closed_unmoved(self, migration: &Migration) -> bool {
        let server = self.server(&migration.instance);
        migration.is_closed_by_source()
            && server.is_some_and(|server| server.host == migration.source)
    }

    /// Returns the evacuations and live migrations since the instance's last successful move, which may have left
    /// something behind on another host. An evacuation with the status `error` is left out, because the scheduler has
    /// found no host for it.
    pub(crate) fn unfinished_moves(self, id: &str) -> impl Iterator<Item = &'a Migration> {
        let last_success = self.last_success_of(id);
        self.migrations_of(id).filter(move |migration| {
            let has_begun =
                migration.is_live() || (migration.is_evacuation() && migration.status != "error");
            has_begun && migration.is_after(last_success)
        })
    }

    /// The migrations and resizes from the host that have not succeeded, and that no successful one has followed. An
    /// evacuation does not count, because Nova can roll the migration back afterwards.
    pub(crate) fn unfinished_departures(self) -> impl Iterator<Item = &'a Migration> {
        let is_superseded = move |migration: &Migration| {
            self.migrations_of(&migration.instance).any(|later| {
                later.id > migration.id && later.has_succeeded() && !later.is_evacuation()
            })
        };
        self.migrations.iter().filter(move |migration| {
            let is_departure =
                !migration.is_evacuation() && self.is_host(migration.source.as_deref());
            is_departure && !migration.has_succeeded() && !is_superseded(migration)
        })
    }

    /// Whether a move of any kind has been given a destination since the instance's last successful one. That host may
    /// have taken over the ports and volumes, and the source of a resize disconnects the volumes itself.
    pub(crate) fn has_touched_another_host(self, server: &Server) -> bool {
        let last_success = self.last_success_of(&server.id);
        self.migrations_of(&server.id)
            .filter(|migration| migration.is_after(last_success))
            .any(|migration| !migration.is_unclaimed() && migration.destination.is_some())
    }

    /// Returns the instance's last live migration, unless it or a later migration has succeeded.
    fn unsuccessful_live_migration(self, id: &str) -> Option<&'a Migration> {
        let migrations = self.migrations_of(id);
        let relevant =
            migrations.filter(|migration| migration.is_live() || migration.has_succeeded());
        let last = relevant.max_by_key(|migration| migration.id);
        last.filter(|migration| !migration.has_succeeded())
    }

    /// Returns the destinations of failed evacuations, and of a live migration that was never rolled back.
    ///
    /// The next evacuation should avoid these hosts:
    ///
    /// - A host that can start no guest stays the emptiest, so the scheduler would choose it again.
    /// - The live migration has left the instance's ports plugged on its destination. Neutron may then report them
    ///   before Nova listens for that event, and the evacuation waits until `vif_plugging_timeout`.
    pub(crate) fn failed_destinations(self, id: &str) -> Vec<&'a String> {
        let mut destinations: Vec<&'a String> = Vec::new();
        for evacuation in self.evacuations_of(id) {
            if evacuation.has_failed_on_target() {
                destinations.extend(&evacuation.destination);
            }
        }
        if let Some(live_migration) = self.unsuccessful_live_migration(id)
            && live_migration.is_open()
        {
            destinations.extend(&live_migration.destination);
        }
        destinations
    }

    /// The migrations to the host that Nova lists as open.
    pub(crate) fn open_arrivals(self) -> impl Iterator<Item = &'a Migration> {
        let migrations = self.migrations.iter();
        migrations.filter(move |migration| {
            migration.is_open() && self.is_host(migration.destination.as_deref())
        })
    }

    /// Returns the highest ID of an evacuation from the host, or 0 if there is none. Other migrations are ignored,
    /// because a migration from another cell has an ID from that cell's sequence.
    pub(crate) fn last_evacuation_id(self) -> u64 {
        self.evacuations()
            .map(|migration| migration.id)
            .max()
            .unwrap_or(0)
    }

    /// When the first evacuation from the host was requested after this time, by Nova's clock.
    pub(crate) fn first_evacuation_since(self, since: UtcTime) -> Option<UtcTime> {
        self.evacuations()
            .filter_map(|migration| migration.created_at)
            .filter(|at| *at > since)
            .min()
    }

    pub(crate) fn last_evacuation_id_of(self, id: &str) -> u64 {
        self.evacuations_of(id)
            .map(|migration| migration.id)
            .max()
            .unwrap_or(0)
    }

    /// The migrations that Nova may still be working on.
    pub(crate) fn open_migrations(self, server: &Server) -> impl Iterator<Item = &'a Migration> {
        self.migrations_of(&server.id).filter(move |migration| {
            migration.is_open() && !self.has_ended_unrecorded(migration, server)
        })
    }

    /// Whether an open record describes a migration that is really over, because Nova has failed to close it.
    ///
    /// That is so if the instance is in `error` without a task, if a later migration has succeeded, if no host ever
    /// took the evacuation on and the instance is now idle on a host other than its source, or if no host ever took the
    /// resize on and its task is gone.
    fn has_ended_unrecorded(self, migration: &Migration, server: &Server) -> bool {
        let is_idle_away_from_source =
            server.task_state.is_none() && migration.source != server.host;
        let is_undone_resize = migration.is_unclaimed_resize()
            && !server.task_state.as_ref().is_some_and(Task::is_resize);
        if server.is_idle_in_error()
            || (migration.is_unclaimed() && is_idle_away_from_source)
            || is_undone_resize
        {
            return true;
        }
        self.migrations_of(&server.id)
            .any(|later| later.id > migration.id && later.has_succeeded())
    }

    /// Returns the instance's latest migration if it is an unresolved evacuation: one that is still open, or that
    /// failed and left the instance in `error`.
    pub(crate) fn unresolved_evacuation(self, server: &Server) -> Option<&'a Migration> {
        self.last_migration_of(&server.id).filter(|migration| {
            let has_failed = migration.has_failed_on_target() && server.vm_state == VmState::Error;
            migration.is_evacuation() && (migration.is_open() || has_failed)
        })
    }

    /// Whether the instance has moved to another host. Nova updates the migration, the host and the task in any order,
    /// so all three must agree. `newest` is the newest migration record since the evacuation was requested.
    pub(crate) fn has_moved(self, server: &Server, newest: Option<&Migration>) -> bool {
        let is_on_another_host = server.host.is_some() && !self.is_here(server);
        if !is_on_another_host || server.task_state.is_some() {
            return false;
        }
        match newest {
            // The instance need not be on the record's destination. Someone may have moved it again since, which this
            // host's migration records do not show.
            Some(migration) if !migration.is_unclaimed() => migration.has_succeeded(),
            // No record shows the move: Nova has reused an older one, or the instance was moved by other means.
            _ => self.open_migrations(server).next().is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::memory::targets::Targets;
    use crate::survey::host_instances::Fences;
    use crate::{Policy, Stored};

    #[test]
    fn an_instance_has_moved_only_when_migration_host_and_task_agree() {
        for (status, host, task, expected) in [
            ("done", "target", None, true),
            ("completed", "target", None, true),
            ("pre-migrating", "target", None, false),
            ("done", "source", None, false),
            ("done", "third", None, true),
            ("done", "target", Some("rebuild_spawning"), false),
            ("accepted", "target", None, true),
            ("accepted", "source", None, false),
        ] {
            let server = Server {
                host: Some(host.to_owned()),
                task_state: task.map(Task::from),
                ..Server::default()
            };
            let migration = Migration {
                id: 1,
                instance: server.id.clone(),
                kind: "evacuation".to_owned(),
                status: status.to_owned(),
                source: Some("source".to_owned()),
                destination: Some("target".to_owned()),
                created_at: None,
                updated_at: None,
            };
            let stored = Stored::default();
            let host_instances = HostInstances {
                host: "source",
                nova_host: "source",
                policy: &Policy::default(),
                servers: &[],
                migrations: std::slice::from_ref(&migration),
                guests: &[],
                polled_at: &BTreeMap::new(),
                preflight: None,
                targets: &Targets::default(),
                hosting: None,
                fences: Fences::of(&stored),
                incident: None,
            };
            let actual = host_instances.has_moved(&server, Some(&migration));
            assert_eq!(actual, expected, "{status} {host} {task:?}");
        }
    }
}
