//! Works out when each guest stopped working, and when it ran again.
//!
//! No decision depends on this module. The daemon collects [`Sign`]s of trouble, reads the agents' reports of the guests
//! that they concern, and lets a [`Situation`] open and end an [`Outage`] for each. All times are those of the readings,
//! and the [`Past`] has the earlier changes, so a record does not depend on when it is written.

mod past;
mod signs;
mod situation;

use ha_model::UtcTime;

pub use self::past::Past;
pub use self::signs::{Scope, Sign, SignWatch};
pub use self::situation::Situation;
use crate::data::codes::codes;
use crate::{Incident, Server, Verdict};

codes! {
    /// Why a guest stopped working.
    OutageCause {
        /// Its host lost power, died or hung.
        HostFailed = "host_failed",
        HostRebooted = "host_rebooted",
        /// Its host lost one of its disks.
        StorageLost = "storage_lost",
        /// Its host was fenced for another reason, while the guest may have worked.
        Fenced = "fenced",
        Drill = "drill",
        /// QEMU died, or the guest's kernel panicked.
        GuestCrashed = "guest_crashed",
        /// Any other cause that has raised an alarm, such as I/O errors.
        NotRunning = "not_running",
    }

    /// What has become of the guest.
    OutageState {
        Down = "down",
        RanAgain = "ran_again",
        /// Its owner has stopped, suspended or shelved it.
        Stopped = "stopped",
        Deleted = "deleted",
    }
}

/// One period in which one guest should have worked, and did not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// 0 until it is stored.
    pub id: u64,
    /// The instance's UUID in lower case.
    pub instance: String,
    pub name: String,
    /// The project's ID; empty if it is unknown.
    pub project: String,
    /// The host on which the guest stopped working.
    pub host: String,
    pub cause: OutageCause,
    pub started_at: UtcTime,
    pub state: OutageState,
    /// None while the state is `down`.
    pub ended_at: Option<UtcTime>,
    /// The host on which the guest ran again.
    pub resumed_on: Option<String>,
    pub incident: Option<u64>,
    /// What is left to do; empty once the outage has ended.
    pub remaining: String,
}

impl Outage {
    /// An outage that has just begun, without the instance's name and project.
    pub fn new(instance: &str, host: &str, cause: OutageCause, started_at: UtcTime) -> Outage {
        Outage {
            id: 0,
            instance: instance.to_owned(),
            name: String::new(),
            project: String::new(),
            host: host.to_owned(),
            cause,
            started_at,
            state: OutageState::Down,
            ended_at: None,
            resumed_on: None,
            incident: None,
            remaining: String::new(),
        }
    }

    /// Derives the outages of an incident's evacuated guests from its record alone. That lacks their projects, and the
    /// moment at which a drill's power-off took effect.
    pub fn of_stored_incident(incident: &Incident) -> Vec<Outage> {
        let (cause, started_at) = match incident.fenced_at {
            Some(fenced_at) if incident.drill.is_some() => (OutageCause::Drill, fenced_at),
            _ if incident.verdict == Verdict::FailedStorage => {
                (OutageCause::StorageLost, incident.failed_at)
            }
            _ => (OutageCause::HostFailed, incident.failed_at),
        };
        let mut outages = Vec::new();
        for (id, instance) in &incident.instances {
            let Some(running_at) = instance.running_at else {
                continue;
            };
            let mut outage = Outage {
                name: instance.name.clone(),
                resumed_on: instance.destination.clone(),
                incident: Some(incident.id),
                ..Outage::new(id, &incident.host, cause, started_at)
            };
            outage.end(OutageState::RanAgain, running_at);
            outages.push(outage);
        }
        outages
    }

    /// How long the outage has lasted by `now`.
    pub fn seconds(&self, now: UtcTime) -> f64 {
        self.seconds_between(self.started_at, self.ended_at.unwrap_or(now))
    }

    /// How much of the outage lies between two times. `until` must not be in the future.
    pub fn seconds_between(&self, since: UtcTime, until: UtcTime) -> f64 {
        let end = self.ended_at.map_or(until, |at| at.min(until));
        end.seconds_since(self.started_at.max(since)).max(0.0)
    }

    /// Ends the outage if Nova shows that the guest need not run any more. `server` is None for a deleted instance, and
    /// must include the action history if [`Outage::needs_history`] says so.
    pub fn end_if_unwanted(&mut self, server: Option<&Server>, now: UtcTime) {
        match server {
            None => self.end(OutageState::Deleted, now),
            Some(server) if server.is_deleting() => self.end(OutageState::Deleted, now),
            Some(server) if server.is_unwanted() => self.end(OutageState::Stopped, now),
            Some(_) => {}
        }
    }

    /// Whether only the instance's action history shows if its owner still wants it to run.
    pub fn needs_history(server: &Server) -> bool {
        server.is_stopped_or_stopping() || server.is_idle_in_error()
    }

    fn end(&mut self, state: OutageState, at: UtcTime) {
        self.state = state;
        self.ended_at = Some(at.max(self.started_at));
        self.remaining.clear();
    }
}
