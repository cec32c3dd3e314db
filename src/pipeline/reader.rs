//! Builds a pipeline from a YAML tree and validates it by Ceilometer's rules.
//!
//! An invalid part is reported and replaced by an empty value so that validation can continue. The
//! result is discarded if there was any error.
//!
//! Pure: no I/O and no clock.

use std::path::Path;
use std::time::Duration;

use serde_saphyr::Spanned;

use super::target::{Found, Odd};
use super::yaml::{Kind, Node, line_of};
use super::{
    Against, KEYS, MeterFilter, Pipeline, Publisher, SINK_KEYS, SOURCE_KEYS, Sink, Source,
};
use crate::config::nearest::nearest;
use crate::config::{EFFECTIVE_TIMEOUT_MIN, Problem, Severity};

/// The longest interval, a day: whoever polls health more rarely has mistaken the unit.
const INTERVAL_MAX: Duration = Duration::from_secs(86_400);

/// The most sources, the most sinks, and the most publishers of a sink. Each pollster of a source and
/// each publisher has a thread of its own; a deployment has a handful of each. What is beyond is refused.
const ITEMS_MAX: usize = 64;

/// Problems told of one file. Whoever mistook it needs no thousand lines to see it; how many more
/// there are is said.
const PROBLEMS_MAX: usize = 100;

/// Longer texts are not repeated whole in a message.
const SHOWN_CHARS_MAX: usize = 60;

/// Older names of keys, which work with a warning.
const OLDER: &[(&str, &str)] = &[("counters", "meters")];

/// What else somebody should know who left a key out: Ceilometer's newer files are divided otherwise.
const LEFT_OUT: &[(&str, &str)] = &[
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

/// What else is said of a file that begins with a list.
const OLD_LIST: &str = "; to convert Ceilometer's old list format, move each item's name, \
    interval and meters under sources and its publishers under sinks, and list the sink in the \
    source";

/// Keys of Ceilometer's pipelines of events.
const OF_EVENTS: &[&str] = &["events", "triggers"];

/// Collects problems while the tree is read.
pub(super) struct Reader<'a> {
    path: &'a Path,
    against: &'a Against,
    problems: Vec<Problem>,
}

/// Where something stands, and what it belongs to, such as `source a: interval`.
#[derive(Clone)]
struct Subject {
    line: Option<usize>,
    title: String,
}

/// A map, and what to call it.
struct Fields<'n> {
    itself: Subject,
    entries: &'n [(Spanned<String>, Node)],
}

impl<'n> Fields<'n> {
    /// A field, by its name or an older one; one with nothing behind it counts as missing.
    fn get(&self, name: &str) -> Option<&'n Node> {
        let filled = |name: &str| {
            let mut entries = self.entries.iter();
            entries.find(|(key, node)| key.value == name && !matches!(node.value, Kind::Null))
        };
        let older = OLDER.iter().find(|(_, newer)| *newer == name);
        let found = filled(name).or_else(|| filled(older?.0));
        found.map(|(_, node)| node)
    }

    /// Whether a field that should hold a list is missing or holds an empty one.
    fn has_nothing(&self, name: &str) -> bool {
        self.get(name)
            .is_none_or(|node| matches!(&node.value, Kind::List(items) if items.is_empty()))
    }

    /// A field, in the line of its key.
    fn field(&self, name: &str) -> Subject {
        let key = self.entries.iter().find(|(key, _)| key.value == name);
        Subject {
            line: key.map_or(self.itself.line, |(key, _)| line_of(key)),
            title: format!("{}: {name}", self.itself.title),
        }
    }

    /// What stands in a field, in its own line.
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

    /// What is wrong, in the order of the lines.
    pub(super) fn finish(mut self) -> Vec<Problem> {
        let told = self.problems.len().min(PROBLEMS_MAX);
        let untold = self.problems.split_off(told);
        self.problems.sort_by_key(|problem| problem.line);
        if let Some(worst) = untold.iter().map(|problem| problem.severity).max() {
            let message = format!("{} more problems omitted", untold.len());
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
            let hint = left_out(name);
            let message = format!("Both sources & sinks are required, found no {name}{hint}");
            self.error(subject, message);
        }
        let mut subjects = Vec::new();
        for node in self.few(&fields, "sinks") {
            if let Some(fields) = self.fields(node, "sink", &SINK_KEYS) {
                self.check_transformers(&fields);
                let others = pipeline.sinks.iter().map(|sink| &sink.name);
                let name = self.name(&fields, "sink", others);
                let publishers = self.publishers(&fields);
                pipeline.sinks.push(Sink { name, publishers });
                subjects.push(fields.itself);
            }
        }
        for node in self.few(&fields, "sources") {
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
        // What is too small for a Duration is too small to wait for.
        let interval = Duration::try_from_secs_f64(number).unwrap_or(INTERVAL_MAX * 2);
        let found = number_text(number);
        if number <= 0.0 || interval.is_zero() {
            self.error(subject, format!("Interval value should > 0, found {found}"));
        } else if interval > INTERVAL_MAX {
            let expected = format!("expected seconds up to {}", INTERVAL_MAX.as_secs());
            let message = format!("Invalid interval value: found {found}, {expected}");
            self.error(subject, message);
        } else if interval < EFFECTIVE_TIMEOUT_MIN {
            let least = EFFECTIVE_TIMEOUT_MIN.as_secs_f64();
            let message = format!(
                "an interval of {found} s is shorter than the minimum ping timeout of {least} s"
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
        // Of something else than a list of names that was said already.
        let is_told =
            meters.len() < nodes.len() || (nodes.is_empty() && !fields.has_nothing("meters"));
        MeterFilter::new(&meters).unwrap_or_else(|error| {
            if !is_told {
                self.error(fields.field("meters"), error.to_string());
            }
            MeterFilter::everything()
        })
    }

    /// A name that no pollster yields, whichever namespace it runs in: one file may serve nodes of all
    /// kinds.
    fn check_meter(&mut self, subject: Subject, meter: &str) {
        let name = meter.strip_prefix('!').unwrap_or(meter);
        let known = &self.against.meters;
        if name.is_empty() || known.may_hold(name) {
            return;
        }
        let meant = known
            .nearest(name)
            .map_or_else(String::new, |meant| format!("; did you mean {meant}"));
        let message = format!("no pollster provides the meter {}{meant}", plain(name));
        self.report(self.unknown(), subject, message);
    }

    /// The sinks that a source names, of those that there are.
    fn sinks_of(&mut self, fields: &Fields<'_>, there: &[Sink]) -> Vec<String> {
        let title = &fields.itself.title;
        if fields.has_nothing("sinks") {
            let message = format!("No sink defined in {title}");
            self.error(fields.field("sinks"), message);
        }
        let mut sinks: Vec<String> = Vec::new();
        for node in self.few(fields, "sinks") {
            let Some(sink) = self.text(fields, "sinks", node) else {
                continue;
            };
            let subject = fields.inside("sinks", node);
            if sinks.iter().any(|known| known == sink) {
                let message = format!("duplicate sink {} is used once", plain(sink));
                self.warn(subject, message);
                continue;
            }
            if there.iter().all(|known| known.name != sink) {
                let names = there.iter().map(|known| known.name.as_str());
                let mut named = names.filter(|name| !name.is_empty());
                let hint = match (nearest(sink, named.clone()), named.next()) {
                    (Some(meant), _) => format!("did you mean {}", plain(meant)),
                    (None, Some(first)) => format!("the first defined sink is {}", plain(first)),
                    (None, None) => "no sinks are defined".to_owned(),
                };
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
        let nodes = self.few(fields, "publishers");
        if fields.has_nothing("publishers") {
            let message = "No publisher specified, expected at least one URL under publishers";
            self.error(fields.field("publishers"), message);
        }
        let mut publishers: Vec<Publisher> = Vec::new();
        for node in nodes {
            let subject = fields.inside("publishers", node);
            let collectors = self.against.collectors.iter();
            let url = self.text(fields, "publishers", node);
            let urls: Vec<String> = match url.and_then(super::target::options_for_all_collectors) {
                Some(options) if collectors.len() > 0 => collectors
                    .map(|place| format!("udp://{place}{options}"))
                    .collect(),
                _ => url.map(str::to_owned).into_iter().collect(),
            };
            for url in urls {
                let Some(publisher) = self.publisher(&subject, &url) else {
                    continue;
                };
                // Readings call their path by this name, so that it must be one publisher's.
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
        let Found { publisher, odd } = match Publisher::parse(url, &self.against.topic) {
            Ok(found) => found,
            Err(error) => {
                self.error(subject.clone(), error.to_string());
                return None;
            }
        };
        let path = publisher.path();
        for odd in odd {
            let (severity, found, effect) = match odd {
                Odd::Ignored(found) => (self.unknown(), found, " is ignored"),
                Odd::Driver => (
                    Severity::Note,
                    "driver".to_owned(),
                    " is ignored: only RabbitMQ is supported",
                ),
                Odd::Policy(policy) => (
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

    /// A map's fields, with a name for it if it has one. None, and a problem, if it is no map.
    fn fields<'n>(&mut self, node: &'n Node, what: &str, known: &[&str]) -> Option<Fields<'n>> {
        let mut itself = Subject {
            line: line_of(node),
            title: what.to_owned(),
        };
        let Kind::Map(entries) = &node.value else {
            let is_old = what == "pipeline" && matches!(node.value, Kind::List(_));
            let (found, known) = (node.value.words(), known.join(", "));
            let hint = if is_old { OLD_LIST } else { "" };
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
            let name = key.value.as_str();
            let older = OLDER.iter().find(|(older, _)| *older == name);
            if let Some((older, newer)) = older.filter(|(_, newer)| known.contains(newer)) {
                self.warn(subject, format!("{older}: deprecated, use {newer}"));
            } else if OF_EVENTS.contains(&name) {
                let message = "belong to an event pipeline, which is not supported";
                self.report(self.unknown(), subject, format!("{name} {message}"));
            } else if !known.contains(&name) {
                let meant = nearest(name, known.iter().copied());
                let hint = meant.map(|meant| format!("; did you mean {meant}"));
                let hint = hint.unwrap_or_default();
                let message = format!("unknown field {} is ignored{hint}", quoted(name));
                self.report(self.unknown(), subject, message);
            }
        }
        Some(Fields { itself, entries })
    }

    /// The name, which no other one of its kind may have; an empty one, after a problem, if there is none.
    fn name<'o>(
        &mut self,
        fields: &Fields<'_>,
        what: &str,
        mut others: impl Iterator<Item = &'o String>,
    ) -> String {
        let node = fields.get("name");
        let name = node.map(|node| self.text(fields, "name", node));
        if matches!(name, None | Some(Some(""))) {
            self.required(fields, "name");
        }
        let name = name.flatten().unwrap_or_default();
        if !name.is_empty() && others.any(|other| other == name) {
            let message = format!("Duplicated {what} names: {}", plain(name));
            self.error(fields.itself.clone(), message);
        }
        name.to_owned()
    }

    fn required(&mut self, fields: &Fields<'_>, name: &str) {
        let message = format!("Required field {name} not specified{}", left_out(name));
        self.error(fields.field(name), message);
    }

    fn texts(&mut self, fields: &Fields<'_>, name: &str) -> Vec<String> {
        let nodes = self.list(fields, name).iter();
        let texts = nodes.filter_map(|node| self.text(fields, name, node).map(str::to_owned));
        texts.collect()
    }

    /// A list of which each item has a thread, or leads to one that has.
    fn few<'n>(&mut self, fields: &Fields<'n>, name: &str) -> &'n [Node] {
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
        let (first, found) = (first.to_ascii_uppercase(), node.value.words());
        let message = format!("{first}{rest} should be a list, found {found}");
        self.error(fields.inside(name, node), message);
        &[]
    }

    fn text<'n>(&mut self, fields: &Fields<'_>, name: &str, node: &'n Node) -> Option<&'n str> {
        let Kind::Text(text) = &node.value else {
            let found = node.value.words();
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

    /// What a name is that nobody knows: as an unknown option, an error only to whoever wants it to be.
    fn unknown(&self) -> Severity {
        match self.against.strict {
            true => Severity::Error,
            false => Severity::Warning,
        }
    }

    fn report(&mut self, severity: Severity, subject: Subject, message: impl Into<String>) {
        let problem = Problem::new(severity, message.into()).in_file(self.path, subject.line);
        self.problems.push(problem.about(subject.title));
    }
}

fn left_out(name: &str) -> &'static str {
    let found = LEFT_OUT.iter().find(|(key, _)| *key == name);
    found.map_or("", |(_, words)| words)
}

fn shown(node: &Node) -> String {
    match &node.value {
        Kind::Text(text) => quoted(text),
        Kind::Number(number) => number_text(*number),
        other => other.words().to_owned(),
    }
}

/// As one writes it; with an exponent where that would be a long row of zeros.
fn number_text(number: f64) -> String {
    let text = format!("{number:?}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}

/// A name as it is, if it is one; otherwise between quotes, and not all of it.
fn plain(name: &str) -> String {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace();
    if name.chars().all(is_plain) && name.chars().nth(SHOWN_CHARS_MAX).is_none() {
        name.to_owned()
    } else {
        quoted(name)
    }
}

/// A text between quotes, and of a long one the start.
pub fn quoted(text: &str) -> String {
    let start: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    let rest = if start.len() < text.len() { "…" } else { "" };
    format!("{start:?}{rest}")
}
