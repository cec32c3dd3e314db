//! Journals each guest that runs on two hosts, and finds the copies for which their host must be fenced.
//!
//! Two copies would write to the same disks, so a host is fenced if it runs a copy of an instance that Nova has on
//! another host. That copy is *misplaced*.
//!
//! The danger is a false alarm. Each host's agent lists its guests periodically, and a list stays valid for three
//! polls. If a guest migrates from `n1` to `n2` and the next list of `n1` is lost, both seem to run it. So a host is
//! fenced only once both agents have listed the guest again, or if its copy has started after an evacuation.
//!
//! A `Sighting` is what the decider remembers about a duplicate between steps.

use std::time::Duration;

use ha_model::UtcTime;

use crate::ledger;
use crate::memory::duplicates::{CopyStatus, Sighting};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Duplicates, EventKind, Guest, Incident, Migration, Server, backoff, between, seconds};

/// How long a notification waits for Nova to show whether the guest is being migrated.
const NOVA_WAIT: Duration = seconds(5);

/// How long an agent's list of guests may take to arrive. One that arrives sooner than this after a duplicate was found
/// may have been made before it, and so confirms nothing.
const LIST_DELAY: Duration = seconds(5);

/// The two reports of a duplicate, and Nova's records about it.
struct Copies<'a> {
    /// The report of the turn's host.
    own: &'a Guest,
    /// The report of another host that runs the guest.
    other: &'a Guest,
    server: &'a Server,
    /// The instance's latest migration from or to the turn's host.
    migration: Option<&'a Migration>,
}

/// Updates what is known about each guest that runs both on this host and on another. Counts in `Case::misplaced` the
/// copies for which this host must be fenced, and keeps surveying Nova while there is any duplicate.
pub(crate) fn track(turn: &mut Turn<'_>, incident: Option<&Incident>, listed: Duplicates) {
    let mut earlier_sightings = turn.memory.take_duplicates();
    for (id, hosts) in listed {
        // A duplicate on other hosts than before is a new one.
        let unchanged = earlier_sightings
            .remove(&id)
            .filter(|sighting| sighting.hosts == hosts);
        let mut sighting = unchanged.unwrap_or(Sighting {
            since: turn.timer.now,
            hosts,
            ..Sighting::default()
        });
        assess_duplicate(turn, &id, &mut sighting);
        turn.memory.on_duplicate_seen(id, sighting);
    }
    poll_survey_for_duplicates(turn, incident);
}

/// Surveys the host while it has a duplicate: at once for a new one, and less often the older the newest one is.
fn poll_survey_for_duplicates(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let sightings = turn.memory.duplicates();
    let ages = sightings
        .values()
        .map(|sighting| turn.timer.age(sighting.since));
    let Some(newest_age) = ages.min() else {
        return;
    };
    let has_unassessed = sightings
        .values()
        .any(|sighting| sighting.status.is_none() && !sighting.is_journalled);
    let interval = if has_unassessed {
        Duration::ZERO
    } else {
        backoff(newest_age)
    };
    ledger::poll_survey(turn, incident, Pace::Urgent(interval));
}

/// Compares one duplicate with Nova's records, journals it, and counts it if the host must be fenced for it.
fn assess_duplicate(turn: &mut Turn<'_>, id: &String, sighting: &mut Sighting) {
    let timer = turn.timer;
    let Some(host_instances) = survey_since_sighting(turn, id, sighting) else {
        let is_unassessed = sighting.status.is_none();
        if is_unassessed && timer.age(sighting.since) >= NOVA_WAIT {
            journal_duplicate(turn, sighting, id, "Nova has not shown which copy is right");
        }
        return;
    };
    let Some(server) = host_instances.server(id) else {
        journal_duplicate(turn, sighting, id, "Nova does not know the instance");
        return;
    };
    let Some(copies) = Copies::find(server, host_instances) else {
        // The survey does not show two running copies, so an earlier assessment no longer holds.
        sighting.status = None;
        return;
    };
    let status = copies.status(turn, host_instances);
    let since = status_since(sighting, &status, timer.now);
    let is_confirmed = copies.were_both_listed_after(since, host_instances);
    // During and just after a migration, both hosts report the guest. If that could be the explanation, nobody is
    // notified until the duplicate is confirmed.
    let is_reportable = is_confirmed || !copies.may_be_migrating();
    match &status {
        CopyStatus::Misplaced(home) if is_reportable => {
            let detail = format!("Nova has it on {home}");
            journal_duplicate(turn, sighting, &server.label(), &detail);
            if is_confirmed || copies.has_started_since_evacuation() {
                turn.case.misplaced += 1;
            }
        }
        CopyStatus::InDoubt(why) if is_reportable => {
            let detail = format!("this host is not fenced for it, since {why}");
            journal_duplicate(turn, sighting, &server.label(), &detail);
        }
        CopyStatus::Expected | CopyStatus::Misplaced(_) | CopyStatus::InDoubt(_) => {}
    }
    sighting.status = Some((status, since));
}

/// Returns since when Nova's records have given this `status`. That is now if they gave another before, or if the
/// clock was set back.
fn status_since(sighting: &Sighting, status: &CopyStatus, now: UtcTime) -> UtcTime {
    match &sighting.status {
        Some((earlier, since)) if earlier == status && *since <= now => *since,
        _ => now,
    }
}

/// Returns the latest survey if it has read the instance by its ID, and was requested after the duplicate was found.
fn survey_since_sighting<'a>(
    turn: &Turn<'a>,
    id: &String,
    sighting: &Sighting,
) -> Option<HostInstances<'a>> {
    let survey = turn.memory.reads.last_survey()?;
    let is_newer = turn.timer.age(survey.sent_at) <= turn.timer.age(sighting.since);
    if is_newer && turn.memory.reads.looked_up_ids().contains(id) {
        turn.host_instances()
    } else {
        None
    }
}

/// Journals a duplicate, once.
fn journal_duplicate(turn: &mut Turn<'_>, sighting: &mut Sighting, label: &str, detail: &str) {
    if sighting.is_journalled {
        return;
    }
    sighting.is_journalled = true;
    let hosts: Vec<&str> = sighting.hosts.iter().map(String::as_str).collect();
    let message = format!("{label} runs on both {}; {detail}", hosts.join(" and "));
    turn.journal(EventKind::Duplicate, message);
}

impl<'a> Copies<'a> {
    /// Returns None unless the survey shows the guest as running both on this host and on another.
    fn find(server: &'a Server, host_instances: HostInstances<'a>) -> Option<Self> {
        let own = host_instances
            .own_guest(&server.id)
            .filter(|guest| guest.is_running())?;
        let other = host_instances
            .copies(&server.id)
            .find(|copy| copy.is_running())?;
        Some(Copies {
            own,
            other,
            server,
            migration: host_instances.last_move_at_host(&server.id),
        })
    }

    /// Whether both agents have made a new list of their guests since `time`.
    fn were_both_listed_after(&self, time: UtcTime, host_instances: HostInstances<'_>) -> bool {
        [self.own, self.other].iter().all(|guest| {
            let listed_at = host_instances.polled_at.get(&guest.host);
            listed_at.is_some_and(|at| between(time, *at) >= LIST_DELAY)
        })
    }

    /// Decides from Nova's records whether the copy on the turn's host is the right one, is misplaced, or is in doubt.
    fn status(&self, turn: &Turn<'_>, host_instances: HostInstances<'_>) -> CopyStatus {
        if host_instances.is_here(self.server) {
            return CopyStatus::Expected;
        }
        if let Some(why) = self.reason_for_false_duplicate(turn) {
            return CopyStatus::InDoubt(why);
        }
        // Unless its latest migration has taken the instance away from this host, this copy may be the right one.
        if let Some(migration) = self.migration {
            let has_left =
                migration.has_succeeded() && host_instances.is_host(migration.source.as_deref());
            if !has_left {
                return CopyStatus::InDoubt(format!(
                    "migration {} is {}",
                    migration.id, migration.status
                ));
            }
        }
        match &self.server.host {
            Some(home) => CopyStatus::Misplaced(home.clone()),
            None => CopyStatus::InDoubt("Nova has it on no host".to_owned()),
        }
    }

    /// Returns why the two reports may describe a single guest. That happens if an agent reads the libvirt of another
    /// machine, or if both agents run on one machine under different names.
    fn reason_for_false_duplicate(&self, turn: &Turn<'_>) -> Option<String> {
        let own = &turn.case.host;
        let other = turn.facts.hosts.get(&self.other.host)?;
        for (name, host) in [(&self.own.host, own), (&self.other.host, other)] {
            if let Some(libvirt) = &host.libvirt_host {
                return Some(format!(
                    "the agent of {name} reads the libvirt of {libvirt}"
                ));
            }
        }
        let is_one_machine = own.boot_id == other.boot_id && own.system_uuid == other.system_uuid;
        is_one_machine.then(|| "both agents run on one machine".to_owned())
    }

    /// Whether a live or cold migration could explain the reports.
    fn may_be_migrating(&self) -> bool {
        let Some(migration) = self.migration else {
            return false;
        };
        if migration.is_evacuation() {
            return false;
        }
        // After a successful migration, the source's last report may still show the guest, although it has left.
        let own_copy_is_older = self.own.since <= self.other.since;
        let may_report_be_outdated = migration.has_succeeded() && own_copy_is_older;
        migration.is_open() || may_report_be_outdated
    }

    /// Whether the instance's latest move was an evacuation, and this host's copy started later than the other. An
    /// outdated report would show an earlier start, so this duplicate is real and needs no confirmation.
    fn has_started_since_evacuation(&self) -> bool {
        self.migration.is_some_and(Migration::is_evacuation) && self.own.since > self.other.since
    }
}
