//! Logging helpers: rate limiting for repeated messages, and one-line error chains.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// One line for each kind of event in this time.
const PERIOD: Duration = Duration::from_secs(10);

/// When a line of each kind was last written, and how many were kept back since. Kinds come from closed lists or
/// from the configuration, so it stays small.
type Written = HashMap<(&'static str, String), (Instant, u64)>;

/// Whether to write a line of this kind about `subject` now: Some with how many were kept back since the last one, or None.
pub fn now_and_then(kind: &'static str, subject: &str, now: Instant) -> Option<u64> {
    static WRITTEN: LazyLock<Mutex<Written>> = LazyLock::new(Mutex::default);
    let mut written = WRITTEN.lock();
    match written.get_mut(&(kind, subject.to_owned())) {
        Some((last, kept_back)) if now.saturating_duration_since(*last) < PERIOD => {
            *kept_back += 1;
            None
        }
        Some((last, kept_back)) => {
            *last = now;
            Some(std::mem::take(kept_back))
        }
        None => {
            written.insert((kind, subject.to_owned()), (now, 0));
            Some(0)
        }
    }
}

/// An error with its causes, in one line. Some libraries' errors end with the text of their cause
/// already; it is said once.
pub struct Chain<'a>(pub &'a dyn std::error::Error);

impl std::fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut last = self.0.to_string();
        f.write_str(&last)?;
        let mut cause = self.0.source();
        while let Some(error) = cause {
            let text = error.to_string();
            if !last.ends_with(&text) {
                write!(f, ": {text}")?;
            }
            last = text;
            cause = error.source();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: Option<Box<Layer>>,
    }

    fn chain(texts: &[&'static str]) -> String {
        let layer = texts
            .iter()
            .rev()
            .fold(None, |source, text| Some(Box::new(Layer { text, source })));
        Chain(&*layer.unwrap()).to_string()
    }

    #[test]
    fn a_chain_says_every_cause_once() {
        assert_eq!(
            chain(&["opening x", "no such file"]),
            "opening x: no such file"
        );
        assert_eq!(
            chain(&["storing", "refused: locked", "locked", "code 5"]),
            "storing: refused: locked: code 5"
        );
    }

    #[test]
    fn the_first_of_each_kind_at_once_then_one_a_period_with_the_count() {
        let start = clock::now();
        assert_eq!(now_and_then("forged", "a", start), Some(0));
        assert_eq!(now_and_then("broken", "a", start), Some(0));
        assert_eq!(now_and_then("forged", "b", start), Some(0));
        for _ in 0..999 {
            assert_eq!(now_and_then("forged", "a", start + PERIOD / 2), None);
        }
        assert_eq!(now_and_then("forged", "a", start + PERIOD), Some(999));
        assert_eq!(now_and_then("forged", "a", start + PERIOD * 2), Some(0));
    }
}
