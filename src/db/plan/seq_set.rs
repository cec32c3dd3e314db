//! The set of sequence numbers stored for one epoch (one run of an agent), used for deduplication.
//!
//! The set is a short list of ranges, such as `1..=4, 7..=9`. Lost readings leave gaps, and late ones fill them.
//! With too many gaps the oldest is closed, and readings that still arrive for it are dropped as
//! duplicates. That is safer than storing a reading twice.
//!
//! Pure: no I/O and no clock.

use ha_model::leb128;
use thiserror::Error;

/// The maximum number of gaps per epoch. Beyond it, the oldest gap is closed.
///
/// A gap consists of readings that are lost or late on all paths. A source that polls every second and loses every
/// fourth reading produces about a thousand gaps in an hour. At two to four bytes per gap, the list fits in one
/// database page. A late reading is dropped if more than this many gaps have opened after its own.
pub(crate) const MAX_GAPS: usize = 1024;

/// The sequence number of an agent's first reading.
const FIRST_SEQ: u64 = 1;

/// The start of a range in which gaps were closed. It is below [`FIRST_SEQ`], and so marks a range that includes
/// numbers that never arrived.
const CLOSED_GAPS_START: u64 = 0;

/// The format version, which is the first byte of an encoded set.
const FORMAT: u8 = 1;

/// An encoded set in the database is corrupt.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("the list of received sequence numbers is corrupt")]
pub(crate) struct CorruptSeqSet;

/// A set of sequence numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SeqSet {
    /// Ascending ranges, with at least one missing number between any two.
    ranges: Vec<SeqRange>,
}

/// An inclusive range of sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SeqRange {
    first: u64,
    last: u64,
}

impl SeqSet {
    /// Inserts a number; returns false if it was already present.
    pub(crate) fn insert(&mut self, seq: u64) -> bool {
        let at = self.ranges.partition_point(|range| range.first <= seq);
        let (before, after) = self.ranges.split_at_mut(at);
        let left = before.last_mut();
        if left.as_ref().is_some_and(|range| range.last >= seq) {
            return false;
        }
        // The number extends each neighbouring range that it touches.
        let left = left.filter(|range| range.last.checked_add(1) == Some(seq));
        let right = after
            .first_mut()
            .filter(|range| seq.checked_add(1) == Some(range.first));
        match (left, right) {
            (Some(left), Some(right)) => {
                left.last = right.last;
                self.ranges.remove(at);
            }
            (Some(left), None) => left.last = seq,
            (None, Some(right)) => right.first = seq,
            (None, None) => self.ranges.insert(
                at,
                SeqRange {
                    first: seq,
                    last: seq,
                },
            ),
        }
        true
    }

    /// Inserts all numbers of another set.
    pub(crate) fn merge(&mut self, other: &SeqSet) {
        self.ranges.extend(&other.ranges);
        self.ranges.sort_unstable_by_key(|range| range.first);
        // Join the ranges that overlap or touch. `dedup_by` removes `next` if the closure returns true.
        self.ranges.dedup_by(|next, range| {
            let is_joined = next.first <= range.last.saturating_add(1);
            if is_joined {
                range.last = range.last.max(next.last);
            }
            is_joined
        });
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        let at = self.ranges.partition_point(|range| range.last < seq);
        self.ranges.get(at).is_some_and(|range| range.first <= seq)
    }

    /// The highest number; 0 if the set is empty.
    pub(crate) fn last(&self) -> u64 {
        self.ranges.last().map_or(0, |range| range.last)
    }

    /// The set's approximate memory use. The set's own overhead counts as one range.
    pub(crate) fn size_in_ranges(&self) -> usize {
        self.ranges.len() + 1
    }

    /// The number of missing ranges below the highest number.
    pub(crate) fn gaps(&self) -> usize {
        // A gap precedes every range, except one that begins at the first sequence number.
        if self.starts_at_first_seq() {
            self.ranges.len() - 1
        } else {
            self.ranges.len()
        }
    }

    /// Closes the oldest gaps until at most `max` are left; returns how many were closed. For example, closing one gap
    /// turns `1..=2, 5..=6, 9..=9` into `0..=6, 9..=9`.
    pub(crate) fn close_gaps(&mut self, max: usize) -> usize {
        let gaps_to_close = self.gaps().saturating_sub(max);
        if gaps_to_close == 0 {
            return 0;
        }
        // Remove the oldest ranges, and stretch the next one down over them. A gap before the first range is closed by
        // the stretching alone.
        let ranges_to_remove = if self.starts_at_first_seq() {
            gaps_to_close
        } else {
            gaps_to_close - 1
        };
        self.ranges.drain(..ranges_to_remove);
        if let Some(oldest) = self.ranges.first_mut() {
            oldest.first = CLOSED_GAPS_START;
        }
        gaps_to_close
    }

    /// Counts the numbers from `first` to `last` that have certainly been seen.
    pub(crate) fn count_within(&self, first: u64, last: u64) -> u64 {
        let mut count = 0;
        for range in &self.ranges {
            if range.first == CLOSED_GAPS_START {
                // It is no longer known which of these numbers arrived.
                continue;
            }
            let from = range.first.max(first);
            let to = range.last.min(last);
            if from <= to {
                count += (to - from).saturating_add(1);
            }
        }
        count
    }

    /// Encodes the set for the database: the format byte, then for each range its distance from the end of the previous
    /// one and its length minus one, as LEB128.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        let mut previous_last = 0;
        for range in &self.ranges {
            leb128::write(&mut bytes, range.first - previous_last);
            leb128::write(&mut bytes, range.last - range.first);
            previous_last = range.last;
        }
        bytes
    }

    /// Reads what [`SeqSet::encode`] wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CorruptSeqSet> {
        let Some((&FORMAT, mut rest)) = bytes.split_first() else {
            return Err(CorruptSeqSet);
        };
        let mut ranges: Vec<SeqRange> = Vec::new();
        while !rest.is_empty() {
            let range = decode_range(&mut rest, ranges.last())?;
            ranges.push(range);
        }
        Ok(SeqSet { ranges })
    }

    fn starts_at_first_seq(&self) -> bool {
        self.ranges
            .first()
            .is_some_and(|range| range.first <= FIRST_SEQ)
    }
}

/// Decodes the next range from the front of `rest`.
fn decode_range(rest: &mut &[u8], previous: Option<&SeqRange>) -> Result<SeqRange, CorruptSeqSet> {
    let distance = leb128::read(rest).ok_or(CorruptSeqSet)?;
    let first = match previous {
        None => distance,
        // Ranges that overlap or touch would have been joined.
        Some(_) if distance < 2 => return Err(CorruptSeqSet),
        Some(previous) => previous.last.checked_add(distance).ok_or(CorruptSeqSet)?,
    };
    let length_minus_one = leb128::read(rest).ok_or(CorruptSeqSet)?;
    let last = first.checked_add(length_minus_one).ok_or(CorruptSeqSet)?;
    Ok(SeqRange { first, last })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    fn set_of(seqs: &[u64]) -> SeqSet {
        let mut set = SeqSet::default();
        for &seq in seqs {
            set.insert(seq);
        }
        set
    }

    /// Densely packed numbers, so that ranges merge, and a few at the extremes.
    fn seqs() -> impl Strategy<Value = Vec<u64>> {
        let seq = prop_oneof![
            20 => 0..60u64,
            2 => 1000..1010u64,
            1 => (u64::MAX - 3)..=u64::MAX,
        ];
        prop::collection::vec(seq, 0..120)
    }

    proptest! {
        #[test]
        fn insertion_matches_a_hash_set(seqs in seqs()) {
            let mut set = SeqSet::default();
            let mut model = HashSet::new();
            for seq in seqs {
                prop_assert_eq!(set.insert(seq), model.insert(seq), "{}", seq);
            }
            for range in set.ranges.windows(2) {
                prop_assert!(range[0].last + 1 < range[1].first, "{:?}", set);
            }
        }

        /// Zero is excluded, because a range that begins at 0 marks closed gaps.
        #[test]
        fn count_within_matches_a_hash_set(seqs in seqs(), first in 0..70u64, width in 0..70u64) {
            let seqs: Vec<u64> = seqs.into_iter().filter(|seq| *seq > 0).collect();
            let model: HashSet<u64> = seqs.iter().copied().collect();
            let last = first + width;
            let expected = model.iter().filter(|seq| (first..=last).contains(*seq)).count();
            prop_assert_eq!(set_of(&seqs).count_within(first, last), expected as u64);
        }

        #[test]
        fn encoding_round_trips(seqs in seqs()) {
            let set = set_of(&seqs);
            prop_assert_eq!(SeqSet::decode(&set.encode()), Ok(set));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(mut set) = SeqSet::decode(&bytes) {
                set.insert(7);
                set.close_gaps(1);
                prop_assert_eq!(SeqSet::decode(&set.encode()), Ok(set));
            }
        }

        #[test]
        fn gaps_are_closed_oldest_first(seqs in seqs(), max in 0..6usize) {
            let mut set = set_of(&seqs);
            let gaps = set.gaps();
            let closed = set.close_gaps(max);
            prop_assert_eq!(set.gaps(), gaps.min(max));
            prop_assert_eq!(closed, gaps - set.gaps());

            let seen: HashSet<u64> = seqs.iter().copied().collect();
            let mut has_passed_gap = false;
            for seq in (0..60).chain(1000..1010) {
                let inserted = set.clone().insert(seq);
                prop_assert!(!(inserted && seen.contains(&seq)), "{} was forgotten", seq);
                has_passed_gap |= inserted;
                // After the first open gap, every unseen number must still be insertable.
                if has_passed_gap && !seen.contains(&seq) {
                    prop_assert!(inserted, "{} was closed before an older one", seq);
                }
            }
        }
    }

    #[test]
    fn numbers_merged_by_a_closed_gap_are_not_counted() {
        let mut set = set_of(&[1, 2, 5, 6, 9]);
        assert_eq!(set.count_within(1, 6), 4);
        set.close_gaps(1);
        assert_eq!(set.count_within(1, 6), 0, "3 and 4 never came");
        assert_eq!(set.count_within(1, 9), 1);
        assert_eq!(set.count_within(0, u64::MAX), 1);
    }

    #[test]
    fn a_stream_without_loss_is_one_range() {
        assert_eq!(SeqSet::default().gaps(), 0);
        let set = set_of(&(1..=5000).collect::<Vec<_>>());
        assert_eq!(set.gaps(), 0);
        assert_eq!(set.encode().len(), 4);
    }

    #[test]
    fn a_late_start_and_a_jump_each_count_as_a_gap() {
        let mut set = set_of(&[500, 501, 9_000_000]);
        assert_eq!(set.gaps(), 2);
        assert_eq!(set.close_gaps(1), 1);
        assert!(
            !set.insert(3),
            "what lies before the first run is the oldest gap"
        );
        assert!(set.insert(502));
    }

    #[test]
    fn corrupt_encodings_are_rejected() {
        for bytes in [
            &[][..],
            &[2, 1, 1],
            &[FORMAT, 1],
            &[FORMAT, 0x80],
            &[FORMAT, 1, 0, 1, 0],
            &[
                FORMAT, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 0,
            ],
        ] {
            assert_eq!(SeqSet::decode(bytes), Err(CorruptSeqSet), "{bytes:?}");
        }
    }
}
