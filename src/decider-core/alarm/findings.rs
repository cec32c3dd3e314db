//! Works out from one inspection which of a host's guests are down, and since when.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;

use super::standing::{Notes, Standing, Subject};
use crate::memory::state::State;
use crate::memory::watch::{DownGuest, Trouble, WatchedHost};
use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::{
    CRASH_AGE_MAX, Crash, Facts, Guest, GuestExcuse, GuestList, Server, Storage, Survey, Timer,
    VmState, between,
};

/// What has been read about one host.
pub(super) struct Evidence<'a> {
    pub(super) name: &'a str,
    pub(super) list: &'a GuestList,
    pub(super) survey: &'a Survey,
    /// What was known before.
    pub(super) watched: &'a WatchedHost,
    pub(super) state: &'a State,
    pub(super) facts: &'a Facts,
    pub(super) timer: Timer,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) down: BTreeMap<String, DownGuest>,
    /// The instances whose action history has to be read now.
    pub(super) unexplained: BTreeSet<String>,
    /// Those that were down before the first audit.
    pub(super) unlisted: BTreeSet<String>,
    /// The guests that a failed resize has stopped. They are restarted like crashed ones.
    pub(super) stopped_by_resize: Vec<Crash>,
    /// Whether another inspection is needed, although no guest is down.
    pub(super) is_unsettled: bool,
    pub(super) notes: Notes,
}

/// Whether the instance has changed so recently that its history is read at once, and not at the audit's slow pace.
pub(super) fn is_news(subject: &Subject<'_>, timer: Timer) -> bool {
    let ran_until = subject.guest.and_then(|guest| guest.ran_until);
    let changed_at = subject.server.updated_at.max(ran_until);
    subject.guest.is_some_and(Guest::is_active)
        || changed_at.is_none_or(|at| timer.is_within(at, CRASH_AGE_MAX))
}

impl Evidence<'_> {
    /// Judges the instances that Nova has on the host, and those that have left it without having run since.
    pub(super) fn findings(&self) -> Findings {
        let mut findings = Findings::default();
        let Some(inventory) = &self.survey.nova else {
            return self.findings_without_nova();
        };
        let incident = self.state.stored.incidents.get(self.name);
        for server in &inventory.servers {
            let subject = self.subject(server);
            let is_followed = self.watched.down.contains_key(&server.id)
                || incident.is_some_and(|incident| incident.awaits_run_of(&server.id));
            if is_followed || subject.list.is_some() {
                self.judge(&subject, &mut findings);
            }
        }
        findings
    }

    /// Judges the agent's guests as if Nova had them as active. Only Nova can show that an owner has stopped a guest,
    /// so a stopped one counts only if Nova has failed to answer. It is down if no owner can have stopped it, and
    /// otherwise at risk.
    fn findings_without_nova(&self) -> Findings {
        let mut findings = Findings::default();
        let incident = self.state.stored.incidents.get(self.name);
        let listing = self.state.services.listing.as_ref();
        let nova_answered_at = listing.map(|listing| listing.sent_at);
        let mut judged = BTreeSet::new();
        for guest in &self.list.guests {
            let id = &guest.instance;
            let has_stopped_by_itself = guest.has_crashed
                || self.list.interrupted.contains(id)
                || (nova_answered_at.is_some() && guest.ran_until >= nova_answered_at);
            let is_nova_missing = self.watched.has_nova_failed || !self.facts.decider.has_nova;
            let is_wanted = guest.is_active() || (has_stopped_by_itself && is_nova_missing);
            let is_unexplained = !is_wanted && self.has_unexplained_stop(guest);
            if !(is_wanted || is_unexplained)
                || incident.is_some_and(|incident| incident.has_moved(id))
            {
                continue;
            }
            let known = self.watched.down.get(id);
            let server = Server {
                id: id.clone(),
                name: known.map_or(id, |known| &known.name).clone(),
                host: Some(self.name.to_owned()),
                vm_state: VmState::Active,
                ..Server::default()
            };
            self.judge(&self.subject(&server), &mut findings);
            judged.insert(id);
            if is_unexplained && let Some(down) = findings.down.get_mut(id) {
                down.trouble = Trouble::Unexplained;
            }
        }
        // Only Nova can show that the others are back, or that their owners have stopped them.
        for (id, guest) in &self.watched.down {
            if !judged.contains(id) && self.facts.decider.has_nova {
                findings.down.insert(id.clone(), guest.clone());
            }
        }
        findings
    }

    /// Whether the guest has stopped recently, and Nova has failed before it could show who has stopped it.
    fn has_unexplained_stop(&self, guest: &Guest) -> bool {
        let id = &guest.instance;
        let known = self.watched.down.get(id);
        let is_explained = known.is_some_and(|known| known.trouble != Trouble::Unexplained);
        let owner_stop = self.state.watch.owner_stops.get(id);
        let is_news = guest.ran_until.is_some_and(|ran_until| {
            self.timer.is_within(ran_until, CRASH_AGE_MAX)
                && owner_stop.is_none_or(|at| between(*at, ran_until) > CLOCK_SKEW_MAX)
        });
        self.watched.has_nova_failed && is_news && !is_explained
    }

    fn subject<'b>(&'b self, server: &'b Server) -> Subject<'b> {
        let reports = &self.survey.guests;
        let mut subject = Subject::new(server, reports, self.state, self.facts, self.timer);
        if subject.home.is_some_and(|(name, _)| name == self.name) {
            subject.list = Some(self.list);
        }
        subject
    }

    fn judge(&self, subject: &Subject<'_>, findings: &mut Findings) {
        let server = subject.server;
        let id = &server.id;
        let known = self.watched.down.get(id);
        let standing = subject.standing();
        subject.note(standing, &mut findings.notes);
        let trouble = match standing {
            Standing::Down(trouble) => trouble,
            Standing::Unexplained(trouble) => {
                if known.is_some() || is_news(subject, self.timer) {
                    findings.unexplained.insert(id.clone());
                }
                if known.is_none() {
                    return;
                }
                trouble
            }
            Standing::Runs if !subject.has_settled() => {
                if let Some(known) = known {
                    let starting = DownGuest {
                        runs_again: true,
                        ..known.clone()
                    };
                    findings.down.insert(id.clone(), starting);
                } else {
                    // It may have been down until now, and may go down again.
                    findings.is_unsettled |= self.watched.troubled_since.is_some();
                }
                return;
            }
            Standing::Unmonitored => {
                findings
                    .down
                    .extend(known.map(|known| (id.clone(), known.clone())));
                return;
            }
            Standing::Unlisted => {
                findings.unlisted.insert(id.clone());
                return;
            }
            Standing::Excused(GuestExcuse::ShutDownInside) => {
                // The excuse is stored once the guest has been off for a while.
                let is_new = |guest: &Guest| guest.is_current && !guest.is_active();
                let is_stored = self.state.stored.fleet.excuses.contains_key(id);
                findings.is_unsettled |= !is_stored && subject.guest.is_some_and(is_new);
                return;
            }
            Standing::Runs | Standing::Excused(_) => return,
        };
        if trouble == Trouble::Gone
            && subject.list.is_some()
            && let Some(guest) = subject.guest
            && self.was_stopped_by_failed_resize(server, guest)
        {
            findings.stopped_by_resize.push(Crash {
                instance: id.clone(),
                host: self.name.to_owned(),
                at: guest.since,
            });
        }
        findings
            .down
            .insert(id.clone(), self.describe(subject, trouble));
    }

    /// Whether the guest has run here until its latest move began, and that was a resize which has failed before it
    /// gave the instance to another host.
    fn was_stopped_by_failed_resize(&self, server: &Server, guest: &Guest) -> bool {
        let inventories = self.survey.nova.iter();
        let latest = inventories
            .flat_map(|inventory| &inventory.migrations)
            .filter(|migration| migration.instance == server.id)
            .max_by_key(|migration| migration.id);
        let Some(resize) = latest.filter(|migration| migration.is_resize()) else {
            return false;
        };
        let (Some(began_at), Some(failed_at), Some(ran_until)) =
            (resize.created_at, resize.updated_at, guest.ran_until)
        else {
            return false;
        };
        let has_stopped_meanwhile = between(ran_until, began_at) <= CLOCK_SKEW_MAX
            && between(failed_at, ran_until) <= CLOCK_SKEW_MAX;
        let has_failed_here = resize.has_failed() && resize.source == server.host;
        has_failed_here
            && has_stopped_meanwhile
            && server.is_idle_in_error()
            && self.timer.is_within(failed_at, CRASH_AGE_MAX)
    }

    fn describe(&self, subject: &Subject<'_>, trouble: Trouble) -> DownGuest {
        let server = subject.server;
        let has_task = server.task_state.is_some();
        // An operator who was told of lost storage expects the guests back with it, so I/O errors are reported again.
        let is_new_outage = |known: &&DownGuest| {
            let was_told_of_storage =
                known.first_trouble == Trouble::StorageLost && known.escalated_at.is_some();
            was_told_of_storage && trouble == Trouble::IoErrors
        };
        let known = self.watched.down.get(&server.id);
        let mut guest = match known.filter(|known| !is_new_outage(known)) {
            Some(known) => known.clone(),
            None => DownGuest::new(trouble, self.trouble_began_at(subject, trouble)),
        };
        guest.name.clone_from(&server.name);
        guest.project.clone_from(&server.project);
        guest.trouble = trouble;
        guest.runs_again = false;
        guest.has_task = has_task;
        guest
    }

    /// Estimates when a guest that was not known to be down went down, or when its owner started it.
    fn trouble_began_at(&self, subject: &Subject<'_>, trouble: Trouble) -> UtcTime {
        let now = self.timer.now;
        let host = subject.home.map(|(_, host)| host);
        let silent_since = host.and_then(|host| host.silent_since());
        // An inspection that has waited for the instance's history has not cleared it.
        let is_traced = self.watched.traced.contains(&subject.server.id);
        let cleared_at = if is_traced {
            None
        } else {
            self.watched.inspected_at
        };
        let shown_since = match (trouble, host.map(|host| host.storage)) {
            (Trouble::StorageLost, Some(Storage::Lost { since, .. })) => Some(since),
            // The silence may hide an earlier trouble, for which the host has been watched.
            (Trouble::Unwatched, _) if self.watched.inspected_at.is_none() => {
                silent_since.map(|since| since.min(self.watched.since))
            }
            (Trouble::HostDown | Trouble::Unwatched, _) => silent_since,
            (Trouble::Gone, _) if silent_since.is_some() => silent_since,
            (Trouble::Crashed | Trouble::Rebooted | Trouble::Paused, _) => {
                subject.guest.map(|guest| guest.since)
            }
            (Trouble::Gone, _) if subject.server.is_idle_in_error() => subject.server.updated_at,
            // The task may have begun while no decider ran, or long before the audit that has found it.
            (Trouble::Gone, _) if subject.server.task_state.is_some() => {
                let ran_until = subject.guest.and_then(|guest| guest.ran_until);
                subject.server.updated_at.max(ran_until)
            }
            _ => None,
        };
        let shown_since = shown_since.map(|since| cleared_at.map_or(since, |at| at.max(since)));
        let estimates = [shown_since, self.watched.troubled_since];
        estimates.into_iter().flatten().fold(now, Ord::min)
    }
}
