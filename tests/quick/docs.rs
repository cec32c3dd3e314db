//! Checks the manual against the code: its tables are complete, its examples load, and its links
//! resolve. `BLESS=1` rewrites the generated parts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ceilometer_ha::agent::readiness::{Readiness, makes_unready};
use ceilometer_ha::clock;
use ceilometer_ha::collector::readiness::Readiness as CollectorReadiness;
use ceilometer_ha::config::foreign::{EXPECTED, Expected};
use ceilometer_ha::config::options::OPTIONS;
use ceilometer_ha::config::spec::{OptionSpec, Reload};
use ceilometer_ha::config::{self, ConfigText, Purpose};
use ceilometer_ha::doctor::{Check, Subject};
use ceilometer_ha::metrics::{Declaration, Metrics};
use ceilometer_ha::model::{
    Evidence, FailReason, GatewayStatus, Identity, Received, ReceivedMeter, Standing, UtcTime,
    Value, meters,
};
use ceilometer_ha::pipeline::{KEYS, SINK_KEYS, SOURCE_KEYS};
use ceilometer_ha::publisher::notifier::delivery::Delivery;
use ceilometer_ha::publisher::udp::Outcome;
use ceilometer_ha::receiver::health::ReceiverHealth;
use ceilometer_ha::status::ProblemKind;
use ceilometer_ha::storage::RowRefusal;
use ceilometer_ha::wire::Refusal;
use ceilometer_ha::{agent, collector, decide, pipeline, pollsters};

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

/// Every document that a person reads.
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

/// Compares the generated parts of a document, each between two marks, with what the code says; or
/// puts that in their place.
fn hold(document: &str, parts: &[(&str, String)]) {
    let before = read(document);
    let mut after = before.clone();
    for (name, expected) in parts {
        let mark = format!("<!-- from the code: {name} -->\n");
        let (head, rest) = after
            .split_once(&mark)
            .unwrap_or_else(|| panic!("{document} has no mark {mark}"));
        let (_, tail) = rest
            .split_once("<!-- end -->")
            .expect("an end to every mark");
        after = format!("{head}{mark}{expected}<!-- end -->{tail}");
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(root().join(document), after).unwrap();
        return;
    }
    for (number, (is, should)) in before.lines().zip(after.lines()).enumerate() {
        assert_eq!(
            is,
            should,
            "{document}:{} is stale: run the test with BLESS=1",
            number + 1
        );
    }
    assert_eq!(before, after, "{document} is stale");
}

fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(N));
    for row in rows {
        writeln!(text, "| {} |", row.join(" | ")).unwrap();
    }
    text
}

fn code(text: impl std::fmt::Display) -> String {
    format!("`{text}`")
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
    // Messages cite pages by path; the manual links to them.
    let linked = |text: &str| {
        text.replace("docs/guide/plugins.md", "[Plug-ins](plugins.md)")
            .replace(
                "docs/guide/troubleshooting.md",
                "[below](#gateway-statuses)",
            )
    };
    let reasons = FailReason::ALL.map(|reason| {
        let mark = if makes_unready(reason) { "" } else { " †" };
        [
            reason.code().to_string(),
            code(reason) + mark,
            reason.words().to_owned(),
            linked(reason.advice()),
        ]
    });
    let statuses = GatewayStatus::ALL.map(|status| {
        [
            status.code().to_string(),
            code(status),
            status.words().to_owned(),
            linked(status.advice()),
        ]
    });
    let problems = ProblemKind::ALL.iter().map(|kind| {
        let name = serde_json::to_value(kind).unwrap();
        // The meaning is the variant's one-line doc comment.
        let source = include_str!("../../src/status/problem.rs");
        let (before, _) = source.split_once(&format!("\n    {kind:?} =>")).unwrap();
        let (_, meaning) = before.rsplit_once("/// ").unwrap();
        [
            code(name.as_str().unwrap()),
            meaning.to_owned(),
            linked(kind.advice()),
        ]
    });
    let header = ["Code", "Name", "Message", "What to do"];
    hold(
        "docs/guide/troubleshooting.md",
        &[
            ("reasons", table(header, reasons)),
            ("gateways", table(header, statuses)),
            (
                "problems",
                table(["Kind", "Meaning", "What to do"], problems),
            ),
        ],
    );
}

/// The checks that a section of docs/guide/troubleshooting.md has a row for.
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
        let its = checks.filter(move |check| check.of().contains(&subject));
        its.map(|check| check.to_string()).collect::<Vec<_>>()
    };
    let of_nodes = explained_checks("Node checks");
    assert_eq!(of_nodes, checks_of(Subject::Node));
    let of_controllers = explained_checks("Controller checks");
    assert_eq!(of_controllers, checks_of(Subject::Controller));
}

/// Publishers with a message broker that is away, and one that takes nothing.
const AWAY: &str = "notifier://?topic=away";
const BLOCKED: &str = "notifier://?topic=blocked";

/// What `/readyz` can say beside `/healthz`, as each part says it.
fn everything_unready() -> Vec<String> {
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
    for path in [AWAY, BLOCKED] {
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
    receivers.dated(&of_another_time(), later);
    let [mut unstored, mut unproven, mut deaf] = [(); 3].map(|()| CollectorReadiness::default());
    unstored.deaf();
    unstored.unstored("x".to_owned(), start);
    unproven.expect_signs(start);
    deaf.expect_signs(start);
    deaf.proven(Ok(Some((start, 3))), later);
    let mut lines = agent.troubles(later);
    lines.extend(receivers.troubles(later));
    lines.extend(receivers.clock_trouble([].into_iter(), later));
    let collectors = [unstored, unproven, deaf];
    lines.extend(collectors.iter().flat_map(|one| one.troubles(later)));
    lines
}

/// A reading whose time is too long ago.
fn of_another_time() -> Received {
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
    // A name or a number stands for any; what comes after a colon is the reason's or the error's own.
    let is_like = |shown: &[String], pattern: &[String]| {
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
    let lines = everything_unready();
    assert_eq!(lines.len(), patterns.len(), "{lines:#?}");
    for line in lines {
        let shown: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert!(
            patterns.iter().any(|pattern| is_like(&shown, pattern)),
            "docs/guide/troubleshooting.md doesn't explain {line:?}"
        );
    }
}

/// What is declared of the metrics of a daemon, by name.
fn declared(lists: &[Metrics]) -> BTreeMap<&'static str, Declaration> {
    let metrics = lists.iter().copied().flatten();
    let declared = metrics.map(|metric| metric.declaration().clone());
    let declared: Vec<Declaration> = declared.collect();
    let by_name = declared.iter().map(|one| (one.name, one.clone()));
    let by_name = BTreeMap::from_iter(by_name);
    assert_eq!(by_name.len(), declared.len(), "two metrics have one name");
    by_name
}

/// Those of all daemons.
fn all_declared() -> BTreeMap<&'static str, Declaration> {
    let mut all = declared(agent::METRICS);
    all.extend(declared(collector::METRICS));
    all.extend(declared(decide::METRICS));
    all
}

/// A table of those of these metrics whose names belong there.
fn metrics_table(metrics: &BTreeMap<&str, Declaration>, is_there: impl Fn(&str) -> bool) -> String {
    let rows = metrics.values().filter(|metric| is_there(metric.name));
    let rows = rows.map(|metric| {
        let mut labels: Vec<String> = metric.labels.iter().map(code).collect();
        labels.sort();
        let (kind, help) = (metric.kind.to_owned(), metric.help.to_owned());
        [code(metric.name), kind, labels.join(", "), help]
    });
    table(["Metric", "Type", "Labels", "Meaning"], rows)
}

#[test]
fn metrics_are_those_of_the_daemons() {
    let (agent, collector) = (declared(agent::METRICS), declared(collector::METRICS));
    for lists in [agent::METRICS, collector::METRICS, decide::METRICS] {
        // It refuses a name that Prometheus doesn't allow.
        ceilometer_ha::metrics::begin(lists, &[]);
        ceilometer_ha::metrics::render(lists, clock::now(), || {});
    }
    let is_of_both = |name: &str| agent.contains_key(name) && collector.contains_key(name);
    let all = all_declared();
    let lists = all.values().filter_map(|metric| {
        let values = label_values(&metric.last_label_is?());
        let name = metric.name.trim_start_matches("ceilometer_ha_");
        Some([code(name), code(metric.labels.last()?), values])
    });
    let own = |name: &str| !is_of_both(name);
    hold(
        "docs/reference/metrics.md",
        &[
            ("both", metrics_table(&agent, is_of_both)),
            ("agent", metrics_table(&agent, own)),
            ("collector", metrics_table(&collector, own)),
            ("decider", metrics_table(&declared(decide::METRICS), own)),
            ("closed lists", table(["Metric", "Label", "Values"], lists)),
        ],
    );
}

/// Lists a label's values, with a link in place of a list that another page has.
fn label_values(values: &[&str]) -> String {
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
        .map(code)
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
        for key in ["expr:", "severity:", "summary:", "description:"] {
            assert!(rule.contains(key), "no {key} in {rule}");
        }
    }
}

#[test]
fn alerts_and_dashboards_name_metrics_and_labels_that_there_are() {
    for document in ["docs/alerts.yml", "docs/grafana.json"] {
        assert_names_metrics(document);
    }
}

fn assert_names_metrics(document: &str) {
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
        let values = values.unwrap_or_else(|| panic!("{name} has no closed label {label}"));
        for one in value.split('|') {
            assert!(values.contains(&one), "{name} never has {label} {one}");
        }
    }
    assert!(named > 7, "{document} names only {named} metrics");
}

#[test]
fn refusals_are_those_of_the_wire_and_of_the_tables() {
    let on_the_wire = Refusal::ALL.map(|refusal| [code(refusal.as_str()), refusal.to_string()]);
    let in_the_tables = RowRefusal::ALL
        .iter()
        .map(|refusal| [code(refusal), refusal.words().to_owned()]);
    let header = ["Reason", "Meaning"];
    hold(
        "docs/reference/wire.md",
        &[
            ("refusals", table(header, on_the_wire)),
            ("row refusals", table(header, in_the_tables)),
        ],
    );
}

fn option_row(spec: &OptionSpec) -> [String; 4] {
    let mut help = spec.help.to_owned();
    if !spec.deprecated.is_empty() {
        let names: Vec<String> = spec
            .deprecated
            .iter()
            .map(|(group, name)| format!("`[{group}] {name}`"))
            .collect();
        write!(help, " Deprecated names: {}.", names.join(", ")).unwrap();
    }
    let default = if spec.default.is_empty() {
        String::new()
    } else {
        code(spec.default)
    };
    let mark = match spec.reload {
        Reload::Live => "",
        Reload::Restart => " (restart)",
    };
    [code(spec.name) + mark, spec.allowed_values(), default, help]
}

fn options_by_section() -> String {
    let mut text = String::new();
    let groups: Vec<&str> = OPTIONS.iter().fold(Vec::new(), |mut groups, spec| {
        if !groups.contains(&spec.group) {
            groups.push(spec.group);
        }
        groups
    });
    for group in groups {
        let rows = OPTIONS
            .iter()
            .filter(|spec| spec.group == group)
            .map(option_row);
        let header = ["Option", "Type", "Default", "Description"];
        write!(text, "\n### [{group}]\n\n{}", table(header, rows)).unwrap();
    }
    text
}

/// What an operator would expect to have an effect.
fn expected_elsewhere() -> String {
    let rows = EXPECTED.iter().map(|expected| {
        let Expected {
            group,
            name,
            harmless,
            instead,
        } = expected;
        let harmless: Vec<String> = harmless.iter().map(code).collect();
        let harmless = harmless.join(", ");
        [
            code(format!("[{group}] {name}")),
            harmless,
            (*instead).to_owned(),
        ]
    });
    table(["Option", "No warning for", "Behaviour"], rows)
}

#[test]
fn options_are_those_of_the_table() {
    hold(
        "docs/reference/configuration.md",
        &[
            ("read", options_by_section()),
            ("expected", expected_elsewhere()),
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
        let told: Vec<&str> = rows
            .filter_map(|row| Some(row.split_once('`')?.0))
            .collect();
        assert_eq!(told, keys, "{heading}");
    }
}

/// A fenced block of a document.
struct Block {
    language: String,
    /// What stands behind the language.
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
    assert!(!is_open, "{document} has a fence without an end");
    blocks
}

/// Every option is known by name and section, so that a block of configuration is known by its look.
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

fn against(strict: bool) -> pipeline::Against {
    // What docs/guide/plugins.md and the shipped configuration declare as examples.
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

/// Holds the place of a secret, which everybody makes for himself.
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
    match pipeline::parse(Path::new(document), text, &against(true)) {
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

/// A block that is no file says so behind its language: ```` ```ini excerpt ````.
const NO_FILE: &str = "excerpt";

#[test]
fn every_snippet_of_configuration_loads_without_a_word() {
    let mut seen = BTreeMap::from([("ini", 0), ("yaml", 0), ("hosts", 0)]);
    for document in documents() {
        for block in blocks(&document) {
            let place = format!("{document}:{}", block.line);
            assert!(
                matches!(&*block.words, "" | NO_FILE),
                "{place}: {}",
                block.words
            );
            let load = match &*block.language {
                _ if block.words == NO_FILE => continue,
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
        "the documents show no configuration any more: {seen:?}"
    );
}

/// What stands in a comment of a shipped file, to be put in force by taking the `#` away, loads as well.
#[test]
fn every_commented_sample_loads_without_a_word() {
    let yaml = uncommented(&read("pipeline_ha.yaml"), |line| {
        line.starts_with([' ', '-'])
            && (line.contains(": ") || line.ends_with(':') || line.trim_start().starts_with("- "))
    });
    assert!(yaml.contains("\n    - name: ha_outside\n"), "{yaml}");
    load_yaml("pipeline_ha.yaml", &yaml);
    let ini = uncommented(&read("ceilometer_ha.conf"), |line| {
        let name = line.split(" =").next().unwrap_or_default();
        let is_option = |name: &str| OPTIONS.iter().any(|spec| spec.name == name);
        // A secret stands here or in a file of its own, never in both.
        let has_other_place = name.strip_suffix("_file").is_some_and(is_option);
        line.contains(" =") && is_option(name) && !has_other_place
    });
    load_ini("ceilometer_ha.conf", &ini);
}

/// The text without the `#` before lines that look like what they comment out.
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
fn every_link_between_documents_leads_somewhere() {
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

/// Constants that are named like bounds and aren't: the exponents at which Python changes its way of
/// writing a number.
const NO_BOUNDS: &[&str] = &["EXPONENT_MAX_OLD", "EXPONENT_MAX_REPR"];

/// The names and values of a file's limit constants, outside its tests. Each must have a comment.
fn bounds_of(file: &str) -> Vec<(String, String)> {
    let text = read(file);
    let code = text.split("#[cfg(test)]").next().unwrap();
    let bounds = code.match_indices("const ").filter_map(|(at, word)| {
        let (name, rest) = code[at + word.len()..].split_once(": ")?;
        let (_, value) = rest.split(';').next()?.split_once(" = ")?;
        let is_bound = name
            .split('_')
            .any(|word| matches!(word, "MAX" | "LIMIT" | "HORIZON"));
        let is_name = name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        if !is_bound || !is_name || NO_BOUNDS.contains(&name) {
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
    bounds.collect()
}

/// How the source writes a documented value such as `1,000`, `64 MiB` or `10 s`, without underscores.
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

#[test]
fn limits_are_explained_and_documented_values_match() {
    let sources = files_below("src")
        .into_iter()
        .filter(|file| file.ends_with(".rs"));
    let bounds: Vec<_> = sources.flat_map(|file| bounds_of(&file)).collect();
    let text = read("docs/reference/limits.md");
    let rows: Vec<_> = table_rows(&text).filter(|row| row[0] != "Limit").collect();
    assert!(rows.len() > 20, "found only {} limits", rows.len());
    for row in rows {
        assert_eq!(
            code_spans(row[3]).count(),
            row[1].split("; ").count(),
            "{row:?}"
        );
        for (name, value) in code_spans(row[3]).zip(row[1].split("; ")) {
            let spellings = spellings(value);
            let mut named = bounds.iter().filter(|(constant, _)| constant == name);
            assert!(
                named.any(|(_, actual)| spellings.contains(&actual.replace('_', ""))),
                "no constant {name} has the documented value {value}"
            );
        }
    }
}
