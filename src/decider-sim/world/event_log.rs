//! Models a BMC's IPMI event log.

use ha_decider_core::{BmcLog, LogEntry};

use super::Seconds;

/// The log overwrites its oldest entry when it has this many.
const CAPACITY: usize = 8;

// The fields that are the same in every simulated record.
const SYSTEM_EVENT_RECORD: u8 = 2;
const MESSAGE_REVISION: u8 = 4;
const SENSOR_NUMBER: u8 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct EventLog {
    entries: Vec<LogEntry>,
    last_id: u16,
    /// How far the BMC's clock has jumped.
    clock_offset: Seconds,
    /// When the BMC's clock stopped, if it did.
    stopped_at: Option<Seconds>,
}

impl EventLog {
    /// Runs the words after `bmc-log` in a script line.
    pub fn change(&mut self, words: &[&str], now: Seconds) {
        match *words {
            ["cleared"] => {
                self.entries.clear();
                self.last_id = 0;
            }
            ["wraps"] => {
                for _ in 0..CAPACITY {
                    self.add("fan", now);
                }
            }
            ["next-id", id] => self.last_id = id.parse::<u16>().unwrap() - 1,
            ["clock-jumps", by] => self.clock_offset += by.parse::<Seconds>().unwrap(),
            ["clock-stops"] => self.stopped_at = Some(now),
            [event] => self.add(event, now),
            _ => panic!("unknown change of the log {words:?}"),
        }
    }

    fn clock(&self, now: Seconds) -> u32 {
        u32::try_from(1_000_000 + self.stopped_at.unwrap_or(now) + self.clock_offset).unwrap()
    }

    /// Appends a 16-byte IPMI system event record for the named event.
    fn add(&mut self, event: &str, now: Seconds) {
        let (source, sensor_type, event_type, data) = match event {
            "panic" => (0x41, 0x20, 0x6f, 0xa1),
            "watchdog" => (0x20, 0x23, 0x6f, 0xc1),
            "reset" => (0x01, 0x1d, 0x6f, 0x01),
            "watchdog-warning" => (0x20, 0x23, 0x6f, 0xc8),
            "power-up" => (0x20, 0x1d, 0x6f, 0x00),
            "deasserted-panic" => (0x41, 0x20, 0xef, 0xa1),
            "console-panic" => (0x81, 0x20, 0x6f, 0xa1),
            "enclosure-reset" => (0x82, 0x1d, 0x6f, 0x01),
            "fan" => (0x20, 0x04, 0x01, 0x52),
            _ => panic!("unknown event {event}"),
        };
        // The record IDs 0 and 0xffff are reserved.
        self.last_id = self.last_id % 0xfffe + 1;
        let mut record = [0; 16];
        record[0..2].copy_from_slice(&self.last_id.to_le_bytes());
        record[2] = SYSTEM_EVENT_RECORD;
        record[3..7].copy_from_slice(&self.clock(now).to_le_bytes());
        record[7] = source;
        record[9] = MESSAGE_REVISION;
        record[10] = sensor_type;
        record[11] = SENSOR_NUMBER;
        record[12] = event_type;
        record[13] = data;
        self.entries.push(LogEntry(record));
        if self.entries.len() > CAPACITY {
            self.entries.remove(0);
        }
    }

    pub fn read(&self, from: u16, now: Seconds) -> BmcLog {
        let start = match from {
            LogEntry::FIRST => Some(0),
            LogEntry::LAST => self.entries.len().checked_sub(1),
            id => self.entries.iter().position(|entry| entry.id() == id),
        };
        BmcLog::Events {
            clock: self.clock(now),
            entries: start.map_or(Vec::new(), |start| self.entries[start..].to_vec()),
        }
    }
}
