//! Decides which records a commit writes whole, and which it only amends. An amendment is a small row that overrides
//! one guest's part of a stored record.
//!
//! An incident's record holds all of its host's guests, and the fleet record holds all recent evacuations. An
//! evacuation changes one guest at a time, so with 100 guests, whole records would be written with 100 entries at least
//! 100 times. While an incident is `evacuating`, a step that changes only guests therefore stores just those guests, as
//! amendments. Any other change writes the whole record and deletes its amendments. No amendments remain once the last
//! incident has left that phase.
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
    entry: Option<Entry>,
    departure: Option<Departure>,
}

/// One guest's value in [`FleetRecord::evacuations`]; None if it has been removed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FleetAmendment(Option<BTreeMap<u64, UtcTime>>);

/// The records that can be amended, as the database holds them. A record that is missing here is written whole.
#[derive(Debug, Default)]
pub(super) struct Committed {
    fleet: Option<FleetRecord>,
    /// The open incidents in the phase `evacuating`, by ID.
    incidents: BTreeMap<u64, Incident>,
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

impl Committed {
    pub(super) fn new(stored: &Stored) -> Self {
        let incidents = stored.incidents.values();
        let amendable = incidents.filter(|incident| is_amendable(incident));
        Committed {
            fleet: Some(stored.fleet.clone()),
            incidents: amendable
                .map(|incident| (incident.id, incident.clone()))
                .collect(),
        }
    }

    /// Applies the writes, and returns the changes that do the same to the database.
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
        if let Some(committed_record) = self.incidents.get_mut(&incident.id) {
            for guest in changed_guests(committed_record, incident) {
                let amendment = GuestAmendment::from_incident(incident, &guest);
                amendment.clone().apply(committed_record, &guest);
                let key = (incident.id, guest);
                changes.guest_amendments.insert(key, amendment);
            }
            // If nothing but guests has changed, the amendments suffice.
            if committed_record == incident {
                return;
            }
        }
        self.write_whole_incident(incident, changes);
    }

    fn write_whole_incident<'a>(&mut self, incident: &'a Incident, changes: &mut Changes<'a>) {
        // The whole record replaces its amendments, including those that this commit has just made.
        changes.incidents.push(incident);
        changes
            .guest_amendments
            .retain(|(id, _), _| *id != incident.id);
        if is_amendable(incident) {
            self.incidents.insert(incident.id, incident.clone());
            return;
        }
        let was_evacuating = self.incidents.remove(&incident.id).is_some();
        // No amendments of the fleet record may remain after the last evacuation.
        if was_evacuating && self.incidents.is_empty() {
            self.write_whole_fleet(changes);
        }
    }

    /// Records the change of the fleet record: as amendments if an incident is evacuating and only the record's
    /// `evacuations` have changed, and otherwise as a whole record.
    fn apply_fleet(&mut self, fleet: &FleetRecord, changes: &mut Changes<'_>) {
        let is_any_incident_evacuating = !self.incidents.is_empty();
        if is_any_incident_evacuating && let Some(committed_record) = &mut self.fleet {
            for guest in changed_keys(&committed_record.evacuations, &fleet.evacuations) {
                let amendment = FleetAmendment(fleet.evacuations.get(&guest).cloned());
                amendment.clone().apply(committed_record, &guest);
                changes.fleet_amendments.insert(guest, amendment);
            }
            if committed_record == fleet {
                return;
            }
        }
        self.fleet = Some(fleet.clone());
        self.write_whole_fleet(changes);
    }

    fn write_whole_fleet(&self, changes: &mut Changes<'_>) {
        changes.fleet.clone_from(&self.fleet);
        changes.fleet_amendments.clear();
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
