//! Compares the message catalogue with the keys that the code uses.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use ha_decider_core::coverage::{HostFailure, Protection, Reason};
use ha_decider_core::outages::{OutageCause, OutageState};
use ha_decider_core::{Ending, Gate, GuestExcuse, InstanceState, Mode, NeedCode, Phase, Verdict};
use ha_status::ProblemKind;
use ha_status::i18n::{Language, code_name};

/// The files and directories whose code shows translated messages. Subdirectories are not included.
const SOURCES: [&str; 17] = [
    "../status",
    "../status/events",
    "../status/fleet",
    "../status/problems",
    "../status/query",
    "../status/text",
    "../standalone/demo",
    "coverage_update.rs",
    "failover_events.rs",
    "decider_warnings.rs",
    "guest_account.rs",
    "incident_instances.rs",
    "incident_story.rs",
    "incident_summary.rs",
    "dashboard",
    "dashboard/failover",
    "dashboard/coverage",
];

/// The keys that the dashboard derives from the decider's codes.
fn decider_keys() -> Vec<String> {
    let failures = Verdict::ALL
        .into_iter()
        .filter(|verdict| verdict.is_failure());
    let causes = failures.chain([
        Verdict::Drill,
        Verdict::Drain,
        Verdict::Degraded,
        Verdict::Rebooted,
        Verdict::GuestsDown,
        Verdict::Unknown,
    ]);
    let keys = causes.map(|name| format!("verdict-{name}"));
    keys.chain(Mode::ALL.map(|name| format!("mode-{name}")))
        .chain(Phase::ALL.map(|name| format!("phase-{name}")))
        .chain(Ending::ALL.map(|name| format!("phase-{name}")))
        .chain(["needs_operator"].map(|name| format!("phase-{name}")))
        .chain(Gate::ALL.map(|name| format!("gate-{name}")))
        .chain(NeedCode::ALL.map(|name| format!("need-{name}")))
        .chain(InstanceState::ALL.map(|name| format!("evacuation-{name}")))
        .chain(
            ["evacuable", "excluded", "reported", "stayed"]
                .map(|name| format!("evacuation-{name}")),
        )
        .chain(OutageCause::ALL.map(|name| format!("cause-{name}")))
        .chain(OutageState::ALL.map(|name| format!("outage-{name}")))
        .chain(GuestExcuse::ALL.map(|name| format!("excuse-{name}")))
        .chain(HostFailure::ALL.map(|name| format!("failure-{name}")))
        .chain(Protection::ALL.map(|name| format!("protection-{name}")))
        .collect()
}

fn code_in(path: &Path) -> String {
    if path.is_file() {
        return fs::read_to_string(path).unwrap();
    }
    let entries = fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = entries.filter(|path| path.is_file());
    files.map(|file| code_in(&file)).collect()
}

#[test]
fn the_code_uses_exactly_the_keys_of_the_catalogue() {
    let lines = Language::English.source().lines();
    let messages = lines.filter(|line| !line.starts_with([' ', '#']));
    let keys = messages.filter_map(|line| Some(line.split_once(" =")?.0.to_owned()));
    let keys: BTreeSet<_> = keys.collect();
    let groups: BTreeSet<_> = keys
        .iter()
        .map(|key| key.split_once('-').unwrap().0)
        .collect();
    let is_key = |text: &&str| {
        text.split_once('-')
            .is_some_and(|(group, _)| groups.contains(group))
            && !text.contains([' ', '{'])
    };
    let kinds = ProblemKind::ALL.iter().map(code_name);
    let mut used: BTreeSet<_> = kinds.map(|name| format!("problem-{name}")).collect();
    used.extend(decider_keys());
    for source in SOURCES {
        let code = code_in(Path::new(source));
        used.extend(code.split('"').filter(is_key).map(str::to_owned));
    }
    let different: Vec<_> = keys.symmetric_difference(&used).collect();
    assert!(different.is_empty(), "{different:?}");
}

#[test]
fn every_coverage_finding_has_a_chinese_summary_and_remedy() {
    for reason in Reason::ALL {
        for group in ["finding", "fix"] {
            let text = Language::Chinese.code(group, reason.as_str(), "");
            assert!(!text.is_ascii(), "{group}-{reason}");
        }
    }
}
