//! Tests the programs as installed by `cargo install`, running outside the checkout against MySQL 8.4 and RabbitMQ 4.

use std::fs;
use std::process::Command;

use serde_json::Value as Json;

use crate::support::one_node::{Family, HOST, OneNode, verdict};
use crate::support::process::Process;
use crate::support::{LIMIT, mariadb, rabbitmq, relay, run, wait_for_value, wait_within};

/// Where `make test-servers` installs the programs.
const INSTALLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/installed/bin");

#[test]
fn installed_programs_report_storage_loss_through_rabbitmq_4_and_mysql_8_4() {
    let lab = OneNode::new();
    run(Command::new("cp")
        .args(["-r", INSTALLED])
        .arg(lab.path("bin")));
    let database = mariadb::Server::start_mysql("8.4", &[]);
    let broker = rabbitmq::Server::start_version_4(&[]);
    let address = format!("{}:5672", Family::V4.controller_mgmt());
    relay::open(&lab.network("ctl"), address.parse().unwrap(), broker.port());

    let installed = |namespace: &str, name: &str| {
        let mut command = lab.command(namespace, &lab.path("bin").join(name));
        command.current_dir(lab.folder.path());
        command
    };
    run(installed("ctl", "compute-ha").args(["init", "--output", "etc"]));
    let pipeline = lab.path("etc/pipeline_ha.yaml");
    let starter = fs::read_to_string(&pipeline).unwrap();
    fs::write(
        pipeline,
        starter.replace("- udp://?format=compact\n", "- notifier://\n"),
    )
    .unwrap();
    let configured = |namespace: &str, name: &str| {
        let mut command = installed(namespace, name);
        command
            .args(["--config-file", "etc/ceilometer_ha.conf"])
            .env("OS_DEFAULT__STATE_PATH", lab.path(namespace))
            .env("OS_DEFAULT__TRANSPORT_URL", rabbitmq::url_at(&address))
            .env("OS_DATABASE__CONNECTION", database.url());
        command
    };
    run(configured("ctl", "ceilometer-collector-ha").arg("dbsync"));
    let mut collector = configured("ctl", "ceilometer-collector-ha");
    let _collector = Process::start(&mut collector, &lab.path("collector.log"));
    let mut agent = configured("node", "ceilometer-polling-ha");
    agent
        .env("OS_DEFAULT__HOST", HOST)
        .env("OS_COMPUTE__LIBVIRT_URI", "test:///default")
        .env(
            "OS_COMPUTE__STORAGE_SERVER_ADDRESS",
            Family::V4.gateways().join(","),
        );
    let _agent = Process::start(&mut agent, &lab.path("agent.log"));

    let shown = || {
        let status = run(configured("ctl", "compute-ha").args(["status", "--format", "json"]));
        let status: Json = serde_json::from_str(&status).unwrap();
        verdict(&status["hosts"][0]).to_owned()
    };
    wait_for_value("reachable storage", &"reachable".to_owned(), shown);
    lab.inside("switch", "ip link set gw1 down; ip link set gw2 down");
    wait_for_value("lost storage", &"lost".to_owned(), shown);
    let zeros = "SELECT count(*) FROM sample s JOIN meter m ON m.id = s.meter_id \
                 WHERE m.name = 'storage_connectivity' AND s.volume = 0";
    // By default the history gets one sample every 30 s.
    wait_within(LIMIT * 2, "the loss in the history", || {
        (database.number(zeros) > 0).then_some(()).ok_or_else(shown)
    });
}
