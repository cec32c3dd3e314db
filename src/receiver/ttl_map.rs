//! A map whose entries expire. Its size is bounded because the keys come from the network.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long something counts after it was last noted: four scrapes of a usual Prometheus, and a node that died is gone
/// from the count within a minute.
pub const TTL: Duration = Duration::from_secs(60);

/// Names with what was last noted of each, of so many at most.
#[derive(Debug, Default)]
pub struct TtlMap<T, const MOST: usize>(HashMap<String, (Instant, T)>);

impl<T: PartialEq, const MOST: usize> TtlMap<T, MOST> {
    /// Notes something of a name. True if that is news; false if it was known lately, or there is no room.
    pub fn note(&mut self, name: &str, what: T, now: Instant) -> bool {
        let is_past = |at: Instant| now.saturating_duration_since(at) >= TTL;
        if let Some((at, known)) = self.0.get_mut(name) {
            let is_news = is_past(*at) || *known != what;
            (*at, *known) = (now, what);
            return is_news;
        }
        if self.0.len() >= MOST {
            self.0.retain(|_, (at, _)| !is_past(*at));
        }
        let has_room = self.0.len() < MOST;
        if has_room {
            self.0.insert(name.to_owned(), (now, what));
        }
        has_room
    }

    /// Forgets a name; false if nothing was known of it.
    pub fn forget(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    /// Whether something is known of a name.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// All names of which something was noted lately, with that and how long ago it was.
    pub fn all(&self, now: Instant) -> impl Iterator<Item = (&str, &T, Duration)> {
        let all = self.0.iter().map(move |(name, (at, what))| {
            let age = now.saturating_duration_since(*at);
            (name.as_str(), what, age)
        });
        all.filter(|(_, _, age)| *age < TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn what_is_noted_is_news_once_and_counts_for_a_minute_after_it_was_last_noted() {
        let start = clock::now();
        let later = |seconds| start + Duration::from_secs(seconds);
        let mut book = TtlMap::<(), 9>::default();
        assert!(book.note("a", (), start));
        assert!(!book.note("a", (), later(40)));
        assert!(book.note("b", (), later(50)));
        assert_eq!(book.all(later(99)).count(), 2);
        assert_eq!(book.all(later(100)).count(), 1, "a was last noted at 40 s");
        assert_eq!(book.all(later(110)).count(), 0);
        assert!(book.note("a", (), later(111)), "it began anew");
    }

    #[test]
    fn more_than_the_book_holds_are_not_known_until_others_are_past() {
        let start = clock::now();
        let mut book = TtlMap::<(), 9>::default();
        let noted = (0..20).filter(|n| book.note(&n.to_string(), (), start));
        assert_eq!(noted.count(), 9);
        assert!(book.note("new", (), start + TTL));
        assert_eq!(book.all(start + TTL).count(), 1);
    }
}
