//! Tests that every page, route, reading command and documented view can be read again and again.

use ha_status::FleetView;
use serde_json::json;

use super::served::{Served, printed};
use crate::decider::decide::evidence::fleet::{Fleet, GATEWAY};
use crate::support::store::{Scratch, on_each_engine};

/// Each host has two running instances, and a third with this state, reason and whether it has I/O errors.
const THIRD_INSTANCES: [(&str, f64, &str, bool); 9] = [
    ("plain", 1.0, "booted", false),
    ("stopped", 5.0, "shutdown", false),
    ("failed", 5.0, "failed", false),
    ("crashed", 1.0, "crashed", false),
    ("paused", 3.0, "ioerror", false),
    ("erring", 1.0, "booted", true),
    ("cut", 1.0, "booted", false),
    ("twice-1", 1.0, "booted", false),
    ("twice-2", 1.0, "booted", false),
];

async fn start(scratch: Scratch) -> Fleet {
    let mut fleet = Fleet::new(scratch, "").await;
    for (host, state, reason, has_errors) in THIRD_INSTANCES {
        let agent = fleet.node(host);
        agent.set("instance.round", host, 0.0, json!({}));
        for uuid in [format!("{host}-a"), format!("{host}-b")] {
            agent.set("instance.state", &uuid, 1.0, json!({"disks": ["rbd:vms"]}));
            agent.set("power.state", &uuid, 1.0, json!({}));
        }
        let mut metadata = json!({"reason": reason});
        if has_errors {
            metadata["io_errors"] = true.into();
        }
        let uuid = host.split('-').next().unwrap();
        agent.set("instance.state", uuid, state, metadata);
        fleet.observer("probe").probe(host, true, &["10.1.0.7"]);
    }
    fleet.run(2).await;
    let agent = fleet.agent("cut");
    agent.set("storage_connectivity", "cut", 0.0, json!({}));
    agent.set(
        "storage_gateway.status",
        &format!("cut/{GATEWAY}"),
        1.0,
        json!({}),
    );
    fleet.run(4).await;
    fleet
}

on_each_engine! {
    async fn every_page_route_and_command_answers_repeatedly(scratch: Scratch) {
        let fleet = start(scratch).await;
        let served = Served::start(&fleet.scratch.url);
        served.shows("/hosts/cut", &["no storage connectivity"]);
        for (path, text) in [
            ("/", "cut has had no storage"),
            ("/hosts/cut", "cut-a"),
            ("/events", "cut lost storage"),
            ("/incidents", "No open incidents"),
            ("/outages", "Outages: 0"),
            ("/coverage", "No coverage report"),
            ("/pipeline", "ctl"),
            ("/readyz", "ok"),
            ("/v1/fleet", "cut-a"),
            ("/v1/hosts", "twice-2"),
            ("/v1/hosts/cut", "cut-a"),
            ("/v1/instances?limit=3", "crashed-a"),
            ("/v1/events", "storage_lost"),
            ("/v1/agents", "plain"),
            ("/v1/deciders", "has_run"),
            ("/v1/incidents", "incidents"),
            ("/v1/outages", "projects"),
            ("/v1/coverage", "hosts"),
        ] {
            for _ in 0..2 {
                let body = served.text(path);
                assert!(body.contains(text), "{path}: {body}");
            }
        }
        for (command, text) in [
            ("status", "cut has had no storage"),
            ("status --format json", "plain-a"),
            ("events --host cut", "cut-a"),
            ("incidents", "No "),
            ("outages", "No such outage"),
            ("pause", "not paused"),
            ("maintenance", "No host"),
            ("quarantine list --format json", "[]"),
            ("samples -m power.state", "plain-a"),
            ("meters", "power.state"),
            ("resources", "plain-a"),
            ("statistics -m power.state -g resource_id", "plain-a"),
        ] {
            let output = printed(&fleet.scratch, &Vec::from_iter(command.split(' ')));
            assert!(output.contains(text), "{command}: {output}");
        }
    }

    async fn a_prepared_query_of_each_view_can_be_executed_again(scratch: Scratch) {
        let fleet = start(scratch).await;
        for (view, key, column) in [
            ("ha_present", "host", "age"),
            ("ha_present", "verdict", "rounds"),
            ("ha_host", "state", "age"),
            ("ha_state", "meter", "received_at"),
            ("ha_observer", "observer", "received_at"),
            ("ha_path", "path", "received_at"),
        ] {
            let groups = format!("SELECT {key}, max({column}) AS latest FROM {view} GROUP BY {key}");
            for query in [
                format!("SELECT * FROM {view}"),
                format!("{groups} HAVING latest >= 0"),
                format!("SELECT * FROM ({groups}) AS totals"),
                format!("SELECT * FROM (SELECT max({column}) FROM {view}) AS totals"),
            ] {
                let counts = fleet.scratch.row_counts_of_prepared(&query).await;
                assert!(counts[0] > 0 && counts == [counts[0]; 3], "{query}: {counts:?}");
            }
        }
    }

    async fn an_overview_counts_the_plain_instances_and_gives_the_same_status(scratch: Scratch) {
        let fleet = start(scratch).await;
        let (rows, liveness) = fleet.database.overview().await.unwrap();
        assert_eq!(Vec::from_iter(rows.counted.keys()), ["plain", "stopped"]);
        let whole = FleetView::new(&fleet.database.fleet().await.unwrap(), liveness.clone());
        let overview = FleetView::new(&rows, liveness);
        assert_eq!(overview.problems, whole.problems);
        assert_eq!(overview.hosts, whole.hosts);
        assert_eq!(overview.observers, whole.observers);
        assert_eq!(overview.host_details["cut"], whole.host_details["cut"]);
    }
}
