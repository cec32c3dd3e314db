//! Measures how long it takes to evacuate 100 instances to ten targets, if each rebuild takes 8 s without using the CPU.
//!
//! The tests print the times and assert only that every evacuation succeeded. For a measurement, run one at a time, with
//! release programs in `CEILOMETER_HA_PROGRAMS`.

use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value as Json, json};

use crate::decider::failover::region::{Region, STEP_LIMIT, Setup};
use crate::support::{wait_within, wall_clock};

const INSTANCES: usize = 100;
const NODES: [&str; 11] = [
    "node-1", "node-2", "node-3", "node-4", "node-5", "node-6", "node-7", "node-8", "node-9",
    "node-10", "node-11",
];

#[test]
fn the_decider_empties_a_full_host() {
    measure(INSTANCES, by_decider);
}

#[test]
fn the_decider_waits_for_a_nova_that_rebuilds_four_at_once() {
    measure(4, by_decider);
}

#[test]
fn a_script_requests_everything_at_once() {
    measure(INSTANCES, by_script);
}

/// Returns the time of the first request.
fn by_decider(region: &mut Region, _: &[String]) -> f64 {
    region.lose_power(NODES[0]);
    region.wait_for_evacuation().at
}

fn by_script(region: &mut Region, instances: &[String]) -> f64 {
    region.kill_leader();
    region.lose_power(NODES[0]);
    let lab = &*region.lab;
    let service = lab.service(NODES[0])["id"].take();
    lab.nova(
        &format!("PUT /os-services/{}", service.as_str().unwrap()),
        &json!({"forced_down": true}),
    );
    let began = wall_clock();
    thread::scope(|scope| {
        for id in instances {
            scope.spawn(move || {
                lab.nova(
                    &format!("POST /servers/{id}/action"),
                    &json!({"evacuate": {}}),
                )
            });
        }
    });
    began
}

fn measure(slots: usize, evacuate: fn(&mut Region, &[String]) -> f64) {
    let mut region = Region::start(Setup {
        nodes: &NODES,
        further_instances: INSTANCES - 2,
        has_default_times: true,
        options: "startup_period = 3",
        ..Setup::default()
    });

    let instances = wait_for_guests(&region, &NODES[..1]);

    let limits = json!({"seconds": 8, "slots": slots});
    fs::write(region.lab.path("spawn.json"), limits.to_string()).unwrap();

    let began = evacuate(&mut region, &instances);
    wait_for_guests(&region, &NODES[1..]);
    wait_for_migrations(&region);
    let seconds = wall_clock() - began;
    let requests = region.proxy.requests("");
    let requests = requests.iter().filter(|it| it.at >= began).count();
    println!(
        "the last instance has moved after {seconds:.1} s; the decider sent {requests} requests"
    );
    let journal = region.journal(began);
    assert!(!journal.contains("action_failed") && !journal.contains("needs_operator"));
}

/// Waits until these hypervisors have all guests, which costs Nova nothing.
fn wait_for_guests(region: &Region, nodes: &[&str]) -> Vec<String> {
    wait_within(Duration::from_secs(400), "all guests", || {
        let mut ids = Vec::new();
        for node in nodes {
            ids.extend(region.lab.guests(node).as_object().unwrap().keys().cloned());
        }
        let count = ids.len();
        (count == INSTANCES).then_some(ids).ok_or(count.to_string())
    })
}

fn wait_for_migrations(region: &Region) {
    wait_within(STEP_LIMIT, "all migrations to be done", || {
        let listing = region.lab.nova("GET /os-migrations", &Json::Null);
        let migrations = listing["migrations"].as_array().unwrap();
        let found = Vec::from_iter(migrations.iter().map(|it| &it["status"]));
        (found == ["done"; INSTANCES])
            .then_some(())
            .ok_or(format!("{found:?}"))
    });
}
