//! A map whose entries expire. Its size is bounded because the keys come from the network.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long an entry is kept after its last update. This covers four scrapes at a typical Prometheus interval, and a
/// dead node still disappears from the counts within a minute.
pub(crate) const TTL: Duration = Duration::from_secs(60);

/// Maps up to `CAPACITY` names to their latest values.
#[derive(Debug, Default)]
pub(crate) struct TtlMap<T, const CAPACITY: usize>(HashMap<String, Entry<T>>);

#[derive(Debug)]
struct Entry<T> {
    value: T,
    updated_at: Instant,
}

impl<T> Entry<T> {
    fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.updated_at)
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.age(now) >= TTL
    }
}

impl<T: PartialEq, const CAPACITY: usize> TtlMap<T, CAPACITY> {
    /// Inserts or refreshes an entry. Returns true if the entry is new, had expired or now has a different value.
    /// Returns false if the value is unchanged or the map is full.
    pub(crate) fn note(&mut self, name: &str, value: T, now: Instant) -> bool {
        let new = Entry {
            value,
            updated_at: now,
        };
        if let Some(current) = self.0.get_mut(name) {
            let is_changed = current.is_expired(now) || current.value != new.value;
            *current = new;
            return is_changed;
        }
        // Expired entries are removed only when their space is needed.
        if self.0.len() >= CAPACITY {
            self.0.retain(|_, entry| !entry.is_expired(now));
        }
        if self.0.len() >= CAPACITY {
            return false;
        }
        self.0.insert(name.to_owned(), new);
        true
    }

    /// Removes an entry. Returns false if there was none.
    pub(crate) fn forget(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// Whether the map has an entry for this name, which may have expired.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Iterates over the unexpired entries: name, value and time since the last update.
    pub(crate) fn all(&self, now: Instant) -> impl Iterator<Item = (&str, &T, Duration)> {
        self.0
            .iter()
            .filter(move |(_, entry)| !entry.is_expired(now))
            .map(move |(name, entry)| (name.as_str(), &entry.value, entry.age(now)))
    }
}

#[cfg(test)]
mod tests {
    use ha_support::clock;

    use super::*;

    #[test]
    fn entries_expire_a_minute_after_the_last_update_and_then_count_as_new() {
        let start = clock::now();
        let later = |seconds| start + Duration::from_secs(seconds);
        let mut map = TtlMap::<(), 9>::default();
        assert!(map.note("a", (), start));
        assert!(!map.note("a", (), later(40)));
        assert!(map.note("b", (), later(50)));
        assert_eq!(map.all(later(99)).count(), 2);
        assert_eq!(map.all(later(100)).count(), 1, "a was last noted at 40 s");
        assert_eq!(map.all(later(110)).count(), 0);
        assert!(
            map.note("a", (), later(111)),
            "an expired entry is new again"
        );
    }

    #[test]
    fn full_map_rejects_new_entries_until_others_expire() {
        let start = clock::now();
        let mut map = TtlMap::<(), 9>::default();
        let noted = (0..20).filter(|n| map.note(&n.to_string(), (), start));
        assert_eq!(noted.count(), 9);
        assert!(map.note("new", (), start + TTL));
        assert_eq!(map.all(start + TTL).count(), 1);
    }
}
