//! Holds the documents to the code: what they list is what there is, what they show loads, and where
//! they point something stands. `BLESS=1` rewrites the generated parts.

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
use ceilometer_ha::config::spec::{Form, OptionSpec, Reload};
use ceilometer_ha::config::{self, ConfigText, Purpose};
use ceilometer_ha::doctor::{Check, Subject};
use ceilometer_ha::metrics::{Declaration, Metrics};
use ceilometer_ha::model::{
    Evidence, FailReason, GatewayStatus, Identity, Meter, Received, ReceivedMeter, Standing,
    UtcTime, Value, meters,
};
use ceilometer_ha::pipeline::{KEYS, SINK_KEYS, SOURCE_KEYS};
use ceilometer_ha::publisher::notifier::delivery::Delivery;
use ceilometer_ha::publisher::udp::Outcome;
use ceilometer_ha::receiver::health::ReceiverHealth;
use ceilometer_ha::status::ProblemKind;
use ceilometer_ha::storage::RowRefusal;
use ceilometer_ha::wire::Refusal;
use ceilometer_ha::{agent, collector, pipeline, pollsters};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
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
    for folder in ["docs", "docs/design"] {
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            let file = entry.unwrap().file_name().into_string().unwrap();
            if file.ends_with(".md") {
                names.push(format!("{folder}/{file}"));
            }
        }
    }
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

/// Who yields a reason, as far as its name tells.
fn whose(reason: FailReason) -> &'static str {
    let name = reason.as_str();
    let of = [
        ("hypervisor_", "libvirt"),
        ("instance_", "libvirt"),
        ("plugin_", "plug-ins, ipmitool"),
        ("bmc_", "ipmitool"),
        ("no_witness", "hosts from outside"),
        ("no_hosts", "hosts from outside"),
        ("not_configured", "gateways"),
        ("name_", "gateways"),
        ("path_", "gateways"),
        ("never_answered", "gateways"),
        ("own_address", "gateways"),
        ("no_quorum", "gateways"),
    ];
    let found = of.iter().find(|(start, _)| name.starts_with(start));
    found.map_or("any ping", |(_, whose)| whose)
}

#[test]
fn meters_and_their_codes_are_those_of_the_code() {
    let statuses = GatewayStatus::ALL.iter().map(|status| {
        [
            status.code().to_string(),
            code(status),
            status.words().to_owned(),
        ]
    });
    let reasons = FailReason::ALL.iter().map(|reason| {
        [
            reason.code().to_string(),
            code(reason),
            reason.words().to_owned(),
            whose(*reason).to_owned(),
            if makes_unready(*reason) { "yes" } else { "no" }.to_owned(),
        ]
    });
    let header = ["code", "name", "words"];
    let with_whose = ["code", "name", "words", "of", "in `/readyz`"];
    hold(
        "docs/meters.md",
        &[
            ("gateway status", table(header, statuses)),
            ("reasons", table(with_whose, reasons)),
        ],
    );
}

#[test]
fn every_meter_is_described_with_its_type_and_unit() {
    let text = read("docs/meters.md");
    let mut emitted: Vec<&Meter> = pollsters::TABLE
        .iter()
        .flat_map(|entry| entry.meters)
        .collect();
    let failure = meters::POLLSTER_FAILED;
    emitted.push(&failure);
    for meter in &emitted {
        let unit = if meter.unit.is_empty() {
            "none"
        } else {
            &meter.unit
        };
        let row = format!("| `{}` | {} | {unit} |", meter.name, meter.kind.as_str());
        assert!(text.contains(&row), "docs/meters.md has no row {row}");
    }
    let described = text
        .lines()
        .filter(|line| line.contains("| gauge |") || line.contains("| cumulative |"))
        .count();
    assert_eq!(
        described,
        emitted.len(),
        "docs/meters.md describes a meter that nobody emits"
    );
}

#[test]
fn what_to_do_is_what_the_checks_say() {
    // A program has no links.
    let linked = |text: &str| text.replace("(docs/plugins.md)", "([plugins.md](plugins.md))");
    let reasons = FailReason::ALL
        .iter()
        .map(|reason| [code(reason), linked(reason.advice())]);
    let statuses = GatewayStatus::ALL
        .iter()
        .map(|status| [code(status), status.advice().to_owned()]);
    let problems = ProblemKind::ALL.iter().map(|kind| {
        let name = serde_json::to_value(kind).unwrap();
        let below = "([below](#what-a-failure-asks-you-to-do))";
        let to_do = kind.advice().replace("(docs/troubleshooting.md)", below);
        [code(name.as_str().unwrap()), to_do]
    });
    hold(
        "docs/troubleshooting.md",
        &[
            ("what to do", table(["reason", "what to do"], reasons)),
            ("gateways", table(["status", "what to do"], statuses)),
            ("problems", table(["kind", "what to do"], problems)),
        ],
    );
}

/// The checks that a section of docs/troubleshooting.md has a row for.
fn explained_checks(heading: &str) -> Vec<String> {
    let text = read("docs/troubleshooting.md");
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
    let of_nodes = explained_checks("What is wrong with a node");
    assert_eq!(of_nodes, checks_of(Subject::Node));
    let of_controllers = explained_checks("What is wrong with a controller");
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
    let text = read("docs/troubleshooting.md");
    let section = text.split("## What readyz says").nth(1).unwrap();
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
            "docs/troubleshooting.md doesn't explain {line:?}"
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

/// Those of both daemons.
fn all_declared() -> BTreeMap<&'static str, Declaration> {
    let mut all = declared(agent::METRICS);
    all.extend(declared(collector::METRICS));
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
    table(["metric", "type", "labels", "meaning"], rows)
}

#[test]
fn metrics_are_those_of_the_daemons() {
    let (agent, collector) = (declared(agent::METRICS), declared(collector::METRICS));
    for lists in [agent::METRICS, collector::METRICS] {
        // It refuses a name that Prometheus doesn't allow.
        ceilometer_ha::metrics::begin(lists, &[]);
        ceilometer_ha::metrics::render(lists, clock::now(), || {});
    }
    let is_of_both = |name: &str| agent.contains_key(name) && collector.contains_key(name);
    let is_of = |name: &str, start| name.starts_with(&format!("ceilometer_ha_{start}"));
    let is_elsewhere = |name: &str| is_of(name, "config_") || is_of(name, "log_");
    let all = all_declared();
    let lists = all.values().filter_map(|metric| {
        let values: Vec<String> = metric.last_label_is?().iter().map(code).collect();
        let name = metric.name.trim_start_matches("ceilometer_ha_");
        let label = metric.labels.last()?;
        Some([code(name), code(label), values.join(", ")])
    });
    let own = |name: &str| !is_of_both(name);
    let alerts_header = ["alert", "severity", "when", "what it means and what to do"];
    hold(
        "docs/metrics.md",
        &[
            (
                "both",
                metrics_table(&agent, |name| is_of_both(name) && !is_elsewhere(name)),
            ),
            ("agent", metrics_table(&agent, own)),
            ("collector", metrics_table(&collector, own)),
            (
                "config",
                metrics_table(&agent, |name| is_of(name, "config_")),
            ),
            ("log", metrics_table(&agent, |name| is_of(name, "log_"))),
            ("closed lists", table(["metric", "label", "values"], lists)),
            ("alerts", table(alerts_header, alerts())),
        ],
    );
}

/// The rules of docs/alerts.yml, in its own order: name, severity, condition, words.
fn alerts() -> Vec<[String; 4]> {
    let text = read("docs/alerts.yml");
    let rules = text.split("- alert: ").skip(1);
    let field = |rule: &str, name: &str| {
        let line = rule
            .lines()
            .find_map(|line| line.trim_start().strip_prefix(name));
        line.map(|value| value.trim().trim_matches('\'').replace("''", "'"))
    };
    let row = |rule: &str| {
        let name = rule.lines().next().unwrap().trim();
        let get = |key: &str| field(rule, key).unwrap_or_else(|| panic!("{name} has no {key}"));
        let lasting = field(rule, "for:").map_or(String::new(), |time| format!(" for {time}"));
        let when = format!("{}{lasting}", code(get("expr:").replace('|', "\\|")));
        [code(name), get("severity:"), when, get("description:")]
    };
    rules.map(row).collect()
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
        let (label, value) = selector.split_once('=').unwrap();
        let value = value.trim_matches(['~', '"']);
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
    let header = ["label", "why"];
    hold(
        "docs/wire.md",
        &[
            ("refusals", table(header, on_the_wire)),
            ("row refusals", table(header, in_the_tables)),
        ],
    );
}

/// What an option takes, in words.
fn takes(spec: &OptionSpec) -> String {
    let words: Vec<String> = spec.words.iter().map(code).collect();
    let words = words.join(", ");
    let (takes, least, most) = (spec.takes, spec.range.start(), spec.range.end());
    match spec.form {
        Form::Int | Form::Float if *least == f64::NEG_INFINITY => format!("{takes} up to {most}"),
        Form::Int | Form::Float => format!("{takes}, {least} to {most}"),
        Form::Multi if words.is_empty() => format!("{takes}; may be set several times"),
        Form::Multi => format!("{words}; may be set several times"),
        _ if words.is_empty() => takes.to_owned(),
        Form::List => format!("{takes} of {words}"),
        _ => format!("{takes} {words}"),
    }
}

/// What becomes of a new value.
fn on_reload(reload: Reload) -> &'static str {
    match reload {
        Reload::Live => "holds at once",
        Reload::Restart => "needs a restart",
    }
}

fn option_row(spec: &OptionSpec) -> [String; 6] {
    let mut help = spec.help.to_owned();
    if !spec.deprecated.is_empty() {
        let names: Vec<String> = spec
            .deprecated
            .iter()
            .map(|(group, name)| format!("`[{group}] {name}`"))
            .collect();
        write!(help, " Older names: {}.", names.join(", ")).unwrap();
    }
    let default = if spec.default.is_empty() {
        String::new()
    } else {
        code(spec.default)
    };
    [
        code(spec.name),
        takes(spec),
        default,
        spec.since.to_owned(),
        on_reload(spec.reload).to_owned(),
        help,
    ]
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
        let header = [
            "option",
            "takes",
            "default",
            "since",
            "after a reload",
            "what it is",
        ];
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
    table(["option", "but for", "what holds here"], rows)
}

#[test]
fn options_are_those_of_the_table() {
    hold(
        "docs/options.md",
        &[
            ("read", options_by_section()),
            ("expected", expected_elsewhere()),
        ],
    );
}

#[test]
fn every_key_of_the_pipeline_is_explained_once() {
    let document = read("docs/pipeline.md");
    for (heading, keys) in [
        ("\n## At the top\n", &KEYS[..]),
        ("\n## In a source\n", &SOURCE_KEYS),
        ("\n## In a sink\n", &SINK_KEYS),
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

#[test]
fn options_that_need_a_restart_are_listed() {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for spec in OPTIONS {
        if spec.reload == Reload::Restart {
            groups.entry(spec.group).or_default().push(code(spec.name));
        }
    }
    let rows = groups
        .into_iter()
        .map(|(group, names)| [format!("[{group}]"), names.join(", ")]);
    let list = table(["section", "options"], rows);
    hold("docs/operations.md", &[("restart", list)]);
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
    // What docs/plugins.md and the shipped configuration declare as examples.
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

/// The anchors of a document's headings, as GitHub makes them.
fn anchors(text: &str) -> BTreeSet<String> {
    text.lines()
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

/// Constants that are named like bounds and aren't: the exponents at which Python changes its way of
/// writing a number.
const NO_BOUNDS: &[&str] = &["EXPONENT_MAX_OLD", "EXPONENT_MAX_REPR"];

/// The constants of one file that are named like bounds: name, value and what is said of each; tests left out.
fn bounds_of(file: &Path) -> Vec<[String; 3]> {
    let text = fs::read_to_string(file).unwrap();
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
        let above = code[..line].lines().rev().map(str::trim);
        let comment = above.skip_while(|line| line.starts_with("#["));
        let mut said: Vec<&str> = comment
            .map_while(|line| line.strip_prefix("/// "))
            .collect();
        said.reverse();
        assert!(
            !said.is_empty(),
            "{name} in {} isn't explained",
            file.display()
        );
        let value: Vec<&str> = value.split_whitespace().collect();
        Some([name.to_owned(), value.join(" "), said.join(" ")])
    });
    bounds.collect()
}

fn sources_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(sources_below(&path));
        } else if path.extension().is_some_and(|is| is == "rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn every_bound_is_listed() {
    let mut rows = Vec::new();
    let mut files = sources_below(&root().join("src"));
    files.sort();
    for file in files {
        let short = file.strip_prefix(root().join("src")).unwrap().display();
        for [name, value, said] in bounds_of(&file) {
            rows.push([
                code(name),
                code(value),
                code(&short),
                said.replace('|', "\\|"),
            ]);
        }
    }
    let listed = table(
        [
            "bound",
            "value",
            "file",
            "why so much, and what is lost beyond it",
        ],
        rows,
    );
    hold("docs/bounds.md", &[("bounds", listed)]);
}
