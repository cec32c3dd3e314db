//! Runs the scenario files. With `BLESS=1`, the expected log is rewritten in each scenario that meets its expectations.

use std::fs;

use ceilometer_ha::failover::core::{Ending, Gate, InstanceState, NeedCode, Verdict};

use super::scenario::Scenario;
use super::world::trace::{Trace, starts_with_words};

/// Defines one test for each group of scenario files that share a name prefix.
macro_rules! groups {
    ($($group:ident)+) => {
        const GROUPS: &[&str] = &[$(stringify!($group)),+];
        $(#[test]
        fn $group() {
            check(concat!(stringify!($group), "-"));
        })+
    };
}

groups!(verdict gate host instance command drill guest incident small benign limit blocklist crash drain degraded reserve queue duplicate);

fn check(prefix: &str) {
    let mut failures = Vec::new();
    for scenario in Scenario::named(prefix) {
        let mut trace = Trace::default();
        let (mut world, end) = scenario.start(&mut trace);
        world.run_until(end, &mut trace);
        let (mut problems, log) = (scenario.problems(&world, &trace), trace.text());
        if problems.is_empty() && log != scenario.log {
            if std::env::var_os("BLESS").is_some() {
                fs::write(&scenario.path, format!("{}\nlog:\n{log}", scenario.head)).unwrap();
            } else {
                problems.push("the log differs; run with BLESS=1 and review the change".to_owned());
            }
        }
        if !problems.is_empty() {
            failures.push(format!(
                "{}: {}\n{log}",
                scenario.name(),
                problems.join("\n  ")
            ));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn every_scenario_file_belongs_to_a_test_group() {
    for scenario in Scenario::named("") {
        let group = scenario.name().split('-').next().unwrap();
        assert!(GROUPS.contains(&group), "{} is never run", scenario.name());
    }
}

#[test]
fn scenarios_cover_every_verdict_row_gate_and_state() {
    let scenarios = Scenario::named("");
    let lines = scenarios
        .iter()
        .flat_map(|scenario| scenario.section("expect"));
    let positive = lines.filter(|line| !line.starts_with("never "));
    let expected = Vec::from_iter(positive.filter_map(|line| line.splitn(3, ' ').nth(2)));
    let mut wanted = Vec::from_iter((1..=10).map(|row| format!("row {row}")));
    wanted.extend(Verdict::ALL.map(|verdict| match verdict {
        Verdict::Drill | Verdict::Drain | Verdict::Degraded | Verdict::Rebooted => {
            format!("opened {verdict}")
        }
        _ => format!("verdict {verdict}"),
    }));
    wanted.extend(Gate::ALL.map(|gate| format!("gate {gate}")));
    wanted.extend(NeedCode::ALL.map(|code| format!("needs {code}")));
    wanted.extend(InstanceState::ALL.map(|state| format!("is {state}")));
    wanted.extend(Ending::ALL.map(|ending| format!("closed {ending}")));
    wanted.retain(|words| !expected.iter().any(|fact| starts_with_words(fact, words)));
    assert_eq!(wanted, Vec::<String>::new(), "no scenario expects these");
}
