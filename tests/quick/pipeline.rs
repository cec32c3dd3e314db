//! Tests single typos in every key, meter, sink and URL scheme of the pipeline file. Each must be reported with its
//! file, its line and the correct name.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use ha_agent::pollsters::{TABLE, known_meters};
use ha_config::pipeline::{self, Against};
use ha_config::{Problem, Severity};

/// A pipeline that uses every key, with each key, meter, sink and publisher on a line of its own.
const FULL_PIPELINE: &str = "\
---
sources:
    - name: fast_source
      interval: 1
      meters:
          - storage_connectivity
          - storage_gateway.*
      resources:
          - icmp://10.0.0.21?host=compute-1&network=management
      sinks:
          - main_sink
          - second_sink
    - name: slow_source
      interval: 30
      meters:
          - \"!pollster.failed\"
      sinks:
          - main_sink
sinks:
    - name: main_sink
      transformers:
      publishers:
          - udp://127.0.0.1:4953
    - name: second_sink
      publishers:
          - udp://127.0.0.2:4953
";

fn against(strict: bool) -> Against {
    let meters = known_meters(&[]);
    Against {
        meters,
        strict,
        ..Against::default()
    }
}

/// Returns all problems in a file, and whether the file is accepted.
fn problems(text: &str, strict: bool) -> (Vec<Problem>, bool) {
    match pipeline::parse(Path::new("p.yaml"), text, &against(strict)) {
        Ok((_, warnings)) => (warnings, true),
        Err(problems) => (problems.iter().cloned().collect(), false),
    }
}

/// Generates every omission and transposition of a letter, and some insertions and substitutions.
fn typos(word: &str) -> BTreeSet<String> {
    let letters: Vec<char> = word.chars().collect();
    let mut typos = BTreeSet::new();
    let mut keep = |letters: Vec<char>| {
        typos.insert(letters.into_iter().collect::<String>());
    };
    for at in 0..letters.len() {
        let mut left_out = letters.clone();
        left_out.remove(at);
        keep(left_out);
        let mut swapped = letters.clone();
        if at + 1 < letters.len() {
            swapped.swap(at, at + 1);
            keep(swapped);
        }
        if at % 3 == 0 {
            let wrong = ['e', 'x', 's'][at / 3 % 3];
            let mut put_in = letters.clone();
            put_in.insert(at, wrong);
            keep(put_in);
            let mut hit = letters.clone();
            hit[at] = wrong;
            keep(hit);
        }
    }
    typos.remove(word);
    typos
}

/// Whether two words differ by at most one insertion, omission, substitution or transposition.
fn is_one_edit_apart(a: &str, b: &str) -> bool {
    let (mut a, mut b) = (a.as_bytes(), b.as_bytes());
    while let ([first, rest @ ..], [other, others @ ..]) = (a, b)
        && first == other
    {
        (a, b) = (rest, others);
    }
    while let ([rest @ .., last], [others @ .., other]) = (a, b)
        && last == other
    {
        (a, b) = (rest, others);
    }
    match (a, b) {
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => a.len() <= 1 && b.len() <= 1,
    }
}

/// Finds each occurrence of `word` that follows `before`. For each, returns the file's text with that occurrence
/// replaced by `typo`, and the line number.
fn with_typo(text: &str, before: &str, word: &str, typo: &str) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices(&format!("{before}{word}")) {
        let from = at + before.len();
        let until = from + word.len();
        let line = text[..from].matches('\n').count() + 1;
        found.push((format!("{}{typo}{}", &text[..from], &text[until..]), line));
    }
    found
}

/// Asserts that a typo is reported with its line and the expected suggestion, and that strict mode rejects the file.
fn check_typo(text: &str, line: usize, typo: &str, suggestion: &str) {
    let (reported, is_accepted) = problems(text, true);
    let names = |problem: &&Problem| {
        problem.line == Some(line)
            && problem.file.as_deref() == Some(Path::new("p.yaml"))
            && problem.message.contains(suggestion)
            && (problem.message.ends_with(suggestion) || !suggestion.contains("did you mean"))
    };
    let all: Vec<String> = reported.iter().map(ToString::to_string).collect();
    assert!(
        reported.iter().any(|problem| names(&problem)),
        "{typo} in line {line}: {all:#?}"
    );
    assert!(
        !is_accepted,
        "{typo} in line {line} is accepted in strict mode"
    );
}

#[test]
fn valid_pipeline_loads_without_warnings() {
    assert_eq!(problems(FULL_PIPELINE, true), (vec![], true));
}

#[test]
fn misspelt_key_is_reported_with_line_and_suggestion() {
    let mut checked = 0;
    for (before, key) in [
        ("\n", "sinks"),
        ("\n", "sources"),
        ("- ", "name"),
        ("  ", "interval"),
        ("  ", "meters"),
        ("  ", "resources"),
        ("      ", "sinks"),
        ("  ", "transformers"),
        ("  ", "publishers"),
    ] {
        for typo in typos(key).iter().filter(|typo| !typo.is_empty()) {
            let all = with_typo(
                FULL_PIPELINE,
                before,
                &format!("{key}:"),
                &format!("{typo}:"),
            );
            assert!(!all.is_empty(), "{key}");
            for (text, line) in all {
                check_typo(&text, line, typo, &format!("did you mean {key}"));
                checked += 1;
            }
        }
    }
    assert!(checked > 150, "{checked}");
}

/// Covers the meters of every built-in pollster in all namespaces, and two wildcards.
#[test]
fn misspelt_meter_is_reported_with_line_and_suggestion() {
    let known: BTreeSet<&str> = TABLE
        .iter()
        .flat_map(|entry| entry.meters)
        .map(|meter| meter.name.as_ref())
        .collect();
    let mut checked = 0;
    for name in known
        .iter()
        .copied()
        .chain(["storage_gateway.*", "host_network.*"])
    {
        for typo in typos(name) {
            // Skip typos that match another meter or are equally close to one.
            let is_another = |other: &&str| {
                *other != name
                    && (pipeline::matches(&typo, other) || is_one_edit_apart(&typo, other))
            };
            let is_other_wildcard = name.contains('*') && !typo.ends_with(".*");
            if known.iter().any(is_another) || is_other_wildcard {
                continue;
            }
            let text = FULL_PIPELINE.replace("storage_connectivity", &typo);
            check_typo(&text, 6, &typo, &format!("did you mean {name}"));
            checked += 1;
        }
    }
    assert!(checked > 1_000, "{checked}");
}

#[test]
fn misspelt_sink_is_reported_with_line_and_suggestion() {
    for name in ["main_sink", "second_sink"] {
        for typo in typos(name) {
            for (text, line) in with_typo(FULL_PIPELINE, "          - ", name, &typo) {
                check_typo(&text, line, &typo, &format!("did you mean {name}"));
            }
        }
    }
}

#[test]
fn misspelt_scheme_is_reported_with_line_and_valid_schemes() {
    for typo in typos("udp") {
        for (text, line) in with_typo(FULL_PIPELINE, "- ", "udp://", &format!("{typo}://")) {
            check_typo(
                &text,
                line,
                &typo,
                "expected udp://host:port or notifier://",
            );
        }
    }
    for typo in typos("://").iter().filter(|typo| !typo.contains("://")) {
        for (text, line) in with_typo(FULL_PIPELINE, "- udp", "://", typo) {
            check_typo(&text, line, typo, "expected udp://host:port or notifier://");
        }
    }
}

/// Misspells each meter and sink name in the shipped file once.
#[test]
fn typos_in_the_sample_pipeline_are_reported() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let shipped = fs::read_to_string(root.join("pipeline_ha.yaml")).unwrap();
    let quoted = |line: &str| {
        Some(
            line.trim()
                .strip_prefix("- \"")?
                .strip_suffix('"')?
                .to_owned(),
        )
    };
    let meters: Vec<String> = shipped.lines().filter_map(quoted).collect();
    assert!(meters.len() >= 8, "{meters:?}");
    for meter in &meters {
        let typo = meter.replacen('e', "ee", 1);
        for (text, line) in with_typo(
            &shipped,
            "- \"",
            &format!("{meter}\""),
            &format!("{typo}\""),
        ) {
            if !shipped
                .lines()
                .nth(line - 1)
                .unwrap()
                .trim()
                .starts_with('#')
            {
                check_typo(&text, line, &typo, &format!("did you mean {meter}"));
            }
        }
    }
    for (text, line) in with_typo(&shipped, "          - ", "ha_sink", "ha_snik") {
        if !shipped
            .lines()
            .nth(line - 1)
            .unwrap()
            .trim()
            .starts_with('#')
        {
            check_typo(&text, line, "ha_snik", "did you mean ha_sink");
        }
    }
}

/// Runs one typo of each kind through the agent binary.
#[test]
fn agent_check_config_reports_pipeline_typos() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("ha.conf");
    fs::write(
        &config,
        format!("[DEFAULT]\nstate_path = {}\n", directory.path().display()),
    )
    .unwrap();
    let pipeline = directory.path().join("pipeline_ha.yaml");
    for (right, wrong, line, status, message) in [
        (
            "interval: 30",
            "intervall: 30",
            14,
            2,
            "did you mean interval",
        ),
        (
            "transformers:",
            "tranformers:",
            21,
            0,
            "did you mean transformers",
        ),
        ("sources:", "sorces:", 2, 2, "did you mean sources"),
        (
            "publishers:",
            "publisher:",
            22,
            2,
            "did you mean publishers",
        ),
        (
            "- storage_connectivity",
            "- storage_conectivity",
            6,
            0,
            "no pollster provides the meter storage_conectivity; did you mean \
             storage_connectivity",
        ),
        (
            "- second_sink",
            "- secnd_sink",
            12,
            2,
            "did you mean second_sink",
        ),
        (
            "udp://127.0.0.1:4953",
            "upd://127.0.0.1:4953",
            23,
            2,
            "did you mean udp",
        ),
        (
            "udp://127.0.0.1:4953",
            "rpc://",
            23,
            2,
            "notifier:// replaces rpc://",
        ),
    ] {
        fs::write(&pipeline, FULL_PIPELINE.replacen(right, wrong, 1)).unwrap();
        for strict in [false, true] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_ceilometer-polling-ha"));
            command
                .args(["--check-config", "--config-file"])
                .arg(&config);
            if strict {
                command.arg("--strict");
            }
            let output = command.output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            let place = format!("{}:{line}: ", pipeline.display());
            let is_reported = |text: &str| text.contains(&place) && text.contains(message);
            assert!(stderr.lines().any(is_reported), "{wrong}: {stderr}");
            let expected = if strict { 2 } else { status };
            assert_eq!(output.status.code(), Some(expected), "{wrong}: {stderr}");
        }
    }
}

#[test]
fn short_interval_is_only_a_warning_in_strict_mode() {
    let short_interval = FULL_PIPELINE.replace("interval: 1\n", "interval: 0.1\n");
    let (reported, is_accepted) = problems(&short_interval, true);
    assert!(is_accepted, "{reported:?}");
    assert_eq!(reported[0].severity, Severity::Warning);
}

/// The number of reported problems is limited. If an omitted problem is an error, the file is still rejected.
#[test]
fn problems_beyond_the_first_hundred_are_summarised() {
    let meters: String = (0..1_000).map(|number| format!("'no{number}', ")).collect();
    let text = FULL_PIPELINE
        .replace("          - storage_connectivity\n", "")
        .replace(
            "meters:\n          - storage_gateway.*",
            &format!("meters: [{meters}]"),
        )
        .replace("interval: 30", "interval: 0");
    let (reported, is_accepted) = problems(&text, false);
    assert_eq!((reported.len(), is_accepted), (101, false));
    let last = reported.last().unwrap();
    assert_eq!(last.message, "901 more problems omitted");
    assert_eq!(last.severity, Severity::Error);
}

#[test]
fn sink_with_more_than_64_publishers_is_rejected() {
    let publishers = |count| -> String {
        let url = |number| format!("          - udp://127.0.0.2:{number}\n");
        (1..=count).map(url).collect()
    };
    let with =
        |count| FULL_PIPELINE.replace("          - udp://127.0.0.2:4953\n", &publishers(count));
    assert!(problems(&with(64), true).1);
    let (reported, is_accepted) = problems(&with(65), false);
    assert!(!is_accepted);
    assert_eq!(
        reported[0].to_string(),
        "p.yaml:25: sink second_sink: publishers: found 65 publishers, expected at most 64"
    );
}
