//! Delivery of spools written by released agents. `scripts/record-spool` makes the fixtures.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value as Json;

use crate::support::broker::Client;
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::publishing::QUEUE;
use crate::support::rabbitmq::Server;
use crate::support::releases::{fixture, fixture_path, releases_with};
use crate::support::{program, run, wait_until};

/// Starts an agent on a copy of the spool. The agent's clock is set to `time`, because it would otherwise discard the
/// readings as more than a day old.
fn start_agent(site: &Loopback, server: &Server, spool: &Path, time: &str) -> Process {
    let config = site.agent_config();
    let pipeline = site.path("pipeline_ha.yaml");
    let text = fs::read_to_string(&pipeline).unwrap();
    fs::write(
        pipeline,
        text.replace(&site.url(), "notifier://?policy=queue"),
    )
    .unwrap();
    let text = fs::read_to_string(&config).unwrap();
    fs::write(
        &config,
        format!("{text}[DEFAULT]\ntransport_url = {}\n", server.url()),
    )
    .unwrap();
    fs::create_dir_all(site.path("agent")).unwrap();
    run(Command::new("cp")
        .arg("-r")
        .arg(spool)
        .arg(site.path("agent")));
    let library = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]));
    let mut command = Command::new(program("ceilometer-polling-ha"));
    command
        .env("LD_PRELOAD", library.trim())
        .env("FAKETIME", format!("@{}", time[..19].replace('T', " ")))
        .envs([("DONT_FAKE_MONOTONIC", "1"), ("TZ", "UTC")]);
    Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    )
}

fn payload(body: &[u8]) -> Vec<Json> {
    let outer: Json = serde_json::from_slice(body).unwrap();
    let inner: Json = serde_json::from_str(outer["oslo.message"].as_str().unwrap()).unwrap();
    inner["payload"].as_array().unwrap().clone()
}

#[test]
fn spools_written_by_earlier_releases_are_delivered_completely() {
    let server = Server::start();
    let client = Client::of(&server);
    for release in &releases_with("spool") {
        let lines = fixture(release, "spool.jsonl");
        let expected: Vec<Json> = lines
            .lines()
            .map(|it| serde_json::from_str(it).unwrap())
            .collect();
        let time = expected.last().unwrap()["timestamp"].as_str().unwrap();
        let site = Loopback::new();
        let agent = start_agent(&site, &server, &fixture_path(release, "spool"), time);
        let mut delivered = Vec::new();
        for reading in &expected {
            let found = wait_until(&format!("{release}: {reading}"), || {
                while let Some(taken) = client.take(QUEUE) {
                    delivered.extend(payload(&taken.body));
                }
                let found = delivered
                    .iter()
                    .find(|it| it["message_id"] == reading["message_id"]);
                found.cloned().ok_or_else(|| agent.log())
            });
            for (name, value) in reading.as_object().unwrap() {
                assert_eq!(&found[name], value, "{release}: {name} of {reading}");
            }
        }
        assert!(agent.terminate().success());
    }
}
