//! Checks that the troubleshooting guide explains every reason code, check and readiness message.

use std::io;
use std::time::Duration;

use ha_agent::readiness::{Readiness, makes_unready};
use ha_collector::readiness::Readiness as CollectorReadiness;
use ha_collector::receiver::health::ReceiverHealth;
use ha_doctor::{Check, Subject};
use ha_model::{
    Evidence, FailReason, GatewayStatus, Identity, Received, ReceivedMeter, Standing, UtcTime,
    Value,
};
use ha_status::ProblemKind;
use ha_support::clock;
use ha_transport::publisher::amqp::delivery::Delivery;
use ha_transport::publisher::udp::Outcome;

use super::{assert_generated, code, read, table};

#[test]
fn reason_codes_and_advice_match_the_code() {
    let reasons = FailReason::ALL.map(|reason| {
        let (number, name, words) = (reason.code().to_string(), code(reason), reason.words());
        // `--check` prints the advice for the failures that `/readyz` reports.
        if makes_unready(reason) {
            [number, name, words.to_owned()]
        } else {
            [number, name + " †", format!("{words}; {}", reason.advice())]
        }
    });
    let statuses = GatewayStatus::ALL.map(|status| {
        let advice = status.advice().to_owned();
        [status.code().to_string(), code(status), advice]
    });
    let problems = ProblemKind::ALL.iter().map(|kind| {
        let name = serde_json::to_value(kind).unwrap();
        // The meaning is the variant's one-line doc comment.
        let source = include_str!("../../../src/status/problems/kinds.rs");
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
    receivers.record_queue_full(0, start);
    receivers.record_unverified_drop(start);
    receivers.record_timestamp_check(&outdated_reading(), later);
    let [mut failing, mut no_heartbeat, mut no_readings] =
        [(); 3].map(|()| CollectorReadiness::default());
    failing.record_no_transport();
    failing.record_write_failure("x".to_owned(), start);
    no_heartbeat.expect_heartbeats(start);
    no_readings.expect_heartbeats(start);
    let silence = ha_collector::readiness::TotalSilence {
        since: start,
        hosts: 3,
    };
    no_readings.record_heartbeat_stored(Some(silence), later);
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
            reporter: "n".to_owned(),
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
