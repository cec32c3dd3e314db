//! Captures the log messages of one operation, for commands that print them instead of logging.

use std::sync::Arc;

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;

use super::record::Record;
use crate::clock;

/// The most lines of one piece of work; the others are left out.
const LINES_MAX: usize = 100;

/// Does the work in this thread, and gives back what it had to say beside its result.
pub(crate) fn listen<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let heard = Heard::default();
    let subscriber = Registry::default()
        .with(LevelFilter::DEBUG)
        .with(heard.clone());
    let result = tracing::subscriber::with_default(subscriber, work);
    let lines = std::mem::take(&mut *heard.0.lock());
    (result, lines)
}

#[derive(Default, Clone)]
struct Heard(Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Heard {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut lines = self.0.lock();
        if lines.len() < LINES_MAX {
            lines.push(Record::of(event, clock::utc()).text());
        }
    }
}
