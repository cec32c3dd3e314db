//! Changes the fields of an [`Incident`] that decide whether a host counts as fenced, and whether it may boot.
//!
//! Two writers follow from a mistake in one of them, so no other module assigns them. They stay public for the programs
//! that show an incident, and the test `only_transitions_assign_the_safety_fields` enforces the rule.

use std::collections::BTreeMap;

use ha_model::UtcTime;

use super::boot_risk::{BootRisk, RiskKind};
use super::queue::Queued;
use super::records::{Blocklist, Fence, FencedBy, Incident};
use super::states::OffCause;

/// The host's power.
impl Incident {
    pub(crate) fn on_power_off_sent(&mut self, level: String) {
        self.off_cause.get_or_insert(OffCause::Fence);
        if !self.levels_off.contains(&level) {
            self.levels_off.push(level);
        }
    }

    pub(crate) fn on_found_off(&mut self, now: UtcTime) {
        self.found_off_at.get_or_insert(now);
    }

    pub(crate) fn on_found_on(&mut self) {
        self.found_off_at = None;
    }

    pub(crate) fn set_off_cause(&mut self, cause: Option<OffCause>) {
        self.off_cause = cause;
    }

    /// The host has power, so the cause of its last power-off no longer counts.
    pub(crate) fn on_powered(&mut self, now: UtcTime) {
        if self.off_cause.take().is_some() {
            self.powered_at = Some(now);
        }
    }

    pub(crate) fn on_host_responds(&mut self) {
        self.silenced_at = None;
    }

    /// Has a level that got no `off` powered on after all others.
    pub(crate) fn plan_last_power_on(&mut self, level: &String) {
        if !self.levels_off.contains(level) {
            // Levels are powered on in reverse order.
            self.levels_off.insert(0, level.clone());
        }
    }

    /// The host may run from now on, so the incident no longer counts on its being off.
    pub(crate) fn begin_power_on(&mut self, first_level: Option<&String>) {
        self.found_off_at = None;
        let was_fenced = self.fence.take().is_some();
        // The fence was confirmed without an `off`, for example by an operator.
        if was_fenced && self.levels_off.is_empty() {
            self.levels_off.extend(first_level.cloned());
        }
    }

    pub(crate) fn on_level_powered_on(&mut self, level: &str, now: UtcTime) {
        self.levels_off.retain(|other| other != level);
        if self.levels_off.is_empty() {
            self.on_powered(now);
        }
    }

    /// The host is starting by itself, so its BMC needs no `on`. External levels such as PDU outlets still do, because
    /// the host may be running on only some of its outlets.
    pub(crate) fn leave_on(&mut self, external_levels: &[String]) {
        self.fence = None;
        self.levels_off
            .retain(|level| external_levels.contains(level));
    }
}

/// The fence.
impl Incident {
    pub(crate) fn confirm_fence(&mut self, by: FencedBy, boot_id: Option<String>, now: UtcTime) {
        self.fenced_at.get_or_insert(now);
        self.fenced_boot_id = boot_id;
        self.tried_return_at = None;
        if !matches!(by, FencedBy::Storage(_)) {
            self.silenced_at.get_or_insert(now);
        }
        self.fenced_by = Some(by.clone());
        self.fence = Some(Fence { at: now, by });
        if let Some(blocklist) = &mut self.blocklist {
            blocklist.is_precaution = false;
        }
    }

    /// The host may be running, so nothing more is evacuated on the strength of the last confirmation.
    pub(crate) fn revoke_fence(&mut self) {
        self.fence = None;
    }

    /// The host is running and stays on, so no level needs an `on`. Its blocklist entries remain to be removed.
    pub(crate) fn give_up_fence(&mut self) {
        self.fence = None;
        self.levels_off.clear();
    }

    /// Someone else has put the host back in service, so nothing of the fence remains to be undone.
    pub(crate) fn discard_fence(&mut self) {
        self.give_up_fence();
        self.blocklist = None;
    }

    /// Resets what the incident knows of its earlier fence, and of the host's return from it.
    pub(crate) fn forget_fence_and_return(&mut self) {
        self.approval = None;
        self.fenced_at = None;
        self.kdump_at = None;
        self.migration_floor = None;
        self.tried_return_at = None;
        self.returns = 0;
        self.unrequested_boots = 0;
        self.silenced_at = None;
        self.open_records = 0;
        self.is_cycling = false;
        self.boot_risks = None;
    }

    /// Moves the times that lie in the future, after the clock was set back, to `now`.
    pub(crate) fn clamp_fence_times(&mut self, now: UtcTime) {
        let times = [
            self.found_off_at.as_mut(),
            self.fenced_at.as_mut(),
            self.silenced_at.as_mut(),
            self.powered_at.as_mut(),
            self.fence.as_mut().map(|fence| &mut fence.at),
        ];
        for time in times.into_iter().flatten() {
            *time = now.min(*time);
        }
    }
}

/// The entries in Ceph's blocklist.
impl Incident {
    pub(crate) fn on_blocklist_sent(&mut self, blocklist: Blocklist) {
        self.blocklist = Some(Blocklist {
            is_unconfirmed: true,
            ..blocklist
        });
    }

    pub(crate) fn on_blocklist_read(&mut self, lacks_entry: bool) {
        if let Some(blocklist) = &mut self.blocklist {
            blocklist.is_unconfirmed = lacks_entry;
        }
    }

    pub(crate) fn on_blocklist_removed(&mut self) {
        self.blocklist = None;
    }

    pub fn on_blocklist_removal_failed(&mut self) {
        if let Some(blocklist) = &mut self.blocklist {
            blocklist.has_removal_failed = true;
        }
    }
}

/// What could make the host's boot unsafe.
impl Incident {
    pub(crate) fn on_boot_risks_surveyed(&mut self, risks: Vec<BootRisk>) {
        self.boot_risks = Some(risks);
    }

    /// An operator has removed the risks of this kind, or accepts them.
    pub(crate) fn waive_boot_risks(&mut self, kind: RiskKind) {
        if let Some(risks) = &mut self.boot_risks {
            risks.retain(|risk| risk.kind != kind);
        }
    }

    /// The host is not fenced or is back, so a later fence needs a survey of its own.
    pub(crate) fn forget_boot_risks(&mut self) {
        self.boot_risks = None;
    }

    /// Records that the queues hold no request for the instances that have left so far.
    pub(crate) fn clear_queue(&mut self) {
        for departure in self.departures.values_mut() {
            departure.queued = Queued::Nothing;
        }
    }

    /// Records the same for these instances only, unless one has left again since the evacuation with the given ID.
    pub(crate) fn on_requests_purged(&mut self, purged: &BTreeMap<String, u64>) {
        for (id, departure) in &mut self.departures {
            if purged.get(id) == Some(&departure.migration) {
                departure.queued = Queued::Nothing;
            }
        }
    }
}
