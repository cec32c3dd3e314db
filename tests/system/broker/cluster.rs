//! A cluster of three brokers with quorum queues, as OpenStack's controllers have it.

use ceilometer_ha::pipeline::Policy;

use crate::support::publishing::{Publishing, TOPIC};
use crate::support::rabbitmq::{Server, url_of_cluster};
use crate::support::site::{Daemon, Site};
use crate::support::wait_until;

const QUORUM: &str = "rabbit_quorum_queue = true";

#[test]
fn a_member_that_dies_costs_no_reading() {
    let mut members = Server::start_cluster();
    let running = members[0].eval("length(rabbit_nodes:all_running())");
    assert_eq!(running, "3");
    let (url, site) = (url_of_cluster(&members), Site::new());
    let _collector = site.collector_with(&format!(
        "topics = {TOPIC}\n[DEFAULT]\ntransport_url = {url}\n[oslo_messaging_rabbit]\n{QUORUM}"
    ));
    wait_until("the topic to be consumed", || {
        let name = format!("broker_connected{{topic=\"{TOPIC}\"}}");
        let connected = site.metric(Daemon::Collector, &name);
        (connected == 1).then_some(()).ok_or(connected.to_string())
    });
    let mut publishing = Publishing::start(&url, QUORUM, Policy::Queue(1024));
    publishing.push(50);
    let told = publishing.wait("all to be confirmed", |told| told.confirmed == 50);

    let connected = told.members.last().expect("a member");
    let is_it = |member: &Server| connected.ends_with(&format!(":{}", member.port()));
    let dying = members.iter().position(is_it).expect("one of the three");
    members.remove(dying).kill();
    publishing.push(50);
    publishing.wait("all to be confirmed again", |told| told.confirmed == 100);
    wait_until("all to be stored", || {
        let stored = site.number("SELECT count(*) FROM sample");
        (stored == 100).then_some(()).ok_or(stored.to_string())
    });
    site.assert_nothing_twice();
}
