//! Logs to the systemd journal with its native protocol: <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>.

use std::io;
use std::path::Path;

use nix::errno::Errno;

use super::record::{Record, truncate};
use super::socket::{self, program};

/// The path of journald's native socket.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";
/// Maximum size of the `MESSAGE` field, excluding other fields. Longer messages are truncated.
const MESSAGE_BYTES_MAX: usize = 8192;
/// The fallback message size, which fits even a minimal socket buffer.
const FALLBACK_MESSAGE_BYTES: usize = 1024;
/// Journal fields that the writer sets itself and that an event may not override.
const RESERVED_FIELDS: &[&str] = &["MESSAGE", "PRIORITY", "SYSLOG_IDENTIFIER", "SYSLOG_PID"];

/// Whether a journal entry has the record's structured fields in addition to its message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fields {
    Included,
    Omitted,
}

/// Whether journald's socket exists.
pub(super) fn is_available() -> bool {
    Path::new(SOCKET).exists()
}

/// Sends a record to the journal. If it is too large for the socket, sends a truncated message without fields.
pub(super) fn write(record: &Record) -> io::Result<()> {
    let program = program();
    let whole = encode_entry(record, &program, MESSAGE_BYTES_MAX, Fields::Included);
    match socket::send(&whole, SOCKET) {
        Err(error) if error.raw_os_error() == Some(Errno::EMSGSIZE as i32) => {
            let short = encode_entry(record, &program, FALLBACK_MESSAGE_BYTES, Fields::Omitted);
            socket::send(&short, SOCKET)
        }
        other => other,
    }
}

/// Encodes a record as a journal entry, with a message of at most `bytes_max` bytes.
fn encode_entry(record: &Record, program: &str, bytes_max: usize, fields: Fields) -> Vec<u8> {
    let mut entry = Vec::new();
    append_field(&mut entry, "MESSAGE", &truncate(record.text(), bytes_max));
    append_field(&mut entry, "PRIORITY", &record.severity().to_string());
    append_field(&mut entry, "SYSLOG_IDENTIFIER", program);
    append_field(&mut entry, "SYSLOG_PID", &std::process::id().to_string());
    if fields == Fields::Included {
        for (name, value) in &record.fields {
            if let Some(name) = journal_field_name(name) {
                append_field(&mut entry, &name, &value.raw());
            }
        }
    }
    entry
}

/// Converts a field name to upper-case letters, digits and underscores, as the journal requires. Returns `None` for an
/// invalid or reserved name.
fn journal_field_name(name: &str) -> Option<String> {
    let name: String = name
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_uppercase()
            } else {
                '_'
            }
        })
        .collect();
    let starts_with_letter = name.starts_with(|c: char| c.is_ascii_uppercase());
    if !starts_with_letter || RESERVED_FIELDS.contains(&name.as_str()) {
        return None;
    }
    Some(name)
}

/// Appends a field to a journal entry.
fn append_field(entry: &mut Vec<u8>, name: &str, value: &str) {
    entry.extend(name.as_bytes());
    if value.contains('\n') {
        // A value with a newline needs the binary form: the name, a newline, the length and then the value.
        entry.push(b'\n');
        let length = u64::try_from(value.len()).unwrap_or(u64::MAX);
        entry.extend(length.to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend(value.as_bytes());
    entry.push(b'\n');
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::super::record::FieldValue;
    use super::*;

    #[test]
    fn event_fields_cannot_inject_or_override_journal_fields() {
        let mut record = Record::lost(3, UtcTime::from_unix_micros(0));
        record.message = "m".into();
        record.fields = vec![
            ("a.b", FieldValue::Text("x\nPRIORITY=0".into())),
            ("priority", FieldValue::Text("0".into())),
            ("_pid", FieldValue::Text("1".into())),
        ];
        let text = encode_entry(&record, "p", 100, Fields::Included);
        let expected = [
            b"MESSAGE=m a.b=\"x\\nPRIORITY=0\" priority=\"0\" _pid=\"1\"\n".as_slice(),
            b"PRIORITY=4\nSYSLOG_IDENTIFIER=p\nSYSLOG_PID=",
            std::process::id().to_string().as_bytes(),
            b"\nA_B\n\x0c\0\0\0\0\0\0\0x\nPRIORITY=0\n",
        ]
        .concat();
        assert_eq!(text, expected, "{}", String::from_utf8_lossy(&text));
        assert!(encode_entry(&record, "p", 4, Fields::Omitted).starts_with(b"MESSAGE=m a."));
    }
}
