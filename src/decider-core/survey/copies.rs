//! Decides whether another host may run a copy of a guest.
//!
//! A host has no copy if it has listed its guests without one since the migration to it ended, if it is fenced, or if
//! it has handed the guest over since its last report.
//!
//! A second copy would write to the same disks, so no guest is started while one is possible. A `Guest` is an agent's
//! report of a libvirt domain; it is *current* while that agent keeps reporting, and *stale* afterwards.

use std::time::Duration;

use ha_model::{UtcTime, is_same_host};

use super::host_instances::{Fences, HostInstances};
use crate::{FencedBy, Guest, Migration, Phase, Server, Verdict, VmState, between, seconds};

/// How far Nova's clock may be behind the database's.
pub(crate) const CLOCK_SKEW_MAX: Duration = seconds(30);
/// The margin that replaces `CLOCK_SKEW_MAX` for a migration that has left its instance in error. Such a migration is
/// likely to have left a copy, so the timestamps alone clear its destination only if they are a day apart.
const LIKELY_COPY_MARGIN: Duration = seconds(24 * 3600);

impl Fences<'_> {
    /// Whether a fence has terminated the guest since its host last reported it.
    fn have_stopped(self, guest: &Guest) -> bool {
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

impl Migration {
    /// Whether a blocklist of the destination that covers the instance's disks is as good as a power-off. An evacuation
    /// cannot launch its guest without them, but another move that is still open may complete.
    fn is_harmless_when_blocklisted(&self) -> bool {
        self.has_failed() || self.is_evacuation()
    }
}

impl Guest {
    /// Whether the guest is known to have only RBD images and volumes.
    pub(super) fn has_no_disk_in_directory(&self) -> bool {
        let stores = self.nova_storage.as_ref();
        stores.is_some_and(|stores| stores.iter().all(|store| store.starts_with("rbd:")))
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
        self.fences.have_stopped(guest)
            || self.was_handed_over(guest)
            || self.is_blocklisted_leftover(guest)
    }

    /// Whether the guest is what a failed migration has left on a host that is now cut off from its disks.
    fn is_blocklisted_leftover(self, guest: &Guest) -> bool {
        let is_still_on_this_host = self.resident(&guest.instance).is_some();
        let is_ended_by_blocklist = self
            .last_migration_of(&guest.instance)
            .is_some_and(Migration::is_harmless_when_blocklisted);
        is_still_on_this_host
            && is_ended_by_blocklist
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
        let Some(latest) = migrations.max_by_key(|migration| migration.id) else {
            return false;
        };
        // Not `has_succeeded`: after `done` the old guest still exists, and after `reverted` it is back on its source.
        let is_old_guest_gone = matches!(latest.status.as_str(), "completed" | "confirmed");
        let led_to_another_host = !is_its_host(&latest.destination);
        let began_after_reported_state = latest
            .created_at
            .is_some_and(|created_at| created_at > guest.since);
        is_old_guest_gone && led_to_another_host && began_after_reported_state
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
        if let Some(listed_at) = self.destination_listed_at(migration)
            && listed_at > ended_by
        {
            return true;
        }
        // An earlier list is enough if Nova's own timestamp shows that the migration had failed well before it.
        let margin = self.required_list_margin(migration, destination);
        if self.has_destination_listed_after_failure(migration, margin) {
            return true;
        }
        if self.is_fenced_off(destination) {
            return true;
        }
        migration.is_harmless_when_blocklisted()
            && self.is_blocklisted_for(destination, &migration.instance)
    }

    /// Returns how long after a failed migration its destination must have listed its guests for that list to count.
    fn required_list_margin(self, migration: &Migration, destination: &str) -> Duration {
        let is_in_error = self
            .server(&migration.instance)
            .is_some_and(|server| server.vm_state == VmState::Error);
        let has_left_it_in_error =
            is_in_error && self.last_migration_of(&migration.instance) == Some(migration);
        let bmc_reports_off = self
            .fences
            .incident_on(destination)
            .is_some_and(|incident| {
                incident.phase == Phase::Failed && incident.verdict == Verdict::FailedPoweredOff
            });
        if has_left_it_in_error && !bmc_reports_off {
            LIKELY_COPY_MARGIN
        } else {
            CLOCK_SKEW_MAX
        }
    }

    /// Whether the destination of a failed migration has listed its guests late enough to show whether the guest runs
    /// there. The long margin applies unless the list is also newer than the guest's last activity on this host.
    pub(super) fn has_destination_listed_since_stop(self, migration: &Migration) -> bool {
        let stopped_at = self
            .own_guest(&migration.instance)
            .map(|guest| guest.ran_until.unwrap_or(guest.since));
        let is_list_newer_than_stop = self
            .destination_listed_at(migration)
            .is_some_and(|listed_at| stopped_at.is_none_or(|stopped_at| listed_at > stopped_at));
        let margin = if is_list_newer_than_stop {
            CLOCK_SKEW_MAX
        } else {
            LIKELY_COPY_MARGIN
        };
        self.has_destination_listed_after_failure(migration, margin)
    }

    /// Whether the migration has failed, and its destination has listed its guests over `margin` later.
    fn has_destination_listed_after_failure(self, migration: &Migration, margin: Duration) -> bool {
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
    pub(crate) fn is_blocklisted_for(self, nova_host: &str, id: &str) -> bool {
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
        // An evacuation may have taken over the record of a live migration.
        let live_migrations = self
            .unfinished_moves(id)
            .filter(|migration| migration.is_live());
        let failed_or_open = self
            .evacuations_of(id)
            .chain(live_migrations)
            .filter(|migration| migration.has_failed_on_target() || migration.is_open());
        let closed_unmoved = self
            .unfinished_moves(id)
            .filter(|migration| migration.is_closed_by_source());
        self.copies(id).next().is_none()
            && failed_or_open
                .chain(closed_unmoved)
                .all(|migration| self.is_destination_clear(migration, ended_by))
    }

    /// Whether an open migration can no longer start a guest on its destination. `source_down_by` is a time by which
    /// all guests on the source host had stopped.
    pub(crate) fn is_cut_short(
        self,
        migration: &Migration,
        server: &Server,
        source_down_by: UtcTime,
    ) -> bool {
        // Only this host could finish a resize that has reached it.
        if self.unfinished_resize(server) == Some(migration) {
            return true;
        }
        let depends_on_source = migration.is_live() || self.is_early_resize(migration, server);
        if !depends_on_source {
            return false;
        }
        let has_nova_ended_task = server.task_state.is_none();
        has_nova_ended_task || self.is_destination_clear(migration, source_down_by)
    }

    /// Whether this is a resize or cold migration from the host that an evacuation can safely overtake.
    fn is_early_resize(self, migration: &Migration, server: &Server) -> bool {
        let is_resize_from_here = migration.is_resize()
            && self.is_host(migration.source.as_deref())
            && migration.destination.is_some();
        // Nova changes the host of a resized instance before the destination starts it.
        if !is_resize_from_here || !self.is_here(server) {
            return false;
        }
        // The source may have renamed the instance's directory, so an evacuation would rebuild a disk in there from the
        // image.
        self.has_no_disk_in_directory(&server.id)
    }

    /// Whether the instance's guest is known to have only RBD images and volumes.
    pub(crate) fn has_no_disk_in_directory(self, id: &str) -> bool {
        self.own_guest(id)
            .is_some_and(Guest::has_no_disk_in_directory)
    }

    /// Returns the migrations since the last successful one that may have left a guest on another host, each with that
    /// host. Evacuations with an ID up to `last_abandoned_id` are ignored.
    pub(crate) fn possible_stray_moves(
        self,
        server: &Server,
        last_abandoned_id: u64,
    ) -> impl Iterator<Item = (&'a Migration, &'a String)> {
        self.unsuccessful_moves_elsewhere(server)
            .filter(move |(migration, _)| {
                let is_failed_evacuation = migration.is_closed_by_source()
                    || (migration.is_evacuation() && migration.has_failed_on_target());
                let is_abandoned = migration.id <= last_abandoned_id;
                migration.is_live() || (is_failed_evacuation && !is_abandoned)
            })
    }

    /// Returns the migrations since the last successful one whose destination is not the instance's present host, each
    /// with that destination.
    pub(super) fn unsuccessful_moves_elsewhere(
        self,
        server: &Server,
    ) -> impl Iterator<Item = (&'a Migration, &'a String)> {
        let last_success = self.last_success_of(&server.id);
        self.migrations_of(&server.id)
            .filter(move |migration| migration.is_after(last_success))
            .filter_map(|migration| Some((migration, migration.destination.as_ref()?)))
            .filter(|(_, destination)| Some(*destination) != server.host.as_ref())
    }
}
