//! Tests the evacuation runbooks on one failed host, whose instances each have a different problem.

use std::fs;

use serde_json::{Value as Json, json};

use super::tenant::wait_until_back;
use crate::lab::{Lab, wait_for};

/// A Placement consumer that allocates all free memory on the target hosts.
const HOG: &str = "00000000-0000-4000-8000-000000000001";

fn fill_targets(lab: &Lab) {
    let found = lab.api(
        "GET placement /allocation_candidates?resources=MEMORY_MB:1",
        &Json::Null,
    );
    let summaries = found["provider_summaries"].as_object().unwrap().iter();
    let allocations = summaries.map(|(id, summary)| {
        let memory = &summary["resources"]["MEMORY_MB"];
        let free = memory["capacity"].as_u64().unwrap() - memory["used"].as_u64().unwrap();
        (id.clone(), json!({"resources": {"MEMORY_MB": free}}))
    });
    let body = json!({
        "allocations": serde_json::Map::from_iter(allocations), "consumer_generation": null,
        "project_id": HOG, "user_id": HOG, "consumer_type": "INSTANCE",
    });
    lab.api(&format!("PUT placement /allocations/{HOG}"), &body);
}

#[test]
fn following_the_evacuation_runbooks_closes_the_incident() {
    let lab = Lab::up(&["--credential", "evacuator"]);
    let [refused, unanswered, _, affine, paused, stopped, _] = lab.boot([
        "refused:node-1",
        "unanswered:node-1",
        "stuck:node-1:port",
        "affine:node-1:affinity",
        "paused:node-1",
        "stopped:node-1",
        "unplaced:node-1",
    ]);
    lab.act(&paused, &json!({"pause": null}));
    lab.act(&stopped, &json!({"os-stop": null}));
    lab.wait_for_status(&stopped, "SHUTOFF");
    lab.wait_for_coverage(&affine, "unprotected", &["affinity"]);
    lab.wait_for_gates("node-1");
    // Insert the record that a cold migration leaves behind when its source host dies.
    let sql = format!(
        "INSERT INTO nova.migrations (uuid, instance_uuid, source_compute, status, migration_type, hidden, deleted, \
         created_at) VALUES (uuid(), '{affine}', 'node-1', 'migrating', 'migration', 0, 0, now())"
    );
    lab.run(&["on", "ctl-1", "mariadb", "-e", &sql]);
    let faults = ["8774", "9696"].map(|port| lab.etc("ctl-1", &format!("api-faults/{port}")));
    fs::write(
        &faults[0],
        format!("409 {refused}/action\n504 {unanswered}/action\n"),
    )
    .unwrap();
    fs::write(&faults[1], "500 ^GET /v2.0/ports/\n").unwrap();
    fill_targets(&lab);
    lab.run(&["fault", "power-loss", "node-1"]);
    // The host would otherwise be switched on for its guests.
    lab.wait_for_entries("forcing the Nova service down", 1);
    lab.run_command("maintenance node-1 --until 1h --reason repair");

    let incident = lab.wait_for_state("no_capacity");
    assert!(
        incident["needs"].to_string().contains("instances_left"),
        "{incident}"
    );
    let groups = lab.api("GET compute /os-server-groups", &Json::Null);
    let group = groups["server_groups"][0]["id"].as_str().unwrap();
    lab.api(
        &format!("DELETE compute /os-server-groups/{group}"),
        &Json::Null,
    );
    for need in [
        "nova_refuses",
        "evacuation_failed",
        "evacuation_unanswered",
        "instance_blocked",
    ] {
        lab.wait_for_state(need);
    }
    lab.restart_deciders();
    let needs = lab.wait_for_state("instance_blocked")["needs"].to_string();
    for text in ["No valid host", "Failed to access port"] {
        assert!(needs.contains(text), "{text}: {needs}");
    }
    wait_for("the name of the log to read", || {
        let instances = lab.query("incidents 1")["incident"]["instances"].to_string();
        if instances.contains("in the log of nova-conductor on ctl-1") {
            Ok(())
        } else {
            Err(instances)
        }
    });

    // A request without room would have put it in error.
    assert_eq!(lab.server(&stopped)["status"], "SHUTOFF");

    for path in &faults {
        fs::write(path, "").unwrap();
    }
    lab.api(&format!("DELETE placement /allocations/{HOG}"), &Json::Null);
    for id in [&paused, &affine] {
        lab.act(id, &json!({"os-resetState": {"state": "error"}}));
    }
    lab.run_command("approve 1");
    lab.wait_for_state("evacuated");
    assert_eq!(lab.server(&stopped)["status"], "SHUTOFF");
    lab.verify(&[
        "refused",
        "unanswered",
        "stuck",
        "affine",
        "paused",
        "unplaced",
    ]);

    // The instance `stuck` has several records, and each takes a boot.
    lab.run_command("maintenance node-1 --end");
    lab.run_command("recover 1");
    wait_until_back(&lab);
}
