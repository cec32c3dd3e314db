//! A three-node RabbitMQ cluster with quorum queues, as on typical OpenStack controllers.

use ha_config::pipeline::DeliveryPolicy;

use crate::support::loopback::{Daemon, Loopback};
use crate::support::publishing::{Publishing, TOPIC};
use crate::support::rabbitmq::{Server, url_of_cluster};
use crate::support::wait_until;

const QUORUM: &str = "rabbit_quorum_queue = true";

#[test]
fn killing_a_cluster_node_loses_no_readings() {
    let mut members = Server::start_cluster();
    let running = members[0].eval("length(rabbit_nodes:all_running())");
    assert_eq!(running, "3");
    let (url, site) = (url_of_cluster(&members), Loopback::new());
    let _collector = site.collector_with(&format!(
        "topics = {TOPIC}\n[DEFAULT]\ntransport_url = {url}\n[oslo_messaging_rabbit]\n{QUORUM}"
    ));
    wait_until("the topic to be consumed", || {
        let name = format!("broker_connected{{topic=\"{TOPIC}\"}}");
        let connected = site.metric(Daemon::Collector, &name);
        (connected == 1).then_some(()).ok_or(connected.to_string())
    });
    let mut publishing = Publishing::start(&url, QUORUM, DeliveryPolicy::Queue(1024));
    publishing.push(50);
    let events = publishing.wait("all to be confirmed", |events| events.confirmed == 50);

    let connected = events.members.last().expect("a member");
    let is_connected = |member: &Server| connected.ends_with(&format!(":{}", member.port()));
    let dying = members
        .iter()
        .position(is_connected)
        .expect("one of the three");
    members.remove(dying).kill();
    publishing.push(50);
    publishing.wait("all to be confirmed again", |events| {
        events.confirmed == 100
    });
    wait_until("all to be stored", || {
        let stored = site.number("SELECT count(*) FROM sample");
        (stored == 100).then_some(()).ok_or(stored.to_string())
    });
    site.assert_no_duplicate_samples();
}
