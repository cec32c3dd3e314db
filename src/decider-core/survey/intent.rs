//! Infers from Nova and the agents whether an instance's owner wants it to run.

use ha_model::{UtcTime, is_same_host};

use super::copies::CLOCK_SKEW_MAX;
use super::host_instances::HostInstances;
use crate::{CRASH_AGE_MAX, Entry, Guest, GuestState, HostRecord, SHUTDOWN_SLACK, Server, between};

/// The states in which Nova expects no guest.
const DORMANT_STATES: [&str; 4] = ["suspended", "shelved", "shelved_offloaded", "soft-delete"];

impl<'a> HostInstances<'a> {
    /// Whether the instance ran when its host's trouble began. A user's later stop is not considered.
    pub(crate) fn was_running(
        self,
        server: &Server,
        failed_at: UtcTime,
        record: &HostRecord,
    ) -> bool {
        let is_victim = |guest: &Guest| {
            // A `since` long after the failure, or from the first list after a boot, only marks the end of a gap.
            let is_near =
                |at| between(guest.since, at).max(between(at, guest.since)) <= SHUTDOWN_SLACK;
            let is_relisted = record
                .relisted_at
                .is_some_and(|at| guest.since <= at && is_near(at));
            let awaits_restart = guest.has_crashed
                && self.policy.crash_restarts_per_hour > 0
                && between(guest.since, failed_at) < CRASH_AGE_MAX;
            // The same holds for the first report of an instance that has arrived stopped.
            let has_only_arrived = self.last_migration_of(&server.id).is_some_and(|row| {
                self.is_host(row.destination.as_deref())
                    && server.vm_state == "stopped"
                    && guest.ran_until
                        < row
                            .created_at
                            .map(|at| at.before(CLOCK_SKEW_MAX.as_secs_f64()))
            });
            guest.is_active()
                || awaits_restart
                || is_near(failed_at) && !is_relisted && !has_only_arrived
        };
        server.vm_state == "active"
            || self.own_guest(&server.id).is_some_and(is_victim)
            || self.is_in_use(server)
            || self.is_owed_elsewhere(server)
    }

    /// Whether Nova expects the instance to run, or a guest runs or may run although Nova has it in error.
    pub(crate) fn is_in_use(self, server: &Server) -> bool {
        let reports = || self.guests_of(&server.id);
        let may_have_strayed = |(row, _)| {
            server.vm_state == "error"
                && (!self.has_listed_since_its_stop(row) || reports().any(Guest::is_active))
        };
        !server.is_stopped_or_stopping()
            && !server.is_unwanted()
            && (server.vm_state == "active"
                || reports().any(|it| it.is_current && it.is_active())
                || self.strays(server, u64::MAX).any(may_have_strayed))
    }

    /// Whether another incident still has to get the guest running.
    fn is_owed_elsewhere(self, server: &Server) -> bool {
        let mut incidents = self.fences.incidents.values();
        incidents.any(|it| it.ledger.get(&server.id).is_some_and(Entry::should_run))
    }

    /// The report of the host on which Nova has the instance.
    pub(crate) fn guest_at_home(self, server: &Server) -> Option<&'a Guest> {
        if self.is_here(server) {
            return self.own_guest(&server.id);
        }
        let host = server.host.as_deref()?;
        self.guests_of(&server.id)
            .find(|guest| is_same_host(&guest.host, host))
    }
}

impl Guest {
    pub fn is_active(&self) -> bool {
        self.state != GuestState::Stopped
    }
}

impl Server {
    pub fn is_stopped_or_stopping(&self) -> bool {
        self.vm_state == "stopped" || self.task() == "powering-off"
    }

    /// Whether a user has ordered a start or a reboot that Nova has not completed.
    pub(crate) fn is_starting(&self) -> bool {
        self.task() == "powering-on" || self.task().starts_with("reboot")
    }

    /// Whether a user has stopped, deleted or put aside the instance. Nova also stops an instance when its guest is
    /// down, and only the action history distinguishes the two cases.
    pub(crate) fn is_unwanted(&self) -> bool {
        let is_stopped = self.is_stopped_or_stopping() && self.is_stopped_by_user == Some(true);
        (is_stopped || self.is_deleting() || DORMANT_STATES.contains(&self.vm_state.as_str()))
            && !self.is_starting()
    }
}
