//! Iterates over several sorted maps in step, like a merge join. For a whole fleet, this is much faster than one lookup
//! per host.

use std::cmp::Ordering;
use std::iter::Peekable;

/// Advances to the entry with this name and returns its value. Names must be looked up in ascending order.
pub(crate) fn seek<K: AsRef<str>, V>(
    entries: &mut Peekable<impl Iterator<Item = (K, V)>>,
    name: &str,
) -> Option<V> {
    loop {
        let (key, _) = entries.peek()?;
        match key.as_ref().cmp(name) {
            Ordering::Less => {
                entries.next();
            }
            Ordering::Equal => return entries.next().map(|(_, value)| value),
            Ordering::Greater => return None,
        }
    }
}
