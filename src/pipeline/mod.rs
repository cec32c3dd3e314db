//! Parses `pipeline_ha.yaml`, which sets the meters to poll, their intervals and their publishers.
//!
//! The format and the main error messages follow Ceilometer. [`Emitter`] tags and numbers the polled
//! samples.
//!
//! Pure: no I/O and no clock.

use std::path::Path;
use std::time::Duration;

use crate::config::{FILE_BYTES_MAX, Problem, Problems, Severity, settle};

mod difference;
mod emit;
mod known;
mod meters;
mod notifier;
mod reader;
mod target;
mod yaml;

pub use difference::differences;
pub use emit::{Emitter, tags};
pub use known::KnownMeters;
pub use meters::{MeterFilter, matches, may_match_below};
pub use notifier::{NotifierTarget, Policy};
pub use reader::quoted;
#[cfg(feature = "decider")]
pub(crate) use target::COMPACT;
pub use target::{DEFAULT_UDP_PORT, Publisher, UdpTarget};

/// The keys at the top of a file. docs/reference/pipeline.md explains all keys to operators.
pub const KEYS: [&str; 2] = ["sources", "sinks"];
/// The keys of a source.
pub const SOURCE_KEYS: [&str; 6] = [
    "name",
    "interval",
    "meters",
    "sinks",
    "resources",
    "discovery",
];
/// The keys of a sink.
pub const SINK_KEYS: [&str; 3] = ["name", "publishers", "transformers"];

/// A whole file, checked: every source's sinks exist.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pipeline {
    /// What is polled, in the order of the file.
    pub sources: Vec<Source>,
    /// Where it goes, in the order of the file.
    pub sinks: Vec<Sink>,
}

/// Meters that are polled together.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    /// Its name, which no other source has.
    pub name: String,
    /// The time from one polling to the next; more than zero.
    pub interval: Duration,
    /// Which meters.
    pub meters: MeterFilter,
    /// Resources given by hand, as Ceilometer's URLs.
    pub resources: Vec<String>,
    /// Names of discoveries.
    pub discovery: Vec<String>,
    /// Names of sinks; at least one.
    pub sinks: Vec<String>,
}

/// Publishers that get the same readings.
#[derive(Debug, Clone, PartialEq)]
pub struct Sink {
    /// Its name, which no other sink has.
    pub name: String,
    /// At least one; no two with the same path.
    pub publishers: Vec<Publisher>,
}

/// What a file is checked against beside its own rules.
#[derive(Debug, Clone, Default)]
pub struct Against {
    /// The meters that there are; others are unknown names.
    pub meters: KnownMeters,
    /// The topic of a `notifier://` that names none.
    pub topic: String,
    /// The collectors that a `udp://` without a host stands for, each as `host:port`.
    pub collectors: Vec<String>,
    /// Whether unknown names are errors instead of warnings.
    pub strict: bool,
}

/// Reads a file's text; `path` is for the messages. Gives the pipeline with what is odd about it, or
/// every problem at once.
pub fn parse(
    path: &Path,
    text: &str,
    against: &Against,
) -> Result<(Pipeline, Vec<Problem>), Problems> {
    let refused = |line: Option<usize>, message: String| {
        let problem = Problem::new(Severity::Error, message).in_file(path, line);
        Problems::new(vec![problem])
    };
    let found = text.len();
    if found > FILE_BYTES_MAX {
        let message = format!("file is too large: {found} bytes, limit {FILE_BYTES_MAX}");
        return Err(refused(None, message));
    }
    let root = yaml::read(text).map_err(|unreadable| {
        let hint = match text.contains('\u{a0}') {
            true => "; the file contains non-breaking spaces, perhaps pasted from a web page",
            false => "",
        };
        let message = format!("invalid YAML: {}{hint}", unreadable.message);
        refused(unreadable.line, message)
    })?;
    let mut reader = reader::Reader::new(path, against);
    let pipeline = reader.pipeline(&root);
    settle(pipeline, reader.finish())
}
