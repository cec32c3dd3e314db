//! Finds the guests that a host's reboot has stopped. The decider has to restart them, because nothing else is allowed
//! to start guests at boot.
//!
//! The agent on each host reports the kernel's boot ID, and the decider stores the last one that it has handled. A
//! reboot shows as a difference between the two, even if the decider was not running at the time.
//!
//! 1. [`BootChanges::find`] compares the IDs for the whole fleet.
//! 2. Each host that has rebooted is then processed on its own, through a [`Turn`]. [`poll_for_reboot`] waits for its
//!    agent's list of guests, picks those that were running before, and stores the new ID.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_model::UtcTime;

use crate::turn::Turn;
use crate::{
    Facts, Guest, GuestList, GuestState, Host, Mode, Policy, Report, Stored, seconds, seek,
};

/// How long to wait for a host's guest list after a boot. After this timeout, the last list from before the boot is
/// used.
const LIST_WAIT: Duration = seconds(120);

/// Maximum number of hosts whose first boot ID is stored in one step. Many hosts are new at once after an installation.
const FIRST_BOOT_IDS_MAX: usize = 200;

/// If the stored records outnumber the hosts to check by more than this factor, individual lookups are faster than one
/// scan of all records.
const SPARSE_RATIO: usize = 10;

/// The hosts whose reported boot ID differs from the stored one.
#[derive(Default)]
pub(crate) struct BootChanges<'a> {
    /// The hosts that have rebooted, and may have guests to restart.
    pub(crate) rebooted: Vec<String>,
    /// The hosts whose boot ID only has to be stored: they are new, or the decider must not start their guests.
    to_store: Vec<(&'a String, &'a Host)>,
}

impl<'a> BootChanges<'a> {
    /// Compares the boot IDs of `hosts`, which are sorted by name, with the stored ones.
    pub(crate) fn find(
        policy: &Policy,
        stored: &Stored,
        facts: &Facts,
        hosts: &[(&'a String, &'a Host)],
    ) -> BootChanges<'a> {
        let mut changes = BootChanges::default();
        let are_lookups_faster = hosts.len() * SPARSE_RATIO < stored.hosts.len();
        let mut remaining_records = stored.hosts.iter().peekable();
        for &(name, host) in hosts {
            // Both branches find the same record. `seek` advances the sorted iterator to that name.
            let record = if are_lookups_faster {
                stored.hosts.get(name)
            } else {
                seek(&mut remaining_records, name)
            };
            let stored_boot_id = record.and_then(|record| record.boot_id.as_ref());
            if !reports_new_boot_id(host, stored_boot_id) {
                continue;
            }

            let is_new_host = stored_boot_id.is_none();
            if is_new_host {
                // A host beyond the limit is still new in a later step, and is stored then.
                if changes.to_store.len() < FIRST_BOOT_IDS_MAX {
                    changes.to_store.push((name, host));
                }
                continue;
            }
            // An operator who abandons a host's incident takes that host over.
            let is_abandoned = record.is_some_and(|record| record.is_abandoned);
            let is_only_observed = policy.mode_of(&host.cluster) == Mode::Observe;
            let may_start_guests = !is_abandoned && !is_only_observed && facts.decider.has_nova;
            if may_start_guests {
                changes.rebooted.push(name.clone());
            } else {
                changes.to_store.push((name, host));
            }
        }
        changes
    }

    /// Whether `FIRST_BOOT_IDS_MAX` was reached, so that some new hosts may have been skipped.
    pub(crate) fn may_be_incomplete(&self) -> bool {
        self.to_store.len() >= FIRST_BOOT_IDS_MAX
    }

    /// Writes the boot IDs that need no further action to the hosts' records, and has the report commit them.
    pub(crate) fn store_boot_ids(&self, stored: &mut Stored, report: &mut Report) {
        for &(name, host) in &self.to_store {
            let record = stored.hosts.entry(name.clone()).or_default();
            record.boot_id.clone_from(&host.boot_id);
            report.write_host(name, record);
        }
    }
}

/// Whether this is a running compute host, and it reports a boot ID other than the stored one.
fn reports_new_boot_id(host: &Host, stored_boot_id: Option<&String>) -> bool {
    let Some(boot_id) = &host.boot_id else {
        return false;
    };
    stored_boot_id != Some(boot_id) && host.is_compute && host.is_alive()
}

impl Turn<'_> {
    /// Whether the host has rebooted and the guests stopped by that reboot are not known yet.
    pub(crate) fn has_unhandled_reboot(&self) -> bool {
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
    /// The IDs of their instances.
    pub(crate) stopped: BTreeSet<String>,
}

/// Returns the guests that a reboot has stopped, once for each reboot. Call this in every step.
///
/// Returns None if the host has not rebooted, if its guest list has been requested but has not arrived, or if no guest
/// was running.
pub(crate) fn poll_for_reboot(turn: &mut Turn<'_>) -> Option<Reboot> {
    let is_up_after_reboot = turn.has_unhandled_reboot() && turn.case.host.is_alive();
    if !is_up_after_reboot {
        turn.memory.observed.forget_new_boot();
        return None;
    }

    // `on_new_boot` returns the time of its first call for this boot.
    let noticed_at = turn.memory.observed.on_new_boot(turn.timer.now);
    let has_waited_enough = turn.timer.age(noticed_at) >= LIST_WAIT;
    let list = match turn.guests_since(noticed_at) {
        Some(list) if list.is_complete || has_waited_enough => list,
        _ => {
            turn.poll_guests();
            return None;
        }
    };
    let stopped: BTreeSet<String> = list
        .guests
        .iter()
        .filter(|guest| was_stopped_by_reboot(guest, list))
        .map(|guest| guest.instance.clone())
        .collect();

    turn.case.record.relisted_at = stopped_guests_listed_at(list);
    let ended_boot = turn.case.record.boot_id.take();
    mark_boot_as_handled(turn);

    if stopped.is_empty() {
        return None;
    }
    Some(Reboot {
        ended_boot,
        stopped,
    })
}

/// When the agent first listed the guests that are stopped after the boot.
///
/// The agent dates each guest's state from when it first reported it. After a boot, all stopped guests therefore seem
/// to have just stopped. That time is stored, so that it is not mistaken for a real stop later.
fn stopped_guests_listed_at(list: &GuestList) -> Option<UtcTime> {
    let inactive = list.guests.iter().filter(|guest| !guest.is_active());
    inactive.map(|guest| guest.since).max()
}

/// Stores the new boot ID, so that the same reboot is not found again.
fn mark_boot_as_handled(turn: &mut Turn<'_>) {
    turn.case.record.boot_id = turn.case.host.boot_id.clone();
    turn.memory.observed.forget_new_boot();
}

/// Whether the guest ran before the reboot, and is not known to have run since.
fn was_stopped_by_reboot(guest: &Guest, list: &GuestList) -> bool {
    if guest.state == GuestState::Stopped {
        // `interrupted` tells these guests from those that their owners had stopped earlier.
        return list.interrupted.contains(&guest.instance);
    }
    // The guest is listed as running, for example. A complete list shows the new boot, so it really is. An incomplete
    // list may still show the old boot, which has taken the guest down with it.
    !list.is_complete
}
