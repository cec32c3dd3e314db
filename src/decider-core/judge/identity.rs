//! Checks fence devices while their host is healthy, and records which devices are known to control that host.
//!
//! A *level* is one configured way to fence a host: a power device, or Ceph's blocklist (the *storage level*). A device
//! that is configured for the wrong host would power off another machine. A level is therefore used only once it is
//! *verified*, for example because its BMC reports the same system UUID as the host's agent.
//!
//! [`HostRecord::is_check_due`] says when to check, and [`HostRecord::record_check`] stores the result.

use std::time::Duration;

use crate::{
    CephCluster, DeviceProblem, Devices, Facts, Host, HostRecord, LevelCheck, LogMark, Power,
    Storage, StorageLevel, Timer, Verification, between, seconds,
};
use ha_model::UtcTime;

/// The interval between checks of a host's fence devices while none has a problem.
const CHECK_EVERY: Duration = seconds(3600);
/// The interval between checks while some device has a problem.
const RECHECK_PROBLEM_EVERY: Duration = seconds(300);

/// The delay before a device that reported off is checked again. A host that has just lost power still counts as
/// running for some seconds, so one such report is inconclusive.
const RECHECK_OFF_AFTER: Duration = seconds(30);

/// How long after a boot or an outage a metadata server may still be missing from Ceph's map.
const DAEMON_START_MAX: Duration = seconds(15 * 60);

/// Why a level is refused if [`HostRecord::has_unlisted_clients`] is set.
pub(crate) const UNLISTED_CLIENTS: &str = "the host's guests use Ceph, but no monitor has a client at the host's \
    addresses; list the clients' address in addresses";

impl DeviceProblem {
    /// A check that has failed, but leaves the level's verification in place.
    fn failed_check(message: String) -> DeviceProblem {
        DeviceProblem {
            message,
            is_wrong_device: false,
            reports_off: false,
        }
    }

    /// Evidence that the device controls another machine.
    fn wrong_device(message: String) -> DeviceProblem {
        DeviceProblem {
            message,
            is_wrong_device: true,
            reports_off: false,
        }
    }

    /// The problem of a device that reports off while its host runs. With `is_proven`, the device counts as the wrong
    /// one for this host. Otherwise it is only checked again.
    pub(crate) fn off(is_proven: bool) -> DeviceProblem {
        let message = if is_proven {
            "reports power off while the host is running"
        } else {
            "reported power off while the host was running; checking again"
        };
        DeviceProblem {
            message: message.to_owned(),
            is_wrong_device: is_proven,
            reports_off: true,
        }
    }
}

impl HostRecord {
    /// Returns where the BMC's event log ended at the last check, so that later entries can be searched for a crash.
    /// None if that BMC is no longer configured or verified, or if the host has rebooted since.
    pub(crate) fn valid_log_mark(&self, host: &Host, devices: &Devices) -> Option<&LogMark> {
        self.log_mark.as_deref().filter(|mark| {
            mark.boot_id == host.boot_id
                && devices.levels.contains(&mark.level)
                && self.is_verified(&mark.level, host)
        })
    }

    /// Whether the level is known to be the wrong device for this host, and so may control another machine.
    pub(crate) fn is_wrong(&self, level: &str) -> bool {
        self.device_problems
            .get(level)
            .is_some_and(|problem| problem.is_wrong_device)
    }

    /// Whether the host's fence devices must be checked now: the interval has passed, an input of the check has
    /// changed, or a reboot has outdated the mark in the BMC's log.
    pub(crate) fn is_check_due(&self, host: &Host, devices: &Devices, timer: Timer) -> bool {
        let has_unconfirmed_off = self
            .device_problems
            .values()
            .any(|problem| problem.reports_off && !problem.is_wrong_device);
        let period = if self.device_problems.is_empty() {
            CHECK_EVERY
        } else if has_unconfirmed_off {
            RECHECK_OFF_AFTER
        } else {
            RECHECK_PROBLEM_EVERY
        };
        if timer.is_due(self.checked_at, period) {
            return true;
        }
        let have_inputs_changed = !self.checked.iter().eq(check_inputs(host, devices));
        // A mark in the BMC's log is valid for one boot only.
        let needs_new_mark = self
            .log_mark
            .as_ref()
            .is_some_and(|mark| mark.boot_id != host.boot_id);
        have_inputs_changed || needs_new_mark
    }

    /// Records the result of checking a running host's fence devices. Returns a description of each change.
    pub(crate) fn record_check(
        &mut self,
        facts: &Facts,
        name: &str,
        host: &Host,
        devices: &Devices,
        checks: &[LevelCheck],
        now: UtcTime,
    ) -> Vec<String> {
        self.checked_at = Some(now);
        // Record the levels that were actually checked. If the configuration changed during the check, the mismatch
        // triggers another check.
        let levels = checks.iter().map(|check| &check.level);
        self.checked = levels
            .chain(agent_identity(host, devices))
            .cloned()
            .collect();
        let is_configured =
            |level: &String| devices.all_levels().any(|configured| configured == level);
        self.verified.retain(|level, _| is_configured(level));
        self.device_problems.retain(|level, _| is_configured(level));
        self.unrelated_uuids.retain(|level, _| is_configured(level));
        let mut changes = Vec::new();
        for check in checks {
            if devices.levels.contains(&check.level) {
                changes.extend(self.record_power_check(facts, host, check, now));
            }
        }
        self.log_mark = checks.iter().find_map(|check| {
            Some(Box::new(LogMark {
                log: check.log.clone()?,
                level: check.level.clone(),
                boot_id: host.boot_id.clone(),
            }))
        });
        if let Some(level) = &devices.storage
            && let Some(check) = checks.iter().find(|check| check.level == level.id)
        {
            changes.extend(self.record_storage_check(facts, name, host, level, check, now));
        }
        changes
    }

    /// Records the check of one power level, and verifies the level if it reports the host's unique system UUID.
    /// Returns a description of each change.
    fn record_power_check(
        &mut self,
        facts: &Facts,
        host: &Host,
        check: &LevelCheck,
        now: UtcTime,
    ) -> Vec<String> {
        let level = &check.level;
        let owner = find_other_uuid_owner(check, host, facts);
        let problem = self.find_power_problem(check, owner);
        let works_and_has_host_uuid = problem.is_none() && uuids_match(check, host) == Some(true);
        let mut changes = Vec::new();
        changes.extend(self.set_problem(level, problem));
        if owner.is_none() {
            changes.extend(self.note_uuid(check, host));
        }
        // Some vendors use the same system UUID in every machine, so only a unique UUID verifies a device.
        if works_and_has_host_uuid && !self.is_verified(level, host) && has_unique_uuid(host, facts)
        {
            self.verify(level, host, None, now);
            changes.push(format!("{level} verified by its system UUID"));
        }
        changes
    }

    /// Records the check of the storage level, and verifies the level if it has no problem and all its addresses are
    /// confirmed as the host's. Returns a description of each change.
    fn record_storage_check(
        &mut self,
        facts: &Facts,
        name: &str,
        host: &Host,
        level: &StorageLevel,
        check: &LevelCheck,
        now: UtcTime,
    ) -> Vec<String> {
        let message = match &check.ceph {
            Some(cluster) => self.record_inspection(facts, name, host, level, cluster, now),
            None => check.power.clone().err(),
        };
        let has_no_problem = message.is_none();
        let problem = message.map(DeviceProblem::failed_check);
        let mut changes = Vec::new();
        changes.extend(self.set_problem(&level.id, problem));
        if self.unconfirmed_address(level, host).is_some() {
            self.verified.remove(&level.id);
        } else if has_no_problem && !self.is_verified(&level.id, host) {
            self.verify(&level.id, host, None, now);
            changes.push(format!("{} verified by the agent's addresses", level.id));
        }
        changes
    }

    /// Records what the storage level's cluster shows about the running host. Returns the level's problem, if any.
    fn record_inspection(
        &mut self,
        facts: &Facts,
        name: &str,
        host: &Host,
        level: &StorageLevel,
        cluster: &CephCluster,
        now: UtcTime,
    ) -> Option<String> {
        // After a boot or an outage, a metadata server on this host takes a while to appear in Ceph's map. An earlier
        // finding is therefore dropped only once the host has reached its storage for `DAEMON_START_MAX`.
        // `note_cluster` records the server again if it is still there.
        if let Storage::Reachable { since } = host.storage
            && between(since, now) >= DAEMON_START_MAX
        {
            self.metadata_server = None;
        }
        self.note_cluster(name, host, level, facts, cluster);
        let addresses = level.clients(host, self);
        // The sessions are read only if the host runs a guest on this cluster, since only then must it have one.
        let sessions = cluster.clients.as_ref();
        let has_session = sessions.is_some_and(|clients| !clients.is_disjoint(&addresses));
        self.has_unlisted_clients = sessions.is_some() && !has_session;
        if has_session {
            self.ceph_client_boot.clone_from(&host.boot_id);
        }

        if let Some(problem) = level.problem(name, host, self, facts) {
            return Some(problem);
        }
        if let Some(entry) = addresses
            .iter()
            .find_map(|address| cluster.describe_entry_for(*address))
        {
            return Some(entry);
        }
        if self.has_unlisted_clients {
            return Some(UNLISTED_CLIENTS.to_owned());
        }
        None
    }

    /// Records a device's system UUID if it matches no host. Returns a message for the operator if that UUID is new.
    ///
    /// A mismatch alone does not show a wrong device, because some BMCs report a UUID of their own. A new or changed
    /// UUID may mean that the device was replaced, so the level loses its verification until an operator confirms it.
    fn note_uuid(&mut self, check: &LevelCheck, host: &Host) -> Option<String> {
        let level = &check.level;
        let device_uuid = check.system_uuid.as_ref()?;
        if uuids_match(check, host)? {
            self.unrelated_uuids.remove(level);
            return None;
        }
        let previous_uuid = self
            .unrelated_uuids
            .insert(level.clone(), device_uuid.clone());
        if previous_uuid.as_ref() == Some(device_uuid) {
            return None;
        }
        self.verified.remove(level);
        let remark = self.uuid_remark(level)?;
        Some(format!("{level} needs confirm-identity: {remark}"))
    }

    /// Returns a warning for the operator who confirms a level whose UUID matches no host.
    pub(crate) fn uuid_remark(&self, level: &str) -> Option<String> {
        let uuid = self.unrelated_uuids.get(level)?;
        Some(format!(
            "it reports system UUID {uuid}, which is neither this host's nor another known host's"
        ))
    }

    /// Returns the problem that the check of a power level has found, if any. `owner` is another host whose system UUID
    /// the device reports.
    ///
    /// The device counts as the wrong one if it reports another host's UUID, or if it reports off for the running host
    /// a second time.
    fn find_power_problem(
        &self,
        check: &LevelCheck,
        owner: Option<&String>,
    ) -> Option<DeviceProblem> {
        let previous_problem = self.device_problems.get(&check.level);
        if let Some(owner) = owner
            && let Some(uuid) = &check.system_uuid
        {
            let message = format!("reports system UUID {uuid}, which belongs to {owner}");
            return Some(DeviceProblem::wrong_device(message));
        }
        match &check.power {
            // A wrong device does not become trustworthy by failing to answer.
            Err(_) if self.is_wrong(&check.level) => previous_problem.cloned(),
            Err(error) => Some(DeviceProblem::failed_check(error.clone())),
            Ok(Power::Off) => {
                let is_second_off = previous_problem.is_some_and(|previous| previous.reports_off);
                let mut problem = DeviceProblem::off(is_second_off);
                if !check.outlets_off.is_empty() {
                    problem.message += &format!(" ({})", check.outlets_off.join(", "));
                }
                Some(problem)
            }
            Ok(Power::On) => None,
        }
    }

    /// Sets or clears a level's problem, and describes the change.
    pub(crate) fn set_problem(
        &mut self,
        level: &str,
        problem: Option<DeviceProblem>,
    ) -> Option<String> {
        let Some(problem) = problem else {
            self.device_problems.remove(level)?;
            return Some(format!("{level} passed its check again"));
        };
        if problem.is_wrong_device {
            self.verified.remove(level);
        }
        let old = self
            .device_problems
            .insert(level.to_owned(), problem.clone());
        // Report only the first failure of an outage, because the error text may differ on every check.
        let is_new = old.is_none_or(|old| old.is_wrong_device != problem.is_wrong_device);
        is_new.then(|| format!("{level} failed its check: {}", problem.message))
    }

    /// Marks a level as verified for the host's current hardware. `by` names the operator; it is None if a device check
    /// has verified the level.
    pub(crate) fn verify(&mut self, level: &str, host: &Host, by: Option<&str>, at: UtcTime) {
        let verification = Verification {
            at,
            by: by.map(str::to_owned),
            system_uuid: host.system_uuid.clone(),
        };
        self.verified.insert(level.to_owned(), verification);
    }
}

/// Returns the inputs of a device check: the levels, Ceph's monitors and the agent's data.
fn check_inputs<'a>(host: &'a Host, devices: &'a Devices) -> impl Iterator<Item = &'a String> {
    let mon_host = devices.storage.iter().flat_map(|level| &level.mon_host);
    devices
        .all_levels()
        .chain(mon_host)
        .chain(agent_identity(host, devices))
}

/// Returns the agent's data against which the levels are verified: addresses and system UUID.
fn agent_identity<'a>(host: &'a Host, devices: &Devices) -> impl Iterator<Item = &'a String> {
    // Only a storage level depends on the addresses.
    let addresses: &[String] = if devices.storage.is_some() {
        &host.addresses
    } else {
        &[]
    };
    addresses.iter().chain(&host.system_uuid)
}

/// Whether no other known host has this host's system UUID.
fn has_unique_uuid(host: &Host, facts: &Facts) -> bool {
    let owners = facts
        .hosts
        .values()
        .filter(|other| other.system_uuid == host.system_uuid);
    owners.count() == 1
}

/// Returns the other host whose system UUID this host's fence level reports.
fn find_other_uuid_owner<'a>(
    check: &LevelCheck,
    host: &Host,
    facts: &'a Facts,
) -> Option<&'a String> {
    if uuids_match(check, host) == Some(true) {
        return None;
    }
    let device_uuid = uuid_byte_orders(check.system_uuid.as_ref()?)?;
    let has_uuid = |other: &Host| {
        let uuid = other.system_uuid.as_deref().and_then(parse_uuid);
        uuid.is_some_and(|uuid| device_uuid.contains(&uuid))
    };
    let (name, _) = facts.hosts.iter().find(|(_, other)| has_uuid(other))?;
    Some(name)
}

/// Whether the device and the host report the same system UUID; None unless both report one.
fn uuids_match(check: &LevelCheck, host: &Host) -> Option<bool> {
    is_same_uuid(check.system_uuid.as_ref()?, host.system_uuid.as_ref()?)
}

/// Whether a BMC's UUID is a host's system UUID, in any byte order; None if either is malformed.
pub fn is_same_uuid(of_bmc: &str, of_host: &str) -> Option<bool> {
    Some(uuid_byte_orders(of_bmc)?.contains(&parse_uuid(of_host)?))
}

/// Returns the UUID in all four byte orders that a BMC may use. BMCs send the first three fields in either byte order,
/// and IPMI reverses all 16 bytes.
fn uuid_byte_orders(uuid: &str) -> Option<[[u8; 16]; 4]> {
    let given = parse_uuid(uuid)?;
    let mut reversed = given;
    reversed.reverse();
    Some([
        given,
        fields_swapped(given),
        reversed,
        fields_swapped(reversed),
    ])
}

/// Parses a UUID of 32 hexadecimal digits, ignoring hyphens.
fn parse_uuid(uuid: &str) -> Option<[u8; 16]> {
    let digits = uuid.replace('-', "");
    if digits.len() != 32 {
        return None;
    }
    let number = u128::from_str_radix(&digits, 16).ok()?;
    Some(number.to_be_bytes())
}

/// Reverses the byte order within each of the UUID's first three fields.
fn fields_swapped(mut uuid: [u8; 16]) -> [u8; 16] {
    for (left, right) in [(0, 3), (1, 2), (4, 5), (6, 7)] {
        uuid.swap(left, right);
    }
    uuid
}
