//! Tracks an evacuated instance on its new host, until it is known to have its original disks and its previous power
//! state.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::{Guest, GuestState, Server};
use super::disks::{self, Comparison};
use super::eligibility::Tenancy;
use super::instances::Change;
use super::policy::Policy;
use super::records::{Incident, Instance, InstanceState as State};
use super::timer::{Timer, seconds, service_retry};
use super::turn::Turn;
use crate::model::is_same_host;

/// How long the target's agent must have seen the guest running.
const RUNNING_PERIOD: Duration = seconds(30);

/// How long a recovered guest is still watched for I/O errors. A guest may not write to its disk until late in its
/// boot.
const REVIEW_PERIOD: Duration = seconds(300);

impl Instance {
    pub(super) fn is_under_review(&self, timer: Timer) -> bool {
        self.state == State::Recovered && timer.age(self.since) < REVIEW_PERIOD
    }

    /// Returns the instance to `moved` if its new host reports I/O errors.
    pub(super) fn check_io(&mut self, server: &Server, tenancy: Tenancy<'_>) -> Option<Change> {
        let guest = guest_on_target(server, tenancy)?;
        (guest.is_current && guest.state == GuestState::IoError).then(|| {
            (self.io_error_at, self.running_at) = (Some(guest.since), None);
            let host = server.host.as_deref().unwrap_or_default();
            (State::Moved, format!("on {host}, with I/O errors"))
        })
    }

    pub(super) fn follow_on_target(
        &mut self,
        (server, tenancy): (&Server, Tenancy<'_>),
        policy: &Policy,
        timer: Timer,
    ) -> Option<Change> {
        let host = server.host.as_deref()?;
        let is_stopped = server.vm_state == "stopped";
        self.needs_start &= is_stopped;
        self.needs_stop &= !is_stopped;
        let guest = guest_on_target(server, tenancy);
        if !self.are_disks_accepted {
            match disks::compare(tenancy.own_guest(&server.id), guest, policy) {
                Comparison::Kept => self.are_disks_accepted = true,
                Comparison::Pending => return None,
                Comparison::Replaced(how) => {
                    return Some((State::DiskReplaced, format!("on {host}; {how}")));
                }
            }
        }
        if self.needs_start || self.needs_stop {
            return None;
        }
        if is_stopped {
            return Some((State::Recovered, format!("stopped on {host}")));
        }
        if let Some(change) = self.check_io(server, tenancy) {
            return Some(change);
        }
        let guest = guest.filter(|guest| guest.is_current)?;
        // After I/O errors, require a restart of the guest. Without one, the errors may have ended only because the
        // guest stopped trying to write.
        let is_working = guest.state == GuestState::Running && Some(guest.since) > self.io_error_at;
        if is_working {
            self.running_at.get_or_insert(guest.since);
        }
        let is_recovered = is_working && timer.held(guest.since) >= RUNNING_PERIOD;
        is_recovered.then(|| (State::Recovered, format!("running on {host}")))
    }

    /// Whether the instance's old host may hold the only original of a disk. nova-compute would delete that disk when
    /// it starts on the old host.
    pub(super) fn may_have_left_a_disk(&self) -> bool {
        matches!(self.state, State::Moved | State::DiskReplaced) && !self.are_disks_accepted
    }
}

fn guest_on_target<'a>(server: &Server, tenancy: Tenancy<'a>) -> Option<&'a Guest> {
    let host = server.host.as_deref()?;
    let is_on_target = |it: &&Guest| it.instance == server.id && is_same_host(&it.host, host);
    tenancy.guests.iter().find(is_on_target)
}

/// Restores the power state of moved instances. Starts those that a host reboot had stopped. Stops those that were
/// meant to be off, but that Nova started because it evacuated them from the `error` state.
pub(super) fn restore_power(turn: &mut Turn<'_>, incident: &Incident, tenancy: Tenancy<'_>) {
    for (id, one) in &incident.instances {
        let is_idle = tenancy.server(id).is_some_and(|it| it.task_state.is_none());
        let instance = id.clone();
        let (action, verb) = match one.state {
            State::Moved if is_idle && one.needs_stop => (Action::Stop { instance }, "stopping"),
            State::Moved if is_idle && one.needs_start && one.are_disks_accepted => {
                (Action::Start { instance }, "starting")
            }
            _ => continue,
        };
        let retry = service_retry(turn.timer.age(one.since));
        turn.ensure(
            incident,
            action,
            retry,
            format!("{verb} {} ({id})", one.name),
        );
    }
}
