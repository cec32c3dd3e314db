//! Fuzz target for the contents of a publisher's spool on disk.

use std::collections::BTreeMap;
use std::io;

use ha_model::{Reading, UtcTime};
use ha_transport::publisher::spool::record::{
    Position, READINGS_BYTES_MAX, Record, lines, read_line, read_progress,
};
use ha_transport::publisher::spool::store::{Folder, SEGMENT_BYTES_MAX, Store};

const BEGIN: Position = Position {
    segment: 1,
    offset: 0,
};

/// Any input must parse as records or as corruption, and reading must terminate. The input is also used as the contents
/// of the progress file. To reach the code after the checksum test, it is also used as the readings of a record with a
/// valid checksum.
pub(super) fn spool(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(SEGMENT_BYTES_MAX)];
    check_lines(bytes);
    let _ = read_progress(bytes);
    let mut whole = Vec::new();
    if let Ok(readings) = serde_json::from_slice::<Vec<Reading>>(bytes) {
        check_readings(&readings);
        for record in Record::of(&readings).0 {
            let line = record.line(BEGIN.after(whole.len()), UtcTime::from_unix_micros(0));
            whole.extend(line.into_bytes());
        }
    }
    whole.extend(bytes);
    whole.truncate(SEGMENT_BYTES_MAX);
    check_store(whole, bytes);
}

/// Checks that the parsed lines are in order and separated only by line breaks.
fn check_lines(bytes: &[u8]) {
    let mut end = 0;
    for (position, line) in lines(bytes, BEGIN) {
        assert!(
            bytes[end..position.offset]
                .iter()
                .all(|byte| *byte == b'\n')
        );
        end = position.offset + line.len();
        assert_eq!(&bytes[position.offset..end], line);
        let _ = read_line(line, position);
    }
    assert!(bytes[end..].iter().all(|byte| *byte == b'\n'));
}

/// Checks that decoded readings round-trip through a record.
fn check_readings(readings: &[Reading]) {
    let (records, too_large) = Record::of(readings);
    let now = UtcTime::from_unix_micros(-1);
    let mut again = Vec::new();
    for record in &records {
        let text = record.line(BEGIN, now);
        let (position, line) = lines(text.as_bytes(), BEGIN).next().unwrap();
        let (at, readings) = read_line(line, position).unwrap();
        assert_eq!((at, readings.len()), (now, record.readings));
        again.extend(readings);
    }
    assert_eq!(again.len() + too_large, readings.len());
    let fits =
        |reading: &&Reading| serde_json::to_string(reading).unwrap().len() <= READINGS_BYTES_MAX;
    let expected: Vec<&Reading> = readings.iter().filter(fits).collect();
    assert_eq!(format!("{again:?}"), format!("{expected:?}"));
}

fn check_store(segment: Vec<u8>, progress: &[u8]) {
    let max_bytes = segment.len();
    let folder = Files {
        segments: BTreeMap::from([(1, segment.clone()), (2, segment)]),
        progress: progress.to_vec(),
    };
    let now = UtcTime::from_unix_micros(0);
    let mut store = Store::open(folder, 4 << 20).unwrap();
    let mut steps = 0;
    while store.has_unread() {
        for stored in store.read(3, now).unwrap() {
            store.sent(stored.end).unwrap();
        }
        steps += 1;
        assert!(steps <= 2 * max_bytes + 2, "reading does not terminate");
    }
    assert_eq!(store.stats().records, 0);
    assert!(store.into_folder().segments.is_empty());
}

struct Files {
    segments: BTreeMap<u64, Vec<u8>>,
    progress: Vec<u8>,
}

impl Folder for Files {
    fn segments(&mut self) -> io::Result<Vec<u64>> {
        Ok(self.segments.keys().copied().collect())
    }

    fn read(&mut self, from: Position, max_bytes: usize) -> io::Result<Vec<u8>> {
        let bytes = self.segments.get(&from.segment);
        let bytes = bytes.ok_or(io::ErrorKind::NotFound)?;
        let rest = bytes.get(from.offset..).unwrap_or_default();
        Ok(rest[..rest.len().min(max_bytes)].to_vec())
    }

    fn append(&mut self, _at: Position, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        self.segments.remove(&segment);
        Ok(())
    }

    fn set_aside(&mut self, segment: u64) -> io::Result<()> {
        self.remove(segment)
    }

    fn progress(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.progress.clone())
    }

    fn set_progress(&mut self, text: &str) -> io::Result<()> {
        self.progress = text.into();
        Ok(())
    }
}
