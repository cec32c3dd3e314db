//! Infers from Nova and the agents whether an instance's owner wants it to run.
//!
//! A `Server` is Nova's record of an instance, and a `Guest` is an agent's report of its libvirt domain.
//! [`HostInstances`] holds both for one host, which is "here". An `Entry` is an incident's record of whether a guest
//! should run.

use ha_model::{UtcTime, is_same_host};

use super::copies::CLOCK_SKEW_MAX;
use super::host_instances::HostInstances;
use crate::{
    CRASH_AGE_MAX, Entry, Guest, HostRecord, Incident, SHUTDOWN_SLACK, Server, Task, VmState,
    between,
};

/// The states in which Nova expects no guest.
const DORMANT_STATES: [VmState; 5] = [
    VmState::Suspended,
    VmState::Shelved,
    VmState::ShelvedOffloaded,
    VmState::SoftDeleted,
    VmState::Deleted,
];

impl<'a> HostInstances<'a> {
    /// Whether the instance was running when its host failed at `failed_at`. A user's later stop is not considered.
    ///
    /// Nova's state alone cannot tell, because Nova marks an instance as stopped when its guest dies. The agents'
    /// reports and the other incidents are therefore consulted too.
    pub(crate) fn was_running(
        self,
        server: &Server,
        failed_at: UtcTime,
        record: &HostRecord,
    ) -> bool {
        if server.vm_state == VmState::Active {
            return true;
        }
        let ran_according_to_agent = self.own_guest(&server.id).is_some_and(|guest| {
            guest.is_active()
                || self.awaits_restart(guest, failed_at)
                || self.has_stopped_with_the_failure(server, guest, failed_at, record)
        });
        ran_according_to_agent
            || self.is_in_use(server)
            || self.is_wanted_by_another_incident(server)
    }

    /// Whether the guest had crashed so recently that the decider would have restarted it.
    fn awaits_restart(self, guest: &Guest, failed_at: UtcTime) -> bool {
        let are_restarts_enabled = self.policy.crash_restarts_per_hour > 0;
        let crash_age_at_failure = between(guest.since, failed_at);
        guest.has_crashed && are_restarts_enabled && crash_age_at_failure < CRASH_AGE_MAX
    }

    /// Whether the agent saw a stopped guest stop within [`SHUTDOWN_SLACK`] before or after its host's failure. The
    /// failure, and not the guest's owner, is then taken to have stopped it.
    fn has_stopped_with_the_failure(
        self,
        server: &Server,
        guest: &Guest,
        failed_at: UtcTime,
        record: &HostRecord,
    ) -> bool {
        // `guest.since` is when the agent first reported the guest's current state.
        let reported_stopped_at = guest.since;
        if !are_within_shutdown_slack(reported_stopped_at, failed_at) {
            return false;
        }
        // If that was the agent's first list of guests after a boot, the time only shows when reporting resumed, and
        // the guest may have stopped long before.
        let is_first_report_after_boot = record.relisted_at.is_some_and(|first_list_at| {
            reported_stopped_at <= first_list_at
                && are_within_shutdown_slack(reported_stopped_at, first_list_at)
        });
        !is_first_report_after_boot && !self.has_arrived_stopped(server, guest)
    }

    /// Whether a cold migration has brought the instance here, and it has not run since. Its `since` then dates the
    /// agent's first report, and not a stop.
    fn has_arrived_stopped(self, server: &Server, guest: &Guest) -> bool {
        let Some(migration) = self.last_migration_of(&server.id) else {
            return false;
        };
        let has_not_run_since = migration.created_at.is_some_and(|created_at| {
            // Nova's clock dates the migration, so allow for a difference between the clocks.
            let earliest_migration_start = created_at.before(CLOCK_SKEW_MAX.as_secs_f64());
            guest
                .ran_until
                .is_none_or(|last_ran_at| last_ran_at < earliest_migration_start)
        });
        self.is_host(migration.destination.as_deref())
            && server.vm_state == VmState::Stopped
            && has_not_run_since
    }

    /// Whether Nova expects the instance to run, or a guest runs or may run although Nova has it in error.
    pub(crate) fn is_in_use(self, server: &Server) -> bool {
        if server.is_stopped_or_stopping() || server.is_unwanted() {
            return false;
        }
        server.vm_state == VmState::Active
            || self
                .guests_of(&server.id)
                .any(|guest| guest.is_current && guest.is_active())
            || self.may_run_on_migration_target(server)
    }

    /// Whether the instance is in error, and may run on the destination of a failed live migration.
    fn may_run_on_migration_target(self, server: &Server) -> bool {
        if server.vm_state != VmState::Error {
            return false;
        }
        // The guest may run on such a destination if that host has not listed its guests since, or if some host
        // reports the guest as active.
        self.unsuccessful_moves_elsewhere(server)
            .filter(|(migration, _)| migration.is_live())
            .any(|(migration, _)| {
                !self.has_destination_listed_since_stop(migration)
                    || self.guests_of(&server.id).any(Guest::is_active)
            })
    }

    /// Whether another incident still has to get the guest running.
    fn is_wanted_by_another_incident(self, server: &Server) -> bool {
        let mut incidents = self.fences.incidents.values();
        incidents.any(|incident| {
            incident
                .ledger
                .get(&server.id)
                .is_some_and(Entry::should_run)
        })
    }

    /// Whether a failed delete may have left the instance in error, which only its action history shows. An evacuation
    /// that has left the instance here explains the error without that.
    pub(crate) fn may_have_failed_delete(
        self,
        server: &Server,
        incident: Option<&Incident>,
    ) -> bool {
        let was_move_requested =
            incident.is_some_and(|incident| incident.was_move_requested(&server.id));
        let has_failed_evacuation = was_move_requested && self.is_here(server);
        server.is_idle_in_error() && !has_failed_evacuation
    }

    /// Like [`Self::may_have_failed_delete`], but false once the history has been read.
    pub(crate) fn is_error_unexplained(self, server: &Server, incident: Option<&Incident>) -> bool {
        let is_history_unread = server.is_stopped_by_user.is_none();
        is_history_unread && self.may_have_failed_delete(server, incident)
    }

    /// The report of the host on which Nova has the instance.
    pub(crate) fn guest_on_nova_host(self, server: &Server) -> Option<&'a Guest> {
        if self.is_here(server) {
            return self.own_guest(&server.id);
        }
        let host = server.host.as_deref()?;
        self.guests_of(&server.id)
            .find(|guest| is_same_host(&guest.host, host))
    }

    /// Like [`Self::guest_on_nova_host`], but None if the report is stale.
    pub(crate) fn current_guest_on_nova_host(self, server: &Server) -> Option<&'a Guest> {
        self.guest_on_nova_host(server)
            .filter(|guest| guest.is_current)
    }
}

/// Whether two times are at most [`SHUTDOWN_SLACK`] apart, in either order.
fn are_within_shutdown_slack(first: UtcTime, second: UtcTime) -> bool {
    between(first.min(second), first.max(second)) <= SHUTDOWN_SLACK
}

impl Server {
    pub(crate) fn is_stopped_or_stopping(&self) -> bool {
        self.vm_state == VmState::Stopped || self.task_state == Some(Task::PoweringOff)
    }

    /// Whether a user has ordered a start, a resume or a reboot that Nova has not completed.
    pub fn is_starting(&self) -> bool {
        self.task_state.as_ref().is_some_and(Task::starts_guest)
    }

    /// Whether a user has stopped, deleted, suspended or shelved the instance. Nova also stops an instance when its
    /// guest is down, and only the action history distinguishes that from a user's stop.
    pub(crate) fn is_unwanted(&self) -> bool {
        if self.is_starting() {
            return false;
        }
        let is_stopped_by_user =
            self.is_stopped_or_stopping() && self.is_stopped_by_user == Some(true);
        // A delete that fails leaves the instance in error, possibly without its ports or disks.
        let has_failed_delete = self.is_idle_in_error() && self.is_last_request_delete;
        let is_dormant = DORMANT_STATES.contains(&self.vm_state);
        is_stopped_by_user || self.is_deleting() || has_failed_delete || is_dormant
    }
}

impl Entry {
    /// Whether an instance that should run is stopped or stopping, and it is not known whether a user or Nova stopped
    /// it.
    pub(crate) fn is_stop_unexplained(&self, server: &Server) -> bool {
        self.should_run() && server.is_stopped_or_stopping() && server.is_stopped_by_user.is_none()
    }
}
