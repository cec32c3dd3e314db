//! Decides which instances may be evacuated, and computes the benefit and cost of fencing their host.
//!
//! The benefit of a fence is that the host's instances can then be evacuated, and the cost is that guests that still
//! work are stopped. An instance that Nova has on the host is its *resident*.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ha_model::Name;
use ha_model::{UtcTime, is_same_host};
use serde::{Deserialize, Serialize};

use super::obstacle::Obstacle;
use super::sampling::Scope;
use super::selection::{OptOut, parse_boolean};
use super::{disks, sampling};
use crate::memory::services::Services;
use crate::memory::storage_loss::LostDisks;
use crate::memory::targets::{Candidates, GuestStorage, Targets};
use crate::{
    Access, Guest, GuestState, HostRecord, Hosting, Incident, Migration, Policy, Preflight,
    Prospect, Right, Samples, Server, Stored, Survey, Task, VmState,
};

const PRIORITY_KEY: &str = "ha_priority";

/// InstanceHA's key for the priority, and its default. It limits the value to 1 to 1000.
const INSTANCEHA_PRIORITY_KEY: &str = "instanceha:restart_priority";
const INSTANCEHA_PRIORITY_DEFAULT: i64 = 500;

const NEVER_STOP_KEY: &str = "ha_never_stop";

/// The instance states in which Nova accepts an evacuation. It returns HTTP 409 for all other states.
const EVACUABLE_STATES: [VmState; 3] = [VmState::Active, VmState::Stopped, VmState::Error];

/// The benefit and cost of fencing a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FenceImpact {
    /// The number of instances that Nova has on the host, or of active guests that its agent reports if that is higher.
    pub instances: usize,
    /// Whether the host has no guest that runs or should run.
    pub is_idle: bool,
    /// The number of instances that may be evacuated, whether or not they were running.
    pub recoverable: usize,
    /// The number of instances that should run, whether or not they are recoverable.
    pub wanted: usize,
    /// The number of running guests that have no disk on the lost storage but would be stopped by a fence.
    pub unaffected: usize,
    /// The number of `unaffected` guests marked `ha_never_stop`. A mark is ignored if it would delay the recovery of
    /// another project's instances, unless the marked guest belongs to a trusted project.
    pub never_stop: usize,
    /// The number of recoverable instances that do not use the lost storage, and so would not benefit from an
    /// evacuation.
    pub independent: usize,
    /// The number of guests with I/O errors. They count as affected regardless of their disks.
    pub io_errors: usize,
    /// The number of instances that would be recoverable if a permission were not missing.
    pub without_rights: usize,
    /// The number of instances that may be recoverable once a service answers the test of a permission.
    pub awaiting_services: usize,
    /// Whether a recoverable instance needs a permission that has not been tested yet.
    pub is_unchecked: bool,
    /// The number of recoverable instances that were not running.
    pub stopped: usize,
    /// The number of guests that may still be running although Nova has evacuated them.
    pub duplicates: usize,
    /// The number of `duplicates` that another host reports as active.
    pub second_copies: usize,
    /// The number of unfinished migrations to the host, from hosts that have an incident.
    pub incoming: usize,
}

/// Why an instance is not evacuated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) enum Exclusion {
    OptedOut(OptOut),
    Ineligible(Obstacle),
}

/// The stored records of other hosts' fences.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fences<'a> {
    pub(crate) records: &'a BTreeMap<String, HostRecord>,
    pub(crate) incidents: &'a BTreeMap<String, Incident>,
}

impl<'a> Fences<'a> {
    pub(crate) fn of(stored: &'a Stored) -> Self {
        Fences {
            records: &stored.hosts,
            incidents: &stored.incidents,
        }
    }

    /// The open incident of a host, by its name in Nova.
    pub(crate) fn incident_on(self, nova_host: &str) -> Option<&'a Incident> {
        self.incidents
            .values()
            .find(|incident| is_same_host(&incident.host, nova_host))
    }
}

/// A view of one host's survey that answers questions about the instances on that host.
///
/// A survey combines two sources. A [`Server`] is Nova's record of an instance, and a [`Guest`] is an agent's report of
/// the virtual machine on one host. They can disagree, for example during a migration.
///
/// `servers`, `migrations` and `guests` must be [sorted by instance](Survey::sorted).
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostInstances<'a> {
    /// The agent's name.
    pub(crate) host: &'a str,
    pub(crate) nova_host: &'a str,
    pub(crate) policy: &'a Policy,
    pub(crate) servers: &'a [Server],
    pub(crate) migrations: &'a [Migration],
    pub(crate) guests: &'a [Guest],
    /// When the agents of other hosts, such as the destinations of migrations, last listed their guests.
    pub(crate) polled_at: &'a BTreeMap<String, UtcTime>,
    /// The results of the permission test; None until the test has run.
    pub(crate) preflight: Option<&'a Preflight>,
    pub(crate) targets: &'a Targets,
    /// The host's cell and storage; None if the host has no agent.
    pub(crate) hosting: Option<&'a Hosting>,
    pub(crate) fences: Fences<'a>,
    /// The host's own incident, as it was stored before this turn.
    pub(crate) incident: Option<&'a Incident>,
}

impl<'a> HostInstances<'a> {
    /// Returns None if Nova does not list the host's service, or the survey did not query Nova.
    pub(crate) fn new(
        host: &'a str,
        hosting: &'a Hosting,
        survey: Option<&'a Survey>,
        preflight: Option<&'a Preflight>,
        policy: &'a Policy,
        services: &'a Services,
        fences: Fences<'a>,
    ) -> Option<Self> {
        let survey = survey?;
        let nova = survey.nova.as_ref()?;
        Some(HostInstances {
            host,
            nova_host: &services.of(host)?.host,
            policy,
            servers: &nova.servers,
            migrations: &nova.migrations,
            guests: &survey.guests,
            polled_at: &survey.polled_at,
            preflight,
            targets: &services.targets,
            hosting: Some(hosting),
            fences,
            incident: None,
        })
    }

    /// Whether Nova has the instance on this host.
    pub(crate) fn is_here(self, server: &Server) -> bool {
        self.is_host(server.host.as_deref())
    }

    /// Whether `name` is this host's name in Nova.
    pub(crate) fn is_host(self, name: Option<&str>) -> bool {
        name.is_some_and(|name| name.eq_ignore_ascii_case(self.nova_host))
    }

    /// The instance, if Nova has it on the host.
    pub(crate) fn resident(self, id: &str) -> Option<&'a Server> {
        self.server(id).filter(|server| self.is_here(server))
    }

    /// The instances that Nova has on the host.
    pub(crate) fn residents(self) -> impl Iterator<Item = &'a Server> {
        self.servers
            .iter()
            .filter(move |server| self.is_here(server))
    }

    /// The guests that the host's agent last reported.
    pub(crate) fn own_guests(self) -> impl Iterator<Item = &'a Guest> {
        self.guests
            .iter()
            .filter(move |guest| guest.host == self.host)
    }

    /// What this host's agent last reported about the instance.
    pub(crate) fn own_guest(self, id: &str) -> Option<&'a Guest> {
        self.guests_of(id).find(|guest| guest.host == self.host)
    }

    /// The report that describes the disks and devices of an instance that is to leave the host. A boot of the fenced
    /// host removes the domain, so this falls back on the report that the incident has kept. A resize may not have
    /// created the domain yet.
    pub(crate) fn guest_to_move(self, id: &str) -> Option<&'a Guest> {
        self.own_guest(id)
            .or_else(|| self.incident?.instances.get(id)?.guest.as_deref())
            .or_else(|| self.guest_before_resize(id))
    }

    pub(crate) fn candidates(self) -> Candidates<'a> {
        Candidates {
            targets: self.targets,
            nova_host: self.nova_host,
            hosting: self.hosting,
        }
    }

    /// The permissions needed to evacuate an instance.
    pub(crate) fn rights(self, server: &Server) -> impl Iterator<Item = Right> + use<> {
        sampling::needed_rights(server, self.guest_to_move(&server.id), self.policy)
    }

    /// Whether all permissions needed to evacuate the instance have been tested, regardless of the result.
    pub(crate) fn are_rights_tested(self, server: &Server) -> bool {
        let Some(preflight) = self.preflight else {
            return false;
        };
        self.rights(server)
            .filter(|right| right.is_always_tested())
            .all(|right| preflight.rights.contains_key(&right))
    }

    pub(crate) fn samples(self, scope: Scope) -> Samples {
        let residents = self
            .residents()
            .map(|server| (server, self.own_guest(&server.id)));
        sampling::samples(residents, self.policy, scope)
    }

    /// Returns why the instance is not evacuated; None if it may be. An instance that only lacks an opt-in mark counts
    /// as ineligible instead of opted out if some of its marks could not be read.
    pub(crate) fn exclusion(self, server: &Server) -> Option<Exclusion> {
        match server.opt_out(self.policy) {
            None => self.obstacle(server).map(Exclusion::Ineligible),
            Some(OptOut::Unmarked) if server.has_unread_marks => {
                Some(Exclusion::Ineligible(Obstacle::UnreadMarks))
            }
            Some(why) => Some(Exclusion::OptedOut(why)),
        }
    }

    /// Whether the instance is not evacuated, for another reason than an outage or the decider's own rights.
    pub(crate) fn is_excluded_for_good(self, server: &Server) -> bool {
        !matches!(
            self.exclusion(server),
            None | Some(Exclusion::Ineligible(
                Obstacle::Right(..) | Obstacle::UnreadMarks
            ))
        )
    }

    /// Returns why the instance cannot be evacuated. The most permanent causes are checked first.
    fn obstacle(self, server: &Server) -> Option<Obstacle> {
        let guest = self.guest_to_move(&server.id);
        if server.has_vtpm == Some(true) || guest.is_some_and(|guest| guest.devices.has_tpm) {
            return Some(Obstacle::Vtpm);
        }
        if guest.is_some_and(|guest| guest.devices.has_share) {
            return Some(Obstacle::Share);
        }
        let is_evacuable = EVACUABLE_STATES.contains(&server.vm_state);
        // The decider confirms a resize first.
        if !is_evacuable && !self.is_resized_until_confirmed(server) {
            return Some(Obstacle::State(server.vm_state.clone()));
        }
        if !self.policy.evacuate_local_disks
            && let Some(obstacle) = disks::obstacle(server, guest)
        {
            return Some(obstacle);
        }
        self.placement_obstacle(server)
    }

    /// Returns why Nova could not place the instance on another host, by any kind of move.
    pub(crate) fn placement_obstacle(self, server: &Server) -> Option<Obstacle> {
        if let Some(guest) = self.guest_to_move(&server.id)
            && let Some(obstacle) = self.missing_storage(guest)
        {
            return Some(obstacle);
        }
        let preflight = self.preflight?;
        if let Some(group) = preflight.group(&server.id)
            && group.is_affine
        {
            return Some(Obstacle::Affinity(group.id.clone()));
        }
        self.rights(server).find_map(|right| {
            let access = preflight.objection(right)?;
            Some(Obstacle::Right(right, access.clone()))
        })
    }

    /// Returns an obstacle if some target lacks the guest's storage, and none is known to have it.
    fn missing_storage(self, guest: &'a Guest) -> Option<Obstacle> {
        let candidates = self.candidates();
        if candidates.some_lack_storage(guest)
            && candidates
                .where_storage_is(GuestStorage::Present, guest)
                .next()
                .is_none()
        {
            Some(Obstacle::NoStorage(guest.shared_store_list()))
        } else {
            None
        }
    }

    pub(crate) fn has_nfs_disk(self, id: &str) -> bool {
        let mut disks = self.own_guest(id).into_iter().flat_map(Guest::disks);
        disks.any(|disk| disk.starts_with("nfs:"))
    }

    /// Computes the benefit and cost of a fence.
    pub(crate) fn impact(self, lost: &LostDisks<'_>, incident: Option<&Incident>) -> FenceImpact {
        // Also count the agent's guests, since an empty Nova listing does not prove that the host is empty.
        let active = self.own_guests().filter(|guest| guest.is_active());
        let mut impact = FenceImpact {
            instances: self.residents().count().max(active.count()),
            incoming: self.incoming_migrations().count(),
            ..FenceImpact::default()
        };
        let to_recover = self.count_instances(&mut impact, incident);
        impact.is_idle = impact.wanted == 0 && !self.own_guests().any(Guest::is_active);
        self.count_duplicates(&mut impact);
        self.count_affected_guests(&mut impact, lost, to_recover);
        impact
    }

    /// Counts Nova's instances by what a failover would do with them. Returns the recoverable ones that should run.
    fn count_instances(
        self,
        impact: &mut FenceImpact,
        incident: Option<&Incident>,
    ) -> BTreeMap<&'a String, &'a Server> {
        let mut to_recover = BTreeMap::new();
        for server in self.residents() {
            let should_run = self.should_run(server, incident);
            if should_run {
                impact.wanted += 1;
            }
            match self.exclusion(server) {
                None => {
                    impact.recoverable += 1;
                    impact.is_unchecked |= !self.are_rights_tested(server);
                    if should_run {
                        to_recover.insert(&server.id, server);
                    } else {
                        impact.stopped += 1;
                    }
                }
                Some(Exclusion::Ineligible(Obstacle::Right(_, Access::Unverified(_)))) => {
                    impact.awaiting_services += 1;
                }
                Some(Exclusion::Ineligible(Obstacle::Right(..))) => impact.without_rights += 1,
                Some(_) => {}
            }
        }
        to_recover
    }

    /// Whether the instance should run, by the incident's record of that or else by Nova's state. A stopped instance
    /// does not count while it is unknown whether its owner has stopped it.
    fn should_run(self, server: &Server, incident: Option<&Incident>) -> bool {
        match incident.and_then(|incident| incident.ledger.get(&server.id)) {
            Some(entry) => entry.should_run() && !entry.is_stop_unexplained(server),
            None => self.is_in_use(server),
        }
    }

    /// Counts the guests that may still run here although Nova has evacuated them, and those of them that another host
    /// currently reports as active.
    fn count_duplicates(self, impact: &mut FenceImpact) {
        for guest in self.own_guests().filter(|guest| self.is_duplicated(guest)) {
            impact.duplicates += 1;
            if self.copies(&guest.instance).any(|copy| copy.is_current) {
                impact.second_copies += 1;
            }
        }
    }

    /// Counts the agent's guests by whether they need the lost storage. `to_recover` holds the recoverable instances
    /// that should run.
    fn count_affected_guests(
        self,
        impact: &mut FenceImpact,
        lost: &LostDisks<'_>,
        mut to_recover: BTreeMap<&String, &Server>,
    ) {
        let mut never_stop = Vec::new();
        for guest in self.own_guests() {
            if guest.state == GuestState::IoError {
                impact.io_errors += 1;
                continue;
            }
            if guest.disks().any(|disk| lost.contains(disk)) {
                continue;
            }
            // The guest does not need the lost storage, so an evacuation would not help it.
            if to_recover.remove(&guest.instance).is_some() {
                impact.independent += 1;
            }
            if guest.state == GuestState::Running {
                impact.unaffected += 1;
                if let Some(server) = self.server(&guest.instance)
                    && server.must_never_stop()
                {
                    never_stop.push(server);
                }
            }
        }
        never_stop.retain(|marked| self.may_hold_up_fence(marked, &to_recover));
        impact.never_stop = never_stop.len();
    }

    /// Whether an instance's `ha_never_stop` mark is honoured. The mark holds up the fence, and so the recovery of the
    /// instances in `to_recover`. One tenant must not be able to do that to another.
    fn may_hold_up_fence(self, marked: &Server, to_recover: &BTreeMap<&String, &Server>) -> bool {
        let delays_only_own_project = to_recover
            .values()
            .all(|server| server.project == marked.project);
        delays_only_own_project || self.policy.trusted_projects.contains(&marked.project)
    }

    /// Lists the host's instances, each with the reason why it would not be evacuated, if there is one.
    pub(crate) fn prospects(self) -> Vec<Prospect> {
        let prospect = |server: &Server| Prospect {
            id: server.id.clone(),
            name: server.name.clone(),
            exclusion: self
                .exclusion(server)
                .map(|exclusion| exclusion.to_string()),
        };
        self.residents().map(prospect).collect()
    }
}

/// An instance's position in the evacuation order; lower goes first. The fields are compared from top to bottom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The priority that counts against other projects: the instance's own if its project is trusted, and otherwise 0.
    priority: Reverse<i64>,
    /// 1 for a project's first instance with that priority, 2 for its second, and so on. This interleaves the projects.
    round: usize,
}

/// Returns each instance's position in the evacuation order. Projects are served round-robin, and `ha_priority` orders
/// the instances within a project. The priorities of a trusted project also apply across projects.
pub(crate) fn ranks<'a>(
    servers: impl Iterator<Item = &'a Server>,
    policy: &Policy,
) -> BTreeMap<&'a str, Rank> {
    let mut highest_priority_first: Vec<_> = servers
        .map(|server| (Reverse(server.priority()), &server.id, &server.project))
        .collect();
    highest_priority_first.sort();

    let mut last_rounds = BTreeMap::new();
    let mut ranks = BTreeMap::new();
    for (own_priority, id, project) in highest_priority_first {
        let is_trusted = policy.trusted_projects.contains(project);
        let priority = if is_trusted { own_priority } else { Reverse(0) };
        let last_round = last_rounds.entry((project, priority)).or_insert(0);
        *last_round += 1;
        let round = *last_round;
        ranks.insert(id.as_str(), Rank { priority, round });
    }
    ranks
}

impl Guest {
    fn disks(&self) -> impl Iterator<Item = &String> {
        self.disks.iter().flatten()
    }
}

impl Server {
    /// The instance's priority from its metadata; higher goes first, and the default is 0. InstanceHA's key is used if
    /// `ha_priority` is missing, shifted so that its default also becomes 0.
    pub(crate) fn priority(&self) -> i64 {
        let number = |key| {
            self.metadata_values(key)
                .find_map(|value| value.parse::<i64>().ok())
        };
        if let Some(priority) = number(PRIORITY_KEY) {
            priority
        } else if let Some(priority) = number(INSTANCEHA_PRIORITY_KEY) {
            priority.clamp(1, 1000) - INSTANCEHA_PRIORITY_DEFAULT
        } else {
            0
        }
    }

    /// Whether this instance's priority puts it before `other`. Only a trusted project's priorities count against
    /// other projects.
    pub(crate) fn outranks(&self, other: &Server, policy: &Policy) -> bool {
        let effective_priority = |server: &Server| {
            if self.project == other.project || policy.trusted_projects.contains(&server.project) {
                server.priority()
            } else {
                0
            }
        };
        effective_priority(self) > effective_priority(other)
    }

    /// The task state for a message; empty without one.
    pub(crate) fn task_name(&self) -> String {
        self.task_state
            .clone()
            .map(String::from)
            .unwrap_or_default()
    }

    /// Names the instance in the journal.
    pub(crate) fn label(&self) -> String {
        format!("{} ({})", Name(&self.name), self.id)
    }

    pub fn is_rebuilding(&self) -> bool {
        self.task_state.as_ref().is_some_and(Task::is_rebuild)
    }

    /// Whether a failed request has left its task on the instance. Nova refuses a reboot until that task is cleared.
    pub fn has_stale_task(&self) -> bool {
        self.is_busy_in_error() && self.has_last_request_failed
    }

    /// Whether the instance is in error and has a task. Only its action history shows whether Nova is at work on it.
    pub(crate) fn is_busy_in_error(&self) -> bool {
        self.vm_state == VmState::Error && self.task_state.is_some()
    }

    pub(crate) fn is_deleting(&self) -> bool {
        matches!(self.task_state, Some(Task::Deleting | Task::SoftDeleting))
    }

    /// Whether the instance is marked `ha_never_stop`. Any value except a recognised "false" counts as set.
    fn must_never_stop(&self) -> bool {
        self.metadata_values(NEVER_STOP_KEY)
            .any(|value| parse_boolean(value) != Some(false))
    }
}
