//! Tests that every page, route, reading command and documented view can be read again and again.

use ha_db::Depth;
use ha_status::FleetView;
use serde_json::{Value as Json, json};

use super::served::{Served, printed, run_on};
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
        let (rows, liveness) = fleet.database.overview(Depth::Details).await.unwrap();
        assert_eq!(Vec::from_iter(rows.counted.keys()), ["plain", "stopped"]);
        let whole = FleetView::new(&fleet.database.fleet().await.unwrap(), liveness.clone());
        let overview = FleetView::new(&rows, liveness);
        assert_eq!(overview.problems, whole.problems);
        assert_eq!(overview.hosts, whole.hosts);
        assert_eq!(overview.observers, whole.observers);
        assert_eq!(overview.host_details["cut"], whole.host_details["cut"]);
    }

    async fn a_status_that_reads_less_shows_the_same(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        for host in ["mute", "deaf", "narrow", "unpinged", "failing", "dead"] {
            fleet.node(host);
            fleet.observer("probe").probe(&host.to_uppercase(), true, &["10.1.0.7", "10.2.0.7"]);
        }
        fleet.observer("probe").probe("router", false, &["10.1.0.1"]);
        fleet.run(2).await;
        fleet.agents.remove("mute");
        fleet.agents.remove("dead");
        fleet.observer("probe").probe("DEAD", false, &["10.1.0.7", "10.2.0.7"]);
        fleet.agent("deaf").set("hypervisor.connectivity", "deaf", 0.0, json!({}));
        fleet.agent("narrow").set("storage_gateway.mtu", &format!("narrow/{GATEWAY}"), 0.0, json!({"gateway": GATEWAY, "mtu": 9000}));
        fleet.agent("probe").set("host_network.connectivity", "UNPINGED/10.2.0.7", 0.0, json!({}));
        fleet.agent("failing").set("pollster.failed", "failing/instance.round", 1.0, json!({}));
        fleet.run(12).await;
        for has_collector in [true, false] {
            fleet.has_collector = has_collector;
            fleet.run(10).await;
            let status = |line: &str| -> Json {
                let output = run_on(&fleet.scratch, "compute-ha", &Vec::from_iter(format!("status {line}--format json").split(' ')));
                serde_json::from_slice(&output.stdout).unwrap()
            };
            let whole = status("");
            let problems = whole["problems"].as_array().unwrap();
            assert!(!has_collector || problems.len() >= 12, "{problems:#?}");
            assert_eq!(status("--problems ")["problems"], whole["problems"]);
            for host in whole["hosts"].as_array().unwrap() {
                let name = host["host"].as_str().unwrap();
                let alone = status(&format!("{name} "));
                let own = problems.iter().filter(|problem| problem["host"].is_null() || problem["host"] == name);
                assert_eq!(alone["problems"], Json::from_iter(own.cloned()), "{name}");
                assert_eq!(alone["hosts"], json!([host]), "{name}");
                assert_eq!(alone["host_details"][name], whole["host_details"][name], "{name}");
            }
        }
    }

    async fn operators_actions_are_events_of_their_hosts(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        printed(&fleet.scratch, &["maintenance", "plain", "stopped", "--until", "1h", "--reason", "new `disk`"]);
        fleet.run(2).await;
        printed(&fleet.scratch, &["maintenance", "plain", "cut", "--end"]);
        let words = |host: &str| {
            let events: Vec<Json> = serde_json::from_str(&printed(&fleet.scratch, &["events", "--host", host, "--format", "json"])).unwrap();
            let actions = events.iter().filter(|event| event["kind"] == "operator_action");
            Vec::from_iter(actions.map(|event| event["words"].as_str().unwrap().to_owned()))
        };
        let [ended, started] = &words("plain")[..] else { panic!("{:?}", words("plain")) };
        assert!(ended.contains("has ended the maintenance") && started.ends_with("new 'disk'\""), "{ended}, {started}");
        assert!(words("cut").is_empty());
        let served = Served::start(&fleet.scratch.url);
        served.shows("/events", &["plain, stopped: in maintenance until"]);
        served.shows("/hosts/plain", &["has ended the maintenance"]);
    }
}
