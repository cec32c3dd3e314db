//! Finds the guests that a host reboot has stopped. The decider has to restart them, because nothing else is allowed to
//! start guests at boot.
//!
//! This uses only the stored boot ID and the agents' reports, so it also works if the decider was not running during
//! the reboot.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::turn::Turn;
use crate::{Facts, Guest, GuestState, Host, Mode, Policy, Report, Stored, seconds, seek};

/// How long to wait for a host's guest list after a boot. After this timeout, the last list from before the boot is
/// used.
const LIST_WAIT: Duration = seconds(120);

/// Maximum number of hosts whose first boot ID is stored in one step. Many hosts are new at once after an installation.
const FIRST_BOOT_IDS_MAX: usize = 200;

/// If the stored records outnumber the hosts to check by more than this factor, individual lookups are faster than one
/// scan of all records.
const SPARSE_RATIO: usize = 10;

/// Stores the boot IDs that need no action. Returns the hosts that have rebooted, and whether boot IDs remain to be
/// stored in the next step.
pub(crate) fn track_boots(
    policy: &Policy,
    stored: &mut Stored,
    facts: &Facts,
    hosts: &[(&String, &Host)],
    report: &mut Report,
) -> (Vec<String>, bool) {
    let mut rebooted = Vec::new();
    let mut to_store = Vec::new();
    let mut records = stored.hosts.iter().peekable();
    let is_sparse = hosts.len() * SPARSE_RATIO < stored.hosts.len();
    for &(name, host) in hosts {
        let record = if is_sparse {
            stored.hosts.get(name)
        } else {
            seek(&mut records, name)
        };
        let stored_boot_id = record.and_then(|record| record.boot_id.as_ref());
        let has_unstored_boot_id =
            host.boot_id.is_some() && host.boot_id.as_ref() != stored_boot_id;
        if !has_unstored_boot_id || !host.is_compute || !host.is_alive() {
            continue;
        }
        let is_left_to_operator = record.is_some_and(|record| record.is_abandoned)
            || policy.mode_of(&host.cluster) == Mode::Observe
            || !facts.decider.has_nova;
        if stored_boot_id.is_none() {
            // The decider sees this host for the first time, so there is no earlier boot ID and no reboot to handle.
            // The ID is only stored, for later comparisons.
            if to_store.len() < FIRST_BOOT_IDS_MAX {
                to_store.push((name, host));
            }
        } else if is_left_to_operator {
            to_store.push((name, host));
        } else {
            rebooted.push(name.clone());
        }
    }
    let has_backlog = to_store.len() >= FIRST_BOOT_IDS_MAX;
    for (name, host) in to_store {
        let record = stored.hosts.entry(name.clone()).or_default();
        record.boot_id.clone_from(&host.boot_id);
        report.write_host(name, record);
    }
    (rebooted, has_backlog)
}

impl Turn<'_> {
    /// Whether the host has rebooted and the guests stopped by that reboot are not known yet.
    pub(crate) fn has_new_boot(&self) -> bool {
        self.has_rebooted(self.case.record.boot_id.as_ref())
    }

    /// Whether the host's boot ID is known to differ from `boot_id`.
    pub(crate) fn has_rebooted(&self, boot_id: Option<&String>) -> bool {
        match (boot_id, &self.case.host.boot_id) {
            (Some(earlier), Some(current)) => earlier != current,
            _ => false,
        }
    }
}

/// A reboot that has stopped guests.
pub(crate) struct Reboot {
    /// The ID of the boot in which they ran.
    pub(crate) ended_boot: Option<String>,
    pub(crate) stopped: BTreeSet<String>,
}

/// Returns the guests that a reboot has stopped, if any, and polls the agent's guest list until it shows them. It then
/// stores the new boot ID in the host's record, so each reboot is reported only once.
pub(crate) fn poll_for_reboot(turn: &mut Turn<'_>) -> Option<Reboot> {
    if !turn.has_new_boot() || !turn.case.host.is_alive() {
        turn.memory.observed.forget_new_boot();
        return None;
    }
    let booted_at = turn.memory.observed.on_new_boot(turn.timer.now);
    let is_overdue = turn.timer.age(booted_at) >= LIST_WAIT;
    let list = turn.guests_since(booted_at);
    let Some(list) = list.filter(|list| list.is_complete || is_overdue) else {
        turn.poll_guests();
        return None;
    };
    let was_stopped_by_reboot = |guest: &&Guest| match guest.state {
        GuestState::Stopped => list.interrupted.contains(&guest.instance),
        // This guest is not listed as stopped. A complete list shows the new boot, so the guest needs no start. An
        // incomplete list may still show the old boot, and the guest then counts as stopped by the reboot.
        _ => !list.is_complete,
    };
    let stopped: BTreeSet<String> = list
        .guests
        .iter()
        .filter(was_stopped_by_reboot)
        .map(|guest| guest.instance.clone())
        .collect();
    let inactive = list.guests.iter().filter(|guest| !guest.is_active());
    turn.case.record.relisted_at = inactive.map(|guest| guest.since).max();
    let ended_boot = turn.case.record.boot_id.take();
    turn.case.record.boot_id = turn.case.host.boot_id.clone();
    turn.memory.observed.forget_new_boot();
    if stopped.is_empty() {
        return None;
    }
    Some(Reboot {
        ended_boot,
        stopped,
    })
}
