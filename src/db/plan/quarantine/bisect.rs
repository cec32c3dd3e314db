//! Bisects a batch that the database rejects, to isolate the bad messages and store the rest.
//!
//! Pure: no I/O and no clock.

use std::ops::Range;

/// A part of a batch that is to be stored in one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchPart {
    /// The part's index range in the batch.
    pub(crate) range: Range<usize>,
    /// The database's error message. It is set if the part is a single message that must be quarantined instead of
    /// stored.
    pub(crate) rejection: Option<String>,
    /// Whether the part was already retried with an empty cache.
    is_second_try: bool,
}

/// The parts of a batch that remain to be stored, as a stack with the earliest on top.
#[derive(Debug)]
pub(crate) struct BatchParts(Vec<BatchPart>);

impl BatchParts {
    /// Starts with the whole batch as one part.
    pub(crate) fn of(messages: usize) -> Self {
        BatchParts(vec![BatchPart {
            range: 0..messages,
            rejection: None,
            is_second_try: false,
        }])
    }

    /// The next part to store.
    pub(crate) fn take(&mut self) -> Option<BatchPart> {
        self.0.pop()
    }

    /// Handles a part whose data the database rejected. After a foreign key violation the part is retried once, because
    /// a stale cache may be the cause. Otherwise it is split in half, or quarantined if it is a single message. Returns
    /// false if quarantining failed too.
    pub(crate) fn retry_refused(
        &mut self,
        part: BatchPart,
        is_foreign_key_error: bool,
        error: &str,
    ) -> bool {
        let was_for_quarantine = part.rejection.is_some();
        if was_for_quarantine {
            return false;
        }
        if is_foreign_key_error && !part.is_second_try {
            self.0.push(BatchPart {
                is_second_try: true,
                ..part
            });
        } else if part.range.len() > 1 {
            let middle = part.range.start + part.range.len() / 2;
            // The earlier half is pushed last, so that the messages are stored in order.
            for range in [middle..part.range.end, part.range.start..middle] {
                let part = part.clone();
                self.0.push(BatchPart { range, ..part });
            }
        } else {
            let rejection = Some(error.to_owned());
            self.0.push(BatchPart { rejection, ..part });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Good messages are stored once and in order, bad ones are quarantined, and the number of attempts stays
        /// within what bisection needs.
        #[test]
        fn bisection_isolates_exactly_the_bad_messages(size in 1..200_usize, bad in prop::collection::btree_set(0..200_usize, 0..8)) {
            let bad: BTreeSet<usize> = bad.into_iter().filter(|index| *index < size).collect();
            let mut parts = BatchParts::of(size);
            let mut stored = Vec::new();
            let mut quarantined = BTreeSet::new();
            let mut tries = 0;
            while let Some(part) = parts.take() {
                tries += 1;
                if part.rejection.is_some() {
                    prop_assert_eq!(part.range.len(), 1);
                    quarantined.insert(part.range.start);
                } else if part.range.clone().any(|index| bad.contains(&index)) {
                    prop_assert!(parts.retry_refused(part, false, "no"));
                } else {
                    stored.extend(part.range);
                }
            }
            let good: Vec<usize> = (0..size).filter(|index| !bad.contains(index)).collect();
            prop_assert_eq!(stored, good);
            prop_assert!(tries <= 1 + bad.len() * 2 * 9, "{}", tries);
            prop_assert_eq!(quarantined, bad);
        }
    }

    #[test]
    fn a_foreign_key_violation_is_retried_only_once() {
        let mut parts = BatchParts::of(2);
        let first = parts.take().unwrap();
        assert!(parts.retry_refused(first, true, "no"));
        let again = parts.take().unwrap();
        assert_eq!(again.range, 0..2);
        assert!(parts.retry_refused(again, true, "no"));
        let half = parts.take().unwrap();
        assert_eq!(half.range, 0..1);
        assert!(parts.retry_refused(half, true, "no"));
        let rejection = parts.take().unwrap();
        assert_eq!(rejection.rejection.as_deref(), Some("no"));
        assert!(
            !parts.retry_refused(rejection, true, "no"),
            "nothing more can be done"
        );
        assert_eq!(parts.take().unwrap().range, 1..2);
    }
}
