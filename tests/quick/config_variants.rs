//! Tests common variations in typed or pasted configuration: comments, letter case, byte order marks and example
//! secrets.

use std::fs;
use std::process::{Command, Output};

use ha_config::{ConfigText, Connection, Loaded, Problems, Scope, load};

const AGENT: &str = env!("CARGO_BIN_EXE_ceilometer-polling-ha");
const OPERATOR: &str = env!("CARGO_BIN_EXE_compute-ha");
const PIPELINE: &str = include_str!("../../pipeline_ha.yaml");
const EXAMPLE_SECRETS: [&str; 2] = [
    "0d5cbb1d3f0e4a5d9b6a2f4c8e71d602",
    "8a1f6c0e27d94b53a1f0cc27de5b9640",
];

fn read(text: &str, strict: bool) -> Result<Loaded, Problems> {
    let (path, text) = ("ha.conf".into(), text.to_owned());
    load(
        Scope::Everything,
        &[ConfigText { path, text }],
        &[],
        "n",
        strict,
    )
}

fn only_warning(text: &str, strict: bool) -> String {
    let warnings = read(text, strict).unwrap().warnings;
    assert_eq!(warnings.len(), 1, "{text}: {warnings:?}");
    warnings[0].to_string()
}

fn run(program: &str, args: &[&str], text: &str, pipeline: &str) -> Output {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ha.conf");
    fs::write(
        &file,
        format!("[DEFAULT]\nhost = n\nstate_path = .\n{text}"),
    )
    .unwrap();
    fs::write(directory.path().join("pipeline_ha.yaml"), pipeline).unwrap();
    let mut command = Command::new(program);
    command.args(args).arg("--config-file").arg(file);
    command
        .env_clear()
        .env("PATH", directory.path())
        .output()
        .unwrap()
}

#[test]
fn example_secret_is_a_warning_by_default_and_an_error_in_strict_mode() {
    for secret in EXAMPLE_SECRETS {
        let text = format!("[publisher]\ntelemetry_secret = {secret}\n");
        for message in [
            only_warning(&text, false),
            read(&text, true).unwrap_err().to_string(),
            only_warning(&format!("{text}allow_weak_secret = true"), true),
        ] {
            assert!(message.starts_with("ha.conf:2: "), "{message}");
            assert!(message.contains("publicly known"), "{message}");
            assert!(!message.contains(secret));
        }
    }
    let text = "[publisher]\ntelemetry_secret = the-same-48-hex-digits-on-every-host";
    let message = read(text, false).unwrap_err().to_string();
    assert!(message.contains("publicly known"), "{message}");
}

#[test]
fn doctor_reports_an_example_secret_as_a_failure_unless_it_is_allowed() {
    for (secret, allow, expected) in [
        (EXAMPLE_SECRETS[0], "no", Some("fail")),
        (EXAMPLE_SECRETS[1], "Yes", Some("warn")),
        ("b6f2a87f5e9c41d6ac0b3d27", "no", None),
    ] {
        let text = format!(
            "[collector]\nhttp_listen =\n\
             [publisher]\ntelemetry_secret = {secret}\nallow_weak_secret = {allow}\n"
        );
        let output = run(OPERATOR, &["doctor", "--format", "json"], &text, "");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut findings = report["findings"].as_array().unwrap().iter();
        let finding = findings.find(|it| it["found"].to_string().contains("publicly known"));
        let verdict = finding.and_then(|it| it["verdict"].as_str());
        assert_eq!(verdict, expected, "{report}");
    }
}

#[test]
fn inline_comment_causes_a_warning_and_remains_part_of_the_value() {
    for text in [
        "[DEFAULT]\nhost = a  # note",
        "[DEFAULT]\nhost = a#note",
        "[DEFAULT]\nhost = \"a\" ; note",
        "[compute]\ncluster = a# note",
        "[compute]\ncluster = #note",
        "[collector]\nobservers = a,\n  #note",
        "[publisher]\ntelemetry_secret = b6f2a87f5e9c41d6ac0b3d27  # note",
        "[dashboard]\ntoken = # note",
        "[plugins]\npollster = a json /bin/true # note",
        "[ipmi]\ncommand = ipmitool # note",
    ] {
        let warning = only_warning(text, true);
        assert!(warning.starts_with("ha.conf:2: "), "{warning}");
        assert!(
            warning.contains("comment") && !warning.contains("note"),
            "{warning}"
        );
        let loaded = read(text, true).unwrap();
        assert!(loaded.options[0].value.expose().ends_with("note"), "{text}");
    }
    for text in [
        "[compute]\ncluster = \"a # b\"",
        "[compute]\ncluster = rack#1",
        "[publisher]\ntelemetry_secret = #b6f2a87f;5e9c41#d6ac0b3d27",
        "[plugins]\npollster = a json /bin/sh -c \"a ; b\"",
    ] {
        assert_eq!(read(text, true).unwrap().warnings, [], "{text}");
    }
}

#[test]
fn keywords_ignore_letter_case() {
    let text = "polling_namespaces = Compute, IPMI\nmeter_dispatchers = DATABASE\n\
                [compute]\nstorage_quorum = ALL\nping_ratio_meaning = Success\nlibvirt_type = QEMU\n\
                [collector]\nnotifier = No\n[plugins]\npollster = a JSON /bin/true\n\
                [database]\nconnection = SQLite:////a\n[dispatcher_gnocchi]\nurl = HTTP://a\n";
    let settings = |text: &str| read(&format!("[DEFAULT]\n{text}"), true).unwrap().settings;
    assert_eq!(settings(text), settings(&text.to_lowercase()));
    let connection = Connection::parse("MySQL+PyMySQL://U@h/D").unwrap();
    assert_eq!(connection.to_string(), "mysql://U@h:3306/D");

    let pipeline = PIPELINE.replace("udp://", "UDP://");
    let output = run(AGENT, &["--check-config"], "", &pipeline);
    let plan = String::from_utf8_lossy(&output.stdout);
    assert!(plan.contains("udp://127.0.0.1:4953"), "{output:?}");
}

#[test]
fn byte_order_marks_of_concatenated_files_are_ignored() {
    let text =
        "\u{feff}\u{feff}[DEFAULT]\n\u{feff}# a\n\u{feff}[compute]\n\u{feff}ping_count = 7\n";
    let loaded = read(text, true).unwrap();
    assert_eq!(loaded.settings.compute.ping_count, 7);
    assert_eq!(loaded.warnings, []);
}

#[test]
fn an_agent_warns_if_it_polls_storage_without_gateways() {
    let no_discovery = "[compute]\nstorage_discovery = false\n";
    let without_storage = PIPELINE.replace("- \"storage_", "# ");
    for (text, pipeline, warns) in [
        ("", PIPELINE, false),
        (no_discovery, PIPELINE, true),
        (
            &format!("{no_discovery}storage_server_address ="),
            PIPELINE,
            true,
        ),
        (
            &format!("{no_discovery}storage_server_address = ::1"),
            PIPELINE,
            false,
        ),
        (
            &format!("polling_namespaces = central\n{no_discovery}"),
            PIPELINE,
            false,
        ),
        (no_discovery, without_storage.as_str(), false),
    ] {
        let output = run(AGENT, &["--check-config", "--strict"], text, pipeline);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}: {stderr}");
        let warning = "warning: [compute] storage_server_address: no storage gateways";
        assert_eq!(stderr.contains(warning), warns, "{text}: {stderr}");
    }
}
