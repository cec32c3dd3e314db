//! Runs the real programs on configurations and upstart jobs that are typical of deployments.

use std::fs;
use std::process::Command;

const SECRET: &str = "[publisher]\ntelemetry_secret = 0f1e2d3c4b5a69788796a5b4c3d2e1f0\n";
const GATEWAY: &str = "[compute]\nstorage_server_address = 127.0.0.2\n";
const DATABASE: &str = "[database]\nconnection = sqlite:///old.sqlite\n";
const PIPELINE: &str = include_str!("../fixtures/config/original_pipeline.yaml");
const AGENT: &str = env!("CARGO_BIN_EXE_ceilometer-polling-ha");
const COLLECTOR: &str = env!("CARGO_BIN_EXE_ceilometer-collector-ha");

/// Runs a program in a directory with these files. Returns its output, its exit code and any migrated configuration.
fn run(program: &str, arguments: &str, files: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [("pipeline_ha.yaml", PIPELINE)].iter().chain(files) {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(&directory);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let new = fs::read_to_string(directory.path().join("new/ceilometer_ha.conf"));
    let (code, new) = (output.status.code().unwrap(), new.unwrap_or_default());
    format!("{text}exit {code}\n{new}")
}

fn check(program: &str, text: &str) -> String {
    let files = [("ha.conf", &*format!("{SECRET}{text}"))];
    run(program, "--check-config --config-file ha.conf", &files)
}

fn migrate(job: &str, files: &[(&str, &str)]) -> String {
    let arguments = "migrate-from-original --upstart-job job.conf --output new";
    let files = [&[("job.conf", job)], files].concat();
    run(env!("CARGO_BIN_EXE_compute-ha"), arguments, &files)
}

#[track_caller]
fn assert_has(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn check_config_handles_inline_comments_uppercase_values_and_no_gateways() {
    let comment = check(AGENT, &format!("{GATEWAY}[DEFAULT]\nhost = a  # comment"));
    assert_has(&comment, &["warning: ", "[DEFAULT] host: inline comments"]);
    let host = "[DEFAULT]\nhost = a\n";
    let capitals = check(AGENT, &format!("{host}{GATEWAY}storage_quorum = ALL"));
    assert_has(&capitals, &["storage_quorum = all", "exit 0"]);
    let no_discovery = format!("{host}[compute]\nstorage_discovery = false");
    assert_has(
        &check(AGENT, &no_discovery),
        &["no storage gateways", "exit 0"],
    );
}

#[test]
fn versioned_keystone_urls_are_rewritten_to_v3_and_gnocchi_needs_no_url() {
    for (given, used) in [
        ("http://k:5000/v2.0/", "http://k:5000/v3"),
        ("http://k:35357/v2.0/tokens", "http://k:35357/v3"),
        ("HTTPS://k/identity/v2", "https://k/identity/v3"),
        ("http://[::1]:5000//V3.0", "http://[::1]:5000/v3"),
        ("http://k/v3/auth/tokens", "http://k/v3"),
        ("http://k/identity/", "http://k/identity"),
        ("http://v2", "http://v2"),
    ] {
        let text = format!(
            "[DEFAULT]\nmeter_dispatchers = gnocchi\n[service_credentials]\nos_auth_url = {given}"
        );
        assert_has(
            &check(COLLECTOR, &text),
            &[&format!("auth_url = {used}\n"), "exit 0"],
        );
    }
}

#[test]
fn messaging_urls_are_validated_without_printing_their_passwords() {
    let url = "messaging_urls = rabbit://nova:hunter2@mq/nova\n";
    let topics = "[collector]\nnotification_topics = notifications\n";
    for (text, expected) in [
        (format!("[notification]\n{url}"), "no effect unless"),
        (format!("{topics}[notification]\n{url}{url}"), "exit 0"),
        (
            format!("{topics}[notification]\nmessaging_urls = u:hunter2@mq"),
            "ignored: invalid URL",
        ),
        (format!("{topics}[notification]\n{url}  more"), "one line"),
        (
            format!("{topics}[notification]\nmessaging_urls = rabbit://u:$hunter2@mq"),
            "write $$",
        ),
    ] {
        let output = check(COLLECTOR, &text);
        assert_has(&output, &[expected]);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test]
fn migration_reads_config_dirs_variables_and_options_from_the_upstart_job() {
    let job = "env SITE=site.d\nscript\n  ARGS=\"--config-file=old.conf --config-dir ${SITE}\"\n  \
        [ -r /etc/default/ceilometer ] && . /etc/default/ceilometer\n  \
        [ \"$SYSLOG\" = yes ] && ARGS=\"$ARGS --use-syslog\"\n  \
        exec start-stop-daemon --start --chuid ceilometer --exec /usr/bin/ceilometer-polling-ha -- \\\n    \
        $ARGS --config-file last.conf --log-file=/var/log/ha.log -d --noverbose $MORE \\\n    \
        --polling-namespaces compute ipmi --pollster-list cpu\nend script\n";
    let site = "[compute]\nstorage_server_address = 127.0.0.7\nping_count = 5\n";
    let files = [
        ("old.conf", &*format!("{SECRET}{GATEWAY}")),
        ("site.d/50-site.conf", site),
        ("last.conf", "[compute]\nping_count = 6\n"),
    ];
    assert_has(
        &migrate(job, &files),
        &[
            "exit 0",
            "\nstorage_server_address = 127.0.0.7\n",
            "\nping_count = 6\n",
            "\nlog_file = /var/log/ha.log\n",
            "\ndebug = true\nverbose = false\n",
            "\npolling_namespaces = compute, ipmi\n",
            "sources /etc/default/ceilometer",
            "--use-syslog conditionally",
            "$MORE are unknown",
            "--pollster-list was not converted",
            "needs no changes",
        ],
    );
    let unknown = migrate("exec ceilometer-polling-ha --config-file $CONF", &[]);
    assert_has(&unknown, &["resolving $CONF", "exit 1"]);
}

#[test]
fn migration_keeps_or_reports_defaults_that_changed() {
    let old = |daemon: &str, text: &str, pipeline: &str| {
        let job = format!("exec /usr/bin/ceilometer-{daemon}-ha --config-file old.conf");
        migrate(&job, &[("old.conf", text), ("pipeline_ha.yaml", pipeline)])
    };
    let collector = |text: &str| old("collector", &format!("{DATABASE}{text}"), PIPELINE);
    assert_has(
        &collector(""),
        &[
            "telemetry_secret was not set",
            "\ntelemetry_secret = change this for valid signing\n",
        ],
    );
    assert_has(
        &collector("[publisher]\ntelemetry_secret ="),
        &["turned signing off"],
    );
    assert_has(
        &collector(&format!("{SECRET}{GATEWAY}")),
        &["\nudp_port = 4952\n"],
    );
    assert_has(
        &collector(&format!("connection_parameters = timeout=5\n{SECRET}")),
        &["old.sqlite?timeout=5\n"],
    );
    assert_has(
        &collector(&format!("{SECRET}[DEFAULT]\nrabbit_host = mq")),
        &["metering_topic is not set"],
    );
    let pipeline = PIPELINE
        .replace(":4953", "")
        .replace("meters:", "counters:");
    assert_has(
        &old(
            "polling",
            &format!("{SECRET}[collector]\nudp_port = 4953"),
            &pipeline,
        ),
        &[
            "wrote new/pipeline_ha.yaml",
            "cannot detect a storage outage",
            "add that port to the URL",
            "counters: deprecated",
        ],
    );
}
