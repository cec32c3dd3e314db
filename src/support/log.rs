//! Logging helpers: rate limiting for repeated messages, and one-line error chains.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between log lines of the same kind and subject.
const PERIOD: Duration = Duration::from_secs(10);

/// The state of each limit, by kind and subject. Keys come from enums or the configuration, so the map stays small.
type RateLimits = HashMap<(&'static str, String), RateLimit>;

struct RateLimit {
    logged_at: Instant,
    /// The number of lines suppressed since then.
    suppressed: u64,
}

/// Rate-limits a repeated log message to one line every ten seconds. Returns `None` if this line should be suppressed.
/// Otherwise returns the number of lines suppressed since the last logged line, which callers log as the field
/// `kept_back`.
///
/// `kind` names the message, such as `"store_failed"`, and is not logged. `subject` gives each subject of that message,
/// such as each RabbitMQ virtual host, a limit of its own. It is `""` if one limit applies to all.
pub fn now_and_then(kind: &'static str, subject: &str, now: Instant) -> Option<u64> {
    static LIMITS: LazyLock<Mutex<RateLimits>> = LazyLock::new(Mutex::default);
    let mut limits = LIMITS.lock();
    let key = (kind, subject.to_owned());
    let Some(limit) = limits.get_mut(&key) else {
        limits.insert(
            key,
            RateLimit {
                logged_at: now,
                suppressed: 0,
            },
        );
        return Some(0);
    };
    if now.saturating_duration_since(limit.logged_at) < PERIOD {
        limit.suppressed += 1;
        return None;
    }
    limit.logged_at = now;
    Some(std::mem::take(&mut limit.suppressed))
}

/// Logs that a query has failed, at most every ten seconds for each operation.
pub fn warn_of_query(error: &impl std::error::Error) {
    let operation = error.to_string();
    if let Some(suppressed) = now_and_then("query_failed", &operation, crate::clock::now()) {
        tracing::warn!(suppressed, "{}", Chain(error));
    }
}

/// Returns the result of a query that is simply repeated later, or logs its error.
pub fn or_warn<T>(result: Result<T, impl std::error::Error>) -> Option<T> {
    result.inspect_err(warn_of_query).ok()
}

/// Displays an error and its causes on one line. Some libraries include the cause in the error's own message, so a
/// cause is skipped if the preceding message already ends with it.
pub struct Chain<'a>(pub &'a dyn std::error::Error);

impl std::fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut previous = self.0.to_string();
        f.write_str(&previous)?;
        let mut cause = self.0.source();
        while let Some(error) = cause {
            let text = error.to_string();
            if !previous.ends_with(&text) {
                write!(f, ": {text}")?;
            }
            previous = text;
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
    fn error_chain_shows_each_cause_once() {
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
    fn repeated_lines_are_suppressed_and_counted_per_period() {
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
