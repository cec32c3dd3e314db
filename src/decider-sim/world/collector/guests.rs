//! Imitates what the database knows about the guests of one host.
//!
//! The host's agent reports each change of a guest as an event, at once. It also sends a complete list of its guests
//! every 30 s, and right after a gap in its reports. The database keeps the last reported states while the agent is
//! silent, but they are then no longer *current*.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    CRASH_AGE_MAX, Guest, GuestDevices, GuestState, INTERRUPTION_AGE_MAX, SHUTDOWN_SLACK,
};
use ha_model::UtcTime;

use crate::world::faults::HostFault;
use crate::world::machine::Machine;
use crate::world::{Seconds, seconds};

/// The interval between complete lists of a host's guests.
const POLL_INTERVAL: Seconds = 30;
/// How long a guest's state stays valid.
const GUEST_VALIDITY: Seconds = 3 * POLL_INTERVAL;

/// The reported guests of one host. Times of the type `Seconds` are by the simulation's clock, and those of the type
/// `UtcTime` by the database's clock, which a test can shift.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct GuestReports {
    /// By instance ID.
    states: BTreeMap<String, ReportedState>,
    pub are_current: bool,
    /// When `states` was last brought up to date.
    updated_at: Seconds,
    /// When the agent last sent a complete list.
    pub polled_at: UtcTime,
    crashed: BTreeSet<String>,
    hung: BTreeSet<String>,
    halted: BTreeSet<String>,
    /// The guests that were active at the end of the previous boot, and have not been seen active since.
    pub interrupted: BTreeSet<String>,
    /// When the `interrupted` guests were found stopped; None once the host has an active guest again.
    idle_since: Option<Seconds>,
    /// When each guest's state last changed. For a stopped guest, that is when it stopped.
    changed_at: BTreeMap<String, Seconds>,
    /// When each guest was last reported as active before its latest stop.
    ran_until: BTreeMap<String, UtcTime>,
    /// When a guest was last reported as stopped or paused, or the list last shrank.
    lost_guest_at: Option<Seconds>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ReportedState {
    state: GuestState,
    since: UtcTime,
}

impl GuestReports {
    pub(super) fn new(now: Seconds, clock: UtcTime) -> Self {
        GuestReports {
            states: BTreeMap::new(),
            are_current: false,
            updated_at: now,
            polled_at: clock,
            crashed: BTreeSet::new(),
            hung: BTreeSet::new(),
            halted: BTreeSet::new(),
            interrupted: BTreeSet::new(),
            idle_since: None,
            changed_at: BTreeMap::new(),
            ran_until: BTreeMap::new(),
            lost_guest_at: None,
        }
    }

    /// Stores what the agent on `agent_host` reports in this second about the guests of `hypervisor`. The two are the
    /// same machine, unless the agent reads the wrong libvirt.
    pub(super) fn receive(
        &mut self,
        agent_host: &Machine,
        hypervisor: &Machine,
        now: Seconds,
        clock: UtcTime,
    ) {
        if agent_host.faults.has(HostFault::LibvirtHung) {
            self.are_current = false;
            return;
        }
        let is_after_gap = !self.are_current;
        self.are_current = true;

        let seconds_since_poll = now.rem_euclid(POLL_INTERVAL);
        let sends_complete_list = is_after_gap || seconds_since_poll == 0;
        if agent_host.faults.has(HostFault::LosesEvents) && !sends_complete_list {
            return;
        }
        let have_states_expired = is_after_gap && now - self.updated_at > GUEST_VALIDITY;
        if have_states_expired || !self.has_same_states_as(hypervisor) {
            self.replace_states(hypervisor, now, clock, have_states_expired);
        }
        self.updated_at = now;
        self.polled_at = clock.before(seconds_since_poll as f64);
        self.forget_ended_interruptions(hypervisor);
        if sends_complete_list {
            self.hung.clone_from(&hypervisor.hung_guests);
        }
        // Comparing first saves an allocation for each host in each second.
        if self.halted != hypervisor.halted {
            self.halted.clone_from(&hypervisor.halted);
        }
        if !self.crashed.iter().eq(hypervisor.crashed.keys()) {
            self.crashed = hypervisor.crashed.keys().cloned().collect();
            self.lost_guest_at = Some(now);
        }
    }

    fn has_same_states_as(&self, hypervisor: &Machine) -> bool {
        let stored = self.states.iter().map(|(id, stored)| (id, &stored.state));
        stored.eq(&hypervisor.guests)
    }

    /// Copies the guests' true states. An unchanged state keeps its start time, unless it had expired.
    fn replace_states(
        &mut self,
        hypervisor: &Machine,
        now: Seconds,
        clock: UtcTime,
        have_states_expired: bool,
    ) {
        let previous_update = clock.before((now - self.updated_at) as f64);
        let previous_states = std::mem::take(&mut self.states);
        for (id, &state) in &hypervisor.guests {
            let mut since = clock;
            match previous_states.get(id) {
                Some(previous) if previous.state != state => {
                    self.changed_at.insert(id.clone(), now);
                    if state == GuestState::Stopped {
                        self.ran_until.insert(id.clone(), previous_update);
                    }
                }
                Some(previous) if !have_states_expired => since = previous.since,
                _ => {}
            }
            if matches!(state, GuestState::Stopped | GuestState::Paused) && since == clock {
                self.lost_guest_at = Some(now);
            }
            self.states
                .insert(id.clone(), ReportedState { state, since });
        }
        if self.states.len() < previous_states.len() {
            self.lost_guest_at = Some(now);
        }
    }

    /// After a reboot, records the guests that it interrupted: those that were active when the previous boot ended, or
    /// that stopped so shortly before that the shutdown probably stopped them.
    ///
    /// If the host reboots again soon, before any guest has run, the first list is kept. Otherwise the second reboot
    /// would replace it with an empty one.
    pub(super) fn note_reboot(&mut self, previous_boot_ended_at: Seconds, now: Seconds) {
        let has_recent_list = self
            .idle_since
            .is_some_and(|at| now - at < seconds(INTERRUPTION_AGE_MAX));
        if has_recent_list {
            return;
        }
        let shutdown_began = previous_boot_ended_at - seconds(SHUTDOWN_SLACK);
        self.interrupted.clear();
        for (id, stored) in &self.states {
            let has_just_stopped = self
                .changed_at
                .get(id)
                .is_some_and(|at| *at >= shutdown_began);
            if stored.state != GuestState::Stopped || has_just_stopped {
                self.interrupted.insert(id.clone());
            }
        }
        self.idle_since = Some(now);
    }

    /// A guest no longer counts as interrupted once it is active again, or has left the host.
    fn forget_ended_interruptions(&mut self, hypervisor: &Machine) {
        if self.idle_since.is_some() && hypervisor.has_active_domain() {
            self.idle_since = None;
        }
        self.interrupted
            .retain(|id| hypervisor.guests.get(id) == Some(&GuestState::Stopped));
    }

    /// The time of the latest I/O error or hang, or of a crash or a recent loss of a guest.
    pub(super) fn troubled_at(&self, now: Seconds) -> Option<Seconds> {
        let mut states = self.states.values();
        let has_io_error = states.any(|stored| stored.state == GuestState::IoError);
        if self.are_current && (has_io_error || !self.hung.is_empty()) {
            return Some(now);
        }
        let has_crash = !self.crashed.is_empty();
        self.lost_guest_at
            .filter(|at| has_crash || now - at <= seconds(CRASH_AGE_MAX))
    }

    /// The IDs of the instances whose guests were last reported as running.
    pub(super) fn running(&self) -> impl Iterator<Item = &String> {
        self.states
            .iter()
            .filter(|(_, stored)| stored.state == GuestState::Running)
            .map(|(id, _)| id)
    }

    /// Returns the reports of the instances that `is_wanted` selects. Disks and devices are left empty, because they
    /// are not stored here.
    pub(super) fn select(&self, host: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<Guest> {
        let mut reports = Vec::new();
        for (id, stored) in &self.states {
            if !is_wanted(id) {
                continue;
            }
            reports.push(Guest {
                instance: id.clone(),
                host: host.to_owned(),
                state: stored.state,
                is_current: self.are_current,
                since: stored.since,
                disks: None,
                rbd_monitors: Vec::new(),
                rbd_fsids: Vec::new(),
                starts_on_boot: false,
                nova_storage: None,
                devices: GuestDevices::default(),
                has_crashed: self.crashed.contains(id),
                has_stopped_itself: stored.state == GuestState::Stopped && self.halted.contains(id),
                is_hung: self.hung.contains(id),
                ran_until: self.ran_until.get(id).copied(),
            });
        }
        reports
    }
}
