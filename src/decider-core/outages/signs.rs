//! Finds the signs that guests have stopped working, in what the decider knows anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::UtcTime;

use super::OutageCause;
use crate::memory::outages::OUTAGE_MIN;
use crate::memory::storage_loss::has_lost_storage;
use crate::{
    Facts, Host, Incident, Phase, ProbeResult, State, Storage, Stored, Verdict, between, seconds,
};

/// If a host has answered pings for this long after its last heartbeat, only its agent had stopped by then.
const AGENT_LEAD_MAX: Duration = seconds(10);

/// A reason to look for guests that are down.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sign {
    /// When they stopped working. Signs are ordered by this, so that the first cause is recorded.
    pub since: UtcTime,
    pub host: String,
    pub cause: OutageCause,
    pub scope: Scope,
}

/// The guests of a host that a sign concerns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// All that were active.
    Host,
    /// Those that use the lost storage, which is listed as in [`Host::lost_storage`].
    Storage(Vec<String>),
    /// Those that the host's latest reboot has stopped. The readings date their stops, and not the sign.
    Reboot,
    /// The one with this UUID.
    Guest(String),
}

/// Reports each sign once in a leader's term.
#[derive(Debug)]
pub struct SignWatch {
    boot_ids: BTreeMap<String, String>,
    /// The signs that were present at the last look.
    present: BTreeSet<Sign>,
    /// When each host's storage had last changed, at the last look.
    storage_changes: BTreeMap<String, UtcTime>,
}

impl SignWatch {
    /// Starts from the records that a new leader has loaded, so that a reboot between two terms is found too.
    pub fn new(stored: &Stored) -> SignWatch {
        let records = stored.hosts.iter();
        SignWatch {
            boot_ids: records
                .filter_map(|(name, record)| Some((name.clone(), record.boot_id.clone()?)))
                .collect(),
            present: BTreeSet::new(),
            storage_changes: BTreeMap::new(),
        }
    }

    /// Whether some host's storage has changed since the last call. It may have been lost and regained meanwhile.
    pub fn has_storage_changed(&mut self, facts: &Facts) -> bool {
        let mut has_changed = false;
        for (name, host) in &facts.hosts {
            if let Storage::Reachable { since } | Storage::Lost { since, .. } = host.storage
                && self.storage_changes.get(name) != Some(&since)
            {
                self.storage_changes.insert(name.clone(), since);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns the signs that have appeared since the last call.
    pub fn new_signs(&mut self, state: &State, facts: &Facts) -> Vec<Sign> {
        let now = facts.decider.read_at;
        let mut new = Vec::new();
        let mut present = BTreeSet::new();
        for (name, host) in facts.hosts.iter().filter(|(_, host)| host.is_compute) {
            if self.note_boot_id(name, host) {
                new.push(sign(name, now, OutageCause::HostRebooted, Scope::Reboot));
            }
            present.extend(storage_sign(name, host, now));
        }
        for incident in state.stored.open_incidents() {
            let Some(host) = facts.hosts.get(&incident.host) else {
                continue;
            };
            if incident.is_alarm() {
                present.extend(alarm_signs(incident, host));
            } else {
                present.extend(failure_sign(incident, host));
            }
        }
        for crash in &state.crashes {
            let scope = Scope::Guest(crash.instance.clone());
            present.insert(sign(
                &crash.host,
                crash.at,
                OutageCause::GuestCrashed,
                scope,
            ));
        }
        new.extend(present.difference(&self.present).cloned());
        self.present = present;
        new
    }

    /// Remembers a running host's boot ID, and returns whether it had another one before.
    fn note_boot_id(&mut self, name: &str, host: &Host) -> bool {
        match &host.boot_id {
            Some(current) if host.is_alive() && self.boot_ids.get(name) != Some(current) => {
                let earlier = self.boot_ids.insert(name.to_owned(), current.clone());
                earlier.is_some()
            }
            _ => false,
        }
    }
}

fn sign(host: &str, since: UtcTime, cause: OutageCause, scope: Scope) -> Sign {
    Sign {
        since,
        host: host.to_owned(),
        cause,
        scope,
    }
}

fn storage_sign(name: &str, host: &Host, now: UtcTime) -> Option<Sign> {
    let Storage::Lost { since, .. } = host.storage else {
        return None;
    };
    let has_lasted = between(since, now) >= OUTAGE_MIN;
    let scope = Scope::Storage(host.lost_storage.clone());
    (has_lost_storage(host) && has_lasted)
        .then(|| sign(name, since, OutageCause::StorageLost, scope))
}

/// The sign of a host that is dead, off or fenced. A hung host's guests may work, so it gives one only once it is fenced.
fn failure_sign(incident: &Incident, host: &Host) -> Option<Sign> {
    // Once the host is on its way back, its silence has another meaning.
    let is_down = incident.phase <= Phase::Evacuated && !host.answers_pings();
    let silent_since = if is_down { host.silent_since() } else { None };
    let (cause, since) = match incident.verdict {
        Verdict::FailedDead | Verdict::FailedPoweredOff => {
            let died_at = silent_since.map(|since| last_sign_of_life(host, since));
            (
                OutageCause::HostFailed,
                died_at.unwrap_or(incident.failed_at),
            )
        }
        Verdict::Hung if incident.fenced_at.is_some() => {
            (OutageCause::HostFailed, incident.failed_at)
        }
        verdict => {
            let fenced_at = incident.fenced_at?;
            let cause = if verdict == Verdict::Drill {
                OutageCause::Drill
            } else {
                OutageCause::Fenced
            };
            // A slow device confirms a power-off long after it has taken effect.
            let off_at = host.silent_since().unwrap_or(fenced_at);
            (cause, off_at.min(fenced_at))
        }
    };
    Some(sign(&incident.host, since, cause, Scope::Host))
}

/// The signs of the guests that an alarm names. Most of them have an outage already.
fn alarm_signs<'a>(alarm: &'a Incident, host: &'a Host) -> impl Iterator<Item = Sign> + 'a {
    // A guest that is only at risk may be working.
    let down = alarm.ledger.iter().filter(|(_, entry)| !entry.is_unchecked);
    down.map(|(id, entry)| {
        let (cause, since) = match host.silent_since() {
            Some(since) if !host.answers_pings() => {
                (OutageCause::HostFailed, last_sign_of_life(host, since))
            }
            _ => (OutageCause::NotRunning, entry.since),
        };
        sign(&alarm.host, since, cause, Scope::Guest(id.clone()))
    })
}

/// When a dead host stopped: at its last heartbeat, unless it has answered pings for much longer.
fn last_sign_of_life(host: &Host, silent_since: UtcTime) -> UtcTime {
    let losses = host.probes.iter().filter_map(|probe| match probe.result {
        ProbeResult::Down { since, .. } => Some(since),
        ProbeResult::Answers | ProbeResult::Unknown => None,
    });
    match losses.min() {
        Some(lost_at) if between(silent_since, lost_at) > AGENT_LEAD_MAX => lost_at,
        _ => silent_since,
    }
}
