//! Real ICMP over real links, end to end from the agent to the database: how dead gateways, packet loss, ICMP errors
//! and cut paths are reported. See docs/reference/evidence.md.

use crate::support::loopback::series_value;
use crate::support::one_node::{AgentConfig, Family, OneNode, gateway, gateway_status, verdict};
use crate::support::process::Process;
use crate::support::{first_zero_after, query, volumes, wait_for, wall_clock};
use nix::sys::signal::Signal;

/// Starts a lab and waits until its node reaches both gateways.
fn healthy(family: Family, compute: &str) -> (OneNode, Process, Process) {
    let lab = OneNode::new();
    let collector = lab.collector();
    let agent = lab.agent(&AgentConfig::new(&family.gateways()).compute(compute));
    let [first, second] = family.gateways();
    lab.wait_for_node("both gateways to answer", |node| {
        verdict(node) == "reachable"
            && gateway_status(node, first) == "answered"
            && gateway_status(node, second) == "answered"
    });
    (lab, collector, agent)
}

fn gateways_die_and_come_back(family: Family) {
    let (lab, _collector, _agent) = healthy(family, "");
    let [first, second] = family.gateways();

    lab.silence("gw1", true);
    let node = lab.wait_for_node("one silent gateway", |node| {
        gateway_status(node, first) == "silent"
    });
    assert_eq!(verdict(&node), "reachable", "one of two is enough");
    assert_eq!(gateway_status(&node, second), "answered");
    assert_eq!(gateway(&node, first)["loss_ratio"], 1.0);
    assert_eq!(gateway(&node, second)["loss_ratio"], 0.0);
    assert!(gateway(&node, second)["rtt_us"].as_f64().unwrap() > 0.0);

    lab.silence("gw2", true);
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    lab.silence("gw1", false);
    lab.wait_for_node("storage to be back", |node| verdict(node) == "reachable");
    assert_eq!(lab.failures(), [], "a dead gateway is not a local fault");
}

#[test]
fn dead_gateways_are_detected_and_recover_v4() {
    gateways_die_and_come_back(Family::V4);
}

#[test]
fn dead_gateways_are_detected_and_recover_v6() {
    gateways_die_and_come_back(Family::V6);
}

#[test]
fn metrics_show_each_gateway_and_every_probe_result() {
    let (lab, _collector, _agent) = healthy(Family::V4, "");
    let [first, second] = Family::V4.gateways();
    lab.silence("gw1", true);
    let reject = "-p icmp --icmp-type echo-request -j REJECT --reject-with icmp-admin-prohibited";
    lab.inside("gw2", &format!("iptables -A INPUT {reject}"));
    lab.wait_for_node("one silent gateway and one that a filter guards", |node| {
        gateway_status(node, first) == "silent" && gateway_status(node, second) == "prohibited"
    });
    let probes = |scrape: &str, result: &str| {
        let labels = format!("pollster=\"storage_connectivity\",result=\"{result}\"");
        let start = format!("probes_total{{{labels},source=\"");
        let line = scrape.lines().find(|line| line.contains(&start));
        line.map_or(0.0, |line| {
            line.rsplit(' ').next().unwrap().parse().unwrap()
        })
    };
    let total = |scrape: &str, name: &str, label: &str| -> f64 {
        let lines = scrape
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(label));
        lines
            .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
            .sum()
    };
    let scrape = wait_for("a scrape between two rounds", || {
        let scrape = lab.inside("node", "curl -s http://127.0.0.1:9180/metrics");
        let rounds = total(
            &scrape,
            "ceilometer_ha_rounds_total",
            "storage_connectivity",
        );
        let counted = total(
            &scrape,
            "ceilometer_ha_probes_total",
            "storage_connectivity",
        );
        let is_shown = probes(&scrape, "silent") > 4.0 && probes(&scrape, "prohibited") > 4.0;
        (is_shown && counted == rounds * 8.0).then_some(scrape)
    });
    let answered = probes(&scrape, "answered");
    assert!(answered >= 2.0, "before");
    assert!(probes(&scrape, "spared") >= 3.0 * answered, "one is enough");
    assert_eq!(probes(&scrape, "not_sent"), 0.0);
    let source = scrape
        .split("ceilometer_ha_storage_reachable{source=\"")
        .nth(1)
        .unwrap();
    let source = source.split('"').next().unwrap();
    let of = |name: &str, gateway: &str| {
        series_value::<f64>(
            &scrape,
            &format!("{name}{{gateway=\"{gateway}\",source=\"{source}\"}}"),
        )
    };
    assert_eq!(
        (of("gateway_status", first), of("gateway_status", second)),
        (Some(1.0), Some(3.0))
    );
    assert_eq!(of("gateway_loss_ratio", first), Some(1.0));
    assert_eq!(of("gateway_rtt_seconds", first), None, "nothing came back");
    assert_eq!(
        series_value::<f64>(
            &scrape,
            &format!("storage_reachable{{source=\"{source}\"}}")
        ),
        Some(0.0)
    );
}

/// Lets `passes.len()` of every `every` probes through to a gateway and drops the rest.
fn drop_all_but(lab: &OneNode, family: Family, namespace: &str, every: u32, passes: &[u32]) {
    let (iptables, icmp, request) = (family.iptables(), family.icmp(), family.echo_request());
    // Each rule counts only the packets that reach it, so the modulus shrinks from rule to rule.
    let mut left = every;
    for _ in passes {
        let accept = format!("-m statistic --mode nth --every {left} --packet 0 -j ACCEPT");
        lab.inside(
            namespace,
            &format!("{iptables} -A INPUT -p {icmp} {request} {accept}"),
        );
        left -= 1;
    }
    lab.inside(
        namespace,
        &format!("{iptables} -A INPUT -p {icmp} {request} -j DROP"),
    );
}

fn loss_is_compared_with_the_accepted_ratio(family: Family) {
    let (lab, _collector, _agent) = healthy(family, "");
    let [first, second] = family.gateways();
    drop_all_but(&lab, family, "gw1", 4, &[0, 1]);
    drop_all_but(&lab, family, "gw2", 4, &[0]);
    let node = lab.wait_for_node("loss at both gateways", |node| {
        gateway(node, first)["loss_ratio"] == 0.5 && gateway(node, second)["loss_ratio"] == 0.75
    });
    assert_eq!(
        gateway_status(&node, first),
        "answered",
        "half lost is accepted by default"
    );
    assert_eq!(
        gateway_status(&node, second),
        "silent",
        "three quarters are not"
    );
    assert_eq!(verdict(&node), "reachable");

    lab.silence("gw1", true);
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    assert_eq!(lab.failures(), []);
}

#[test]
fn gateway_is_up_at_50_percent_loss_and_down_at_75_v4() {
    loss_is_compared_with_the_accepted_ratio(Family::V4);
}

#[test]
fn gateway_is_up_at_50_percent_loss_and_down_at_75_v6() {
    loss_is_compared_with_the_accepted_ratio(Family::V6);
}

/// Starts a lab whose node reaches its storage, using a raw or an unprivileged socket.
fn healthy_on(family: Family, unprivileged: bool) -> (OneNode, Process, Process) {
    let lab = OneNode::new();
    if unprivileged {
        lab.inside(
            "node",
            "sysctl -qw net.ipv4.ping_group_range='0 2147483647'",
        );
    }
    let collector = lab.collector();
    let agent = lab.agent(&AgentConfig::new(&family.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    (lab, collector, agent)
}

/// Checks that ICMP errors count as losses. They arrive like replies on a raw socket, and through the error queue on an
/// unprivileged one.
fn assert_icmp_errors_are_losses(family: Family, unprivileged: bool) {
    let (unreachable, prohibited) = match family {
        Family::V4 => ("icmp-host-unreachable", "icmp-host-prohibited"),
        Family::V6 => ("icmp6-addr-unreachable", "icmp6-adm-prohibited"),
    };
    let (lab, _collector, _agent) = healthy_on(family, unprivileged);
    let [first, second] = family.gateways();

    for (namespace, how) in [("gw1", unreachable), ("gw2", prohibited)] {
        let (iptables, icmp, request) = (family.iptables(), family.icmp(), family.echo_request());
        lab.inside(
            namespace,
            &format!("{iptables} -A INPUT -p {icmp} {request} -j REJECT --reject-with {how}"),
        );
    }
    let node = lab.wait_for_node("both to be refused", |node| {
        gateway_status(node, first) == "unreachable" && gateway_status(node, second) == "prohibited"
    });
    assert_eq!(
        gateway(&node, first)["loss_ratio"],
        1.0,
        "an error is no reply"
    );
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    assert_eq!(lab.failures(), []);
}

#[test]
fn icmp_errors_are_losses_on_a_raw_socket_v4() {
    assert_icmp_errors_are_losses(Family::V4, false);
}

#[test]
fn icmp_errors_are_losses_on_a_raw_socket_v6() {
    assert_icmp_errors_are_losses(Family::V6, false);
}

#[test]
fn icmp_errors_are_losses_on_an_unprivileged_socket_v4() {
    assert_icmp_errors_are_losses(Family::V4, true);
}

#[test]
fn icmp_errors_are_losses_on_an_unprivileged_socket_v6() {
    assert_icmp_errors_are_losses(Family::V6, true);
}

/// Checks that failed neighbour resolution, reported by the local stack, counts as a loss.
fn assert_missing_neighbours_are_a_loss(family: Family, unprivileged: bool) {
    let (lab, _collector, _agent) = healthy_on(family, unprivileged);
    lab.inside("gw1", "ip link set st0 down");
    lab.inside("gw2", "ip link set st0 down");
    lab.inside("node", "ip neigh flush dev st0");
    let [first, _] = family.gateways();
    lab.wait_for_node("the stack to report unreachable", |node| {
        gateway_status(node, first) == "unreachable"
    });
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    assert_eq!(lab.failures(), []);
}

#[test]
fn failed_neighbour_resolution_is_a_loss_v4() {
    assert_missing_neighbours_are_a_loss(Family::V4, false);
}

#[test]
fn failed_neighbour_resolution_is_a_loss_v6() {
    assert_missing_neighbours_are_a_loss(Family::V6, false);
}

#[test]
fn failed_neighbour_resolution_is_a_loss_on_an_unprivileged_socket_v4() {
    assert_missing_neighbours_are_a_loss(Family::V4, true);
}

#[test]
fn failed_neighbour_resolution_is_a_loss_on_an_unprivileged_socket_v6() {
    assert_missing_neighbours_are_a_loss(Family::V6, true);
}

/// With `storage_interface` or a source address configured, other routes do not affect the verdict.
#[test]
fn only_the_configured_interface_counts() {
    for compute in [
        "storage_interface = st0",
        "storage_source_address = 10.77.1.2",
    ] {
        let (lab, _collector, _agent) = healthy(Family::V4, compute);
        lab.default_route_over_management();
        lab.inside("node", "ip link set st0 down");
        lab.wait_for_node(compute, |node| verdict(node) == "lost");
        lab.inside(
            "node",
            "ip link set st0 up; ip route replace 10.77.1.0/24 dev st0 src 10.77.1.2",
        );
        lab.wait_for_node("storage to be back", |node| verdict(node) == "reachable");
        assert_eq!(lab.failures(), []);
    }
}

/// A ping bound to the interface succeeds even without a route. Storage traffic is not bound that way, so such a reply
/// does not count.
#[test]
fn configured_interface_without_a_route_is_a_loss() {
    let (lab, _collector, _agent) = healthy(Family::V4, "storage_interface = st0");
    lab.default_route_over_management();
    lab.inside("node", "ip route del 10.77.1.0/24 dev st0");
    let [first, _] = Family::V4.gateways();
    assert!(lab.succeeds("node", &format!("ping -c1 -W1 -I st0 {first}")));
    lab.wait_for_node("the missing route", |node| {
        gateway_status(node, first) == "local_path_lost"
    });
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    assert_eq!(lab.failures(), []);
}

/// The link goes down between the probes and the verdict, and that same round reports the cause.
#[test]
fn link_lost_during_a_round_is_reported_by_that_round() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let [first, _] = Family::V4.gateways();
    let mut wanted = AgentConfig::new(&[first]).compute("ping_count = 1\nping_timeout = 3");
    wanted.interval = "4";
    let _agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    // With the probe dropped, each round takes three of its four seconds.
    lab.inside(
        "gw1",
        "iptables -A INPUT -p icmp --icmp-type echo-request -j DROP",
    );
    lab.wait_for_node("a silent gateway", |node| {
        gateway_status(node, first) == "silent"
    });
    let probes = || {
        let rules = lab.inside("gw1", "iptables -nvxL INPUT");
        let rule = rules.lines().last().unwrap();
        rule.split_whitespace()
            .next()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let before = probes();
    wait_for("the next round's probe", || {
        (probes() > before).then_some(())
    });
    let statuses = || volumes(&lab.database(), "storage_gateway.status");
    let stored = statuses().len();
    lab.inside("node", "ip link set st0 down");
    let status = wait_for("that round's status", || statuses().get(stored).copied());
    assert_eq!(status, 4.0, "local_path_lost");
}

/// Cross-checks the measured loss against fping.
#[test]
fn loss_and_status_agree_with_fping() {
    let (lab, _collector, agent) = healthy(Family::V4, "storage_quorum = all");
    drop_all_but(&lab, Family::V4, "gw1", 4, &[0, 1]);
    lab.silence("gw2", true);
    let [first, second] = Family::V4.gateways();
    lab.wait_for_node("half and all lost", |node| {
        gateway(node, first)["loss_ratio"] == 0.5 && gateway(node, second)["loss_ratio"] == 1.0
    });
    let node = lab.wait_for_node("all are wanted", |node| verdict(node) == "lost");
    // The filter counts all probes, so stop the agent before running fping.
    agent.terminate();
    // Four probes per gateway, with the agent's spacing. fping exits with 1 if a target is silent.
    let report = lab.inside(
        "node",
        &format!("fping -q -c4 -p100 -t500 {first} {second} 2>&1 || true"),
    );
    for address in [first, second] {
        let line = report
            .lines()
            .find(|line| line.starts_with(address))
            .unwrap();
        let loss: f64 = line
            .split("%loss = ")
            .nth(1)
            .unwrap()
            .split(['/', '%'])
            .nth(2)
            .unwrap()
            .parse()
            .unwrap();
        assert_eq!(
            gateway(&node, address)["loss_ratio"].as_f64().unwrap(),
            loss / 100.0,
            "{line}"
        );
    }
}

/// Each reading travels over two networks. It is stored once, and both paths are recorded.
#[test]
fn reading_from_two_publishers_is_stored_once_with_both_paths() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec![
        "udp://10.77.2.1:4953".into(),
        "udp://10.77.1.254:4953".into(),
    ];
    let agent = lab.agent(&wanted);
    let two_paths = |node: &serde_json::Value| {
        let paths = node["paths"].as_array().map_or(&[][..], Vec::as_slice);
        paths.len() == 2 && paths.iter().all(|path| path["fresh"] == true)
    };
    lab.wait_for_node("both paths", two_paths);
    lab.wait_for_rounds(5);
    agent.signal(Signal::SIGTERM);
    let doubles = query(
        &lab.database(),
        "SELECT message_id, count(*) AS n FROM sample GROUP BY message_id HAVING n > 1",
    );
    assert_eq!(doubles, Vec::<serde_json::Value>::new());
    let state = query(
        &lab.database(),
        "SELECT paths FROM ha_present WHERE meter = 'storage_connectivity'",
    );
    let paths = state[0]["paths"].as_str().unwrap();
    assert!(
        paths.contains("udp://10.77.2.1:4953") && paths.contains("udp://10.77.1.254:4953"),
        "{paths}"
    );
}

/// One of two publishers uses the storage network. Cutting that network must not affect the other.
#[test]
fn publisher_on_a_cut_network_does_not_block_the_other() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec![
        "udp://10.77.1.254:4953".into(),
        "udp://10.77.2.1:4953".into(),
    ];
    let _agent = lab.agent(&wanted);
    let fresh_paths = |node: &serde_json::Value| {
        let paths = node["paths"].as_array().map_or(&[][..], Vec::as_slice);
        paths.iter().filter(|path| path["fresh"] == true).count()
    };
    lab.wait_for_node("both paths", |node| fresh_paths(node) == 2);
    let cut_at = wall_clock();
    lab.inside("node", "ip link set st0 down");
    wait_for("a stored 0", || {
        query(&lab.database(), &first_zero_after(cut_at))[0]["at"].as_f64()
    });
    lab.wait_for_node("one path to be quiet", |node| fresh_paths(node) == 1);
    // The publisher resumes when the network is back.
    lab.inside(
        "node",
        "ip link set st0 up; ip route replace 10.77.1.0/24 dev st0 src 10.77.1.2",
    );
    lab.wait_for_node("both paths again", |node| fresh_paths(node) == 2);
}

/// The source address of the publisher's socket is removed.
#[test]
fn publisher_survives_a_source_address_change() {
    let (lab, _collector, _agent) = healthy(Family::V4, "");
    lab.inside(
        "node",
        "ip addr add 10.77.2.3/24 dev mg0; ip addr del 10.77.2.2/24 dev mg0; ip addr replace 10.77.2.3/24 dev mg0",
    );
    lab.wait_for_rounds(3);
}

/// Gateways, publisher and collector work without any IPv4.
#[test]
fn pipeline_works_on_an_ipv6_only_network() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&Family::V6.gateways());
    wanted.publishers = vec!["udp://[fd77:2::1]:4953".into()];
    for namespace in ["node", "ctl", "gw1", "gw2"] {
        lab.inside(namespace, "ip -4 addr flush dev st0");
    }
    lab.inside("node", "ip -4 addr flush dev mg0");
    let _agent = lab.agent(&wanted);
    let node = lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    assert_eq!(node["paths"][0]["path"], "udp://[fd77:2::1]:4953");
}
