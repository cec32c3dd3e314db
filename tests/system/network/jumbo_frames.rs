//! A switch that silently drops jumbo frames.

use serde_json::{Value, json};

use crate::support::namespace_fleet::words;
use crate::support::one_node::{AgentConfig, Family, OneNode, verdict};
use crate::support::{query, status, wait_for_value};

/// The current `storage_gateway.mtu` readings, by gateway.
fn mtu_readings(lab: &OneNode) -> Vec<Value> {
    let sql = "SELECT metadata ->> 'gateway' AS gateway, metadata ->> 'mtu' AS mtu, CAST(value AS INTEGER) AS value \
               FROM ha_present WHERE meter = 'storage_gateway.mtu' ORDER BY resource";
    query(&lab.database(), sql)
}

fn lab_with_jumbo_frames() -> OneNode {
    let lab = OneNode::new();
    for namespace in ["node", "gw1", "gw2", "ctl"] {
        lab.inside(namespace, "ip link set st0 mtu 9000");
        lab.inside("switch", &format!("ip link set {namespace} mtu 9000"));
    }
    lab
}

#[test]
fn verdicts_arrive_when_the_switch_drops_jumbo_frames() {
    let lab = lab_with_jumbo_frames();
    lab.inside("switch", "ip link set ctl mtu 1300");
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec!["udp://10.77.1.254:4953".to_owned()];
    let _agent = lab.agent(&wanted);
    lab.wait_for_node("reachable storage", |node| verdict(node) == "reachable");
    lab.silence("gw1", true);
    lab.silence("gw2", true);
    lab.wait_for_node("lost storage", |node| verdict(node) == "lost");
}

#[test]
fn full_size_pings_detect_dropped_jumbo_frames_and_the_recovery() {
    let mut lab = lab_with_jumbo_frames();
    lab.join("gw3", "13");
    lab.silence("gw3", true);
    lab.inside("switch", "ip link set gw1 mtu 1500");
    let _collector = lab.collector();
    // gw1 is behind the faulty port, gw2 is healthy and gw3 is down.
    let gateways = ["10.77.1.11", "10.77.1.12", "fd77:1::11", "fd77:1::12"];
    let mut wanted = AgentConfig::new(&[&gateways[..], &["10.77.1.13"]].concat());
    wanted.meters = "[storage_connectivity, compute.heartbeat]";
    let _agent = lab.agent(&wanted);
    let expected = |values: [u8; 4]| -> Vec<Value> {
        let row = |(gateway, value)| json!({"gateway": gateway, "mtu": 9000, "value": value});
        gateways.into_iter().zip(values).map(row).collect()
    };
    wait_for_value("the fault", &expected([0, 1, 0, 1]), || mtu_readings(&lab));
    let problems = &status(&lab.path("collector.conf")).unwrap()["problems"];
    let mut named: Vec<&Value> = problems.as_array().unwrap().iter().collect();
    named.retain(|problem| words(problem).contains("full MTU (9000 bytes)"));
    assert_eq!(named.len(), 2, "{problems:#}");
    lab.inside("switch", "ip link set gw1 mtu 9000");
    wait_for_value("the repair", &expected([1; 4]), || mtu_readings(&lab));
    let verdicts = lab.verdicts();
    assert!(
        verdicts.contains(&1.0) && !verdicts.contains(&0.0),
        "{verdicts:?}"
    );
}
