//! Checks fence devices while their host is healthy, and records which devices are known to control that host.
//!
//! A device that is configured for the wrong host would power off another machine. A level is therefore used only once
//! it is *verified*, for example because its BMC reports the same system UUID as the host's agent.
//!
//! [`HostRecord::is_check_due`] says when to check, and [`HostRecord::record_check`] stores the result.

use std::time::Duration;

use crate::{
    BOOT_TIME, CephCluster, DeviceProblem, Devices, Facts, Host, HostRecord, LevelCheck, LogMark,
    Power, Storage, StorageLevel, Timer, Verification, between, seconds,
};
use ha_model::UtcTime;

/// The interval between checks of a host's fence devices while none has a problem.
const CHECK_EVERY: Duration = seconds(3600);
/// The interval between checks while some device has a problem.
const RECHECK_PROBLEM_EVERY: Duration = seconds(300);

/// The delay before a device that reported off is checked again. A host that has just lost power still counts as
/// running for some seconds, so one such report is inconclusive.
const RECHECK_OFF_AFTER: Duration = seconds(30);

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
        let inputs = check_inputs(devices.all_levels(), host, devices);
        let have_inputs_changed = !self.checked.iter().eq(inputs);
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
        self.checked = check_inputs(levels, host, devices).cloned().collect();
        self.forget_unconfigured_levels(devices);
        let mut changes = Vec::new();
        for check in checks {
            if devices.levels.contains(&check.level) {
                changes.extend(self.record_power_check(facts, host, check, now));
            }
        }
        // The log of a host that has just gone off says why, and a new mark would hide that.
        let is_off = checks
            .first()
            .is_some_and(|check| check.power == Ok(Power::Off));
        if !is_off {
            self.log_mark = first_log_mark(checks, host).map(Box::new);
        }
        self.slow_levels = checks
            .iter()
            .filter_map(|check| Some((check.level.clone(), check.slowness.clone()?)))
            .collect();
        if let Some(level) = &devices.storage
            && let Some(check) = checks.iter().find(|check| check.level == level.id)
        {
            changes.extend(self.record_storage_check(facts, name, host, level, check, now));
        }
        changes
    }

    fn forget_unconfigured_levels(&mut self, devices: &Devices) {
        let is_configured =
            |level: &String| devices.all_levels().any(|configured| configured == level);
        self.verified.retain(|level, _| is_configured(level));
        self.device_problems.retain(|level, _| is_configured(level));
        self.unrelated_uuids.retain(|level, _| is_configured(level));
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
        let uuid = classify_uuid(check, host, facts);
        let problem = self.find_power_problem(check, uuid);
        let has_no_problem = problem.is_none();
        let mut changes = Vec::new();
        changes.extend(self.describe_problem_change(level, problem.as_ref()));
        self.set_problem(level, problem);
        match uuid {
            DeviceUuid::OfThisHost => {
                self.unrelated_uuids.remove(level);
                // Some vendors use the same system UUID in every machine, so only a unique UUID verifies a device.
                if has_no_problem && !self.is_verified(level, host) && has_unique_uuid(host, facts)
                {
                    self.verify(level, host, None, now);
                    changes.push(format!("{level} verified by its system UUID"));
                }
            }
            // A mismatch alone does not show a wrong device, because some BMCs report a UUID of their own. But a new
            // UUID may mean that the device was replaced, so an operator has to confirm the level again.
            DeviceUuid::Unrelated(uuid) => {
                let is_new = self.unrelated_uuids.get(level) != Some(uuid);
                if is_new {
                    self.unrelated_uuids.insert(level.clone(), uuid.clone());
                    self.verified.remove(level);
                    let remark = describe_unrelated_uuid(uuid);
                    changes.push(format!("{level} needs confirm-identity: {remark}"));
                }
            }
            DeviceUuid::OfOtherHost { .. } | DeviceUuid::NotComparable => {}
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
            Some(cluster) => {
                self.record_inspection(facts, name, host, level, cluster, now);
                self.find_storage_problem(facts, name, host, level, cluster)
            }
            // The cluster could not be read. The check then carries the error in place of a power state.
            None => check.power.clone().err(),
        };
        let has_no_problem = message.is_none();
        let problem = message.map(DeviceProblem::failed_check);
        let mut changes = Vec::new();
        changes.extend(self.describe_problem_change(&level.id, problem.as_ref()));
        self.set_problem(&level.id, problem);
        if self.unconfirmed_address(level, host).is_some() {
            self.verified.remove(&level.id);
        } else if has_no_problem && !self.is_verified(&level.id, host) {
            self.verify(&level.id, host, None, now);
            changes.push(format!("{} verified by the agent's addresses", level.id));
        }
        changes
    }

    /// Records what the storage level's cluster shows about the running host.
    fn record_inspection(
        &mut self,
        facts: &Facts,
        name: &str,
        host: &Host,
        level: &StorageLevel,
        cluster: &CephCluster,
        now: UtcTime,
    ) {
        // After a boot or an outage, a metadata server on this host takes a while to appear in Ceph's map. An earlier
        // finding is therefore dropped only once the host has reached its storage for `BOOT_TIME`.
        // `note_cluster` records the server again if it is still there.
        if let Storage::Reachable { since } = host.storage
            && between(since, now) >= BOOT_TIME
        {
            self.metadata_server = None;
        }
        self.note_cluster(name, host, level, facts, cluster);
        let addresses = level.addresses_to_block(host, self);
        // The sessions are read only if the host runs a guest on this cluster, since only then must it have one.
        let sessions = cluster.clients.as_ref();
        let has_session = sessions.is_some_and(|clients| !clients.is_disjoint(&addresses));
        self.has_unlisted_clients = sessions.is_some() && !has_session;
        if has_session {
            // If the host fails later, the end of this session will be evidence that its guests have stopped.
            self.note_session(host);
        }
    }

    /// Returns why the storage level could not fence the host, judging by the inspection that has just been recorded.
    fn find_storage_problem(
        &self,
        facts: &Facts,
        name: &str,
        host: &Host,
        level: &StorageLevel,
        cluster: &CephCluster,
    ) -> Option<String> {
        if let Some(problem) = level.problem(name, host, self, facts) {
            return Some(problem);
        }
        for address in level.addresses_to_block(host, self) {
            if let Some(existing_entry) = cluster.describe_entry_for(address) {
                return Some(existing_entry);
            }
        }
        if self.has_unlisted_clients {
            return Some(UNLISTED_CLIENTS.to_owned());
        }
        None
    }

    /// Returns a warning for the operator who confirms a level whose UUID matches no host.
    pub(crate) fn uuid_remark(&self, level: &str) -> Option<String> {
        let uuid = self.unrelated_uuids.get(level)?;
        Some(describe_unrelated_uuid(uuid))
    }

    /// Returns the problem that the check of a power level has found, if any.
    ///
    /// The device counts as the wrong one if it reports another host's UUID, or if it reports off for the running host
    /// a second time.
    fn find_power_problem(
        &self,
        check: &LevelCheck,
        uuid: DeviceUuid<'_>,
    ) -> Option<DeviceProblem> {
        let previous_problem = self.device_problems.get(&check.level);
        if let DeviceUuid::OfOtherHost { uuid, owner } = uuid {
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

    /// Describes how a level's `new` problem differs from its recorded one; None if that is not worth reporting.
    pub(crate) fn describe_problem_change(
        &self,
        level: &str,
        new: Option<&DeviceProblem>,
    ) -> Option<String> {
        match (self.device_problems.get(level), new) {
            (None, None) => None,
            (Some(_), None) => Some(format!("{level} passed its check again")),
            // Only the first failure of an outage is reported, because the error text may differ on every check.
            (Some(old), Some(new)) if old.is_wrong_device == new.is_wrong_device => None,
            (_, Some(new)) => Some(format!("{level} failed its check: {}", new.message)),
        }
    }

    /// Sets or clears a level's problem. A wrong device also loses its verification.
    pub(crate) fn set_problem(&mut self, level: &str, problem: Option<DeviceProblem>) {
        let Some(problem) = problem else {
            self.device_problems.remove(level);
            return;
        };
        if problem.is_wrong_device {
            self.verified.remove(level);
        }
        self.device_problems.insert(level.to_owned(), problem);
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

/// Marks the current end of the BMC's event log, for the first level that has one.
fn first_log_mark(checks: &[LevelCheck], host: &Host) -> Option<LogMark> {
    for check in checks {
        if let Some(log) = &check.log {
            return Some(LogMark {
                log: log.clone(),
                level: check.level.clone(),
                boot_id: host.boot_id.clone(),
            });
        }
    }
    None
}

/// Returns everything on which a check of these levels depends: the levels, Ceph's monitors, and the agent's addresses
/// and system UUID.
fn check_inputs<'a>(
    levels: impl Iterator<Item = &'a String>,
    host: &'a Host,
    devices: &'a Devices,
) -> impl Iterator<Item = &'a String> {
    let mon_host = devices.storage.iter().flat_map(|level| &level.mon_host);
    // Only a storage level depends on the addresses.
    let addresses: &[String] = if devices.storage.is_some() {
        &host.addresses
    } else {
        &[]
    };
    levels
        .chain(mon_host)
        .chain(addresses)
        .chain(&host.system_uuid)
}

/// Whether no other known host has this host's system UUID.
fn has_unique_uuid(host: &Host, facts: &Facts) -> bool {
    let owners = facts
        .hosts
        .values()
        .filter(|other| other.system_uuid == host.system_uuid);
    owners.count() == 1
}

/// Whose system UUID a power device reports.
#[derive(Clone, Copy)]
enum DeviceUuid<'a> {
    OfThisHost,
    OfOtherHost {
        uuid: &'a str,
        owner: &'a str,
    },
    /// It belongs to no known host.
    Unrelated(&'a String),
    /// The device or the host reports no valid UUID.
    NotComparable,
}

fn classify_uuid<'a>(check: &'a LevelCheck, host: &Host, facts: &'a Facts) -> DeviceUuid<'a> {
    let Some(uuid) = &check.system_uuid else {
        return DeviceUuid::NotComparable;
    };
    let host_uuid = host.system_uuid.as_deref();
    let matches_host = host_uuid.and_then(|host_uuid| is_same_uuid(uuid, host_uuid));
    if matches_host == Some(true) {
        DeviceUuid::OfThisHost
    } else if let Some(owner) = find_uuid_owner(uuid, facts) {
        DeviceUuid::OfOtherHost { uuid, owner }
    } else if matches_host == Some(false) {
        DeviceUuid::Unrelated(uuid)
    } else {
        DeviceUuid::NotComparable
    }
}

/// Returns the first host whose system UUID is the one that a device reports.
fn find_uuid_owner<'a>(device_uuid: &str, facts: &'a Facts) -> Option<&'a str> {
    let spellings = uuid_byte_orders(device_uuid)?;
    for (name, host) in &facts.hosts {
        let host_uuid = host.system_uuid.as_deref().and_then(parse_uuid);
        if host_uuid.is_some_and(|host_uuid| spellings.contains(&host_uuid)) {
            return Some(name.as_str());
        }
    }
    None
}

fn describe_unrelated_uuid(uuid: &str) -> String {
    format!("it reports system UUID {uuid}, which is neither this host's nor another known host's")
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
