//! Tests configuration loading with the shipped sample files and the files of the original Ceilometer deployment.
//! Invalid and questionable files are checked against their exact expected messages.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_agent::pollsters::known_meters;
use ha_config::lookup;
use ha_config::options::OPTIONS;
use ha_config::pipeline::{self, Against, Pipeline};
use ha_config::spec::{Form, OptionSpec};
use ha_config::{
    ConfigText, Connection, Loaded, Namespace, PluginFormat, Problem, Problems, Purpose, Quorum,
    Settings, Severity, load,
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
        Purpose::Everything,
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
    let loaded = load(Purpose::Everything, &files, &[], "node-1", true).unwrap();
    assert_eq!(lines(&loaded.warnings), "");
    let settings = loaded.settings;
    assert_eq!(
        settings.compute.storage_server_address,
        ["127.0.0.1", "127.0.0.2"]
    );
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
    load(Purpose::Everything, &files, &[allowed], "node-1", false).unwrap()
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
    let both = [Purpose::Agent, Purpose::Collector];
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
            Purpose::Everything,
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
        // These types accept any single line. Secret files are tested in `tests/quick/config_sources.rs`.
        let is_optional_path = spec.form == Form::Path && spec.default.is_empty();
        let accepts_anything =
            ["string", "secret", "list"].contains(&spec.takes) || is_optional_path;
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

// ------------------------------------------------------------------ values

#[test]
fn defaults_apply_without_any_file() {
    let loaded = load(Purpose::Everything, &[], &[], "node-1", true).unwrap();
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
            for purpose in [Purpose::Agent, Purpose::Collector, Purpose::Everything] {
                let files = [text("/etc/ha/ha.conf", &lines)];
                let problems = load(purpose, &files, &[], "n", false)
                    .unwrap_err()
                    .to_string();
                assert!(problems.contains(expected), "{problems}");
                assert!(!problems.contains("nmWpu7"), "{problems}");
            }
            let files = [text("/etc/ha/ha.conf", &lines)];
            load(Purpose::Operator, &files, &[], "n", false)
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
    let settings = load(Purpose::Everything, &files, &[], "n", false)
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

    let settings = load(Purpose::Everything, &files[1..], &[], "n", false)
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
    let compute = load(Purpose::Everything, &files, &environment, "n", false)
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
    let loaded = load(Purpose::Everything, &files, &[], "n", false).unwrap();
    assert_eq!(
        loaded.settings.database.connection,
        Secret::new("sqlite:////b")
    );
}

#[test]
fn problems_in_environment_variables_are_reported_with_the_variable_name() {
    let environment = |name: &str, value: &str| [(name.to_owned(), value.to_owned())];
    let problems = load(
        Purpose::Everything,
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
        Purpose::Everything,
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
            Purpose::Everything,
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
    let problems = load(Purpose::Everything, &files, &[], "n", false).unwrap_err();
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
        Purpose::Everything,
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
            match load(Purpose::Everything, &files, &[(variable, value)], "n", false) {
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
