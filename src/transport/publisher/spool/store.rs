//! Manages the spool's queue of records: appending, reading, expiry and deletion.
//!
//! File access goes through [`Folder`], so tests can simulate disk faults and power loss.
//!
//! Only the process that created a segment appends to it, and it stops doing so after a failed write. A partially
//! written record is therefore always the last record in its segment. A segment is deleted once it has no pending
//! records.
//!
//! The progress is a saved position before which all records have been sent, so that a restarted agent does not send
//! them again.
//!
//! A record goes through three steps: it is appended, then read in order to be published, and finally marked as sent
//! once the broker has confirmed it. It stays on disk until the last step.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use ha_model::{Reading, UtcTime};

use super::format1;
use super::record::{self, Decoded, Position, RECORD_BYTES_MAX, Record};

/// Maximum size of a segment file in bytes. Disk space is freed one whole segment at a time.
pub const SEGMENT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of segments. Each agent restart may add a segment. At the limit, the oldest segment is deleted and
/// its readings are counted as lost.
pub const SEGMENTS_MAX: usize = 4096;

/// The minimum number of segments that the spool's capacity is divided into. This limits the loss when the spool is
/// full, because a whole segment is then discarded.
const SEGMENTS_MIN: u64 = 16;

/// Maximum age of a record. A collector can detect duplicates for one day after it last saw an agent's epoch. Older
/// records could be stored twice, so they are dropped and counted as lost.
pub const AGE_MAX: Duration = Duration::from_secs(23 * 3600);

/// The storage for segments and the progress file.
pub trait Folder {
    /// Lists the segment numbers, in any order.
    fn segments(&mut self) -> io::Result<Vec<u64>>;

    /// Reads at most `most` bytes of a segment, starting at `from`.
    fn read(&mut self, from: Position, most: usize) -> io::Result<Vec<u8>>;

    /// Appends durably to a segment whose current end is `at`. Offset 0 creates or truncates the segment. After an
    /// error the segment's contents are undefined.
    fn append(&mut self, at: Position, bytes: &[u8]) -> io::Result<()>;

    /// Deletes a segment. A missing segment is not an error.
    fn remove(&mut self, segment: u64) -> io::Result<()>;

    /// Quarantines a damaged segment under another name for inspection. Only a limited number are kept.
    fn set_aside(&mut self, segment: u64) -> io::Result<()>;

    /// Reads the saved progress, which is empty if none was saved.
    fn progress(&mut self) -> io::Result<Vec<u8>>;

    /// Saves the progress. The saved value does not have to survive a power failure.
    fn set_progress(&mut self, text: &str) -> io::Result<()>;
}

/// The number of readings lost since the last call to [`Store::losses`], by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Losses {
    /// Readings replaced by newer ones because the spool was full.
    pub full: usize,
    /// Readings too old for the collector to detect as duplicates.
    pub too_old: usize,
    /// Readings in corrupt records. A record whose number of readings is unknown counts as 1.
    pub damaged: usize,
}

/// The current size and contents of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// The total size of all segments in bytes.
    pub bytes: u64,
    /// The number of unsent records.
    pub records: usize,
    /// The number of readings in unsent records.
    pub readings: usize,
    /// When the oldest unsent record was written.
    pub oldest: Option<UtcTime>,
}

/// A record that was read and is to be sent.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    /// The record's readings.
    pub readings: Vec<Reading>,
    /// The record's end position, to pass to [`Store::sent`] after delivery.
    pub end: Position,
}

/// A persistent queue of records, stored in segment files.
#[derive(Debug)]
pub struct Store<F> {
    dir: F,
    /// Maximum total size of all segments in bytes.
    bytes_max: u64,
    /// The segments, oldest first.
    segments: VecDeque<Segment>,
    /// Whether the last segment may be appended to.
    can_append: bool,
    /// The next segment's number. Numbers are never reused.
    next_segment: u64,
    /// The unsent records, oldest first.
    unsent: VecDeque<IndexEntry>,
    /// The index in `unsent` of the next record to read. The records before it are on their way to the broker.
    next_to_read: usize,
    /// The progress that was last saved.
    saved_progress: Position,
    losses: Losses,
}

/// A segment file.
#[derive(Debug)]
struct Segment {
    number: u64,
    bytes: usize,
    /// Whether the segment has a corrupt or unreadable record. Such a segment is quarantined instead of deleted.
    is_damaged: bool,
}

/// The index entry of an unsent record.
#[derive(Debug, Clone, Copy)]
struct IndexEntry {
    begin: Position,
    end: Position,
    readings: usize,
    /// When the record was written.
    at: UtcTime,
}

impl<F: Folder> Store<F> {
    /// Opens a store of at most `bytes_max` bytes, and recovers the records that earlier runs left.
    pub fn open(mut dir: F, bytes_max: u64) -> io::Result<Self> {
        let progress = dir.progress()?;
        let sent_until = record::read_progress(&progress)
            .or_else(|| format1::read_progress(&progress))
            .unwrap_or_default();
        let mut numbers = dir.segments()?;
        numbers.sort_unstable();
        let last = numbers.last().copied().unwrap_or_default();
        let mut store = Store {
            dir,
            bytes_max,
            segments: VecDeque::new(),
            can_append: false,
            // The progress may name a segment that no longer exists, whose number must not be reused.
            next_segment: last.max(sent_until.segment).saturating_add(1),
            unsent: VecDeque::new(),
            next_to_read: 0,
            saved_progress: sent_until,
            losses: Losses::default(),
        };
        for number in numbers {
            store.recover_segment(number, sent_until);
        }
        store.delete_finished_segments();
        // No new bytes are needed, but the recovered segments may exceed the limits, for example if `bytes_max` was
        // lowered.
        store.make_room(0);
        Ok(store)
    }

    /// Restores the read position after the store has been reopened. All records before `read` count as already read.
    pub fn resume(&mut self, read: Position) {
        self.next_to_read = self.unsent.partition_point(|record| record.end <= read);
        // Number new segments after `read`, so that their records are not mistaken for ones that were already read.
        self.next_segment = self.next_segment.max(read.segment.saturating_add(1));
    }

    /// Appends and syncs records, and returns how many were written. If the segment fills up, only some of the records
    /// are written. After an error, no record counts as appended.
    pub fn append(&mut self, records: &[Record], at: UtcTime) -> io::Result<usize> {
        // Make room for the first record only. The caller calls again for the records that do not fit behind it.
        let first_bytes = records.first().map_or(0, Record::bytes);
        self.make_room(first_bytes);
        if !self.has_room(first_bytes) {
            let error =
                "the spool is full because files that were already delivered cannot be deleted";
            return Err(io::Error::new(io::ErrorKind::StorageFull, error));
        }
        let begin = self.append_position(first_bytes);
        let (text, new_entries) = self.encode_fitting(records, begin, at);
        self.write(begin, &text)?;
        self.unsent.extend(&new_entries);
        Ok(new_entries.len())
    }

    /// Where a record of this size goes: to the end of the last segment if that is still open and has room, and
    /// otherwise to the start of a new one.
    fn append_position(&self, bytes: usize) -> Position {
        if let Some(last) = self.segments.back()
            && self.can_append
            && last.bytes + bytes <= self.segment_bytes_max()
        {
            return Position {
                segment: last.number,
                offset: last.bytes,
            };
        }
        self.next_segment_start()
    }

    fn next_segment_start(&self) -> Position {
        Position {
            segment: self.next_segment,
            offset: 0,
        }
    }

    /// Encodes as many records as fit at `begin`, and returns their text and index entries. The first record is always
    /// included, so the caller must have made room for it.
    fn encode_fitting(
        &self,
        records: &[Record],
        begin: Position,
        at: UtcTime,
    ) -> (String, Vec<IndexEntry>) {
        let segment_bytes_max = self.segment_bytes_max();
        let fits =
            |length: usize| begin.offset + length <= segment_bytes_max && self.has_room(length);
        let mut text = String::new();
        let mut entries = Vec::new();
        for record in records {
            let is_included = entries.is_empty() || fits(text.len() + record.bytes());
            if !is_included {
                break;
            }
            let record_begin = begin.after(text.len());
            text.push_str(&record.line(record_begin, at));
            entries.push(IndexEntry {
                begin: record_begin,
                end: begin.after(text.len()),
                readings: record.readings,
                at,
            });
        }
        (text, entries)
    }

    /// Writes and syncs encoded records at `begin`, and updates the list of segments.
    fn write(&mut self, begin: Position, text: &str) -> io::Result<()> {
        // Close the segment before writing, and reopen it only after success. A failed write may leave a partial record
        // at the end, after which nothing may be appended.
        self.can_append = false;
        self.dir.append(begin, text.as_bytes())?;
        self.can_append = true;
        let is_new_segment = begin.offset == 0;
        if is_new_segment {
            self.next_segment = begin.segment.saturating_add(1);
            self.segments.push_back(Segment {
                number: begin.segment,
                bytes: 0,
                is_damaged: false,
            });
        }
        if let Some(last) = self.segments.back_mut() {
            last.bytes += text.len();
        }
        Ok(())
    }

    /// Reads up to `most` of the next records in order, dropping those older than [`AGE_MAX`].
    pub fn read(&mut self, most: usize, now: UtcTime) -> io::Result<Vec<Stored>> {
        let mut stored = Vec::new();
        while stored.len() < most
            && let Some(&record) = self.unsent.get(self.next_to_read)
        {
            let IndexEntry { begin, end, .. } = record;
            if is_too_old(&record, now) {
                self.losses.too_old += record.readings;
                self.unsent.remove(self.next_to_read);
                continue;
            }
            let bytes = match self.dir.read(begin, end.offset - begin.offset) {
                Ok(bytes) => bytes,
                Err(error) if stored.is_empty() => return Err(error),
                // The records in `stored` are already counted as read, so returning the error would skip them. Return
                // them instead; the next call tries the failed record again.
                Err(_) => break,
            };
            // The bytes hold exactly one record. The result is `None` if that record is corrupt.
            let decoded = decode(&bytes, begin).into_iter().next().flatten();
            if let Some(Decoded { readings, .. }) = decoded {
                self.next_to_read += 1;
                stored.push(Stored { readings, end });
            } else {
                self.losses.damaged += record.readings;
                self.unsent.remove(self.next_to_read);
                self.mark_damaged(begin.segment);
            }
        }
        self.delete_finished_segments();
        Ok(stored)
    }

    /// Whether there are records that have not been read.
    pub fn has_unread(&self) -> bool {
        self.next_to_read < self.unsent.len()
    }

    /// Marks all records before `end` as sent. `end` is the end position of a record that was read. After an error, the
    /// next run may send those records again.
    pub fn sent(&mut self, end: Position) -> io::Result<()> {
        let sent_count = self.unsent.partition_point(|record| record.end <= end);
        self.unsent.drain(..sent_count);
        self.next_to_read = self.next_to_read.saturating_sub(sent_count);
        self.delete_finished_segments();
        self.save_progress()
    }

    /// Saves the position from which the next run must send, if it has changed.
    fn save_progress(&mut self) -> io::Result<()> {
        let sent_until = match self.unsent.front() {
            Some(oldest) => oldest.begin,
            None => self.next_segment_start(),
        };
        if sent_until != self.saved_progress {
            self.dir.set_progress(&record::progress(sent_until))?;
            self.saved_progress = sent_until;
        }
        Ok(())
    }

    /// Drops expired records. Records that have already been read are kept and will still be sent.
    pub fn expire(&mut self, now: UtcTime) {
        while let Some(record) = self.unsent.get(self.next_to_read)
            && is_too_old(record, now)
        {
            self.losses.too_old += record.readings;
            self.unsent.remove(self.next_to_read);
        }
        self.delete_finished_segments();
    }

    /// Returns and resets the loss counts.
    pub fn losses(&mut self) -> Losses {
        std::mem::take(&mut self.losses)
    }

    /// The store's current size and contents.
    pub fn stats(&self) -> Stats {
        Stats {
            bytes: self.total_bytes(),
            records: self.unsent.len(),
            readings: self.unsent.iter().map(|record| record.readings).sum(),
            oldest: self.unsent.iter().map(|record| record.at).min(),
        }
    }

    /// Consumes the store and returns its [`Folder`].
    pub fn into_folder(self) -> F {
        self.dir
    }

    /// Recovers the unsent records that an earlier run left in a segment. That run sent all records before
    /// `sent_until`.
    fn recover_segment(&mut self, number: u64, sent_until: Position) {
        let offset = if number == sent_until.segment {
            sent_until.offset
        } else {
            0
        };
        let mut segment = Segment {
            number,
            bytes: offset,
            is_damaged: false,
        };
        // A segment before `sent_until` was sent completely. It is not read, and is listed only so that it gets
        // deleted.
        if number >= sent_until.segment {
            self.index_records(&mut segment, offset);
        }
        self.segments.push_back(segment);
    }

    /// Reads a segment from `offset` to its end and indexes its records. Updates the segment's size, and marks it as
    /// damaged if it is unreadable or has a corrupt record.
    fn index_records(&mut self, segment: &mut Segment, offset: usize) {
        let from = Position {
            segment: segment.number,
            offset,
        };
        // The number of readings in unreadable data is unknown, so each failure counts as one lost reading.
        let Ok(bytes) = self.dir.read(from, SEGMENT_BYTES_MAX) else {
            segment.is_damaged = true;
            self.losses.damaged += 1;
            return;
        };
        segment.bytes += bytes.len();
        for record in decode(&bytes, from) {
            let Some(record) = record else {
                segment.is_damaged = true;
                self.losses.damaged += 1;
                continue;
            };
            self.unsent.push_back(IndexEntry {
                begin: record.begin,
                end: record.end,
                readings: record.readings.len(),
                at: record.at,
            });
        }
    }

    /// Drops the oldest segments until `bytes` more bytes fit. Records that were already read will still be sent.
    fn make_room(&mut self, bytes: usize) {
        while self.needs_room_for(bytes)
            && let Some(oldest) = self.oldest_needed_segment()
        {
            self.drop_records_up_to_segment(oldest);
            let segments_before = self.segments.len();
            self.delete_finished_segments();
            // If nothing could be deleted, dropping more records would not free any space.
            if self.segments.len() == segments_before {
                return;
            }
        }
    }

    /// Removes the records of this and all earlier segments from the index. Only the unread ones count as lost, because
    /// the others are already in memory and on their way to the broker.
    fn drop_records_up_to_segment(&mut self, segment: u64) {
        let count = self
            .unsent
            .partition_point(|record| record.begin.segment <= segment);
        let unread = self.unsent.drain(..count).skip(self.next_to_read);
        let lost_readings: usize = unread.map(|record| record.readings).sum();
        self.losses.full += lost_readings;
        self.next_to_read = self.next_to_read.saturating_sub(count);
    }

    /// Returns the number of the segment that holds the oldest unsent record.
    fn oldest_needed_segment(&self) -> Option<u64> {
        self.unsent.front().map(|record| record.begin.segment)
    }

    /// Deletes the oldest segments that have no unsent records. A failed deletion is retried later.
    fn delete_finished_segments(&mut self) {
        let oldest_needed = self.oldest_needed_segment();
        while let Some(segment) = self.segments.front() {
            let is_needed = oldest_needed.is_some_and(|oldest| segment.number >= oldest);
            if is_needed {
                return;
            }
            // The segment that is being written is about to be deleted, so the next record needs a new one.
            if self.segments.len() == 1 {
                self.can_append = false;
            }
            let deleted = if segment.is_damaged {
                self.dir.set_aside(segment.number)
            } else {
                self.dir.remove(segment.number)
            };
            if deleted.is_err() {
                return;
            }
            self.segments.pop_front();
        }
    }

    /// Returns the size at which a segment is full.
    fn segment_bytes_max(&self) -> usize {
        let share = usize::try_from(self.bytes_max / SEGMENTS_MIN).unwrap_or(usize::MAX);
        share.clamp(RECORD_BYTES_MAX, SEGMENT_BYTES_MAX)
    }

    fn mark_damaged(&mut self, number: u64) {
        if let Some(segment) = self
            .segments
            .iter_mut()
            .find(|segment| segment.number == number)
        {
            segment.is_damaged = true;
        }
    }

    /// Whether `bytes` more bytes would exceed the size limit, or the number of segments is at its limit.
    fn needs_room_for(&self, bytes: usize) -> bool {
        !self.has_room(bytes) || self.segments.len() >= SEGMENTS_MAX
    }

    fn has_room(&self, bytes: usize) -> bool {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.total_bytes().saturating_add(bytes) <= self.bytes_max
    }

    fn total_bytes(&self) -> u64 {
        let bytes: usize = self.segments.iter().map(|segment| segment.bytes).sum();
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// Decodes part of a segment, in the format that it was written in. A segment never mixes formats, because only the
/// process that created it appends to it. Each corrupt record yields `None`.
fn decode(bytes: &[u8], from: Position) -> Vec<Option<Decoded>> {
    let current = record::decode(bytes, from);
    if current.iter().any(Option::is_some) {
        return current;
    }
    let old = format1::decode(bytes, from);
    if old.iter().any(Option::is_some) {
        return old;
    }
    // Nothing is valid in either format.
    current
}

fn is_too_old(record: &IndexEntry, now: UtcTime) -> bool {
    now.seconds_since(record.at) > AGE_MAX.as_secs_f64()
}
