//! Models a BMC's IPMI event log.

use ha_decider_core::{BmcLog, LogEntry};

use super::Seconds;

/// The log overwrites its oldest entry when it has this many.
const CAPACITY: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct EventLog {
    entries: Vec<LogEntry>,
    last_id: u16,
    clock_offset: Seconds,
    stopped_at: Option<Seconds>,
}

impl EventLog {
    /// Runs the words after `bmc-log` in a script line.
    pub fn change(&mut self, words: &[&str], now: Seconds) {
        match *words {
            ["cleared"] => (self.entries, self.last_id) = (Vec::new(), 0),
            ["wraps"] => (0..CAPACITY).for_each(|_| self.add("fan", now)),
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
        let ([i0, i1], [t0, t1, t2, t3]) =
            (self.last_id.to_le_bytes(), self.clock(now).to_le_bytes());
        self.entries.push(LogEntry([
            i0,
            i1,
            2,
            t0,
            t1,
            t2,
            t3,
            source,
            0,
            4,
            sensor_type,
            1,
            event_type,
            data,
            0,
            0,
        ]));
        if self.entries.len() > CAPACITY {
            self.entries.remove(0);
        }
    }

    pub fn read(&self, from: u16, now: Seconds) -> BmcLog {
        let start = match from {
            LogEntry::FIRST => Some(0),
            LogEntry::LAST => self.entries.len().checked_sub(1),
            id => self.entries.iter().position(|it| it.id() == id),
        };
        BmcLog::Events {
            clock: self.clock(now),
            entries: start.map_or(Vec::new(), |start| self.entries[start..].to_vec()),
        }
    }
}
