//! Tracks the evacuation of one instance of a fenced host, using Nova's records.
//!
//! ```text
//! planned → requested → moving → moved ↔ recovered
//!    ↑          │          │       └→ disk_replaced
//!    ├──────────┤          ├→ failed → planned
//!    │          ├→ refused └→ no_capacity → planned
//!    │          └→ unanswered
//!    └↔ ineligible, opted_out
//! ```
//!
//! A request is retried automatically only if it has certainly ended and left no copy of the guest. An evacuation that
//! someone else requested is detected and tracked in any state.

use std::time::Duration;

use ha_model::UtcTime;

use crate::memory::targets::Fit;
use crate::survey::disks;
use crate::survey::disks::Comparison;
use crate::survey::host_instances::{Exclusion, HostInstances};
use crate::turn::Turn;
use crate::{
    EventKind, Failure, FailureKind, Hold, Incident, Instance, InstanceState as State, Migration,
    Server, Timer, between, seconds,
};

/// Maximum number of retries of a refused, unsent or failed request.
const RETRIES_MAX: u32 = 3;

/// How long Nova's records are searched for a request that got no answer.
const TRACE_TIMEOUT: Duration = seconds(120);

/// The increment of the linear backoff before a failed evacuation is retried.
const FAILURE_PAUSE: Duration = seconds(10);

/// An evacuation counts as stuck if it has no target host after this long. The value is twice Nova's scheduler timeout.
const SCHEDULING_MAX: Duration = seconds(120);

/// An evacuation that has a target is stuck after this long.
const MOVING_MAX: Duration = seconds(600);

/// Freed capacity on an existing host is not visible in the service list, so an evacuation that ended in `error` is
/// also retried at this interval.
const CAPACITY_RETRY: Duration = seconds(300);

/// After this many errors, an evacuation is retried only if a new target host appears or an operator approves a retry.
const ERRORS_MAX: u32 = 12;

/// An instance's new state, and the reason for it.
pub(crate) type Change = (State, String);

impl Incident {
    /// Plans an instance, unless the incident knows it.
    pub(crate) fn add_instance(&mut self, server: &Server, migration_floor: u64, now: UtcTime) {
        let planned = || Instance::new(&server.name, server.priority(), migration_floor, now);
        self.instances
            .entry(server.id.clone())
            .or_insert_with(planned);
    }
}

impl Instance {
    pub(crate) fn new(name: &str, priority: i64, migration_floor: u64, now: UtcTime) -> Instance {
        Instance {
            name: name.to_owned(),
            since: now,
            priority,
            migration_floor,
            ..Instance::default()
        }
    }

    /// Whether the instance needs no further action.
    pub(crate) fn is_settled(&self) -> bool {
        match self.state {
            State::Recovered | State::Migrated | State::OptedOut | State::Deleted => true,
            State::DiskReplaced => self.are_disks_accepted,
            _ => false,
        }
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::Requested | State::Moving)
    }

    pub fn will_be_retried(&self) -> bool {
        self.state == State::Failed && self.awaits_retry
    }

    /// Whether the instance is planned and its `hold` equals the given one.
    pub(crate) fn is_held_by(&self, hold: Option<Hold>) -> bool {
        self.state == State::Planned && self.hold == hold
    }

    /// Records and journals what blocks the instance's move. Returns whether nothing does.
    pub(crate) fn set_hold(
        &mut self,
        turn: &mut Turn<'_>,
        id: &str,
        hold: Option<(Hold, String)>,
    ) -> bool {
        if let Some((_, why)) = hold.as_ref().filter(|(_, why)| *why != self.detail) {
            let message = format!("{} ({id}) is blocked: {why}", self.name);
            turn.log(EventKind::Instance, message);
        }
        (self.hold, self.detail) = hold.map_or((None, String::new()), |it| (Some(it.0), it.1));
        self.hold.is_none()
    }

    /// Applies Nova's answer to the request.
    pub(crate) fn answered(&mut self, result: Result<(), Failure>) -> Option<Change> {
        match result {
            _ if self.state != State::Requested => None,
            Ok(()) => Some((State::Moving, String::new())),
            Err(failure) if failure.kind == FailureKind::Unknown => None,
            Err(failure) => {
                self.refusals += 1;
                if self.refusals > RETRIES_MAX {
                    Some((State::Refused, failure.message))
                } else {
                    Some((State::Planned, failure.message))
                }
            }
        }
    }

    pub(crate) fn is_stuck(&self, age: Duration) -> bool {
        let limit = self.target.as_ref().map_or(SCHEDULING_MAX, |_| MOVING_MAX);
        self.state == State::Moving && age >= limit
    }

    /// Whether `approve` retries the instance's evacuation.
    pub fn is_retryable(&self, now: UtcTime) -> bool {
        use State::{Failed, NoCapacity, Refused, Unanswered};
        matches!(self.state, NoCapacity | Refused | Unanswered | Failed)
            || self.is_held_by(Some(Hold::Repeated))
            || self.is_stuck(between(self.since, now))
    }

    /// Whether an automatic retry of the evacuation is due.
    pub(crate) fn is_retry_due(
        &self,
        id: &str,
        host_instances: HostInstances<'_>,
        has_new_target: bool,
        timer: Timer,
    ) -> bool {
        let age = timer.age(self.since);
        match self.state {
            State::NoCapacity => {
                let is_time = age >= CAPACITY_RETRY || self.has_untried_target(id, host_instances);
                has_new_target || is_time && self.errors < ERRORS_MAX
            }
            State::Failed => {
                self.awaits_retry
                    && age >= FAILURE_PAUSE * self.failures
                    && host_instances.has_no_copy(id, self.since)
            }
            _ => false,
        }
    }

    /// Whether a suitable target remains untried. If the decider names the target, the scheduler considers only that
    /// host.
    fn has_untried_target(&self, id: &str, host_instances: HostInstances<'_>) -> bool {
        let (candidates, tried) = (host_instances.candidates(), self.errors as usize);
        match host_instances
            .own_guest(id)
            .filter(|it| candidates.are_mixed(it))
        {
            Some(guest) => candidates.that(Fit::Has, guest).nth(tried).is_some(),
            // The request named a target only to avoid another.
            None => tried == 1 && self.target.is_some(),
        }
    }

    /// Plans a retry. The instance's earlier evacuations are marked as abandoned, so that they do not block the retry.
    pub(crate) fn retry(&mut self, id: &str, host_instances: HostInstances<'_>) -> Option<Change> {
        self.given_up = host_instances.last_evacuation_of(id);
        (self.migration_floor, self.awaits_retry) = (self.given_up, false);
        Some((State::Planned, String::new()))
    }

    /// Whether the instance's old host may hold the only original of a disk. nova-compute would delete that disk when
    /// it starts on the old host.
    pub(crate) fn may_have_left_a_disk(&self) -> bool {
        matches!(self.state, State::Moved | State::DiskReplaced) && !self.are_disks_accepted
    }

    fn compare_disks(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        let (old, new) = (
            host_instances.own_guest(&server.id),
            host_instances.guest_at_home(server),
        );
        let host = server
            .host
            .as_deref()
            .filter(|_| !self.are_disks_accepted)?;
        match disks::compare(old, new, host_instances.policy) {
            Comparison::Kept => self.are_disks_accepted = true,
            Comparison::Pending => {}
            Comparison::Replaced(how) => {
                return Some((State::DiskReplaced, format!("on {host}; {how}")));
            }
        }
        None
    }

    /// Updates the instance from a survey that includes it, and returns the resulting state change.
    pub(crate) fn follow(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
        timer: Timer,
    ) -> Option<Change> {
        match self.state {
            State::Recovered | State::Deleted => return None,
            _ if server.vm_state == "soft-delete" => return Some((State::Deleted, String::new())),
            State::DiskReplaced => return None,
            State::Moved => return self.compare_disks(server, host_instances),
            _ => {}
        }

        if let Some(group) = host_instances.preflight.and_then(|it| it.group(&server.id)) {
            self.group = Some(group.id.clone());
        }
        let rows = host_instances.evacuations_of(&server.id);
        let rows = rows.filter(|row| row.id > self.migration_floor);
        let newest = rows.max_by_key(|row| row.id);
        if host_instances.has_moved(server, newest) {
            self.destination.clone_from(&server.host);
            let host = server.host.as_deref().unwrap_or_default();
            return Some((State::Moved, format!("on {host}")));
        }
        use State::{Ineligible, OptedOut, Planned, Refused};
        let is_attempted = !matches!(self.state, Planned | Ineligible | OptedOut | Refused);
        match newest.filter(|row| is_attempted || row.status != "error") {
            Some(row) => Some(self.follow_migration(row, server, host_instances)),
            None => self.follow_without_migration(server, host_instances, timer),
        }
    }

    fn follow_migration(
        &mut self,
        row: &Migration,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Change {
        if row.destination.is_some() {
            self.target.clone_from(&row.destination);
        }
        let cause = server.evacuation_error.as_ref().or(server.fault.as_ref());
        let cause = cause.map_or(String::new(), |cause| format!(": {cause}"));
        let (id, status) = (row.id, &row.status);
        if status == "error" {
            self.errors += u32::from(self.state != State::NoCapacity);
            let detail = format!("migration {id} ended in error{cause}");
            return (State::NoCapacity, detail);
        }
        let has_ended =
            status == "failed" || row.is_unclaimed() && server.evacuation_error.is_some();
        let detail = match &row.destination {
            Some(host) if has_ended => format!("migration {id} to {host} failed{cause}"),
            None if has_ended => format!("migration {id} failed{cause}"),
            _ if row.is_open() && server.is_idle_in_error() => {
                format!("migration {id} is {status}, but the instance is in error{cause}")
            }
            _ => return (State::Moving, String::new()),
        };
        self.failures += u32::from(self.state != State::Failed);
        let has_copy = host_instances.copies(&server.id).next().is_some();
        self.awaits_retry = has_ended && self.failures <= RETRIES_MAX && !has_copy;
        (State::Failed, detail)
    }

    fn follow_without_migration(
        &self,
        server: &Server,
        host_instances: HostInstances<'_>,
        timer: Timer,
    ) -> Option<Change> {
        match self.state {
            State::Requested | State::Unanswered if server.is_rebuilding() => {
                Some((State::Moving, String::new()))
            }
            State::Requested if timer.held(self.since) >= TRACE_TIMEOUT => {
                let is_own_request = |started| between(started, self.since) < TRACE_TIMEOUT;
                let detail = if server.evacuation_started_at.is_some_and(is_own_request) {
                    "Nova recorded an evacuate action, but no migration"
                } else {
                    "Nova has no trace of the request"
                };
                Some((State::Unanswered, detail.to_owned()))
            }
            State::Planned | State::Ineligible | State::OptedOut => {
                Some(match host_instances.exclusion(server) {
                    Some(Exclusion::OptedOut(_)) => (State::OptedOut, String::new()),
                    Some(Exclusion::Ineligible(it)) => {
                        (State::Ineligible, format!("{it}; {}", it.remedy()))
                    }
                    None => (State::Planned, String::new()),
                })
            }
            _ => None,
        }
    }
}

/// Updates an instance's state or detail, and journals the change.
pub(crate) fn apply(
    turn: &mut Turn<'_>,
    id: &str,
    instance: &mut Instance,
    change: Option<Change>,
) {
    let is_new = |(state, detail): &Change| {
        *state != instance.state || !detail.is_empty() && *detail != instance.detail
    };
    let Some((state, detail)) = change.filter(is_new) else {
        return;
    };
    let change = match (state, detail.as_str()) {
        (_, "") => format!("is {state}"),
        (State::OptedOut, _) => format!("is not moved: {detail}"),
        (State::Planned, _) => format!("will be retried after: {detail}"),
        _ => format!("is {state}: {detail}"),
    };
    let message = format!("{} ({id}) {change}", instance.name);
    turn.log(EventKind::Instance, message);
    if state != instance.state {
        (instance.state, instance.since) = (state, turn.timer.now);
    }
    instance.detail = detail;
}
