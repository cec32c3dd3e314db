//! Checks the manual against the code: its tables are complete, its examples load, and its links
//! resolve. `BLESS=1` rewrites the generated parts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ceilometer_ha::agent::pollsters;
use ceilometer_ha::agent::readiness::{Readiness, makes_unready};
use ceilometer_ha::collector::readiness::Readiness as CollectorReadiness;
use ceilometer_ha::config::options::OPTIONS;
use ceilometer_ha::config::pipeline;
use ceilometer_ha::config::pipeline::{KEYS, SINK_KEYS, SOURCE_KEYS};
use ceilometer_ha::config::spec::{OptionSpec, Reload};
use ceilometer_ha::config::{self, ConfigText, Purpose};
use ceilometer_ha::db::RowRefusal;
use ceilometer_ha::failover::daemon;
use ceilometer_ha::model::{
    Evidence, FailReason, GatewayStatus, Identity, Received, ReceivedMeter, Standing, UtcTime,
    Value, meters,
};
use ceilometer_ha::operator::doctor::{Check, Subject};
use ceilometer_ha::status::ProblemKind;
use ceilometer_ha::support::clock;
use ceilometer_ha::support::metrics::{Declaration, Metrics};
use ceilometer_ha::transport::publisher::amqp::delivery::Delivery;
use ceilometer_ha::transport::publisher::udp::Outcome;
use ceilometer_ha::transport::receiver::health::ReceiverHealth;
use ceilometer_ha::transport::wire::Refusal;
use ceilometer_ha::{agent, collector};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The files below a directory, relative to the repository.
fn files_below(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let name = format!("{folder}/{}", entry.unwrap().file_name().display());
        if root().join(&name).is_dir() {
            found.extend(files_below(&name));
        } else {
            found.push(name);
        }
    }
    found
}

/// The cells of each table row.
fn table_rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = text
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.strip_suffix('|'));
    rows.map(|row| row.split('|').map(str::trim).collect())
}

/// The parts of a text that are in backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The paths of all Markdown documents.
fn documents() -> Vec<String> {
    let mut names: Vec<String> = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
    ]
    .map(str::to_owned)
    .into();
    let pages = files_below("docs").into_iter();
    names.extend(pages.filter(|name| name.ends_with(".md")));
    names
}

/// Compares the marked parts of a document with the generated text. `BLESS=1` rewrites them instead.
fn assert_generated(document: &str, parts: &[(&str, String)]) {
    let before = read(document);
    let mut after = before.clone();
    for (name, expected) in parts {
        let mark = format!("<!-- from the code: {name} -->\n");
        let (head, rest) = after
            .split_once(&mark)
            .unwrap_or_else(|| panic!("{document} has no mark {mark}"));
        let (_, tail) = rest
            .split_once("<!-- end -->")
            .expect("a generated part has no end mark");
        after = format!("{head}{mark}{expected}<!-- end -->{tail}");
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(root().join(document), after).unwrap();
        return;
    }
    for (number, (actual, expected)) in before.lines().zip(after.lines()).enumerate() {
        assert_eq!(
            actual,
            expected,
            "{document}:{} is stale: run the test with BLESS=1",
            number + 1
        );
    }
    assert_eq!(before, after, "{document} is stale");
}

fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "-|".repeat(N));
    for row in rows {
        writeln!(text, "| {} |", row.join(" | ")).unwrap();
    }
    text
}

fn code(text: impl std::fmt::Display) -> String {
    format!("`{text}`")
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    Vec::from_iter(items.into_iter().map(code)).join(", ")
}

#[test]
fn every_meter_is_described_with_its_type_and_unit() {
    let failure = meters::POLLSTER_FAILED;
    let emitted = pollsters::TABLE
        .iter()
        .flat_map(|entry| entry.meters)
        .chain([&failure]);
    let mut emitted: Vec<[&str; 3]> = emitted
        .map(|meter| {
            let unit = if meter.unit.is_empty() {
                "none"
            } else {
                &meter.unit
            };
            [&meter.name, meter.kind.as_str(), unit]
        })
        .collect();
    let text = read("docs/reference/meters.md");
    let mut described = Vec::new();
    for row in table_rows(&text) {
        if let [names, kind @ ("gauge" | "delta" | "cumulative"), unit, ..] = row[..] {
            described.extend(code_spans(names).map(|name| [name, kind, unit]));
        }
    }
    emitted.sort_unstable();
    described.sort_unstable();
    assert_eq!(described, emitted);
}

#[test]
fn reason_codes_and_advice_match_the_code() {
    let reasons = FailReason::ALL.map(|reason| {
        let (number, name, words) = (reason.code().to_string(), code(reason), reason.words());
        // `--check` prints the advice for the failures that `/readyz` reports.
        match makes_unready(reason) {
            true => [number, name, words.to_owned()],
            false => [number, name + " †", format!("{words}; {}", reason.advice())],
        }
    });
    let statuses = GatewayStatus::ALL.map(|status| {
        let advice = status.advice().to_owned();
        [status.code().to_string(), code(status), advice]
    });
    let problems = ProblemKind::ALL.iter().map(|kind| {
        let name = serde_json::to_value(kind).unwrap();
        // The meaning is the variant's one-line doc comment.
        let source = include_str!("../../src/status/problem.rs");
        let (before, _) = source.split_once(&format!("\n    {kind:?} =>")).unwrap();
        let (_, meaning) = before.rsplit_once("/// ").unwrap();
        [code(name.as_str().unwrap()), meaning.to_owned()]
    });
    assert_generated(
        "docs/guide/troubleshooting.md",
        &[
            ("reasons", table(["Code", "Name", "Meaning"], reasons)),
            ("gateways", table(["Code", "Name", "What to do"], statuses)),
            ("problems", table(["Kind", "Meaning"], problems)),
        ],
    );
}

/// Returns the checks that have a table row in the given section of docs/guide/troubleshooting.md.
fn explained_checks(heading: &str) -> Vec<String> {
    let text = read("docs/guide/troubleshooting.md");
    let section = text.split(&format!("\n## {heading}\n")).nth(1).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.map(|row| row.split('`').next().unwrap().to_owned())
        .collect()
}

#[test]
fn every_check_is_explained() {
    let checks_of = |subject| {
        let checks = Check::ALL.iter();
        let matching = checks.filter(move |check| check.of().contains(&subject));
        matching.map(|check| check.to_string()).collect::<Vec<_>>()
    };
    let node_checks = explained_checks("Node checks");
    assert_eq!(node_checks, checks_of(Subject::Node));
    let controller_checks = explained_checks("Controller checks");
    assert_eq!(controller_checks, checks_of(Subject::Controller));
}

/// The URLs of two publishers. The first one's broker is unavailable, and the second one is blocked by its broker.
const UNAVAILABLE: &str = "notifier://?topic=unavailable";
const BLOCKED: &str = "notifier://?topic=blocked";

/// Triggers every `/readyz` message that `/healthz` does not also return.
fn all_readiness_messages() -> Vec<String> {
    let start = clock::now();
    let later = start + Duration::from_secs(10);
    let mut agent = Readiness::default();
    for pollster in ["first", "failing"] {
        agent.expect_pollster(["s", pollster], Duration::from_secs(1), start);
    }
    agent.saved(Err("x".to_owned()), start);
    for path in ["udp://unsent:1", "udp://refused:1"] {
        agent.expect_publisher(path);
    }
    for path in [UNAVAILABLE, BLOCKED] {
        agent.expect_notifier(path, start);
    }
    agent.self_fencing(Some("x".to_owned()));
    agent.delivery(BLOCKED, &Delivery::Connected { member: "m" }, start);
    agent.delivery(BLOCKED, &Delivery::Blocked { why: "x" }, start);
    agent.queue_full("udp://unsent:1", start);
    for now in [start, later] {
        let failures = [FailReason::NoPermission].into_iter();
        agent.round_ended(["s", "failing"], failures, now);
        let unsent = Outcome {
            error: Some(io::Error::other("x")),
            ..Outcome::default()
        };
        agent.published("udp://unsent:1", &unsent, now);
        let refused = Outcome {
            sent: 1,
            refused: Some(io::Error::other("x")),
            ..Outcome::default()
        };
        agent.published("udp://refused:1", &refused, now);
    }
    let receivers = ReceiverHealth::default();
    receivers.expect_topic("TOPIC", start);
    receivers.queue_full(0, start);
    receivers.dropped_unread(start);
    receivers.dated(&outdated_reading(), later);
    let [mut failing, mut no_heartbeat, mut no_readings] =
        [(); 3].map(|()| CollectorReadiness::default());
    failing.deaf();
    failing.unstored("x".to_owned(), start);
    no_heartbeat.expect_signs(start);
    no_readings.expect_signs(start);
    no_readings.proven(Ok(Some((start, 3))), later);
    let mut lines = agent.troubles(later);
    lines.extend(receivers.troubles(later));
    lines.extend(receivers.clock_trouble([].into_iter(), later));
    let collectors = [failing, no_heartbeat, no_readings];
    lines.extend(collectors.iter().flat_map(|one| one.troubles(later)));
    lines
}

/// A reading whose timestamp is older than the clock tolerance.
fn outdated_reading() -> Received {
    Received {
        identity: Some(Identity {
            observer: "n".to_owned(),
            epoch: 1,
            seq: 1,
        }),
        path: None,
        evidence: Evidence {
            standing: Standing::Ancient,
            ..Evidence::default()
        },
        arrived_at: None,
        message_id: String::new(),
        signature: String::new(),
        source: String::new(),
        meter: ReceivedMeter {
            name: "m".to_owned(),
            kind: None,
            unit: None,
        },
        volume: None,
        resource_id: "n".to_owned(),
        user_id: None,
        project_id: None,
        timestamp: Some(UtcTime::from_unix_micros(0)),
        metadata: Value::Null.into(),
    }
}

#[test]
fn every_line_of_readyz_is_explained() {
    let text = read("docs/guide/troubleshooting.md");
    let section = text.split("## Readiness messages").nth(1).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let words = |text: &str| -> Vec<String> {
        let names = [
            "udp://HOST:PORT",
            "notifier://?topic=TOPIC",
            "POLLSTER",
            "SOURCE",
            "REASON",
            "TOPIC",
            "…",
        ];
        let plain = names
            .iter()
            .fold(text.to_owned(), |text, name| text.replace(name, "NAME"));
        plain.split(' ').map(str::to_owned).collect()
    };
    // A placeholder or a number matches any word. A final placeholder matches the rest of the line.
    let matches_pattern = |shown: &[String], pattern: &[String]| {
        let same = |(shown, pattern): (&String, &String)| {
            let any = pattern.contains("NAME") || pattern.chars().all(|c| c.is_ascii_digit());
            any || shown == pattern
        };
        let ends =
            pattern.last().is_some_and(|last| last == "NAME") || shown.len() == pattern.len();
        ends && shown.len() >= pattern.len() && shown.iter().zip(pattern).all(same)
    };
    let patterns: Vec<Vec<String>> = section
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next().map(words))
        .collect();
    let lines = all_readiness_messages();
    assert_eq!(lines.len(), patterns.len(), "{lines:#?}");
    for line in lines {
        let shown: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert!(
            patterns
                .iter()
                .any(|pattern| matches_pattern(&shown, pattern)),
            "docs/guide/troubleshooting.md doesn't explain {line:?}"
        );
    }
}

/// A daemon's metric declarations, by name.
fn declared(lists: &[Metrics]) -> BTreeMap<&'static str, Declaration> {
    let metrics = lists.iter().copied().flatten();
    let declared = metrics.map(|metric| metric.declaration().clone());
    let declared: Vec<Declaration> = declared.collect();
    let by_name = declared.iter().map(|one| (one.name, one.clone()));
    let by_name = BTreeMap::from_iter(by_name);
    assert_eq!(by_name.len(), declared.len(), "duplicate metric name");
    by_name
}

/// The metric declarations of all daemons, by name.
fn all_declared() -> BTreeMap<&'static str, Declaration> {
    let mut all = declared(agent::METRICS);
    all.extend(declared(collector::METRICS));
    all.extend(declared(daemon::METRICS));
    all
}

/// Lists the selected metrics with their labels. `/metrics` itself has the help texts.
fn metrics_table(metrics: &BTreeMap<&str, Declaration>, selects: impl Fn(&str) -> bool) -> String {
    let rows = metrics.values().filter(|metric| selects(metric.name));
    let rows = rows.map(|metric| {
        let is_counter = metric.kind == "counter";
        assert_eq!(
            is_counter,
            metric.name.ends_with("_total"),
            "{}",
            metric.name
        );
        let mut labels: Vec<String> = metric.labels.iter().map(|&name| name.to_owned()).collect();
        let enumerated = metric.last_label_is.map(|values| {
            let values = label_values(metric.name, &values());
            format!("{}: {values}", labels.pop().unwrap())
        });
        labels.sort();
        labels.extend(enumerated);
        let mark = match metric.kind {
            "histogram" => " (histogram)",
            _ => "",
        };
        [code(metric.name) + mark, labels.join(", ")]
    });
    table(["Metric", "Labels"], rows)
}

#[test]
fn documented_metrics_match_the_daemons() {
    let (agent, collector) = (declared(agent::METRICS), declared(collector::METRICS));
    for lists in [agent::METRICS, collector::METRICS, daemon::METRICS] {
        // These calls panic if a name is not valid in Prometheus.
        ceilometer_ha::support::metrics::begin(lists, &[]);
        ceilometer_ha::support::metrics::render(lists, clock::now(), || {});
    }
    let is_shared = |name: &str| agent.contains_key(name) && collector.contains_key(name);
    let own = |name: &str| !is_shared(name);
    assert_generated(
        "docs/reference/metrics.md",
        &[
            ("both", metrics_table(&agent, is_shared)),
            ("agent", metrics_table(&agent, own)),
            ("collector", metrics_table(&collector, own)),
            ("decider", metrics_table(&declared(daemon::METRICS), own)),
        ],
    );
}

/// Metrics whose label values a guide explains: the metric, the link text, the page and its anchor.
#[rustfmt::skip]
const LABELS_IN_GUIDES: [(&str, &str, &str, &str); 5] = [
    ("decider_blocked", "blocker", "coverage.md", "#blockers"),
    ("decider_coverage_gaps", "coverage reason", "coverage.md", "#reasons"),
    ("decider_needs", "runbook", "runbooks.md", ""),
    ("publisher_spool_lost_readings_total", "spool loss", "rabbitmq.md", "#disk-spool"),
    ("publisher_undelivered_total", "failed attempt", "rabbitmq.md", "#publisher-options"),
];

/// Lists the values of a metric's last label, or links to the page that lists them.
fn label_values(metric: &str, values: &[&str]) -> String {
    let metric = metric.trim_start_matches("ceilometer_ha_");
    if let Some((_, text, page, anchor)) = LABELS_IN_GUIDES.iter().find(|entry| entry.0 == metric) {
        let guide = read(&format!("docs/guide/{page}"));
        for value in values {
            assert!(guide.contains(&code(value)), "{page} lacks {value}");
        }
        return format!("a [{text}](../guide/{page}{anchor})");
    }
    let elsewhere: [(&[&str], &str); 3] = [
        (
            &Refusal::ALL.map(|reason| reason.as_str()),
            "a [rejection reason](wire.md#rejection-reasons)",
        ),
        (
            &RowRefusal::ALL.map(RowRefusal::as_str),
            "a [storage rejection](wire.md#storage-rejections)",
        ),
        (
            &FailReason::ALL.map(FailReason::as_str),
            "a [pollster failure](../guide/troubleshooting.md#pollster-failures)",
        ),
    ];
    let (listed, link) = elsewhere
        .iter()
        .find_map(|(list, link)| Some((values.strip_suffix(*list)?, Some((*link).to_owned()))))
        .unwrap_or((values, None));
    listed
        .iter()
        .map(|&value| value.to_owned())
        .chain(link)
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn every_alert_has_a_severity_and_an_explanation() {
    let text = read("docs/alerts.yml");
    let rules: Vec<&str> = text.split("- alert: ").skip(1).collect();
    assert!(!rules.is_empty());
    for rule in rules {
        for key in ["expr:", "severity:", "summary:", "runbook:", "description:"] {
            assert!(rule.contains(key), "no {key} in {rule}");
        }
    }
}

#[test]
fn alerts_and_dashboards_use_existing_metrics_and_labels() {
    for document in ["docs/alerts.yml", "docs/grafana.json"] {
        assert_metrics_exist(document);
    }
}

fn assert_metrics_exist(document: &str) {
    let metrics = all_declared();
    let text = read(document);
    let mut named = 0;
    for after in text.split("ceilometer_ha_").skip(1) {
        let name: String = after
            .chars()
            .take_while(|c| c.is_ascii_alphanumeric() || *c == '_')
            .collect();
        let base = name.trim_end_matches("_bucket").trim_end_matches("_count");
        let metric = metrics.get(&*format!("ceilometer_ha_{base}"));
        let metric = metric.unwrap_or_else(|| panic!("{document}: no daemon has {name}"));
        named += 1;
        let Some(selector) = after.strip_prefix(&format!("{name}{{")) else {
            continue;
        };
        let selector = selector.split('}').next().unwrap();
        let selector = selector.rsplit(',').next().unwrap();
        let (label, value) = selector.split_once(['=', '!']).unwrap();
        let value = value.trim_matches(['=', '~', '"', '\\']);
        let values = metric.last_label_is.map(|values| values());
        let values = values.filter(|_| metric.labels.last() == Some(&label));
        let values = values.unwrap_or_else(|| panic!("{name} has no enumerated label {label}"));
        for one in value.split('|') {
            assert!(values.contains(&one), "{name} never has {label} {one}");
        }
    }
    assert!(named > 7, "{document} names only {named} metrics");
}

#[test]
fn documented_rejection_reasons_match_the_code() {
    // Only reasons that contain these words need an explanation. The other reasons describe a malformed message, and
    // their names are self-explanatory.
    let is_explained = |refusal: &Refusal| {
        let words = [
            "signature",
            "proof",
            "host",
            "path",
            "epoch",
            "unknown_key",
            "expired_key",
        ];
        words.iter().any(|word| refusal.as_str().contains(word))
    };
    let (explained, malformed): (Vec<_>, Vec<_>) = Refusal::ALL.into_iter().partition(is_explained);
    let rows = explained
        .iter()
        .map(|refusal| [code(refusal.as_str()), refusal.to_string()]);
    let refusals = format!(
        "{}\nThe other reasons mean a malformed message: {}.\n",
        table(["Reason", "Meaning"], rows),
        code_list(malformed.iter().map(|refusal| refusal.as_str()))
    );
    let row_refusals = format!("{}.\n", code_list(RowRefusal::ALL));
    assert_generated(
        "docs/reference/wire.md",
        &[("refusals", refusals), ("row refusals", row_refusals)],
    );
}

/// Builds a Markdown list with one item per configuration section. `describe` turns a section's options into the item's
/// text; sections with an empty text are omitted.
fn list_by_section(describe: impl Fn(&[&OptionSpec]) -> String) -> String {
    let mut groups: Vec<&str> = Vec::new();
    for spec in OPTIONS {
        if !groups.contains(&spec.group) {
            groups.push(spec.group);
        }
    }
    let mut list = String::new();
    for group in groups {
        let options = Vec::from_iter(OPTIONS.iter().filter(|spec| spec.group == group));
        let text = describe(&options);
        if !text.is_empty() {
            writeln!(list, "- `[{group}]`: {text}").unwrap();
        }
    }
    list
}

fn restart_options(options: &[&OptionSpec]) -> String {
    let needs_restart = |spec: &&&OptionSpec| matches!(spec.reload, Reload::Restart);
    let names = Vec::from_iter(options.iter().filter(needs_restart).map(|spec| spec.name));
    match names.len() == options.len() {
        true => "all options".to_owned(),
        false => code_list(names),
    }
}

/// Lists the deprecated sections and names of all options. The replacements are omitted, because each deprecation
/// warning names them.
fn deprecated_names() -> String {
    let (mut sections, mut names) = (BTreeSet::new(), BTreeSet::new());
    for spec in OPTIONS {
        for &(group, name) in spec.deprecated {
            if group != spec.group {
                sections.insert(format!("[{group}]"));
            }
            if name != spec.name {
                names.insert(name);
            }
        }
    }
    let (sections, names) = (code_list(sections), code_list(names));
    format!("- Sections: {sections}\n- Names: {names}\n")
}

#[test]
fn documented_restart_options_and_deprecated_names_match_the_code() {
    assert_generated(
        "docs/reference/configuration.md",
        &[
            ("restart", list_by_section(restart_options)),
            ("deprecated", deprecated_names()),
        ],
    );
}

#[test]
fn every_key_of_the_pipeline_is_explained_once() {
    let document = read("docs/reference/pipeline.md");
    for (heading, keys) in [
        ("\n## Top level\n", &KEYS[..]),
        ("\n## Source\n", &SOURCE_KEYS),
        ("\n## Sink\n", &SINK_KEYS),
    ] {
        let (_, part) = document.split_once(heading).unwrap();
        let part = part.split("\n## ").next().unwrap();
        let rows = part.lines().filter_map(|line| line.strip_prefix("| `"));
        let documented: Vec<&str> = rows
            .filter_map(|row| Some(row.split_once('`')?.0))
            .collect();
        assert_eq!(documented, keys, "{heading}");
    }
}

/// A fenced block of a document.
struct Block {
    language: String,
    /// The rest of the opening line, after the language.
    words: String,
    text: String,
    line: usize,
}

/// Every fenced block, in order.
fn blocks(document: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut is_open = false;
    for (index, line) in read(document).lines().enumerate() {
        match (line.trim_start().strip_prefix("```"), is_open) {
            (Some(info), false) => {
                let (language, words) = info.split_once(' ').unwrap_or((info, ""));
                blocks.push(Block {
                    language: language.to_owned(),
                    words: words.to_owned(),
                    text: String::new(),
                    line: index + 1,
                });
                is_open = true;
            }
            (Some(_), true) => is_open = false,
            (None, true) => writeln!(blocks.last_mut().unwrap().text, "{line}").unwrap(),
            (None, false) => {}
        }
    }
    assert!(!is_open, "{document} has an unclosed code block");
    blocks
}

/// Whether the text of a code block sets a known option or defines a pipeline.
fn looks_like_configuration(text: &str) -> bool {
    let is_ini = text.lines().any(|line| {
        let name = line
            .trim_start_matches('#')
            .split('=')
            .next()
            .unwrap_or_default();
        line.contains('=') && OPTIONS.iter().any(|spec| spec.name == name.trim())
    });
    is_ini
        || text
            .lines()
            .any(|line| matches!(line.trim_end(), "sources:" | "sinks:"))
}

fn pipeline_context(strict: bool) -> pipeline::Against {
    // The example plug-ins of docs/guide/plugins.md and the shipped configuration.
    let plugins = ["load", "entropy"];
    let known = pollsters::TABLE.iter().flat_map(|entry| entry.meters);
    let known = known.map(|meter| meter.name.as_ref());
    let meters = pipeline::KnownMeters::new(known, plugins);
    pipeline::Against {
        meters,
        strict,
        collectors: vec!["127.0.0.1:4953".to_owned()],
        topic: "metering_ha".to_owned(),
    }
}

/// The placeholder for the secret that each site generates.
const PLACEHOLDER: &str = "the-same-48-hex-digits-on-every-host";

fn load_ini(document: &str, text: &str) {
    let file = ConfigText {
        path: PathBuf::from(document),
        text: text.replace(PLACEHOLDER, "0f1e2d3c4b5a69788796a5b4c3d2e1f0"),
    };
    match config::load(Purpose::Everything, &[file], &[], "host", true) {
        Ok(loaded) => assert_eq!(loaded.warnings, [], "{document}:\n{text}"),
        Err(problems) => panic!("{problems}\n{text}"),
    }
}

fn load_yaml(document: &str, text: &str) {
    match pipeline::parse(Path::new(document), text, &pipeline_context(true)) {
        Ok((_, warnings)) => assert_eq!(warnings, [], "{document}:\n{text}"),
        Err(problems) => panic!("{problems}\n{text}"),
    }
}

fn load_hosts(document: &str, text: &str) {
    let mut list = pollsters::hosts::list::List::default();
    let problems = list.read_file(Path::new(document), text);
    assert_eq!(problems, [], "{document}:\n{text}");
    assert!(list.targets().count() > 0, "{document}:\n{text}");
}

/// Marks a code block that the test must not load. The marker goes after the language: ```` ```ini excerpt ````.
const EXCERPT: &str = "excerpt";

#[test]
fn configuration_examples_load_without_warnings() {
    let mut seen = BTreeMap::from([("ini", 0), ("yaml", 0), ("hosts", 0)]);
    for document in documents() {
        for block in blocks(&document) {
            let place = format!("{document}:{}", block.line);
            assert!(
                matches!(&*block.words, "" | EXCERPT),
                "{place}: {}",
                block.words
            );
            let load = match &*block.language {
                _ if block.words == EXCERPT => continue,
                "ini" => load_ini,
                "yaml" => load_yaml,
                "hosts" => load_hosts,
                "conf" | "yml" | "cfg" | "toml" => {
                    panic!("{place}: call it ini, yaml or hosts, so that it is loaded")
                }
                _ => {
                    let text = &block.text;
                    assert!(!looks_like_configuration(text), "{place} is configuration");
                    continue;
                }
            };
            load(&place, &block.text);
            *seen.get_mut(&*block.language).unwrap() += 1;
        }
    }
    assert!(
        seen.values().all(|count| *count > 0),
        "a kind of configuration has no example: {seen:?}"
    );
}

#[test]
fn commented_out_examples_in_shipped_files_load_without_warnings() {
    let yaml = uncommented(&read("pipeline_ha.yaml"), |line| {
        line.starts_with([' ', '-'])
            && (line.contains(": ") || line.ends_with(':') || line.trim_start().starts_with("- "))
    });
    assert!(yaml.contains("\n    - name: ha_outside\n"), "{yaml}");
    load_yaml("pipeline_ha.yaml", &yaml);
    let ini = uncommented(&read("ceilometer_ha.conf"), |line| {
        let name = line.split(" =").next().unwrap_or_default();
        let is_option = |name: &str| OPTIONS.iter().any(|spec| spec.name == name);
        // An option and its `*_file` variant cannot both be set.
        let is_file_variant = name.strip_suffix("_file").is_some_and(is_option);
        line.contains(" =") && is_option(name) && !is_file_variant
    });
    load_ini("ceilometer_ha.conf", &ini);
}

/// Removes the `#` from each comment line that `is_sample` accepts.
fn uncommented(text: &str, is_sample: fn(&str) -> bool) -> String {
    let line = |line: &str| {
        let indent = line.len() - line.trim_start().len();
        let bare = line
            .trim_start()
            .strip_prefix('#')
            .map(|bare| bare.strip_prefix(' ').unwrap_or(bare));
        match bare {
            Some(bare) if is_sample(bare) => format!("{}{bare}\n", &line[..indent]),
            _ => format!("{line}\n"),
        }
    };
    text.lines().map(line).collect()
}

/// A document without its fenced blocks.
fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// The anchors of a document's headings, as GitHub makes them.
fn anchors(text: &str) -> BTreeSet<String> {
    prose(text)
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            let kept = heading
                .chars()
                .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
            kept.collect::<String>().replace(' ', "-")
        })
        .collect()
}

#[test]
fn links_between_documents_resolve() {
    for document in documents() {
        let text = read(&document);
        let folder = root().join(&document).parent().unwrap().to_owned();
        let targets = text
            .split("](")
            .skip(1)
            .filter_map(|after| after.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = match path {
                "" => root().join(&document),
                path => folder.join(path),
            };
            assert!(
                file.exists(),
                "{document} points to {target}, which isn't there"
            );
            assert!(
                anchor.is_empty() || anchors(&fs::read_to_string(file).unwrap()).contains(anchor),
                "{document} points to {target}, which has no such heading"
            );
        }
    }
}

#[test]
fn the_readme_links_to_every_page() {
    let readme = read("README.md");
    for page in documents().iter().filter(|page| *page != "README.md") {
        assert!(
            readme.contains(&format!("]({page})")),
            "README.md has no link to {page}"
        );
    }
}

#[test]
fn pages_cited_outside_the_manual_exist() {
    let mut files = ["src", "packaging", "scripts", "benches"]
        .map(files_below)
        .concat();
    files.extend(["ceilometer_ha.conf", "pipeline_ha.yaml", "docs/alerts.yml"].map(str::to_owned));
    let (mut cited, mut broken) = (0, Vec::new());
    for file in files {
        let bytes = fs::read(root().join(&file)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        for word in text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c)) {
            let Some(start) = word.find("docs/").filter(|_| word.contains(".md")) else {
                continue;
            };
            let target = word[start..].trim_end_matches('.');
            let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = fs::read_to_string(root().join(page));
            cited += 1;
            if !page.is_ok_and(|page| anchor.is_empty() || anchors(&page).contains(anchor)) {
                broken.push(format!("{file}: {target}"));
            }
        }
    }
    assert!(cited > 10, "found only {cited} citations");
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn repository_paths_in_the_manual_exist() {
    let folders = [
        "src/",
        "tests/",
        "docs/",
        "scripts/",
        "packaging/",
        ".config/",
        ".ci/",
    ];
    let mut missing = Vec::new();
    for document in documents() {
        let text = prose(&read(&document));
        for path in code_spans(&text).flat_map(str::split_whitespace) {
            if folders.iter().any(|folder| path.starts_with(folder)) && !root().join(path).exists()
            {
                missing.push(format!("{document}: {path}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn examples_contain_no_secret_that_could_be_copied() {
    for document in documents() {
        for block in blocks(&document) {
            for (key, _) in block.text.lines().filter_map(|line| line.split_once('=')) {
                assert!(
                    !["telemetry_secret", "token"].contains(&key.trim()),
                    "{document}:{}: generate the secret instead",
                    block.line
                );
            }
        }
    }
}

/// Constants that are named like limits but are not limits. They are the exponents at which Python switches its float
/// notation.
const NOT_LIMITS: &[&str] = &["EXPONENT_MAX_OLD", "EXPONENT_MAX_REPR"];

/// Returns the names and values of a file's limit constants, excluding test code. Asserts that each constant has a doc
/// comment.
fn limit_constants(file: &str) -> Vec<(String, String)> {
    let text = read(file);
    let code = text.split("#[cfg(test)]").next().unwrap();
    let limits = code.match_indices("const ").filter_map(|(at, word)| {
        let (name, rest) = code[at + word.len()..].split_once(": ")?;
        let (_, value) = rest.split(';').next()?.split_once(" = ")?;
        let is_limit = name
            .split('_')
            .any(|word| matches!(word, "MAX" | "LIMIT" | "HORIZON"));
        let is_name = name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        if !is_limit || !is_name || NOT_LIMITS.contains(&name) {
            return None;
        }
        let line = code[..at].rfind('\n').unwrap_or(0);
        let mut above = code[..line].lines().rev().map(str::trim);
        let comment = above.find(|line| !line.starts_with("#["));
        assert!(
            comment.is_some_and(|line| line.starts_with("/// ")),
            "{name} in {file} isn't explained"
        );
        Some((name.to_owned(), value.to_owned()))
    });
    limits.collect()
}

/// Returns the ways in which the source code may spell a documented value such as `1,000`, `64 MiB` or `10 s`.
/// Underscores are omitted.
fn spellings(value: &str) -> Vec<String> {
    let (number, unit) = value.split_once(' ').unwrap_or((value, ""));
    let number: u64 = number.replace(',', "").parse().unwrap();
    let shifted = |bits: u32| vec![format!("{number} << {bits}"), (number << bits).to_string()];
    match unit {
        "" => vec![number.to_string()],
        "s" => vec![format!("Duration::fromsecs({number})")],
        "KiB" => shifted(10),
        "MiB" => shifted(20),
        _ => panic!("unknown unit in {value}"),
    }
}

/// The rows of docs/reference/limits.md, in order, with the constant for each of their values.
#[rustfmt::skip]
const LIMITS: &[(&str, &[&str])] = &[
    ("gateways; storage services; probes per poll", &["GATEWAYS_MAX", "SERVICES_MAX", "PROBES_MAX"]),
    ("`storage_paths`; bytes in each", &["PATHS_MAX", "PATH_BYTES_MAX"]),
    ("addresses of external probes per source; their networks", &["ADDRESSES_MAX", "NETWORKS_MAX"]),
    ("characters per name in `hosts_file`; bytes per line", &["NAME_CHARS_MAX", "LINE_BYTES_MAX"]),
    ("plug-ins; words per plug-in or IPMI command", &["PLUGINS_MAX", "WORDS_MAX"]),
    ("host tags; brokers; mail recipients", &["HOST_TAGS_MAX", "BROKERS_MAX", "RECIPIENTS_MAX"]),
    ("host key file", &["KEYS_BYTES_MAX"]),
    ("fence levels per host, and devices per level", &["LIST_MAX"]),
    ("`addresses` or `ignore_addresses` of a Ceph level", &["ADDRESSES_MAX"]),
    ("addresses per gateway name; learned addresses of external probes", &["ADDRESSES_MAX", "LEARNED_ADDRESSES_MAX"]),
    ("hung reads of one path on replaced mounts", &["ABANDONED_READS_MAX"]),
    ("libvirt domains", &["DOMAINS_MAX"]),
    ("domain XML", &["XML_BYTES_MAX"]),
    ("disks or interfaces per domain; IPMI sensors", &["DEVICES_MAX", "SENSORS_MAX"]),
    ("polls queued per publisher; spool files", &["ROUNDS_MAX", "SEGMENTS_MAX"]),
    ("a poll with `--once`", &["ROUND_LIMIT"]),
    ("bytes; messages per datagram", &["DATAGRAM_BYTES_MAX", "MESSAGES_MAX"]),
    ("readings; decoded size of a compact frame", &["READINGS_MAX", "DECODED_BYTES_MAX"]),
    ("messages; size of an AMQP body", &["BODY_MESSAGES_MAX", "BODY_BYTES_MAX"]),
    ("values; nesting depth of a message", &["ENTRIES_MAX", "DEPTH_MAX"]),
    ("[signed text](wire.md#signature) beyond four times the size of the keys and values", &["SIGNED_BYTES_MAX"]),
    ("characters per name; per `message_id`; bytes of metadata as JSON", &["MAX_TEXT", "MAX_MESSAGE_ID", "MAX_METADATA_BYTES"]),
    ("datagrams awaiting verification", &["UNREAD_MAX", "UNREAD_BYTES_MAX"]),
    ("messages in the write queue", &["WAITING_MAX", "WAITING_BYTES_MAX"]),
    ("current states kept while that queue is full", &["STATES_MAX", "STATES_BYTES_MAX"]),
    ("waiting readings of repeated frames", &["REPEATED_READINGS_MAX", "REPEATED_BYTES_MAX"]),
    ("kinds of frame whose repeats are recognised", &["KINDS_MAX"]),
    ("RabbitMQ backlog in memory", &["BACKLOG_MAX", "BACKLOG_BYTES_MAX"]),
    ("`TOPIC.live`", &["LIVE_LENGTH_MAX", "LIVE_BYTES_MAX"]),
    ("`TOPIC.quarantine`", &["QUARANTINE_LENGTH_MAX", "QUARANTINE_BYTES_MAX"]),
    ("queued Nova notifications", &["NOTIFICATIONS_LENGTH_MAX", "NOTIFICATIONS_BYTES_MAX"]),
    ("messages quarantined in the database", &["QUARANTINE_ROWS_MAX"]),
    ("gaps in an epoch's sequence numbers", &["MAX_GAPS"]),
    ("epochs per host", &["MAX_EPOCHS"]),
    ("paths per host", &["MAX_PATHS"]),
    ("paths per collector", &["PATHS_MAX"]),
    ("hosts tracked as sending rejected messages", &["HOSTS_MAX"]),
    ("hosts tracked as having their own keys", &["OWNERS_MAX"]),
    ("row cache (about 10,000 hosts)", &["REMEMBERED_BYTES_MAX"]),
    ("a Gnocchi request", &["REQUEST_LIMIT"]),
    ("characters per unit in Gnocchi", &["UNIT_CHARS_MAX"]),
    ("concurrent power queries or instance listings: routine; for hosts being fenced or evacuated", &["ROUTINE_READS_MAX", "URGENT_READS_MAX"]),
    ("hosts whose fence devices are checked at once", &["DEVICE_CHECKS_MAX"]),
    ("instances with an open migration whose history a coverage report reads", &["HISTORIES_MAX"]),
    ("a response from OpenStack", &["BODY_BYTES_MAX"]),
    ("queued log lines", &["LINES_MAX"]),
    ("a log field; a syslog or journal message", &["TEXT_BYTES_MAX", "MESSAGE_BYTES_MAX"]),
    ("connections to the metrics port; their duration", &["CONNECTIONS_MAX", "CONNECTION_LIMIT"]),
    ("dashboard connections; pages with live updates", &["CONNECTIONS_MAX", "FOLLOWERS_MAX"]),
    ("hosts; instances per dashboard page", &["LISTED_MAX", "LISTED_MAX"]),
    ("changes; Nova notifications per events query", &["CHANGES_MAX", "NOTIFICATIONS_MAX"]),
    ("hosts named per `doctor` finding", &["HOSTS_NAMED_MAX"]),
    ("closed incidents in `compute-ha incidents`", &["CLOSED_MAX"]),
];

#[test]
fn limits_are_explained_and_documented_values_match() {
    let sources = files_below("src")
        .into_iter()
        .filter(|file| file.ends_with(".rs"));
    let limits: Vec<_> = sources.flat_map(|file| limit_constants(&file)).collect();
    let text = read("docs/reference/limits.md");
    let rows: Vec<_> = table_rows(&text).filter(|row| row[0] != "Limit").collect();
    assert_eq!(rows.len(), LIMITS.len());
    for (row, &(label, constants)) in rows.iter().zip(LIMITS) {
        assert_eq!(row[0], label);
        assert_eq!(constants.len(), row[1].split("; ").count(), "{row:?}");
        for (&name, value) in constants.iter().zip(row[1].split("; ")) {
            let spellings = spellings(value);
            let mut named = limits.iter().filter(|(constant, _)| constant == name);
            assert!(
                named.any(|(_, actual)| spellings.contains(&actual.replace('_', ""))),
                "no constant {name} has the documented value {value}"
            );
        }
    }
}
