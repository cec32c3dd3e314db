//! The state of the simulated cloud: its hosts, guests and evacuations.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ha_model::{UtcTime, uuid};
use sha2::{Digest, Sha256};

pub(crate) const HOSTS: usize = 60;

/// Every this many guests, one has a volume.
const VOLUME_EVERY: usize = 3;
const PROJECTS: usize = 7;

/// How long after its request an evacuation has a target, and how long until its guest runs.
const SCHEDULING_SECONDS: f64 = 1.0;
const EVACUATION_SECONDS: f64 = 6.0;

/// Nova's defaults for `report_interval` and `service_down_time`.
const REPORT_SECONDS: i64 = 10;
const SERVICE_DOWN_SECONDS: f64 = 60.0;

/// The second octet of each network. All are on loopback, so that no program can reach another machine.
#[derive(Clone, Copy)]
pub(crate) enum Network {
    Management = 64,
    Storage = 65,
    Bmc = 66,
}

pub(crate) struct Cloud {
    pub(crate) hosts: Vec<Host>,
    /// The guests by ID.
    pub(crate) guests: BTreeMap<String, Guest>,
    /// The ID of each volume's guest.
    pub(crate) volume_owners: BTreeMap<String, String>,
    /// The evacuations, oldest first.
    pub(crate) evacuations: Vec<Evacuation>,
}

pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) number: u8,
    pub(crate) lost_power_at: Option<UtcTime>,
    /// The number of guests that the scheduler has placed here.
    pub(crate) allocations: usize,
    pub(crate) service_id: String,
    /// None while the service is enabled.
    pub(crate) disabled_reason: Option<String>,
    pub(crate) is_forced_down: bool,
}

pub(crate) struct Guest {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) project: String,
    pub(crate) port: String,
    pub(crate) volume: Option<String>,
    /// An index into [`Cloud::hosts`].
    pub(crate) host: usize,
    /// An index into [`Cloud::evacuations`].
    pub(crate) evacuation: Option<usize>,
}

pub(crate) struct Evacuation {
    pub(crate) guest: String,
    pub(crate) source: usize,
    pub(crate) target: usize,
    pub(crate) requested_at: UtcTime,
    pub(crate) finished_at: Option<UtcTime>,
}

/// Why Nova refuses a request.
pub(crate) enum Refusal {
    BadRequest(&'static str),
    NotFound,
    Conflict,
}

/// Returns a UUID that depends only on the name.
pub(crate) fn stable_uuid(name: &str) -> String {
    let digest = Sha256::digest(name);
    uuid(u128::from_be_bytes(*digest.first_chunk().unwrap()), 4)
}

impl Network {
    pub(crate) fn address(self, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self as u8, 0, number)
    }
}

impl Cloud {
    pub(crate) fn new(guests_per_host: usize) -> Cloud {
        let hosts = (1..).take(HOSTS);
        let mut cloud = Cloud {
            hosts: hosts
                .map(|number| Host::new(number, guests_per_host))
                .collect(),
            guests: BTreeMap::new(),
            volume_owners: BTreeMap::new(),
            evacuations: Vec::new(),
        };
        for number in 0..HOSTS * guests_per_host {
            let guest = Guest::new(number, number / guests_per_host);
            if let Some(volume) = &guest.volume {
                cloud.volume_owners.insert(volume.clone(), guest.id.clone());
            }
            cloud.guests.insert(guest.id.clone(), guest);
        }
        cloud
    }

    pub(crate) fn guest(&self, id: &str) -> Result<&Guest, Refusal> {
        self.guests.get(id).ok_or(Refusal::NotFound)
    }

    pub(crate) fn guests_on(&self, host: usize) -> impl Iterator<Item = &Guest> {
        self.guests.values().filter(move |guest| guest.host == host)
    }

    pub(crate) fn host_named(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    pub(crate) fn evacuation_of(&self, guest: &Guest) -> Option<&Evacuation> {
        guest.evacuation.map(|index| &self.evacuations[index])
    }

    pub(crate) fn is_rebuilding(&self, guest: &Guest) -> bool {
        self.evacuation_of(guest)
            .is_some_and(|evacuation| evacuation.finished_at.is_none())
    }

    pub(crate) fn guests_down(&self) -> usize {
        let is_down = |guest: &&Guest| self.hosts[guest.host].lost_power_at.is_some();
        self.guests.values().filter(is_down).count()
    }

    /// Begins an evacuation to the named host, or else to the emptiest.
    pub(crate) fn evacuate(
        &mut self,
        id: &str,
        named: Option<&str>,
        now: UtcTime,
    ) -> Result<(), Refusal> {
        let guest = self.guest(id)?;
        let source = guest.host;
        if self.is_rebuilding(guest) {
            return Err(Refusal::Conflict);
        }
        if self.hosts[source].is_up(now) {
            return Err(Refusal::BadRequest("Compute service is still in use."));
        }
        let (target, host) = self
            .hosts
            .iter_mut()
            .enumerate()
            .filter(|(_, host)| host.is_up(now) && host.disabled_reason.is_none())
            .filter(|(_, host)| named.is_none_or(|name| name == host.name))
            .min_by_key(|(_, host)| host.allocations)
            .ok_or(Refusal::BadRequest("No valid host was found."))?;
        host.allocations += 1;
        self.guests.get_mut(id).unwrap().evacuation = Some(self.evacuations.len());
        self.evacuations.push(Evacuation {
            guest: id.to_owned(),
            source,
            target,
            requested_at: now,
            finished_at: None,
        });
        Ok(())
    }

    /// Finishes the evacuations that are due, and returns the IDs of the guests that they have started.
    pub(crate) fn finish_evacuations(&mut self, now: UtcTime) -> Vec<String> {
        let mut started = Vec::new();
        for evacuation in &mut self.evacuations {
            let is_due = now.seconds_since(evacuation.requested_at) >= EVACUATION_SECONDS;
            if is_due && evacuation.finished_at.is_none() {
                evacuation.finished_at = Some(now);
                self.guests.get_mut(&evacuation.guest).unwrap().host = evacuation.target;
                started.push(evacuation.guest.clone());
            }
        }
        started
    }
}

impl Host {
    fn new(number: u8, allocations: usize) -> Host {
        let name = format!("compute-{number:02}");
        Host {
            service_id: stable_uuid(&format!("service {name}")),
            name,
            number,
            lost_power_at: None,
            allocations,
            disabled_reason: None,
            is_forced_down: false,
        }
    }

    pub(crate) fn system_uuid(&self) -> String {
        stable_uuid(&format!("system {}", self.name))
    }

    /// When nova-compute last reported. The hosts report in different seconds.
    pub(crate) fn reported_at(&self, now: UtcTime) -> UtcTime {
        let second = self.lost_power_at.unwrap_or(now).unix_micros() / 1_000_000;
        let age = (second + i64::from(self.number)) % REPORT_SECONDS;
        UtcTime::from_unix_micros((second - age) * 1_000_000)
    }

    pub(crate) fn is_up(&self, now: UtcTime) -> bool {
        !self.is_forced_down && now.seconds_since(self.reported_at(now)) < SERVICE_DOWN_SECONDS
    }
}

impl Guest {
    fn new(number: usize, host: usize) -> Guest {
        let name = format!("guest-{number:04}");
        let has_volume = number.is_multiple_of(VOLUME_EVERY);
        Guest {
            id: stable_uuid(&name),
            project: stable_uuid(&format!("project {}", number % PROJECTS)).replace('-', ""),
            port: stable_uuid(&format!("port {name}")),
            volume: has_volume.then(|| stable_uuid(&format!("volume {name}"))),
            name,
            host,
            evacuation: None,
        }
    }

    /// The ID of its volume's attachment, which an evacuation replaces.
    pub(crate) fn attachment(&self) -> String {
        stable_uuid(&format!("attachment {} {}", self.name, self.host))
    }
}

impl Evacuation {
    pub(crate) fn is_scheduled(&self, now: UtcTime) -> bool {
        now.seconds_since(self.requested_at) >= SCHEDULING_SECONDS
    }
}
