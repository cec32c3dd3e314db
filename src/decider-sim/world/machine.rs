//! Models the true state of one physical host with its guests, BMC and PDU outlets.
//!
//! A *fence level* is one way to switch the host's power: `bmc` for its management controller, or `pdu` for the outlets
//! that feed it. *Mains* is the power at those outlets. Without it, the BMC is dead too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_decider_core::{Devices, GuestState, Hosting, Power, Safeguards};

use super::Seconds;
use super::event_log::EventLog;
use super::faults::HostFault::*;
use super::faults::{Faults, HostFault};
use super::storage_probes::StorageProbes;

/// The fence levels that switch a host's power.
pub(crate) const LEVELS: [&str; 2] = [BMC, PDU];
const BMC: &str = "bmc";
const PDU: &str = "pdu";

/// The usual time from power-on until the host answers pings and its agent reports.
pub(crate) const BOOT_TIME: Seconds = 90;
/// The time from a kernel panic until the crash kernel sends its first kdump notice.
const KDUMP_DELAY: Seconds = 20;
/// The interval of `fence_kdump_send`.
const KDUMP_INTERVAL: Seconds = 10;
/// How long a glitching BMC reports off: the rest of the second in which it gets the command, and the next one.
const GLITCH_TIME: Seconds = 2;

/// An orderly shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Announced {
    Reboot(Seconds),
    Poweroff { is_empty: bool },
}

/// The host's power and boot state. `Dumping` means that the crash kernel is writing a dump.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Run {
    Off,
    Booting { until: Seconds },
    Up { since: Seconds },
    Dumping { since: Seconds, until: Seconds },
}

/// What a BMC does when its power returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RestorePolicy {
    AlwaysOn,
    AlwaysOff,
    Previous,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Machine {
    /// The host's index, which determines its system UUID and when it reports to Nova.
    pub index: u32,
    pub cluster: String,
    pub is_compute: bool,
    /// Whether the host pings the others.
    pub is_observer: bool,
    pub is_on_storage_network: bool,
    pub domains: Vec<String>,
    pub roles: Vec<String>,
    /// The host's addresses as `ADDRESS/PREFIX`. The host's Ceph clients use the first address. The agent does not
    /// report /32 addresses.
    pub addresses: Vec<String>,
    pub devices: Devices,
    /// If the host runs a Ceph monitor and an OSD, the last second in which the rest of the cluster heard from them.
    pub ceph_heard_at: Option<Seconds>,
    /// If the host runs a Ceph metadata server, the last second in which the cluster heard from it.
    pub metadata_server_heard_at: Option<Seconds>,
    /// The last second in which a guest sent a keepalive to a monitor, unless it has closed its session.
    pub client_heard_at: Option<Seconds>,
    pub faults: Faults<HostFault>,
    pub storage_probes: StorageProbes,
    /// The host's cell and storage. If `nova_storage` is empty, the host has every instance's storage.
    pub hosting: Hosting,
    /// Nova's path for a shared instances directory, if the agent reports it.
    pub instances_path: Option<String>,
    /// The storage that the agent reports if `hosting` names none. It is filled when a guest in a shared instances
    /// directory is evacuated to this host.
    pub(super) inferred_storage: Vec<String>,
    /// The other machine whose libvirt the agent reads by mistake.
    pub libvirt_host: Option<String>,
    pub event_log: EventLog,
    pub run: Run,
    pub restore_policy: RestorePolicy,
    pub boot_time: Seconds,
    /// How many times the host has finished booting.
    pub boots: u32,
    /// The last second in which the host had no power.
    pub was_off_at: Option<Seconds>,
    /// The last second in which the host's guests could not have worked.
    pub troubled_at: Seconds,
    /// Maximum number of guests that the scheduler places on the host.
    pub slots: usize,
    /// The reboot or power-off that the agent announced before the current downtime.
    pub announced: Option<Announced>,
    /// The libvirt domains by instance.
    pub guests: BTreeMap<String, GuestState>,
    /// The guests that stay off after a boot even under the fault `guests-start-on-boot`.
    pub without_autostart: BTreeSet<String>,
    /// The guests that are being migrated to this host. They cannot write, and do not outlive a reboot.
    pub incoming: BTreeSet<String>,
    /// When each guest that is down because of a crash went down.
    pub crashed: BTreeMap<String, Seconds>,
    /// The guests whose QEMU hangs, although libvirt has them as running.
    pub(crate) hung_guests: BTreeSet<String>,
    /// The guests that the agent has seen shut down from inside.
    pub(crate) halted: BTreeSet<String>,
    /// Whether the decider has put the host into maintenance at the end of a drain, as opposed to an operator.
    pub is_drained: bool,
    /// Whether the host is a member of Nova's broker.
    pub(super) runs_broker: bool,
    /// Whether nova-compute has yet to run its start-up code.
    pub is_nova_compute_starting: bool,
    /// Whether a person or a thermal trip has switched the host off, and nobody has asked for its return.
    pub(crate) is_left_off: bool,
    /// Whether its BMC has been unreachable since then, as it would be after a loss of the mains.
    pub(crate) was_bmc_silent_while_off: bool,
    /// Whether the host's PDU outlets are switched off.
    is_outlet_off: bool,
    /// Whether the last command to the BMC was `off`, regardless of its effect.
    was_last_command_off: bool,
    /// For how many more seconds a glitching BMC reports off.
    glitch_seconds_left: Seconds,
    /// Whether the host was on when it last lost its mains.
    was_on_before_mains_loss: bool,
}

impl Machine {
    pub fn new(index: u32, is_compute: bool, now: Seconds) -> Self {
        let levels = if is_compute {
            vec![BMC.to_owned()]
        } else {
            Vec::new()
        };
        Machine {
            index,
            cluster: String::new(),
            is_compute,
            is_observer: !is_compute,
            is_on_storage_network: true,
            domains: Vec::new(),
            roles: Vec::new(),
            addresses: vec![format!("10.0.{}.{}/16", index / 250, index % 250 + 1)],
            devices: Devices {
                levels,
                external: Vec::new(),
                has_kdump: false,
                has_ceph: false,
                storage: None,
            },
            ceph_heard_at: None,
            metadata_server_heard_at: None,
            client_heard_at: None,
            faults: Faults::default(),
            storage_probes: StorageProbes::default(),
            hosting: Hosting::default(),
            instances_path: None,
            inferred_storage: Vec::new(),
            libvirt_host: None,
            event_log: EventLog::default(),
            run: Run::Up { since: now },
            restore_policy: RestorePolicy::AlwaysOn,
            boot_time: BOOT_TIME,
            boots: 1,
            was_off_at: None,
            troubled_at: now,
            slots: usize::MAX,
            announced: None,
            guests: BTreeMap::new(),
            without_autostart: BTreeSet::new(),
            incoming: BTreeSet::new(),
            crashed: BTreeMap::new(),
            hung_guests: BTreeSet::new(),
            halted: BTreeSet::new(),
            is_drained: false,
            runs_broker: false,
            is_nova_compute_starting: false,
            is_left_off: false,
            was_bmc_silent_while_off: false,
            is_outlet_off: false,
            was_last_command_off: false,
            glitch_seconds_left: 0,
            was_on_before_mains_loss: true,
        }
    }

    /// Returns the cell and storage that the agent reports. If the host has lost the mount of Nova's instances
    /// directory, that directory is on a local disk.
    pub(super) fn reported_hosting(&self) -> Hosting {
        if self.faults.has(StorageUnreported) {
            return Hosting::default();
        }
        let mut hosting = self.hosting.clone();
        if self.faults.has(MountLost) {
            hosting.nova_storage = vec!["local:sda".to_owned()];
        } else if hosting.nova_storage.is_empty() {
            hosting.nova_storage.clone_from(&self.inferred_storage);
        }
        hosting
    }

    pub(super) fn safeguards(&self) -> Safeguards {
        Safeguards {
            prevents_autostart: !self.faults.has(GuestsStartOnBoot),
            requires_mount: !self.faults.has(NovaIgnoresMount),
        }
    }

    pub fn system_uuid(&self) -> String {
        uuid_of_host(self.index)
    }

    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses
            .iter()
            .map(|address| address.split('/').next().unwrap().parse().unwrap())
    }

    /// The system UUID that a fence level reports.
    pub(crate) fn uuid_at(&self, level: &str) -> Option<String> {
        if level != BMC || self.faults.has(BmcWithoutUuid) {
            None
        } else if self.faults.has(BmcMiswired) {
            // The BMC belongs to the next host.
            Some(uuid_of_host(self.index + 1))
        } else if self.faults.has(BmcOwnUuid) {
            Some("99999999-1a1b-2a2b-8000-999999999999".to_owned())
        } else if self.faults.has(BmcSwapsUuid) {
            // The host's own UUID in upper case, with the bytes of the first three fields reversed.
            Some(format!("0D0C0B0A-1B1A-2B2A-8000-{:012X}", self.index))
        } else {
            Some(self.system_uuid())
        }
    }

    /// Whether the host is in an operator's maintenance, and not in that of a drain.
    pub(crate) fn is_being_serviced(&self) -> bool {
        self.faults.has(Maintenance) && !self.is_drained
    }

    /// Whether the host has booted, and is neither hung nor frozen.
    pub(crate) fn runs_daemons(&self) -> bool {
        matches!(self.run, Run::Up { .. }) && !self.faults.has_any(&[Hung, Frozen])
    }

    /// Whether the host runs and its own path to the storage works, so that its guests can work.
    pub(crate) fn is_working(&self) -> bool {
        self.runs_daemons() && !self.faults.has(StorageCut)
    }

    /// Whether the host's daemons reach the control plane.
    pub(crate) fn is_connected(&self) -> bool {
        self.runs_daemons() && !self.faults.has(ManagementCut)
    }

    /// Whether the host's monitoring agent runs and reaches the collector.
    pub(crate) fn sends_readings(&self) -> bool {
        self.is_connected() && !self.faults.has_any(&[AgentCrashed, AgentStopped])
    }

    /// Whether nova-compute runs and reaches the control plane.
    pub(crate) fn reaches_nova(&self) -> bool {
        let awaits_mount = self.faults.has(MountLost) && !self.faults.has(NovaIgnoresMount);
        self.is_connected() && !self.faults.has(NovaComputeStopped) && !awaits_mount
    }

    /// Whether nova-compute has finished starting, and serves its queue.
    pub(super) fn takes_requests(&self) -> bool {
        self.reaches_nova() && !self.is_nova_compute_starting
    }

    /// Whether any guest process exists, not counting that of an incoming migration.
    pub(crate) fn runs_a_guest(&self) -> bool {
        self.guests.keys().any(|id| self.may_run(id))
    }

    /// Whether any domain is not stopped, including that of an incoming migration.
    pub(super) fn has_active_domain(&self) -> bool {
        self.guests
            .values()
            .any(|state| *state != GuestState::Stopped)
    }

    /// Whether the host serves nobody: neither the collector nor Nova hears from it, and it runs no guest.
    pub(crate) fn is_lost_and_idle(&self) -> bool {
        !self.sends_readings() && !self.reaches_nova() && !self.runs_a_guest()
    }

    /// Whether pings pass on the management network and on the storage network.
    pub(crate) fn networks(&self, now: Seconds) -> [bool; 2] {
        let has_kernel = match self.run {
            Run::Up { .. } => !self.faults.has(Frozen),
            Run::Dumping { since, .. } => {
                self.faults.has(KdumpAnswersPings) && now >= since + KDUMP_DELAY
            }
            Run::Off | Run::Booting { .. } => false,
        };
        [
            has_kernel && !self.faults.has(ManagementCut),
            has_kernel && self.is_on_storage_network && !self.faults.has(StorageCut),
        ]
    }

    /// Whether a guest process exists. A guest on a frozen or isolated host counts, because it can resume writing at
    /// any time.
    pub(crate) fn may_run(&self, instance: &str) -> bool {
        let state = self.guests.get(instance);
        state.is_some_and(|state| *state != GuestState::Stopped)
            && !self.incoming.contains(instance)
    }

    /// Whether the guest's CPUs run, and it has no I/O errors.
    pub(crate) fn executes(&self, instance: &str) -> bool {
        self.guests.get(instance) == Some(&GuestState::Running)
            && !self.hung_guests.contains(instance)
    }

    /// Whether the guest is paused, or its QEMU hangs.
    pub(crate) fn is_stuck(&self, instance: &str) -> bool {
        self.guests.get(instance) == Some(&GuestState::Paused)
            || self.hung_guests.contains(instance)
    }

    /// Stops a guest at its own request.
    pub(super) fn shut_down_from_inside(&mut self, instance: &str) {
        self.guests.insert(instance.to_owned(), GuestState::Stopped);
        self.halted.insert(instance.to_owned());
    }

    pub(crate) fn starts_on_boot(&self, instance: &str) -> bool {
        self.faults.has(GuestsStartOnBoot)
            && self.guests.contains_key(instance)
            && !self.without_autostart.contains(instance)
    }

    pub(crate) fn sends_kdump_notice(&self, now: Seconds) -> bool {
        let Run::Dumping { since, .. } = self.run else {
            return false;
        };
        now >= since + KDUMP_DELAY && (now - since) % KDUMP_INTERVAL == 0
    }

    /// Stops the running kernel, which also stops all guests and clears all software faults.
    pub(crate) fn halt(&mut self, next: Run) {
        self.run = next;
        self.crashed.clear();
        self.hung_guests.clear();
        self.halted.clear();
        for id in std::mem::take(&mut self.incoming) {
            self.guests.remove(&id);
        }
        for state in self.guests.values_mut() {
            *state = GuestState::Stopped;
        }
        let software_faults = [Hung, Frozen, AgentCrashed, NovaComputeStopped, LibvirtHung];
        self.faults.clear(&software_faults);
    }

    pub fn power_on(&mut self, now: Seconds) {
        if self.run == Run::Off && self.has_mains() {
            let until = now + self.boot_time;
            self.run = Run::Booting { until };
            self.is_left_off = false;
        }
    }

    /// Switches the host off while it keeps its mains. Its BMC logs `event`, unless the host is off already.
    pub(super) fn leave_off(&mut self, event: &str, now: Seconds) {
        if self.run != Run::Off {
            self.event_log.change(&[event], now);
            self.is_left_off = true;
            self.was_bmc_silent_while_off = false;
            self.halt(Run::Off);
        }
    }

    /// Cuts the mains so briefly that the BMC outlasts it, and logs it. The host stays off.
    pub(super) fn lose_power(&mut self, now: Seconds) {
        if self.run != Run::Off {
            self.event_log.change(&["mains-lost"], now);
        }
        self.halt(Run::Off);
    }

    /// Switches the host's outlets off at the PDU.
    pub(super) fn switch_outlet_off_by_hand(&mut self, now: Seconds) {
        self.is_left_off = self.run != Run::Off;
        self.switch(PDU, Power::Off, now);
    }

    /// Advances one second, and returns whether the host has just booted.
    pub fn tick(&mut self, now: Seconds) -> bool {
        if self.glitch_seconds_left > 0 {
            self.glitch_seconds_left -= 1;
        }
        if !self.is_working() || self.storage_probes.loses_a_service() {
            self.troubled_at = now;
        }
        self.update_ceph_contacts(now);
        // A guest counts as crashed only while its domain stays stopped.
        self.crashed
            .retain(|id, _| self.guests.get(id) == Some(&GuestState::Stopped));
        self.hung_guests
            .retain(|id| self.guests.get(id) == Some(&GuestState::Running));
        // Only the agent's process remembers who has asked for a shutdown.
        let has_agent = !self.faults.has_any(&[AgentCrashed, AgentStopped]);
        self.halted
            .retain(|id| has_agent && self.guests.get(id) == Some(&GuestState::Stopped));
        self.advance_boot(now)
    }

    /// Moves on from a finished crash dump or boot. Returns whether the host has just booted.
    fn advance_boot(&mut self, now: Seconds) -> bool {
        match self.run {
            Run::Off => {
                self.was_off_at = Some(now);
                self.was_bmc_silent_while_off |= self.power_reported_by_bmc().is_none();
            }
            Run::Dumping { until, .. } if now >= until => {
                let until = now + self.boot_time;
                self.run = Run::Booting { until };
            }
            Run::Booting { until } if now >= until && !self.faults.has(FailsToBoot) => {
                self.finish_boot(now);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Records which of the host's Ceph daemons and clients the cluster has heard from in this second.
    fn update_ceph_contacts(&mut self, now: Seconds) {
        let runs_osd = self.ceph_heard_at.is_some();
        let is_osd_reachable = self.is_working() || self.faults.has(OsdStaysUp);
        if runs_osd && is_osd_reachable {
            self.ceph_heard_at = Some(now);
        }
        if !self.is_working() {
            return;
        }
        let runs_metadata_server = self.metadata_server_heard_at.is_some();
        if runs_metadata_server {
            self.metadata_server_heard_at = Some(now);
        }
        // A working host whose last guest has stopped has closed its sessions.
        self.client_heard_at = self.has_active_domain().then_some(now);
    }

    fn finish_boot(&mut self, now: Seconds) {
        self.run = Run::Up { since: now };
        self.boots += 1;
        self.announced = None;
        self.is_nova_compute_starting = true;
        self.faults.clear(&[AgentStopped]);
        if self.faults.has(GuestsStartOnBoot) {
            for (id, state) in &mut self.guests {
                if !self.without_autostart.contains(id) {
                    *state = GuestState::Running;
                }
            }
        }
    }

    /// Returns the power state that a fence level reports; None if the level cannot be reached.
    pub(crate) fn power_at(&self, level: &str) -> Option<Power> {
        if level == BMC {
            self.power_reported_by_bmc()
        } else if self.faults.has(PduDead) {
            None
        } else if self.is_outlet_off {
            Some(Power::Off)
        } else {
            Some(Power::On)
        }
    }

    fn power_reported_by_bmc(&self) -> Option<Power> {
        if !self.has_mains() || self.faults.has_any(&[BmcDead, BmcHangs]) {
            return None;
        }
        let is_off = if self.faults.has_any(&[BmcLies, BmcMiswired]) {
            // Such a BMC reports its last command, regardless of the host.
            self.was_last_command_off
        } else {
            let is_glitching = self.glitch_seconds_left > 0;
            self.run == Run::Off || self.faults.has(BmcAlwaysReportsOff) || is_glitching
        };
        Some(if is_off { Power::Off } else { Power::On })
    }

    /// Whether a fence level is reachable, and does what it is told.
    pub(crate) fn obeys(&self, level: &str) -> bool {
        let defects = [
            BmcLies,
            BmcIgnoresOff,
            BmcGlitches,
            BmcAlwaysReportsOff,
            BmcMiswired,
        ];
        let is_defective = level == BMC && self.faults.has_any(&defects);
        self.power_at(level).is_some() && !is_defective
    }

    /// Powers the host on or off through a reachable fence level.
    pub(crate) fn switch(&mut self, level: &str, power: Power, now: Seconds) {
        let is_off = power == Power::Off;
        if level != BMC {
            self.change_mains(now, |machine| machine.is_outlet_off = is_off);
            return;
        }
        // A defective BMC changes what it reports, even though it leaves the host's power alone.
        self.was_last_command_off = is_off;
        if is_off && self.faults.has(BmcGlitches) {
            self.glitch_seconds_left = GLITCH_TIME;
        }
        if !self.obeys(level) {
            return;
        }
        match power {
            Power::Off => self.halt(Run::Off),
            Power::On => self.power_on(now),
        }
    }

    /// Switches the host's outlet on, and presses its power button.
    pub(crate) fn power_on_by_hand(&mut self, now: Seconds) {
        self.is_outlet_off = false;
        self.power_on(now);
    }

    /// Applies a change. If it cuts the mains, the host halts; if it restores them, the restore policy applies.
    pub(crate) fn change_mains(&mut self, now: Seconds, change: impl FnOnce(&mut Self)) {
        let had_mains = self.has_mains();
        change(self);
        let has_mains = self.has_mains();
        if had_mains && !has_mains {
            self.was_on_before_mains_loss = self.run != Run::Off;
            self.halt(Run::Off);
        } else if !had_mains && has_mains {
            self.event_log.change(&["mains-lost"], now);
            if self.starts_when_mains_returns() {
                self.power_on(now);
            }
        }
    }

    fn starts_when_mains_returns(&self) -> bool {
        match self.restore_policy {
            RestorePolicy::AlwaysOn => true,
            RestorePolicy::AlwaysOff => false,
            RestorePolicy::Previous => self.was_on_before_mains_loss,
        }
    }

    fn has_mains(&self) -> bool {
        !self.is_outlet_off && !self.faults.has(FeedDead)
    }
}

fn uuid_of_host(index: u32) -> String {
    format!("0a0b0c0d-1a1b-2a2b-8000-{index:012x}")
}
