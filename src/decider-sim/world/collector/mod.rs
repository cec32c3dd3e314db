//! Derives the evidence in the database from the simulation's true state, with the delays described in
//! `docs/reference/evidence.md`.
//!
//! The decider never sees the true state. In a real cloud, each host's agent sends *readings* to the collector, which
//! stores them, and observers ping the other hosts and report the results (*probes*). This module imitates what the
//! decider would then read, including what is stale or missing.

mod guests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use std::time::Duration;

use super::nova::REPORT_INTERVAL;
use ha_decider_core::{
    Announcement, Duplicates, Excuse, Gateway, Guest, GuestList, Heartbeat, Host, Probe,
    ProbeResult, Storage,
};
use ha_model::UtcTime;

use self::guests::GuestReports;
use super::faults::{CloudFault, Faults, HostFault};
use super::machine::{Announced, Machine};
use super::storage_probes::{lost_verdict, reachable_verdict};
use super::{MONITOR, Machines, Seconds, utc};

/// The detection delay. A host counts as silent after three intervals without a reading, and as down after three polls
/// without a reply.
const DETECTION: Seconds = 3;
/// A host is *late* while its last reading is this many seconds old. Lateness is an early hint of a failure, on which
/// the decider starts to read the host's BMC.
const LATE: Range<Seconds> = 2..5;
/// How long an announced reboot excuses a host's silence.
const REBOOT_EXCUSE: Seconds = 15 * 60;
/// The indices of the networks in the result of `Machine::networks`.
const MANAGEMENT: usize = 0;
const STORAGE: usize = 1;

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
    silent_since: Seconds,
    /// The host's boot counter in its last reading.
    boots: u32,
    /// The announced reboot or power-off, which applies until a reading shows that the host is back.
    announced: Option<Announced>,
    /// The number of consecutive polls that the host missed while other addresses replied. There is one count per entry
    /// of `evidence.probes`.
    missed_pings: Vec<Seconds>,
    guests: GuestReports,
}

/// The collector's inputs for one simulated second.
struct TickInputs {
    now: Seconds,
    /// The same moment by the database's clock.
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
        let senders = machines.values().filter(|machine| machine.sends_readings());
        let count_responders = |network: usize| {
            machines
                .values()
                .filter(|machine| machine.networks(now)[network])
                .count()
        };
        let inputs = TickInputs {
            now,
            clock: utc(now + self.clock_offset),
            is_collecting: !faults.has_any(&[CloudFault::CollectorDown, CloudFault::DatabaseDown]),
            senders: senders.count(),
            responders: [count_responders(MANAGEMENT), count_responders(STORAGE)],
            is_storage_up: !faults.has(CloudFault::StorageDown),
        };
        let observers: Vec<_> = machines
            .iter()
            .filter(|(_, machine)| machine.is_observer)
            .collect();
        if self.hosts.is_empty() {
            for (name, machine) in machines {
                let record = Record::new(name, machine, &observers, &inputs);
                self.hosts.insert(name.clone(), record);
            }
        }
        // Both maps are sorted by host name, so no lookup is needed.
        for ((name, machine), record) in machines.iter().zip(self.hosts.values_mut()) {
            let hypervisor = match &machine.libvirt_host {
                Some(other) => &machines[other],
                None => machine,
            };
            if inputs.is_collecting && machine.sends_readings() {
                record.receive(machine, hypervisor, &inputs);
            } else if !inputs.is_collecting || inputs.senders == 0 {
                // The collector receives nothing from any host, so this second does not count as silence.
                record.silent_since = now;
            }
            record.update_heartbeat(machine, &inputs);
            record.update_excuse(machine, now);
            // `evidence.probes` has one entry for each other observer, or none if this is not a compute host.
            let others = observers.iter().filter(|(observer, _)| *observer != name);
            for (index, (_, observer)) in others.enumerate().take(record.missed_pings.len()) {
                record.record_probe(index, observer, machine, &inputs);
            }
            record.note_lateness(&inputs);
        }
    }

    /// The reports of one host's agent, and all other reports of the given instances.
    pub fn guests(&self, host: &str, instances: &[&str]) -> Vec<Guest> {
        let mut reports = Vec::new();
        for (name, record) in &self.hosts {
            let is_wanted = |id: &str| name == host || instances.contains(&id);
            reports.extend(record.guests.select(name, is_wanted));
        }
        reports
    }

    pub(crate) fn all_guests(&self) -> Vec<Guest> {
        let hosts = self.hosts.iter();
        hosts
            .flat_map(|(name, record)| record.guests.select(name, |_| true))
            .collect()
    }

    /// The reports of one instance, from whichever hosts.
    pub(crate) fn reports_of(&self, instance: &str) -> Vec<Guest> {
        let no_host = "";
        self.guests(no_host, &[instance])
    }

    /// The time of each host's latest trouble with a guest.
    pub(crate) fn guest_trouble(&self, now: Seconds) -> BTreeMap<String, UtcTime> {
        let mut trouble = BTreeMap::new();
        for (host, record) in &self.hosts {
            if let Some(at) = record.guests.troubled_at(now) {
                trouble.insert(host.clone(), utc(at + self.clock_offset));
            }
        }
        trouble
    }

    /// The instances that are reported as running on more than one host, with those hosts.
    pub(crate) fn duplicates(&self) -> Duplicates {
        let mut running = Vec::new();
        for (host, record) in &self.hosts {
            if record.guests.are_current {
                running.extend(record.guests.running().map(|id| (id, host)));
            }
        }
        running.sort_unstable();
        running
            .chunk_by(|(id, _), (next_id, _)| id == next_id)
            .filter(|copies| copies.len() > 1)
            .map(|copies| {
                let (id, _) = copies[0];
                let hosts = copies.iter().map(|&(_, host)| host.clone()).collect();
                (id.clone(), hosts)
            })
            .collect()
    }

    pub(crate) fn guest_list(&self, host: &str) -> GuestList {
        let record = &self.hosts[host];
        GuestList {
            is_complete: record.guests.are_current,
            interrupted: record.guests.interrupted.clone(),
            guests: self.guests(host, &[]),
        }
    }

    /// When each agent last listed all its guests, if that list is current or its host is silent.
    pub(crate) fn polled_at(&self) -> BTreeMap<String, UtcTime> {
        let is_known = |record: &Record| {
            record.guests.are_current
                || matches!(record.evidence.heartbeat, Heartbeat::Silent { .. })
        };
        let known = self.hosts.iter().filter(|(_, record)| is_known(record));
        known
            .map(|(name, record)| (name.clone(), record.guests.polled_at))
            .collect()
    }
}

impl Record {
    fn new(
        name: &String,
        machine: &Machine,
        observers: &[(&String, &Machine)],
        inputs: &TickInputs,
    ) -> Self {
        let mut probes = Vec::new();
        let mut gateways = Vec::new();
        if machine.is_compute {
            for &(observer, _) in observers {
                if observer != name {
                    probes.push(Probe {
                        observer: observer.clone(),
                        result: ProbeResult::Unknown,
                    });
                }
            }
            gateways.push(Gateway {
                address: "192.0.2.1".to_owned(),
                ..Gateway::default()
            });
        }
        Record {
            received_at: inputs.now,
            silent_since: inputs.now,
            boots: 0,
            announced: None,
            missed_pings: vec![0; probes.len()],
            guests: GuestReports::new(inputs.now, inputs.clock),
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
                gateways,
                probes,
                hosting: machine.reported_hosting(),
                libvirt_host: None,
                instances_path: machine.instances_path.clone(),
                nfs_mounts: Vec::new(),
                safeguards: machine.safeguards(),
                nova_report_interval: Some(Duration::from_secs(REPORT_INTERVAL.unsigned_abs())),
                uses_shared_secret: false,
                do_only_probes_fail: false,
                announcement: None,
                late_since: None,
            },
        }
    }

    /// Marks the host as silent once its readings have stopped, or its heartbeat as unusable if it proves nothing.
    fn update_heartbeat(&mut self, machine: &Machine, inputs: &TickInputs) {
        let unusable_heartbeat = |reason: &str| Heartbeat::Unusable {
            reason: reason.to_owned(),
        };
        let reading_age = inputs.now - self.received_at;
        if reading_age >= DETECTION {
            self.forget_readings();
            let silent_for = inputs.now - self.silent_since;
            if silent_for < DETECTION {
                // The readings may be missing only because no collector was receiving.
                self.evidence.heartbeat = unusable_heartbeat("collector_deaf");
            } else if !matches!(self.evidence.heartbeat, Heartbeat::Silent { .. }) {
                let since = inputs.clock.before(silent_for as f64);
                self.evidence.heartbeat = Heartbeat::Silent { since };
            }
        }
        if machine.faults.has(HostFault::IdentityConflict) {
            self.evidence.heartbeat = unusable_heartbeat("identity_conflict");
        } else if machine.faults.has(HostFault::ClockOff) {
            self.evidence.heartbeat = unusable_heartbeat("clock_off");
        }
    }

    /// Updates the reasons that the host has given for being silent: a stopped agent, a maintenance or an announcement.
    fn update_excuse(&mut self, machine: &Machine, now: Seconds) {
        self.evidence.is_agent_stopped = machine.faults.has(HostFault::AgentStopped);
        self.announced = machine.announced.or(self.announced);
        self.evidence.excuse = if machine.faults.has(HostFault::Maintenance) {
            Some(Excuse::Maintenance)
        } else {
            match self.announced {
                Some(Announced::Reboot(at)) if now - at <= REBOOT_EXCUSE => Some(Excuse::Reboot),
                Some(Announced::Poweroff { is_empty: true }) => Some(Excuse::Poweroff),
                _ => None,
            }
        };
        self.evidence.announcement = self.announced.map(|announced| match announced {
            Announced::Reboot(_) => Announcement::Reboot,
            Announced::Poweroff { .. } => Announcement::Poweroff,
        });
    }

    /// Sets `late_since` while the age of the host's last reading is within `LATE`, and clears it otherwise.
    fn note_lateness(&mut self, inputs: &TickInputs) {
        let mut age = inputs.now - self.received_at;
        if !inputs.is_collecting || !LATE.contains(&age) {
            self.evidence.late_since = None;
            return;
        }
        // A host is late only since its last reply to any observer.
        for (probe, missed) in self.evidence.probes.iter().zip(&self.missed_pings) {
            if probe.result == ProbeResult::Answers {
                age = age.min(*missed);
            }
        }
        self.evidence.late_since = Some(inputs.clock.before(age as f64));
    }

    /// Marks the host's storage and guests as unknown, because its readings have stopped.
    fn forget_readings(&mut self) {
        self.guests.are_current = false;
        self.evidence.storage = Storage::Unknown;
        self.evidence.lost_storage.clear();
        self.evidence.do_only_probes_fail = false;
        for gateway in &mut self.evidence.gateways {
            gateway.up_since = None;
            gateway.is_lost = false;
        }
    }

    /// Stores the readings of one second. `hypervisor` is the machine whose guests the agent reports.
    fn receive(&mut self, machine: &Machine, hypervisor: &Machine, inputs: &TickInputs) {
        if self.boots != machine.boots {
            // `received_at` is still the time of the previous boot's last reading.
            self.guests.note_reboot(self.received_at, inputs.now);
            self.boots = machine.boots;
            self.evidence.system_uuid = Some(machine.system_uuid());
            self.evidence.boot_id = Some(format!("boot-{}", machine.boots));
        }
        self.received_at = inputs.now;
        self.silent_since = inputs.now;
        self.evidence.heartbeat = Heartbeat::Alive;
        self.announced = None;
        self.evidence.uses_shared_secret = machine.faults.has(HostFault::SharedSecret);
        self.receive_addresses(machine);
        if !machine.is_compute {
            return;
        }
        self.measure_storage(machine, inputs);
        self.evidence.libvirt_host.clone_from(&machine.libvirt_host);
        self.evidence.hosting = machine.reported_hosting();
        self.evidence.safeguards = machine.safeguards();
        self.evidence
            .instances_path
            .clone_from(&machine.instances_path);
        self.guests
            .receive(machine, hypervisor, inputs.now, inputs.clock);
    }

    /// Stores the host's addresses. The agent omits /32 addresses, unless it reports the one that it uses for Ceph.
    fn receive_addresses(&mut self, machine: &Machine) {
        let reports_ceph_source = machine.faults.has(HostFault::ReportsCephSource);
        if reports_ceph_source {
            self.evidence.ceph_monitors = vec![MONITOR.parse::<SocketAddr>().unwrap().ip()];
            self.evidence.ceph_sources = machine.ips().take(1).collect();
        }
        let reported = machine
            .addresses
            .iter()
            .filter(|address| reports_ceph_source || !address.ends_with("/32"));
        // Comparing first saves an allocation for each host in each second.
        if !self.evidence.addresses.iter().eq(reported.clone()) {
            self.evidence.addresses = reported.cloned().collect();
        }
    }

    /// Stores the result of the ping to the storage gateway, which is `gateways[0]`, and those of the other probes.
    fn measure_storage(&mut self, machine: &Machine, inputs: &TickInputs) {
        let is_cut = !inputs.is_storage_up || machine.faults.has(HostFault::StorageCut);
        let is_ping_lost = machine.faults.has(HostFault::GatewayFiltersPings)
            || machine.storage_probes.loses_pings();
        let before = self.evidence.storage;
        // The agent sees traffic on its established connections to the storage.
        let is_overruled = !is_cut && !machine.storage_probes.skips_veto();
        self.evidence.do_only_probes_fail =
            is_overruled && (is_ping_lost || machine.faults.has(HostFault::NoNewConnections));
        let is_unmeasured = machine.faults.has(HostFault::StorageUnmeasured);
        let storage = if is_unmeasured || self.evidence.do_only_probes_fail {
            Storage::Unknown
        } else if is_cut || is_ping_lost {
            lost_verdict(before, inputs.clock)
        } else {
            reachable_verdict(before, inputs.clock)
        };
        self.evidence.storage = storage;
        self.evidence.gateways[0].up_since = match storage {
            Storage::Reachable { since } => Some(since),
            _ => None,
        };
        self.evidence.gateways[0].is_lost = matches!(storage, Storage::Lost { .. });
        machine
            .storage_probes
            .measure(&mut self.evidence, before, is_cut, inputs.clock);
        self.evidence.do_only_probes_fail &= self.evidence.storage == Storage::Unknown;
    }

    /// Records the ping of one observer, whose index in `evidence.probes` is `index`.
    fn record_probe(
        &mut self,
        index: usize,
        observer: &Machine,
        target: &Machine,
        inputs: &TickInputs,
    ) {
        let ping = Ping::send(observer, target, inputs);
        let missed = &mut self.missed_pings[index];
        *missed = if ping.is_answered || !ping.is_conclusive {
            0
        } else {
            DETECTION.min(*missed + 1)
        };

        let is_reported = inputs.is_collecting && observer.sends_readings();
        let probe = &mut self.evidence.probes[index];

        // After fewer than `DETECTION` missed pings, the previous result stands.
        let was_down = matches!(probe.result, ProbeResult::Down { .. });
        if !is_reported || target.faults.has(HostFault::IgnoresPings) {
            probe.result = ProbeResult::Unknown;
        } else if ping.is_answered {
            probe.result = ProbeResult::Answers;
        } else if !ping.is_conclusive {
            probe.result = ProbeResult::Unknown;
        } else if *missed == DETECTION && !was_down {
            probe.result = ProbeResult::Down {
                since: inputs.clock,
                on_storage: observer.is_on_storage_network,
            };
        }
    }
}

/// The result of one observer pinging one host, on each network that the observer is attached to.
struct Ping {
    /// Whether the host has replied on any of them.
    is_answered: bool,
    /// Whether another address has replied on each of them. Otherwise the observer itself may be cut off.
    is_conclusive: bool,
}

impl Ping {
    fn send(observer: &Machine, target: &Machine, inputs: &TickInputs) -> Ping {
        let observer_links = observer.networks(inputs.now);
        let target_links = target.networks(inputs.now);
        let networks: &[usize] = if observer.is_on_storage_network {
            &[MANAGEMENT, STORAGE]
        } else {
            &[MANAGEMENT]
        };
        let is_blocked = target.faults.has(HostFault::ProbesBlocked);
        let target_replies_on =
            |network: usize| !is_blocked && observer_links[network] && target_links[network];
        // One of the responders is the observer itself. The storage gateway counts as another address too.
        let another_replies_on = |network: usize| {
            observer_links[network] && (inputs.responders[network] > 1 || inputs.is_storage_up)
        };
        Ping {
            is_answered: networks.iter().copied().any(target_replies_on),
            is_conclusive: networks.iter().copied().all(another_replies_on),
        }
    }
}
