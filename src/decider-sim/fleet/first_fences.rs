//! Checks that the decider fences no host too early.
//!
//! A short outage of a healthy host must not cause a fence, so the decider first waits for a grace period. This module
//! follows each host's true outages, and demands a justification for the first fence of each incident.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Incident, Phase};

use super::mix::{Fault, find_real_failure};
use super::oracle::Oracle;
use super::tally::Tally;
use crate::world::trace::Trace;
use crate::world::{Seconds, World, seconds};

/// The minimum delay before the evidence shows the end of an outage.
const DETECTION_LAG: Seconds = 3;
/// A host that had no power at most this long ago counts as off, and may be fenced at once.
const RECENTLY_OFF: Seconds = 20;
/// A false crash entry in a BMC's log excuses an early fence only if it was written less than this long before the
/// host's outage. The decider can tell that an older entry is false, because the host was still alive after it.
const CRASH_LEAD: Seconds = 8;

#[derive(Default)]
pub(super) struct FirstFences {
    /// Each host's latest outage.
    outages: BTreeMap<String, Outage>,
    /// The IDs of the incidents whose first fence has been judged.
    judged_incidents: BTreeSet<u64>,
}

/// The state of the simulation against which a fence is judged.
pub(super) struct Circumstances<'a> {
    pub world: &'a World,
    pub trace: &'a Trace,
    /// The faults that the test has scheduled, each with its time.
    pub faults: &'a [(Seconds, Fault)],
    pub oracle: &'a Oracle,
}

/// A period in which a host's guests could not work.
struct Outage {
    first_second: Seconds,
    last_second: Seconds,
}

impl Outage {
    /// Whether the outage lasts, or has ended too recently for the evidence to show that.
    fn seems_current(&self, now: Seconds) -> bool {
        now - self.last_second <= DETECTION_LAG
    }
}

impl FirstFences {
    /// Judges the fences that have begun in the second that the world has just run.
    pub(super) fn observe(&mut self, circumstances: &Circumstances<'_>, tally: &mut Tally) {
        let world = circumstances.world;
        self.follow_outages(world);
        for (host, incident) in &world.database.stored.incidents {
            if is_in_first_fence(incident) && !self.judged_incidents.contains(&incident.id) {
                self.judged_incidents.insert(incident.id);
                self.judge(circumstances, host, incident, tally);
            }
        }
    }

    /// Starts or extends the outage of each host that is not working, or that is out of contact and runs no guest.
    fn follow_outages(&mut self, world: &World) {
        let now = world.now();
        for (host, machine) in &world.cloud.machines {
            let is_lost = machine.is_compute && machine.is_lost_and_idle();
            if machine.is_working() && !is_lost {
                continue;
            }
            if let Some(outage) = self.outages.get_mut(host)
                && outage.last_second >= now - 1
            {
                outage.last_second = now;
            } else {
                let outage = Outage {
                    first_second: now,
                    last_second: now,
                };
                self.outages.insert(host.clone(), outage);
            }
        }
    }

    /// Counts a fence under the first reason that justifies it, or reports a problem.
    fn judge(
        &self,
        circumstances: &Circumstances<'_>,
        host: &str,
        incident: &Incident,
        tally: &mut Tally,
    ) {
        let world = circumstances.world;
        let now = world.now();
        let has_failed = find_real_failure(circumstances.faults, host, now).is_some();
        let was_off_at = world.cloud.machines[host].was_off_at;
        if has_failed || was_off_at.is_some_and(|at| now - at <= RECENTLY_OFF) {
            tally.fences_of_failed_hosts += 1;
            return;
        }
        if holds_a_duplicate(world, host) {
            tally.fences_of_duplicates += 1;
            return;
        }
        if let Some(outage) = self.outages.get(host)
            && outage.seems_current(now)
        {
            // An outage of several hosts has a longer grace period, unless an operator has approved the fence.
            let is_shared = self.is_shared_outage(circumstances, host, outage);
            let grace = if is_shared && incident.approval.is_none() {
                world.policy.domain_grace
            } else {
                world.policy.grace
            };
            // Both the first and the current second count.
            let duration = now - outage.first_second + 1;
            if duration >= seconds(grace) {
                tally.fences_in_long_outages += 1;
                return;
            }
            if has_false_crash_entry(circumstances.trace, host, outage) {
                tally.fences_after_false_entries += 1;
                return;
            }
        }
        let problem = format!("Grace: {host} was fenced within its grace period");
        tally.problem(problem, circumstances.trace);
    }

    /// Whether another compute host's outage began in the same second as this host's, and still seems to last.
    fn is_shared_outage(
        &self,
        circumstances: &Circumstances<'_>,
        host: &str,
        outage: &Outage,
    ) -> bool {
        let world = circumstances.world;
        self.outages.iter().any(|(other, other_outage)| {
            let is_peer = other != host
                && world.cloud.machines[other].is_compute
                && !circumstances.oracle.was_in_maintenance(other);
            is_peer
                && other_outage.first_second == outage.first_second
                && other_outage.seems_current(world.now())
        })
    }
}

/// Whether the decider has ordered a power-off or a blocklist entry, and has not confirmed any fence yet.
fn is_in_first_fence(incident: &Incident) -> bool {
    let has_begun = !incident.levels_off.is_empty() || incident.blocklist.is_some();
    has_begun && incident.phase == Phase::Fencing && incident.fenced_at.is_none()
}

/// Whether the host has a second copy of a guest: one that the test has started, or one under the host's blocklist.
fn holds_a_duplicate(world: &World, host: &str) -> bool {
    let cloud = &world.cloud;
    let machine = &cloud.machines[host];
    // A blocklisted host keeps running its copies, and gets a new incident if the first was abandoned.
    let is_blocklisted_copy = |id: &String| {
        let has_left = cloud.nova.host_of(id).is_some_and(|home| home != host);
        cloud.is_blocklisted(host) && machine.may_run(id) && has_left
    };
    let mut guests = machine.guests.keys();
    guests.any(|id| world.auditor.duplicated.contains(id) || is_blocklisted_copy(id))
}

/// Whether the host's BMC has logged a crash so close to the start of an outage that it must be believed.
fn has_false_crash_entry(trace: &Trace, host: &str, outage: &Outage) -> bool {
    // The trace logs each script line that has run behind an asterisk. This line writes the false entry.
    let logged_line = format!("* {host} bmc-log panic");
    trace
        .log
        .iter()
        .any(|(at, line)| *line == logged_line && outage.first_second - at < CRASH_LEAD)
}
