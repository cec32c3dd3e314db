//! Logs to /dev/log in RFC 3164 format. The syslog daemon adds the host name and timestamp.

use std::io;

use ha_config::FACILITIES;

use super::record::{Record, truncate};
use super::socket::{program, send};

const SOCKET: &str = "/dev/log";
/// Maximum message size, which is rsyslog's default limit. Longer messages are truncated.
const MESSAGE_BYTES_MAX: usize = 8192;

/// `LOG_USER`, the default facility of syslog(3).
const FACILITY_DEFAULT: u8 = 1;

/// The syslog destination.
pub(super) struct Syslog {
    facility_number: u8,
}

impl Syslog {
    /// Creates the destination for a facility name such as `LOG_DAEMON`.
    pub(super) fn new(facility: &str) -> Self {
        let wanted = facility.strip_prefix("LOG_");
        // A facility's number is its position in the list.
        let numbered_facility = (0..)
            .zip(FACILITIES)
            .find(|(_, name)| wanted == Some(*name));
        let facility_number = numbered_facility.map_or(FACILITY_DEFAULT, |(number, _)| number);
        Syslog { facility_number }
    }

    pub(super) fn write(&self, record: &Record) -> io::Result<()> {
        send(self.format_message(record).as_bytes(), SOCKET)
    }

    fn format_message(&self, record: &Record) -> String {
        // RFC 3164 packs the facility and the severity (0 to 7) into one number.
        let priority = self.facility_number * 8 + record.severity();
        let program = program();
        let pid = std::process::id();
        let text = record.text();
        let message = format!("<{priority}>{program}[{pid}]: {text}");
        truncate(message, MESSAGE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn a_message_begins_with_facility_and_severity() {
        let mut record = Record::lost(3, UtcTime::from_unix_micros(0));
        let text = Syslog::new("LOG_LOCAL7").format_message(&record);
        assert!(text.starts_with("<188>"), "{text}");
        assert!(text.contains(&format!("[{}]: log lines dropped", std::process::id())));
        assert!(text.ends_with(" lines=3"), "{text}");
        record.message = "x".repeat(2 * MESSAGE_BYTES_MAX);
        assert_eq!(
            Syslog::new("LOG_USER").format_message(&record).len(),
            MESSAGE_BYTES_MAX
        );
    }
}
