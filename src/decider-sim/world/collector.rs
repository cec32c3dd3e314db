//! Derives the evidence in the database from the simulation's true state, with the delays described in
//! `docs/reference/evidence.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;

use ha_decider_core::{
    Duplicates, Excuse, Gateway, Guest, GuestDevices, GuestList, GuestState, Heartbeat, Host,
    INTERRUPTION_AGE_MAX, Probe, ProbeResult, SHUTDOWN_SLACK, Storage,
};
use ha_model::UtcTime;

use super::ceph::MONITOR;
use super::faults::{CloudFault, Faults, HostFault};
use super::machine::Machine;
use super::{Machines, Seconds, seconds, utc};

/// The detection delay. A host counts as silent after three intervals without a reading, and as down after three polls
/// without a reply.
const DETECTION: Seconds = 3;
/// The ages of its last reading at which a host is late.
const LATE: Range<Seconds> = 2..5;
/// The interval between complete lists of a host's guests.
const POLL_INTERVAL: Seconds = 30;
/// How long a guest's state stays valid.
const GUEST_VALIDITY: Seconds = 3 * POLL_INTERVAL;
const REBOOT_EXCUSE: Seconds = 15 * 60;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Collector {
    pub hosts: BTreeMap<String, Record>,
    /// How far the database's clock is ahead of the simulation's.
    pub clock_offset: Seconds,
}

/// The database's record of one host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Record {
    pub evidence: Host,
    received_at: Seconds,
    /// The start of the host's current silence. This is the time of its last reading, or the last second in which no
    /// collector was receiving if that is later.
    quiet_since: Seconds,
    boots: u32,
    /// The announced reboot or power-off, which applies until a reading shows that the host is back.
    announced: Option<(Excuse, Seconds)>,
    /// The number of consecutive polls that the host missed while other addresses replied. There is one count per entry
    /// of `evidence.probes`.
    missed: Vec<Seconds>,
    guests: BTreeMap<String, (GuestState, UtcTime)>,
    are_guests_current: bool,
    listed_at: Seconds,
    /// The time of the last complete list, by the database's clock.
    polled_at: UtcTime,
    crashed: BTreeSet<String>,
    /// The guests that were active at the end of the previous boot, and have not been seen active since.
    interrupted: BTreeSet<String>,
    /// When they were found stopped, unless the host has run a guest since.
    idle_since: Option<Seconds>,
    /// When each guest's state last changed.
    stopped_at: BTreeMap<String, Seconds>,
    /// When each guest was last listed as active before its latest stop.
    ran_until: BTreeMap<String, UtcTime>,
}

/// The collector's inputs for one simulated second.
struct Moment {
    now: Seconds,
    clock: UtcTime,
    is_collecting: bool,
    /// The number of hosts whose readings arrive.
    senders: usize,
    /// How many hosts answer pings on each network.
    responders: [usize; 2],
    is_storage_up: bool,
}

impl Collector {
    pub fn tick(&mut self, machines: &Machines, faults: &Faults<CloudFault>, now: Seconds) {
        let count = |is: &dyn Fn(&Machine) -> bool| machines.values().filter(|it| is(it)).count();
        let moment = Moment {
            now,
            clock: utc(now + self.clock_offset),
            is_collecting: !faults.has_any(&[CloudFault::CollectorDown, CloudFault::DatabaseDown]),
            senders: count(&Machine::sends_readings),
            responders: [0, 1].map(|network| count(&|it| it.networks(now)[network])),
            is_storage_up: !faults.has(CloudFault::StorageDown),
        };
        let observers = Vec::from_iter(machines.iter().filter(|(_, it)| it.is_observer));
        if self.hosts.is_empty() {
            let record = |name, machine| Record::new(name, machine, &observers, &moment);
            let records = machines
                .iter()
                .map(|(name, it)| (name.clone(), record(name, it)));
            self.hosts = records.collect();
        }
        for ((name, machine), record) in machines.iter().zip(self.hosts.values_mut()) {
            let hypervisor = machine
                .libvirt_host
                .as_ref()
                .map_or(machine, |it| &machines[it]);
            record.listen(machine, hypervisor, &moment);
            let others = observers.iter().filter(|(observer, _)| *observer != name);
            for (index, (_, observer)) in others.enumerate().take(record.missed.len()) {
                record.probe(index, observer, machine, &moment);
            }
            record.note_lateness(&moment);
        }
    }

    /// The reports of one host's agent, and all other reports of the given instances.
    pub fn guests(&self, host: &str, instances: &[&str]) -> Vec<Guest> {
        let mut found = Vec::new();
        for (name, record) in &self.hosts {
            for (instance, (state, since)) in &record.guests {
                if name == host || instances.contains(&instance.as_str()) {
                    found.push(Guest {
                        instance: instance.clone(),
                        host: name.clone(),
                        state: *state,
                        is_current: record.are_guests_current,
                        since: *since,
                        disks: None,
                        rbd_monitors: Vec::new(),
                        rbd_fsids: Vec::new(),
                        starts_on_boot: false,
                        nova_storage: None,
                        devices: GuestDevices::default(),
                        has_crashed: record.crashed.contains(instance),
                        ran_until: record.ran_until.get(instance).copied(),
                    });
                }
            }
        }
        found
    }

    pub fn duplicates(&self) -> Duplicates {
        let mut running = Vec::new();
        for (host, record) in self.hosts.iter().filter(|(_, it)| it.are_guests_current) {
            let guests = record.guests.iter();
            let guests = guests.filter(|(_, (state, _))| *state == GuestState::Running);
            running.extend(guests.map(|(id, _)| (id, host)));
        }
        running.sort_unstable();
        let repeated = running
            .chunk_by(|a, b| a.0 == b.0)
            .filter(|same| same.len() > 1);
        let hosts = |same: &[(&String, &String)]| same.iter().map(|it| it.1.clone()).collect();
        repeated
            .map(|same| (same[0].0.clone(), hosts(same)))
            .collect()
    }

    pub fn guest_list(&self, host: &str) -> GuestList {
        let (record, guests) = (&self.hosts[host], self.guests(host, &[]));
        GuestList {
            is_complete: record.are_guests_current,
            interrupted: record.interrupted.clone(),
            guests,
        }
    }

    /// When each agent last listed all its guests, if that list is current or its host is silent.
    pub fn polled_at(&self) -> BTreeMap<String, UtcTime> {
        let is_known = |it: &Record| {
            it.are_guests_current || matches!(it.evidence.heartbeat, Heartbeat::Silent { .. })
        };
        let known = self.hosts.iter().filter(|(_, it)| is_known(it));
        known
            .map(|(name, it)| (name.clone(), it.polled_at))
            .collect()
    }
}

impl Record {
    fn new(
        name: &String,
        machine: &Machine,
        observers: &[(&String, &Machine)],
        moment: &Moment,
    ) -> Self {
        let others = observers
            .iter()
            .filter(|(observer, _)| machine.is_compute && *observer != name);
        let probes = Vec::from_iter(others.map(|(observer, _)| Probe {
            observer: (*observer).clone(),
            result: ProbeResult::Unknown,
            answers_on_storage: false,
        }));
        let gateway = machine.is_compute.then(|| Gateway {
            address: "192.0.2.1".to_owned(),
            ..Gateway::default()
        });
        Record {
            received_at: moment.now,
            quiet_since: moment.now,
            boots: 0,
            announced: None,
            missed: vec![0; probes.len()],
            guests: BTreeMap::new(),
            are_guests_current: false,
            listed_at: moment.now,
            polled_at: moment.clock,
            crashed: BTreeSet::new(),
            interrupted: BTreeSet::new(),
            idle_since: None,
            stopped_at: BTreeMap::new(),
            ran_until: BTreeMap::new(),
            evidence: Host {
                read_at: utc(0),
                cluster: machine.cluster.clone(),
                is_compute: machine.is_compute,
                domains: machine.domains.clone(),
                roles: machine.roles.clone(),
                heartbeat: Heartbeat::Alive,
                excuse: None,
                is_agent_stopped: false,
                boot_id: None,
                system_uuid: None,
                addresses: Vec::new(),
                ceph_monitors: Vec::new(),
                ceph_sources: Vec::new(),
                storage: Storage::Unknown,
                lost_storage: Vec::new(),
                gateways: Vec::from_iter(gateway),
                probes,
                hosting: machine.reported_hosting(),
                libvirt_host: None,
                instances_path: machine.instances_path.clone(),
                nfs_mounts: Vec::new(),
                late_since: None,
            },
        }
    }

    /// `hypervisor` is the machine whose guests the agent reports.
    fn listen(&mut self, machine: &Machine, hypervisor: &Machine, moment: &Moment) {
        let now = moment.now;
        let unusable = |reason: &str| Heartbeat::Unusable {
            reason: reason.to_owned(),
        };
        if moment.is_collecting && machine.sends_readings() {
            self.receive(machine, hypervisor, moment);
        } else if !moment.is_collecting || moment.senders == 0 {
            self.quiet_since = now;
        }
        if now - self.received_at >= DETECTION {
            self.forget_readings();
            let since = moment.clock.before((now - self.quiet_since) as f64);
            if now - self.quiet_since < DETECTION {
                self.evidence.heartbeat = unusable("collector_deaf");
            } else if !matches!(self.evidence.heartbeat, Heartbeat::Silent { .. }) {
                self.evidence.heartbeat = Heartbeat::Silent { since };
            }
        }
        if machine.faults.has(HostFault::IdentityConflict) {
            self.evidence.heartbeat = unusable("identity_conflict");
        } else if machine.faults.has(HostFault::ClockOff) {
            self.evidence.heartbeat = unusable("clock_off");
        }
        self.evidence.is_agent_stopped = machine.faults.has(HostFault::AgentStopped);
        self.announced = machine.announced.or(self.announced);
        self.evidence.excuse = match self.announced {
            _ if machine.faults.has(HostFault::Maintenance) => Some(Excuse::Maintenance),
            Some((Excuse::Reboot, at)) if now - at > REBOOT_EXCUSE => None,
            announced => announced.map(|(excuse, _)| excuse),
        };
    }

    fn note_lateness(&mut self, moment: &Moment) {
        let age = moment.now - self.received_at;
        self.evidence.late_since = (moment.is_collecting && LATE.contains(&age)).then(|| {
            let probes = self.evidence.probes.iter().zip(&self.missed);
            let replies = probes.filter(|(it, _)| it.result == ProbeResult::Answers);
            let age = replies.fold(age, |age, (_, missed)| age.min(*missed));
            moment.clock.before(age as f64)
        });
    }

    fn forget_readings(&mut self) {
        self.are_guests_current = false;
        self.evidence.storage = Storage::Unknown;
        self.evidence.lost_storage.clear();
        for gateway in &mut self.evidence.gateways {
            (gateway.up_since, gateway.is_lost) = (None, false);
        }
    }

    fn receive(&mut self, machine: &Machine, hypervisor: &Machine, moment: &Moment) {
        if self.boots != machine.boots {
            let earliest = self.received_at - seconds(SHUTDOWN_SLACK);
            let was_active = |id: &&String| {
                self.guests[*id].0 != GuestState::Stopped
                    || self.stopped_at.get(*id) >= Some(&earliest)
            };
            let interrupted = BTreeSet::from_iter(self.guests.keys().filter(was_active).cloned());
            let is_recent = self
                .idle_since
                .is_some_and(|at| moment.now - at < seconds(INTERRUPTION_AGE_MAX));
            if !is_recent {
                (self.interrupted, self.idle_since) = (interrupted, Some(moment.now));
            }
        }
        (self.received_at, self.quiet_since) = (moment.now, moment.now);
        (self.evidence.heartbeat, self.announced) = (Heartbeat::Alive, None);
        if self.boots != machine.boots {
            self.boots = machine.boots;
            self.evidence.system_uuid = Some(machine.system_uuid());
            self.evidence.boot_id = Some(format!("boot-{}", machine.boots));
        }
        let knows_source = machine.faults.has(HostFault::ReportsCephSource);
        if knows_source {
            self.evidence.ceph_monitors = vec![MONITOR.parse::<SocketAddr>().unwrap().ip()];
            self.evidence.ceph_sources = machine.ips().take(1).collect();
        }
        let reported = || {
            machine
                .addresses
                .iter()
                .filter(|it| knows_source || !it.ends_with("/32"))
        };
        if !self.evidence.addresses.iter().eq(reported()) {
            self.evidence.addresses = reported().cloned().collect();
        }
        if !machine.is_compute {
            return;
        }
        self.measure_storage(machine, moment);
        let is_current = !machine.faults.has(HostFault::LibvirtHung);
        // A state's `since` restarts after a gap that has outlasted its validity.
        let has_expired = moment.now - self.listed_at > GUEST_VALIDITY && !self.are_guests_current;
        let was_current = std::mem::replace(&mut self.are_guests_current, is_current);
        self.evidence.libvirt_host.clone_from(&machine.libvirt_host);
        self.evidence.hosting = machine.reported_hosting();
        self.evidence
            .instances_path
            .clone_from(&machine.instances_path);
        let is_polling = !was_current || moment.now.rem_euclid(POLL_INTERVAL) == 0;
        if is_current && (is_polling || !machine.faults.has(HostFault::LosesEvents)) {
            self.list_guests(hypervisor, moment, has_expired);
        }
    }

    fn list_guests(&mut self, machine: &Machine, moment: &Moment, has_expired: bool) {
        self.polled_at = moment
            .clock
            .before(moment.now.rem_euclid(POLL_INTERVAL) as f64);
        let gap = moment.now - std::mem::replace(&mut self.listed_at, moment.now);
        self.idle_since
            .take_if(|_| machine.guests.values().any(|it| *it != GuestState::Stopped));
        self.interrupted
            .retain(|id| machine.guests.get(id) == Some(&GuestState::Stopped));
        if !self.crashed.iter().eq(machine.crashed.keys()) {
            self.crashed = machine.crashed.keys().cloned().collect();
        }
        let reported = self.guests.iter().map(|(id, (state, _))| (id, state));
        if !has_expired && reported.eq(&machine.guests) {
            return;
        }
        let old = std::mem::take(&mut self.guests);
        for (id, state) in &machine.guests {
            let unchanged = old.get(id).filter(|(old, _)| old == state);
            if unchanged.is_none() && old.contains_key(id) {
                self.stopped_at.insert(id.clone(), moment.now);
                if *state == GuestState::Stopped {
                    self.ran_until
                        .insert(id.clone(), moment.clock.before(gap as f64));
                }
            }
            let report = unchanged.filter(|_| !has_expired).copied();
            self.guests
                .insert(id.clone(), report.unwrap_or((*state, moment.clock)));
        }
    }

    fn measure_storage(&mut self, machine: &Machine, moment: &Moment) {
        let is_doubtful = machine.faults.has(HostFault::GatewayFiltersPings);
        let is_cut = !moment.is_storage_up || machine.faults.has(HostFault::StorageCut);
        let is_lost = is_doubtful || is_cut || machine.storage_probes.loses_pings();
        let lost = |since, rounds| Storage::Lost {
            since,
            rounds,
            is_doubtful,
        };
        let storage = match (self.evidence.storage, is_lost) {
            _ if machine.faults.has(HostFault::StorageUnmeasured) => Storage::Unknown,
            (Storage::Lost { since, rounds, .. }, true) => lost(since, rounds + 1),
            (_, true) => lost(moment.clock, 1),
            (reachable @ Storage::Reachable { .. }, false) => reachable,
            (_, false) => Storage::Reachable {
                since: moment.clock,
            },
        };
        let before = std::mem::replace(&mut self.evidence.storage, storage);
        self.evidence.gateways[0].up_since = match storage {
            Storage::Reachable { since } => Some(since),
            _ => None,
        };
        self.evidence.gateways[0].is_lost = matches!(storage, Storage::Lost { .. });
        machine
            .storage_probes
            .measure(&mut self.evidence, before, is_cut, moment.clock);
    }

    fn probe(&mut self, index: usize, observer: &Machine, target: &Machine, moment: &Moment) {
        let (from, to) = (observer.networks(moment.now), target.networks(moment.now));
        let networks = if observer.is_on_storage_network {
            0..2
        } else {
            0..1
        };
        let is_blocked = target.faults.has(HostFault::ProbesBlocked);
        let answers = !is_blocked && networks.clone().any(|at| from[at] && to[at]);
        // A missed ping counts only if another address replies on each network. The storage gateway counts as such an
        // address.
        let has_witness = |at: usize| moment.responders[at] > 1 || moment.is_storage_up;
        let is_witnessed = networks.into_iter().all(|at| from[at] && has_witness(at));
        let is_reported = moment.is_collecting && observer.sends_readings();
        let is_lost = matches!(self.evidence.storage, Storage::Lost { .. });
        self.evidence.probes[index].answers_on_storage =
            is_lost && is_reported && !is_blocked && from[1] && to[1];
        let (missed, result) = (
            &mut self.missed[index],
            &mut self.evidence.probes[index].result,
        );
        *missed = if answers || !is_witnessed {
            0
        } else {
            DETECTION.min(*missed + 1)
        };
        *result = match *result {
            _ if !is_reported || target.faults.has(HostFault::IgnoresPings) => ProbeResult::Unknown,
            _ if answers => ProbeResult::Answers,
            _ if !is_witnessed => ProbeResult::Unknown,
            down @ ProbeResult::Down { .. } => down,
            _ if *missed == DETECTION => ProbeResult::Down {
                since: moment.clock,
                on_storage: observer.is_on_storage_network,
            },
            earlier => earlier,
        };
    }
}
