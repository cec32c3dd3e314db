//! Follows one instance of a fenced host through Nova's records.
//!
//! ```text
//! planned → requested → moving → moved → recovered
//!    ↑          │          ├→ failed
//!    ├──────────┤          └→ no_capacity → planned
//!    │          ├→ refused
//!    │          └→ unanswered
//!    └↔ ineligible, opted_out
//! ```
//!
//! Only a definite refusal or a migration in `error` leads back to `planned`. An evacuation by someone else is
//! followed from any state.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::{Failure, FailureKind};
use super::cloud::{GuestState, Migration, Server};
use super::eligibility::{Exclusion, Tenancy};
use super::policy::Policy;
use super::records::{Instance, InstanceState as State};
use super::timer::{Timer, between, seconds};
use crate::model::{UtcTime, is_same_host};

/// How often a refused or unsent request is repeated.
const RETRIES_MAX: u32 = 3;

/// How long Nova's records are searched for a request that got no answer.
const TRACE_TIMEOUT: Duration = seconds(120);

/// How long the target's agent must have seen the guest running.
const RUNNING_PERIOD: Duration = seconds(30);

/// Freed capacity on an existing host is not visible in the service list, so an evacuation that ended in `error` is
/// also retried at this interval.
const CAPACITY_RETRY: Duration = seconds(300);

/// After this many errors, only a new target host or an operator causes a retry.
const ERRORS_MAX: u32 = 12;

/// A new state, and why.
pub(super) type Change = (State, String);

impl Instance {
    pub(super) fn new(name: &str, priority: i64, migration_floor: u64, now: UtcTime) -> Instance {
        Instance {
            name: name.to_owned(),
            state: State::Planned,
            since: now,
            detail: String::new(),
            priority,
            refusals: 0,
            errors: 0,
            migration_floor,
            needs_start: false,
            destination: None,
        }
    }

    /// Whether nothing remains to be done for it.
    pub(super) fn is_settled(&self) -> bool {
        matches!(
            self.state,
            State::Recovered | State::OptedOut | State::Deleted
        )
    }

    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::Requested | State::Moving)
    }

    /// Applies Nova's answer to the request.
    pub(super) fn answered(&mut self, result: Result<(), Failure>) -> Option<Change> {
        match result {
            _ if self.state != State::Requested => None,
            Ok(()) => Some((State::Moving, String::new())),
            Err(failure) if failure.kind == FailureKind::Unknown => None,
            Err(failure) => {
                self.refusals += 1;
                let is_final = self.refusals > RETRIES_MAX;
                Some((
                    if is_final {
                        State::Refused
                    } else {
                        State::Planned
                    },
                    failure.message,
                ))
            }
        }
    }

    /// Whether an evacuation that found no host should be tried again.
    pub(super) fn is_retry_due(&self, has_new_target: bool, timer: Timer) -> bool {
        let is_time = self.errors < ERRORS_MAX && timer.age(self.since) >= CAPACITY_RETRY;
        self.state == State::NoCapacity && (has_new_target || is_time)
    }

    /// Applies a survey that includes the instance.
    pub(super) fn follow(
        &mut self,
        (server, tenancy): (&Server, Tenancy<'_>),
        policy: &Policy,
        timer: Timer,
    ) -> Option<Change> {
        match self.state {
            State::Recovered | State::Deleted => return None,
            State::Moved => {
                self.needs_start &= server.vm_state == "stopped";
                return is_recovered(server, tenancy, timer).filter(|_| !self.needs_start);
            }
            _ => {}
        }
        let rows = tenancy.evacuations();
        let rows = rows.filter(|row| row.instance == server.id && row.id > self.migration_floor);
        let newest = rows.max_by_key(|row| row.id);
        if has_moved(server, newest, tenancy) {
            self.destination.clone_from(&server.host);
            let host = server.host.as_deref().unwrap_or_default();
            return Some((State::Moved, format!("on {host}")));
        }
        match newest.map(|row| (row.id, row.status.as_str())) {
            Some((id, "failed")) => Some((State::Failed, format!("migration {id} failed"))),
            Some((id, "error")) if self.is_in_flight() || self.state == State::Unanswered => {
                self.errors += 1;
                Some((State::NoCapacity, format!("migration {id} ended in error")))
            }
            Some((_, "error")) | None => {
                self.follow_without_migration(server, tenancy, policy, timer)
            }
            Some(_) => Some((State::Moving, String::new())),
        }
    }

    fn follow_without_migration(
        &self,
        server: &Server,
        tenancy: Tenancy<'_>,
        policy: &Policy,
        timer: Timer,
    ) -> Option<Change> {
        match self.state {
            State::Requested | State::Unanswered if server.is_rebuilding() => {
                Some((State::Moving, String::new()))
            }
            State::Requested if timer.held(self.since) >= TRACE_TIMEOUT => {
                let is_ours = |started| between(started, self.since) < TRACE_TIMEOUT;
                let detail = match server.evacuation_started_at.is_some_and(is_ours) {
                    true => "Nova recorded an evacuate action, but no migration",
                    false => "Nova has no trace of the request",
                };
                Some((State::Unanswered, detail.to_owned()))
            }
            State::Planned | State::Ineligible | State::OptedOut => {
                match tenancy.exclusion(server, policy) {
                    Some(Exclusion::OptedOut) => Some((State::OptedOut, String::new())),
                    Some(Exclusion::Ineligible(reason)) => {
                        Some((State::Ineligible, reason.to_string()))
                    }
                    None => Some((State::Planned, String::new())),
                }
            }
            _ => None,
        }
    }
}

/// Nova updates the migration, the host and the task in any order, so all three must agree.
fn has_moved(server: &Server, newest: Option<&Migration>, tenancy: Tenancy<'_>) -> bool {
    let is_confirmed = match newest {
        Some(row) => {
            ["done", "completed"].contains(&row.status.as_str()) && row.destination == server.host
        }
        // Someone moved it by other means.
        None => tenancy.open_migration(&server.id).is_none(),
    };
    is_confirmed && server.task_state.is_none() && server.host.is_some() && !tenancy.is_here(server)
}

fn is_recovered(server: &Server, tenancy: Tenancy<'_>, timer: Timer) -> Option<Change> {
    let host = server.host.as_deref()?;
    if server.vm_state == "stopped" {
        return Some((State::Recovered, format!("stopped on {host}")));
    }
    let mut copies = tenancy
        .copies(&server.id)
        .filter(|guest| is_same_host(&guest.host, host));
    let is_running = copies.any(|guest| {
        guest.state == GuestState::Running && timer.held(guest.since) >= RUNNING_PERIOD
    });
    is_running.then(|| (State::Recovered, format!("running on {host}")))
}

/// What in Nova or on another host forbids a request now.
pub(super) fn blocker(server: &Server, tenancy: Tenancy<'_>) -> Option<String> {
    if let Some(copy) = tenancy.copies(&server.id).next() {
        Some(format!("{} reports it as {}", copy.host, copy.state))
    } else if let Some(row) = tenancy.open_migration(&server.id) {
        Some(format!("migration {} is {}", row.id, row.status))
    } else if server.is_rebuilding() || server.is_deleting() {
        server
            .task_state
            .as_ref()
            .map(|task| format!("its task state is {task}"))
    } else {
        (!tenancy.is_here(server)).then(|| "Nova no longer has it on this host".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_has_moved_only_when_migration_host_and_task_agree() {
        for (status, host, task, expected) in [
            ("done", "target", None, true),
            ("completed", "target", None, true),
            ("pre-migrating", "target", None, false),
            ("done", "source", None, false),
            ("done", "third", None, false),
            ("done", "target", Some("rebuild_spawning"), false),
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
            };
            let actual = has_moved(&server, Some(&row), tenancy);
            assert_eq!(actual, expected, "{status} {host} {task:?}");
        }
    }
}
