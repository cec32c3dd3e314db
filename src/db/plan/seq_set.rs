//! The set of sequence numbers stored for one agent epoch, used for deduplication.
//!
//! The set is a short list of ranges: lost or delayed readings leave gaps, and late ones fill them.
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

/// The first sequence number. An observer whose readings were all received has no gap.
const FIRST_SEQ: u64 = 1;

/// The format version, which is the first byte of an encoded set.
const FORMAT: u8 = 1;

/// An encoded set in the database is corrupt.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("the list of received sequence numbers is corrupt")]
pub(crate) struct DamagedRuns;

/// A set of sequence numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SeqSet {
    /// Ascending ranges, with at least one missing number between any two.
    runs: Vec<SeqRun>,
}

/// An inclusive range of sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SeqRun {
    first: u64,
    last: u64,
}

impl SeqSet {
    /// Inserts a number; returns false if it was already present.
    pub(crate) fn insert(&mut self, seq: u64) -> bool {
        let at = self.runs.partition_point(|run| run.first <= seq);
        let (before, after) = self.runs.split_at_mut(at);
        let left = before.last_mut();
        if left.as_ref().is_some_and(|run| run.last >= seq) {
            return false;
        }
        // The number extends each neighbouring range that it touches.
        let left = left.filter(|run| run.last.checked_add(1) == Some(seq));
        let right = after
            .first_mut()
            .filter(|run| seq.checked_add(1) == Some(run.first));
        match (left, right) {
            (Some(left), Some(right)) => {
                left.last = right.last;
                self.runs.remove(at);
            }
            (Some(left), None) => left.last = seq,
            (None, Some(right)) => right.first = seq,
            (None, None) => self.runs.insert(
                at,
                SeqRun {
                    first: seq,
                    last: seq,
                },
            ),
        }
        true
    }

    /// Inserts all numbers of another set.
    pub(crate) fn merge(&mut self, other: &SeqSet) {
        self.runs.extend(&other.runs);
        self.runs.sort_unstable_by_key(|run| run.first);
        self.runs.dedup_by(|next, run| {
            let is_joined = next.first <= run.last.saturating_add(1);
            if is_joined {
                run.last = run.last.max(next.last);
            }
            is_joined
        });
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        let at = self.runs.partition_point(|run| run.last < seq);
        self.runs.get(at).is_some_and(|run| run.first <= seq)
    }

    /// The highest number; 0 if the set is empty.
    pub(crate) fn last(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.last)
    }

    /// The set's approximate memory use, in ranges.
    pub(crate) fn weight(&self) -> usize {
        self.runs.len() + 1
    }

    /// The number of missing ranges below the highest number.
    pub(crate) fn gaps(&self) -> usize {
        // A gap precedes every range, except one that begins at the first sequence number.
        if self.starts_at_first_seq() {
            self.runs.len() - 1
        } else {
            self.runs.len()
        }
    }

    /// Closes the oldest gaps until at most `max` are left; returns how many were closed.
    pub(crate) fn close_gaps(&mut self, max: usize) -> usize {
        let excess = self.gaps().saturating_sub(max);
        if excess == 0 {
            return 0;
        }
        // Closing the gap before the first range, if there is one, merges no ranges.
        let joined = if self.starts_at_first_seq() {
            excess
        } else {
            excess - 1
        };
        self.runs.drain(..joined);
        if let Some(run) = self.runs.first_mut() {
            run.first = 0;
        }
        excess
    }

    /// Counts the numbers from `first` to `last` that have certainly been seen. A range that begins at 0 contains
    /// closed gaps, so none of its numbers are counted.
    pub(crate) fn count_within(&self, first: u64, last: u64) -> u64 {
        let mut count = 0;
        for run in self.runs.iter().filter(|run| run.first >= FIRST_SEQ) {
            let from = run.first.max(first);
            let to = run.last.min(last);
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
        let mut end = 0;
        for run in &self.runs {
            leb128::write(&mut bytes, run.first - end);
            leb128::write(&mut bytes, run.last - run.first);
            end = run.last;
        }
        bytes
    }

    /// Reads what [`SeqSet::encode`] wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DamagedRuns> {
        let Some((&FORMAT, mut rest)) = bytes.split_first() else {
            return Err(DamagedRuns);
        };
        let mut runs: Vec<SeqRun> = Vec::new();
        while !rest.is_empty() {
            let run = take_run(&mut rest, runs.last())?;
            runs.push(run);
        }
        Ok(SeqSet { runs })
    }

    fn starts_at_first_seq(&self) -> bool {
        self.runs.first().is_some_and(|run| run.first <= FIRST_SEQ)
    }
}

/// Decodes the next range from the front of `rest`. `before` is the previous range.
fn take_run(rest: &mut &[u8], before: Option<&SeqRun>) -> Result<SeqRun, DamagedRuns> {
    let distance = leb128::read(rest).ok_or(DamagedRuns)?;
    let end = before.map_or(0, |run| run.last);
    // At least one number is missing between two ranges.
    if before.is_some() && distance < 2 {
        return Err(DamagedRuns);
    }
    let first = end.checked_add(distance).ok_or(DamagedRuns)?;
    let last = first
        .checked_add(leb128::read(rest).ok_or(DamagedRuns)?)
        .ok_or(DamagedRuns)?;
    Ok(SeqRun { first, last })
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
            for run in set.runs.windows(2) {
                prop_assert!(run[0].last + 1 < run[1].first, "{:?}", set);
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
            assert_eq!(SeqSet::decode(bytes), Err(DamagedRuns), "{bytes:?}");
        }
    }
}
