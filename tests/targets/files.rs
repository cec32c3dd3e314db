//! Fuzz targets for operator-written files: the configuration, the pipeline and the host list.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_agent::pollsters::hosts::list::{ADDRESSES_MAX, HostAddress, List};
use ha_agent::pollsters::known_meters;
use ha_config::pipeline::{self, Against, Pipeline};
use ha_config::{ConfigText, Problem, Problems, Scope, Severity};
use ha_decider::nova::Nova;
use ha_fence::{DevicesFile, Import};

/// A secret value that must not appear in any error message.
const SECRET: &str = "hunter2hunter2hunter2";

/// Fuzzes the configuration loader. NUL bytes split the input into two files and an environment of `NAME=value` lines.
/// The files are loaded with and without `--strict`.
pub(super) fn ini(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut parts = text.split('\0');
    let first = parts.next().unwrap_or_default();
    let second = parts.next().unwrap_or_default();
    let environment: Vec<(String, String)> = parts
        .next()
        .unwrap_or_default()
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let secret = format!(
        "[publisher]\ntelemetry_secret = {SECRET}\n[database]\nconnection = mysql://u:{SECRET}@h/d\n\
         [ipmi]\ncommand = ipmitool -P {SECRET}\n[plugins]\npollster = raid nagios /x {SECRET}\n"
    );
    let files: Vec<ConfigText> = [
        ("secret.conf", secret.as_str()),
        ("a.conf", first),
        ("b.conf", second),
    ]
    .map(|(path, text)| ConfigText {
        path: PathBuf::from(path),
        text: text.to_owned(),
    })
    .into();
    // If the input itself contains the secret, messages may quote it.
    let input_has_secret = text.contains("hunter");
    let load = |strict| ha_config::load(Scope::Agent, &files, &environment, "node-1", strict);
    let (strict, lax) = (load(true), load(false));
    assert!(
        strict.is_err() || lax.is_ok(),
        "strict mode accepts what normal mode rejects"
    );
    for outcome in [&strict, &lax] {
        for problem in outcome_problems(outcome.as_ref().map(|loaded| &loaded.warnings[..])) {
            assert!(
                input_has_secret || !problem.to_string().contains("hunter"),
                "{problem}"
            );
            check_location(problem, &files);
        }
        if let Ok(loaded) = outcome {
            // A `$` substitution may deliberately copy a secret into another option.
            assert!(
                input_has_secret || text.contains('$') || !format!("{loaded:?}").contains("hunter")
            );
        }
    }
}

/// Fuzzes the pipeline parser, which must return a valid pipeline or problems with line numbers. The input is also
/// embedded in a publisher URL with a password.
pub(super) fn yaml(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let file = ConfigText {
        path: PathBuf::from("p.yaml"),
        text: text.clone().into_owned(),
    };
    let outcome = pipeline::parse(&file.path, &text, &against(true));
    let is_parsed = matches!(&outcome, Ok((pipeline, _)) if is_valid(pipeline));
    assert!(is_parsed || outcome.is_err());
    let problems = outcome_problems(outcome.as_ref().map(|(_, warnings)| &warnings[..]));
    for problem in problems {
        assert!(problem.line.is_some(), "{problem}");
        check_location(problem, std::slice::from_ref(&file));
    }
    check_url(&text);
}

fn against(strict: bool) -> Against {
    let meters = known_meters(&[]);
    Against {
        collectors: vec!["127.0.0.1:4953".to_owned(), "[fd00::6]:4953".to_owned()],
        meters,
        strict,
        topic: "metering_ha".to_owned(),
    }
}

fn check_url(rest: &str) {
    let rest: String = rest.chars().take(200).collect();
    let (before, after) = rest.split_once('@').unwrap_or((&rest, ""));
    for scheme in ["udp", "gnocchi", "upd"] {
        let url = format!("{scheme}://{before}:{SECRET}@{after}");
        let quoted = url.replace('\'', "''").replace(char::is_control, "");
        let text = format!(
            "sources: []\nsinks:\n    - name: a\n      publishers:\n          - '{quoted}'\n"
        );
        if let Err(problems) = pipeline::parse(Path::new("p.yaml"), &text, &against(false)) {
            assert!(
                rest.contains("hunter") || !problems.to_string().contains("hunter"),
                "{problems}"
            );
        }
    }
}

/// Whether a pipeline satisfies the invariants that validation guarantees.
fn is_valid(pipeline: &Pipeline) -> bool {
    let day = Duration::from_secs(86_400);
    let are_unique = |names: Vec<&String>| {
        let mut sorted = names.clone();
        sorted.sort();
        sorted.dedup();
        sorted.len() == names.len() && names.iter().all(|name| !name.is_empty())
    };
    let sinks: Vec<&String> = pipeline.sinks.iter().map(|sink| &sink.name).collect();
    let sources = pipeline.sources.iter();
    are_unique(sinks.clone())
        && are_unique(sources.clone().map(|source| &source.name).collect())
        && sources.clone().all(|source| {
            !source.interval.is_zero()
                && source.interval <= day
                && !source.sinks.is_empty()
                && source.sinks.iter().all(|sink| sinks.contains(&sink))
                && source.meters.meter_names().next().is_some()
        })
        && pipeline.sinks.iter().all(|sink| {
            let paths = sink.publishers.iter();
            let mut paths: Vec<&str> = paths.map(|publisher| publisher.path()).collect();
            let count = paths.len();
            paths.sort_unstable();
            paths.dedup();
            count > 0 && paths.len() == count
        })
}

/// Fuzzes the host list parser. Each accepted address must round-trip through its text form.
pub(super) fn hosts_file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let file = ConfigText {
        path: PathBuf::from("hosts"),
        text: text.clone().into_owned(),
    };
    let mut list = List::default();
    for problem in list.read_file(&file.path, &text) {
        assert!(problem.line.is_some());
        check_location(&problem, std::slice::from_ref(&file));
    }
    assert!(list.targets().count() <= ADDRESSES_MAX);
    for target in list.targets() {
        assert_eq!(
            HostAddress::from_url(&target.to_string()).as_ref(),
            Ok(target)
        );
    }
    let urls: Vec<String> = text.lines().map(str::to_owned).collect();
    list.read_resources(&file.path, "a", &urls);
}

/// Returns the problems in a result. Asserts that a successful result has only warnings, and that a failed result has
/// at least one error.
fn outcome_problems<'p>(outcome: Result<&'p [Problem], &'p Problems>) -> Vec<&'p Problem> {
    match outcome {
        Ok(warnings) => {
            let mut warnings = warnings.iter();
            assert!(
                warnings
                    .clone()
                    .all(|problem| problem.severity < Severity::Error)
            );
            warnings.by_ref().collect()
        }
        Err(problems) => {
            assert!(problems.errors().count() > 0);
            problems.iter().collect()
        }
    }
}

/// Asserts that a problem's message is a single line and that its line number exists in the file.
fn check_location(problem: &Problem, files: &[ConfigText]) {
    let is_one_line = !problem.to_string().contains(char::is_control);
    assert!(is_one_line, "{:?}", problem.to_string());
    let (Some(path), Some(line)) = (&problem.file, problem.line) else {
        return;
    };
    let file = files.iter().find(|file| file.path == *path).unwrap();
    let lines = file.text.replace("\r\n", "\n").replace('\r', "\n");
    let count = lines.split('\n').count();
    assert!((1..=count).contains(&line), "{problem}: of {count} lines");
}

/// Fuzzes the `clouds.yaml` and `openrc` parsers. No error or warning may quote the password that is appended to the
/// input.
pub(super) fn clouds(bytes: &[u8]) {
    let (path, mut file) = private_file("clouds");
    file.write_all(bytes).unwrap();
    writeln!(file, "\nexport OS_PASSWORD={SECRET}").unwrap();
    let as_script = Nova::from_clouds_yaml(&path, None, Duration::ZERO);
    file.set_len(bytes.len() as u64).unwrap();
    let as_given = Nova::from_clouds_yaml(&path, None, Duration::ZERO);
    std::fs::remove_file(&path).unwrap();
    for result in [as_script, as_given] {
        let messages =
            result.map_or_else(|error| error.to_string(), |nova| nova.warnings().concat());
        assert!(!messages.contains(SECRET), "{messages}");
    }
}

/// Imports a list of BMCs, as it is and with a chosen column. No message may reveal the password, and the decider must
/// accept any resulting file.
pub(super) fn devices(bytes: &[u8]) {
    import(bytes, &[]);
    import(bytes, &[("address".to_owned(), "ip".to_owned())]);
}

fn import(bytes: &[u8], columns: &[(String, String)]) {
    let defaults =
        [("username", "u"), ("password", SECRET)].map(|(a, b)| (a.to_owned(), b.to_owned()));
    let import = Import::parse(bytes.to_vec(), &defaults, columns);
    let mut messages = import
        .as_ref()
        .map_or(Vec::new(), |it| it.account().to_vec());
    let (problems, file) = match import.and_then(Import::finish) {
        Ok(it) => (it.skipped, (!it.devices.is_empty()).then_some(it.text)),
        Err(problems) => (problems, None),
    };
    messages.extend(problems.iter().map(ToString::to_string));
    // If the input itself contains the secret, messages may quote it.
    let input_has_secret = String::from_utf8_lossy(bytes).contains("hunter");
    assert!(input_has_secret || !messages.concat().contains(SECRET));
    let Some(text) = file else { return };
    let (path, mut file) = private_file("devices");
    file.write_all(text.as_bytes()).unwrap();
    let loaded = DevicesFile::load(&path);
    std::fs::remove_file(&path).unwrap();
    loaded.unwrap();
}

/// Creates a temporary file that only this user can read, with a name that is unique to the thread.
pub(super) fn private_file(prefix: &str) -> (PathBuf, std::fs::File) {
    let name = format!(
        "{prefix}-{}-{:?}",
        std::process::id(),
        std::thread::current().id()
    );
    let path = std::env::temp_dir().join(name);
    let mut options = std::fs::File::options();
    let file = options
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(&path)
        .unwrap();
    (path, file)
}
