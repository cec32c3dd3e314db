//! Finds what would keep an instance of a fenced host from being evacuated.
//!
//! A [`Tenancy`] searches its lists for every instance, so each instance gets one that holds only its own records.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::slice;

use super::input::{Input, Workload};
use super::reasons::{Finding, Reason};
use crate::decider::eligibility::{Exclusion, Obstacle, Tenancy};
use crate::decider::instances::blocker;
use crate::decider::storage_loss::LostDisks;
use crate::decider::{Guest, Migration, Policy, Server, Stakes};

/// An instance and the findings about it.
pub(super) struct Resident<'a> {
    pub(super) workload: &'a Workload,
    pub(super) findings: Vec<Finding>,
}

/// The agents' reports and Nova's migrations, indexed.
pub(super) struct Reports<'a> {
    policy: &'a Policy,
    /// The same without `evacuate_local_disks`.
    cautious: Policy,
    /// The report assumes that a storage failure takes all shared disks.
    lost: LostDisks<'a>,
    by_instance: HashMap<&'a str, Vec<&'a Guest>>,
    by_host: HashMap<&'a str, Vec<&'a Guest>>,
    migrations: HashMap<&'a str, Vec<&'a Migration>>,
}

impl<'a> Reports<'a> {
    pub(super) fn new(input: &'a Input) -> Self {
        Reports {
            policy: &input.policy,
            cautious: Policy {
                evacuate_local_disks: false,
                ..input.policy.clone()
            },
            lost: LostDisks::shared(),
            by_instance: index(&input.guests, |guest| &guest.instance),
            by_host: index(&input.guests, |guest| &guest.host),
            migrations: index(&input.cloud.migrations, |row| &row.instance),
        }
    }

    /// Reviews the instances of one host, and adds up what fencing it would gain and cost.
    pub(super) fn review<'w>(
        &self,
        host: &str,
        workloads: &[&'w Workload],
    ) -> (Vec<Resident<'w>>, Stakes) {
        let own = self.by_host.get(host).into_iter().flatten();
        let mut strays: HashMap<&str, &Guest> = own.map(|it| (&*it.instance, *it)).collect();
        let (mut residents, mut stakes) = (Vec::new(), Stakes::default());
        for workload in workloads {
            let server = &workload.server;
            let guests = self.by_instance.get(&*server.id).into_iter().flatten();
            let tenancy = Tenancy {
                host,
                nova_host: server.host.as_deref().unwrap_or_default(),
                servers: slice::from_ref(server),
                migrations: &self.migrations_of(server),
                guests: &Vec::from_iter(guests.copied().cloned()),
            };
            add(&mut stakes, tenancy.stakes(self.policy, &self.lost));
            strays.remove(&*server.id);
            let findings = self.findings(workload, tenancy);
            residents.push(Resident { workload, findings });
        }
        for guest in strays.into_values() {
            let tenancy = Tenancy {
                host,
                nova_host: "",
                servers: &[],
                migrations: &[],
                guests: slice::from_ref(guest),
            };
            add(&mut stakes, tenancy.stakes(self.policy, &self.lost));
        }
        (residents, stakes)
    }

    /// A failover lists only the migrations from or to the instance's host.
    fn migrations_of(&self, server: &Server) -> Vec<Migration> {
        let is_host = |name: &Option<String>| {
            let names = name.as_ref().zip(server.host.as_ref());
            names.is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
        };
        let rows = self.migrations.get(&*server.id).into_iter().flatten();
        let rows = rows.filter(|row| is_host(&row.source) || is_host(&row.destination));
        rows.copied().cloned().collect()
    }

    fn findings(&self, workload: &Workload, tenancy: Tenancy<'_>) -> Vec<Finding> {
        let server = &workload.server;
        let excluded = match tenancy.exclusion(server, self.policy) {
            Some(Exclusion::OptedOut) => return vec![opted_out(self.policy)],
            Some(Exclusion::Ineligible(obstacle)) => Some(ineligible(&obstacle)),
            None => self.rebuilt_disk(server, tenancy),
        };
        let blocked = blocker(server, tenancy).or_else(|| failed_evacuation(server, tenancy));
        let blocked = blocked.map(|why| Reason::InstanceBlocked.because(why));
        let findings = [
            excluded,
            blocked,
            refusal(workload),
            autostart(server, tenancy),
        ];
        findings.into_iter().flatten().collect()
    }

    fn rebuilt_disk(&self, server: &Server, tenancy: Tenancy<'_>) -> Option<Finding> {
        let Exclusion::Ineligible(obstacle) = tenancy.exclusion(server, &self.cautious)? else {
            return None;
        };
        let message = format!("{obstacle}; a local disk would be rebuilt from the image");
        Some(Reason::DiskRebuilt.because(message))
    }
}

fn opted_out(policy: &Policy) -> Finding {
    Reason::OptedOut.because(match policy.opt_in {
        true => "opt_in is set, and its metadata does not include it",
        false => "its metadata excludes it",
    })
}

fn ineligible(obstacle: &Obstacle) -> Finding {
    let reason = match obstacle {
        Obstacle::State(_) => Reason::InstanceState,
        Obstacle::Disk(disk) if disk.starts_with("local:") => Reason::LocalDisk,
        Obstacle::Disk(_) | Obstacle::UnreportedDisks => Reason::UnknownDisk,
    };
    reason.because(obstacle.to_string())
}

fn autostart(server: &Server, tenancy: Tenancy<'_>) -> Option<Finding> {
    let message =
        "libvirt starts it when its host boots, so it would run twice after an evacuation";
    let guest = tenancy.own_guest(&server.id)?;
    (guest.starts_on_boot).then(|| Reason::StartsOnBoot.because(message))
}

/// A failover adopts such a migration, and never retries it.
fn failed_evacuation(server: &Server, tenancy: Tenancy<'_>) -> Option<String> {
    let unresolved = tenancy.unresolved_evacuation(server)?;
    let row = tenancy.evacuations().find(|row| row.id == unresolved.id)?;
    Some(format!("its evacuation, migration {}, has failed", row.id))
}

/// What a failover would learn only from Nova's answer to its request.
fn refusal(workload: &Workload) -> Option<Finding> {
    if workload.has_vtpm == Some(true) {
        Some(Reason::Vtpm.because("Nova does not evacuate an instance with a vTPM"))
    } else if !workload.has_launched && workload.server.vm_state != "building" {
        let message = "Nova does not evacuate an instance that has never started";
        Some(Reason::InstanceState.because(message))
    } else {
        None
    }
}

fn add(total: &mut Stakes, part: Stakes) {
    let Stakes {
        instances,
        recoverable,
        unaffected,
        never_stop,
        independent,
        io_errors,
    } = part;
    total.instances += instances;
    total.recoverable += recoverable;
    total.unaffected += unaffected;
    total.never_stop += never_stop;
    total.independent += independent;
    total.io_errors += io_errors;
}

fn index<T>(items: &[T], key: fn(&T) -> &String) -> HashMap<&str, Vec<&T>> {
    let mut index: HashMap<&str, Vec<&T>> = HashMap::new();
    for item in items {
        index.entry(key(item)).or_default().push(item);
    }
    index
}
