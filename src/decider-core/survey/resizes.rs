//! Interprets the resizes and cold migrations whose destination is the host.
//!
//! The source stops the guest, gives the instance to the destination with the task `resize_migrated`, and sends that
//! host one request. The destination changes the task to `resize_finish`, connects the ports and volumes, and starts
//! the guest. The instance is then `resized` until someone confirms that. Up to then, the source keeps its domain.
//!
//! Nova never repeats that request, and a starting nova-compute ignores both tasks.
//!
//! Before all that, the destination is asked to claim the instance. Until it has, the resize is *unclaimed*: its guest
//! runs on the source with the task `resize_prep`, and its record names no destination.

use ha_model::{UtcTime, is_same_host};

use super::host_instances::HostInstances;
use crate::data::timer::after;
use crate::{BLOCKED_MAX, Guest, Incident, Migration, Phase, Server, Task, VmState, WAIT_MAX};

impl Migration {
    /// Whether this is a resize or a cold migration, which Nova carries out alike.
    pub(crate) fn is_resize(&self) -> bool {
        matches!(self.kind.as_str(), "resize" | "migration")
    }

    /// Whether this is a resize that no destination has begun. Its record holds the instance's allocation on the source.
    pub fn is_unclaimed_resize(&self) -> bool {
        self.is_resize() && self.status == "pre-migrating" && self.destination.is_none()
    }
}

impl Incident {
    /// While a fenced host returns, the earliest time at which a resize that was lost with its queue can have been
    /// requested.
    pub(crate) fn lost_resizes_since(&self) -> Option<UtcTime> {
        let is_returning = matches!(self.phase, Phase::Recovering | Phase::Releasing);
        let last_seen_at = self.last_seen_at.unwrap_or(self.failed_at);
        (is_returning && self.fenced_at.is_some())
            .then(|| last_seen_at.before(WAIT_MAX.as_secs_f64()))
    }
}

impl Server {
    /// Whether the task shows that a resize has given the instance to a host that has yet to start its guest.
    pub fn is_handed_over_by_resize(&self) -> bool {
        matches!(
            self.task_state,
            Some(Task::ResizeMigrated | Task::ResizeFinish)
        )
    }
}

impl<'a> HostInstances<'a> {
    /// Whether Nova may have sent the host a step of a resize, or may yet do so.
    pub(crate) fn awaits_resize(self) -> bool {
        let mut resizes = self.open_arrivals().filter(|arrival| arrival.is_resize());
        resizes.any(|resize| {
            let server = self.server(&resize.instance);
            server.is_none_or(|server| server.task_state.as_ref().is_some_and(Task::is_resize))
        })
    }

    /// Returns other hosts' instances whose last resize is unclaimed, and was requested while the scheduler could still
    /// choose this host. Any working destination would have claimed it long before a fenced host is back.
    pub(crate) fn with_lost_resize(self, incident: &Incident) -> impl Iterator<Item = &'a Server> {
        let until = incident.fenced_at.map(|at| after(at, BLOCKED_MAX));
        self.servers.iter().filter(move |server| {
            let last = self.last_migration_of(&server.id);
            !self.is_here(server)
                && last.is_some_and(|last| {
                    last.is_unclaimed_resize()
                        && last.source == server.host
                        && last.created_at < until
                })
        })
    }

    /// Returns the resize that has given the instance to the host, unless that host has finished it.
    pub(crate) fn unfinished_resize(self, server: &Server) -> Option<&'a Migration> {
        if !self.is_here(server) || server.vm_state == VmState::Resized {
            return None;
        }
        self.open_hand_over(&server.id)
    }

    /// Whether `nova_host` has the old domain of an instance that a resize has given to the host. Nova refuses to rebuild
    /// the instance there.
    pub(crate) fn has_domain_from_before_resize(self, nova_host: &str, id: &str) -> bool {
        let source = self
            .open_hand_over(id)
            .and_then(|resize| resize.source.as_ref());
        source.is_some_and(|source| source.eq_ignore_ascii_case(nova_host))
    }

    /// Whether the host has finished the instance's resize, and nobody has confirmed or reverted it.
    pub(crate) fn awaits_confirmation(self, server: &Server) -> bool {
        let resize = self.open_hand_over(&server.id);
        server.vm_state == VmState::Resized
            && server.task_state.is_none()
            && resize.is_some_and(|resize| resize.status == "finished")
    }

    /// Whether the instance is `resized`, and a confirmation would end that or is doing so. The source closes the
    /// migration some seconds before it changes the instance's state.
    pub(crate) fn is_resized_until_confirmed(self, server: &Server) -> bool {
        let is_confirmable = |resize: &Migration| {
            matches!(
                resize.status.as_str(),
                "finished" | "confirming" | "confirmed"
            )
        };
        server.vm_state == VmState::Resized
            && self.resize_to_host(&server.id).is_some_and(is_confirmable)
    }

    /// Returns the source's report of a guest that a resize has given to the host. Disks in the instance's directory are
    /// copied to whatever storage the destination has, so the report counts only without such disks.
    pub(crate) fn guest_before_resize(self, id: &str) -> Option<&'a Guest> {
        let source = self.open_hand_over(id)?.source.as_ref()?;
        self.guests_of(id)
            .find(|guest| is_same_host(&guest.host, source) && guest.has_no_disk_in_directory())
    }

    /// Returns the resize that its source has handed over to the host, unless it has ended.
    fn open_hand_over(self, id: &str) -> Option<&'a Migration> {
        self.resize_to_host(id).filter(|resize| {
            matches!(
                resize.status.as_str(),
                "post-migrating" | "finished" | "confirming"
            )
        })
    }

    /// Returns the instance's last migration other than an evacuation, if that is a resize to the host.
    fn resize_to_host(self, id: &str) -> Option<&'a Migration> {
        let last = self
            .migrations_of(id)
            .filter(|migration| !migration.is_evacuation())
            .max_by_key(|migration| migration.id)?;
        (last.is_resize() && self.is_host(last.destination.as_deref())).then_some(last)
    }
}
