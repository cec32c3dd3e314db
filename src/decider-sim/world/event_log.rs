//! Models a BMC's IPMI system event log, in which the decider looks for evidence that a host has crashed.
//!
//! A test writes to the log with script lines such as `n1 bmc-log panic`. Each entry is a 16-byte record in IPMI's
//! format, so the decider's real parser reads it.

use ha_decider_core::{BmcLog, LogEntry};

use super::Seconds;

/// The log overwrites its oldest entry when it has this many.
const CAPACITY: usize = 8;
/// The highest record ID, after which IDs start again at 1. IPMI reserves 0 and 0xffff.
const RECORD_ID_MAX: u16 = 0xfffe;
/// What the BMC's clock shows at time 0. It is large, so that a test can set the clock back.
const CLOCK_START: Seconds = 1_000_000;

// The fields that are the same in every simulated record.
const SYSTEM_EVENT_RECORD: u8 = 2;
const MESSAGE_REVISION: u8 = 4;
const SENSOR_NUMBER: u8 = 1;

// Generator IDs: who has written a record.
const BIOS: u8 = 0x01;
const BMC: u8 = 0x20;
const OPERATING_SYSTEM: u8 = 0x41;
const REMOTE_CONSOLE: u8 = 0x81;
const ENCLOSURE: u8 = 0x82;

// Sensor types: what a record is about.
const FAN: u8 = 0x04;
const PROCESSOR: u8 = 0x07;
const POWER_SUPPLY: u8 = 0x08;
const POWER_UNIT: u8 = 0x09;
const BUTTON: u8 = 0x14;
const SYSTEM_RESTART: u8 = 0x1d;
const OS_STOP: u8 = 0x20;
const WATCHDOG: u8 = 0x23;

// Event types: a sensor has crossed a threshold, or its own condition has begun or ended.
const THRESHOLD: u8 = 0x01;
const ASSERTED: u8 = 0x6f;
const DEASSERTED: u8 = 0xef;

// Event data: which of the sensor's conditions a record reports.
const KERNEL_PANIC: u8 = 0xa1;
const WATCHDOG_RESET: u8 = 0xc1;
const WATCHDOG_WARNING: u8 = 0xc8;
const POWER_UP: u8 = 0x00;
const HARD_RESET: u8 = 0x01;
const THERMAL_TRIP: u8 = 0x01;
const SUPPLY_INPUT_LOST: u8 = 0x03;
const UNIT_INPUT_LOST: u8 = 0x04;
const POWER_BUTTON: u8 = 0x00;
const CRITICALLY_LOW: u8 = 0x52;

/// The fields of a record that differ from event to event.
struct Event {
    generator: u8,
    sensor_type: u8,
    event_type: u8,
    /// The first byte of event data. Its low four bits select one of the sensor's conditions.
    data: u8,
}

impl Event {
    /// Returns the event that a script line names.
    fn named(name: &str) -> Event {
        let event = |generator, sensor_type, event_type, data| Event {
            generator,
            sensor_type,
            event_type,
            data,
        };
        match name {
            "panic" => event(OPERATING_SYSTEM, OS_STOP, ASSERTED, KERNEL_PANIC),
            "watchdog" => event(BMC, WATCHDOG, ASSERTED, WATCHDOG_RESET),
            "reset" => event(BIOS, SYSTEM_RESTART, ASSERTED, HARD_RESET),
            "watchdog-warning" => event(BMC, WATCHDOG, ASSERTED, WATCHDOG_WARNING),
            "power-up" => event(BMC, SYSTEM_RESTART, ASSERTED, POWER_UP),
            "deasserted-panic" => event(OPERATING_SYSTEM, OS_STOP, DEASSERTED, KERNEL_PANIC),
            "console-panic" => event(REMOTE_CONSOLE, OS_STOP, ASSERTED, KERNEL_PANIC),
            "enclosure-reset" => event(ENCLOSURE, SYSTEM_RESTART, ASSERTED, HARD_RESET),
            "mains-lost" => event(BMC, POWER_UNIT, ASSERTED, UNIT_INPUT_LOST),
            "one-supply-lost" => event(BMC, POWER_SUPPLY, ASSERTED, SUPPLY_INPUT_LOST),
            "button" => event(BMC, BUTTON, ASSERTED, POWER_BUTTON),
            "thermal-trip" => event(BMC, PROCESSOR, ASSERTED, THERMAL_TRIP),
            "fan" => event(BMC, FAN, THRESHOLD, CRITICALLY_LOW),
            _ => panic!("unknown event {name}"),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct EventLog {
    entries: Vec<LogEntry>,
    last_id: u16,
    /// How far the BMC's clock has jumped.
    clock_offset: Seconds,
    /// When the BMC's clock stopped, if it did.
    stopped_at: Option<Seconds>,
    /// The flag of the chassis status, which this BMC never clears.
    has_ac_failed: bool,
}

impl EventLog {
    /// Runs the words after `bmc-log` in a script line.
    pub fn change(&mut self, words: &[&str], now: Seconds) {
        match *words {
            ["cleared"] => {
                self.entries.clear();
                self.last_id = 0;
            }
            // Harmless events overwrite all earlier entries.
            ["wraps"] => {
                for _ in 0..CAPACITY {
                    self.add("fan", now);
                }
            }
            ["next-id", id] => self.last_id = id.parse::<u16>().unwrap() - 1,
            ["clock-jumps", by] => self.clock_offset += by.parse::<Seconds>().unwrap(),
            ["ac-failed"] => self.has_ac_failed = true,
            ["clock-stops"] => self.stopped_at = Some(now),
            [event] => self.add(event, now),
            _ => panic!("unknown change of the log {words:?}"),
        }
    }

    /// Returns what the BMC's clock shows, in seconds.
    fn clock(&self, now: Seconds) -> u32 {
        let elapsed = self.stopped_at.unwrap_or(now);
        u32::try_from(CLOCK_START + elapsed + self.clock_offset).unwrap()
    }

    /// Appends a 16-byte IPMI system event record for the named event.
    fn add(&mut self, name: &str, now: Seconds) {
        let event = Event::named(name);
        self.last_id = self.last_id % RECORD_ID_MAX + 1;
        let mut record = [0; 16];
        record[0..2].copy_from_slice(&self.last_id.to_le_bytes());
        record[2] = SYSTEM_EVENT_RECORD;
        record[3..7].copy_from_slice(&self.clock(now).to_le_bytes());
        record[7] = event.generator;
        record[9] = MESSAGE_REVISION;
        record[10] = event.sensor_type;
        record[11] = SENSOR_NUMBER;
        record[12] = event.event_type;
        record[13] = event.data;
        self.entries.push(LogEntry(record));
        if self.entries.len() > CAPACITY {
            self.entries.remove(0);
        }
    }

    /// Returns the entries from the one with the ID `from` on; none if the log has no such entry.
    pub fn read(&self, from: u16, now: Seconds) -> BmcLog {
        let start = match from {
            LogEntry::FIRST => Some(0),
            LogEntry::LAST => self.entries.len().checked_sub(1),
            id => self.entries.iter().position(|entry| entry.id() == id),
        };
        let entries = match start {
            Some(start) => self.entries[start..].to_vec(),
            None => Vec::new(),
        };
        BmcLog::Events {
            clock: self.clock(now),
            entries,
            has_ac_failed: self.has_ac_failed,
        }
    }
}
