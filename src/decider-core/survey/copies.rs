//! Decides whether another host may run a copy of a guest.
//!
//! A host has no copy if it has listed its guests without one since the migration to it ended, if it is fenced, or if it
//! has handed the guest over since its last report.

use std::time::Duration;

use ha_model::{UtcTime, is_same_host};

use super::host_instances::{Fences, HostInstances};
use crate::{FencedBy, Guest, Migration, Phase, Server, Verdict, between, seconds};

/// How far Nova's clock may be behind the database's.
pub(crate) const CLOCK_SKEW_MAX: Duration = seconds(30);
/// The same margin for a migration that has left its instance in error, which is the likely cause of a copy.
const SUSPECT_FOR: Duration = seconds(24 * 3600);

impl Fences<'_> {
    /// Whether a fence has terminated the guest since its host last reported it.
    fn have_ended(self, guest: &Guest) -> bool {
        let incident = self.incidents.get(&guest.host);
        let fence = incident.and_then(|it| it.fence.as_ref());
        match incident.zip(fence.map(|it| &it.by)) {
            // A storage fence counts only for the guests that were evacuated while it was in place.
            Some((incident, FencedBy::Storage(_))) => incident.has_moved(&guest.instance),
            Some(_) => true,
            None => {
                let last = self
                    .records
                    .get(&guest.host)
                    .and_then(|it| it.fences.last());
                last.is_some_and(|fence| fence.at >= guest.since)
            }
        }
    }
}

impl<'a> HostInstances<'a> {
    /// Returns the reports in which other hosts list the instance as active. A stale report counts until its host is
    /// fenced or has handed the guest over.
    pub(crate) fn copies(self, id: &'a str) -> impl Iterator<Item = &'a Guest> {
        self.guests_of(id).filter(move |guest| {
            guest.host != self.host
                && guest.is_active()
                && (guest.is_current
                    || !(self.fences.have_ended(guest)
                        || self.was_handed_over(guest)
                        || self.is_blocked_arrival(guest)))
        })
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
                .is_some_and(|it| is_same_host(it, &guest.host))
        };
        let rows = self
            .migrations_of(&guest.instance)
            .filter(|row| is_its_host(&row.source) || is_its_host(&row.destination));
        rows.max_by_key(|row| row.id).is_some_and(|row| {
            matches!(row.status.as_str(), "completed" | "confirmed")
                && !is_its_host(&row.destination)
                && row.created_at > Some(guest.since)
        })
    }

    /// Whether a migration's destination can run no copy that [`Self::copies`] lacks. `ended_by` is a time by which
    /// the decider knew the migration to be over.
    pub(crate) fn is_destination_clear(self, row: &Migration, ended_by: UtcTime) -> bool {
        let Some(host) = &row.destination else {
            return true;
        };

        let is_suspect = self
            .server(&row.instance)
            .is_some_and(|it| it.vm_state == "error")
            && self.last_migration_of(&row.instance) == Some(row);
        let is_off = self
            .fences
            .incident_on(host)
            .is_some_and(|it| it.phase == Phase::Failed && it.verdict == Verdict::FailedPoweredOff);
        let margin = if is_suspect && !is_off {
            SUSPECT_FOR
        } else {
            CLOCK_SKEW_MAX
        };
        self.polled_at.get(host).is_some_and(|at| *at > ended_by)
            || self.has_listed_after(row, margin)
            || self.is_fenced_off(host)
            || row.has_failed() && self.is_blocklisted_for(host, &row.instance)
    }

    /// Whether a migration's destination has listed its guests since the guest was last active on this host.
    pub(super) fn has_listed_since_its_stop(self, row: &Migration) -> bool {
        let listed_at = row
            .destination
            .as_ref()
            .and_then(|host| self.polled_at.get(host));
        let stopped_at = self
            .own_guest(&row.instance)
            .map(|it| it.ran_until.unwrap_or(it.since));
        listed_at.copied() > stopped_at && self.has_listed_after(row, CLOCK_SKEW_MAX)
            || self.has_listed_after(row, SUSPECT_FOR)
    }

    fn has_listed_after(self, row: &Migration, margin: Duration) -> bool {
        let listed_at = row
            .destination
            .as_ref()
            .and_then(|host| self.polled_at.get(host));
        row.has_failed()
            && row
                .updated_at
                .zip(listed_at)
                .is_some_and(|(ended_at, at)| between(ended_at, *at) > margin)
    }

    pub(crate) fn is_fenced_off(self, nova_host: &str) -> bool {
        let incident = self.fences.incident_on(nova_host);
        incident.is_some_and(|it| it.fence.is_some() && !it.is_storage_fenced())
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
        let incident = self
            .fences
            .incident_on(nova_host)
            .filter(|it| it.is_storage_fenced());
        incident
            .and_then(|it| it.blocklist.as_ref())
            .is_some_and(|it| it.covers(self.server(id), self.own_guest(id)))
    }

    /// Whether no evacuation of the instance has left a copy.
    pub(crate) fn has_no_copy(self, id: &'a str, ended_by: UtcTime) -> bool {
        let mut begun = self
            .evacuations_of(id)
            .filter(|row| row.status == "failed" || row.is_open());
        self.copies(id).next().is_none()
            && begun.all(|row| self.is_destination_clear(row, ended_by))
    }

    /// Whether an open migration can no longer start a guest on its destination. `since` is a time by which all guests
    /// on the source host had stopped.
    pub(crate) fn is_cut_short(self, row: &Migration, server: &Server, since: UtcTime) -> bool {
        // Nova changes the host of a resized instance before the destination starts it. The source has renamed the
        // instance's directory by then, so an evacuation would rebuild a disk in there from the image.
        let is_on_rbd = |guest: &Guest| {
            guest
                .nova_storage
                .as_ref()
                .is_some_and(|stores| stores.iter().all(|it| it.starts_with("rbd:")))
        };
        let is_early_resize = matches!(row.kind.as_str(), "resize" | "migration")
            && row.destination.is_some()
            && self.is_here(server)
            && self.is_host(row.source.as_deref())
            && self.own_guest(&server.id).is_some_and(is_on_rbd);
        (row.is_live() || is_early_resize)
            && (server.task_state.is_none() || self.is_destination_clear(row, since))
    }

    /// Returns the migrations since the last successful one that may have left a guest on another host, each with that
    /// host. Evacuations with an ID up to `given_up` are ignored.
    pub(crate) fn strays(
        self,
        server: &Server,
        given_up: u64,
    ) -> impl Iterator<Item = (&'a Migration, &'a String)> {
        let rows = move || self.migrations_of(&server.id);
        let last_success = rows().filter(|it| it.has_succeeded()).map(|it| it.id).max();
        let unsuccessful = rows().filter(move |row| {
            let has_begun = row.is_evacuation() && row.status == "failed" && row.id > given_up;
            Some(row.id) > last_success && (row.is_live() || has_begun)
        });
        let hosts = unsuccessful.filter_map(|row| Some((row, row.destination.as_ref()?)));
        hosts.filter(|(_, host)| Some(*host) != server.host.as_ref())
    }
}
