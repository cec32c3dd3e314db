//! Tests storage verdicts on real links and routes. Storage counts as lost (0) only if the gateway has answered this
//! node before. It counts as reachable (1) only over a route as direct as before. See docs/reference/evidence.md.

use std::fs;

use ha_model::GatewayStatus;
use serde_json::Value;

use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, gateway_status, verdict};
use crate::support::process::Process;
use crate::support::releases::{fixture, releases_with};
use crate::support::{
    first_zero_after, program, query, run_unchecked, wait_for, wait_until, wall_clock,
};

const FIRST: &str = "10.77.1.11";
const SECOND: &str = "10.77.1.12";
/// An unassigned address.
const MISTYPED: &str = "10.77.1.99";
/// An address behind a router on the storage network, reached by a specific route.
const ROUTED: &str = "10.9.0.5";
/// Shell commands that restore the node's storage link and addresses.
const RESTORE_LINK: &str = "ip link set st0 up; ip addr flush dev st0 scope global; \
    ip addr add 10.77.1.2/24 dev st0; ip addr add fd77:1::2/64 dev st0 nodad";

/// Runs one round with `--once`, which saves no state. Returns the verdict (1, 0 or the failure reason), followed by
/// each gateway's status or failure reason.
#[track_caller]
fn one_round(lab: &OneNode, wanted: &AgentConfig) -> String {
    let config = lab.agent_config(wanted);
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    command.args(["--once", "--format", "json", "--config-file"]);
    command.arg(config);
    let report: Value = wait_until("a round that isn't late", || {
        let output = run_unchecked(&mut command);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_late = text.contains("timers_late");
        (!is_late)
            .then(|| serde_json::from_str(&text).unwrap())
            .ok_or(text)
    });
    let rounds = report["rounds"].as_array().unwrap().iter();
    let readings: Vec<&Value> = rounds
        .flat_map(|round| round["readings"].as_array().unwrap())
        .collect();
    let of = |meter: &str, resource: &str, pollster: &str| {
        let find = |meter: &str, resource: String| {
            let is_match = |one: &&&Value| one["meter"] == meter && one["resource_id"] == resource;
            readings.iter().find(is_match).copied()
        };
        let failed = find("pollster.failed", format!("{HOST}/{pollster}"));
        let reason = failed.map(|failed| failed["reason"].as_str().unwrap().to_owned());
        let volume = find(meter, resource.to_owned()).map(|one| one["volume"].as_f64().unwrap());
        (volume, reason)
    };
    let connectivity = of("storage_connectivity", HOST, "storage_connectivity");
    let mut summary = match connectivity {
        (Some(volume), None) => volume.to_string(),
        (None, Some(reason)) => reason,
        other => panic!("{other:?} in {report:#}"),
    };
    for gateway in &wanted.gateways {
        let resource = format!("{HOST}/{gateway}");
        let pollster = format!("storage_gateway/{gateway}");
        summary += " ";
        summary += &match of("storage_gateway.status", &resource, &pollster) {
            (Some(code), None) => {
                let mut all = GatewayStatus::ALL.iter();
                let status = all.find(|status| status.code().to_string() == code.to_string());
                status.unwrap().to_string()
            }
            (None, Some(reason)) => reason,
            other => panic!("{other:?} in {report:#}"),
        };
    }
    summary
}

/// Runs an agent until it has saved the routes of all gateways, and then stops it.
fn learn(lab: &OneNode, wanted: &AgentConfig) {
    let agent = lab.agent(wanted);
    wait_until_remembered(lab, wanted);
    assert!(agent.terminate().success());
}

fn wait_until_remembered(lab: &OneNode, wanted: &AgentConfig) {
    wait_for("the routes of all gateways on the disk", || {
        let known = remembered(lab)?.as_object()?.len();
        (known == wanted.gateways.len()).then_some(())
    });
}

/// Returns the saved route of each gateway.
fn remembered(lab: &OneNode) -> Option<Value> {
    let text = fs::read_to_string(lab.path("agent/agent.json")).ok()?;
    let state: Value = serde_json::from_str(&text).ok()?;
    Some(state["gateways"]["routes"].clone())
}

fn silence(lab: &OneNode, silent: bool) {
    lab.silence("gw1", silent);
    lab.silence("gw2", silent);
}

/// Adds a storage address behind the first gateway. The address is also reachable indirectly, through a default route
/// over the management network.
fn add_routed_storage(lab: &OneNode) {
    lab.inside("gw1", &format!("ip addr add {ROUTED}/32 dev lo"));
    lab.inside("ctl", &format!("ip route add 10.9.0.0/24 via {FIRST}"));
}

fn zeros(lab: &OneNode) -> usize {
    let verdicts = lab.verdicts();
    verdicts.iter().filter(|verdict| **verdict == 0.0).count()
}

/// Waits for three more rounds, and asserts that no round so far has reported a storage loss.
#[track_caller]
fn expect_no_loss(lab: &OneNode, what: &str) {
    lab.wait_for_rounds(3);
    lab.wait_for_node(what, |node| verdict(node) == "reachable");
    assert_eq!(zeros(lab), 0, "{what}");
}

/// Renames the storage interface, gives its old name to the management interface, and adds it to a bridge.
fn assert_renaming_is_not_a_loss(compute: &str) {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&[FIRST, SECOND]).compute(compute);
    wanted.interval = "0.5";
    let mut agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    lab.default_route_over_management();
    for (what, commands) in [
        ("renamed", "ip link set st0 name ens5"),
        ("swapped", "ip link set mg0 name st0"),
        (
            "bonded",
            "ip link add bond0 type bridge; ip link set bond0 up; ip link set ens5 master bond0; \
             ip addr add 10.77.1.2/24 dev bond0; ip addr del 10.77.1.2/24 dev ens5",
        ),
    ] {
        lab.inside("node", commands);
        expect_no_loss(&lab, what);
        agent.kill();
        agent = lab.agent(&wanted);
        expect_no_loss(&lab, &format!("{what}, after a restart"));
    }
    assert_eq!(lab.failures(), []);

    // The storage link goes down, leaving only an indirect route over the management network.
    lab.inside("node", "ip link set bond0 down");
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
}

#[test]
fn renaming_the_configured_storage_interface_is_not_a_loss() {
    assert_renaming_is_not_a_loss("storage_interface = st0");
}

#[test]
fn renaming_an_unconfigured_interface_is_not_a_loss() {
    assert_renaming_is_not_a_loss("");
}

/// Waits until a storage-lost verdict (0) is stored after `since`. `benches/cut.rs` measures how long that takes.
#[track_caller]
fn expect_a_zero(lab: &OneNode, since: f64, what: &str) {
    let sql = first_zero_after(since);
    wait_for(what, || query(&lab.database(), &sql)[0]["at"].as_f64());
}

fn restart(lab: &OneNode, agent: Process, wanted: &AgentConfig) -> Process {
    agent.kill();
    lab.agent(wanted)
}

/// Checks that losing the local link, address or route is a storage loss, even if an indirect route to the gateways
/// remains.
fn assert_local_path_failure_is_a_loss(family: Family) {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let (flag, network) = (family.flag(), family.storage_network());
    let [first, second] = family.gateways();
    let wanted = AgentConfig::new(&[first, second]);
    let mut agent = lab.agent(&wanted);
    let reached =
        || lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    reached();
    let off = "ip link set st0 down";
    let no_address = format!("ip {flag} addr flush dev st0 scope global");
    let no_route = format!("ip {flag} route del {network} dev st0");
    for (namespace, cut, around, status) in [
        ("node", off, false, "local_path_lost"),
        ("switch", "ip link set node down", false, "local_path_lost"),
        ("node", &no_address, false, "local_path_lost"),
        ("node", &no_route, false, "local_path_lost"),
        ("node", off, true, "came_around"),
        ("node", &no_route, true, "came_around"),
    ] {
        if around {
            lab.default_route_over_management();
        }
        let cut_at = wall_clock();
        lab.inside(namespace, cut);
        expect_a_zero(&lab, cut_at, cut);
        let node = lab.wait_for_node(cut, |node| gateway_status(node, first) == status);
        let is_fresh = node["heartbeat"]["fresh"].as_bool().unwrap();
        assert!(is_fresh, "management still carries the heartbeat");
        // The loss is still reported after an agent restart, as it would be after a reboot.
        wait_until_remembered(&lab, &wanted);
        let restarted_at = wall_clock();
        agent = restart(&lab, agent, &wanted);
        expect_a_zero(&lab, restarted_at, &format!("{cut}, after a restart"));
        if around {
            lab.inside("node", "ip route del default; ip -6 route del default");
        }
        lab.inside("switch", "ip link set node up");
        lab.inside("node", RESTORE_LINK);
        reached();
    }
    assert_eq!(lab.failures(), [], "a loss is no fault of the agent");
}

#[test]
fn local_path_failure_is_a_storage_loss_v4() {
    assert_local_path_failure_is_a_loss(Family::V4);
}

/// The agent first reaches the gateways over the management network. The storage link then comes up, and later fails.
#[test]
fn gateway_first_reached_indirectly_is_lost_when_its_direct_link_fails() {
    let lab = OneNode::new();
    add_routed_storage(&lab);
    let _collector = lab.collector();
    lab.inside("node", "ip link set st0 down");
    lab.default_route_over_management();
    let wanted = AgentConfig::new(&[FIRST, ROUTED]);
    let agent = lab.agent(&wanted);
    let is_reached = |node: &Value| verdict(node) == "reachable";
    lab.wait_for_node("the gateways by way of management", is_reached);
    lab.inside("node", RESTORE_LINK);
    lab.inside("node", &format!("ip route add 10.9.0.0/24 via {FIRST}"));
    wait_for("the better routes on the disk", || {
        let known = remembered(&lab)?;
        let is = |gateway: &str, directness| known[gateway]["directness"] == directness;
        (is(FIRST, "neighbour") && is(ROUTED, "own_route")).then_some(())
    });
    expect_no_loss(&lab, "the link that came up");

    let cut_at = wall_clock();
    lab.inside("node", "ip link set st0 down");
    expect_a_zero(&lab, cut_at, "the dead card");
    lab.wait_for_node("both to be reached around only", |node| {
        [FIRST, ROUTED].map(|gateway| gateway_status(node, gateway)) == ["came_around"; 2]
    });

    // After an intentional route change, deleting the state file makes the agent accept the new route.
    fs::remove_file(lab.path("agent/agent.json")).unwrap();
    let _agent = restart(&lab, agent, &wanted);
    lab.wait_for_node("storage by its new route", is_reached);
}

/// The gateways' replies arrive on another interface than the one that the probes left on.
#[test]
fn reply_counts_on_any_interface() {
    let lab = OneNode::new();
    let no_redirects = "sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.st0.send_redirects=0 \
        net.ipv4.conf.st0.accept_redirects=0 net.ipv6.conf.st0.accept_redirects=0";
    for family in [Family::V4, Family::V6] {
        let (flag, controller) = (family.flag(), family.controller_on_storage());
        let (node, bits) = family.node_on_storage();
        let (management, first) = (family.node_on_management(), family.gateways()[0]);
        let wanted = AgentConfig::new(&[first]);
        learn(&lab, &wanted);
        for (namespace, by) in [("ctl", management), ("gw1", controller)] {
            lab.inside(namespace, no_redirects);
            lab.inside(
                namespace,
                &format!("ip {flag} route add {node}/{bits} via {by}"),
            );
        }
        lab.inside("node", "ip link set mg0 down");
        assert_eq!(
            one_round(&lab, &wanted),
            "0 silent",
            "replies return over management"
        );
        lab.inside(
            "node",
            "ip link set mg0 up; ip addr replace fd77:2::2/64 dev mg0 nodad",
        );
        // Wait for neighbour resolution, which failed while the link was down, to be retried.
        lab.inside("ctl", &format!("ping -q -c1 -w9 {management}"));
        assert_eq!(one_round(&lab, &wanted), "1 answered");
        fs::remove_file(lab.path("agent/agent.json")).unwrap();
    }
}

#[test]
fn outage_during_an_upgrade_is_reported_with_an_older_state_file() {
    let lab = OneNode::new();
    let wanted = AgentConfig::new(&[FIRST]).compute("ping_interval = 0.02\nping_timeout = 0.2\n");
    fs::create_dir_all(lab.path("agent")).unwrap();
    for release in &releases_with("agent.json") {
        let state = fixture(release, "agent.json");
        fs::write(
            lab.path("agent/agent.json"),
            state.replace("198.51.100.", "10.77.1."),
        )
        .unwrap();
        lab.inside("node", "ip link set st0 down");
        assert_eq!(one_round(&lab, &wanted), "0 local_path_lost");
        lab.inside("node", RESTORE_LINK);
        wait_until("storage to recover", || {
            let round = one_round(&lab, &wanted);
            (round == "1 answered").then_some(()).ok_or(round)
        });
    }
}

/// Each case has one wrong or new setting or name, while the real state of the storage is unchanged.
#[test]
fn misconfiguration_causes_no_false_storage_verdict() {
    let lab = OneNode::new();
    add_routed_storage(&lab);
    let etc = lab.private_etc("node");
    let hosts = "127.0.0.1 localhost\n10.77.1.99 moved.example\nfd77:1::99 two.example\n\
        10.77.1.11 two.example\n10.77.1.11 first.example\n";
    fs::write(etc.join("hosts"), hosts).unwrap();
    let set = |gateways: &[&str], compute: &str| {
        // Use short timeouts, because all targets are local and most are silent.
        let quick = "ping_interval = 0.02\nping_timeout = 0.2\n";
        AgentConfig::new(gateways).compute(&format!("{quick}{compute}"))
    };
    let silent = "never_answered never_answered";

    // A first install: with dead storage, and then with a broken local path.
    silence(&lab, true);
    let both = [FIRST, SECOND];
    assert_eq!(
        one_round(&lab, &set(&both, "")),
        format!("never_answered {silent}")
    );
    for (namespace, cut, restore) in [
        ("node", "ip link set st0 down", RESTORE_LINK),
        ("switch", "ip link set node down", "ip link set node up"),
        ("node", "ip addr flush dev st0 scope global", RESTORE_LINK),
        ("node", "ip route del 10.77.1.0/24 dev st0", RESTORE_LINK),
    ] {
        lab.inside(namespace, cut);
        let summary = one_round(&lab, &set(&[FIRST], ""));
        assert_eq!(summary, "path_never_seen path_never_seen", "{cut}");
        lab.inside(namespace, restore);
    }
    silence(&lab, false);
    learn(&lab, &set(&both, ""));

    let several =
        "ip route add 10.9.0.0/24 nexthop via 10.77.1.11 dev st0 nexthop via 10.77.2.1 dev mg0";
    lab.inside("node", several);
    let mistyped = [FIRST, MISTYPED];
    for is_dead in [false, true] {
        silence(&lab, is_dead);
        for (gateways, compute, alive, dead) in [
            (&both[..], "", "1 answered answered", "0 silent silent"),
            (
                &[MISTYPED],
                "",
                "never_answered never_answered",
                "never_answered never_answered",
            ),
            (
                &mistyped,
                "",
                "1 answered never_answered",
                "0 silent never_answered",
            ),
            (
                &mistyped,
                "storage_quorum = majority",
                "1 answered never_answered",
                "0 silent never_answered",
            ),
            (
                &mistyped,
                "storage_quorum = all",
                "1 answered never_answered",
                "0 silent never_answered",
            ),
            (
                &mistyped,
                "storage_quorum = 2",
                "no_quorum answered never_answered",
                "no_quorum silent never_answered",
            ),
            (
                &[FIRST],
                "storage_interface = st9",
                "path_never_seen path_never_seen",
                "path_never_seen path_never_seen",
            ),
            (
                &[FIRST],
                "storage_interface = st0",
                "1 answered",
                "never_answered never_answered",
            ),
            (
                &[FIRST],
                "storage_source_address = 10.77.1.98",
                "path_never_seen path_never_seen",
                "path_never_seen path_never_seen",
            ),
            (
                &[ROUTED],
                "storage_interface = st0",
                "1 answered",
                "never_answered never_answered",
            ),
            // Three gateway names: one resolves to a new, unassigned address, one has an additional dead address,
            // and one resolves to a known address.
            (
                &["moved.example"],
                "",
                "never_answered never_answered",
                "never_answered never_answered",
            ),
            (&["two.example"], "", "1 answered", "0 silent"),
            (&["first.example"], "", "1 answered", "0 silent"),
        ] {
            let summary = one_round(&lab, &set(gateways, compute));
            let expected = if is_dead { dead } else { alive };
            assert_eq!(summary, expected, "{gateways:?} {compute}, dead: {is_dead}");
        }
    }

    // The storage link is down, and a management router answers for the gateway by proxy ARP.
    silence(&lab, false);
    lab.inside("gw1", "ip route add 10.77.3.0/24 via 10.77.1.254");
    lab.inside(
        "ctl",
        "sysctl -qw net.ipv4.conf.mg0.proxy_arp=1 net.ipv4.neigh.mg0.proxy_delay=0; ip route add 10.77.3.0/24 dev mg0",
    );
    lab.inside(
        "node",
        "ip link set st0 down; ip addr add 10.77.3.2/16 dev mg0",
    );
    assert_eq!(
        one_round(&lab, &set(&[FIRST], "")),
        "path_changed path_changed"
    );
    lab.inside(
        "node",
        &format!("ip addr del 10.77.3.2/16 dev mg0; {RESTORE_LINK}"),
    );
    assert_eq!(one_round(&lab, &set(&[FIRST], "")), "1 answered");

    // The node takes over the gateway's address, as an isolated node may, and would only ping itself.
    lab.inside("node", &format!("ip addr add {FIRST}/32 dev lo"));
    for compute in ["", "storage_interface = st0"] {
        let summary = one_round(&lab, &set(&[FIRST], compute));
        assert_eq!(summary, "own_address own_address", "{compute}");
    }
    lab.inside("node", &format!("ip addr del {FIRST}/32 dev lo"));

    // The state file is lost.
    silence(&lab, true);
    fs::remove_file(lab.path("agent/agent.json")).unwrap();
    assert_eq!(
        one_round(&lab, &set(&both, "")),
        format!("never_answered {silent}")
    );
}

#[test]
fn local_path_failure_is_a_storage_loss_v6() {
    assert_local_path_failure_is_a_loss(Family::V6);
}
