//! Finds crashes and power failures of a host in the records of its BMC, the management controller that keeps running
//! when the host stops. A recorded crash proves that the host's guests are gone, so they can be recovered sooner. A
//! power failure shows that no person has switched the host off.
//!
//! While the host is healthy, an hourly check stores the end of the BMC's event log as a [`LogMark`]. When the host
//! falls silent, the log is read again, and [`BmcLog::crash_since`] looks for a crash after that mark.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::codes::codes;
use super::timer::seconds;

/// The states of Redfish's `BootProgress` in which no operating system can be running. `None` is not among them,
/// because a BMC also reports it after its own restart.
const FIRMWARE_STATES: [&str; 6] = [
    "PrimaryProcessorInitializationStarted",
    "BusInitializationStarted",
    "MemoryInitializationStarted",
    "SecondaryProcessorInitializationStarted",
    "PCIResourceConfigStarted",
    "SetupEntered",
];

/// The states at which BMCs stay while the operating system runs.
const BOOTED_STATES: [&str; 3] = [
    "SystemHardwareInitializationComplete",
    "OSBootStarted",
    "OSRunning",
];

/// The source of the entries that the BMC itself has written.
const SOURCE_BMC: u8 = 0x20;

/// One record of an IPMI system event log (IPMI 2.0, table 32-1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEntry(pub [u8; 16]);

/// What a BMC has recorded about its host's crashes and boots.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BmcLog {
    /// Consecutive entries of an IPMI event log, oldest first, and the log's clock in seconds.
    Events {
        clock: u32,
        entries: Vec<LogEntry>,
        /// Whether the chassis status gives "AC failed" as the last power event. Some BMCs never clear that.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_ac_failed: bool,
    },
    /// Redfish's `BootProgress.LastState`.
    BootProgress(String),
}

/// The end of a BMC's log at a time when its host was running.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogMark {
    /// The name of the fence device, which is the BMC.
    pub level: String,
    /// The boot to which the mark applies.
    pub boot_id: Option<String>,
    pub log: BmcLog,
}

/// A crash of the host that its BMC has recorded since the mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HostCrash {
    pub kind: CrashKind,
    pub age: Duration,
}

codes! {
    /// How a BMC knows that its host's kernel has stopped.
    CrashKind {
        Panic = "panic",
        Watchdog = "watchdog",
        Reset = "reset",
    }
}

impl CrashKind {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            CrashKind::Panic => "its BMC recorded a kernel panic",
            CrashKind::Watchdog => "its BMC's watchdog stopped it",
            CrashKind::Reset => "its BMC recorded a reset",
        }
    }
}

impl LogEntry {
    /// The record IDs that stand for a log's first and last entry.
    pub const FIRST: u16 = 0;
    pub const LAST: u16 = u16::MAX;

    /// Returns the entry's record ID, which is in bytes 0 and 1.
    pub fn id(self) -> u16 {
        u16::from_le_bytes([self.0[0], self.0[1]])
    }

    /// Returns when the entry was logged, in seconds by the log's clock.
    fn timestamp(self) -> u32 {
        u32::from_le_bytes([self.0[3], self.0[4], self.0[5], self.0[6]])
    }

    /// Returns the entry's source, sensor type and event, if it says that a condition of that sensor has begun. IPMI
    /// calls the event an offset (table 42-3).
    fn assertion(self) -> Option<(u8, u8, u8)> {
        const SYSTEM_EVENT: u8 = 0x02;
        const SENSOR_SPECIFIC_ASSERTION: u8 = 0x6f;

        let record_type = self.0[2];
        let event_type = self.0[12];
        (record_type == SYSTEM_EVENT && event_type == SENSOR_SPECIFIC_ASSERTION).then_some((
            self.0[7],
            self.0[10],
            self.0[13] & 0x0f,
        ))
    }

    /// Classifies the entry. It counts only if its source is the host's own kernel, firmware or BMC: an enclosure's
    /// controller and a remote console can log the same events.
    fn crash(self) -> Option<CrashKind> {
        const SOURCE_LINUX: u8 = 0x41;
        const OS_STOP_SENSOR: u8 = 0x20;
        const WATCHDOG_SENSOR: u8 = 0x23;
        const BOOT_SENSOR: u8 = 0x1d;

        let (source, sensor_type, event) = self.assertion()?;
        let is_from_kernel = source == SOURCE_LINUX;
        let is_from_bmc = source == SOURCE_BMC;
        // In IPMI, an odd source is a software ID, and those below 0x20 belong to the BIOS.
        let is_from_bios = source < 0x20 && source % 2 == 1;
        match (sensor_type, event) {
            // A run-time critical stop.
            (OS_STOP_SENSOR, 1) if is_from_kernel => Some(CrashKind::Panic),
            // A hard reset, power-down or power cycle. The other events leave the host running.
            (WATCHDOG_SENSOR, 1..=3) if is_from_bmc => Some(CrashKind::Watchdog),
            // A hard or warm reset, or a restart. A power-up is left out, because a BMC may log one when it starts.
            (BOOT_SENSOR, 1 | 2 | 5..=7) if is_from_bmc || is_from_bios => Some(CrashKind::Reset),
            _ => None,
        }
    }

    /// Whether the whole power unit has lost its input. The same event of a power supply does not count, because the
    /// host may have another.
    fn is_power_failure(self) -> bool {
        const POWER_UNIT_SENSOR: u8 = 0x09;
        const INPUT_LOST: u8 = 4;

        self.assertion() == Some((SOURCE_BMC, POWER_UNIT_SENSOR, INPUT_LOST))
    }
}

impl BmcLog {
    /// Returns the newest crash that this reading shows after `mark`, and its age by the BMC's clock.
    pub fn crash_since(&self, mark: &BmcLog) -> Option<(CrashKind, Duration)> {
        if let (BmcLog::BootProgress(marked_state), BmcLog::BootProgress(state)) = (mark, self) {
            // A host that had booted and is now back in its firmware has been reset.
            let is_reset = BOOTED_STATES.contains(&marked_state.as_str())
                && FIRMWARE_STATES.contains(&state.as_str());
            return is_reset.then_some((CrashKind::Reset, Duration::ZERO));
        }
        self.newest_since(mark, LogEntry::crash)
    }

    /// Returns the age of the newest power failure that this reading's entries show after `mark`.
    pub fn power_failure_since(&self, mark: &BmcLog) -> Option<Duration> {
        let newest = self.newest_since(mark, |entry| entry.is_power_failure().then_some(()));
        newest.map(|((), age)| age)
    }

    pub fn has_ac_failed(&self) -> bool {
        matches!(
            self,
            BmcLog::Events {
                has_ac_failed: true,
                ..
            }
        )
    }

    /// Returns what `classify` makes of the newest entry after `mark` that it accepts, and that entry's age.
    fn newest_since<T>(
        &self,
        mark: &BmcLog,
        classify: impl Fn(LogEntry) -> Option<T>,
    ) -> Option<(T, Duration)> {
        let (marked_clock, marked_entries) = mark.events()?;
        let (clock, entries) = self.events()?;
        // An entry's age is measured by the BMC's clock. If that clock has not advanced since the mark, an old entry
        // would look new, so the log is not used.
        if clock <= marked_clock {
            return None;
        }
        // The reading must begin with the marked entries. If it does not, the log was cleared or has wrapped around,
        // and it is unknown which entries are new.
        let mut newest_first = entries.strip_prefix(marked_entries)?.iter().rev();
        let (kind, entry) = newest_first.find_map(|entry| Some((classify(*entry)?, entry)))?;
        // An entry that is dated after `clock` has no known age, and so proves nothing.
        let age_seconds = clock.checked_sub(entry.timestamp())?;
        Some((kind, seconds(age_seconds.into())))
    }

    /// Returns the clock and the entries of an event log.
    fn events(&self) -> Option<(u32, &[LogEntry])> {
        match self {
            BmcLog::Events { clock, entries, .. } => Some((*clock, entries)),
            BmcLog::BootProgress(_) => None,
        }
    }
}
