//! Tests in a browser that the pages say nothing false. The checks are in `tests/browser/truth.py`.

use std::time::Duration;

use ha_decider_core::{
    Closure, Ending, Incident, Instance, InstanceState, Mode, Phase, Policy, Write,
};
use serde_json::json;

use super::demo::Demo;
use super::outages::{closed_incident, ended, report, store};
use super::served::{Served, browse, printed};
use crate::decider::decide::evidence::fleet::{Fleet, at};
use crate::decider::journal::cloud::Cloud;
use crate::support::store::Scratch;

const INSTANCE: &str = "0a1b2c3d-0000-4000-8000-000000000001";
const PROJECT: &str = "14eb1f1e552c8ac1a38869a7d505ab1f";

/// Runs a check that needs no step.
async fn check(name: &str, scratch: &Scratch) {
    let served = Served::start(&scratch.url);
    browse("truth.py", &served.url, name, async |step| {
        panic!("unknown step {step}")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_incidents_and_outages_are_shown_as_they_are() {
    let mut fleet = Fleet::new(Scratch::mariadb(), "").await;
    fleet.run(1).await;
    let in_state = |name: &str, state| Instance {
        name: name.to_owned(),
        state,
        ..Instance::default()
    };
    let abandoned = Incident {
        closed: Some(Closure {
            at: at(-10),
            ending: Ending::Abandoned,
            message: "ordered by root. Its boot is not safe".to_owned(),
        }),
        ..closed_incident(&[
            ("a", in_state("waited", InstanceState::Planned)),
            ("b", in_state("under-way", InstanceState::Moving)),
        ])
    };
    let evacuated = Incident {
        id: 2,
        host: "steady-2".to_owned(),
        phase: Phase::Evacuated,
        power_on_at: Some(at(600)),
        closed: None,
        ..closed_incident(&[])
    };
    let writes = [abandoned, evacuated].map(|incident| Write::Incident(incident.into()));
    let outages = [
        ended(INSTANCE, PROJECT, -94_000, -216),
        ended("other", "blog", -500, -400),
    ];
    store(&fleet.scratch, writes.into(), &outages).await;
    check("stored_records", &fleet.scratch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn past_events_do_not_depend_on_the_filter() {
    let mut fleet = Fleet::new(Scratch::mariadb(), "").await;
    fleet.node("n1");
    report(&mut fleet, "n1", "web", 1.0, "rbd:vms");
    fleet.run(10).await;
    let agent = fleet.agent("n1");
    agent.set("storage_connectivity", "n1", 0.0, json!({}));
    fleet.run(20).await;
    fleet.node("n1");
    for state in [1.0, 5.0, 1.0] {
        report(&mut fleet, "n1", "web", state, "rbd:vms");
        fleet.run(5).await;
    }
    report(&mut fleet, "n1", "newcomer", 1.0, "rbd:vms");
    for (has_collector, seconds) in [(true, 5), (false, 45), (true, 5)] {
        fleet.has_collector = has_collector;
        fleet.run(seconds).await;
    }
    check("past_events", &fleet.scratch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mass_failure_names_its_gate_and_what_follows() {
    let scratch = Scratch::mariadb();
    let policy = Policy {
        domain_grace: Duration::from_secs(1),
        ..Cloud::policy(Mode::Auto)
    };
    let cloud = Cloud::with_first_host(&scratch, policy, "node-1.example").await;
    (1..=3).for_each(|node| cloud.lose_storage(node));
    let served = Served::start(&scratch.url);
    browse("truth.py", &served.url, "mass_failure", async |step| {
        printed(&scratch, &Vec::from_iter(step.split(' ')));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_login_and_a_missing_clock_are_named() {
    let scratch = Scratch::mariadb();
    scratch.open().await;
    check("refused_login", &scratch).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_abandoned_host_and_a_pause_are_never_shown_as_protected() {
        let demo = Demo::start(&[]);
        browse("truth.py", &demo.url, "operator_at_work", async |step| {
            let output = demo.output_of(step, "table");
            if step == "status --problems" {
                assert!(output.contains("still disabled in Nova"), "{output}");
                assert!(!output.contains("no problems"), "{output}");
            }
        })
        .await;
    }
}
