//! Decides whether another host may run a copy of a guest.
//!
//! A host has no copy if it has listed its guests without one since the migration to it ended, if it is fenced, or if
//! it has handed the guest over since its last report.
//!
//! A second copy would write to the same disks, so no guest is started while one is possible. A `Guest` is an agent's
//! report of a libvirt domain; it is *current* while that agent keeps reporting, and *stale* afterwards. A host is
//! *fenced* once it is confirmed off, or is blocklisted in Ceph (a *storage fence*).

use std::time::Duration;

use ha_model::{UtcTime, is_same_host};

use super::host_instances::{Fences, HostInstances};
use crate::{FencedBy, Guest, Migration, Phase, Server, Verdict, between, seconds};

/// How far Nova's clock may be behind the database's.
pub(crate) const CLOCK_SKEW_MAX: Duration = seconds(30);
/// The margin that replaces `CLOCK_SKEW_MAX` for a migration that has left its instance in error. Such a migration is
/// likely to have left a copy, so the timestamps alone clear its destination only if they are a day apart.
const SUSPECT_FOR: Duration = seconds(24 * 3600);

impl Fences<'_> {
    /// Whether a fence has terminated the guest since its host last reported it.
    fn have_ended(self, guest: &Guest) -> bool {
        if let Some(incident) = self.incidents.get(&guest.host)
            && let Some(fence) = &incident.fence
        {
            return match fence.by {
                // A storage fence counts only for the guests that were evacuated while it was in place.
                FencedBy::Storage(_) => incident.has_moved(&guest.instance),
                FencedBy::Level(_) | FencedBy::Operator(_) => true,
            };
        }
        // The host is not fenced now. An earlier fence counts if it came after the guest entered its reported state.
        self.records
            .get(&guest.host)
            .and_then(|record| record.fences.last())
            .is_some_and(|last_fence| last_fence.at >= guest.since)
    }
}

impl<'a> HostInstances<'a> {
    /// Returns the reports in which other hosts list the instance as active. A stale report counts until its host is
    /// fenced or has handed the guest over.
    pub(crate) fn copies(self, id: &'a str) -> impl Iterator<Item = &'a Guest> {
        self.guests_of(id)
            .filter(move |guest| guest.host != self.host && guest.is_active())
            .filter(move |guest| guest.is_current || !self.is_ruled_out(guest))
    }

    /// Whether the guest of a stale report can no longer write to its disks.
    fn is_ruled_out(self, guest: &Guest) -> bool {
        self.fences.have_ended(guest)
            || self.was_handed_over(guest)
            || self.is_blocked_arrival(guest)
    }

    /// Whether the guest is what a failed migration has left on a host that is now cut off from its disks.
    fn is_blocked_arrival(self, guest: &Guest) -> bool {
        self.resident(&guest.instance).is_some()
            && self
                .last_migration_of(&guest.instance)
                .is_some_and(Migration::has_failed)
            && self.is_blocklisted_for(&guest.host, &guest.instance)
    }

    /// Whether the latest migration that involves the guest's host has taken the guest away from it.
    fn was_handed_over(self, guest: &Guest) -> bool {
        let is_its_host = |host: &Option<String>| {
            host.as_ref()
                .is_some_and(|host| is_same_host(host, &guest.host))
        };
        let migrations = self.migrations_of(&guest.instance).filter(|migration| {
            is_its_host(&migration.source) || is_its_host(&migration.destination)
        });
        migrations
            .max_by_key(|migration| migration.id)
            .is_some_and(|migration| {
                let has_succeeded = matches!(migration.status.as_str(), "completed" | "confirmed");
                let led_to_another_host = !is_its_host(&migration.destination);
                let began_after_reported_state = migration.created_at > Some(guest.since);
                has_succeeded && led_to_another_host && began_after_reported_state
            })
    }

    /// Whether it is certain that a migration's destination runs no unreported copy of the guest. Reported copies are
    /// found by [`Self::copies`].
    ///
    /// A migration that failed may have started the guest on its destination. That host is clear once it has listed its
    /// guests after the migration ended, or is fenced. `ended_by` is a time by which the decider knew the migration to
    /// be over.
    pub(crate) fn is_destination_clear(self, migration: &Migration, ended_by: UtcTime) -> bool {
        let Some(destination) = &migration.destination else {
            return true;
        };
        let has_listed_since_its_end = self
            .destination_listed_at(migration)
            .is_some_and(|listed_at| listed_at > ended_by)
            || self.has_listed_after(migration, self.list_margin(migration, destination));
        // After a failed migration, a blocklist that covers the instance's disks is as good as a power-off.
        has_listed_since_its_end
            || self.is_fenced_off(destination)
            || (migration.has_failed() && self.is_blocklisted_for(destination, &migration.instance))
    }

    /// Returns how long after a failed migration its destination must have listed its guests for that list to count.
    /// The margin is `SUSPECT_FOR` if the migration has left the instance in error and the destination is not known to
    /// be off. Otherwise it only covers the difference between the clocks.
    fn list_margin(self, migration: &Migration, destination: &str) -> Duration {
        let is_in_error = self
            .server(&migration.instance)
            .is_some_and(|server| server.vm_state == "error");
        let has_left_it_in_error =
            is_in_error && self.last_migration_of(&migration.instance) == Some(migration);
        let bmc_reports_off = self
            .fences
            .incident_on(destination)
            .is_some_and(|incident| {
                incident.phase == Phase::Failed && incident.verdict == Verdict::FailedPoweredOff
            });
        if has_left_it_in_error && !bmc_reports_off {
            SUSPECT_FOR
        } else {
            CLOCK_SKEW_MAX
        }
    }

    /// Whether the destination of a failed migration has listed its guests late enough to show whether the guest runs
    /// there. The list must be newer than the migration by `CLOCK_SKEW_MAX` if it is also newer than the guest's last
    /// activity on this host, and by `SUSPECT_FOR` otherwise.
    pub(super) fn has_listed_since_its_stop(self, migration: &Migration) -> bool {
        let stopped_at = self
            .own_guest(&migration.instance)
            .map(|guest| guest.ran_until.unwrap_or(guest.since));
        let is_list_newer_than_stop = self.destination_listed_at(migration) > stopped_at;
        let margin = if is_list_newer_than_stop {
            CLOCK_SKEW_MAX
        } else {
            SUSPECT_FOR
        };
        self.has_listed_after(migration, margin)
    }

    /// Whether the migration has failed, and its destination has listed its guests over `margin` later.
    fn has_listed_after(self, migration: &Migration, margin: Duration) -> bool {
        if migration.has_failed()
            && let Some(ended_at) = migration.updated_at
            && let Some(listed_at) = self.destination_listed_at(migration)
        {
            between(ended_at, listed_at) > margin
        } else {
            false
        }
    }

    /// When the agent of the migration's destination last listed its guests.
    fn destination_listed_at(self, migration: &Migration) -> Option<UtcTime> {
        self.polled_at.get(migration.destination.as_ref()?).copied()
    }

    /// Whether a host is confirmed off, and not only blocklisted.
    pub(crate) fn is_fenced_off(self, nova_host: &str) -> bool {
        let incident = self.fences.incident_on(nova_host);
        incident.is_some_and(|incident| incident.fence.is_some() && !incident.is_storage_fenced())
    }

    /// Whether a host was fenced after `time`, and has been returned to service. It has then rebooted.
    pub(crate) fn was_fenced_since(self, nova_host: &str, time: UtcTime) -> bool {
        let mut records = self.fences.records.iter();
        let record = records.find(|(host, _)| is_same_host(host, nova_host));
        let last_fence = record.and_then(|(_, record)| record.fences.last());
        last_fence.is_some_and(|fence| fence.at > time)
            && self.fences.incident_on(nova_host).is_none()
    }

    /// Whether a storage fence keeps that host from all disks of this host's instance.
    fn is_blocklisted_for(self, nova_host: &str, id: &str) -> bool {
        if let Some(incident) = self.fences.incident_on(nova_host)
            && incident.is_storage_fenced()
            && let Some(blocklist) = &incident.blocklist
        {
            blocklist.covers(self.server(id), self.own_guest(id))
        } else {
            false
        }
    }

    /// Whether no other host reports the instance as active, and no failed or unfinished evacuation can have left an
    /// unreported copy. For `ended_by`, see [`Self::is_destination_clear`].
    pub(crate) fn has_no_copy(self, id: &'a str, ended_by: UtcTime) -> bool {
        let mut failed_or_open = self
            .evacuations_of(id)
            .filter(|migration| migration.status == "failed" || migration.is_open());
        self.copies(id).next().is_none()
            && failed_or_open.all(|migration| self.is_destination_clear(migration, ended_by))
    }

    /// Whether an open migration can no longer start a guest on its destination. `since` is a time by which all guests
    /// on the source host had stopped.
    pub(crate) fn is_cut_short(
        self,
        migration: &Migration,
        server: &Server,
        since: UtcTime,
    ) -> bool {
        if !migration.is_live() && !self.is_early_resize(migration, server) {
            return false;
        }
        server.task_state.is_none() || self.is_destination_clear(migration, since)
    }

    /// Whether this is a resize or cold migration from the host that an evacuation can safely overtake.
    fn is_early_resize(self, migration: &Migration, server: &Server) -> bool {
        let is_resize_from_here = matches!(migration.kind.as_str(), "resize" | "migration")
            && self.is_host(migration.source.as_deref())
            && migration.destination.is_some();
        // Nova changes the host of a resized instance before the destination starts it.
        if !is_resize_from_here || !self.is_here(server) {
            return false;
        }
        // The source may have renamed the instance's directory, so an evacuation would rebuild a disk in there from the
        // image. Only RBD images and volumes are safe.
        self.own_guest(&server.id)
            .and_then(|guest| guest.nova_storage.as_ref())
            .is_some_and(|stores| stores.iter().all(|store| store.starts_with("rbd:")))
    }

    /// Returns the migrations since the last successful one that may have left a guest on another host, each with that
    /// host. Evacuations with an ID up to `given_up` are ignored.
    pub(crate) fn possible_stray_moves(
        self,
        server: &Server,
        given_up: u64,
    ) -> impl Iterator<Item = (&'a Migration, &'a String)> {
        let last_success = self.last_success_of(&server.id);
        self.migrations_of(&server.id)
            .filter(move |migration| {
                let is_failed_evacuation = migration.is_evacuation()
                    && migration.status == "failed"
                    && migration.id > given_up;
                Some(migration.id) > last_success && (migration.is_live() || is_failed_evacuation)
            })
            .filter_map(|migration| Some((migration, migration.destination.as_ref()?)))
            .filter(|(_, destination)| Some(*destination) != server.host.as_ref())
    }
}
