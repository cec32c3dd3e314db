//! Tests `storage_network_paths`, which lists the publishers that send over the same network as a lost gateway.

use serde_json::{Value, json};

use crate::support::one_node::{AgentConfig, Family, OneNode};
use crate::support::{query, wait_for_value};

#[track_caller]
fn wait_for_verdict(lab: &OneNode, value: u8, paths: Option<&str>) {
    let sql = "SELECT CAST(value AS INTEGER) AS value, metadata ->> 'storage_network_paths' AS paths \
               FROM ha_present WHERE meter = 'storage_connectivity'";
    let paths = paths.map(|path| json!([path]).to_string());
    let expected: Vec<Value> = vec![json!({"value": value, "paths": paths})];
    wait_for_value("the verdict", &expected, || query(&lab.database(), sql));
}

fn check_storage_network_paths(family: Family, on_storage: &str) {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&family.gateways()[..1]);
    wanted.publishers.push(on_storage.to_owned());
    let _agent = lab.agent(&wanted);
    wait_for_verdict(&lab, 1, None);

    lab.silence("gw1", true);
    wait_for_verdict(&lab, 0, Some(on_storage));
    lab.silence("gw1", false);
    wait_for_verdict(&lab, 1, None);

    // Without a carrier the route remains, but the loss is certain, so the verdict lists no publishers.
    lab.inside("switch", "ip link set node down");
    wait_for_verdict(&lab, 0, None);
    lab.inside("switch", "ip link set node up");
    wait_for_verdict(&lab, 1, None);

    lab.silence("gw1", true);
    wait_for_verdict(&lab, 0, Some(on_storage));
    let (controller, router) = (family.controller_on_storage(), family.controller_mgmt());
    lab.inside("node", &format!("ip route add {controller} via {router}"));
    wait_for_verdict(&lab, 0, None);
}

#[test]
fn lost_verdict_lists_publishers_on_the_storage_network_v4() {
    check_storage_network_paths(Family::V4, "udp://10.77.1.254:4953");
}

#[test]
fn lost_verdict_lists_publishers_on_the_storage_network_v6() {
    check_storage_network_paths(Family::V6, "udp://[fd77:1::254]:4953");
}
