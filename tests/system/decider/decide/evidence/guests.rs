//! Tests what the decider derives from the history of the guests' states.

use ha_decider::evidence;
use serde_json::json;

use super::fleet::{Fleet, at};
use crate::support::store::Scratch;

const RUNNING: f64 = 1.0;
const PAUSED: f64 = 3.0;
const SHUT_OFF: f64 = 5.0;

fn report(fleet: &mut Fleet, host: &str, instance: &str, state: f64) {
    let agent = fleet.node(host);
    agent.set("instance.state", instance, state, json!({}));
}

async fn duplicates(fleet: &Fleet, known: Option<&[String]>) -> Vec<String> {
    let found = evidence::duplicates(&fleet.database, known).await.unwrap();
    Vec::from_iter(found.iter().map(|(id, hosts)| format!("{id} {hosts:?}")))
}

pub(super) async fn duplicates_are_current_reports_of_running_guests(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    for instance in ["old", "new", "arriving", "stopped", "left", "on-dead-host"] {
        report(&mut fleet, "home", instance, RUNNING);
    }
    report(&mut fleet, "other", "old", RUNNING);
    report(&mut fleet, "other", "arriving", PAUSED);
    report(&mut fleet, "other", "stopped", SHUT_OFF);
    report(&mut fleet, "former", "left", RUNNING);
    report(&mut fleet, "dead", "on-dead-host", RUNNING);
    fleet.run(4).await;
    fleet.agents.remove("dead");
    fleet.agent("former").unset("instance.state");
    let round = json!({"libvirt_host": "home"});
    fleet
        .agent("former")
        .set("instance.round", "former", 0.0, round);
    fleet.run(12).await;
    report(&mut fleet, "other", "new", RUNNING);
    fleet.run(1).await;

    let [new, old] = ["new", "old"].map(|id| format!(r#"{id} {{"home", "other"}}"#));
    assert_eq!(duplicates(&fleet, None).await, [&*new, &*old]);
    assert_eq!(duplicates(&fleet, Some(&[])).await, [&*new]);
    let known = ["old", "left"].map(str::to_owned);
    assert_eq!(duplicates(&fleet, Some(&known)).await, [&*new, &*old]);

    fleet.read(&["former", "other"]).await;
    assert_eq!(fleet.hosts["former"].libvirt_host.as_deref(), Some("home"));
    assert_eq!(fleet.hosts["other"].libvirt_host, None);
}

pub(super) async fn only_a_recorded_stop_ends_a_run(scratch: Scratch) {
    let mut fleet = Fleet::new(scratch, "").await;
    report(&mut fleet, "node", "never-ran", SHUT_OFF);
    for instance in ["halted", "interrupted", "running"] {
        report(&mut fleet, "node", instance, RUNNING);
    }
    fleet.run(20).await;
    report(&mut fleet, "node", "halted", SHUT_OFF);
    fleet.run(5).await;
    let mut agent = fleet.agents.remove("node").unwrap();
    fleet.run(15).await;
    agent.epoch += 1;
    fleet.agents.insert("node".to_owned(), agent);
    report(&mut fleet, "node", "interrupted", SHUT_OFF);
    fleet.run(5).await;

    let guests = evidence::guests(&fleet.database, "node", &[])
        .await
        .unwrap();
    let runs = Vec::from_iter(guests.iter().map(|it| (&*it.instance, it.ran_until)));
    let expected = [
        ("halted", Some(at(20))),
        ("interrupted", Some(at(25))),
        ("never-ran", None),
        ("running", None),
    ];
    assert_eq!(runs, expected);
    assert!(
        guests[0].since > at(40),
        "the gap has restarted {:?}",
        guests[0]
    );
}
