//! Builds a pipeline from a YAML tree and validates it by Ceilometer's rules.
//!
//! An invalid part is reported and replaced by an empty value so that validation can continue. The
//! result is discarded if there was any error.
//!
//! A pipeline file has two lists. Each source selects meters and gives their polling interval. Each sink lists the
//! publishers, which are the URLs that readings are sent to. A source names the sinks that receive its readings.
//!
//! ```yaml
//! sources:
//!   - name: storage
//!     interval: 10
//!     meters: [storage_connectivity]
//!     sinks: [collector]
//! sinks:
//!   - name: collector
//!     publishers: ["udp://controller:4953"]
//! ```
//!
//! Pure: no I/O and no clock.

use std::path::Path;
use std::time::Duration;

use ha_support::yaml::{Entry, Node, Value};

use super::target::{ParsedUrl, query_of_hostless_udp_url};
use super::url_problem::UrlWarning;
use super::{
    Against, KEYS, MeterFilter, Pipeline, Publisher, SINK_KEYS, SOURCE_KEYS, Sink, Source,
};
use crate::validation::nearest::nearest;
use crate::{EFFECTIVE_TIMEOUT_MIN, Problem, Severity};

/// Maximum polling interval: one day. A longer one is probably given in the wrong unit.
const INTERVAL_MAX: Duration = Duration::from_secs(86_400);

/// Maximum number of sources, of sinks, and of publishers per sink; more are rejected. Each pollster of a source and
/// each publisher needs a thread, and real deployments have only a few.
const ITEMS_MAX: usize = 64;

/// Maximum number of problems reported for one file. The rest are only counted, so that loading the wrong file does not
/// flood the log.
const PROBLEMS_MAX: usize = 100;

/// Maximum number of characters of a text that a message quotes.
const SHOWN_CHARS_MAX: usize = 60;

/// Deprecated keys and their replacements. They still work, with a warning.
const DEPRECATED_KEYS: &[(&str, &str)] = &[("counters", "meters")];

/// Hints for missing keys that newer Ceilometer releases keep in a different file.
const MISSING_KEY_HINTS: &[(&str, &str)] = &[
    (
        "interval",
        "; add it to the source, as in `interval: 10` (Ceilometer has kept it in polling.yaml \
         since Ocata)",
    ),
    (
        "sinks",
        "; unlike Ceilometer's polling.yaml since Ocata, this file needs both sources and sinks",
    ),
];

/// The hint for a file in Ceilometer's old format, whose root is a list.
const OLD_FORMAT_HINT: &str = "; to convert Ceilometer's old list format, move each item's name, \
    interval and meters under sources and its publishers under sinks, and list the sink in the \
    source";

/// Keys of Ceilometer's event pipelines.
const EVENT_KEYS: &[&str] = &["events", "triggers"];

/// Collects problems while the tree is read.
pub(super) struct Reader<'a> {
    path: &'a Path,
    /// The values from the main configuration that the file is validated against, such as the known meters.
    main_config: &'a Against,
    problems: Vec<Problem>,
}

/// The three kinds of YAML map in a pipeline file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MapKind {
    TopLevel,
    Source,
    Sink,
}

impl MapKind {
    /// Returns what messages call such a map.
    fn noun(self) -> &'static str {
        match self {
            MapKind::TopLevel => "pipeline",
            MapKind::Source => "source",
            MapKind::Sink => "sink",
        }
    }

    fn known_keys(self) -> &'static [&'static str] {
        match self {
            MapKind::TopLevel => &KEYS,
            MapKind::Source => &SOURCE_KEYS,
            MapKind::Sink => &SINK_KEYS,
        }
    }
}

/// The location of a problem: a line number, and a title such as `source a: interval`.
#[derive(Clone)]
struct Location {
    line: Option<usize>,
    title: String,
}

/// The entries of a YAML map, with the location used to report problems with the map itself.
struct Fields<'n> {
    map_location: Location,
    entries: &'n [Entry],
}

impl<'n> Fields<'n> {
    /// Returns a field by its current or deprecated name. A null value counts as missing.
    fn get(&self, name: &str) -> Option<&'n Node> {
        if let Some(node) = self.get_non_null(name) {
            return Some(node);
        }
        let (deprecated_name, _) = DEPRECATED_KEYS.iter().find(|(_, newer)| *newer == name)?;
        self.get_non_null(deprecated_name)
    }

    fn get_non_null(&self, name: &str) -> Option<&'n Node> {
        self.entries
            .iter()
            .find(|entry| *entry.key == *name && !matches!(entry.node.value, Value::Empty))
            .map(|entry| &entry.node)
    }

    /// Whether a field that should hold a list is missing or holds an empty one.
    fn is_missing_or_empty(&self, name: &str) -> bool {
        self.get(name)
            .is_none_or(|node| matches!(&node.value, Value::List(items) if items.is_empty()))
    }

    /// Returns the location for a problem with a field. The line is that of the field's key.
    fn locate_field(&self, name: &str) -> Location {
        let entry = self.entries.iter().find(|entry| *entry.key == *name);
        Location {
            line: entry.map_or(self.map_location.line, |entry| Some(entry.line)),
            title: format!("{}: {name}", self.map_location.title),
        }
    }

    /// Returns the location for a problem with one value inside a field. The line is that of the value.
    fn locate_value(&self, name: &str, node: &Node) -> Location {
        Location {
            line: Some(node.line),
            ..self.locate_field(name)
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(path: &'a Path, main_config: &'a Against) -> Self {
        Reader {
            path,
            main_config,
            problems: Vec::new(),
        }
    }

    /// Returns the first `PROBLEMS_MAX` problems, ordered by line, and one more that counts the rest.
    pub(super) fn finish(mut self) -> Vec<Problem> {
        let reported = self.problems.len().min(PROBLEMS_MAX);
        let omitted = self.problems.split_off(reported);
        self.problems.sort_by_key(|problem| problem.line);
        // The summary gets the highest omitted severity, so that an omitted error still rejects the file.
        if let Some(worst) = omitted.iter().map(|problem| problem.severity).max() {
            let message = format!("{} more problems omitted", omitted.len());
            let last_line = self.problems.last().and_then(|problem| problem.line);
            let problem = Problem::new(worst, message).in_file(self.path, last_line);
            self.problems.push(problem);
        }
        self.problems
    }

    /// Reads the whole tree.
    pub(super) fn read_pipeline(&mut self, root: &Node) -> Pipeline {
        let Some(fields) = self.read_fields(root, MapKind::TopLevel) else {
            return Pipeline::default();
        };
        self.check_top_level_keys(&fields);
        // The sinks are read first, because the sources refer to them.
        let (sinks, sink_locations) = self.read_sinks(&fields);
        let mut pipeline = Pipeline {
            sources: Vec::new(),
            sinks,
        };
        for node in self.read_bounded_list(&fields, "sources") {
            if let Some(source_fields) = self.read_fields(node, MapKind::Source) {
                let source = self.read_source(&source_fields, &pipeline);
                pipeline.sources.push(source);
            }
        }
        self.warn_about_unused_sinks(&pipeline, sink_locations);
        pipeline
    }

    /// Reports an error if `sources` or `sinks` is missing.
    fn check_top_level_keys(&mut self, fields: &Fields<'_>) {
        for name in KEYS {
            if fields.get(name).is_some() {
                continue;
            }
            let location = Location {
                line: fields.locate_field(name).line,
                ..fields.map_location.clone()
            };
            let hint = missing_key_hint(name);
            let message = format!("Both sources & sinks are required, found no {name}{hint}");
            self.error(location, message);
        }
    }

    /// Returns the sinks, and their locations in the same order.
    fn read_sinks(&mut self, top_level: &Fields<'_>) -> (Vec<Sink>, Vec<Location>) {
        let mut sinks: Vec<Sink> = Vec::new();
        let mut locations = Vec::new();
        for node in self.read_bounded_list(top_level, "sinks") {
            let Some(fields) = self.read_fields(node, MapKind::Sink) else {
                continue;
            };
            self.check_transformers(&fields);
            let earlier_names = sinks.iter().map(|sink| &sink.name);
            let name = self.read_name(&fields, MapKind::Sink, earlier_names);
            let publishers = self.read_publishers(&fields);
            sinks.push(Sink { name, publishers });
            locations.push(fields.map_location);
        }
        (sinks, locations)
    }

    fn warn_about_unused_sinks(&mut self, pipeline: &Pipeline, sink_locations: Vec<Location>) {
        for (sink, location) in pipeline.sinks.iter().zip(sink_locations) {
            // A sink without a name has already been reported.
            if sink.name.is_empty() {
                continue;
            }
            let is_used = pipeline
                .sources
                .iter()
                .any(|source| source.sinks.contains(&sink.name));
            if !is_used {
                self.warn(location, "not used by any source");
            }
        }
    }

    /// Reads one source. `pipeline` holds all sinks and the sources that precede this one.
    fn read_source(&mut self, fields: &Fields<'_>, pipeline: &Pipeline) -> Source {
        let earlier_names = pipeline.sources.iter().map(|source| &source.name);
        let source = Source {
            sinks: self.read_sink_names(fields, &pipeline.sinks),
            name: self.read_name(fields, MapKind::Source, earlier_names),
            interval: self.read_interval(fields),
            meters: self.read_meters(fields),
            resources: self.read_texts(fields, "resources"),
            discovery: self.read_texts(fields, "discovery"),
        };
        if !source.discovery.is_empty() {
            let message = "ignored: discovery is not supported";
            self.report(Severity::Note, fields.locate_field("discovery"), message);
        }
        source
    }

    /// Reads and checks a source's polling interval. Returns zero if it is missing or not a number.
    fn read_interval(&mut self, fields: &Fields<'_>) -> Duration {
        let location = fields.locate_field("interval");
        let Some(node) = fields.get("interval") else {
            self.report_missing(fields, "interval");
            return Duration::ZERO;
        };
        let Some(seconds) = number_in(node) else {
            let found = describe_node(node);
            let expected = "expected seconds, fractions allowed";
            let message = format!("Invalid interval value: found {found}, {expected}");
            self.error(location, message);
            return Duration::ZERO;
        };
        self.check_interval_range(location, seconds)
    }

    /// Converts `seconds` to an interval, and reports one that is too short or too long.
    fn check_interval_range(&mut self, location: Location, seconds: f64) -> Duration {
        // The conversion fails for a negative or huge number. Both are rejected below.
        let interval = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        let found = number_text(seconds);
        // A value that rounds to a zero `Duration` is rejected like zero.
        if seconds <= 0.0 || interval.is_zero() {
            self.error(
                location,
                format!("Interval value should > 0, found {found}"),
            );
        } else if interval > INTERVAL_MAX {
            let expected = format!("expected seconds up to {}", INTERVAL_MAX.as_secs());
            let message = format!("Invalid interval value: found {found}, {expected}");
            self.error(location, message);
        } else if interval < EFFECTIVE_TIMEOUT_MIN {
            let minimum = EFFECTIVE_TIMEOUT_MIN.as_secs_f64();
            let message = format!(
                "an interval of {found} s is shorter than the minimum ping timeout of {minimum} s"
            );
            self.warn(location, message);
        }
        interval
    }

    /// Reads a source's list of meters. An invalid list is reported and replaced by a filter that selects everything.
    fn read_meters(&mut self, fields: &Fields<'_>) -> MeterFilter {
        let nodes = self.read_list(fields, "meters");
        let mut meters = Vec::new();
        for node in nodes {
            if let Some(meter) = self.read_text(fields, "meters", node) {
                self.check_meter(fields.locate_value("meters", node), meter);
                meters.push(meter.to_owned());
            }
        }
        let error = match MeterFilter::new(&meters) {
            Ok(filter) => return filter,
            Err(error) => error,
        };
        // A wrong type has already been reported, and the filter's error would only be a consequence of it.
        let has_non_string_item = meters.len() < nodes.len();
        let is_not_a_list = fields
            .get("meters")
            .is_some_and(|node| !matches!(node.value, Value::List(_)));
        let has_wrong_type = has_non_string_item || is_not_a_list;
        if !has_wrong_type {
            self.error(fields.locate_field("meters"), error.to_string());
        }
        MeterFilter::everything()
    }

    /// Reports a meter name that no pollster provides. Pollsters of all namespaces are considered, because the same
    /// file may be deployed to every kind of node.
    fn check_meter(&mut self, location: Location, meter: &str) {
        // A leading `!` excludes a meter. An excluded name is checked like any other.
        let name = meter.strip_prefix('!').unwrap_or(meter);
        let known = &self.main_config.meters;
        if name.is_empty() || known.may_match(name) {
            return;
        }
        let hint = match known.nearest(name) {
            Some(suggestion) => format!("; did you mean {suggestion}"),
            None => String::new(),
        };
        let message = format!(
            "no pollster provides the meter {}{hint}",
            quote_if_needed(name)
        );
        self.report(self.severity_of_unknown(), location, message);
    }

    /// Returns the sink names that a source lists, and reports those that are not defined.
    fn read_sink_names(&mut self, fields: &Fields<'_>, defined: &[Sink]) -> Vec<String> {
        let title = &fields.map_location.title;
        if fields.is_missing_or_empty("sinks") {
            let message = format!("No sink defined in {title}");
            self.error(fields.locate_field("sinks"), message);
        }
        let mut sinks: Vec<String> = Vec::new();
        for node in self.read_bounded_list(fields, "sinks") {
            let Some(sink) = self.read_text(fields, "sinks", node) else {
                continue;
            };
            let location = fields.locate_value("sinks", node);
            if sinks.iter().any(|known| known == sink) {
                let message = format!("duplicate sink {} is used once", quote_if_needed(sink));
                self.warn(location, message);
                continue;
            }
            let is_defined = defined.iter().any(|known| known.name == sink);
            if !is_defined {
                let hint = undefined_sink_hint(sink, defined);
                let sink = quote_if_needed(sink);
                self.error(
                    location,
                    format!("Dangling sink {sink} from {title}; {hint}"),
                );
            }
            sinks.push(sink.to_owned());
        }
        sinks
    }

    /// Reports an error if a sink lists a transformer, because none is supported.
    fn check_transformers(&mut self, fields: &Fields<'_>) {
        let Some(first) = self.read_list(fields, "transformers").first() else {
            return;
        };
        // A transformer is given either as a map with a `name`, or directly by its name.
        let named = describe_node(name_field(first).unwrap_or(first));
        let message = format!(
            "No transformer named {named} loaded: transformers are not supported; leave \
             `transformers:` empty and compute derived values from the stored samples"
        );
        self.error(fields.locate_value("transformers", first), message);
    }

    /// Reads a sink's publisher URLs. Invalid and duplicate ones are reported and left out.
    fn read_publishers(&mut self, fields: &Fields<'_>) -> Vec<Publisher> {
        let nodes = self.read_bounded_list(fields, "publishers");
        if fields.is_missing_or_empty("publishers") {
            let message = "No publisher specified, expected at least one URL under publishers";
            self.error(fields.locate_field("publishers"), message);
        }
        let mut publishers: Vec<Publisher> = Vec::new();
        for node in nodes {
            let location = fields.locate_value("publishers", node);
            let Some(url) = self.read_text(fields, "publishers", node) else {
                continue;
            };
            for url in expand_collectors(url, &self.main_config.collectors) {
                let Some(publisher) = self.parse_publisher(&location, &url) else {
                    continue;
                };
                // Readings identify their publisher by its path, so the paths within a sink must be unique.
                let path = publisher.path();
                if publishers.iter().any(|known| known.path() == path) {
                    let message = format!("duplicate publisher {path} is used once");
                    self.warn(location.clone(), message);
                } else {
                    publishers.push(publisher);
                }
            }
        }
        publishers
    }

    /// Parses one publisher URL and reports its warnings. Reports an error and returns `None` if it is invalid.
    fn parse_publisher(&mut self, location: &Location, url: &str) -> Option<Publisher> {
        match Publisher::parse(url, &self.main_config.topic) {
            Ok(ParsedUrl {
                publisher,
                warnings,
            }) => {
                for warning in warnings {
                    self.report_url_warning(location.clone(), publisher.path(), warning);
                }
                Some(publisher)
            }
            Err(error) => {
                self.error(location.clone(), error.to_string());
                None
            }
        }
    }

    /// Reports a part of the publisher URL `path` that has no effect.
    fn report_url_warning(&mut self, location: Location, path: &str, warning: UrlWarning) {
        match warning {
            UrlWarning::Ignored(found) => {
                let message = format!("{found} in publisher {path} is ignored");
                self.report(self.severity_of_unknown(), location, message);
            }
            UrlWarning::Driver => {
                let message =
                    format!("driver in publisher {path} is ignored: only RabbitMQ is supported");
                self.report(Severity::Note, location, message);
            }
            UrlWarning::Policy(policy) => {
                let policy = quote_if_needed(&policy);
                let message = format!(
                    "unknown policy {policy} in publisher {path}, expected default, queue or drop; using default"
                );
                self.warn(location, message);
            }
        }
    }

    /// Returns the fields of a YAML map. If the map has a `name` field, that name is used in the title of its problems.
    /// Reports an error and returns `None` if the node is not a map.
    fn read_fields<'n>(&mut self, node: &'n Node, map_kind: MapKind) -> Option<Fields<'n>> {
        let known_keys = map_kind.known_keys();
        let mut map_location = Location {
            line: Some(node.line),
            title: map_kind.noun().to_owned(),
        };
        let Value::Map(entries) = &node.value else {
            let is_old_format =
                map_kind == MapKind::TopLevel && matches!(node.value, Value::List(_));
            let found = node.value.type_name();
            let known_keys = known_keys.join(", ");
            let hint = if is_old_format { OLD_FORMAT_HINT } else { "" };
            let message = format!("found {found}, expected a map with {known_keys}{hint}");
            self.error(map_location, message);
            return None;
        };
        if let Some(name) = name_field(node)
            && let Value::Text(name) = &name.value
            && !name.is_empty()
        {
            map_location.title = format!("{} {}", map_kind.noun(), quote_if_needed(name));
        }
        for entry in entries.iter() {
            let location = Location {
                line: Some(entry.line),
                ..map_location.clone()
            };
            self.check_key(location, &entry.key, known_keys);
        }
        Some(Fields {
            map_location,
            entries,
        })
    }

    /// Reports a key that is deprecated, unsupported or unknown.
    fn check_key(&mut self, location: Location, name: &str, known_keys: &[&str]) {
        let deprecation = DEPRECATED_KEYS.iter().find(|(older, _)| *older == name);
        if let Some((older, newer)) = deprecation
            && known_keys.contains(newer)
        {
            self.warn(location, format!("{older}: deprecated, use {newer}"));
        } else if EVENT_KEYS.contains(&name) {
            let message = format!("{name} belong to an event pipeline, which is not supported");
            self.report(self.severity_of_unknown(), location, message);
        } else if !known_keys.contains(&name) {
            let hint = match nearest(name, known_keys.iter().copied()) {
                Some(suggestion) => format!("; did you mean {suggestion}"),
                None => String::new(),
            };
            let message = format!("unknown field {} is ignored{hint}", quoted(name));
            self.report(self.severity_of_unknown(), location, message);
        }
    }

    /// Returns the `name` field, and reports an error if it is a duplicate. If it is missing, reports an error and
    /// returns an empty name.
    fn read_name<'o>(
        &mut self,
        fields: &Fields<'_>,
        map_kind: MapKind,
        mut earlier_names: impl Iterator<Item = &'o String>,
    ) -> String {
        let Some(node) = fields.get("name") else {
            self.report_missing(fields, "name");
            return String::new();
        };
        // `read_text` reports a value that is not a string.
        let Some(name) = self.read_text(fields, "name", node) else {
            return String::new();
        };
        if name.is_empty() {
            self.report_missing(fields, "name");
        } else if earlier_names.any(|earlier| earlier == name) {
            let noun = map_kind.noun();
            let message = format!("Duplicated {noun} names: {}", quote_if_needed(name));
            self.error(fields.map_location.clone(), message);
        }
        name.to_owned()
    }

    fn report_missing(&mut self, fields: &Fields<'_>, name: &str) {
        let message = format!(
            "Required field {name} not specified{}",
            missing_key_hint(name)
        );
        self.error(fields.locate_field(name), message);
    }

    /// Returns the strings in a list field. Other items are reported and left out.
    fn read_texts(&mut self, fields: &Fields<'_>, name: &str) -> Vec<String> {
        let mut texts = Vec::new();
        for node in self.read_list(fields, name) {
            if let Some(text) = self.read_text(fields, name, node) {
                texts.push(text.to_owned());
            }
        }
        texts
    }

    /// Returns a list of at most `ITEMS_MAX` items. The limit applies because each item needs a thread, directly or
    /// indirectly.
    fn read_bounded_list<'n>(&mut self, fields: &Fields<'n>, name: &str) -> &'n [Node] {
        let items = self.read_list(fields, name);
        if items.len() > ITEMS_MAX {
            let message = format!("found {} {name}, expected at most {ITEMS_MAX}", items.len());
            self.error(fields.locate_field(name), message);
        }
        items.get(..ITEMS_MAX).unwrap_or(items)
    }

    /// Returns the items of a list field. A missing field has none, and a value that is not a list is reported.
    fn read_list<'n>(&mut self, fields: &Fields<'n>, name: &str) -> &'n [Node] {
        let Some(node) = fields.get(name) else {
            return &[];
        };
        if let Value::List(items) = &node.value {
            return items;
        }
        // Capitalize the field's name, because it starts the message.
        let (first, rest) = name.split_at(1);
        let first = first.to_ascii_uppercase();
        let found = node.value.type_name();
        let message = format!("{first}{rest} should be a list, found {found}");
        self.error(fields.locate_value(name, node), message);
        &[]
    }

    /// Returns the string in `node`, which belongs to the field `name`. Reports an error if it is not a string.
    fn read_text<'n>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        node: &'n Node,
    ) -> Option<&'n str> {
        let Value::Text(text) = &node.value else {
            let found = node.value.type_name();
            let message = format!("found {found}, expected a string; put it in quotes");
            self.error(fields.locate_value(name, node), message);
            return None;
        };
        if text.contains(char::REPLACEMENT_CHARACTER) {
            let message = "invalid UTF-8; save the file as UTF-8";
            self.warn(fields.locate_value(name, node), message);
        }
        Some(text)
    }

    fn error(&mut self, location: Location, message: impl Into<String>) {
        self.report(Severity::Error, location, message);
    }

    fn warn(&mut self, location: Location, message: impl Into<String>) {
        self.report(Severity::Warning, location, message);
    }

    /// Returns the severity of an unknown name. As with unknown options, it is an error only in strict mode.
    fn severity_of_unknown(&self) -> Severity {
        if self.main_config.strict {
            Severity::Error
        } else {
            Severity::Warning
        }
    }

    fn report(&mut self, severity: Severity, location: Location, message: impl Into<String>) {
        let problem = Problem::new(severity, message.into()).in_file(self.path, location.line);
        self.problems.push(problem.about(location.title));
    }
}

/// Returns the value of the `name` key, if `node` is a map that has one.
fn name_field(node: &Node) -> Option<&Node> {
    let Value::Map(entries) = &node.value else {
        return None;
    };
    let name = entries.iter().find(|entry| &*entry.key == "name")?;
    Some(&name.node)
}

/// Returns the number in a node. NaN does not count as a number.
fn number_in(node: &Node) -> Option<f64> {
    let Value::Text(text) = &node.value else {
        return None;
    };
    let number: f64 = text.trim().parse().ok()?;
    (!number.is_nan()).then_some(number)
}

fn undefined_sink_hint(name: &str, defined: &[Sink]) -> String {
    let names: Vec<&str> = defined
        .iter()
        .map(|sink| sink.name.as_str())
        .filter(|name| !name.is_empty())
        .collect();
    if let Some(suggestion) = nearest(name, names.iter().copied()) {
        format!("did you mean {}", quote_if_needed(suggestion))
    } else if let Some(first) = names.first() {
        format!("the first defined sink is {}", quote_if_needed(first))
    } else {
        "no sinks are defined".to_owned()
    }
}

/// Turns a `udp://` URL without a host into one URL for each collector. Any other URL is returned as it is.
fn expand_collectors(url: &str, collectors: &[String]) -> Vec<String> {
    match query_of_hostless_udp_url(url) {
        Some(query) if !collectors.is_empty() => collectors
            .iter()
            .map(|collector| format!("udp://{collector}{query}"))
            .collect(),
        _ => vec![url.to_owned()],
    }
}

fn missing_key_hint(name: &str) -> &'static str {
    let found = MISSING_KEY_HINTS.iter().find(|(key, _)| *key == name);
    found.map_or("", |(_, words)| words)
}

/// Describes a value for a message: a string in quotes, and anything else by its type.
fn describe_node(node: &Node) -> String {
    match &node.value {
        Value::Text(text) => quoted(text),
        other => other.type_name().to_owned(),
    }
}

/// Formats a number without a trailing `.0`, using an exponent for very large or small values.
fn number_text(number: f64) -> String {
    let text = format!("{number:?}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

/// Returns a short, printable name unchanged, and any other text quoted and truncated.
fn quote_if_needed(name: &str) -> String {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace();
    if name.chars().all(is_plain) && name.chars().count() <= SHOWN_CHARS_MAX {
        name.to_owned()
    } else {
        quoted(name)
    }
}

/// Quotes a text, truncating it if it is long.
pub fn quoted(text: &str) -> String {
    let start: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    let rest = if start.len() < text.len() { "…" } else { "" };
    format!("{start:?}{rest}")
}
