//! Tests failovers while a member of a clustered broker is down.
//!
//! A member that misses the deletion of a queue brings its old log into the next queue of that name. The queue then
//! repeats acknowledged requests, or delivers nothing.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::requests::{
    EarlierRequests, HOLD, accepted_at, assert_nothing_ran_twice, send, starts_on, stop,
};
use super::tenant::{
    RETURN_LIMIT, SETTINGS, THREE_MINUTES, host_of, port_of, print_incident, wait_until_back,
};
use crate::lab::{Lab, NODES, items, wait_for, wait_within};

/// A node that has lost power with a running guest and a stopped one. Its queue has delivered a start before.
struct Failover<'a> {
    lab: &'a Lab,
    node: &'a str,
    stopped: String,
    running: String,
    failed_at: Duration,
    earlier_requests: EarlierRequests<'a>,
}

impl<'a> Failover<'a> {
    /// Cuts the node's power while `member` leads its queues. That member is down from then on, if not before.
    fn begin(lab: &'a Lab, node: &'a str, member: &str) -> Self {
        lab.configure_deciders(SETTINGS);
        let [stopped, running] = lab.boot([
            &format!("stopped:{node}:port,boot-volume"),
            &format!("running:{node}:port"),
        ]);
        stop(lab, &stopped);
        lab.act(&stopped, &json!({"os-start": null}));
        lab.run(&["wait", "stopped"]);
        // After an election, the old log outranks that of a new queue, as in any cloud that has run for a while.
        hand_queues_over(
            lab,
            node,
            if member == "node-3" {
                "node-2"
            } else {
                "node-3"
            },
        );
        hand_queues_over(lab, node, member);
        if member != node {
            kill_member(lab, member);
        }
        lab.wait_until_protected(node);
        stop(lab, &stopped);

        lab.run(&["fault", "power-loss", node]);
        lab.run(&["service", "stop", node, "rabbitmq"]);
        Failover {
            lab,
            node,
            stopped,
            running,
            failed_at: lab.event_time("power-loss", node).unwrap(),
            earlier_requests: EarlierRequests::read(lab, node),
        }
    }

    fn request_the_start(&self) {
        let path = format!("/servers/{}/action", self.stopped);
        send(self.lab, "POST", &path, &json!({"os-start": null}));
        assert!(accepted_at(self.lab, "start", &self.stopped, self.failed_at).is_some());
    }

    /// Waits until the decider has switched the node on, and its nova-compute takes requests. Returns the codes of
    /// the operator actions that the incident has asked for meanwhile.
    fn wait_for_nova_compute(&self) -> BTreeSet<String> {
        let mut needs = BTreeSet::new();
        wait_within(RETURN_LIMIT, "the node to be switched on", || {
            let incident = self.lab.query("incidents 1")["incident"].take();
            needs.extend(items(&incident["needs"]).map(|need| need["code"].to_string()));
            self.lab
                .event_time("bmc-on", self.node)
                .ok_or(incident.to_string())
        });
        wait_for("nova-compute to report", || {
            let path = format!("GET compute /os-services?host={}", self.node);
            let service = self.lab.api(&path, &Json::Null)["services"][0].take();
            (service["state"] == "up")
                .then_some(())
                .ok_or(service.to_string())
        });
        needs
    }

    fn assert_no_replay(&self) {
        assert_nothing_ran_twice(self.lab, &[&self.stopped, &self.running]);
        let starts = starts_on(self.lab, self.node, &self.stopped);
        assert_eq!(starts.len(), 1, "{starts:?}");
        self.earlier_requests.assert_none_has_returned(self.lab);
    }

    /// Checks that the node is back, that its queues deliver new requests and no old one, and that the guests run.
    fn assert_is_over(&self) {
        let lab = self.lab;
        self.assert_no_replay();
        wait_until_back(lab);
        let image = lab.server(&self.running)["image"]["id"].take();
        let network = port_of(lab, &self.running)["network_id"].take();
        // The build arrives through one of the node's queues, and the event of its port through the other.
        let server = json!({"name": "new", "host": self.node, "imageRef": image, "flavorRef": "tiny",
                            "networks": [{"uuid": network}]});
        let created = lab.api("POST compute /servers", &json!({"server": server}));
        let new = created["server"]["id"].as_str().unwrap();
        wait_within(THREE_MINUTES, "the node's queues to deliver", || {
            self.assert_no_replay();
            let server = lab.server(new);
            (server["status"] == "ACTIVE")
                .then_some(())
                .ok_or(server.to_string())
        });
        lab.verify(&["stopped", "running", "new"]);
        self.assert_no_replay();
        assert_eq!(host_of(lab, new), self.node);
        print_incident(lab);
    }

    /// Lets the owner start the stopped guest, and starts this member only once the node's nova-compute has declared its queues.
    fn finish_without(&self, member: &str) {
        self.request_the_start();
        let needs = self.wait_for_nova_compute();
        let off_for = self.lab.event_time("bmc-on", self.node).unwrap() - self.failed_at;
        println!("{} was off for {off_for:.0?}; needs: {needs:?}", self.node);
        start_member(self.lab, member);
        self.assert_is_over();
        assert!(needs.is_empty(), "{needs:?}");
        assert!(off_for >= HOLD);
    }
}

/// Returns when the member accepts clients, which it does only after it has joined the others.
fn start_member(lab: &Lab, member: &str) {
    lab.run(&["service", "start", member, "rabbitmq"]);
    wait_for("the member to join", || {
        let sockets = lab.run(&["on", member, "ss", "-Hlt", "sport = 5672"]);
        (!sockets.is_empty()).then_some(()).ok_or(sockets)
    });
}

fn kill_member(lab: &Lab, member: &str) {
    lab.run(&["service", "kill", member, "rabbitmq"]);
    lab.run(&["service", "stop", member, "rabbitmq"]);
}

/// Returns the node whose member leads the most queues, so that its loss disturbs OpenStack most.
fn busiest_member(lab: &Lab) -> &'static str {
    let queues = lab.run(&["rabbitmqctl", "list_queues", "name", "leader"]);
    let count = |node: &&str| queues.matches(&format!("rabbit@{node}")).count();
    NODES.into_iter().max_by_key(count).unwrap()
}

/// Makes this member the leader of the node's queues.
fn hand_queues_over(lab: &Lab, node: &str, member: &str) {
    let transfer = format!(
        "[begin ra:transfer_leadership({{Q, node()}}, {{Q, 'rabbit@{member}'}}), \
         element(3, ra:members({{Q, node()}})) end || Q <- ['%2F_compute.{node}', '%2F_compute-alt.{node}']]."
    );
    wait_for("the queues' new leader", || {
        let leaders = lab.run(&["rabbitmqctl", "eval", &transfer]);
        let has_both = leaders.matches(&format!("rabbit@{member}")).count() == 2;
        has_both.then_some(()).ok_or(leaders)
    });
}

#[test]
fn a_node_whose_nova_compute_returns_before_its_member_repeats_no_request() {
    let lab = Lab::up(&["--converged"]);
    let node = busiest_member(&lab);
    Failover::begin(&lab, node, node).finish_without(node);
}

/// The node has no member, because the broker would otherwise lose its quorum.
#[test]
fn a_node_repeats_no_request_if_another_member_is_down_for_the_whole_failover() {
    let lab = Lab::up(&["--broker-members", "ctl-1", "ctl-2", "node-3"]);
    Failover::begin(&lab, "node-1", "ctl-2").finish_without("ctl-2");
}

#[test]
fn a_failover_that_costs_the_broker_its_quorum_ends_once_a_member_is_back() {
    let lab = Lab::up(&["--converged"]);
    let failover = Failover::begin(&lab, "node-1", "node-2");
    thread::scope(|scope| {
        scope.spawn(|| failover.request_the_start());
        wait_for("Nova to take every node for down", || {
            let services = lab.api("GET compute /os-services?binary=nova-compute", &Json::Null);
            items(&services["services"])
                .all(|service| service["state"] == "down")
                .then_some(())
                .ok_or(services.to_string())
        });
        start_member(&lab, "node-2");
    });
    println!("needs: {:?}", failover.wait_for_nova_compute());
    start_member(&lab, "node-1");
    failover.assert_is_over();
}
