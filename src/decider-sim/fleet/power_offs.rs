//! Checks each power-off that the simulated decider sends for two mistakes:
//!
//! - **Needless:** a fenced host is switched off again while it boots or after its repair, although it endangers no
//!   disk, no guest is waiting, and it has no record to close.
//! - **Mass:** a host is switched off without approval, although at least half of the hosts failed at once.
//!
//! The general invariant `Healthy` misses both, because it protects only a host that has worked for a minute.

use std::collections::BTreeMap;

use ha_decider_core::Action;

use super::oracle::Oracle;
use super::tally::Tally;
use super::truth;
use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault};
use crate::world::invariants::needs_another_boot;
use crate::world::machine::Run;
use crate::world::nova::Instance;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// How long the decider may take to learn that all guests run, and that a boot is safe.
const SETTLE_TIME: Seconds = 120;

#[derive(Debug, Default)]
pub(super) struct PowerOffs {
    /// The last second in which a guest was down or moving, or the decider could not learn the cloud's state.
    unsettled_at: Option<Seconds>,
    /// Since when each compute host has been powered but out of contact, without an announcement.
    cut_off_since: BTreeMap<String, Seconds>,
}

impl PowerOffs {
    /// Judges the power-offs that were sent in the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World, trace: &Trace, tally: &mut Tally) {
        let now = world.now();
        // Nothing is known about the time before the first call, so the wait for `SETTLE_TIME` starts then.
        let is_first_second = self.unsettled_at.is_none();
        if is_first_second || !is_settled(world) {
            self.unsettled_at = Some(now);
        }
        self.follow_outages(world, trace);
        for call in world.calls.iter().filter(|call| call.sent_at == now) {
            let Action::PowerOff { level } = &call.request.action else {
                continue;
            };
            let host = &call.request.host;
            let machine = &world.cloud.machines[host];
            let incident = &world.database.stored.incidents[host];
            // A command that the device does not carry out harms nobody.
            if !machine.obeys(level) {
                continue;
            }
            if incident.fenced_at.is_some() {
                self.judge_repeated_power_off(world, host, trace, tally);
            } else if incident.approval.is_none() {
                self.judge_unapproved_power_off(world, host, trace, tally);
            }
        }
    }

    /// Looks for the mistake Needless in the power-off of a host that has been fenced before.
    fn judge_repeated_power_off(
        &self,
        world: &World,
        host: &str,
        trace: &Trace,
        tally: &mut Tally,
    ) {
        let machine = &world.cloud.machines[host];
        let is_returning = matches!(machine.run, Run::Booting { .. }) || machine.is_working();
        if !is_returning {
            return;
        }
        tally.offs_of_returning_hosts += 1;
        let is_long_settled = self
            .unsettled_at
            .is_none_or(|at| world.now() - at > SETTLE_TIME);
        if is_long_settled
            && !endangers_a_disk(world, host)
            && !needs_another_boot(&world.cloud, host)
        {
            let problem = format!("Needless: {host} is switched off as it returns");
            tally.problem(problem, trace);
        }
    }

    /// Looks for the mistake Mass in a host's first power-off, which no operator has approved.
    fn judge_unapproved_power_off(
        &self,
        world: &World,
        host: &str,
        trace: &Trace,
        tally: &mut Tally,
    ) {
        // A second copy of a guest must be stopped even during a mass failure.
        if self.is_mass_failure(world, host) && !runs_a_duplicated_guest(world, host) {
            let problem = format!("Mass: {host} is switched off with half of the hosts down");
            tally.problem(problem, trace);
        }
    }

    /// Updates `cut_off_since` for the current second.
    fn follow_outages(&mut self, world: &World, trace: &Trace) {
        for host in world.cloud.nova.services.keys() {
            let machine = &world.cloud.machines[host];
            let is_isolated = machine.runs_daemons() && !truth::answers_pings(machine, world.now());
            // A host that an operator is responsible for is not part of a mass failure.
            let is_cut_off = is_isolated
                && !machine.faults.has(HostFault::Maintenance)
                && !trace.has_abandoned(host);
            if !is_cut_off {
                self.cut_off_since.remove(host);
            } else if !self.cut_off_since.contains_key(host) {
                self.cut_off_since.insert(host.clone(), world.now());
            }
        }
    }

    /// Whether at least half of the hosts, and at least two, were cut off together with this one and still are.
    fn is_mass_failure(&self, world: &World, host: &str) -> bool {
        let Some(cut_off_at) = self.cut_off_since.get(host) else {
            return false;
        };
        let starts = self.cut_off_since.values();
        let cut_off_together = starts.filter(|start| *start == cut_off_at).count();
        let host_count = world.cloud.nova.services.len();
        cut_off_together >= 2 && 2 * cut_off_together >= host_count
    }
}

/// Whether every guest runs, and the decider can see that.
fn is_settled(world: &World) -> bool {
    let cloud = &world.cloud;
    let outages = [
        CloudFault::CollectorDown,
        CloudFault::CommitsFail,
        CloudFault::EvidenceLags,
        CloudFault::NovaHidesActions,
        CloudFault::StopFile,
    ];
    let leader = world.leader().map(|index| &world.daemons[index]);
    let can_decide =
        leader.is_some_and(|daemon| daemon.is_working(cloud)) && !cloud.faults.has_any(&outages);
    if !can_decide || !cloud.nova.is_idle() {
        return false;
    }
    let mut instances = cloud.nova.instances.values();
    instances.all(|instance| truth::has_api(cloud, instance))
        && Oracle::down(world).next().is_none()
}

/// Whether the host runs a guest of which the test has started a second copy.
fn runs_a_duplicated_guest(world: &World, host: &str) -> bool {
    let machine = &world.cloud.machines[host];
    let mut guests = machine.guests.keys();
    guests.any(|id| machine.may_run(id) && world.auditor.duplicated.contains(id))
}

/// Whether a fenced host still runs an old guest, or could start one or delete its disks.
fn endangers_a_disk(world: &World, host: &str) -> bool {
    let cloud = &world.cloud;
    let machine = &cloud.machines[host];
    cloud.nova.instances.iter().any(|(id, instance)| {
        let has_queued_request = truth::may_have_queued_request(cloud, host, id);
        let could_run_guest =
            machine.may_run(id) || machine.starts_on_boot(id) || has_queued_request;
        let could_delete_disks =
            machine.guests.contains_key(id) && is_cleanup_premature(cloud, host, instance);
        could_run_guest || could_delete_disks
    })
}

/// When a host boots, Nova deletes what evacuated instances have left on it. That is premature if Nova has lost the
/// instance's evacuation, or if its new host cannot report that it has the disks.
fn is_cleanup_premature(cloud: &Cloud, old_host: &str, instance: &Instance) -> bool {
    let new_host = &cloud.machines[instance.host()];
    let reports_guests = new_host.sends_readings() && !new_host.faults.has(HostFault::LibvirtHung);
    let is_unconfirmed = instance.host() != old_host && !reports_guests;
    is_unconfirmed || instance.lost_at.is_some()
}
