//! Differential tests of the configuration parser against oslo.config, comparing every option. The only differences
//! allowed are those listed here and in `docs/reference/configuration.md`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ha_config::lookup;
use ha_config::options::OPTIONS;
use ha_config::spec::{Form, OptionSpec};
use ha_config::{ConfigText, Loaded, Problems, Scope, foreign, load};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value as Json, json};

/// Number of generated cases. oslo.config loads all of them in one Python process.
const GENERATED: usize = 200;

/// One test input: layered files, and environment variables that override them.
#[derive(Debug, Clone)]
struct Case {
    name: String,
    files: Vec<String>,
    environment: Vec<(String, String)>,
}

/// Returns the oslo.config type that corresponds to an option.
fn kind(spec: &OptionSpec) -> &'static str {
    match spec.form {
        Form::Bool => "bool",
        Form::Int => "int",
        Form::Float => "float",
        Form::List => "list",
        Form::Multi => "multi",
        Form::Text | Form::Secret | Form::Command | Form::Path => "text",
    }
}

fn described(spec: &OptionSpec) -> Json {
    let bound = |bound: f64| match spec.form {
        Form::Int | Form::Float => bound.to_string().parse().unwrap_or(Json::Null),
        _ => Json::Null,
    };
    json!({
        "group": spec.group, "name": spec.name, "kind": kind(spec), "default": spec.default,
        "deprecated": spec.deprecated, "least": bound(*spec.range.start()),
        "most": bound(*spec.range.end()),
    })
}

/// Writes the cases to a directory and returns oslo.config's result for each.
fn oslo(directory: &Path, cases: &[Case]) -> Vec<Json> {
    let described: Vec<Json> = OPTIONS.iter().map(described).collect();
    let cases: Vec<Json> = cases
        .iter()
        .enumerate()
        .map(|(number, case)| {
            let files = case.files.iter().enumerate().map(|(layer, text)| {
                let path = path_of(directory, number, layer);
                fs::write(&path, text).unwrap();
                path
            });
            let environment: BTreeMap<_, _> = case.environment.iter().cloned().collect();
            json!({"files": files.collect::<Vec<_>>(), "environment": environment})
        })
        .collect();
    let request = json!({"options": described, "cases": cases}).to_string();
    let answer = crate::ceilometer::run_script("configuration.py", &["read"], &request)
        .unwrap_or_else(|problem| panic!("{problem}"));
    serde_json::from_value(answer).unwrap()
}

fn path_of(directory: &Path, number: usize, layer: usize) -> PathBuf {
    directory.join(format!("{number}.{layer}.conf"))
}

fn load_case(directory: &Path, number: usize, case: &Case) -> Result<Loaded, Problems> {
    let texts: Vec<ConfigText> = case
        .files
        .iter()
        .enumerate()
        .map(|(layer, text)| ConfigText {
            path: path_of(directory, number, layer),
            text: text.clone(),
        })
        .collect();
    load(Scope::Everything, &texts, &case.environment, "node", false)
}

/// Converts an oslo.config value to this project's canonical form, applying the intended differences: empty list items
/// are dropped, relative paths resolved and addresses normalised.
fn canonical(spec: &OptionSpec, value: &Json, directory: &Path) -> Vec<String> {
    let text = |value: &Json| match value {
        Json::String(text) => text.clone(),
        Json::Number(number) => number.as_f64().unwrap().to_string(),
        other => other.to_string(),
    };
    let text_value = text(value);
    let in_directory = |path: &str| directory.join(path).to_string_lossy().into_owned();
    match (spec.form, value) {
        (Form::Multi, Json::Array(items)) => items.iter().map(text).collect(),
        (_, Json::Array(items)) => {
            let items: Vec<String> = items
                .iter()
                .map(text)
                .filter(|item| !item.is_empty())
                .collect();
            let joined = items.join(", ");
            vec![match spec.name {
                "storage_server_address" | "storage_source_address" => {
                    joined.replace(['[', ']'], "").to_lowercase()
                }
                "nova_config_files" => {
                    let paths: Vec<String> = items.iter().map(|path| in_directory(path)).collect();
                    paths.join(", ")
                }
                _ => joined,
            }]
        }
        (Form::Path, _) if !text_value.is_empty() => vec![in_directory(&text_value)],
        _ if spec.name == "connection" => {
            let path = text_value.strip_prefix("sqlite:///").unwrap_or(&text_value);
            vec![format!("sqlite:///{}", in_directory(path))]
        }
        _ => vec![
            text_value
                .strip_prefix('\n')
                .unwrap_or(&text_value)
                .to_owned(),
        ],
    }
}

fn compare(case: &Case, number: usize, directory: &Path, oslo_result: &Json) {
    let loaded = match load_case(directory, number, case) {
        Ok(loaded) => loaded,
        Err(problems) => panic!("{problems}\n{case:#?}"),
    };
    let mut set: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for option in &loaded.options {
        let name = format!("{}.{}", option.spec.group, option.spec.name);
        let values = set.entry(name).or_default();
        values.push(option.value.expose().to_owned());
    }
    for spec in OPTIONS {
        let name = format!("{}.{}", spec.group, spec.name);
        let oslo_value = &oslo_result[&name];
        assert!(
            oslo_value.get("error").is_none(),
            "{name}: {oslo_value} {case:#?}"
        );
        let oslo_value = oslo_value
            .get("value")
            .map(|value| canonical(spec, value, directory));
        assert_eq!(set.get(&name), oslo_value.as_ref(), "{name}: {case:#?}");
    }
}

/// Asserts that both parsers load every case with the same values.
fn compare_all(cases: &[Case]) {
    let directory = tempfile::tempdir().unwrap();
    let answers = oslo(directory.path(), cases);
    assert_eq!(answers.len(), cases.len());
    for (number, (case, oslo_result)) in cases.iter().zip(&answers).enumerate() {
        compare(case, number, directory.path(), oslo_result);
    }
}

fn fixtures(directory: &str) -> Vec<(String, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/fixtures/config/oslo")
        .join(directory);
    let mut files: Vec<(String, String)> = fs::read_dir(&directory)
        .unwrap()
        .map(|entry| {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(path).unwrap())
        })
        .collect();
    files.sort();
    files
}

// ------------------------------------------------------------------ unusual files

#[test]
fn unusual_files_give_the_same_values_as_oslo_config() {
    let one = |(name, text): (String, String)| Case {
        name,
        files: vec![text],
        environment: Vec::new(),
    };
    let mut cases: Vec<Case> = fixtures("same").into_iter().map(one).collect();
    assert!(cases.len() >= 5);
    // Also layer all files on top of each other, in both orders.
    let mut all: Vec<String> = cases.iter().map(|case| case.files[0].clone()).collect();
    for name in ["all", "all the other way round"] {
        cases.push(Case {
            name: name.to_owned(),
            files: all.clone(),
            environment: vec![("OS_COMPUTE__PING_COUNT".into(), "9".into())],
        });
        all.reverse();
    }
    compare_all(&cases);
}

#[test]
fn files_rejected_by_oslo_config_are_also_rejected() {
    let cases: Vec<Case> = fixtures("refused")
        .into_iter()
        .map(|(name, text)| Case {
            name,
            files: vec![text],
            environment: Vec::new(),
        })
        .collect();
    let directory = tempfile::tempdir().unwrap();
    for (number, (case, oslo_result)) in
        cases.iter().zip(oslo(directory.path(), &cases)).enumerate()
    {
        let refused = oslo_result.get("parse_error").is_some()
            || oslo_result
                .as_object()
                .unwrap()
                .values()
                .any(|value| value.get("error").is_some());
        assert!(refused, "oslo.config reads {}: {oslo_result:#}", case.name);
        let problems = load_case(directory.path(), number, case).unwrap_err();
        assert!(problems.errors().count() > 0, "{}", case.name);
    }
}

/// Checks that both parsers behave as each intended difference states, and that `docs/reference/configuration.md` lists
/// the difference.
#[test]
fn differences_from_oslo_config_are_documented() {
    let cases: Vec<Case> = DIFFERENCES
        .iter()
        .map(|difference| Case {
            name: difference.what.to_owned(),
            files: vec![difference.file.to_owned()],
            environment: difference
                .environment
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        })
        .collect();
    let directory = tempfile::tempdir().unwrap();
    let document =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let document = fs::read_to_string(document).unwrap();
    for (number, (case, oslo_result)) in
        cases.iter().zip(oslo(directory.path(), &cases)).enumerate()
    {
        let difference = &DIFFERENCES[number];
        let of_option = oslo_result.get(difference.option).unwrap_or(&oslo_result);
        assert_eq!(
            of_option
                .to_string()
                .replace(&directory.path().display().to_string(), ""),
            difference.oslo_result,
            "{}",
            case.name
        );
        let actual = match load_case(directory.path(), number, case) {
            Ok(loaded) => loaded
                .options
                .iter()
                .find(|set| format!("{}.{}", set.spec.group, set.spec.name) == difference.option)
                .map_or_else(
                    || "unset".to_owned(),
                    |set| {
                        set.value
                            .expose()
                            .replace(&directory.path().display().to_string(), "")
                    },
                ),
            Err(problems) => problems
                .errors()
                .map(|problem| problem.message.clone())
                .collect(),
        };
        assert_eq!(actual, difference.rust_result, "{}", case.name);
        assert!(
            document.contains(&format!("- {}", difference.what)),
            "docs/reference/configuration.md doesn't say: {}",
            difference.what
        );
    }
}

struct Difference {
    /// The start of the corresponding list item in `docs/reference/configuration.md`.
    what: &'static str,
    file: &'static str,
    environment: &'static [(&'static str, &'static str)],
    option: &'static str,
    oslo_result: &'static str,
    rust_result: &'static str,
}

const DIFFERENCES: &[Difference] = &[
    Difference {
        what: "`[DEAFULT]`",
        file: "[DEAFULT]\nhost = a\n",
        environment: &[],
        option: "DEFAULT.host",
        oslo_result: "{}",
        rust_result: "a",
    },
    Difference {
        what: "A byte order mark",
        file: "\u{feff}[DEFAULT]\nhost = a\n",
        environment: &[],
        option: "DEFAULT.host",
        oslo_result: "{\"parse_error\":\"Failed to parse /1.0.conf: at /1.0.conf:1, No ':' or '=' found in assignment: '\\\\ufeff[DEFAULT]'\"}",
        rust_result: "a",
    },
    Difference {
        what: "`$DEFAULT.option`",
        file: "[DEFAULT]\nhost = a\n[compute]\ncluster = $DEFAULT.host\n",
        environment: &[],
        option: "compute.cluster",
        oslo_result: "{\"error\":\"NoSuchGroupError: no such group [DEFAULT]\"}",
        rust_result: "a",
    },
    Difference {
        what: "Relative paths",
        file: "[DEFAULT]\nstate_path = x\n",
        environment: &[],
        option: "DEFAULT.state_path",
        oslo_result: "{\"value\":\"x\"}",
        rust_result: "/x",
    },
    Difference {
        what: "Empty items",
        file: "[DEFAULT]\nreserved_metadata_keys = a,, b,\n",
        environment: &[],
        option: "DEFAULT.reserved_metadata_keys",
        oslo_result: "{\"value\":[\"a\",\"\",\"b\"]}",
        rust_result: "a, b",
    },
    Difference {
        what: "A value of several lines",
        file: "[compute]\ncluster = a\n  # b\n",
        environment: &[],
        option: "compute.cluster",
        oslo_result: "{\"value\":\"a\\n# b\"}",
        rust_result: "found \"a\\n# b\", expected one line; indented lines continue the value",
    },
    Difference {
        what: "An empty number",
        file: "[compute]\nping_count =\n",
        environment: &[],
        option: "compute.ping_count",
        oslo_result: "{\"value\":null}",
        rust_result: "empty value, expected an integer from 1 to 100",
    },
    Difference {
        what: "Numbers with `_`",
        file: "[collector]\nbatch_size = 1_0\n",
        environment: &[],
        option: "collector.batch_size",
        oslo_result: "{\"value\":10}",
        rust_result: "found \"1_0\", expected an integer from 1 to 10000",
    },
    Difference {
        what: "A reference to a list",
        file: "[DEFAULT]\nreserved_metadata_keys = a, b\nhost = $reserved_metadata_keys\n",
        environment: &[],
        option: "DEFAULT.host",
        oslo_result: "{\"value\":\"['a', 'b']\"}",
        rust_result: "a, b",
    },
    Difference {
        what: "A variable for an option with several values",
        file: "[DEFAULT]\nmeter_dispatchers = database\n",
        environment: &[("OS_DEFAULT__METER_DISPATCHERS", "database")],
        option: "DEFAULT.meter_dispatchers",
        oslo_result: "{\"value\":[\"d\",\"a\",\"t\",\"a\",\"b\",\"a\",\"s\",\"e\"]}",
        rust_result: "database",
    },
    Difference {
        what: "A variable by an older name",
        file: "",
        environment: &[("OS_DEFAULT__COUNTER_SOURCE", "a")],
        option: "DEFAULT.sample_source",
        oslo_result: "{}",
        rust_result: "a",
    },
];

// ------------------------------------------------------------------ generated files

/// Generates a valid value for the option, in any accepted notation.
fn a_value(spec: &'static OptionSpec) -> BoxedStrategy<String> {
    let word = "[a-z][a-z0-9_.#;=: /-]{0,12}[a-z0-9]";
    let one_of = |texts: &[&'static str]| {
        prop::sample::select(texts.to_vec())
            .prop_map(str::to_owned)
            .boxed()
    };
    let (minimum, maximum) = (*spec.range.start(), *spec.range.end());
    match (spec.name, spec.form) {
        // Other options refer to these options, so their values contain no `$` references, which avoids cycles. `user`
        // is here because it must not be empty.
        ("host" | "sample_source" | "cluster" | "user", _) => word.boxed(),
        ("rabbit_host", _) => "[a-z]{1,6}".boxed(),
        ("syslog_log_facility", _) => one_of(&["LOG_USER", "local6", "Daemon"]),
        ("transport_url", _) => {
            "rabbit://[a-z]{1,4}:[a-z0-9=;]{1,9}@[a-z]{1,4}:[1-9][0-9]{3}/[a-z]{0,4}".boxed()
        }
        ("connection", _) => "sqlite:////[a-z]{1,4}/[a-z]{1,4}".boxed(),
        ("rabbit_hosts" | "collectors", _) => {
            one_of(&["mq1, mq2:5673", "[fd00::1]:5671", "10.0.0.1:5672"])
        }
        ("storage_server_address", _) => {
            one_of(&["10.0.0.1, gw", "[fd00::1]", "gw-1.x,\n\t10.0.0.2"])
        }
        ("storage_paths", _) => one_of(&["/a, /b c", "/dev/x,\n\t/y"]),
        ("storage_source_address", _) => one_of(&["10.0.0.1, fd00::1"]),
        ("container_mounts", _) => one_of(&["/a:/b, /c d:/e"]),
        ("host_tags", _) => one_of(&["a:b, c:d"]),
        ("storage_interface", _) => "[a-z]{1,4}[0-9]".boxed(),
        ("storage_quorum", _) => one_of(&["any", "all"]),
        ("udp_address", _) => one_of(&["10.0.0.1"]),
        ("http_listen", _) => "127\\.0\\.0\\.1:[1-9][0-9]{3}".boxed(),
        // A key or certificate without its counterpart is an error.
        ("ssl_cert_file" | "ssl_key_file" | "key_file", _) => one_of(&[""]),
        (_, Form::List) if !spec.words.is_empty() => {
            prop::sample::subsequence(spec.words.to_vec(), 1..=spec.words.len())
                .prop_map(|words| words.join(" , "))
                .boxed()
        }
        _ if !spec.words.is_empty() => one_of(spec.words),
        (_, Form::Text) => prop_oneof![
            word.boxed(),
            Just("$host x".to_owned()),
            Just("${sample_source}s".to_owned()),
            Just("a$$b\\$c$".to_owned()),
            Just("$compute.cluster-$collector.udp_port".to_owned()),
            Just("\"a b\"".to_owned()),
            Just("'".to_owned()),
            Just("$debug, $compute.ping_count $compute.ping_interval".to_owned()),
        ]
        .boxed(),
        (_, Form::Secret) => "[a-z0-9#=:;][a-z0-9 #=:;]{0,29}".boxed(),
        (_, Form::Bool) => one_of(&[
            "true", "True", "1", "on", "YES", "false", "FALSE", "0", "off", "no",
        ]),
        (_, Form::Int) => (minimum.max(-5.0)..=maximum.min(90_000.0), any::<bool>())
            .prop_map(|(number, plus)| {
                // Adding 0.0 turns a negative zero, which would print with a sign, into a positive one.
                let number = number.round() + 0.0;
                if plus && number >= 0.0 {
                    format!("+{number}")
                } else {
                    format!("0{number}").replace("0-", "-0")
                }
            })
            .boxed(),
        (_, Form::Float) => (minimum..=maximum.min(50.0))
            .prop_map(|number| format!("{number:.3}"))
            .prop_filter("in range", move |text| {
                text.parse()
                    .is_ok_and(|n: f64| (minimum..=maximum).contains(&n))
            })
            .boxed(),
        (_, Form::List) => prop::collection::vec("[a-z.]{1,6}", 0..4)
            .prop_map(|words| words.join(",\n   "))
            .boxed(),
        (_, Form::Path) => "(/[a-z]{1,4}){1,3}".boxed(),
        (_, Form::Command) => "[a-z]{1,6}( -[a-z]){0,3}".boxed(),
        (_, Form::Multi) => "x[a-z]{6} (nagios|json) /[a-z]{1,6}( -[a-z]){0,2}".boxed(),
    }
}

/// Generates an assignment under an option's current or deprecated name, with its section.
fn an_assignment() -> impl Strategy<Value = (String, String)> {
    // Skip the options for which random values would be invalid. Plug-in names must be unique across files,
    // `require_proof` needs host keys, and Gnocchi needs valid URLs. oslo.config also has no type for the address list
    // in `proxies`.
    let settable: Vec<&'static OptionSpec> = OPTIONS
        .iter()
        .filter(|spec| {
            spec.name != "pollster"
                && !matches!(
                    spec.name,
                    "telemetry_secret_file"
                        | "connection_file"
                        | "transport_url_file"
                        | "token_file"
                        | "secondary_secret_file"
                        | "secondary_secret"
                        | "messaging_urls"
                        | "proxies"
                        | "cluster_modes"
                        | "storage_networks"
                        | "require_proof"
                        | "meter_dispatchers"
                        | "url"
                        | "auth_url"
                )
        })
        .collect();
    prop::sample::select(settable)
        .prop_flat_map(|spec| {
            let mut names = vec![(spec.group, spec.name); 3];
            names.extend(spec.deprecated);
            let separator = prop::sample::select(vec![" = ", "=", ": ", " :", "="]);
            (prop::sample::select(names), separator, a_value(spec))
        })
        .prop_map(|((group, name), separator, value)| {
            let value = value.replace("\n", "\n ");
            (group.to_owned(), format!("{name}{separator}{value}"))
        })
}

fn a_file() -> impl Strategy<Value = String> {
    let noise = prop::sample::select(vec!["", "# a = b", "; [x]", "   "]);
    let case = prop::sample::select(vec![false, false, true]);
    prop::collection::vec((an_assignment(), noise, case), 0..12).prop_map(|lines| {
        let mut text = String::new();
        for ((group, line), noise, upper) in lines {
            let group = if upper { group.to_uppercase() } else { group };
            text.push_str(&format!("[{group}]\n{noise}\n{line}\n"));
        }
        text
    })
}

#[test]
fn generated_files_give_the_same_values_as_oslo_config() {
    let mut runner = TestRunner::deterministic();
    let variable = prop::sample::select(vec![
        ("OS_COMPUTE__PING_COUNT", "7"),
        ("OS_DEFAULT__DEBUG", "on"),
        ("OS_DATABASE__CONNECTION", "sqlite:////env"),
        ("OS_DEFAULT__HOST", "$sample_source"),
    ]);
    let strategy = (
        prop::collection::vec(a_file(), 1..4),
        prop::collection::vec(variable, 0..2),
    );
    let cases: Vec<Case> = (0..GENERATED)
        .map(|number| {
            let (files, environment) = strategy.new_tree(&mut runner).unwrap().current();
            Case {
                name: format!("generated {number}"),
                files,
                environment: environment
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
            }
        })
        .collect();
    compare_all(&cases);
}

// ------------------------------------------------------------------ complete Ceilometer files

/// Every option that the installed Ceilometer and its libraries register must be known, as supported or foreign.
#[test]
fn all_options_registered_by_ceilometer_are_known() {
    let answer = crate::ceilometer::run_script("configuration.py", &["registered"], "")
        .unwrap_or_else(|problem| panic!("{problem}"));
    let registered: Vec<(String, String)> = serde_json::from_value(answer).unwrap();
    assert!(registered.len() > 200, "{}", registered.len());
    let mut unknown = Vec::new();
    for (group, name) in &registered {
        let is_supported = lookup::find_by_any_name(group, name).is_some();
        if !is_supported && !foreign::is_option(group, name) {
            unknown.push(format!("[{group}] {name}"));
        }
    }
    assert_eq!(unknown, Vec::<String>::new());
}
