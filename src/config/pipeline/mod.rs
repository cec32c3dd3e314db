//! Parses `pipeline_ha.yaml`, which sets the meters to poll, their intervals and their publishers.
//!
//! The format and the main error messages follow Ceilometer. [`Emitter`] tags and numbers the polled
//! samples.
//!
//! Pure: no I/O and no clock.

use std::path::Path;
use std::time::Duration;

use ha_support::yaml::{self, Rules};

use crate::{FILE_BYTES_MAX, Problem, Problems, Severity, settle};

mod amqp_target;
mod difference;
mod emit;
mod known;
mod meters;
mod reader;
mod target;
mod url_problem;

pub use amqp_target::{DeliveryPolicy, NotifierTarget};
pub use difference::differences;
pub use emit::{Emitter, tags};
pub use known::KnownMeters;
pub use meters::{MeterFilter, matches, may_match_below};
pub use reader::quoted;
pub use target::{COMPACT, DEFAULT_UDP_PORT, Publisher, UdpTarget};

/// The top-level keys of a pipeline file. `docs/reference/pipeline.md` documents all keys.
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

/// A validated pipeline. Every sink that a source names exists.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pipeline {
    /// The sources to poll, in file order.
    pub sources: Vec<Source>,
    /// The sinks that publish the readings, in file order.
    pub sinks: Vec<Sink>,
}

/// Meters that are polled together.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    /// The source's unique name.
    pub name: String,
    /// The polling interval, greater than zero.
    pub interval: Duration,
    /// The meters to poll.
    pub meters: MeterFilter,
    /// Statically configured resources, as Ceilometer URLs.
    pub resources: Vec<String>,
    /// The names of Ceilometer discovery plug-ins, which are ignored.
    pub discovery: Vec<String>,
    /// Names of sinks; at least one.
    pub sinks: Vec<String>,
}

/// Publishers that get the same readings.
#[derive(Debug, Clone, PartialEq)]
pub struct Sink {
    /// The sink's unique name.
    pub name: String,
    /// The sink's publishers: at least one, each with a distinct path.
    pub publishers: Vec<Publisher>,
}

/// The values from the main configuration that are needed to validate a pipeline file.
#[derive(Debug, Clone, Default)]
pub struct Against {
    /// The available meters. Other names are reported as unknown.
    pub meters: KnownMeters,
    /// The default topic of `notifier://` publishers.
    pub topic: String,
    /// The collector addresses, as `host:port`. A `udp://` URL without a host expands to one publisher per address.
    pub collectors: Vec<String>,
    /// Whether unknown names are errors instead of warnings.
    pub strict: bool,
}

/// Parses a pipeline file; `path` is used only in messages. Returns the pipeline with its warnings and notes, or all
/// problems if there is an error.
pub fn parse(
    path: &Path,
    text: &str,
    against: &Against,
) -> Result<(Pipeline, Vec<Problem>), Problems> {
    let fatal_problem = |line: Option<usize>, message: String| {
        let problem = Problem::new(Severity::Error, message).in_file(path, line);
        Problems::new(vec![problem])
    };
    let size = text.len();
    if size > FILE_BYTES_MAX {
        let message = format!("file is too large: {size} bytes, limit {FILE_BYTES_MAX}");
        return Err(fatal_problem(None, message));
    }
    let root = yaml::read(text, Rules::SETTINGS).map_err(|error| {
        let hint = if text.contains('\u{a0}') {
            "; the file contains non-breaking spaces, perhaps pasted from a web page"
        } else {
            ""
        };
        let message = error.message + hint;
        fatal_problem(Some(error.line), message)
    })?;
    let mut reader = reader::Reader::new(path, against);
    let pipeline = reader.read_pipeline(&root);
    settle(pipeline, reader.finish())
}
