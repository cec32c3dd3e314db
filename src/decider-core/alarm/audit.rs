//! Audits every instance of the cloud, so that a guest is found even if its host has shown no sign of trouble.
//!
//! A listing of the whole cloud may be minutes old, so it raises no alarm. It only marks hosts for an inspection, lists
//! the instances that were down before the first audit, and makes up the account.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::{Name, UtcTime};

use super::findings::is_news;
use super::standing::{Notes, Standing, Subject};
use crate::memory::requests::Finished;
use crate::memory::state::State;
use crate::memory::watch::{DownGuest, Trouble};
use crate::{
    Action, Audit, AuditScope, Event, EventKind, Facts, GuestAccount, GuestExcuse, Host,
    INTERRUPTION_AGE_MAX, NeedCode, Outcome, Policy, Report, StoredExcuse, Timer, between, seconds,
};

/// The pause after an audit is this multiple of its duration, within the next two limits.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = seconds(60);
/// With this pause, a listing may take three minutes without exceeding one audit in five.
const PAUSE_MAX: Duration = seconds(120);

/// The time that the audit allows for each of its requests about instances that were stopped long ago. Its listings take
/// the rest of two requests a second.
const REQUEST_SPACING: Duration = Duration::from_millis(750);
/// The requests that an inspection sends besides those for action histories.
const INSPECTION_REQUESTS: usize = 3;
/// The most action histories that the audit has one inspection read.
const HISTORIES_MAX: usize = 20;

/// The most instances that the notification of those without an alarm names.
const LISTED_MAX: usize = 200;

/// Requests the audit if it is due, and has the next action histories read.
pub(crate) fn advance(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    hosts: &[(&String, &Host)],
    timer: Timer,
) {
    // An instance's host is found through the list of services. The agents may have started with this decider.
    let has_started = state
        .started_at
        .is_some_and(|at| timer.has_passed(at, policy.startup));
    if !has_started || !facts.decider.has_nova || state.services.listing.is_none() {
        return;
    }
    let auditing = &state.watch.auditing;
    let any_audit = Action::Audit {
        scope: AuditScope::default(),
    };
    let is_pending = state.requests.pending_of_kind(&any_audit).next().is_some();
    if !is_pending && timer.is_due(auditing.ended_at, auditing.pause) {
        let unhealthy = hosts.iter().filter(|(_, host)| !host.is_healthy());
        let excused = state.stored.fleet.excuses.keys();
        let scope = AuditScope {
            hosts: unhealthy.map(|(name, _)| (*name).clone()).collect(),
            instances: excused.cloned().collect(),
        };
        let requests = &mut state.requests;
        requests.send_for_fleet(Action::Audit { scope }, timer.now);
    }
    trace_next_host(state, timer);
}

/// Has the next host with unread action histories inspected, if the previous one's requests have had their time.
fn trace_next_host(state: &mut State, timer: Timer) {
    let watch = &mut state.watch;
    let auditing = &mut watch.auditing;
    if !timer.is_due(auditing.traced_at, auditing.trace_pause) {
        return;
    }
    let Some((name, first)) = auditing.backlog.pop() else {
        return;
    };
    let of_same_host = auditing.backlog.extract_if(.., |(host, _)| *host == name);
    let mut ids: BTreeSet<String> = of_same_host
        .take(HISTORIES_MAX - 1)
        .map(|(_, id)| id)
        .collect();
    ids.insert(first);
    let requests = u32::try_from(ids.len() + INSPECTION_REQUESTS).unwrap_or(u32::MAX);
    auditing.traced_at = Some(timer.now);
    auditing.trace_pause = REQUEST_SPACING * requests;
    watch.suspect(&name, timer.now).traced.extend(ids);
}

/// Takes in the result of an audit.
pub(crate) fn record(
    state: &mut State,
    facts: &Facts,
    finished: Finished<&Outcome>,
    timer: Timer,
    report: &mut Report,
) {
    let auditing = &mut state.watch.auditing;
    auditing.ended_at = Some(finished.at);
    let took = between(finished.sent_at, finished.at);
    auditing.pause = (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    let Ok(audit) = finished.try_map(Outcome::try_as_audit_ref).result else {
        return;
    };
    state.stored.fleet.first_audit_at.get_or_insert(timer.now);

    let mut tally = Tally::take(audit, state, facts, timer);
    tally.notes.apply(state);
    forget_absent_instances(state, audit, timer);
    let watch = &mut state.watch;
    for (name, traced) in tally.suspects {
        watch.suspect(&name, timer.now).traced.extend(traced);
    }
    // The instances that have changed last come last, and are read first.
    tally.backlog.sort();
    let backlog = tally.backlog.into_iter();
    watch.auditing.backlog = backlog.map(|(_, host, id)| (host, id)).collect();
    watch.auditing.account = Some(tally.account);
    if tally.is_list_complete {
        list(state, &tally.unlisted, timer, report);
    }
    list(state, &tally.hostless, timer, report);
}

/// What one audit has found.
#[derive(Default)]
struct Tally {
    account: GuestAccount,
    /// The hosts to inspect now, each with the instances whose action history is needed.
    suspects: BTreeMap<String, BTreeSet<String>>,
    /// The other instances whose history is needed, each after the time of its last change and its host.
    backlog: Vec<(Option<UtcTime>, String, String)>,
    /// The names of the instances that were down before the first audit, by ID.
    unlisted: BTreeMap<String, String>,
    /// Whether no unread history can add to those.
    is_list_complete: bool,
    hostless: BTreeMap<String, String>,
    notes: Notes,
}

impl Tally {
    fn take(audit: &Audit, state: &State, facts: &Facts, timer: Timer) -> Tally {
        let watched = state.watch.hosts.values();
        let known: BTreeMap<&String, &DownGuest> = watched.flat_map(|host| &host.down).collect();
        let mut tally = Tally {
            is_list_complete: true,
            ..Tally::default()
        };
        tally.account.audited_at = timer.now;
        tally.account.running = audit.running;
        for (server, reports) in &audit.others {
            let subject = Subject::new(server, reports, state, facts, timer);
            let standing = subject.standing();
            subject.note(standing, &mut tally.notes);
            match (standing, known.get(&server.id)) {
                (Standing::Runs, _) => tally.account.running += 1,
                (Standing::Excused(excuse), _) => tally.count_excused(excuse),
                (Standing::Unmonitored, _) => tally.account.unchecked += 1,
                (Standing::Unlisted, _) => tally.add_unlisted(&subject),
                (Standing::Down(trouble) | Standing::Unexplained(trouble), Some(known)) => {
                    tally.count_down(&subject, trouble, known.is_in_progress(timer));
                }
                (Standing::Down(trouble), None) => tally.add_suspect(&subject, trouble, state),
                (Standing::Unexplained(_), None) => tally.add_unexplained(&subject, state, timer),
            }
        }
        tally
    }

    fn count_excused(&mut self, excuse: GuestExcuse) {
        *self.account.excused.entry(excuse).or_default() += 1;
    }

    fn count_down(&mut self, subject: &Subject<'_>, trouble: Trouble, is_in_progress: bool) {
        if trouble.is_risk() {
            self.account.unchecked += 1;
        } else if is_in_progress {
            self.count_excused(GuestExcuse::InProgress);
        } else {
            self.account.down += 1;
            if self.account.down_names.len() < GuestAccount::NAMES_MAX {
                self.account.down_names.push(subject.server.name.clone());
            }
        }
    }

    fn add_suspect(&mut self, subject: &Subject<'_>, trouble: Trouble, state: &State) {
        let Some((name, _)) = subject.home else {
            return;
        };
        let watched = state.watch.hosts.get(name);
        let awaits_incident = watched.is_some_and(|watched| watched.awaits_incident);
        let is_in_progress = awaits_incident || subject.server.task_state.is_some();
        self.count_down(subject, trouble, is_in_progress);
        // A host whose guests are only at risk is watched anyway, unless its list of guests is missing.
        if !trouble.is_of_host() || watched.is_none() {
            self.suspects.entry(name.to_owned()).or_default();
        }
    }

    fn add_unexplained(&mut self, subject: &Subject<'_>, state: &State, timer: Timer) {
        let server = subject.server;
        let is_old = subject.predates_first_audit();
        if is_old && state.watch.unlisted.contains(&server.id) {
            return self.add_unlisted(subject);
        }
        self.account.unchecked += 1;
        self.is_list_complete &= !is_old;
        let Some((name, _)) = subject.home else {
            return;
        };
        let id = server.id.clone();
        if is_news(subject, timer) {
            self.suspects.entry(name.to_owned()).or_default().insert(id);
        } else {
            self.backlog.push((server.updated_at, name.to_owned(), id));
        }
    }

    fn add_unlisted(&mut self, subject: &Subject<'_>) {
        let server = subject.server;
        self.count_down(subject, Trouble::Gone, false);
        let list = match server.host {
            Some(_) => &mut self.unlisted,
            None => &mut self.hostless,
        };
        list.insert(server.id.clone(), server.name.clone());
    }
}

/// Drops what is remembered about the instances that run or were deleted. A stored excuse is kept for a day, because
/// Nova omits the instances of a cell that is down.
fn forget_absent_instances(state: &mut State, audit: &Audit, timer: Timer) {
    let present: BTreeSet<&String> = audit.others.iter().map(|(server, _)| &server.id).collect();
    let watch = &mut state.watch;
    watch.owner_stops.retain(|id, _| present.contains(id));
    watch.unlisted.retain(|id| present.contains(id));
    let was_absent_since = std::mem::take(&mut watch.auditing.absent_since);
    state.stored.fleet.excuses.retain(|id, _| {
        if present.contains(id) {
            return true;
        }
        let since = was_absent_since.get(id).copied().unwrap_or(timer.now);
        watch.auditing.absent_since.insert(id.clone(), since);
        timer.is_within(since, INTERRUPTION_AGE_MAX)
    });
}

/// Reports these instances in one notification, and excuses them until they have run again.
fn list(state: &mut State, names: &BTreeMap<String, String>, timer: Timer, report: &mut Report) {
    if names.is_empty() {
        return;
    }
    let mut items: Vec<String> = names
        .iter()
        .take(LISTED_MAX)
        .map(|(id, name)| format!("{} ({id})", Name(name)))
        .collect();
    if names.len() > LISTED_MAX {
        items.push(format!("and {} more", names.len() - LISTED_MAX));
    }
    report.events.push(Event {
        at: timer.now,
        host: String::new(),
        incident: None,
        kind: EventKind::NeedsOperator,
        message: format!(
            "{}: these instances were down before the decider first ran, or have no host, and are reported only once: {}",
            NeedCode::NotRunning,
            items.join(", ")
        ),
        basis: None,
    });
    let excuse = StoredExcuse {
        excuse: GuestExcuse::Listed,
        at: timer.now,
        is_for_risk: false,
    };
    let excuses = &mut state.stored.fleet.excuses;
    excuses.extend(names.keys().map(|id| (id.clone(), excuse)));
}
