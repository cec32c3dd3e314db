//! Runs the scenario files. With `BLESS=1`, the expected log is rewritten in each scenario that meets its expectations.

use std::fs;
use std::path::{Path, PathBuf};

use ha_decider_core::{Ending, Gate, InstanceState, NeedCode, Verdict};

use ha_decider_sim::scenario::{Outcome, Scenario};
use ha_decider_sim::world::trace::starts_with_words;

/// Defines one test for each folder of scenario files.
macro_rules! groups {
    ($($group:ident)+) => {
        const GROUPS: &[&str] = &[$(stringify!($group)),+];
        $(#[test]
        fn $group() {
            check(stringify!($group));
        })+
    };
}

groups!(verdict gate host instance command drill guest incident small benign limit blocklist crash drain degraded reserve queue duplicate witness repair lost alarm resize power);

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/scenarios")
}

/// The paths of all scenarios in a folder and its subfolders.
fn scenarios_in(folder: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            paths.extend(scenarios_in(&path));
        } else if path.extension() == Some("txt".as_ref()) {
            paths.push(path);
        }
    }
    paths.sort();
    assert!(!paths.is_empty(), "no scenario is in {}", folder.display());
    paths
}

fn name(path: &Path) -> &str {
    path.file_stem().unwrap().to_str().unwrap()
}

fn load(path: &Path) -> Scenario {
    Scenario::load(path).unwrap_or_else(|error| panic!("{}: {error}", name(path)))
}

fn check(group: &str) {
    let mut failures = Vec::new();
    for path in scenarios_in(&directory().join(group)) {
        let scenario = load(&path);
        let Outcome { mut problems, log } = scenario.run();
        if problems.is_empty() && log != scenario.log {
            if std::env::var_os("BLESS").is_some() {
                fs::write(&path, format!("{}\nlog:\n{log}", scenario.head)).unwrap();
            } else {
                problems.push("the log differs; run with BLESS=1 and review the change".to_owned());
            }
        }
        if !problems.is_empty() {
            failures.push(format!("{}: {}\n{log}", name(&path), problems.join("\n  ")));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn every_scenario_file_has_a_test_group_an_intent_and_an_expectation() {
    for path in scenarios_in(&directory()) {
        let group = name(path.parent().unwrap());
        let name = name(&path);
        let scenario = load(&path);
        assert!(GROUPS.contains(&group), "{name} is never run");
        assert!(
            scenario.head.starts_with("# "),
            "{name} does not state its intent"
        );
        assert!(!scenario.expectations.is_empty(), "{name} expects nothing");
    }
}

#[test]
fn scenarios_cover_every_verdict_row_gate_and_state() {
    let scenarios: Vec<Scenario> = scenarios_in(&directory())
        .iter()
        .map(|path| load(path))
        .collect();
    // An expectation's first two words are its quantifier and its subject.
    let expected: Vec<&str> = scenarios
        .iter()
        .flat_map(|scenario| &scenario.expectations)
        .filter(|line| !line.starts_with("never "))
        .filter_map(|line| line.splitn(3, ' ').nth(2))
        .collect();
    let mut wanted: Vec<String> = (1..=10).map(|row| format!("row {row}")).collect();
    wanted.extend(Verdict::ALL.map(|verdict| match verdict {
        Verdict::Drill
        | Verdict::Drain
        | Verdict::Degraded
        | Verdict::Rebooted
        | Verdict::GuestsDown => {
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
