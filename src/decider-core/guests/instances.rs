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
//! A request is retried for as long as it takes, but only if it has left no copy of the guest. `lost` deals with one
//! that may not have ended. An evacuation that someone else requested is detected and tracked in any state.
//!
//! An [`Instance`] counts three kinds of setback: `refusals` of the request, `errors` in which the scheduler found no
//! host, and `failures` of an evacuation that had begun. The first few refusals and failures get *quick retries*. After
//! those, or after any error, the instance is *retried slowly*.
//!
//! A request is *lost* if Nova has made no progress with it, but may still carry it out.
//!
//! The methods here update the counters, but only return the new state as a [`Change`]. The caller passes it to
//! [`apply_change`].

use std::time::Duration;

use ha_model::Name;
use ha_model::UtcTime;

use super::placement::Room;
use super::{connections, placement};
use crate::data::records::RETRIES_MAX;
use crate::memory::targets::GuestStorage;
use crate::survey::disks;
use crate::survey::disks::{Comparison, NovaClusters};
use crate::survey::host_instances::{Exclusion, HostInstances};
use crate::turn::Turn;
use crate::{
    EventKind, Failure, FailureKind, Goal, Guest, Hold, Incident, Instance, InstanceState as State,
    Migration, Phase, Server, VmState, WAIT_MAX, between, retry_pause, seconds,
};

/// A request counts as lost after this long without progress. The value is twice Nova's scheduler timeout.
pub(crate) const LOST_AFTER: Duration = seconds(120);

/// After the scheduler has found no host this often, retries pause while Placement shows no room.
const ERRORS_MAX: u32 = 12;

/// How many times in a row the decider names a target without pausing, after Nova has rejected one as full. One attempt
/// is not enough, because another request may take the room that Placement has shown.
const NAMED_ATTEMPTS: usize = 4;

/// An instance's new state, which [`apply_change`] stores and journals.
pub(crate) struct Change {
    pub(crate) state: State,
    /// The reason for it; empty if that is obvious.
    pub(crate) detail: String,
    /// Nova's explanation of a failed evacuation, which follows `detail`.
    error: Option<NovaError>,
}

struct NovaError {
    message: String,
    /// Where Nova has logged it.
    log: Option<String>,
}

impl Change {
    pub(crate) fn to(state: State) -> Change {
        Change::with_detail(state, String::new())
    }

    pub(crate) fn with_detail(state: State, detail: String) -> Change {
        Change {
            state,
            detail,
            error: None,
        }
    }

    /// Adds Nova's explanation of a failed evacuation, if it gives one.
    fn with_error_of(mut self, server: &Server) -> Change {
        let message = server.evacuation_error.as_ref().or(server.fault.as_ref());
        self.error = message.map(|message| NovaError {
            message: message.clone(),
            log: server.evacuation_log.clone(),
        });
        self
    }

    /// The reason, followed by Nova's error and its place in the logs.
    fn full_detail(&self) -> String {
        let mut text = self.detail.clone();
        if let Some(error) = &self.error {
            text += &format!(": {}", error.message);
            if let Some(log) = &error.log {
                text += &format!("; see {log}");
            }
        }
        text
    }
}

impl Incident {
    /// Returns the instances whose evacuation the incident still waits for.
    ///
    /// The decider also tries to evacuate an instance that should not run, such as one that its owner has stopped. If
    /// that instance cannot move, it is left out here, so it neither delays the incident nor notifies anyone. The
    /// exception is an instance with a lost request, because the host has to stay off until that instance has left.
    pub(crate) fn awaited_instances(&self) -> impl Iterator<Item = (&String, &Instance)> {
        self.instances.iter().filter(|(id, instance)| {
            if instance.is_settled() {
                return false;
            }
            let should_not_run = matches!(self.goal(id), Some(Goal::Off | Goal::Stop));
            let may_stay_behind =
                should_not_run && self.cannot_move_soon(instance) && !instance.has_lost_request();
            !may_stay_behind
        })
    }

    /// Whether the instance's evacuation is impossible, blocked, or only retried slowly.
    fn cannot_move_soon(&self, instance: &Instance) -> bool {
        // In the phase `evacuated`, the incident has already stopped waiting for the instance. A further attempt counts
        // as "not soon", or each retry would take the incident back to `evacuating`.
        let is_incident_evacuated = self.phase == Phase::Evacuated;
        match instance.state {
            State::Ineligible | State::NoCapacity | State::Refused => true,
            State::Planned => {
                is_incident_evacuated || instance.hold.is_some() || instance.is_retried_slowly()
            }
            State::Requested | State::Moving => {
                is_incident_evacuated || instance.is_retried_slowly()
            }
            State::Failed => instance.awaits_retry && instance.is_retried_slowly(),
            _ => false,
        }
    }

    /// The instances that should run, and have not left the host.
    pub(crate) fn waiting_instances(&self) -> impl Iterator<Item = (&String, &Instance)> {
        self.instances.iter().filter(|(id, instance)| {
            instance.destination.is_none()
                && instance.state != State::Deleted
                && self.goal(id) == Some(Goal::Start)
        })
    }

    /// Adds the instance to the incident in the state `planned`, unless it is there already. Migration records with an
    /// ID up to `migration_floor` are taken to be from earlier moves, and are not followed.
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

    /// Whether the instance is `planned` and no hold blocks it, so that its request is expected soon.
    pub(crate) fn is_planned_without_hold(&self) -> bool {
        self.is_planned_with_hold(None)
    }

    /// Stores the condition that blocks the instance's move together with its reason, or clears both if `hold` is None.
    /// The reason is journalled only when it changes, because this is called in every step.
    pub(crate) fn set_hold(&mut self, turn: &mut Turn<'_>, id: &str, hold: Option<(Hold, String)>) {
        let Some((hold, why)) = hold else {
            self.hold = None;
            self.detail.clear();
            return;
        };
        if why != self.detail {
            let message = format!("{} ({id}) is blocked: {why}", Name(&self.name));
            turn.journal(EventKind::Instance, message);
        }
        self.hold = Some(hold);
        self.detail = why;
    }

    /// Applies Nova's answer to the request.
    pub(crate) fn apply_answer(
        &mut self,
        result: Result<(), Failure>,
        now: UtcTime,
    ) -> Option<Change> {
        if self.state != State::Requested {
            return None;
        }
        let Err(failure) = result else {
            return Some(Change::to(State::Moving));
        };
        match failure.kind {
            FailureKind::NotSent | FailureKind::Refused => {
                Some(self.count_refusal(failure.message))
            }
            // In these two cases the request may have taken effect, so only a later survey can decide.
            FailureKind::Unknown => None,
            FailureKind::ServerError => {
                self.server_error_at = Some(now);
                None
            }
        }
    }

    /// Counts a request that has had no effect, for example because Nova rejected it. The instance goes back to
    /// `planned` for the first `RETRIES_MAX` refusals (the quick retries), and becomes `refused` after that.
    pub(crate) fn count_refusal(&mut self, why: String) -> Change {
        self.refusals += 1;
        if self.refusals > RETRIES_MAX {
            Change::with_detail(State::Refused, why)
        } else {
            Change::with_detail(State::Planned, why)
        }
    }

    /// How long a `planned` instance waits before a refused request is repeated. It is zero once the quick retries are
    /// used up, because the instance then spends its pause in the state `refused` instead.
    pub(crate) fn refusal_pause(&self) -> Duration {
        if self.refusals > RETRIES_MAX {
            Duration::ZERO
        } else {
            retry_pause(self.refusals)
        }
    }

    /// Whether the scheduler has found no host, or the quick retries are used up.
    pub(crate) fn is_retried_slowly(&self) -> bool {
        self.errors > 0 || self.refusals.max(self.failures) > RETRIES_MAX
    }

    /// Whether `approve` retries the instance's evacuation.
    pub(crate) fn is_retryable(&self, now: UtcTime) -> bool {
        use State::{Failed, NoCapacity, Refused, Unanswered};
        let was_unsuccessful = matches!(self.state, NoCapacity | Refused | Unanswered | Failed);
        let is_lost =
            self.is_stuck(now) || (self.state == State::Planned && self.has_lost_request());
        was_unsuccessful || is_lost || self.is_planned_with_hold(Some(Hold::Repeated))
    }

    /// Returns whether an automatic retry of the evacuation is due. Polls Placement if that depends on free room.
    /// `has_new_room` means that a host has become available which the instance has not tried.
    pub(crate) fn poll_for_retry(
        &self,
        turn: &mut Turn<'_>,
        server: &Server,
        host_instances: HostInstances<'_>,
        has_new_room: bool,
    ) -> bool {
        let id = &server.id;
        let age = turn.timer.age(self.since);
        match self.state {
            State::NoCapacity if has_new_room => true,
            State::NoCapacity => {
                let has_paused = age >= retry_pause(self.errors);
                if self.errors < ERRORS_MAX {
                    has_paused || self.has_untried_target(id, host_instances)
                } else {
                    // So many attempts have found no host that another is made only if Placement shows room.
                    has_paused
                        && placement::poll_for_room(turn, server, host_instances) == Room::Possible
                }
            }
            // Nova never answered the request, so it may still arrive and launch the guest. A repeat is safe only if it
            // goes to the same host, where libvirt runs one domain per instance. So the first request must have named
            // its target.
            State::Unanswered => self.target.is_some() && !self.was_reset,
            State::Refused => age >= retry_pause(self.refusals),
            State::Failed => {
                self.awaits_retry
                    && age >= retry_pause(self.failures)
                    && host_instances.has_no_copy(id, self.since)
            }
            _ => false,
        }
    }

    /// Whether another host is worth trying at once, after Nova has found no host. When the decider names a target, the
    /// scheduler considers only that one, so the error says nothing about the others.
    fn has_untried_target(&self, id: &str, host_instances: HostInstances<'_>) -> bool {
        let candidates = host_instances.candidates();
        let failed_attempts = self.errors as usize;
        if let Some(guest) = host_instances.guest_to_move(id)
            && candidates.some_lack_storage(guest)
        {
            // Each attempt names one of the hosts that have the guest's storage.
            let hosts_with_storage = candidates
                .where_storage_is(GuestStorage::Present, guest)
                .count();
            failed_attempts < hosts_with_storage
        } else {
            // The storage does not limit the choice here. If the request named a target, it did so to avoid some host.
            failed_attempts < NAMED_ATTEMPTS && self.target.is_some()
        }
    }

    /// Plans a retry. The instance's earlier evacuations are marked as abandoned, so that they do not block the retry.
    pub(crate) fn plan_retry(
        &mut self,
        id: &str,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        if self.state == State::Unanswered {
            self.unanswered_target.clone_from(&self.target);
        }
        let last_migration_id = host_instances.last_evacuation_id_of(id);
        self.given_up = last_migration_id;
        self.migration_floor = last_migration_id;
        self.awaits_retry = false;
        Some(Change::to(State::Planned))
    }

    /// Whether the instance's old host may hold the only original of a disk. nova-compute would delete that disk when
    /// it starts on the old host.
    pub(crate) fn may_have_left_a_disk(&self) -> bool {
        matches!(self.state, State::Moved | State::DiskReplaced) && !self.are_disks_accepted
    }

    /// Accepts the disks of a moved instance once its new host reports the same storage as the old one did. If the
    /// storage differs, returns the change to `disk_replaced`.
    fn accept_or_reject_disks(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        if self.are_disks_accepted {
            return None;
        }
        let host = server.host.as_deref()?;
        let old_guest = host_instances.guest_to_move(&server.id);
        let new_guest = host_instances.guest_on_nova_host(server);
        let clusters = NovaClusters {
            source: host_instances
                .hosting
                .and_then(|hosting| hosting.ceph_fsid.as_deref()),
            target: host_instances.targets.ceph_fsid(host),
        };
        match disks::compare(old_guest, new_guest, clusters, host_instances.policy) {
            Comparison::Pending => None,
            Comparison::Kept => {
                self.are_disks_accepted = true;
                self.guest = None;
                None
            }
            Comparison::Replaced(how) => {
                let detail = format!("on {host}; {how}");
                Some(Change::with_detail(State::DiskReplaced, detail))
            }
        }
    }

    /// Updates the instance from a survey that includes it, and returns the resulting state change.
    pub(crate) fn update_from_survey(
        &mut self,
        turn: &Turn<'_>,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        if matches!(self.state, State::Recovered | State::Deleted) {
            return None;
        }
        if server.vm_state == VmState::SoftDeleted {
            return Some(Change::to(State::Deleted));
        }
        match self.state {
            State::DiskReplaced => None,
            State::Moved => self.accept_or_reject_disks(server, host_instances),
            _ => self.follow_evacuation(turn, server, host_instances),
        }
    }

    /// Derives the state of an instance that was last seen on the fenced host.
    fn follow_evacuation(
        &mut self,
        turn: &Turn<'_>,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        if let Some(preflight) = host_instances.preflight
            && let Some(group) = preflight.group(&server.id)
        {
            self.group = Some(group.id.clone());
        }
        // The records up to `migration_floor` belong to earlier evacuations.
        let newest = host_instances
            .evacuations_of(&server.id)
            .filter(|migration| migration.id > self.migration_floor)
            .max_by_key(|migration| migration.id);
        if host_instances.has_moved(server, newest) {
            self.destination.clone_from(&server.host);
            let host = server.host.as_deref().unwrap_or_default();
            return Some(Change::with_detail(State::Moved, format!("on {host}")));
        }
        let Some(newest) = newest else {
            return self.follow_without_migration(turn, server, host_instances);
        };
        let migration = self.record_in_use(newest, host_instances);
        // A migration record in `error` means that the scheduler found no host, so nothing has changed. If the decider
        // has no request of its own for the instance, such a record is ignored.
        let has_no_own_request = matches!(
            self.state,
            State::Planned | State::Ineligible | State::OptedOut | State::Refused
        );
        if migration.status == "error" && has_no_own_request {
            return self.follow_without_migration(turn, server, host_instances);
        }
        Some(self.follow_migration(migration, server, host_instances))
    }

    /// Returns the migration record in which Nova writes the progress of the latest request.
    ///
    /// Each request creates a record, here `newest`, but Nova then works on the instance's oldest `accepted` one. For
    /// example, if a lost request has left record 7 `accepted`, its repeat creates record 8 and advances record 7.
    ///
    /// That record can also be a live migration's. Its status `error` is not followed, because the live migration sets
    /// it when it gives up, while the evacuation goes on.
    fn record_in_use<'a>(
        &self,
        newest: &'a Migration,
        host_instances: HostInstances<'a>,
    ) -> &'a Migration {
        let is_advanced = |reused: &Migration| {
            if reused.is_evacuation() {
                !reused.is_unclaimed()
            } else {
                matches!(reused.status.as_str(), "failed" | "done")
            }
        };
        let mut migrations = host_instances.migrations_of(&newest.instance);
        match migrations.find(|migration| Some(migration.id) == self.reused_migration) {
            Some(reused) if newest.is_unclaimed() && is_advanced(reused) => reused,
            _ => newest,
        }
    }

    /// Derives the instance's state from the record of its evacuation, and counts each error or failure once.
    fn follow_migration(
        &mut self,
        migration: &Migration,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Change {
        if migration.destination.is_some() {
            self.target.clone_from(&migration.destination);
        }
        let Migration { id, status, .. } = migration;
        if status == "error" {
            // Every survey shows the same record, so count it only when the state changes.
            if self.state != State::NoCapacity {
                self.errors += 1;
            }
            let detail = format!("migration {id} ended in error");
            return Change::with_detail(State::NoCapacity, detail).with_error_of(server);
        }
        // If Nova fails before any target has begun the evacuation, the record stays `accepted`. Only the error in the
        // instance's action history then shows the failure.
        let has_failed_unclaimed = migration.is_unclaimed() && server.evacuation_error.is_some();
        let has_ended = status == "failed"
            || has_failed_unclaimed
            || is_open_on_fenced_target(migration, server, host_instances);
        // The record still looks open, but Nova has given up on the instance or its state was reset. A record that the
        // old host has closed counts only after the decider's own reset, since only then is a late launch guarded against.
        let is_given_up = server.is_idle_in_error() && (migration.is_open() || self.was_reset);
        if !has_ended && !is_given_up {
            return Change::to(State::Moving);
        }

        if self.state != State::Failed {
            self.failures += 1;
        }
        // A retry must not launch a second guest. So no other host may report a copy, and the evacuation must either
        // have ended or have been given up by the decider, which then has reset the instance.
        let copy = host_instances.copies(&server.id).next();
        self.awaits_retry = (has_ended || self.was_reset) && copy.is_none();
        let detail = match &migration.destination {
            Some(host) if has_ended => format!("migration {id} to {host} failed"),
            None if has_ended => format!("migration {id} failed"),
            _ => format!("migration {id} is {status}, but the instance is in error"),
        };
        if let Some(copy) = copy {
            // Nova never removes the copy, so the remedy matters more than Nova's error.
            let remedy = describe_leftover_domain(copy);
            return Change::with_detail(State::Failed, format!("{detail}, and {remedy}"));
        }
        Change::with_detail(State::Failed, detail).with_error_of(server)
    }

    /// Derives the instance's state while Nova has no record of its current evacuation.
    fn follow_without_migration(
        &mut self,
        turn: &Turn<'_>,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        let timer = turn.timer;
        let is_answer_overdue =
            self.server_error_at.is_none() && timer.observed_for(self.since) >= LOST_AFTER;
        match self.state {
            // Nova's API set the task to `rebuilding`, but failed before it created the migration record. The decider
            // has since cleared that task, so the evacuation can be retried like a failed one.
            State::Moving if self.is_reset_complete(server, timer.now) => {
                self.failures += 1;
                self.awaits_retry = true;
                Some(Change::with_detail(
                    State::Failed,
                    "Nova has created no migration".to_owned(),
                ))
            }
            // Nova's answer has not arrived, but the task shows that it has accepted the request.
            State::Requested | State::Unanswered if server.is_rebuilding() => {
                Some(Change::to(State::Moving))
            }
            State::Requested if is_answer_overdue => {
                let detail = self.describe_unanswered(server);
                Some(Change::with_detail(State::Unanswered, detail.to_owned()))
            }
            State::Planned | State::Ineligible | State::OptedOut => {
                Some(state_by_eligibility(turn, server, self, host_instances))
            }
            _ => None,
        }
    }

    /// Says what Nova knows of a request that got no answer.
    fn describe_unanswered(&self, server: &Server) -> &'static str {
        let is_near_request_time = |started_at| between(started_at, self.since) < LOST_AFTER;
        if server
            .evacuation_started_at
            .is_some_and(is_near_request_time)
        {
            "Nova recorded an evacuate action, but no migration"
        } else {
            "Nova has no trace of the request"
        }
    }

    /// Whether the decider has reset the instance after its first lost request, and Nova shows the result.
    fn is_reset_complete(&self, server: &Server, now: UtcTime) -> bool {
        let is_first_lost_request = self.is_stuck(now) && !self.is_repeat;
        is_first_lost_request && self.was_reset && server.is_idle_in_error()
    }

    /// Whether Nova has accepted the evacuation, and has made no progress with it for too long.
    pub(crate) fn is_stuck(&self, now: UtcTime) -> bool {
        self.state == State::Moving && between(self.last_progress(), now) >= self.stall_limit()
    }

    /// How long the evacuation may make no progress before it is given up. A request without a known target cannot be
    /// repeated, so it gets longer: Nova's messages stall for minutes when the failed host was a member of its broker.
    pub(super) fn stall_limit(&self) -> Duration {
        if self.state == State::Moving && self.target.is_none() {
            WAIT_MAX
        } else {
            LOST_AFTER
        }
    }

    /// Whether an earlier request may still be running, or may still arrive.
    pub(crate) fn has_lost_request(&self) -> bool {
        (self.was_reset || self.unanswered_target.is_some()) && self.destination.is_none()
    }

    /// When the evacuation last made progress, or else when the instance entered its state.
    pub(super) fn last_progress(&self) -> UtcTime {
        self.progressed_at
            .map_or(self.since, |at| at.max(self.since))
    }
}

/// Whether a target began the evacuation and was then confirmed off, while Nova still has the instance on the old host.
/// Only that target could have closed the record, so the evacuation has failed although it looks open.
fn is_open_on_fenced_target(
    migration: &Migration,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let is_begun = migration.is_open() && !migration.is_unclaimed();
    is_begun
        && host_instances.is_here(server)
        && migration
            .destination
            .as_ref()
            .is_some_and(|target| host_instances.is_fenced_off(target))
}

/// Returns the state of an instance whose evacuation has yet to be requested.
fn state_by_eligibility(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Change {
    match host_instances.exclusion(server) {
        Some(Exclusion::OptedOut(_)) => Change::to(State::OptedOut),
        Some(Exclusion::Ineligible(obstacle)) => Change::with_detail(
            State::Ineligible,
            format!("{obstacle}; {}", obstacle.remedy()),
        ),
        None => {
            // The host is powered on for an ineligible instance, so an old reading can only keep that state.
            let may_be_ineligible =
                instance.state == State::Ineligible || connections::is_reading_recent(turn, server);
            if let Some(why) = connections::device_obstacle(turn, server, host_instances) {
                return Change::with_detail(State::Ineligible, why);
            }
            match connections::volume_obstacle(turn, server, Some(instance)) {
                Some(why) if may_be_ineligible => Change::with_detail(State::Ineligible, why),
                _ => Change::to(State::Planned),
            }
        }
    }
}

/// Updates an instance's state or detail, and journals the change.
pub(crate) fn apply_change(
    turn: &mut Turn<'_>,
    id: &str,
    instance: &mut Instance,
    change: Option<Change>,
) {
    let Some(change) = change else {
        return;
    };
    let full_detail = change.full_detail();
    let is_new_state = change.state != instance.state;
    let is_new_detail = !full_detail.is_empty() && full_detail != instance.detail;
    if !is_new_state && !is_new_detail {
        return;
    }

    // Retries usually fail alike, so the journal has each error only for the first attempt that meets it.
    let error = change.error.map(|error| error.message);
    let is_repeated_error = error.is_some() && error == instance.last_error;
    if !is_repeated_error {
        journal_state(turn, id, instance, change.state, &full_detail);
    } else if is_new_state {
        journal_state(turn, id, instance, change.state, &change.detail);
    }

    if is_new_state {
        instance.state = change.state;
        instance.since = turn.timer.now;
    }
    if error.is_some() {
        instance.last_error = error;
    }
    instance.detail = full_detail;
}

fn journal_state(turn: &mut Turn<'_>, id: &str, instance: &Instance, state: State, detail: &str) {
    let description = match (state, detail) {
        (_, "") => format!("is {state}"),
        (State::OptedOut, _) => format!("is not moved: {detail}"),
        (State::Planned, _) => format!("will be retried after: {detail}"),
        _ => format!("is {state}: {detail}"),
    };
    let message = format!("{} ({id}) {description}", Name(&instance.name));
    turn.journal(EventKind::Instance, message);
}

/// Tells an operator how to remove a domain that a target has created, and that Nova will not remove.
pub(super) fn describe_leftover_domain(guest: &Guest) -> String {
    let id = &guest.instance;
    format!(
        "{} has a {} domain of it; unless nova-compute there is still working on it, delete its Open vSwitch ports and run `virsh destroy {id}; virsh undefine --nvram {id}` there",
        guest.host, guest.state
    )
}
