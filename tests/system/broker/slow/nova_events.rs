//! Publishes sequences of Nova notifications on Nova's own virtual host, and checks the output of `compute-ha events`.

use std::process::Command;

use ha_support::clock;
use lapin::options::QueueDeclareOptions;
use serde_json::{Value, json};

use crate::support::broker::Client;
use crate::support::loopback::Loopback;
use crate::support::rabbitmq::Server;
use crate::support::{program, run, wait_for_value};

#[test]
fn events_describe_reverted_migrations_failed_attempts_and_service_changes() {
    let instance = |event: &str, name: &str, publisher: &str, host: Option<&str>| {
        let payload = json!({"uuid": name, "display_name": name, "host": host});
        json!({"event_type": event, "publisher_id": format!("nova-compute:{publisher}"), "payload": payload})
    };
    let service = |event: &str, forced_down: bool, disabled: bool, reason: Option<&str>| {
        let payload = json!({"nova_object.data": {
            "binary": "nova-compute", "host": "n3",
            "forced_down": forced_down, "disabled": disabled, "disabled_reason": reason,
        }});
        json!({"event_type": event, "publisher_id": "nova-compute:n3", "payload": payload})
    };
    let update =
        |forced_down, disabled, reason| service("service.update", forced_down, disabled, reason);
    let (n1, n2) = (Some("n1"), Some("n2"));
    // Each notification, and the event that it should yield.
    #[rustfmt::skip]
    let sequence = [
        (instance("instance.resize.end", "a", "n1", n2), "instance a was migrated from n1 to n2"),
        (instance("instance.resize_revert.end", "a", "n1", n1), "the resize or migration of instance a was reverted, back to n1"),
        (instance("compute.instance.resize.revert.end", "a", "n1", n1), ""),
        (instance("compute.instance.resize.confirm.end", "b", "n1", n2), "the migration of instance b to n2 was confirmed"),
        (instance("instance.resize.error", "b", "n1", n2), "an attempt to resize or migrate instance b failed"),
        (instance("instance.create.error", "c", "n1", n1), ""),
        (instance("instance.create.end", "c", "n2", n2), "instance c was created on n2"),
        (instance("instance.create.error", "d", "n1", n1), "an attempt to create instance d on n1 failed"),
        (instance("instance.delete.end", "d", "api", None), "instance d was deleted"),
        (instance("instance.shelve_offload.end", "e", "n1", None), "instance e was shelved and removed from n1"),
        (instance("instance.unshelve.end", "e", "n2", n2), "instance e was unshelved on n2"),
        (instance("compute.instance.live.migration.abort.end", "f", "n1", n1), "the live migration of instance f from n1 was aborted"),
        (instance("instance.live_migration_rollback.end", "f", "n1", n1), ""),
        (instance("instance.live_migration_rollback.end", "g", "n1", n1), "instance g could not be migrated"),
        (update(false, false, None), "n3 is enabled and not forced down"),
        (update(true, false, None), "n3 was forced down"),
        (update(true, true, None), "n3 was disabled"),
        (update(true, true, Some("evacuation failed")), "n3 remains disabled: evacuation failed"),
        (update(true, true, Some("evacuation failed")), ""),
        (update(false, true, Some("evacuation failed")), "n3 is no longer forced down"),
        (update(false, false, None), "n3 was enabled"),
        (update(true, true, Some("fan")), "n3 was forced down; n3 was disabled: fan"),
        (service("service.delete", true, true, None), "the compute service of n3 was deleted"),
    ];

    let (server, site) = (Server::start(), Loopback::new());
    let url = server.url();
    let collector = site.collector_with(&format!(
        "notifier = no\nnotification_topics = notifications\n[DEFAULT]\ntransport_url = {url}-other\nnova_control_exchange = east\n\
         [notification]\nmessaging_urls = kafka://unsupported\nmessaging_urls = {url}"
    ));
    collector.wait_for_log("no east exchange");
    let client = Client::of(&server);
    client.declare_at("east", "ceilometer", QueueDeclareOptions::default());
    collector.wait_for_log("listening to Nova's notifications");
    let start = clock::utc().before(600.0);
    let bodies = (0_u8..).zip(&sequence).map(|(index, (message, _))| {
        let mut message = message.clone();
        message["message_id"] = index.to_string().into();
        message["timestamp"] = start.before(f64::from(100 - index)).to_sql_text().into();
        message.to_string().into_bytes()
    });
    client.publish_at("east", "notifications.info", &Vec::from_iter(bodies));

    let expected = sequence
        .iter()
        .rev()
        .map(|(_, description)| (*description).to_owned());
    let expected: Vec<String> = expected
        .filter(|description| !description.is_empty())
        .collect();
    wait_for_value("the events", &expected, || {
        let mut command = Command::new(program("compute-ha"));
        command.args(["events", "--format", "json", "--config-file"]);
        let events = run(command.arg(site.path("collector.conf")));
        let events: Vec<Value> = serde_json::from_str(&events).unwrap();
        let events = events
            .iter()
            .filter(|event| event["kind"] == "notification");
        events
            .map(|event| event["words"].as_str().unwrap().to_owned())
            .collect()
    });
}
