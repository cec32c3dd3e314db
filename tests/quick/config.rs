//! Tests configuration loading with the shipped sample files and the files of the original Ceilometer deployment.
//! Invalid and questionable files are checked against their exact expected messages.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_agent::pollsters::known_meters;
use ha_config::lookup;
use ha_config::options::OPTIONS;
use ha_config::pipeline::{self, Against, Pipeline};
use ha_config::spec::{Form, OptionSpec};
use ha_config::{
    ConfigText, Connection, Loaded, Namespace, Problem, Problems, Quorum, Scope, Settings,
    Severity, load,
};
use ha_model::Secret;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn fixture(name: &str) -> String {
    let path = root().join("tests/fixtures/config").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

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

/// Parses a pipeline as an agent without plug-ins would.
fn parse(path: &Path, text: &str, strict: bool) -> Result<(Pipeline, Vec<Problem>), Problems> {
    let meters = known_meters(&[]);
    pipeline::parse(
        path,
        text,
        &Against {
            meters,
            strict,
            topic: "metering_ha".to_owned(),
            collectors: vec!["10.0.0.6:4953".to_owned(), "[fd00::6]:4953".to_owned()],
        },
    )
}

fn lines<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> String {
    problems
        .into_iter()
        .map(|problem| format!("{}: {problem}\n", problem.severity))
        .collect()
}

// ------------------------------------------------------------------ the shipped samples

fn shipped(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

#[test]
fn sample_configuration_loads_without_warnings_in_strict_mode() {
    let sample = shipped("ceilometer_ha.conf");
    let files = [text("/etc/ceilometer/ceilometer_ha.conf", &sample)];
    let loaded = load(Scope::Everything, &files, &[], "node-1", true).unwrap();
    assert_eq!(lines(&loaded.warnings), "");
    let settings = loaded.settings;
    assert_eq!(loaded.options.len(), 0, "the sample sets an option");
    assert_eq!(settings.publisher.telemetry_secret, None);
    assert_eq!(
        settings.pipeline_cfg_file,
        Path::new("/etc/ceilometer/pipeline_ha.yaml")
    );
    assert_eq!(
        settings.database.connection,
        Secret::new("sqlite:////var/lib/ceilometer-ha/ceilometer_ha.sqlite")
    );
}

/// Whether an option is deliberately omitted from the sample file, because operators rarely need it.
fn is_hidden(spec: &OptionSpec) -> bool {
    matches!(spec.name, "sample_source" | "meter_dispatchers")
        || matches!(spec.group, "dispatcher_gnocchi" | "service_credentials")
}

/// Returns the text of the sample file with the option `spec` appended to its section.
fn with_option(sample: &str, spec: &OptionSpec) -> String {
    let header = format!("\n[{}]\n", spec.group);
    let start = sample.find(&header).expect("a section") + header.len();
    let end = sample[start..]
        .find("\n[")
        .map_or(sample.len(), |end| start + end);
    let (section, rest) = (sample[..end].trim_end(), &sample[end..]);
    let gap = &sample[section.len()..end];
    let mut text = format!("{section}\n");
    let mut width = usize::MAX;
    for word in spec.help.split(' ') {
        let is_full = width > 97 - word.len();
        text.push_str(if is_full { "\n# " } else { " " });
        text.push_str(word);
        width = if is_full { 1 } else { width } + 1 + word.len();
    }
    format!("{text}\n#{} = {}{gap}{rest}", spec.name, spec.default)
}

/// `BLESS=1` adds missing options to the sample file.
#[test]
fn sample_configuration_lists_every_option_with_its_default() {
    let mut sample = shipped("ceilometer_ha.conf");
    if std::env::var_os("BLESS").is_some() {
        for spec in OPTIONS.iter().filter(|spec| !is_hidden(spec)) {
            if !sample.contains(&format!("{} =", spec.name)) {
                sample = with_option(&sample, spec);
                fs::write(root().join("ceilometer_ha.conf"), &sample).unwrap();
            }
        }
    }
    let mut section = "";
    let mut shown = Vec::new();
    for line in sample.lines() {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
        }
        let line = line.strip_prefix('#').unwrap_or(line);
        let Some((name, value)) = line.split_once(" =") else {
            continue;
        };
        let Some(spec) = lookup::find(section, name) else {
            assert!(name.contains(' '), "[{section}] {name} is not an option");
            continue;
        };
        if !spec.default.is_empty() {
            assert_eq!(value.trim(), spec.default, "[{section}] {name}");
        }
        shown.push((spec.group, spec.name));
    }
    for spec in OPTIONS {
        let count = shown
            .iter()
            .filter(|name| **name == (spec.group, spec.name))
            .count();
        assert_eq!(
            count,
            usize::from(!is_hidden(spec)),
            "[{}] {}",
            spec.group,
            spec.name
        );
    }
}

#[test]
fn sample_pipeline_loads_without_warnings() {
    let sample = shipped("pipeline_ha.yaml");
    let (pipeline, warnings) = parse(Path::new("pipeline_ha.yaml"), &sample, true).unwrap();
    assert_eq!(lines(&warnings), "");
    let [fast, slow, external] = &pipeline.sources[..] else {
        panic!("{pipeline:?}")
    };
    assert_eq!(fast.interval, Duration::from_secs(1));
    assert_eq!(slow.interval, Duration::from_secs(30));
    for meter in [
        "storage_connectivity",
        "storage_gateway.loss_ratio",
        "storage_gateway.rtt",
        "storage_gateway.status",
        "compute.heartbeat",
        "hypervisor.connectivity",
    ] {
        assert!(fast.meters.wants(meter), "{meter}");
    }
    for meter in [
        "instance.state",
        "instance.round",
        "instance",
        "power.state",
    ] {
        assert!(
            slow.meters.wants(meter) && !fast.meters.wants(meter),
            "{meter}"
        );
    }
    assert!(external.meters.wants("host.connectivity"));
    assert!(!slow.meters.wants("cpu"), "statistics are opt-in");
    let collectors = ["udp://10.0.0.6:4953", "udp://[fd00::6]:4953"];
    assert_eq!(paths(&pipeline), collectors);
}

fn paths(pipeline: &Pipeline) -> Vec<&str> {
    pipeline
        .sinks
        .iter()
        .flat_map(|sink| &sink.publishers)
        .map(|publisher| publisher.path())
        .collect()
}

// ------------------------------------------------------------------ the original deployment

/// Loads a configuration file that was published with the original Ceilometer deployment. Its secret is publicly known,
/// so the file loads only if `allow_weak_secret` is set.
fn load_original(name: &str) -> Loaded {
    let original = fixture(name);
    let problems = load_one(&original).unwrap_err().to_string();
    assert!(
        problems.contains("known from a published configuration"),
        "{problems}"
    );
    let allowed = (
        "OS_PUBLISHER__ALLOW_WEAK_SECRET".to_owned(),
        "true".to_owned(),
    );
    let files = [text("/etc/ha/ha.conf", &original)];
    load(Scope::Everything, &files, &[allowed], "node-1", false).unwrap()
}

#[test]
fn original_agent_config_loads_once_its_weak_secret_is_allowed() {
    let loaded = load_original("original_agent.conf");
    let warnings: Vec<_> = loaded
        .warnings
        .iter()
        .filter(|problem| problem.severity == Severity::Warning)
        .collect();
    assert_eq!(
        lines(warnings),
        "warning: /etc/ha/ha.conf:1: [DEAFULT]: unknown section, read as [DEFAULT]; correct the \
         header\n\
         warning: /etc/ha/ha.conf:45: [publisher] telemetry_secret: the secret is publicly known \
         from a published configuration; generate one for all hosts with `openssl rand -hex 24`\n"
    );
    let settings = loaded.settings;
    assert_eq!(settings.host, "node-1");
    assert_eq!(settings.polling_namespaces, [Namespace::Compute]);
    assert!(settings.log.verbose && !settings.log.debug && !settings.log.use_stderr);
    assert_eq!(
        settings.compute.storage_server_address,
        ["192.168.0.10", "192.168.0.20"]
    );
    assert_eq!(settings.compute.ping_count, 4);
    assert_eq!(settings.compute.accepted_loss(), 0.5);
    assert_eq!(settings.compute.storage_quorum, Quorum::Any);
    assert_eq!(
        settings.publisher.telemetry_secret,
        Some(Secret::new("nmWpu7Pu8DDWhQ3oPaBpVQjn"))
    );
}

#[test]
fn original_collector_config_loads_once_its_weak_secret_is_allowed() {
    let settings = load_original("original_collector.conf").settings;
    assert_eq!(settings.collector.udp_port, 4953);
    assert_eq!(settings.collector.udp_address, "0.0.0.0".parse().ok());
    assert_eq!(
        settings.database.history().keep(false),
        Some(Duration::from_secs(1800))
    );
    let Ok(Connection::Mysql(mysql)) = Connection::parse(settings.database.connection.expose())
    else {
        panic!("{}", settings.database.shown());
    };
    assert_eq!(mysql.database, "ceilometer");
}

/// Each case gives an invalid setting in a shared `ceilometer.conf`, and the programs that do not use that option.
#[test]
fn errors_in_unused_options_do_not_prevent_startup() {
    let both = [Scope::Agent, Scope::Collector];
    for (lines, unused_by) in [
        (
            "[database]\nconnection = oracle://u:hunter2@h/d",
            &both[..1],
        ),
        ("[DEFAULT]\nmeter_dispatchers = gnocchi", &both[..1]),
        ("[collector]\nudp_port = many", &both[..1]),
        ("[compute]\nping_count = many", &both[1..]),
        ("[DEFAULT]\npolling_namespaces = hardware", &both[1..]),
        ("[DEFAULT]\ntransport_url = kafka://u:hunter2@h", &both),
        ("[oslo_messaging_rabbit]\nrabbit_port = many", &both),
        (
            "[collector]\nnotifier = yes\n[oslo_messaging_rabbit]\nrabbit_port = many",
            &both[..1],
        ),
        ("[DEFAULT]\nrabbit_host = a b", &both[..1]),
        ("[DEFAULT]\nsyslog_log_facility = none", &both),
        (
            "[DEFAULT]\nuse_syslog = 1\nsyslog_log_facility = none",
            &both[..0],
        ),
    ] {
        for purpose in both {
            let files = [text("/etc/ha/ha.conf", lines)];
            match load(purpose, &files, &[], "node-1", false) {
                Ok(loaded) => {
                    assert!(unused_by.contains(&purpose), "{purpose:?} {lines}");
                    let is_reported = !loaded.warnings.is_empty() || lines.contains("facility");
                    assert!(is_reported, "{purpose:?} {lines}");
                }
                Err(problems) => {
                    assert!(!unused_by.contains(&purpose), "{lines}: {problems}");
                }
            }
        }
    }
}

#[test]
fn inherited_options_have_the_same_effect_as_in_ceilometer() {
    let database = |lines: &str| settings(lines).database.connection;
    let own = "[database]\nconnection = mysql://c:p@a/x\n";
    let metering = "metering_connection = mysql://c:p@b/x\n";
    assert_eq!(
        database(&format!("{own}{metering}")),
        Secret::new("mysql://c:p@b/x")
    );
    assert_eq!(
        database(&format!("{own}metering_connection =\n")),
        Secret::new("mysql://c:p@a/x")
    );
    assert_eq!(
        database(&format!("{own}connection_parameters = ssl_ca=/ca\n")),
        Secret::new("mysql://c:p@a/x?ssl_ca=/ca")
    );
    for (lines, host) in [
        ("[DEFAULT]\ntransport_url = rabbit://a/", "a"),
        (
            "[oslo_messaging_notifications]\ntransport_url = rabbit://b/\n[DEFAULT]\ntransport_url = rabbit://a/",
            "b",
        ),
        ("[DEFAULT]\nnotification_transport_url = rabbit://b/", "b"),
    ] {
        assert_eq!(settings(lines).broker.members[0].host, host, "{lines}");
    }
    let durable = |lines: &str| settings(lines).broker.declared.durable;
    assert!(durable("[DEFAULT]\nrabbit_durable_queues = True\n"));
    assert!(durable(
        "[oslo_messaging_rabbit]\nrabbit_durable_queues = True\n"
    ));
    for (facility, name) in [
        ("LOG_LOCAL6", "LOG_LOCAL6"),
        ("local6", "LOG_LOCAL6"),
        ("log_user", "LOG_USER"),
        ("Daemon", "LOG_DAEMON"),
    ] {
        let lines = format!("[DEFAULT]\nuse_syslog = 1\nsyslog_log_facility = {facility}\n");
        let found = settings(&lines).log.syslog_facility;
        assert_eq!(found.as_deref(), Some(name), "{facility}");
    }
}

#[test]
fn original_deployment_pipeline_loads_without_changes() {
    let yaml = fixture("original_pipeline.yaml");
    let (pipeline, warnings) = parse(Path::new("pipeline_ha.yaml"), &yaml, true).unwrap();
    assert_eq!(lines(&warnings), "");
    let [source] = &pipeline.sources[..] else {
        panic!("{pipeline:?}")
    };
    assert_eq!(source.name, "ha_source");
    assert_eq!(source.interval, Duration::from_secs(30));
    assert_eq!(source.sinks, ["ha_sink"]);
    assert!(source.meters.wants("storage_connectivity"));
    assert!(!source.meters.wants("compute.heartbeat"));
    assert!(!source.meters.excludes_by_name("pollster.failed"));
    assert_eq!(
        source.meters.meter_names().collect::<Vec<_>>(),
        ["storage_connectivity"]
    );
    assert_eq!(
        paths(&pipeline),
        ["udp://192.168.0.6:4953", "udp://10.20.0.6:4953"]
    );
}

// ------------------------------------------------------------------ errors and warnings

/// Compares the messages for each fixture in a directory with its `.txt` file. `BLESS=1` regenerates those files;
/// review them before committing.
fn check_fixtures(directory: &str, loads: bool) {
    let directory = root().join("tests/fixtures/config").join(directory);
    let mut checked = 0;
    for entry in fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            continue;
        }
        let name = path.file_name().unwrap().to_str().unwrap();
        let (found, loaded) =
            load_messages(name, &String::from_utf8_lossy(&fs::read(&path).unwrap()));
        let expected_file = path.with_file_name(format!("{name}.txt"));
        if std::env::var_os("BLESS").is_some() {
            fs::write(&expected_file, &found).unwrap();
        }
        let expected = fs::read_to_string(&expected_file).unwrap_or_default();
        assert_eq!(found, expected, "{name}");
        assert_eq!(loaded, loads, "{name}");
        assert!(
            !found.contains("hunter2") && !found.contains("word@"),
            "{name}"
        );
        checked += 1;
    }
    assert!(checked > 0);
}

fn load_messages(name: &str, content: &str) -> (String, bool) {
    let result = if name.ends_with(".yaml") {
        parse(Path::new(name), content, name.starts_with("strict")).map(|(_, warnings)| warnings)
    } else {
        let strict = name.starts_with("strict");
        load(
            Scope::Everything,
            &[text(name, content)],
            &[],
            "node-1",
            strict,
        )
        .map(|loaded| loaded.warnings)
    };
    match result {
        Ok(warnings) => (lines(&warnings), true),
        Err(problems) => (lines(problems.iter()), false),
    }
}

#[test]
fn invalid_files_are_rejected_with_all_their_errors() {
    check_fixtures("bad", false);
}

#[test]
fn every_validated_option_has_an_invalid_fixture() {
    let directory = root().join("tests/fixtures/config/bad");
    let all: String = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_string_lossy().ends_with(".conf.txt"))
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    for spec in OPTIONS {
        // These types accept any single line. `src/config/tests/config/sources.rs` tests secret files.
        let is_optional_path = spec.form == Form::Path && spec.default.is_empty();
        let accepts_anything =
            ["string", "secret", "list", "list of paths"].contains(&spec.takes) || is_optional_path;
        if accepts_anything && spec.words.is_empty() {
            continue;
        }
        let is_covered = all.lines().any(|line| {
            line.starts_with("error: ") && line.contains(&format!("{}: ", spec.title()))
        });
        assert!(
            is_covered,
            "no bad fixture has an error for {}",
            spec.title()
        );
    }
}

#[test]
fn questionable_files_load_with_warnings() {
    check_fixtures("odd", true);
}

#[test]
fn oversized_file_is_rejected() {
    let huge = "#".repeat((1 << 20) + 1);
    let problems = load_one(&huge).unwrap_err();
    assert_eq!(
        problems.to_string(),
        "/etc/ha/ha.conf: file is too large: 1048577 bytes, limit 1048576"
    );
    assert!(parse(Path::new("p.yaml"), &huge, false).is_err());
}

mod any_text {
    use proptest::prelude::*;

    use super::*;

    fn a_line() -> impl Strategy<Value = String> {
        let name = prop::sample::select(OPTIONS).prop_map(|spec| spec.name);
        let value = prop_oneof![
            any::<String>(),
            "[$a-z.{}\\\\,:/\\[\\]0-9 -]{0,30}",
            name.clone().prop_map(|name| format!("${name}")),
        ];
        prop_oneof![
            (name, value).prop_map(|(name, value)| format!("{name} = {value}")),
            prop::sample::select(OPTIONS).prop_map(|spec| format!("[{}]", spec.group)),
            any::<String>(),
        ]
    }

    proptest! {
        #[test]
        fn arbitrary_configuration_loads_or_reports_an_error(
            file in prop::collection::vec(a_line(), 0..20),
            variable in "OS_[A-Z_]{0,20}",
            value in any::<String>(),
        ) {
            let files = [text("ha.conf", &file.join("\n"))];
            match load(Scope::Everything, &files, &[(variable, value)], "n", false) {
                Ok(loaded) => prop_assert!(
                    loaded.warnings.iter().all(|problem| problem.severity < Severity::Error)
                ),
                Err(problems) => prop_assert!(problems.errors().count() > 0),
            }
        }

        #[test]
        fn ping_count_is_accepted_only_within_its_range(count in any::<i64>()) {
            let result = load_one(&format!("[compute]\nping_count = {count}\n"));
            prop_assert_eq!(result.is_ok(), (1..=100).contains(&count));
        }

        #[test]
        fn arbitrary_pipeline_parses_or_reports_an_error(yaml in "(sources|sinks|name|interval|meters|publishers|transformers|[-: \n\\[\\]{}*&!a0'\"]){0,30}") {
            if let Err(problems) = parse(Path::new("p.yaml"), &yaml, false) {
                prop_assert!(problems.errors().count() > 0);
            }
        }
    }
}

#[test]
fn unsafe_storage_probe_interval_produces_a_warning() {
    let is_warned = |seconds: u32| {
        let loaded = load_one(&format!("[compute]\nstorage_probe_interval = {seconds}\n"));
        lines(&loaded.unwrap().warnings).contains("the first may be fenced")
    };
    assert_eq!([10, 11].map(is_warned), [false, true]);
}
