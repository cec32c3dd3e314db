//! Finds the conditions that would prevent the evacuation of an instance from a fenced host.
//!
//! It applies the rules of a real failover, which are methods of [`HostInstances`]. That type normally holds all
//! instances of a host. Here each instance gets one of its own, with only that instance's records.

use std::collections::{BTreeMap, HashMap};
use std::slice;

use super::failures::FenceWithoutBmc;
use super::input::Input;
use super::mounts::{self, InstancesPaths, UnguardedMounts};
use super::reasons::{Finding, Protection, Reason, worst};
use super::storage::{self, ProbeUsers};
use crate::guests::guard::blocker;
use crate::memory::storage_loss::LostDisks;
use crate::memory::targets::{GuestStorage, Target, Targets};
use crate::survey::disks;
use crate::survey::disks::unfenced_instance;
use crate::survey::host_instances::{Exclusion, Fences, HostInstances};
use crate::survey::obstacle::Obstacle;
use crate::{Access, FenceImpact, Guest, Migration, Mode, Server, VmState};

/// An instance and the findings about it.
pub(super) struct CheckedInstance<'a> {
    pub(super) server: &'a Server,
    pub(super) findings: Vec<Finding>,
}

impl CheckedInstance<'_> {
    /// Whether none of the findings so far rules out an evacuation.
    pub(super) fn is_evacuable(&self) -> bool {
        worst(&self.findings) != Protection::Unprotected
    }
}

/// Checks instances against the agents' reports and Nova's migrations, which it has indexed.
pub(super) struct InstanceChecker<'a> {
    input: &'a Input,
    targets: &'a Targets,
    /// The report assumes that a storage failure affects all shared disks.
    lost_disks: LostDisks<'a>,
    guests_by_instance: HashMap<&'a str, Vec<&'a Guest>>,
    guests_by_host: HashMap<&'a str, Vec<&'a Guest>>,
    migrations: HashMap<&'a str, Vec<&'a Migration>>,
    instances_paths: InstancesPaths<'a>,
    unguarded_mounts: UnguardedMounts<'a>,
    probe_users: ProbeUsers<'a>,
}

impl<'a> InstanceChecker<'a> {
    pub(super) fn new(input: &'a Input, targets: &'a Targets) -> Self {
        InstanceChecker {
            input,
            targets,
            lost_disks: LostDisks::shared(),
            guests_by_instance: index_by(&input.guests, |guest| &guest.instance),
            guests_by_host: index_by(&input.guests, |guest| &guest.host),
            migrations: index_by(&input.cloud.migrations, |row| &row.instance),
            instances_paths: InstancesPaths::new(&input.facts.hosts),
            probe_users: ProbeUsers::new(&input.facts.hosts),
            unguarded_mounts: UnguardedMounts::new(&input.facts.hosts),
        }
    }

    /// Returns the findings for each instance of one host, and the total benefit and cost of fencing the host.
    pub(super) fn check_instances<'w>(
        &self,
        host: &str,
        servers: &[&'w Server],
    ) -> (Vec<CheckedInstance<'w>>, FenceImpact) {
        let mut instances = Vec::new();
        let mut impact = FenceImpact::default();
        // The fields that are the same for all instances. The loops below add the records of one instance at a time.
        let empty_host = HostInstances {
            host,
            nova_host: "",
            policy: &self.input.policy,
            servers: &[],
            migrations: &[],
            guests: &[],
            polled_at: &BTreeMap::new(),
            preflight: Some(&self.input.preflight),
            targets: self.targets,
            hosting: self.input.facts.hosts.get(host).map(|agent| &agent.hosting),
            fences: Fences::of(&self.input.state.stored),
            incident: None,
        };
        for server in servers {
            let reports = self
                .guests_by_instance
                .get(&*server.id)
                .into_iter()
                .flatten();
            let guests: Vec<Guest> = reports.copied().cloned().collect();
            let host_instances = HostInstances {
                nova_host: server.host.as_deref().unwrap_or_default(),
                servers: slice::from_ref(server),
                migrations: &self.migrations_of(server),
                guests: &guests,
                ..empty_host
            };
            add_impact(&mut impact, host_instances.impact(&self.lost_disks, None));
            let findings = self.findings(server, host_instances);
            instances.push(CheckedInstance { server, findings });
        }
        // These get no findings, but a fence would stop them too.
        for guest in self.guests_without_instance(host, servers) {
            let host_instances = HostInstances {
                guests: slice::from_ref(guest),
                ..empty_host
            };
            add_impact(&mut impact, host_instances.impact(&self.lost_disks, None));
        }
        (instances, impact)
    }

    pub(super) fn guests_on(&self, host: &str) -> &[&'a Guest] {
        self.guests_by_host.get(host).map_or(&[], Vec::as_slice)
    }

    /// Returns the guests that the host's agent reports, although Nova does not have their instances on this host.
    fn guests_without_instance(&self, host: &str, servers: &[&Server]) -> Vec<&'a Guest> {
        let mut guests: HashMap<&str, &'a Guest> = HashMap::new();
        for guest in self.guests_on(host) {
            guests.insert(guest.instance.as_str(), *guest);
        }
        for server in servers {
            guests.remove(server.id.as_str());
        }
        guests.into_values().collect()
    }

    /// Returns the migrations from or to the instance's host, which are the only ones that a failover lists.
    fn migrations_of(&self, server: &Server) -> Vec<Migration> {
        let Some(host) = &server.host else {
            return Vec::new();
        };
        let is_host = |name: &Option<String>| {
            name.as_ref()
                .is_some_and(|name| name.eq_ignore_ascii_case(host))
        };
        let rows = self.migrations.get(&*server.id).into_iter().flatten();
        let rows = rows.filter(|row| is_host(&row.source) || is_host(&row.destination));
        rows.copied().cloned().collect()
    }

    fn findings(&self, server: &Server, host_instances: HostInstances<'_>) -> Vec<Finding> {
        let mut findings = match host_instances.exclusion(server) {
            Some(Exclusion::OptedOut(why)) => {
                return vec![Reason::OptedOut.because(why.to_string())];
            }
            Some(Exclusion::Ineligible(obstacle)) => vec![obstacle_finding(&obstacle)],
            None => self.risks(server, host_instances),
        };
        let Input { state, facts, .. } = self.input;
        if let Some(why) = blocker(server, host_instances, None) {
            findings.push(Reason::InstanceBlocked.because(why));
        }
        if state
            .stored
            .fleet
            .was_evacuated_too_often(&server.id, None, facts.decider.read_at)
        {
            findings.push(Reason::Flapping.because("it was evacuated twice within an hour"));
        }
        findings.extend(never_started_finding(server));
        findings.extend(autostart_finding(server, host_instances));
        findings
    }

    /// Returns a finding if the instance could not be evacuated after a fence by Ceph's blocklist, for example because
    /// it has a disk on other storage. This matters only if the blocklist is the one way to fence the host once its BMC
    /// has lost power.
    fn outside_ceph_finding(
        &self,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Finding> {
        let Input { facts, state, .. } = self.input;
        let host = facts.hosts.get(host_instances.host)?;
        let devices = facts.devices.get(host_instances.host)?;
        let record = state.stored.hosts.get(host_instances.host)?;
        let FenceWithoutBmc::Ceph(cluster) = FenceWithoutBmc::find(host, devices, record) else {
            return None;
        };
        let guest = host_instances.own_guest(&server.id);
        let has_power_device = devices.sole_storage().is_none();
        match unfenced_instance(Some(server), guest, cluster) {
            // The blocklist cuts the guest off from all its disks.
            None => None,
            Some(why) if has_power_device => Some(Reason::DiskOutsideCeph.because(format!(
                "if its host's BMC loses power too, it waits for a person: {why}"
            ))),
            Some(why) => Some(
                Reason::NeedsPowerLevel
                    .because(format!("its host has only a Ceph level, and {why}")),
            ),
        }
    }

    /// Returns the risks of evacuating an eligible instance.
    fn risks(&self, server: &Server, host_instances: HostInstances<'_>) -> Vec<Finding> {
        let preflight = &self.input.preflight;
        let guest = host_instances.own_guest(&server.id);
        let mut findings = Vec::new();
        // A local or unknown disk normally makes the instance ineligible. With `evacuate_local_disks`, it is a risk.
        if let Some(obstacle) = disks::obstacle(server, guest) {
            let message = format!("{obstacle}; a local disk would be rebuilt from the image");
            findings.push(Reason::DiskRebuilt.because(message));
        }
        for right in host_instances.rights(server) {
            if let Some(access) = preflight.rights.get(&right)
                && let Some(problem) = access.problem(right)
            {
                findings.push(Reason::RightUnverified.because(problem));
                break;
            }
        }
        if let Err(why) = &preflight.groups {
            let message = format!("server groups could not be listed: {why}");
            findings.push(Reason::GroupsUnverified.because(message));
        }
        findings.extend(storage::volume_finding(server, &self.input.cloud));
        findings.extend(guest.and_then(uefi_variables_finding));
        findings.extend(leftover_domain_finding(server, host_instances));
        findings.extend(self.outside_ceph_finding(server, host_instances));
        if let Some(guest) = guest {
            findings.extend(target_storage_finding(server, guest, host_instances));
            if let Some(host) = self.input.facts.hosts.get(host_instances.host) {
                findings.extend(self.probe_users.finding(host, guest));
                findings.extend(mounts::lasting_locks(host, guest));
                findings.extend(self.instances_paths.mismatch(host, guest));
                if self.input.policy.mode_of(&host.cluster) != Mode::Observe {
                    findings.extend(self.unguarded_mounts.finding(guest));
                }
            }
        }
        findings
    }
}

/// Returns a finding unless every target is known to have the guest's storage.
fn target_storage_finding(
    server: &Server,
    guest: &Guest,
    host_instances: HostInstances<'_>,
) -> Option<Finding> {
    // An instance that boots from an image has a disk on Nova's own storage, which the target needs too.
    if guest.nova_storage.is_none() && server.image.is_some() {
        let message = "its agent is too old to report which storage another host would need";
        return Some(Reason::TargetsUnverified.because(message));
    }
    let first_target_with = |storage| {
        host_instances
            .candidates()
            .where_storage_is(storage, guest)
            .next()
    };
    if let Some(target) = first_target_with(GuestStorage::Missing) {
        let stores = guest.shared_store_list();
        let message = format!("{} does not have its storage, {stores}", target.host);
        return Some(Reason::TargetsDiffer.because(message));
    }
    if let Some(target) = first_target_with(GuestStorage::Unknown) {
        let host = &target.host;
        let stores = guest.shared_store_list();
        let message = format!(
            "{host} has not reported whether it has its storage, {stores}, without which a disk is replaced"
        );
        return Some(Reason::TargetsUnverified.because(message));
    }
    None
}

/// Returns a finding if a target still has a stopped libvirt domain of the instance, as is left after the guest has run
/// twice. Nova never removes such a domain, and fails to rebuild the instance on that host.
fn leftover_domain_finding(server: &Server, host_instances: HostInstances<'_>) -> Option<Finding> {
    let hosts_with_domain: Vec<&String> = host_instances
        .guests_of(&server.id)
        .filter(|guest| guest.host != host_instances.host && guest.is_current && !guest.is_active())
        .map(|guest| &guest.host)
        .collect();
    // Nearly every instance ends here, without a search of all targets.
    if hosts_with_domain.is_empty() {
        return None;
    }
    let has_domain = |target: &Target| hosts_with_domain.contains(&&target.agent);
    let targets = || host_instances.candidates().all();
    let first_with_domain = targets().find(|target| has_domain(target))?;
    let host = &first_with_domain.host;
    Some(if targets().all(has_domain) {
        Reason::InstanceBlocked.because(format!(
            "every target has a leftover domain of it; run `virsh undefine {}` on {host}",
            server.id
        ))
    } else {
        Reason::LeftoverDomain.because(format!(
            "{host} has a leftover domain of it, so an evacuation to that host would fail"
        ))
    })
}

fn obstacle_finding(obstacle: &Obstacle) -> Finding {
    let reason = match obstacle {
        Obstacle::State(_) => Reason::InstanceState,
        Obstacle::Disk(disk) if disk.starts_with("local:") => Reason::LocalDisk,
        Obstacle::Disk(_) | Obstacle::UnreportedDisks => Reason::UnknownDisk,
        Obstacle::NoStorage(_) => Reason::NoStorageTarget,
        Obstacle::Vtpm => Reason::Vtpm,
        Obstacle::Share => Reason::ManilaShare,
        Obstacle::Affinity(_) => Reason::Affinity,
        Obstacle::Right(_, Access::Denied(_)) => Reason::MissingRight,
        Obstacle::Right(..) | Obstacle::UnreadMarks => Reason::RightUnverified,
    };
    reason.because(obstacle.to_string())
}

fn uefi_variables_finding(guest: &Guest) -> Option<Finding> {
    let message = "an evacuation resets its UEFI variables, such as boot entries and enrolled keys";
    guest
        .devices
        .has_nvram
        .then(|| Reason::UefiVariables.because(message))
}

fn autostart_finding(server: &Server, host_instances: HostInstances<'_>) -> Option<Finding> {
    let message =
        "libvirt starts it when its host boots, so it would run twice after an evacuation";
    let guest = host_instances.own_guest(&server.id)?;
    guest
        .starts_on_boot
        .then(|| Reason::StartsOnBoot.because(message))
}

/// Reports an instance that has never started. A real failover would learn this only when Nova refuses the evacuation.
fn never_started_finding(server: &Server) -> Option<Finding> {
    let message = "Nova does not evacuate an instance that has never started";
    let never_launched = server.is_unlaunched && server.vm_state != VmState::Building;
    never_launched.then(|| Reason::InstanceState.because(message))
}

fn add_impact(total: &mut FenceImpact, part: FenceImpact) {
    // The failure is only simulated, so duplicates and incoming migrations do not count.
    total.instances += part.instances;
    total.recoverable += part.recoverable;
    total.unaffected += part.unaffected;
    total.never_stop += part.never_stop;
    total.independent += part.independent;
    total.io_errors += part.io_errors;
    total.without_rights += part.without_rights;
    total.stopped += part.stopped;
    total.is_unchecked |= part.is_unchecked;
}

fn index_by<T>(items: &[T], key: fn(&T) -> &String) -> HashMap<&str, Vec<&T>> {
    let mut index: HashMap<&str, Vec<&T>> = HashMap::new();
    for item in items {
        index.entry(key(item)).or_default().push(item);
    }
    index
}
