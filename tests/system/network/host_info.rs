//! `compute.host`: the boot ID, system UUID and addresses that reach the collector.

use std::fs;

use serde_json::{Value, json};

use crate::support::one_node::{AgentConfig, HOST, OneNode};
use crate::support::process::Process;
use crate::support::{program, query, wait_until};

const ADDRESSES: [&str; 4] = [
    "10.77.1.2/24",
    "10.77.2.2/24",
    "fd77:1::2/64",
    "fd77:2::2/64",
];

/// Waits until the current metadata of a meter satisfies the condition.
#[track_caller]
fn wait_for_metadata(lab: &OneNode, meter: &str, is: impl Fn(&Value) -> bool) -> Value {
    let sql =
        format!("SELECT metadata FROM ha_present WHERE meter = '{meter}' AND resource = '{HOST}'");
    wait_until(meter, || {
        let rows = query(&lab.database(), &sql);
        let text = rows.first().and_then(|row| row["metadata"].as_str());
        let metadata: Value = serde_json::from_str(text.ok_or("no reading")?).unwrap();
        is(&metadata)
            .then(|| metadata.clone())
            .ok_or(metadata.to_string())
    })
}

#[test]
fn the_host_reports_its_identity_and_only_its_own_addresses() {
    let lab = OneNode::new();
    lab.inside(
        "node",
        "for bridge in virbr0 docker0 br-0123456789ab br-ex; do ip link add $bridge type bridge; done
         ip addr add 192.168.122.1/24 dev virbr0; ip addr add 172.17.0.1/16 dev docker0
         ip addr add 172.18.0.1/16 dev br-0123456789ab; ip addr add 10.9.9.9/24 dev lo
         ip addr add 10.77.2.100/24 dev mg0; ip addr add 10.77.3.100/32 dev mg0
         ip addr add 169.254.1.2/16 dev mg0; ip addr add fd77:2::100/128 dev mg0 nodad
         ip addr add fd77:2::101/64 dev mg0 nodad preferred_lft 0",
    );
    let _collector = lab.collector();
    fs::write(
        lab.path("system_uuid"),
        "4C4C4544-0042-3510-8052-B4C04F564433\n",
    )
    .unwrap();
    let config = lab.agent_config(&AgentConfig::new(&["10.77.1.11"]));
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    command.arg("--config-file").arg(config);
    command.env("RUNTIME_DIRECTORY", lab.folder.path());
    let _agent = Process::start(&mut command, &lab.path("agent.log"));

    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let host = wait_for_metadata(&lab, "compute.host", |_| true);
    assert_eq!(host["addresses"], json!(ADDRESSES));
    assert_eq!(host["boot_id"], boot_id.trim());
    assert_eq!(host["system_uuid"], "4c4c4544-0042-3510-8052-b4c04f564433");
    assert_eq!(host["interval"], 30.0);
    let heartbeat = wait_for_metadata(&lab, "compute.heartbeat", |_| true);
    assert_eq!(heartbeat["boot_id"], boot_id.trim());

    // A network manager removes the address of a link that lost its carrier.
    lab.inside("switch", "ip link set node down");
    lab.inside(
        "node",
        "ip addr del 10.77.1.2/24 dev st0; ip addr add 10.1.0.2/24 dev br-ex",
    );
    let expected = json!([&["10.1.0.2/24"], &ADDRESSES[..]].concat());
    wait_for_metadata(&lab, "compute.host", |host| host["addresses"] == expected);

    // Once the link has a carrier again, the address removal is reported.
    lab.inside("switch", "ip link set node up");
    let expected = json!([&["10.1.0.2/24"], &ADDRESSES[1..]].concat());
    wait_for_metadata(&lab, "compute.host", |host| host["addresses"] == expected);
}

#[test]
fn the_host_reports_from_where_it_reaches_ceph_unless_that_address_may_move() {
    let lab = OneNode::new();
    lab.inside(
        "node",
        "ip addr add 10.9.0.2/32 dev lo; ip route add 10.8.0.0/24 via 10.77.1.11 src 10.9.0.2",
    );
    let _collector = lab.collector();
    let config = lab.agent_config(&AgentConfig::new(&[
        "ceph://10.8.0.1:3300",
        "ceph://[fd77:1::11]:3300",
    ]));
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    let _agent = Process::start(
        command.arg("--config-file").arg(config),
        &lab.path("agent.log"),
    );
    let wait_for_address = |address: &str| {
        wait_for_metadata(&lab, "compute.host", |host| {
            host["addresses"]
                .as_array()
                .unwrap()
                .contains(&json!(address))
        })
    };
    let host = wait_for_address("10.9.0.2/32");
    assert_eq!(host["ceph_monitors"], json!(["10.8.0.1", "fd77:1::11"]));
    assert_eq!(host["ceph_sources"], json!(["10.9.0.2", "fd77:1::2"]));

    // The running clients keep their address when the route is withdrawn.
    lab.inside("node", "ip route replace default via 10.77.2.1; ip route del 10.8.0.0/24; ip addr add 10.1.0.2/24 dev mg0");
    assert_eq!(
        wait_for_address("10.1.0.2/24")["ceph_sources"],
        host["ceph_sources"]
    );

    // Linux prefers this virtual IP, because it is closer to the monitor's address.
    lab.inside("node", "ip addr add fd77:1::10/128 dev st0 nodad");
    let host = wait_for_metadata(&lab, "compute.host", |host| {
        host["ceph_sources"] == json!([])
    });
    assert_eq!(host["ceph_monitors"], json!([]));
    assert!(!host["addresses"].to_string().contains("fd77:1::10"));
}

#[test]
fn observer_reports_its_host_info_but_is_not_listed_as_a_compute_node() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&[]);
    wanted.meters = "[storage_connectivity, compute.heartbeat, host.connectivity]";
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    command.arg("--config-file").arg(lab.agent_config(&wanted));
    command.env("OS_DEFAULT__POLLING_NAMESPACES", "central");
    let _agent = Process::start(&mut command, &lab.path("agent.log"));
    wait_for_metadata(&lab, "compute.host", |host| {
        host["addresses"] == json!(ADDRESSES)
    });
    lab.wait_for_rounds(3);
    assert_eq!(lab.node(), None);
}
