//! Tests `compute-ha doctor` with a real collector, broker and databases: a healthy setup has no failures, and each
//! injected fault is reported with advice.

mod slow {
    mod outages;
}

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use ha_model::{UtcTime, Volume};

use crate::support::broker::{Client, TOPIC};
use crate::support::diagnostics::DiagnosticReport;
use crate::support::loopback::{Daemon, HOST, Lock, Loopback, reading, signed};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{mariadb, program, run, sqlite3, wait_for};

/// Runs `compute-ha doctor` with this configuration and environment.
fn doctor(config: &Path, environment: &[(&str, &str)]) -> DiagnosticReport {
    let mut command = Command::new(program("compute-ha"));
    command.envs(environment.iter().copied());
    DiagnosticReport::by(command.arg("doctor").arg("--config-file").arg(config))
}

/// Runs statements on an SQLite database.
#[track_caller]
fn change(database: &Path, sql: &str) {
    run(sqlite3(database).arg(sql));
}

/// Starts a collector without `CAP_NET_ADMIN`, so that it cannot exceed the receive buffer limit.
fn collector(site: &Loopback, config: &Path) -> Process {
    let mut command = Command::new("setpriv");
    command
        .args(["--bounding-set=-net_admin", "--inh-caps=-net_admin"])
        .arg(program("ceilometer-collector-ha"));
    let process = Process::start(
        command.arg("--config-file").arg(config),
        &site.path("collector.log"),
    );
    site.wait_for_health(Daemon::Collector);
    process
}

/// Runs `--check` for a node that also publishes to the broker.
fn node(site: &Loopback, transport: &str) -> DiagnosticReport {
    let pipeline = site.path("pipeline_ha.yaml");
    let text = fs::read_to_string(&pipeline).unwrap();
    let url = site.url();
    let both = format!("{url}', 'notifier://?topic={TOPIC}");
    let config = site.path("both.yaml");
    fs::write(&config, text.replace(&url, &both)).unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    command
        .env("OS_DEFAULT__TRANSPORT_URL", transport)
        .env("OS_DEFAULT__PIPELINE_CFG_FILE", &config);
    DiagnosticReport::by(
        command
            .arg("--check")
            .arg("--config-file")
            .arg(site.path("agent.conf")),
    )
}

#[test]
fn outside_observe_mode_doctor_fails_unless_somebody_is_notified() {
    let site = Loopback::new();
    let _collector = site.collector();
    for (options, expected) in [
        ("mode = observe", None),
        ("mode = approve", Some("fail")),
        ("cluster_modes = east:auto", Some("fail")),
        ("mode = approve\nprometheus_alerts = true", None),
        ("mode = approve\nwebhook_url_file = webhook", None),
        (
            "mode = approve\nmail_to = ops@example.org\nsmtp_host = localhost",
            None,
        ),
    ] {
        let report = doctor(
            &site.collector_config(&format!("[decider]\n{options}")),
            &[],
        )
        .json;
        let findings = report["findings"].as_array().unwrap();
        let finding = findings
            .iter()
            .find(|finding| finding["code"] == "nobody_told");
        let verdict = finding.and_then(|finding| finding["verdict"].as_str());
        assert_eq!(verdict, expected, "{options}");
    }
}

#[test]
fn doctor_passes_a_healthy_controller_and_reports_each_fault() {
    let server = Server::start();
    let site = Loopback::new();
    let (transport, keys) = (server.url(), site.path("keys"));
    let lines = format!(
        "host_keys_file = {}\n[DEFAULT]\ntransport_url = {transport}",
        keys.display()
    );
    let config = site.collector_config(&lines);
    fs::set_permissions(&config, Permissions::from_mode(0o640)).unwrap();
    let key = |arguments: &[&str]| {
        let mut command = Command::new(program("compute-ha"));
        run(command
            .arg("key")
            .args(arguments)
            .arg("--config-file")
            .arg(&config))
    };
    key(&["rotate"]);
    let running = collector(&site, &config);
    let agent = site.agent();
    site.wait_for_agent(0);
    let queue = format!("{TOPIC}.sample");
    let consumed = format!("broker_connected{{topic=\"{TOPIC}\"}}");
    wait_for("the topic to be consumed", || {
        (site.metric(Daemon::Collector, &consumed) == 1).then_some(())
    });

    let report = doctor(&config, &[]);
    assert_eq!(report.with("fail"), [""; 0], "{:#}", report.json);
    report.expect(("database", ""), "pass", "SQLite", "");
    report.expect(("schema", ""), "pass", "version", "");
    report.expect(("ids", ""), "pass", "64 bits", "");
    report.expect(("collector", ""), "pass", "ready", "");
    report.expect(("host", ""), "pass", "1 host reporting", "");
    report.expect(("ways", &site.url()), "pass", "1 host", "");
    report.expect(("clock", "the hosts"), "pass", "no clock", "");
    report.expect(("clock", "this machine"), "pass", "the database's", "");
    report.expect(
        ("queue", &queue),
        "pass",
        "0 messages waiting, 1 consumer",
        "",
    );
    report.expect(("quarantine", ""), "pass", "no quarantined messages", "");
    let without_key = report.expect(
        ("key", "the hosts"),
        "warn",
        "1 of 1 hosts use no host key",
        "key issue",
    );
    assert_eq!(without_key["hosts"]["named"][0], HOST);
    let rmem_max = fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap();
    if rmem_max.trim().parse::<u32>().unwrap() < 26_214_400 {
        report.expect(
            ("buffer", ""),
            "warn",
            "of the requested 26214400-byte",
            "net.core.rmem_max",
        );
    }
    let report = node(&site, &transport);
    report.expect(("broker", ""), "pass", "accepts messages", "");
    report.expect(("queue", &queue), "pass", "waiting, 1 consumer", "");

    // RabbitMQ reports a memory alarm only to connections that publish.
    server.memory_alarm(true);
    for report in [doctor(&config, &[]), node(&site, &transport)] {
        report.expect(("broker", ""), "fail", "blocking publishers: ", "alarm");
    }
    server.memory_alarm(false);
    let wrong = transport.replace("p%40ss", "other");
    let report = doctor(&config, &[("OS_DEFAULT__TRANSPORT_URL", &wrong)]);
    report.expect(
        ("broker", ""),
        "fail",
        "wrong password or unknown user",
        "correct the user and password",
    );

    // One message that cannot be decoded, and one that cannot be stored.
    Client::of(&server).publish(&[b"{}".to_vec()]);
    let mut infinite = reading("sender", 1);
    infinite.sample.volume = Volume::Float(f64::INFINITY);
    site.send(&signed(&infinite));
    // A host whose clock is behind by more than the tolerance.
    let mut late = reading("late", 1);
    late.sample.timestamp =
        UtcTime::from_unix_micros(late.sample.timestamp.unix_micros() - 9_000_000_000);
    site.store_one(&late);
    for observer in ["quiet", "silent", "twin"] {
        site.store_one(&reading(observer, 1));
    }
    wait_for("both to be quarantined", || {
        let quarantined = server.queue_length(&format!("{TOPIC}.quarantine"));
        (quarantined == Some(1) && site.number("SELECT count(*) FROM ha_quarantine") == 1)
            .then_some(())
    });
    let lock = Lock::hold(&site.database());
    site.wait_for_unready(Daemon::Collector, "writes failing");
    let report = doctor(&config, &[]);
    report.expect(
        ("collector", ""),
        "fail",
        "database writes failing",
        "readyz",
    );
    lock.release();

    assert!(agent.terminate().success());
    assert!(running.terminate().success());
    change(
        &site.database(),
        "INSERT INTO ha_path_stored (observer, path, epoch, seq, received_at) SELECT observer, 'udp://dead', epoch, seq, received_at - 3600000000 FROM ha_path WHERE observer = 'quiet';
         UPDATE ha_path_stored SET received_at = received_at - 3600000000 WHERE observer = 'silent';
         UPDATE ha_state_stored SET received_at = received_at - 3600000000 WHERE observer = 'silent';
         DELETE FROM ha_collector;
         UPDATE ha_observer_stored SET rival_epoch = epoch - 1, rival_at = received_at WHERE observer = 'twin';",
    );
    key(&["rotate"]);
    let report = doctor(&config, &[]);
    report.expect(
        ("collector", ""),
        "warn",
        "failed to query the collector",
        "start ceilometer-collector-ha",
    );
    report.expect(
        ("queue", &queue),
        "fail",
        "0 consumers",
        "start the collector",
    );
    report.expect(
        ("queue", &format!("{TOPIC}.quarantine")),
        "warn",
        "1 message could",
        "rabbitmqadmin",
    );
    report.expect(
        ("quarantine", ""),
        "warn",
        "1 message could not be stored",
        "quarantine list",
    );
    report.expect(("host", ""), "fail", "silent", "--check");
    report.expect(
        ("ways", "udp://dead"),
        "warn",
        "although another path does: quiet",
        "firewall",
    );
    report.expect(("identity", ""), "fail", "twin", "a unique");
    report.expect(("clock", "the hosts"), "fail", "late 3 h behind", "NTP");
    report.expect(
        ("key", "key 1"),
        "warn",
        "unused, but still accepted",
        "key retire 1",
    );
    fs::set_permissions(&keys, Permissions::from_mode(0o644)).unwrap();
    let report = doctor(&config, &[("OS_DATABASE__METERING_TIME_TO_LIVE", "60")]);
    report.expect(
        ("key", ""),
        "fail",
        "mode 644",
        "this collector cannot start",
    );
    report.expect(("retention", ""), "warn", "60 s", "480 or more");

    server.stop_app();
    change(
        &site.database(),
        "INSERT INTO ha_schema VALUES (99, 'the future', 0)",
    );
    let report = doctor(&config, &[]);
    report.expect(("broker", ""), "fail", "refused", "transport_url");
    report.expect(("schema", ""), "fail", "version 99", "upgrade the package");
    let older = "DELETE FROM ha_schema WHERE version > 1; UPDATE ha_schema SET version = 0";
    change(&site.database(), older);
    doctor(&config, &[]).expect(("schema", ""), "fail", "version 0", "dbsync");
}

#[test]
fn doctor_reports_sample_id_exhaustion_and_an_unreachable_database() {
    let mut server = mariadb::Server::start();
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("ha.conf");
    let text = format!(
        "[DEFAULT]\nstate_path = state\n[database]\nconnection = {}\n[collector]\nhttp_listen =\n",
        server.url()
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("ceilometer-collector-ha"));
    run(command.args(["dbsync", "--config-file"]).arg(&config));
    doctor(&config, &[]).expect(("database", ""), "pass", "MariaDB", "");
    server.sql(
        "ALTER TABLE sample MODIFY id INT NOT NULL AUTO_INCREMENT; \
         INSERT INTO sample (id) VALUES (2147480000)",
    );
    let report = doctor(&config, &[]);
    report.expect(
        ("ids", ""),
        "fail",
        "0.0 % of its IDs left",
        "dbsync --widen",
    );
    report.expect(
        ("host", ""),
        "warn",
        "no host has reported",
        "ceilometer-polling-ha",
    );
    report.expect(
        ("secret", config.to_str().unwrap()),
        "warn",
        "[database] connection",
        "chmod",
    );
    assert!(!report.json.to_string().contains("p%40ss"));
    server.stop();
    let report = doctor(&config, &[]);
    report.expect(
        ("database", ""),
        "fail",
        "failed to connect to the database",
        "check the database server",
    );
}
