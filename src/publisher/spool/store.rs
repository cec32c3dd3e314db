//! Manages the spool's queue of records: appending, reading, expiry and deletion.
//!
//! File access goes through [`Folder`], so tests can simulate disk faults and power loss.
//!
//! Only the process that created a segment appends to it, and never after a failed write, so no record follows a torn
//! one. A segment is deleted once it has no pending records.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use super::format1;
use super::record::{self, Decoded, Position, RECORD_BYTES_MAX, Record};
use crate::model::{Reading, UtcTime};

/// The longest file of a segment, in bytes. What is sent goes from the disk by segments.
pub const SEGMENT_BYTES_MAX: usize = 1 << 20;

/// The most segments: an agent that starts again and again makes one each time. Beyond it the oldest goes,
/// and its readings are counted.
pub const SEGMENTS_MAX: usize = 4096;

/// Segments that the whole spool should have at least: so much of it goes when it is full.
const SEGMENTS_MIN: u64 = 16;

/// How old a record may be. A collector tells a copy from a new reading for a day after it last heard of
/// it; what is older than this when its turn comes is given up and counted, rather than perhaps stored twice.
pub const AGE_MAX: Duration = Duration::from_secs(23 * 3600);

/// Where segments and progress are kept.
pub trait Folder {
    /// Every segment's number, in any order.
    fn segments(&mut self) -> io::Result<Vec<u64>>;

    /// At most so many bytes of a segment from a position on.
    fn read(&mut self, from: Position, most: usize) -> io::Result<Vec<u8>>;

    /// Puts bytes at the end of a segment, which is at this position. Those at offset 0 make it, or make it
    /// anew. They outlive a power failure once this returns. After an error nobody knows what is there.
    fn append(&mut self, at: Position, bytes: &[u8]) -> io::Result<()>;

    /// Deletes a segment; one that isn't there is fine.
    fn remove(&mut self, segment: u64) -> io::Result<()>;

    /// Keeps a damaged segment under another name for somebody to look at, if there aren't too many.
    fn set_aside(&mut self, segment: u64) -> io::Result<()>;

    /// What was last saved as progress; nothing if nothing was.
    fn progress(&mut self) -> io::Result<Vec<u8>>;

    /// Saves it. It need not outlive a power failure.
    fn set_progress(&mut self, text: &str) -> io::Result<()>;
}

/// Readings that were given up since somebody last asked, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Losses {
    /// Newer ones needed the room.
    pub full: usize,
    /// They would have come too late to be told from new ones.
    pub too_old: usize,
    /// What the disk gave back isn't what was written; 1 for each record of which nobody knows how many it held.
    pub damaged: usize,
}

/// What is in it now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Bytes of all segments.
    pub bytes: u64,
    /// Records that wait to be sent.
    pub records: usize,
    /// Their readings.
    pub readings: usize,
    /// When the oldest of them was written.
    pub oldest: Option<UtcTime>,
}

/// A record that was read and is to be sent.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    /// Its readings.
    pub readings: Vec<Reading>,
    /// What is to be said once it is sent: everything before this position is done.
    pub end: Position,
}

/// The queue.
#[derive(Debug)]
pub struct Store<F> {
    folder: F,
    /// The most bytes of all segments.
    bytes_max: u64,
    /// Oldest first.
    segments: VecDeque<Segment>,
    /// Whether the last segment may be appended to.
    is_open: bool,
    /// The next segment's number: no number is ever used twice.
    next: u64,
    /// What waits to be sent, oldest first.
    records: VecDeque<Waiting>,
    /// How many of them, from the oldest on, were read.
    read: usize,
    /// The progress that was last saved.
    saved: Position,
    losses: Losses,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    bytes: usize,
    is_damaged: bool,
}

/// A record in a file.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    begin: Position,
    end: Position,
    readings: usize,
    at: UtcTime,
}

impl<F: Folder> Store<F> {
    /// Finds what earlier lives left, in a spool of at most so many bytes.
    pub fn open(mut folder: F, bytes_max: u64) -> io::Result<Self> {
        let progress = folder.progress()?;
        let done = record::read_progress(&progress)
            .or_else(|| format1::read_progress(&progress))
            .unwrap_or_default();
        let mut numbers = folder.segments()?;
        numbers.sort_unstable();
        let last = numbers.last().copied().unwrap_or_default();
        let mut store = Store {
            folder,
            bytes_max,
            segments: VecDeque::new(),
            is_open: false,
            next: last.max(done.segment).saturating_add(1),
            records: VecDeque::new(),
            read: 0,
            saved: done,
            losses: Losses::default(),
        };
        for number in numbers {
            store.find(number, done);
        }
        store.delete_done();
        store.make_room(0);
        Ok(store)
    }

    /// Goes on as another store of the same folder, which had read everything before this position.
    pub fn resume(&mut self, read: Position) {
        self.read = self.records.partition_point(|record| record.end <= read);
        self.next = self.next.max(read.segment.saturating_add(1));
    }

    /// Appends records and syncs them; returns how many were taken, which are safe from now on. More may
    /// be left where a segment is full. After an error none was.
    pub fn append(&mut self, records: &[Record], at: UtcTime) -> io::Result<usize> {
        let least = records.first().map_or(0, Record::bytes);
        self.make_room(least);
        if !self.has_room(least) {
            let error =
                "the spool is full because files that were already delivered cannot be deleted";
            return Err(io::Error::new(io::ErrorKind::StorageFull, error));
        }
        let full = usize::try_from(self.bytes_max / SEGMENTS_MIN).unwrap_or(usize::MAX);
        let full = full.clamp(RECORD_BYTES_MAX, SEGMENT_BYTES_MAX);
        let begin = match self.segments.back() {
            Some(last) if self.is_open && last.bytes + least <= full => Position {
                segment: last.number,
                offset: last.bytes,
            },
            _ => Position {
                segment: self.next,
                offset: 0,
            },
        };
        let (mut text, mut taken) = (String::new(), Vec::new());
        for record in records {
            let (from, to) = (begin.after(text.len()), text.len() + record.bytes());
            if !taken.is_empty() && (begin.offset + to > full || !self.has_room(to)) {
                break;
            }
            text.push_str(&record.line(from, at));
            taken.push(Waiting {
                begin: from,
                end: begin.after(text.len()),
                readings: record.readings,
                at,
            });
        }
        self.is_open = false;
        self.folder.append(begin, text.as_bytes())?;
        self.is_open = true;
        if begin.offset == 0 {
            self.next = begin.segment.saturating_add(1);
            self.segments.push_back(Segment {
                number: begin.segment,
                bytes: 0,
                is_damaged: false,
            });
        }
        if let Some(last) = self.segments.back_mut() {
            last.bytes += text.len();
        }
        self.records.extend(&taken);
        Ok(taken.len())
    }

    /// The next records in order, this many at most; what is older than allowed is passed over.
    pub fn read(&mut self, most: usize, now: UtcTime) -> io::Result<Vec<Stored>> {
        let mut stored = Vec::new();
        while stored.len() < most
            && let Some(&record) = self.records.get(self.read)
        {
            let Waiting { begin, end, .. } = record;
            if is_too_old(&record, now) {
                self.losses.too_old += record.readings;
                self.records.remove(self.read);
                continue;
            }
            let bytes = match self.folder.read(begin, end.offset - begin.offset) {
                Ok(bytes) => bytes,
                Err(error) if stored.is_empty() => return Err(error),
                Err(_) => break,
            };
            if let Some(Some(Decoded { readings, .. })) = decode(&bytes, begin).into_iter().next() {
                self.read += 1;
                stored.push(Stored { readings, end });
            } else {
                self.losses.damaged += record.readings;
                self.records.remove(self.read);
                let mut segments = self.segments.iter_mut();
                if let Some(segment) = segments.find(|segment| segment.number == begin.segment) {
                    segment.is_damaged = true;
                }
            }
        }
        self.delete_done();
        Ok(stored)
    }

    /// Whether there is something behind what was read.
    pub fn has_unread(&self) -> bool {
        self.read < self.records.len()
    }

    /// Everything before this position, which was the end of a record that was read, has been sent. An error
    /// means that the next life may send it once more.
    pub fn sent(&mut self, end: Position) -> io::Result<()> {
        let sent = self.records.partition_point(|record| record.end <= end);
        self.records.drain(..sent);
        self.read = self.read.saturating_sub(sent);
        self.delete_done();
        let done = self.records.front().map_or(
            Position {
                segment: self.next,
                offset: 0,
            },
            |oldest| oldest.begin,
        );
        if done != self.saved {
            self.folder.set_progress(&record::progress(done))?;
            self.saved = done;
        }
        Ok(())
    }

    /// Gives up what is too old, but for what was read: that will still be sent.
    pub fn expire(&mut self, now: UtcTime) {
        while let Some(record) = self.records.get(self.read)
            && is_too_old(record, now)
        {
            self.losses.too_old += record.readings;
            self.records.remove(self.read);
        }
        self.delete_done();
    }

    /// What was given up since this was last asked.
    pub fn losses(&mut self) -> Losses {
        std::mem::take(&mut self.losses)
    }

    /// What is in it.
    pub fn stats(&self) -> Stats {
        Stats {
            bytes: self.bytes(),
            records: self.records.len(),
            readings: self.records.iter().map(|record| record.readings).sum(),
            oldest: self.records.iter().map(|record| record.at).min(),
        }
    }

    /// The folder back.
    pub fn into_folder(self) -> F {
        self.folder
    }

    /// Finds what an earlier life left in a segment.
    fn find(&mut self, number: u64, done: Position) {
        let from = Position {
            segment: number,
            offset: if number == done.segment {
                done.offset
            } else {
                0
            },
        };
        let mut segment = Segment {
            number,
            bytes: from.offset,
            is_damaged: false,
        };
        if number >= done.segment {
            match self.folder.read(from, SEGMENT_BYTES_MAX) {
                Ok(bytes) => {
                    segment.bytes += bytes.len();
                    segment.is_damaged = self.find_records(&bytes, from);
                }
                Err(_) => {
                    segment.is_damaged = true;
                    self.losses.damaged += 1;
                }
            }
        }
        self.segments.push_back(segment);
    }

    /// Returns whether something was damaged.
    fn find_records(&mut self, bytes: &[u8], from: Position) -> bool {
        let damaged_before = self.losses.damaged;
        for record in decode(bytes, from) {
            match record {
                Some(record) => self.records.push_back(Waiting {
                    begin: record.begin,
                    end: record.end,
                    readings: record.readings.len(),
                    at: record.at,
                }),
                None => self.losses.damaged += 1,
            }
        }
        self.losses.damaged > damaged_before
    }

    /// Gives up the oldest segment until there is room for so many bytes more. What was read of it will still be sent.
    fn make_room(&mut self, bytes: usize) {
        while (!self.has_room(bytes) || self.segments.len() >= SEGMENTS_MAX)
            && let Some(oldest) = self.records.front().map(|record| record.begin.segment)
        {
            let count = self
                .records
                .partition_point(|record| record.begin.segment <= oldest);
            let unread = self.records.drain(..count).skip(self.read);
            self.losses.full += unread.map(|record| record.readings).sum::<usize>();
            self.read = self.read.saturating_sub(count);
            let segments = self.segments.len();
            self.delete_done();
            if self.segments.len() == segments {
                return;
            }
        }
    }

    /// Deletes the oldest segments as long as nothing in them waits. One that can't be deleted is tried again later.
    fn delete_done(&mut self) {
        let oldest = self.records.front().map(|record| record.begin.segment);
        while let Some(segment) = self.segments.front()
            && oldest.is_none_or(|oldest| segment.number < oldest)
        {
            if self.segments.len() == 1 {
                self.is_open = false;
            }
            let deleted = match segment.is_damaged {
                true => self.folder.set_aside(segment.number),
                false => self.folder.remove(segment.number),
            };
            if deleted.is_err() {
                return;
            }
            self.segments.pop_front();
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.bytes().saturating_add(bytes) <= self.bytes_max
    }

    fn bytes(&self) -> u64 {
        let bytes: usize = self.segments.iter().map(|segment| segment.bytes).sum();
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// Decodes part of a segment, in the format that it was written in. A segment never mixes formats, because only the
/// process that created it appends to it.
fn decode(bytes: &[u8], from: Position) -> Vec<Option<Decoded>> {
    let current = record::decode(bytes, from);
    if current.iter().all(Option::is_none) {
        let old = format1::decode(bytes, from);
        if old.iter().any(Option::is_some) {
            return old;
        }
    }
    current
}

fn is_too_old(record: &Waiting, now: UtcTime) -> bool {
    now.seconds_since(record.at) > AGE_MAX.as_secs_f64()
}
