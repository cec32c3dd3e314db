//! Tests how options become settings: defaults, types, layers and substitution.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_config::options::OPTIONS;
use ha_config::spec::Form;
use ha_config::{
    ConfigText, Loaded, Namespace, PluginFormat, Problem, Problems, Quorum, Scope, Settings, load,
};
use ha_model::Secret;

fn text(path: &str, text: &str) -> ConfigText {
    ConfigText {
        path: PathBuf::from(path),
        text: text.to_owned(),
    }
}

fn load_one(content: &str) -> Result<Loaded, Problems> {
    load(
        Scope::Everything,
        &[text("/etc/ha/ha.conf", content)],
        &[],
        "node-1",
        false,
    )
}

fn settings(content: &str) -> Settings {
    load_one(content)
        .unwrap_or_else(|problems| panic!("{content}\n{problems}"))
        .settings
}

fn lines<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> String {
    problems
        .into_iter()
        .map(|problem| format!("{}: {problem}\n", problem.severity))
        .collect()
}

// ------------------------------------------------------------------ values

#[test]
fn defaults_apply_without_any_file() {
    let loaded = load(Scope::Everything, &[], &[], "node-1", true).unwrap();
    assert_eq!(lines(&loaded.warnings), "");
    let settings = loaded.settings;
    assert_eq!(settings.sample_source, "openstack");
    assert_eq!(settings.polling_namespaces, [Namespace::Compute]);
    assert_eq!(settings.pipeline_cfg_file, Path::new("pipeline_ha.yaml"));
    assert_eq!(settings.state_path, Path::new("/var/lib/ceilometer-ha"));
    assert!(settings.compute.storage_server_address.is_empty());
    assert_eq!(settings.compute.ping_interval, Duration::from_millis(100));
    assert_eq!(settings.compute.ping_timeout, Duration::from_millis(500));
    assert_eq!(settings.agent.http_listen, "127.0.0.1:9180".parse().ok());
    assert_eq!(
        settings.collector.http_listen,
        "127.0.0.1:9181".parse().ok()
    );
    assert_eq!(settings.collector.batch_size, 5000);
    assert_eq!(settings.collector.batch_timeout, Duration::from_millis(50));
    assert_eq!(settings.database.history().keep(true), None);
    assert_eq!(settings.log.file, None);
}

#[test]
fn non_default_option_values_are_parsed_into_settings() {
    let settings = settings(
        "[DEFAULT]\nhost = a\nsample_source = b\npolling_namespaces = central,compute,central\n\
         debug = on\nverbose = 0\nuse_stderr = no\nlog_file = x.log\nlog_dir = /var/log\n\
         reserved_metadata_namespace = metering., ha.\nreserved_metadata_keys = stack,\n\
         reserved_metadata_length = 9\n\
         [compute]\nstorage_server_address = [fd00::1], gw\nstorage_quorum = 2\n\
         storage_interface = bond1\nstorage_source_address = fd00::2, 10.0.0.2\n\
         cluster = c1\nhost_tags = rack:1, room: 2\nping_count = 3\nping_interval = 0.25\n\
         [agent]\nhttp_listen =\n[plugins]\npollster = raid nagios /opt/check -x \"a b\"\n\
         pollster = disks json /opt/disks\ntimeout = 2.5\nmemory_max = 32\noutput_max = 2\nuser = ha\n\
         [ipmi]\ncommand = ipmitool -P pw\ntimeout = 3\n[collector]\nudp_address = ::\nhttp_listen = [::1]:1\n\
         [database]\nmetering_time_to_live = -1\n[publisher]\ntelemetry_secret = a#b c$$d = e: f\n\
         collectors = 10.0.0.6, fd00::6, [fd00::7]:99, ctl:5\n",
    );
    assert_eq!(
        (settings.host.as_str(), settings.sample_source.as_str()),
        ("a", "b")
    );
    assert_eq!(
        settings.polling_namespaces,
        [Namespace::Central, Namespace::Compute, Namespace::Central]
    );
    let reserved = &settings.reserved;
    assert_eq!(reserved.reserved_metadata_namespace, ["metering.", "ha."]);
    assert_eq!(reserved.reserved_metadata_keys, ["stack"]);
    assert_eq!(reserved.reserved_metadata_length, 9);
    assert!(settings.log.debug && !settings.log.verbose && !settings.log.use_stderr);
    assert_eq!(settings.log.file, Some("/var/log/x.log".into()));
    let compute = settings.compute;
    assert_eq!(compute.storage_server_address, ["fd00::1", "gw"]);
    assert_eq!(compute.storage_quorum, Quorum::AtLeast(2));
    assert_eq!(compute.storage_interface.as_deref(), Some("bond1"));
    let sources: [IpAddr; 2] = ["fd00::2".parse().unwrap(), "10.0.0.2".parse().unwrap()];
    assert_eq!(compute.storage_source_address, sources);
    assert_eq!(compute.cluster.as_deref(), Some("c1"));
    let tags = [
        ("rack".to_owned(), "1".to_owned()),
        ("room".to_owned(), "2".to_owned()),
    ];
    assert_eq!(compute.host_tags, tags);
    assert_eq!(compute.ping_interval, Duration::from_millis(250));
    assert_eq!(settings.agent.http_listen, None);
    let plugins = settings.plugins;
    let declared: Vec<_> = plugins
        .pollster
        .iter()
        .map(|plugin| {
            (
                plugin.name.as_str(),
                plugin.format,
                plugin.command.program.as_str(),
            )
        })
        .collect();
    assert_eq!(
        declared,
        [
            ("raid", PluginFormat::Nagios, "/opt/check"),
            ("disks", PluginFormat::Json, "/opt/disks")
        ]
    );
    let arguments = [Secret::new("-x"), Secret::new("a b")];
    assert_eq!(plugins.pollster[0].command.arguments, arguments);
    assert_eq!(plugins.timeout, Duration::from_millis(2500));
    assert_eq!((plugins.memory_max, plugins.output_max), (32, 2));
    assert_eq!(plugins.user, "ha");
    assert_eq!(settings.ipmi.command.program, "ipmitool");
    assert_eq!(settings.ipmi.timeout, Duration::from_secs(3));
    assert_eq!(settings.collector.udp_address, "::".parse().ok());
    assert_eq!(settings.collector.http_listen, "[::1]:1".parse().ok());
    assert_eq!(settings.database.history().keep(true), None);
    assert_eq!(
        settings.publisher.telemetry_secret,
        Some(Secret::new("a#b c$d = e: f"))
    );
    let collectors = ["10.0.0.6:4953", "[fd00::6]:4953", "[fd00::7]:99", "ctl:5"];
    assert_eq!(settings.publisher.collectors, collectors);
}

#[test]
fn ping_ratio_meaning_determines_the_accepted_loss() {
    for (lines, accepted_loss, warned) in [
        ("", 0.5, false),
        ("ping_loss_ratio = 0.5", 0.5, false),
        ("ping_loss_ratio = 0.25", 0.25, true),
        (
            "ping_loss_ratio = 0.25\nping_ratio_meaning = loss",
            0.25,
            false,
        ),
        (
            "ping_loss_ratio = 0.25\nping_ratio_meaning = success",
            0.75,
            false,
        ),
        (
            "ping_loss_ratio = 0.9\nping_ratio_meaning = success",
            0.1,
            false,
        ),
        (
            "ping_loss_ratio = 0\nping_ratio_meaning = success",
            1.0,
            false,
        ),
        ("ping_ratio_meaning = success", 0.5, false),
    ] {
        let loaded = load_one(&format!("[compute]\n{lines}\n")).unwrap();
        assert_eq!(
            loaded.settings.compute.accepted_loss(),
            accepted_loss,
            "{lines}"
        );
        assert_eq!(!loaded.warnings.is_empty(), warned, "{lines}");
    }
}

#[test]
fn weak_secret_is_rejected_unless_allowed() {
    assert_eq!(settings("[publisher]\n").publisher.telemetry_secret, None);
    for (secret, expected) in [
        ("", "the secret is empty"),
        ("\"\"", "the secret is empty"),
        ("change this for valid signing", "known default"),
        ("change this or be hacked", "known default"),
        ("TELEMETRY_SECRET", "placeholder"),
        ("the-same-48-hex-digits-on-every-host", "placeholder"),
        ("nmWpu7Pu8DDWhQ3oPaBpVQjn", "a published configuration"),
    ] {
        for (group, name) in [
            ("publisher", "telemetry_secret"),
            ("DEFAULT", "metering_secret"),
            ("publisher_meter", "metering_secret"),
        ] {
            let lines = format!("[{group}]\n{name} = {secret}\n");
            for purpose in [Scope::Agent, Scope::Collector, Scope::Everything] {
                let files = [text("/etc/ha/ha.conf", &lines)];
                let problems = load(purpose, &files, &[], "n", false)
                    .unwrap_err()
                    .to_string();
                assert!(problems.contains(expected), "{problems}");
                assert!(!problems.contains("nmWpu7"), "{problems}");
            }
            let files = [text("/etc/ha/ha.conf", &lines)];
            load(Scope::Operator, &files, &[], "n", false)
                .expect("operator commands need no secret");
        }
        let lines = format!("[publisher]\ntelemetry_secret = {secret}\nallow_weak_secret = true\n");
        let loaded = load_one(&lines).unwrap();
        assert_eq!(loaded.warnings.len(), 1, "{secret}");
        let secret =
            Some(Secret::new(secret.trim_matches('"'))).filter(|secret| !secret.is_empty());
        assert_eq!(loaded.settings.publisher.telemetry_secret, secret);
    }
}

#[test]
fn relative_paths_are_resolved_against_their_config_file() {
    let files = [
        text(
            "/etc/a/a.conf",
            "[DEFAULT]\nlog_file = l\n[database]\nconnection = sqlite:///a.db\n",
        ),
        text(
            "/etc/b/b.conf",
            "[DEFAULT]\nstate_path = state\nlog_dir = logs\n",
        ),
    ];
    let settings = load(Scope::Everything, &files, &[], "n", false)
        .unwrap()
        .settings;
    assert_eq!(
        settings.pipeline_cfg_file,
        Path::new("/etc/a/pipeline_ha.yaml")
    );
    assert_eq!(settings.state_path, Path::new("/etc/b/state"));
    assert_eq!(settings.log.file, Some("/etc/b/logs/l".into()));
    assert_eq!(
        settings.database.connection,
        Secret::new("sqlite:////etc/a/a.db")
    );

    let settings = load(Scope::Everything, &files[1..], &[], "n", false)
        .unwrap()
        .settings;
    let log = Path::new("/etc/b/logs/ceilometer-ha-standalone.log");
    assert_eq!(settings.log.file.as_deref(), Some(log));
    assert_eq!(
        settings.database.connection,
        Secret::new("sqlite:////etc/b/state/ceilometer_ha.sqlite")
    );
}

// ------------------------------------------------------------------ layers and substitution

#[test]
fn later_files_override_earlier_ones_and_environment_overrides_files() {
    let files = [
        text(
            "a",
            "[compute]\nping_count = 1\ncluster = a\nping_timeout = 1\n",
        ),
        text("b", "[compute]\nping_count = 2\ncluster = b\n"),
    ];
    let environment = [("OS_COMPUTE__PING_COUNT".to_owned(), "3".to_owned())];
    let compute = load(Scope::Everything, &files, &environment, "n", false)
        .unwrap()
        .settings
        .compute;
    assert_eq!(compute.ping_count, 3);
    assert_eq!(compute.cluster.as_deref(), Some("b"));
    assert_eq!(compute.ping_timeout, Duration::from_secs(1));
}

#[test]
fn deprecated_name_in_a_later_file_overrides_the_current_name() {
    let files = [
        text("a", "[database]\nconnection = sqlite:////a\n"),
        text("b", "[sql]\nconnection = sqlite:////b\n"),
    ];
    let loaded = load(Scope::Everything, &files, &[], "n", false).unwrap();
    assert_eq!(
        loaded.settings.database.connection,
        Secret::new("sqlite:////b")
    );
}

#[test]
fn problems_in_environment_variables_are_reported_with_the_variable_name() {
    let environment = |name: &str, value: &str| [(name.to_owned(), value.to_owned())];
    let problems = load(
        Scope::Everything,
        &[],
        &environment("OS_COMPUTE__PING_COUNT", "x"),
        "n",
        false,
    )
    .unwrap_err();
    assert_eq!(
        problems.to_string(),
        "[compute] ping_count from OS_COMPUTE__PING_COUNT: found \"x\", expected an integer \
         from 1 to 100"
    );
    let loaded = load(
        Scope::Everything,
        &[],
        &environment("OS_COMPUTE__PNG_COUNT", "x"),
        "n",
        false,
    )
    .unwrap();
    assert_eq!(
        lines(&loaded.warnings),
        "warning: OS_COMPUTE__PNG_COUNT: unknown option; did you mean ping_count\n"
    );
    for foreign in [
        "OS_AUTH_URL",
        "OS_CLOUD__X",
        "HOME",
        "OS_DEFAULT__RPC_WORKERS",
    ] {
        let loaded = load(
            Scope::Everything,
            &[],
            &environment(foreign, "x"),
            "n",
            true,
        )
        .unwrap();
        assert_eq!(lines(&loaded.warnings), "", "{foreign}");
    }
}

#[test]
fn repeatable_option_accumulates_across_files() {
    let files = [
        text("a", "[DEFAULT]\nmeter_dispatchers = http\n"),
        text(
            "b",
            "[DEFAULT]\nmeter_dispatchers = database\nmeter_dispatchers = file\n",
        ),
    ];
    let problems = load(Scope::Everything, &files, &[], "n", false).unwrap_err();
    let found: Vec<_> = problems
        .errors()
        .map(|problem| problem.message.as_str())
        .collect();
    assert_eq!(
        found,
        [
            "found \"http\", expected database or gnocchi",
            "found \"file\", expected database or gnocchi"
        ]
    );
}

#[test]
fn dollar_references_expand_to_other_options() {
    for (value, expected) in [
        ("$host", "node"),
        ("${host}", "node"),
        ("$DEFAULT.host", "node"),
        ("${DEFAULT.host}", "node"),
        ("a-$host-b", "a-node-b"),
        ("${host}_b", "node_b"),
        ("$$host", "$host"),
        ("\\$host", "$host"),
        ("a$", "a$"),
        ("a$ b", "a$ b"),
        ("$1", "$1"),
        ("${}", "${}"),
        ("${host", "${host"),
        ("$compute.ping_count", "7"),
        ("$ping_count", "7"),
        ("$storage_interface", ""),
        ("$my_ip", "10.0.0.7"),
        (
            "$keystone_authtoken.region_name-$sqlite_db",
            "r-ceilometer.sqlite",
        ),
        ("$state_path/x", "/var/lib/ceilometer-ha/x"),
        ("$collector.udp_port", "4953"),
    ] {
        let content = format!(
            "[DEFAULT]\nhost = node\nmy_ip = 10.0.0.$compute.ping_count\n[keystone_authtoken]\nregion_name = r\n[compute]\nping_count = 7\ncluster = {value}\n"
        );
        let cluster = settings(&content).compute.cluster.unwrap_or_default();
        assert_eq!(cluster, expected, "{value}");
    }
}

#[test]
fn sections_can_be_reopened_and_are_case_insensitive() {
    let settings =
        settings("[compute]\nping_count = 3\n[DEFAULT]\ndebug = 1\n[Compute]\ncluster = x\n");
    assert_eq!(settings.compute.ping_count, 3);
    assert_eq!(settings.compute.cluster.as_deref(), Some("x"));
}

#[test]
fn lists_may_span_lines_and_drop_empty_items() {
    let settings = settings("[compute]\nstorage_server_address = 10.0.0.1,, \n    10.0.0.2 ,\n");
    assert_eq!(
        settings.compute.storage_server_address,
        ["10.0.0.1", "10.0.0.2"]
    );
}

#[test]
fn debug_output_contains_no_secrets() {
    let file = text(
        "a",
        "[publisher]\ntelemetry_secret = hunter2hunter2hunter2\n[database]\nconnection = sqlite:////hunter2\n",
    );
    let loaded = load(
        Scope::Everything,
        std::slice::from_ref(&file),
        &[],
        "n",
        false,
    )
    .unwrap();
    let shown = format!("{file:?} {loaded:?}");
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn options_with_secret_like_names_are_marked_secret() {
    for spec in OPTIONS {
        let secret = ["secret", "password", "transport_url", "connection", "token"]
            .iter()
            .any(|word| spec.name.contains(word) && !spec.name.ends_with("_file"));
        let secret = secret && spec.form != Form::Bool;
        assert_eq!(
            spec.form == Form::Secret,
            secret,
            "[{}] {}",
            spec.group,
            spec.name
        );
    }
}
