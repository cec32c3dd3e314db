//! Decides which records a commit writes whole, and which it only amends. An amendment is a small row that overrides
//! one guest's part of a stored record.
//!
//! An incident holds all of its host's guests. The fleet record holds all recent evacuations. An evacuation changes one
//! guest at a time, so a record with 100 guests would be written whole at least 100 times. The rules that avoid this
//! are:
//!
//! - While an incident is `evacuating`, a change that concerns only guests is stored as amendments.
//! - Any other change writes the whole record, which deletes its amendments.
//! - When the last incident leaves that phase, the fleet record is also written whole, so that no amendments remain.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Departure, Entry, FleetRecord, HostRecord, Incident, Instance, Phase, Stored, Write,
};
use ha_model::UtcTime;
use serde::{Deserialize, Serialize};

/// All that an incident holds about one guest. A part that is None has been removed, or never existed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct GuestAmendment {
    instance: Option<Instance>,
    /// Whether the guest should run.
    entry: Option<Entry>,
    /// Set once the guest has been evacuated from the host.
    departure: Option<Departure>,
}

/// The times of one guest's recent evacuation requests, by incident ID; None if the guest has been removed from
/// [`FleetRecord::evacuations`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FleetAmendment(Option<BTreeMap<u64, UtcTime>>);

/// A copy of the records that can be amended, as the database holds them. New versions are compared with it to find
/// what has changed. A record that is missing here is written whole.
#[derive(Debug, Default)]
pub(super) struct RecordCache {
    fleet: Option<FleetRecord>,
    /// The open incidents in the phase `evacuating`, by ID.
    evacuating: BTreeMap<u64, Incident>,
}

/// What one commit stores. The whole records come first, and replace all earlier amendments.
#[derive(Debug, Default)]
pub(super) struct Changes<'a> {
    pub(super) fleet: Option<FleetRecord>,
    pub(super) hosts: Vec<(&'a str, &'a HostRecord)>,
    pub(super) incidents: Vec<&'a Incident>,
    /// The amendments by the guest's UUID.
    pub(super) fleet_amendments: BTreeMap<String, FleetAmendment>,
    /// The amendments by the incident's ID and the guest's UUID.
    pub(super) guest_amendments: BTreeMap<(u64, String), GuestAmendment>,
}

/// Whether the incident's record may have amendments.
pub(super) fn is_amendable(incident: &Incident) -> bool {
    incident.phase == Phase::Evacuating && incident.closed.is_none()
}

impl RecordCache {
    pub(super) fn new(stored: &Stored) -> Self {
        let incidents = stored.incidents.values();
        let amendable = incidents.filter(|incident| is_amendable(incident));
        RecordCache {
            fleet: Some(stored.fleet.clone()),
            evacuating: amendable
                .map(|incident| (incident.id, incident.clone()))
                .collect(),
        }
    }

    /// Updates the cache with the new versions of records in `writes`, and returns what the database must store.
    pub(super) fn apply<'a>(&mut self, writes: &'a [Write]) -> Changes<'a> {
        let mut changes = Changes::default();
        for write in writes {
            match write {
                Write::Fleet(fleet) => self.apply_fleet(fleet, &mut changes),
                Write::Host(name, record) => changes.hosts.push((name, record)),
                Write::Incident(incident) => self.apply_incident(incident, &mut changes),
            }
        }
        changes
    }

    /// Records the change of one incident: as amendments if only its guests have changed, and otherwise as a whole
    /// record.
    fn apply_incident<'a>(&mut self, incident: &'a Incident, changes: &mut Changes<'a>) {
        if let Some(cached) = self.evacuating.get_mut(&incident.id) {
            amend_incident(cached, incident, changes);
            // The guests are now equal, so any remaining difference lies elsewhere in the record.
            let have_only_guests_changed = *cached == *incident;
            if have_only_guests_changed {
                return;
            }
        }
        changes.add_whole_incident(incident);

        if is_amendable(incident) {
            self.evacuating.insert(incident.id, incident.clone());
            return;
        }
        let was_evacuating = self.evacuating.remove(&incident.id).is_some();
        // No amendments of the fleet record may remain after the last evacuation.
        if was_evacuating && self.evacuating.is_empty() {
            changes.set_whole_fleet(self.fleet.clone());
        }
    }

    /// Records the change of the fleet record: as amendments if an incident is evacuating and only the record's
    /// `evacuations` have changed, and otherwise as a whole record.
    fn apply_fleet(&mut self, fleet: &FleetRecord, changes: &mut Changes<'_>) {
        let is_any_incident_evacuating = !self.evacuating.is_empty();
        if is_any_incident_evacuating && let Some(cached) = &mut self.fleet {
            amend_fleet(cached, fleet, changes);
            let have_only_evacuations_changed = *cached == *fleet;
            if have_only_evacuations_changed {
                return;
            }
        }
        self.fleet = Some(fleet.clone());
        changes.set_whole_fleet(self.fleet.clone());
    }
}

impl<'a> Changes<'a> {
    /// Adds a whole incident, and drops the amendments of it that this commit has collected so far.
    fn add_whole_incident(&mut self, incident: &'a Incident) {
        self.incidents.push(incident);
        self.guest_amendments
            .retain(|(id, _), _| *id != incident.id);
    }

    /// Sets the whole fleet record, and drops the amendments of it that this commit has collected so far.
    fn set_whole_fleet(&mut self, fleet: Option<FleetRecord>) {
        self.fleet = fleet;
        self.fleet_amendments.clear();
    }
}

/// Copies each guest that differs from `new` to `cached`, and adds an amendment for it to `changes`.
fn amend_incident(cached: &mut Incident, new: &Incident, changes: &mut Changes<'_>) {
    for guest in changed_guests(cached, new) {
        let amendment = GuestAmendment::from_incident(new, &guest);
        amendment.clone().apply(cached, &guest);
        changes.guest_amendments.insert((new.id, guest), amendment);
    }
}

/// Copies each guest's evacuations that differ from `new` to `cached`, and adds an amendment for them to `changes`.
fn amend_fleet(cached: &mut FleetRecord, new: &FleetRecord, changes: &mut Changes<'_>) {
    for guest in changed_keys(&cached.evacuations, &new.evacuations) {
        let amendment = FleetAmendment(new.evacuations.get(&guest).cloned());
        amendment.clone().apply(cached, &guest);
        changes.fleet_amendments.insert(guest, amendment);
    }
}

impl GuestAmendment {
    fn from_incident(incident: &Incident, guest: &str) -> Self {
        GuestAmendment {
            instance: incident.instances.get(guest).cloned(),
            entry: incident.ledger.get(guest).cloned(),
            departure: incident.departures.get(guest).cloned(),
        }
    }

    pub(super) fn apply(self, incident: &mut Incident, guest: &str) {
        set_or_remove(&mut incident.instances, guest, self.instance);
        set_or_remove(&mut incident.ledger, guest, self.entry);
        set_or_remove(&mut incident.departures, guest, self.departure);
    }
}

impl FleetAmendment {
    pub(super) fn apply(self, fleet: &mut FleetRecord, guest: &str) {
        set_or_remove(&mut fleet.evacuations, guest, self.0);
    }
}

/// The UUIDs of the guests about which the two versions of an incident differ.
fn changed_guests(old: &Incident, new: &Incident) -> BTreeSet<String> {
    let mut guests = changed_keys(&old.instances, &new.instances);
    guests.extend(changed_keys(&old.ledger, &new.ledger));
    guests.extend(changed_keys(&old.departures, &new.departures));
    guests
}

/// The keys that were added or removed, or whose values differ.
fn changed_keys<V: PartialEq>(
    old: &BTreeMap<String, V>,
    new: &BTreeMap<String, V>,
) -> BTreeSet<String> {
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let written = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(value))
        .map(|(key, _)| key);
    removed.chain(written).cloned().collect()
}

fn set_or_remove<V>(map: &mut BTreeMap<String, V>, key: &str, value: Option<V>) {
    match value {
        Some(value) => map.insert(key.to_owned(), value),
        None => map.remove(key),
    };
}
