//! Generates the reference of metrics, and checks the alert rules and the Grafana dashboard against the metrics.

use std::collections::BTreeMap;

use ha_db::RowRefusal;
use ha_decider::daemon;
use ha_model::FailReason;
use ha_support::clock;
use ha_support::metrics::{Declaration, Metrics};
use ha_wire::Refusal;

use super::{assert_generated, code, read, sentence};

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
    let mut all = declared(ha_agent::METRICS);
    all.extend(declared(ha_collector::METRICS));
    all.extend(declared(daemon::METRICS));
    all
}

/// Lists the selected metrics with their types, meanings and labels.
fn metrics_list(metrics: &BTreeMap<&str, Declaration>, selects: impl Fn(&str) -> bool) -> String {
    let selected = metrics.values().filter(|metric| selects(metric.name));
    let items = selected.map(|metric| {
        let is_counter = metric.kind == "counter";
        assert_eq!(
            is_counter,
            metric.name.ends_with("_total"),
            "{}: only a counter's name ends in _total",
            metric.name
        );
        let mut labels: Vec<String> = metric.labels.iter().map(code).collect();
        let enumerated = metric.last_label_is.map(|values| {
            let values = label_values(metric.name, &values());
            format!("{} ({values})", labels.pop().unwrap())
        });
        labels.sort();
        labels.extend(enumerated);
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!(" Labels: {}.", labels.join(", "))
        };
        let (name, kind, meaning) = (metric.name, metric.kind, sentence(metric.help.trim()));
        format!("- `{name}` ({kind}): {meaning}{labels}\n")
    });
    items.collect()
}

#[test]
fn documented_metrics_match_the_daemons() {
    let (agent, collector) = (declared(ha_agent::METRICS), declared(ha_collector::METRICS));
    for lists in [ha_agent::METRICS, ha_collector::METRICS, daemon::METRICS] {
        // These calls panic if a name is not valid in Prometheus.
        ha_support::metrics::begin(lists, &[]);
        ha_support::metrics::render(lists, clock::now(), || {});
    }
    let is_shared = |name: &str| agent.contains_key(name) && collector.contains_key(name);
    let own = |name: &str| !is_shared(name);
    assert_generated(
        "docs/reference/metrics.md",
        &[
            ("both", metrics_list(&agent, is_shared)),
            ("agent", metrics_list(&agent, own)),
            ("collector", metrics_list(&collector, own)),
            ("decider", metrics_list(&declared(daemon::METRICS), own)),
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
