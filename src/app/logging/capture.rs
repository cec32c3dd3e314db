//! Captures the log messages of one operation, for commands that print them instead of logging.

use std::sync::Arc;

use ha_support::clock;
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;

use super::record::Record;

/// Maximum number of lines captured for one operation. Later lines are dropped.
const LINES_MAX: usize = 100;

/// Runs `work` on this thread, and returns its result and the lines that it logged.
pub fn capture_logs<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let captured = CapturedLines::default();
    let subscriber = Registry::default()
        .with(LevelFilter::DEBUG)
        .with(captured.clone());
    let result = tracing::subscriber::with_default(subscriber, work);
    let lines = std::mem::take(&mut *captured.0.lock());
    (result, lines)
}

#[derive(Default, Clone)]
struct CapturedLines(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for CapturedLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut lines = self.0.lock();
        if lines.len() < LINES_MAX {
            lines.push(Record::from_event(event, clock::utc()).text());
        }
    }
}
