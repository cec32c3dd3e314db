//! `compute-ha doctor` beside a real collector, a real message broker and real databases: nothing fails where all
//! is well, and each thing that is broken is named with what to do.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::broker::{Client, TOPIC};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::site::{Daemon, HOST, Lock, Site, reading, signed};
use crate::support::told::Told;
use crate::support::{mariadb, program, run, sqlite3, wait_for};
use ceilometer_ha::model::{UtcTime, Volume};

/// What a doctor says who has this configuration and these variables.
fn doctor(config: &Path, environment: &[(&str, &str)]) -> Told {
    let mut command = Command::new(program("compute-ha"));
    command.envs(environment.iter().copied());
    Told::by(command.arg("doctor").arg("--config-file").arg(config))
}

/// Runs statements on an SQLite database.
#[track_caller]
fn change(database: &Path, sql: &str) {
    run(sqlite3(database).arg(sql));
}

/// A collector that consumes from a broker, and that may not force its receive buffer.
fn collector(site: &Site, config: &Path) -> Process {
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

/// The check of a node that publishes to the broker as well.
fn node(site: &Site, transport: &str) -> Told {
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
    Told::by(
        command
            .arg("--check")
            .arg("--config-file")
            .arg(site.path("agent.conf")),
    )
}

#[test]
fn a_controller_and_its_broker_are_well_or_named_with_what_ails_them() {
    let server = Server::start();
    let site = Site::new();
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

    let told = doctor(&config, &[]);
    assert_eq!(told.with("fail"), [""; 0], "{:#}", told.json);
    told.expect(("database", ""), "pass", "SQLite", "");
    told.expect(("schema", ""), "pass", "version", "");
    told.expect(("ids", ""), "pass", "64 bits", "");
    told.expect(("collector", ""), "pass", "ready", "");
    told.expect(("host", ""), "pass", "1 host reporting", "");
    told.expect(("ways", &site.url()), "pass", "1 host", "");
    told.expect(("clock", "the hosts"), "pass", "no clock", "");
    told.expect(("clock", "this machine"), "pass", "the database's", "");
    told.expect(
        ("queue", &queue),
        "pass",
        "0 messages waiting, 1 consumer",
        "",
    );
    told.expect(("quarantine", ""), "pass", "no quarantined messages", "");
    let unproven = told.expect(
        ("key", "the hosts"),
        "warn",
        "1 of 1 hosts use no host key",
        "key issue",
    );
    assert_eq!(unproven["hosts"]["named"][0], HOST);
    let most = fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap();
    if most.trim().parse::<u32>().unwrap() < 26_214_400 {
        told.expect(
            ("buffer", ""),
            "warn",
            "of the requested 26214400-byte",
            "net.core.rmem_max",
        );
    }
    let told = node(&site, &transport);
    told.expect(("broker", ""), "pass", "accepts messages", "");
    told.expect(("queue", &queue), "pass", "waiting, 1 consumer", "");

    // A broker that is short of memory says so only to who publishes.
    server.memory_alarm(true);
    for told in [doctor(&config, &[]), node(&site, &transport)] {
        told.expect(("broker", ""), "fail", "blocking publishers: ", "alarm");
    }
    server.memory_alarm(false);
    let wrong = transport.replace("p%40ss", "other");
    let told = doctor(&config, &[("OS_DEFAULT__TRANSPORT_URL", &wrong)]);
    told.expect(
        ("broker", ""),
        "fail",
        "wrong password or unknown user",
        "correct the user and password",
    );

    // What could not be read, and what could not be stored.
    Client::of(&server).publish(&[b"{}".to_vec()]);
    let mut endless = reading("sender", 1);
    endless.sample.volume = Volume::Float(f64::INFINITY);
    site.send(&signed(&endless));
    // A host whose clock is behind by more than is believed.
    let mut late = reading("late", 1);
    late.sample.timestamp =
        UtcTime::from_unix_micros(late.sample.timestamp.unix_micros() - 9_000_000_000);
    site.store_one(&late);
    for observer in ["quiet", "silent", "twin"] {
        site.store_one(&reading(observer, 1));
    }
    wait_for("both to be put aside", || {
        let put_aside = server.queue_length(&format!("{TOPIC}.quarantine"));
        (put_aside == Some(1) && site.number("SELECT count(*) FROM ha_quarantine") == 1)
            .then_some(())
    });
    let lock = Lock::hold(&site.database());
    site.wait_for_unready(Daemon::Collector, "writes failing");
    let told = doctor(&config, &[]);
    told.expect(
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
        "INSERT INTO ha_path (observer, path, epoch, seq, received_at) SELECT observer, 'udp://dead', epoch, seq, received_at - 3600000000 FROM ha_path WHERE observer = 'quiet';
         UPDATE ha_path SET received_at = received_at - 3600000000 WHERE observer = 'silent';
         UPDATE ha_state SET received_at = received_at - 3600000000 WHERE observer = 'silent';
         DELETE FROM ha_collector;
         UPDATE ha_observer SET rival_epoch = epoch - 1, rival_at = received_at WHERE observer = 'twin';",
    );
    key(&["rotate"]);
    let told = doctor(&config, &[]);
    told.expect(
        ("collector", ""),
        "warn",
        "failed to query the collector",
        "start ceilometer-collector-ha",
    );
    told.expect(
        ("queue", &queue),
        "fail",
        "0 consumers",
        "start the collector",
    );
    told.expect(
        ("queue", &format!("{TOPIC}.quarantine")),
        "warn",
        "1 message could",
        "rabbitmqadmin",
    );
    told.expect(
        ("quarantine", ""),
        "warn",
        "1 message could not be stored",
        "quarantine list",
    );
    told.expect(("host", ""), "fail", "silent", "--check");
    told.expect(
        ("ways", "udp://dead"),
        "warn",
        "although another path does: quiet",
        "firewall",
    );
    told.expect(("identity", ""), "fail", "twin", "a unique");
    told.expect(("clock", "the hosts"), "fail", "late 3 h behind", "NTP");
    told.expect(
        ("key", "key 1"),
        "warn",
        "unused, but still accepted",
        "key retire 1",
    );
    fs::set_permissions(&keys, Permissions::from_mode(0o644)).unwrap();
    let told = doctor(&config, &[("OS_DATABASE__METERING_TIME_TO_LIVE", "60")]);
    told.expect(
        ("key", ""),
        "fail",
        "mode 644",
        "this collector cannot start",
    );
    told.expect(("retention", ""), "warn", "60 s", "480 or more");

    server.stop_app();
    change(
        &site.database(),
        "INSERT INTO ha_schema VALUES (99, 'the future', 0)",
    );
    let told = doctor(&config, &[]);
    told.expect(("broker", ""), "fail", "refused", "transport_url");
    told.expect(("schema", ""), "fail", "version 99", "upgrade the package");
    let older = "DELETE FROM ha_schema WHERE version > 1; UPDATE ha_schema SET version = 0";
    change(&site.database(), older);
    doctor(&config, &[]).expect(("schema", ""), "fail", "version 0", "dbsync");
}

#[test]
fn a_database_that_runs_out_of_numbers_or_is_gone_is_named() {
    let mut server = mariadb::Server::start();
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("ha.conf");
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
    let told = doctor(&config, &[]);
    told.expect(
        ("ids", ""),
        "fail",
        "0.0 % of its IDs left",
        "dbsync --widen",
    );
    told.expect(
        ("host", ""),
        "warn",
        "no host has reported",
        "ceilometer-polling-ha",
    );
    told.expect(
        ("secret", config.to_str().unwrap()),
        "warn",
        "[database] connection",
        "chmod",
    );
    assert!(!told.json.to_string().contains("p%40ss"));
    server.stop();
    let told = doctor(&config, &[]);
    told.expect(
        ("database", ""),
        "fail",
        "failed to connect to the database",
        "check the database server",
    );
}
