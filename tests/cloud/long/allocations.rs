//! Tests that an instance keeps its allocation in Placement if its migration meets the failure of its host.

use serde_json::{Value as Json, json};

use super::tenant::{evacuations, protected_cloud, wait_until_back};
use crate::lab::{Lab, items, wait_for};

/// The instance's resources on each of its providers.
fn claims_of(lab: &Lab, id: &str) -> Vec<Json> {
    let response = lab.api(&format!("GET placement /allocations/{id}"), &Json::Null);
    let allocations = response["allocations"].as_object().unwrap().values();
    allocations
        .map(|allocation| allocation["resources"].clone())
        .collect()
}

fn wait_until_migration_fails(lab: &Lab, id: &str) {
    let request =
        format!("GET compute /os-migrations?migration_type=live-migration&instance_uuid={id}");
    wait_for("the live migration to fail", || {
        let listed = lab.api(&request, &Json::Null);
        if items(&listed["migrations"]).any(|migration| migration["status"] == "error") {
            Ok(())
        } else {
            Err(listed.to_string())
        }
    });
}

#[test]
fn an_allocation_that_a_late_rollback_has_taken_is_restored() {
    let (lab, ids) = protected_cloud(&[], ["web:node-1:port", "db:node-1:port,boot-volume"]);
    let claims_before = ids.each_ref().map(|id| claims_of(&lab, id));
    lab.run(&["fault", "freeze", "node-1"]);
    let migrate = json!({"os-migrateLive": {"host": null, "block_migration": "auto"}});
    for id in &ids {
        lab.act(id, &migrate);
    }
    for id in &ids {
        wait_until_migration_fails(&lab, id);
    }

    wait_until_back(&lab);
    assert_eq!(evacuations(&lab).len(), 2);
    assert_eq!(ids.each_ref().map(|id| claims_of(&lab, id)), claims_before);
    lab.verify(&["web", "db"]);
}
