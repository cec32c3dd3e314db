//! Encodes and decodes spool format 2: one line of text per record.
//!
//! ```text
//! CHECKSUM WRITE_TIME [READING,READING,…]
//! ```
//!
//! The write time is in Unix microseconds, and the readings are JSON. A *segment* is a numbered file of such lines.
//!
//! Each line starts with a checksum that also covers its segment and offset, so stale blocks that reappear after a
//! power failure are never read as records. Each line is also preceded by a newline, so a corrupt record cannot damage
//! its neighbours.
//!
//! Pure: no I/O and no clock.

use ha_model::{Reading, UtcTime};
use sha2::{Digest, Sha256};

/// Maximum size of a record's readings as JSON, in bytes. This equals the maximum datagram size. A single reading that
/// exceeds this size is not spooled, and no collector would accept such a reading anyway.
pub const READINGS_BYTES_MAX: usize = 65_535;

/// Maximum number of readings in one record. A larger round is split into several records.
pub const READINGS_MAX: usize = 256;

/// The number of hexadecimal digits in a checksum.
const CHECKSUM_DIGITS: usize = 16;

/// The number of digits to which the write time is padded.
const TIME_DIGITS: usize = 20;

/// The size of a record without its readings: checksum and time, two newlines, two spaces and two brackets.
const OVERHEAD_BYTES: usize = CHECKSUM_DIGITS + TIME_DIGITS + "\n\n  []".len();

/// Maximum size of a record in bytes.
pub(crate) const RECORD_BYTES_MAX: usize = OVERHEAD_BYTES + READINGS_BYTES_MAX;

/// A position in the spool: a segment, and an offset in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The segment's number.
    pub segment: u64,
    /// The byte offset in the segment file.
    pub offset: usize,
}

/// The position that the checksum of the progress file covers, because that file is in no segment.
const PROGRESS_POSITION: Position = Position {
    segment: 0,
    offset: 0,
};

impl Position {
    /// This position advanced by `bytes`.
    pub fn after(self, bytes: usize) -> Self {
        Position {
            offset: self.offset + bytes,
            ..self
        }
    }
}

/// Readings that are written together.
#[derive(Debug)]
pub struct Record {
    /// The readings as comma-separated JSON.
    text: String,
    /// The number of readings.
    pub readings: usize,
}

impl Record {
    /// Packs readings into records, in order. Also returns the number of readings that were too large for a record.
    pub fn of(readings: &[Reading]) -> (Vec<Record>, usize) {
        let mut records: Vec<Record> = Vec::new();
        let mut too_large = 0;
        for reading in readings {
            let text = serde_json::to_string(reading).unwrap_or_default();
            // The text is empty if the reading cannot be serialised. Such a reading is counted as too large.
            if text.is_empty() || text.len() > READINGS_BYTES_MAX {
                too_large += 1;
                continue;
            }
            match records.last_mut() {
                Some(last) if last.has_room_for(&text) => {
                    last.text.push(',');
                    last.text.push_str(&text);
                    last.readings += 1;
                }
                _ => records.push(Record { text, readings: 1 }),
            }
        }
        (records, too_large)
    }

    fn has_room_for(&self, reading: &str) -> bool {
        // One more byte is needed for the comma.
        self.readings < READINGS_MAX && self.text.len() + 1 + reading.len() <= READINGS_BYTES_MAX
    }

    /// The record's size on disk in bytes.
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.text.len()
    }

    /// Encodes the record for writing at `position`, with the timestamp `at`.
    pub fn line(&self, position: Position, at: UtcTime) -> String {
        let text = format!("{:0TIME_DIGITS$} [{}]", at.unix_micros(), self.text);
        // The checksum covers the position of the line itself, which begins after the leading newline.
        format!("\n{}\n", with_checksum(position.after(1), &text))
    }
}

/// A record read from a segment.
pub(super) struct Decoded {
    pub(super) begin: Position,
    pub(super) end: Position,
    /// When the record was written.
    pub(super) at: UtcTime,
    pub(super) readings: Vec<Reading>,
}

/// Decodes the records in `bytes`, which were read from position `from`. Each corrupt line yields `None`.
pub(super) fn decode(bytes: &[u8], from: Position) -> Vec<Option<Decoded>> {
    lines(bytes, from)
        .map(|(begin, line)| {
            let (at, readings) = read_line(line, begin)?;
            Some(Decoded {
                begin,
                end: begin.after(line.len()),
                at,
                readings,
            })
        })
        .collect()
}

/// Splits `bytes`, which were read from position `from`, into non-empty lines with their positions. The lines are not
/// validated.
pub fn lines(bytes: &[u8], from: Position) -> impl Iterator<Item = (Position, &[u8])> {
    let mut next = from;
    bytes
        .split(|byte| *byte == b'\n')
        .map(move |line| {
            let position = next;
            next = position.after(line.len() + 1);
            (position, line)
        })
        .filter(|(_, line)| !line.is_empty())
}

/// Decodes a line into its write time and readings. Returns `None` if it is corrupt.
pub fn read_line(line: &[u8], position: Position) -> Option<(UtcTime, Vec<Reading>)> {
    let (at, readings) = verify_checksum(line, position)?.split_once(' ')?;
    let at = UtcTime::from_unix_micros(at.parse().ok()?);
    Some((at, serde_json::from_str(readings).ok()?))
}

/// Encodes the progress file, which records that everything before `done` was sent.
pub fn progress(done: Position) -> String {
    let text = format!("{:020} {:020}", done.segment, done.offset);
    with_checksum(PROGRESS_POSITION, &text)
}

/// Decodes the progress file. Returns `None` if it is corrupt.
pub fn read_progress(text: &[u8]) -> Option<Position> {
    let (segment, offset) = verify_checksum(text, PROGRESS_POSITION)?.split_once(' ')?;
    Some(Position {
        segment: segment.parse().ok()?,
        offset: offset.parse().ok()?,
    })
}

/// Prefixes `text` with its checksum and a space.
fn with_checksum(position: Position, text: &str) -> String {
    format!("{} {text}", checksum(position, text))
}

/// Returns the text after the checksum, or `None` if the checksum does not match.
fn verify_checksum(line: &[u8], position: Position) -> Option<&str> {
    let (stored_checksum, text) = std::str::from_utf8(line).ok()?.split_once(' ')?;
    (stored_checksum == checksum(position, text)).then_some(text)
}

/// The first hexadecimal digits of the SHA-256 of the position and text.
fn checksum(Position { segment, offset }: Position, text: &str) -> String {
    let mut digits =
        base16ct::lower::encode_string(&Sha256::digest(format!("{segment} {offset} {text}")));
    digits.truncate(CHECKSUM_DIGITS);
    digits
}
