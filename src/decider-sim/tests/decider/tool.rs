//! Tests the program `run-scenario`, and the scenario files that it refuses.

use std::fs;
use std::process::Command;

use ha_decider_sim::scenario::Scenario;

const POWER_LOSS: &str = "cloud:\n  standard\ntimeline:\n  10 n1 power-loss\n  60 end\n";

/// Writes the files, runs the program with these arguments, and returns its exit code and output.
fn run(files: &[(&str, &str)], arguments: &[&str]) -> (i32, String) {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_run-scenario"));
    let output = command
        .args(arguments)
        .current_dir(&directory)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn every_file_gets_a_result_and_any_failure_sets_the_exit_code() {
    let good = format!("{POWER_LOSS}expect:\n  finally vm1 runs on n2\nlog:\n  outdated\n");
    let bad = format!("{POWER_LOSS}expect:\n  never vm1 evacuate\n");
    let files = [("good.txt", &*good), ("bad.txt", &*bad)];
    assert_eq!(run(&files, &["good.txt"]), (0, "pass good\n".to_owned()));
    let expected = "fail bad\n  expected `never vm1 evacuate`, found it at [16]\n\
                    fail missing\n  cannot read the file: No such file or directory (os error 2)\n\
                    pass good\n";
    assert_eq!(
        run(&files, &["bad.txt", "missing.txt", "good.txt"]),
        (1, expected.to_owned())
    );
}

#[test]
fn the_manuals_example_prints_the_journal_that_it_shows() {
    let page = include_str!("../../../../docs/development/simulator.md").replace("\n   ", "\n");
    let blocks: Vec<&str> = page.split("```").skip(1).step_by(2).collect();
    let (command, shown) = blocks[1]
        .strip_prefix("console\n")
        .unwrap()
        .split_once('\n')
        .unwrap();
    let arguments: Vec<&str> = command.split(' ').skip(2).collect();
    let (code, output) = run(&[(arguments[1], blocks[0])], &arguments);
    assert_eq!(code, 0, "{output}");
    for part in shown.split("…\n") {
        assert!(output.contains(part), "{part}\nis not in\n{output}");
    }
}

#[test]
fn files_from_other_editors_are_read_alike() {
    let original = Scenario::parse(POWER_LOSS).unwrap();
    let windows = format!("\u{feff}{}", POWER_LOSS.replace('\n', "\r\n"));
    for text in [
        windows,
        POWER_LOSS.replace(' ', "\t"),
        POWER_LOSS.replace("  ", ""),
    ] {
        let variant = Scenario::parse(&text).unwrap();
        assert_eq!(variant.cloud, original.cloud, "{text:?}");
        assert_eq!(
            (&variant.timeline, variant.end),
            (&original.timeline, 60),
            "{text:?}"
        );
    }
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (right, wrong, reason) in [
        (
            "timeline:",
            "time line:",
            "line 3 is in none of the sections",
        ),
        ("cloud:\n", "", "line 1 is in none of the sections"),
        ("  standard\n", "", "`cloud:` is missing or empty"),
        ("10 n1", "n1", "line 4 is not a time"),
        (
            "60 end",
            "86401 end",
            "line 5 is not a time from 0 to 86400 s",
        ),
        ("  60 end\n", "", "no line such as `300 end`"),
        ("60 end", "5 end", "a change at 10 s, after its end"),
        (
            "n1 power-loss",
            "n9 admin-disables",
            "cannot run `n9 admin-disables`: no host n9",
        ),
        (
            "power-loss",
            "explodes",
            "cannot run `n1 explodes`: unknown change",
        ),
        (
            "standard",
            "vm1 on n9",
            "cannot run `vm1 on n9`: no host n9",
        ),
        (
            "end\n",
            "end\nexpect:\n  often n1 opened",
            "cannot run `often n1 opened`: it does not start with",
        ),
    ] {
        let (code, output) = run(&[("x", &POWER_LOSS.replace(right, wrong))], &["x"]);
        assert!(
            code == 1 && output.starts_with("fail x\n") && output.contains(reason),
            "{wrong}: {output}"
        );
    }
}

#[test]
fn random_edits_never_crash_the_parser() {
    let mut rng = fastrand::Rng::with_seed(1);
    let pieces = [
        "\n",
        " ",
        ":",
        "#",
        "-1",
        "é",
        "log:",
        "cloud:",
        "timeline:",
        "end",
        "99999999999999999999",
        "\r",
    ];
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut text: Vec<&str> = POWER_LOSS.split_inclusive([' ', '\n']).collect();
        for _ in 0..rng.usize(..4) {
            let position = rng.usize(..text.len());
            text[position] = rng.choice(pieces).unwrap();
        }
        if let Ok(scenario) = Scenario::parse(&text.concat()) {
            assert!(
                scenario
                    .timeline
                    .iter()
                    .all(|(at, _)| (0..=scenario.end).contains(at))
            );
            accepted += 1;
        }
    }
    assert!((1..20_000).contains(&accepted));
}

#[test]
fn an_expectation_that_could_never_match_is_refused_with_the_accepted_form() {
    for (expectation, reason) in [
        ("never n1 power-off", "use one of power_off, power_on"),
        ("0x n1 power-off", "`power-off` is unknown here"),
        ("never n9 power_off", "`n9` is unknown here"),
        ("never n1 evacuate", "`evacuate` is unknown here"),
        ("never vm1 power_off", "use one of evacuate, migrate"),
        ("never n1 power_off ipmi", "use one of bmc, pdu"),
        ("never n1 needs approve", "approval"),
        ("never vm1 runs on n1", "`runs` is unknown here"),
        ("never vm1 evacuate n2", "nothing follows `vm1 evacuate`"),
        ("never vm1 evacuate in 30..10", "ends before it begins"),
        ("never vm1 evacuate in 61..", "after the end at 60 s"),
    ] {
        let text = format!("{POWER_LOSS}expect:\n  {expectation}\n");
        let (code, output) = run(&[("x", &text)], &["x"]);
        assert_eq!(code, 1, "{expectation}: {output}");
        assert!(output.contains(reason), "{expectation}: {output}");
    }
}

#[test]
fn an_unknown_fence_level_is_refused() {
    let text = POWER_LOSS.replace("standard", "standard\n  n1 levels bmc,ceph");
    let (code, output) = run(&[("x", &text)], &["x"]);
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("`ceph` is no level"), "{output}");
}
