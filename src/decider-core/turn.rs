//! Defines [`Turn`], the context in which one host is processed during one step of the decider.
//!
//! The decider does no I/O and never blocks. Code that needs an answer requests it in one step, and finds it in the
//! host's memory in a later one. So for most kinds of data there is a pair of methods: `poll_x` requests it if a new
//! reading is due, and `fresh_x` returns the latest reading if it is recent enough to act on.
//!
//! A turn can produce four things, which collect in its [`Outbox`]:
//!
//! - A *request*. It is either a *read*, or an *effect*, which changes something, such as a power-off.
//! - A *journal* entry, for the history that operators see.
//! - A *need*, which asks an operator for help.
//! - A *wait*, which says why the incident makes no progress, and is journalled if it persists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ha_model::UtcTime;

use super::data::actions::{Action, GuestList, Power};
use super::data::causes::Cause;
use super::data::cloud::Service;
use super::data::connections::ConnectionQuery;
use super::data::facts::Facts;
use super::data::policy::Mode;
use super::data::preflight::{Access, Samples};
use super::data::records::{Closure, FleetRecord, Incident, Need};
use super::data::states::{Ending, NeedCode, Phase};
use super::data::timer::{POWER_AGE_MAX, Timer, backoff, retry_pause, seconds};
use super::data::waits::{FOLLOWING_INTERVAL, ROUTINE_INTERVAL, URGENT_INTERVAL};
use super::judge::case::{Case, IncidentView};
use super::judge::verdict::Finding;
use super::memory::attempts::Attempt;
use super::memory::host_memory::HostMemory;
use super::memory::requests::{Finished, Requests};
use super::memory::services::Services;
use super::report::EventKind;
use super::survey::host_instances::HostInstances;
use super::survey::sampling::Scope;
use crate::{Resident, Server};

/// How long a confirmation of the fence counts as recent.
const CONFIRMATION_AGE_MAX: Duration = seconds(60);

/// Maximum number of concurrent routine reads of one kind. This keeps a mass outage from overloading Nova or the
/// decider's host. Additional reads wait for a later step.
const ROUTINE_READS_MAX: usize = 8;

/// Maximum number of concurrent urgent reads of one kind. A read is urgent if an effect is waiting for its result.
const URGENT_READS_MAX: usize = 32;

/// Maximum age of a Nova response on which an effect may be based.
pub(super) const NOVA_AGE_MAX: Duration = seconds(10);

/// How long the result of a permission test is valid.
const RIGHTS_AGE_MAX: Duration = ROUTINE_INTERVAL.saturating_mul(2);

/// The polling interval and priority of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Poll at this interval.
    Routine(Duration),
    /// Poll at this interval, with priority over routine reads. Poll immediately if the last read predates the current
    /// phase.
    Urgent(Duration),
}

impl Pace {
    pub(super) const URGENT: Pace = Pace::Urgent(URGENT_INTERVAL);
    pub(super) const ROUTINE: Pace = Pace::Routine(ROUTINE_INTERVAL);

    /// The pace for something that began `age` ago. It slows down, but keeps the readings fresh enough to act on.
    pub(super) fn following(age: Duration) -> Pace {
        Pace::Urgent(backoff(age).min(FOLLOWING_INTERVAL))
    }

    fn interval(self) -> Duration {
        let (Pace::Routine(interval) | Pace::Urgent(interval)) = self;
        interval
    }
}

/// The context in which one host is processed during one step.
pub(super) struct Turn<'a> {
    /// The evidence about the host, with a working copy of its `record`, which is stored after the turn.
    pub(super) case: Case,
    /// The verdict that follows from `case`, such as `healthy` or `failed_dead`.
    pub(super) finding: Finding,
    pub(super) timer: Timer,
    /// What the leader remembers about this host between steps.
    pub(super) memory: Box<HostMemory>,
    /// The facts about the whole fleet. A storage fence searches them for addresses that another host also uses.
    pub(super) facts: &'a Facts,
    pub(super) services: &'a Services,
    /// The survey with which the turn began. Use [`Self::host_instances`], since a phase may discard it.
    pub(super) surveyed: Option<HostInstances<'a>>,
    /// The host's own incident, as it was stored before this turn.
    pub(super) stored_incident: Option<&'a Incident>,
    /// The open incidents of all other hosts.
    pub(super) other_incidents: &'a BTreeMap<String, Incident>,
    pub(super) fleet: &'a mut FleetRecord,
    /// Whether a previous leader handled the incident and its last request may still be running.
    pub(super) is_inherited: bool,
    /// The ID of the newest incident that the database had when this leader began.
    pub(super) last_inherited_incident: u64,
    pub(super) outbox: Outbox<'a>,
}

/// What a turn has sent, journalled and asked for. It changes only through the methods of [`Turn`].
pub(super) struct Outbox<'a> {
    requests: &'a mut Requests,
    /// The journal entries of this turn, in order.
    events: Vec<(EventKind, String)>,
    /// The problems for which this turn asks an operator to act.
    needs: Vec<Need>,
    /// The reasons why the incident makes no progress in this step.
    waits: BTreeSet<String>,
    /// The instances whose ports and volumes are read at the end of the turn.
    connection_queries: Vec<ConnectionQuery>,
    /// How often this host needs Nova's service list.
    listing_interval: Duration,
    /// Whether this step has fenced the host while it may have been running.
    has_powered_off: bool,
}

impl<'a> Outbox<'a> {
    pub(super) fn new(requests: &'a mut Requests, listing_interval: Duration) -> Outbox<'a> {
        Outbox {
            requests,
            events: Vec::new(),
            needs: Vec::new(),
            waits: BTreeSet::new(),
            connection_queries: Vec::new(),
            listing_interval,
            has_powered_off: false,
        }
    }

    pub(super) fn requests(&self) -> &Requests {
        self.requests
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn needs(&self) -> &[Need] {
        &self.needs
    }

    pub(super) fn connection_queries(&self) -> &[ConnectionQuery] {
        &self.connection_queries
    }

    pub(super) fn listing_interval(&self) -> Duration {
        self.listing_interval
    }

    pub(super) fn has_powered_off(&self) -> bool {
        self.has_powered_off
    }

    pub(super) fn into_events(self) -> Vec<(EventKind, String)> {
        self.events
    }
}

// Journal entries, needs and waits.
impl Turn<'_> {
    /// Adds an entry to the journal.
    pub(super) fn journal(&mut self, kind: EventKind, message: impl Into<String>) {
        self.outbox.events.push((kind, message.into()));
    }

    /// Raises a need, which asks an operator to act.
    pub(super) fn raise_need(&mut self, code: NeedCode, message: impl Into<String>) {
        self.raise_need_with_cause(code, None, message.into());
    }

    /// Like [`Turn::raise_need`], and also records the cause, such as that of a closed gate.
    pub(super) fn raise_need_with_cause(
        &mut self,
        code: NeedCode,
        cause: Option<Cause>,
        message: String,
    ) {
        self.raise_built_need(Need {
            code,
            message,
            cause,
        });
    }

    /// Records why the incident makes no progress in this step. The reason must contain no changing numbers.
    pub(super) fn note_wait(&mut self, reason: impl Into<String>) {
        self.outbox.waits.insert(reason.into());
    }

    /// Journals an entry before those that were added since [`Outbox::event_count`] returned `position`.
    pub(super) fn journal_at(&mut self, position: usize, kind: EventKind, message: String) {
        self.outbox.events.insert(position, (kind, message));
    }

    /// Like [`Turn::raise_need`], for a need that the caller has already built.
    pub(super) fn raise_built_need(&mut self, need: Need) {
        if !self.outbox.needs.contains(&need) {
            self.outbox.needs.push(need);
        }
    }

    /// Replaces this turn's needs by those of the previous step.
    pub(super) fn keep_needs(&mut self, incident: &Incident) {
        self.outbox.needs.clone_from(&incident.needs);
    }

    /// Like [`Turn::note_wait`], for a reason that supersedes all others so far.
    pub(super) fn replace_waits(&mut self, reason: &str) {
        self.outbox.waits = BTreeSet::from([reason.to_owned()]);
    }

    pub(super) fn discard_needs_and_waits(&mut self) {
        self.outbox.needs.clear();
        self.outbox.waits.clear();
    }

    pub(super) fn take_needs(&mut self) -> Vec<Need> {
        std::mem::take(&mut self.outbox.needs)
    }

    /// Journals those of this turn's waits that have lasted long enough.
    pub(super) fn journal_waits(&mut self) {
        let waits = std::mem::take(&mut self.outbox.waits);
        for reason in self.memory.journalled.note_waits(waits, self.timer.now) {
            self.journal(EventKind::Wait, format!("waiting: {reason}"));
        }
    }
}

// The incident's phases.
impl Turn<'_> {
    /// Copies what the checks before a fence need from the incident into `case`. Call it after the incident has
    /// changed.
    pub(super) fn copy_incident_to_case(&mut self, incident: Option<&Incident>) {
        self.case.incident = incident.map(|incident| IncidentView {
            id: incident.id,
            failed_at: incident.failed_at,
            approval: incident.approval.clone(),
            has_forced_down: incident.has_forced_down,
            found_off_at: incident.found_off_at,
            has_sent_off: !incident.levels_off.is_empty(),
            // A previous leader's power-off, force-down or journalled evacuation may still take effect late. That is
            // harmless during a failover, but not while the host returns to service.
            is_back_unfenced: incident.phase == Phase::Releasing
                && incident.fenced_at.is_none()
                && incident.drain.is_none(),
            is_unsettled: self.is_inherited
                && matches!(incident.phase, Phase::Recovering | Phase::Releasing),
            drill_level: incident.drill.as_ref().map(|drill| drill.level.clone()),
        });
    }

    /// Moves the incident to `phase`, and journals the change with the reason `why`.
    pub(super) fn enter_phase(&mut self, incident: &mut Incident, phase: Phase, why: &str) {
        // A read that was sent before a phase change may show the host as it was before, so the new phase does not act
        // on it. The exception is the step from `fenced` to `evacuating`: `fenced` reads ahead for the first
        // evacuation, and those reads stay valid.
        let begins_evacuation = incident.phase == Phase::Fenced && phase == Phase::Evacuating;
        self.memory
            .on_phase_change(self.outbox.requests.last_id(), begins_evacuation);
        incident.phase = phase;
        incident.phase_since = self.timer.now;
        self.copy_incident_to_case(Some(incident));
        self.journal(EventKind::Phase, format!("{phase}: {why}"));
    }

    /// Ends the incident, and journals how it has ended.
    pub(super) fn close_incident(
        &mut self,
        incident: &mut Incident,
        ending: Ending,
        message: String,
    ) {
        self.journal(EventKind::Closed, format!("{ending}: {message}"));
        if !incident.is_drain() {
            incident.residents = self.host_instances().map(list_residents);
        }
        let at = self.timer.now;
        incident.power_on_at = None;
        incident.closed = Some(Closure {
            at,
            ending,
            message,
        });
    }
}

fn list_residents(host_instances: HostInstances<'_>) -> BTreeMap<String, Resident> {
    let describe = |server: &Server| {
        let guest = host_instances.own_guest(&server.id);
        let resident = Resident {
            name: server.name.clone(),
            is_running: guest.is_some_and(|guest| guest.is_current && guest.is_active()),
        };
        (server.id.clone(), resident)
    };
    host_instances.residents().map(describe).collect()
}

// Effects.
impl Turn<'_> {
    /// Whether effects are allowed. An effect is an action that changes something, such as a power-off, as opposed to a
    /// read.
    pub(super) fn may_act(&self) -> bool {
        self.case.mode() != Mode::Observe
            && !self.case.decider.is_stopped
            && self.case.reason_not_to_act().is_none()
    }

    /// Journals and sends an effect, unless it is pending, effects are not allowed, or it is a fence that would exceed
    /// the hourly limit. Returns whether the effect was sent. Every effect is first sent through here.
    pub(super) fn send_effect(&mut self, action: Action, description: impl Into<String>) -> bool {
        if !self.may_act() || self.is_pending(&action) {
            return false;
        }
        let is_fence = matches!(action, Action::PowerOff { .. } | Action::Blocklist { .. });
        let is_subject_to_limit = is_fence && !self.would_repeat_fence();
        if is_subject_to_limit {
            if self.case.exceeds_power_off_limit() {
                self.report_power_off_limit();
                return false;
            }
            if self.case.may_be_working() {
                self.outbox.has_powered_off = true;
            }
        }
        self.journal(EventKind::Action, description);
        self.memory.attempts.begin(&action);
        self.send(action);
        true
    }

    /// Sends an effect again that is repeated for as long as a fence lasts, and that this leader has journalled for that
    /// fence. Another entry would say nothing new. Returns whether the effect was sent.
    pub(super) fn repeat_effect(&mut self, action: Action) -> bool {
        if !self.may_act() || self.is_pending(&action) {
            return false;
        }
        self.memory.attempts.begin(&action);
        self.send(action);
        true
    }

    /// Whether the host was fenced before and its guests have been evacuated. If it has come back on, the hourly limit
    /// must not prevent another fence. This is judged from Nova's answers and not from the stored incident, because the
    /// limit guards against a forged database.
    fn would_repeat_fence(&self) -> bool {
        self.memory.observed.is_evacuated() && self.services.is_forced_down(&self.case.name)
    }

    /// Raises the need `suspended` if the stop file or `observe` mode prevents all effects.
    pub(super) fn report_suspension(&mut self) {
        let message = if self.case.decider.is_stopped {
            "the stop file suspends all changes; remove it to continue"
        } else if self.case.masakari_segment().is_some() && !self.case.is_back_unfenced() {
            "Masakari manages the host, which suspends all changes; disable its segment, or abandon the incident"
        } else if self.case.cluster_mode() == Mode::Observe {
            "observe mode suspends all changes; change the mode, or abandon the incident"
        } else {
            return;
        };
        self.raise_need(NeedCode::Suspended, message);
    }

    pub(super) fn report_power_off_limit(&mut self) {
        let cause = Cause::PowerOffLimit;
        let remedy = "if the failures are real, raise [decider] power_offs_per_hour and reload";
        let message = format!("{}; {remedy}", cause.summary());
        self.raise_need_with_cause(NeedCode::Suspended, Some(cause), message);
    }

    /// Like [`Turn::send_effect`], but for an effect that is safe to repeat. A caller may call this in every step:
    /// after an attempt has ended, the next is sent only once a retry pause has passed. Returns whether the effect was
    /// sent now, not whether it has succeeded.
    pub(super) fn send_effect_with_retries(&mut self, action: Action, description: &str) -> bool {
        let ended_at = self.finished_attempt(&action).map(|ended| ended.at);
        let pause = retry_pause(self.memory.attempts.count(&action));
        if !self.timer.is_due(ended_at, pause) {
            return false;
        }
        self.send_effect(action, description)
    }

    /// Whether this effect has been sent, and has not ended yet.
    pub(super) fn is_pending(&self, action: &Action) -> bool {
        self.memory.attempts.get(action) == Some(&Attempt::Pending)
    }

    /// Returns the result of the latest attempt at this effect; None if it is pending, or no attempt is remembered.
    pub(super) fn finished_attempt(&self, action: &Action) -> Option<&Finished<()>> {
        match self.memory.attempts.get(action)? {
            Attempt::Ended { finished, .. } => Some(finished),
            Attempt::Pending => None,
        }
    }
}

// What all reads have in common.
impl Turn<'_> {
    /// Sends a read, unless this host already has one of the same kind pending or the concurrency limit is reached.
    pub(super) fn send_read(&mut self, action: Action, pace: Pace) {
        if self.has_slot_for_read(&action, pace) {
            self.send(action);
        }
    }

    fn has_slot_for_read(&self, action: &Action, pace: Pace) -> bool {
        let limit = match pace {
            Pace::Routine(_) => ROUTINE_READS_MAX,
            Pace::Urgent(_) => URGENT_READS_MAX,
        };
        let is_power_status = matches!(action, Action::PowerStatus { .. });
        let mut pending_count = 0;
        for request in self.outbox.requests.pending_of_kind(action) {
            pending_count += 1;
            // A fence level that hangs must not hold up the readings of the host's other levels.
            let is_other_level = is_power_status && request.action != *action;
            let is_duplicate = request.host == self.case.name && !is_other_level;
            if is_duplicate || pending_count >= limit {
                return false;
            }
        }
        true
    }

    /// Queues a request for the executor. The request carries the ID of the host's incident, like its journal entry,
    /// even if that incident has not caused it.
    fn send(&mut self, action: Action) {
        let incident = self.case.incident.as_ref().map(|incident| incident.id);
        self.outbox
            .requests
            .send(&self.case.name, incident, action, self.timer.now);
    }

    /// Whether a read must be sent again at this pace. `last` is its latest result.
    pub(super) fn is_due<T>(&self, last: Option<&Finished<T>>, pace: Pace) -> bool {
        let Some(last) = last else {
            return true;
        };
        let is_urgent = matches!(pace, Pace::Urgent(_));
        if is_urgent && self.is_outdated(last) {
            return true;
        }
        self.timer.age(last.at) >= pace.interval()
    }

    /// Whether the read was sent before an event, such as a change of phase, so that the result must not be acted on.
    fn is_outdated<T>(&self, read: &Finished<T>) -> bool {
        read.id <= self.memory.reads.last_outdated_request()
    }

    /// The result of a read that is not outdated, and that was answered within `age_max`.
    fn fresh_result<'r, T>(
        &self,
        read: Option<&'r Finished<T>>,
        age_max: Duration,
    ) -> Option<&'r T> {
        let read = read?;
        if self.is_outdated(read) || self.timer.age(read.at) > age_max {
            return None;
        }
        read.result.as_ref().ok()
    }
}

// The individual reads.
impl<'a> Turn<'a> {
    /// Reads the power state of a fence level, if a reading is due at `pace`. The other `poll_` methods work alike:
    /// they only send a read, whose result arrives in a later step.
    pub(super) fn poll_power(&mut self, level: &str, pace: Pace) {
        if self.is_due(self.memory.reads.power(level), pace) {
            let level = level.to_owned();
            self.send_read(Action::PowerStatus { level }, pace);
        }
    }

    /// Returns the level's power state, if the reading is recent enough to act on.
    pub(super) fn fresh_power(&self, level: &str) -> Option<Power> {
        self.fresh_result(self.memory.reads.power(level), POWER_AGE_MAX)
            .copied()
    }

    pub(super) fn poll_bmc_log(&mut self, pace: Pace) {
        let case = &self.case;
        if let Some(mark) = case.record.valid_log_mark(&case.host, &case.devices)
            && self.is_due(self.memory.reads.bmc_log(), pace)
        {
            self.send_read(mark.read(), pace);
        }
    }

    pub(super) fn poll_blocklist(&mut self, cluster: &str, pace: Pace) {
        if self.is_due(self.memory.reads.blocklist(), pace) {
            let cluster = cluster.to_owned();
            self.send_read(Action::ReadBlocklist { cluster }, pace);
        }
    }

    /// Returns the blocklisted addresses, if the reading is recent enough to act on.
    pub(super) fn fresh_blocklist(&self) -> Option<&BTreeSet<IpAddr>> {
        self.fresh_result(self.memory.reads.blocklist(), POWER_AGE_MAX)
    }

    /// Reads the hosts' free resources from Placement.
    pub(super) fn poll_room(&mut self) {
        if self.is_due(self.memory.reads.room(), Pace::ROUTINE) {
            self.send_read(Action::MeasureRoom, Pace::ROUTINE);
        }
    }

    pub(super) fn poll_survey(&mut self, pace: Pace) {
        self.poll_survey_of(pace, Vec::new(), Vec::new());
    }

    /// Requests a survey that also looks up `instances` and the host's duplicated guests by ID, and reads Nova's action
    /// history of the instances in `traced`.
    pub(super) fn poll_survey_of(
        &mut self,
        pace: Pace,
        mut instances: Vec<String>,
        traced: Vec<String>,
    ) {
        let nova_host = self.service().map(|service| service.host.clone());
        if nova_host.is_some() && self.is_due(self.memory.reads.last_survey(), pace) {
            instances.extend(self.memory.duplicates().keys().cloned());
            self.send_read(
                Action::Survey {
                    nova_host,
                    instances,
                    traced,
                    resizes_since: self.stored_incident.and_then(Incident::lost_resizes_since),
                },
                pace,
            );
        }
    }

    /// Adds an instance to the read that [`Turn::send_connection_queries`] sends.
    pub(super) fn query_connections(&mut self, query: ConnectionQuery) {
        self.outbox.connection_queries.push(query);
    }

    /// Sends one read for the instances that this step has asked for.
    pub(super) fn send_connection_queries(&mut self) {
        let queries = std::mem::take(&mut self.outbox.connection_queries);
        if !queries.is_empty() {
            self.send_read(Action::ReadConnections { queries }, Pace::URGENT);
        }
    }

    pub(super) fn poll_guests(&mut self) {
        if self.is_due(self.memory.reads.guests(), Pace::URGENT) {
            self.send_read(Action::ListGuests, Pace::URGENT);
        }
    }

    /// The host's guests, if they were read recently and no earlier than `since`.
    pub(super) fn guests_since(&self, since: UtcTime) -> Option<&GuestList> {
        let read = self.memory.reads.guests()?;
        let read_age = self.timer.age(read.sent_at);
        let was_sent_earlier = read_age > self.timer.age(since);
        if was_sent_earlier || read_age > NOVA_AGE_MAX {
            return None;
        }
        read.result.as_ref().ok()
    }

    /// The latest survey: the host's instances and migrations as Nova has listed them. None if there is none, or it has
    /// been discarded during this turn.
    pub(super) fn host_instances(&self) -> Option<HostInstances<'a>> {
        let has_survey = self.memory.reads.survey().is_some();
        if has_survey { self.surveyed } else { None }
    }

    /// The latest survey, if it is recent enough to act on.
    pub(super) fn fresh_host_instances(&self) -> Option<HostInstances<'a>> {
        let survey = self.memory.reads.last_survey();
        let is_fresh = self.fresh_result(survey, NOVA_AGE_MAX).is_some();
        if is_fresh { self.surveyed } else { None }
    }

    /// Periodically retests the permissions that the host's instances need.
    pub(super) fn poll_rights(&mut self) {
        let has_untested_right = self.case.impact.is_some_and(|impact| impact.is_unchecked);
        let are_all_granted = self.memory.reads.preflight().is_none_or(|last_test| {
            let mut results = last_test.rights.values();
            results.all(|access| *access == Access::Granted)
        });
        let interval = if has_untested_right {
            URGENT_INTERVAL
        } else if are_all_granted {
            ROUTINE_INTERVAL
        } else {
            FOLLOWING_INTERVAL
        };
        if self.is_due(self.memory.reads.rights(), Pace::Routine(interval)) {
            self.check_rights();
        }
    }

    /// Tests the permissions that the host's instances need, if the host has instances.
    pub(super) fn check_rights(&mut self) {
        let samples = self.rights_samples(Scope::Essential);
        if !samples.is_empty() {
            self.send_read(Action::CheckRights { samples }, Pace::URGENT);
        }
    }

    /// Tests additional permissions, and does so even on an empty host.
    pub(super) fn check_rights_for_drill(&mut self) {
        let samples = self.rights_samples(Scope::Thorough);
        self.send_read(Action::CheckRights { samples }, Pace::URGENT);
    }

    /// The instances on which each permission is tested; none without a survey.
    fn rights_samples(&self, scope: Scope) -> Samples {
        self.host_instances()
            .map(|host_instances| host_instances.samples(scope))
            .unwrap_or_default()
    }

    /// Repeats the permission test during the fence unless it is very recent, since an OpenStack service may have
    /// failed in the grace period. The fence does not wait for the result.
    pub(super) fn refresh_rights(&mut self) {
        if let Some(test) = self.memory.reads.rights()
            && self.timer.age(test.at) >= FOLLOWING_INTERVAL
        {
            self.check_rights();
        }
    }

    /// Whether the last permission test has ended within `RIGHTS_AGE_MAX`, whatever its result.
    pub(super) fn are_rights_recent(&self) -> bool {
        let last_test = self.memory.reads.rights();
        last_test.is_some_and(|test| self.timer.age(test.at) <= RIGHTS_AGE_MAX)
    }

    /// Asks for Nova's service list at least as often as `pace`. The step sends one listing for all hosts.
    pub(super) fn poll_services(&mut self, pace: Pace) {
        self.outbox.listing_interval = self.outbox.listing_interval.min(pace.interval());
    }

    pub(super) fn service(&self) -> Option<&'a Service> {
        self.services.of(&self.case.name)
    }

    /// Whether Nova's services have been listed, and none belongs to this host.
    pub(super) fn is_unknown_to_nova(&self) -> bool {
        self.services.listing.is_some() && self.service().is_none()
    }

    /// Returns the host's service, if the listing is recent and shows all of the decider's changes.
    pub(super) fn fresh_service(&self) -> Option<&'a Service> {
        let listing = self.services.listing?;
        if listing.is_recent(self.timer, NOVA_AGE_MAX) && self.services.shows_own_changes() {
            self.service()
        } else {
            None
        }
    }

    /// Whether a device, Ceph or an operator has just confirmed the fence to this leader. The host cannot have been
    /// returned to service since.
    pub(super) fn is_fence_recent(&self) -> bool {
        self.memory
            .observed
            .fence_confirmed_at()
            .is_some_and(|at| self.timer.age(at) < CONFIRMATION_AGE_MAX)
    }
}
