//! Builds a pipeline from a YAML tree and validates it by Ceilometer's rules.
//!
//! An invalid part is reported and replaced by an empty value so that validation can continue. The
//! result is discarded if there was any error.
//!
//! Pure: no I/O and no clock.

use std::path::Path;
use std::time::Duration;

use serde_saphyr::Spanned;

use super::target::{ParsedUrl, options_for_all_collectors};
use super::url_problem::UrlWarning;
use super::yaml::{Kind, Node, line_of};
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
    against: &'a Against,
    problems: Vec<Problem>,
}

/// The location of a problem: a line number, and a title such as `source a: interval`.
#[derive(Clone)]
struct Subject {
    line: Option<usize>,
    title: String,
}

/// The entries of a YAML map, with the location used to report problems with the map itself.
struct Fields<'n> {
    itself: Subject,
    entries: &'n [(Spanned<String>, Node)],
}

impl<'n> Fields<'n> {
    /// Returns a field by its current or deprecated name. A null value counts as missing.
    fn get(&self, name: &str) -> Option<&'n Node> {
        let non_null = |name: &str| {
            self.entries
                .iter()
                .find(|(key, node)| key.value == name && !matches!(node.value, Kind::Null))
                .map(|(_, node)| node)
        };
        if let Some(node) = non_null(name) {
            return Some(node);
        }
        let (older, _) = DEPRECATED_KEYS.iter().find(|(_, newer)| *newer == name)?;
        non_null(older)
    }

    /// Whether a field that should hold a list is missing or holds an empty one.
    fn is_missing_or_empty(&self, name: &str) -> bool {
        self.get(name)
            .is_none_or(|node| matches!(&node.value, Kind::List(items) if items.is_empty()))
    }

    /// Returns the location for a problem with a field. The line is that of the field's key.
    fn field(&self, name: &str) -> Subject {
        let key = self.entries.iter().find(|(key, _)| key.value == name);
        Subject {
            line: key.map_or(self.itself.line, |(key, _)| line_of(key)),
            title: format!("{}: {name}", self.itself.title),
        }
    }

    /// Returns the location for a problem with one value inside a field. The line is that of the value.
    fn inside(&self, name: &str, node: &Node) -> Subject {
        Subject {
            line: line_of(node),
            ..self.field(name)
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(path: &'a Path, against: &'a Against) -> Self {
        Reader {
            path,
            against,
            problems: Vec::new(),
        }
    }

    /// Returns the collected problems, ordered by line.
    pub(super) fn finish(mut self) -> Vec<Problem> {
        let reported = self.problems.len().min(PROBLEMS_MAX);
        let omitted = self.problems.split_off(reported);
        self.problems.sort_by_key(|problem| problem.line);
        if let Some(worst) = omitted.iter().map(|problem| problem.severity).max() {
            let message = format!("{} more problems omitted", omitted.len());
            let last = self.problems.last().and_then(|problem| problem.line);
            let problem = Problem::new(worst, message).in_file(self.path, last);
            self.problems.push(problem);
        }
        self.problems
    }

    /// Reads the whole tree.
    pub(super) fn pipeline(&mut self, root: &Node) -> Pipeline {
        let mut pipeline = Pipeline::default();
        let Some(fields) = self.fields(root, "pipeline", &KEYS) else {
            return pipeline;
        };
        for name in KEYS.into_iter().filter(|name| fields.get(name).is_none()) {
            let subject = Subject {
                line: fields.field(name).line,
                ..fields.itself.clone()
            };
            let hint = missing_key_hint(name);
            let message = format!("Both sources & sinks are required, found no {name}{hint}");
            self.error(subject, message);
        }
        // The sinks are read first, because the sources refer to them.
        let mut subjects = Vec::new();
        for node in self.bounded_list(&fields, "sinks") {
            if let Some(fields) = self.fields(node, "sink", &SINK_KEYS) {
                self.check_transformers(&fields);
                let others = pipeline.sinks.iter().map(|sink| &sink.name);
                let name = self.name(&fields, "sink", others);
                let publishers = self.publishers(&fields);
                pipeline.sinks.push(Sink { name, publishers });
                subjects.push(fields.itself);
            }
        }
        for node in self.bounded_list(&fields, "sources") {
            if let Some(fields) = self.fields(node, "source", &SOURCE_KEYS) {
                let source = self.source(&fields, &pipeline);
                pipeline.sources.push(source);
            }
        }
        for (subject, Sink { name, .. }) in subjects.into_iter().zip(&pipeline.sinks) {
            let mut used = pipeline.sources.iter().flat_map(|source| &source.sinks);
            if !name.is_empty() && !used.any(|sink| sink == name) {
                self.warn(subject, "not used by any source");
            }
        }
        pipeline
    }

    fn source(&mut self, fields: &Fields<'_>, before: &Pipeline) -> Source {
        let others = before.sources.iter().map(|source| &source.name);
        let source = Source {
            sinks: self.sinks_of(fields, &before.sinks),
            name: self.name(fields, "source", others),
            interval: self.interval(fields),
            meters: self.meters(fields),
            resources: self.texts(fields, "resources"),
            discovery: self.texts(fields, "discovery"),
        };
        if !source.discovery.is_empty() {
            let message = "ignored: discovery is not supported";
            self.report(Severity::Note, fields.field("discovery"), message);
        }
        source
    }

    fn interval(&mut self, fields: &Fields<'_>) -> Duration {
        let subject = fields.field("interval");
        let Some(node) = fields.get("interval") else {
            self.required(fields, "interval");
            return Duration::ZERO;
        };
        let number = match &node.value {
            Kind::Number(number) => Some(*number),
            Kind::Text(text) => text.trim().parse().ok(),
            Kind::Null | Kind::Bool | Kind::List(_) | Kind::Map(_) => None,
        };
        let Some(number) = number.filter(|number| !number.is_nan()) else {
            let found = shown(node);
            let expected = "expected seconds, fractions allowed";
            let message = format!("Invalid interval value: found {found}, {expected}");
            self.error(subject, message);
            return Duration::ZERO;
        };
        // The conversion fails for a negative or huge number. Both are rejected below.
        let interval = Duration::try_from_secs_f64(number).unwrap_or(INTERVAL_MAX * 2);
        let found = number_text(number);
        // A value that rounds to a zero `Duration` is rejected like zero.
        if number <= 0.0 || interval.is_zero() {
            self.error(subject, format!("Interval value should > 0, found {found}"));
        } else if interval > INTERVAL_MAX {
            let expected = format!("expected seconds up to {}", INTERVAL_MAX.as_secs());
            let message = format!("Invalid interval value: found {found}, {expected}");
            self.error(subject, message);
        } else if interval < EFFECTIVE_TIMEOUT_MIN {
            let minimum = EFFECTIVE_TIMEOUT_MIN.as_secs_f64();
            let message = format!(
                "an interval of {found} s is shorter than the minimum ping timeout of {minimum} s"
            );
            self.warn(subject, message);
        }
        interval
    }

    fn meters(&mut self, fields: &Fields<'_>) -> MeterFilter {
        let nodes = self.list(fields, "meters");
        let mut meters = Vec::new();
        for node in nodes {
            if let Some(meter) = self.text(fields, "meters", node) {
                self.check_meter(fields.inside("meters", node), meter);
                meters.push(meter.to_owned());
            }
        }
        // A value that is not a list of strings has already been reported.
        let is_reported = meters.len() < nodes.len()
            || (nodes.is_empty() && !fields.is_missing_or_empty("meters"));
        MeterFilter::new(&meters).unwrap_or_else(|error| {
            if !is_reported {
                self.error(fields.field("meters"), error.to_string());
            }
            MeterFilter::everything()
        })
    }

    /// Reports a meter name that no pollster provides. Pollsters of all namespaces are considered, because the same
    /// file may be deployed to every kind of node.
    fn check_meter(&mut self, subject: Subject, meter: &str) {
        let name = meter.strip_prefix('!').unwrap_or(meter);
        let known = &self.against.meters;
        if name.is_empty() || known.may_match(name) {
            return;
        }
        let suggestion = known.nearest(name).map_or_else(String::new, |suggestion| {
            format!("; did you mean {suggestion}")
        });
        let message = format!("no pollster provides the meter {}{suggestion}", plain(name));
        self.report(self.severity_of_unknown(), subject, message);
    }

    /// Returns the sink names that a source lists, and reports those that are not defined.
    fn sinks_of(&mut self, fields: &Fields<'_>, defined: &[Sink]) -> Vec<String> {
        let title = &fields.itself.title;
        if fields.is_missing_or_empty("sinks") {
            let message = format!("No sink defined in {title}");
            self.error(fields.field("sinks"), message);
        }
        let mut sinks: Vec<String> = Vec::new();
        for node in self.bounded_list(fields, "sinks") {
            let Some(sink) = self.text(fields, "sinks", node) else {
                continue;
            };
            let subject = fields.inside("sinks", node);
            if sinks.iter().any(|known| known == sink) {
                let message = format!("duplicate sink {} is used once", plain(sink));
                self.warn(subject, message);
                continue;
            }
            if defined.iter().all(|known| known.name != sink) {
                let hint = undefined_sink_hint(sink, defined);
                let sink = plain(sink);
                self.error(
                    subject,
                    format!("Dangling sink {sink} from {title}; {hint}"),
                );
            }
            sinks.push(sink.to_owned());
        }
        sinks
    }

    fn check_transformers(&mut self, fields: &Fields<'_>) {
        let Some(first) = self.list(fields, "transformers").first() else {
            return;
        };
        let named = match &first.value {
            Kind::Map(entries) => entries.iter().find(|(key, _)| key.value == "name"),
            _ => None,
        };
        let named = shown(named.map_or(first, |(_, name)| name));
        let message = format!(
            "No transformer named {named} loaded: transformers are not supported; leave \
             `transformers:` empty and compute derived values from the stored samples"
        );
        self.error(fields.inside("transformers", first), message);
    }

    fn publishers(&mut self, fields: &Fields<'_>) -> Vec<Publisher> {
        let nodes = self.bounded_list(fields, "publishers");
        if fields.is_missing_or_empty("publishers") {
            let message = "No publisher specified, expected at least one URL under publishers";
            self.error(fields.field("publishers"), message);
        }
        let mut publishers: Vec<Publisher> = Vec::new();
        for node in nodes {
            let subject = fields.inside("publishers", node);
            let Some(url) = self.text(fields, "publishers", node) else {
                continue;
            };
            for url in expand_collectors(url, &self.against.collectors) {
                let Some(publisher) = self.publisher(&subject, &url) else {
                    continue;
                };
                // Readings identify their publisher by its path, so the paths within a sink must be unique.
                let path = publisher.path();
                if publishers.iter().any(|known| known.path() == path) {
                    let message = format!("duplicate publisher {path} is used once");
                    self.warn(subject.clone(), message);
                } else {
                    publishers.push(publisher);
                }
            }
        }
        publishers
    }

    fn publisher(&mut self, subject: &Subject, url: &str) -> Option<Publisher> {
        let ParsedUrl {
            publisher,
            warnings,
        } = match Publisher::parse(url, &self.against.topic) {
            Ok(found) => found,
            Err(error) => {
                self.error(subject.clone(), error.to_string());
                return None;
            }
        };
        let path = publisher.path();
        for warning in warnings {
            let (severity, found, effect) = match warning {
                UrlWarning::Ignored(found) => (self.severity_of_unknown(), found, " is ignored"),
                UrlWarning::Driver => (
                    Severity::Note,
                    "driver".to_owned(),
                    " is ignored: only RabbitMQ is supported",
                ),
                UrlWarning::Policy(policy) => (
                    Severity::Warning,
                    format!("unknown policy {}", plain(&policy)),
                    ", expected default, queue or drop; using default",
                ),
            };
            let message = format!("{found} in publisher {path}{effect}");
            self.report(severity, subject.clone(), message);
        }
        Some(publisher)
    }

    /// Returns the fields of a YAML map. If the map has a `name` field, that name is used in the title of its problems.
    /// Reports an error and returns `None` if the node is not a map.
    fn fields<'n>(&mut self, node: &'n Node, what: &str, known: &[&str]) -> Option<Fields<'n>> {
        let mut itself = Subject {
            line: line_of(node),
            title: what.to_owned(),
        };
        let Kind::Map(entries) = &node.value else {
            let is_old = what == "pipeline" && matches!(node.value, Kind::List(_));
            let found = node.value.type_name();
            let known = known.join(", ");
            let hint = if is_old { OLD_FORMAT_HINT } else { "" };
            let message = format!("found {found}, expected a map with {known}{hint}");
            self.error(itself, message);
            return None;
        };
        if let Some((_, name)) = entries.iter().find(|(key, _)| key.value == "name")
            && let Kind::Text(name) = &name.value
            && !name.is_empty()
        {
            itself.title = format!("{what} {}", plain(name));
        }
        for (key, _) in entries {
            let subject = Subject {
                line: line_of(key),
                ..itself.clone()
            };
            self.check_key(subject, &key.value, known);
        }
        Some(Fields { itself, entries })
    }

    /// Reports a key that is deprecated, unsupported or unknown.
    fn check_key(&mut self, subject: Subject, name: &str, known: &[&str]) {
        let deprecation = DEPRECATED_KEYS.iter().find(|(older, _)| *older == name);
        if let Some((older, newer)) = deprecation
            && known.contains(newer)
        {
            self.warn(subject, format!("{older}: deprecated, use {newer}"));
        } else if EVENT_KEYS.contains(&name) {
            let message = format!("{name} belong to an event pipeline, which is not supported");
            self.report(self.severity_of_unknown(), subject, message);
        } else if !known.contains(&name) {
            let hint = match nearest(name, known.iter().copied()) {
                Some(suggestion) => format!("; did you mean {suggestion}"),
                None => String::new(),
            };
            let message = format!("unknown field {} is ignored{hint}", quoted(name));
            self.report(self.severity_of_unknown(), subject, message);
        }
    }

    /// Returns the `name` field, and reports an error if it is a duplicate. If it is missing, reports an error and
    /// returns an empty name.
    fn name<'o>(
        &mut self,
        fields: &Fields<'_>,
        what: &str,
        mut others: impl Iterator<Item = &'o String>,
    ) -> String {
        let Some(node) = fields.get("name") else {
            self.required(fields, "name");
            return String::new();
        };
        // `text` reports a value that is not a string.
        let Some(name) = self.text(fields, "name", node) else {
            return String::new();
        };
        if name.is_empty() {
            self.required(fields, "name");
        } else if others.any(|other| other == name) {
            let message = format!("Duplicated {what} names: {}", plain(name));
            self.error(fields.itself.clone(), message);
        }
        name.to_owned()
    }

    fn required(&mut self, fields: &Fields<'_>, name: &str) {
        let message = format!(
            "Required field {name} not specified{}",
            missing_key_hint(name)
        );
        self.error(fields.field(name), message);
    }

    fn texts(&mut self, fields: &Fields<'_>, name: &str) -> Vec<String> {
        let nodes = self.list(fields, name).iter();
        let texts = nodes.filter_map(|node| self.text(fields, name, node).map(str::to_owned));
        texts.collect()
    }

    /// Returns a list of at most `ITEMS_MAX` items. The limit applies because each item needs a thread, directly or
    /// indirectly.
    fn bounded_list<'n>(&mut self, fields: &Fields<'n>, name: &str) -> &'n [Node] {
        let items = self.list(fields, name);
        if items.len() > ITEMS_MAX {
            let message = format!("found {} {name}, expected at most {ITEMS_MAX}", items.len());
            self.error(fields.field(name), message);
        }
        items.get(..ITEMS_MAX).unwrap_or(items)
    }

    fn list<'n>(&mut self, fields: &Fields<'n>, name: &str) -> &'n [Node] {
        let Some(node) = fields.get(name) else {
            return &[];
        };
        if let Kind::List(items) = &node.value {
            return items;
        }
        let (first, rest) = name.split_at(1);
        let first = first.to_ascii_uppercase();
        let found = node.value.type_name();
        let message = format!("{first}{rest} should be a list, found {found}");
        self.error(fields.inside(name, node), message);
        &[]
    }

    fn text<'n>(&mut self, fields: &Fields<'_>, name: &str, node: &'n Node) -> Option<&'n str> {
        let Kind::Text(text) = &node.value else {
            let found = node.value.type_name();
            let message = format!("found {found}, expected a string; put it in quotes");
            self.error(fields.inside(name, node), message);
            return None;
        };
        if text.contains(char::REPLACEMENT_CHARACTER) {
            let message = "invalid UTF-8; save the file as UTF-8";
            self.warn(fields.inside(name, node), message);
        }
        Some(text)
    }

    fn error(&mut self, subject: Subject, message: impl Into<String>) {
        self.report(Severity::Error, subject, message);
    }

    fn warn(&mut self, subject: Subject, message: impl Into<String>) {
        self.report(Severity::Warning, subject, message);
    }

    /// Returns the severity of an unknown name. As with unknown options, it is an error only in strict mode.
    fn severity_of_unknown(&self) -> Severity {
        if self.against.strict {
            Severity::Error
        } else {
            Severity::Warning
        }
    }

    fn report(&mut self, severity: Severity, subject: Subject, message: impl Into<String>) {
        let problem = Problem::new(severity, message.into()).in_file(self.path, subject.line);
        self.problems.push(problem.about(subject.title));
    }
}

fn undefined_sink_hint(name: &str, defined: &[Sink]) -> String {
    let names: Vec<&str> = defined
        .iter()
        .map(|sink| sink.name.as_str())
        .filter(|name| !name.is_empty())
        .collect();
    if let Some(suggestion) = nearest(name, names.iter().copied()) {
        format!("did you mean {}", plain(suggestion))
    } else if let Some(first) = names.first() {
        format!("the first defined sink is {}", plain(first))
    } else {
        "no sinks are defined".to_owned()
    }
}

/// Turns a `udp://` URL without a host into one URL for each collector. Any other URL is returned as it is.
fn expand_collectors(url: &str, collectors: &[String]) -> Vec<String> {
    match options_for_all_collectors(url) {
        Some(options) if !collectors.is_empty() => collectors
            .iter()
            .map(|collector| format!("udp://{collector}{options}"))
            .collect(),
        _ => vec![url.to_owned()],
    }
}

fn missing_key_hint(name: &str) -> &'static str {
    let found = MISSING_KEY_HINTS.iter().find(|(key, _)| *key == name);
    found.map_or("", |(_, words)| words)
}

fn shown(node: &Node) -> String {
    match &node.value {
        Kind::Text(text) => quoted(text),
        Kind::Number(number) => number_text(*number),
        other => other.type_name().to_owned(),
    }
}

/// Formats a number without a trailing `.0`, using an exponent for very large or small values.
fn number_text(number: f64) -> String {
    let text = format!("{number:?}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

/// Returns a short, printable name unchanged, and any other text quoted and truncated.
fn plain(name: &str) -> String {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace();
    if name.chars().all(is_plain) && name.chars().nth(SHOWN_CHARS_MAX).is_none() {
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
