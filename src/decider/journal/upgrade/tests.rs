//! Resumes the incidents that earlier releases left open, in every phase.
//!
//! Each release's own core ran against the simulated cloud to make its `decider-records.jsonl`. The test replays those
//! effects without a decider, and then starts today's on each set of stored records.

use std::path::Path;

use ha_decider_core::{Hold, Phase, Stored, Write};
use serde::Deserialize;
use serde_json::{Value, json};

use ha_decider_sim::scenario::final_facts;
use ha_decider_sim::world::faults::CloudFault;
use ha_decider_sim::world::trace::{Trace, starts_with_words};
use ha_decider_sim::world::{Call, Seconds, World};

use super::{parse_host, parse_incident};

const END: Seconds = 1000;

fn incident_of_release_0_3() -> String {
    let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/releases");
    std::fs::read_to_string(format!("{releases}/b795a27f-incident.json")).unwrap()
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Run {
        name: String,
        cloud: Vec<String>,
        timeline: Vec<(Seconds, String)>,
    },
    Effect(Seconds, Value),
    Stored(Seconds, Value),
}

/// Parses each record as the journal does. Returns the result, and the records that have to be written back.
fn load(records: &Value) -> (Stored, Vec<Write>) {
    let mut stored = Stored {
        fleet: serde_json::from_value(records["fleet"].clone()).unwrap(),
        ..Stored::default()
    };
    for (name, record) in records["hosts"].as_object().unwrap() {
        let record = parse_host(&record.to_string()).unwrap();
        stored.hosts.insert(name.clone(), record);
    }
    let mut writes = Vec::new();
    for record in records["incidents"].as_object().unwrap().values() {
        let parsed = parse_incident(&record.to_string()).unwrap();
        writes.extend(parsed.add_to(&mut stored));
    }
    (stored, writes)
}

#[test]
fn open_incidents_of_release_0_3_resume() {
    assert_eq!(resume_all("b795a27f"), Phase::ALL[..7]);
}

#[test]
fn open_incidents_of_release_0_4_resume() {
    assert_eq!(resume_all("6d70bce8"), Phase::ALL);
}

#[test]
fn open_incidents_of_release_0_5_resume() {
    assert_eq!(resume_all("c1d358ea"), Phase::ALL);
}

#[test]
fn open_incidents_of_release_0_6_resume() {
    assert_eq!(resume_all("dc5a8411"), Phase::ALL);
}

#[test]
fn open_incidents_of_release_0_7_resume() {
    assert_eq!(resume_all("6c971da4"), Phase::ALL);
}

#[test]
fn open_incidents_of_release_0_8_resume() {
    assert_eq!(resume_all("026b383d"), Phase::ALL);
}

/// Returns the phases that were resumed.
fn resume_all(release: &str) -> Vec<Phase> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/releases");
    let text = std::fs::read_to_string(root.join(release).join("decider-records.jsonl")).unwrap();
    let mut run = None;
    let mut phases = Vec::new();
    for line in text.lines() {
        match serde_json::from_str(line).unwrap() {
            Line::Run {
                name,
                cloud,
                timeline,
            } => {
                let mut world = World::new(cloud.iter().map(String::as_str), &mut Trace::default());
                world.is_thorough = false;
                // Today's decider stays idle while the release's effects are replayed.
                world.daemons[0].idle_until = END;
                for (at, change) in &timeline {
                    world.schedule(*at, change);
                }
                run = Some((name, world));
            }
            Line::Effect(at, request) => {
                let (_, world) = run.as_mut().expect("a run comes first");
                world.run_until(at, &mut Trace::default());
                replay_effect(world, request);
            }
            Line::Stored(at, records) => {
                let (stored, _) = load(&records);
                let (name, world) = run.as_mut().expect("a run comes first");
                world.run_until(at, &mut Trace::default());
                phases.push(stored.incidents["n1"].phase);
                // The release has answered the commands so far.
                world.database.commands.clear();
                world.database.stored = stored;
                resume(name, world.clone());
            }
        }
    }
    phases.sort();
    phases.dedup();
    phases
}

fn replay_effect(world: &mut World, request: Value) {
    let now = world.now();
    // Only release 0.8 has sent this.
    if request["action"]["action"] == "delete_queues" {
        if !world.cloud.faults.has(CloudFault::BrokerUnreachable) {
            world.schedule(now + 1, "n1 queue-deleted");
        }
        return;
    }
    world.calls.push(Call {
        request: serde_json::from_value(request).unwrap(),
        sender: None,
        sent_at: now,
        due_at: now + 1,
        reply_delay: 0,
        result: None,
    });
}

/// Earlier releases let the operator purge a queue at once. Today's asks for that five minutes after the fence.
fn repeat_early_purge(world: &mut World) {
    let mut lines = world.timeline.values().flatten();
    if lines.any(|line| line.ends_with("recover 1 queue-purged")) {
        world.schedule(500, "n1 queue-purged");
        world.schedule(501, "operator recover 1 queue-purged");
    }
}

fn resume(name: &str, mut world: World) {
    repeat_early_purge(&mut world);
    let began = world.now();
    let mut trace = Trace::default();
    world.daemons[0].crash(began);
    let outcome: &[&str] = match name {
        "failover" => &["vm3 down", "vm4 runs on n1"],
        _ => &["n1 not-in-maintenance"],
    };
    let common = [
        "n1 incident none",
        "n1 on enabled not-forced-down",
        "vm1 runs",
        "vm2 runs",
    ];
    let is_over = |world: &World| {
        let facts = final_facts(world);
        outcome
            .iter()
            .chain(&common)
            .all(|words| facts.iter().any(|fact| starts_with_words(fact, words)))
    };
    while !is_over(&world) && world.now() < END {
        world.run_until(world.now() + 10, &mut trace);
    }
    let violations = &world.auditor.violations;
    let facts = final_facts(&world);
    assert!(
        is_over(&world) && violations.is_empty(),
        "{name} at {began}: {violations:?} {facts:?}\n{}",
        trace.text()
    );
}

#[test]
fn upgrade_keeps_a_pending_start_and_the_time_of_io_errors() {
    let text = &incident_of_release_0_3();
    let mut incident: Value = serde_json::from_str(text).unwrap();
    incident["host"] = json!("n1");
    let instances = incident["instances"].as_object().unwrap();
    let mut pending = instances.values().next().unwrap().clone();
    let mut failing = pending.clone();
    pending["state"] = json!("requested");
    pending["needs_start"] = json!(true);
    failing["state"] = json!("moved");
    failing["destination"] = json!("n2");
    failing["io_error_at"] = json!(7);
    incident["instances"] = json!({"a": pending, "b": failing});
    let stored = json!({"fleet": {}, "hosts": {}, "incidents": {"n1": incident}});

    let (stored, _) = load(&stored);

    let ledger = json!(stored.incidents["n1"].ledger);
    assert_eq!(ledger["a"]["goal"], "start");
    assert_eq!(ledger["b"]["goal"], "start");
    assert_eq!(ledger["b"]["io_error_at"], 7);
}

#[test]
fn upgrade_converts_old_messages_to_typed_fields() {
    let text = &incident_of_release_0_3();
    let mut incident: Value = serde_json::from_str(text).unwrap();
    incident["host"] = json!("n1");
    let instances = incident["instances"].as_object().unwrap();
    let template = instances.values().next().unwrap().clone();
    let instance = |state: &str, detail: &str| {
        let mut record = template.clone();
        record["state"] = json!(state);
        record["detail"] = json!(detail);
        record
    };
    incident["instances"] = json!({
        "a": instance("ineligible", "the agent reported this guest, but Nova does not list it"),
        "b": instance("planned", "not released by the storage fence: its disk is nfs:a"),
        "c": instance("planned", ""),
    });
    incident["blocklist"] =
        json!({"cluster": "main", "addresses": [], "monitors": [], "boot_id": null});
    incident["needs"] =
        json!([{"code": "recovery_stalled", "message": "failed to remove 10.0.0.1"}]);
    let problem = |message: &str| json!({"message": message, "is_wrong_device": false});
    let problems = json!({
        "bmc": problem("reported power off while the host was running; checking again"),
        "pdu": problem("timed out"),
    });
    let stored = json!({"fleet": {}, "hosts": {"n1": {"device_problems": problems}}, "incidents": {"n1": incident}});

    let (stored, _) = load(&stored);

    let incident = &stored.incidents["n1"];
    let holds: Vec<_> = incident
        .instances
        .values()
        .map(|instance| instance.hold)
        .collect();
    assert_eq!(holds, [Some(Hold::Unlisted), Some(Hold::Withheld), None]);
    assert!(incident.blocklist.as_ref().unwrap().has_removal_failed);
    let problems = stored.hosts["n1"].device_problems.values();
    let reports_off: Vec<bool> = problems.map(|problem| problem.reports_off).collect();
    assert_eq!(reports_off, [true, false]);
}

#[test]
fn a_converted_incident_is_written_back_once_with_its_maintenance() {
    let text = &incident_of_release_0_3();
    let mut incident: Value = serde_json::from_str(text).unwrap();
    incident["host"] = json!("n1");
    incident["drain"] = json!({"has_set_maintenance": true});
    let (stored, writes) = load(&json!({"fleet": {}, "hosts": {}, "incidents": {"n1": incident}}));
    assert!(stored.hosts["n1"].has_maintenance);
    assert!(matches!(writes[..], [Write::Host(..), Write::Incident(_)]));

    let written = json!(stored.incidents["n1"]);
    let records = json!({"fleet": {}, "hosts": stored.hosts, "incidents": {"n1": written}});
    assert_eq!(load(&records), (stored, Vec::new()));
}

#[test]
fn an_incident_of_release_0_3_loses_only_its_converted_flags() {
    fn assert_kept(before: &Value, after: &Value) {
        let Some(fields) = before.as_object() else {
            if let Some(items) = before.as_array() {
                for (index, item) in items.iter().enumerate() {
                    assert_kept(item, &after[index]);
                }
            } else {
                assert_eq!(after, before);
            }
            return;
        };
        for (name, field) in fields {
            if !["running", "needs_start"].contains(&name.as_str()) {
                assert_kept(field, &after[name]);
            }
        }
    }
    let text = &incident_of_release_0_3();
    let before: Value = serde_json::from_str(text).unwrap();
    let incident = parse_incident(text).unwrap().incident;
    assert_kept(&before, &json!(incident));
    for id in before["running"].as_array().unwrap() {
        assert!(incident.ledger.contains_key(id.as_str().unwrap()), "{id}");
    }
}
