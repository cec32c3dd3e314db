//! Steps that the tests of broken failovers share. They judge a failover by what a tenant sees.

use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for, wait_within};

/// What the playbook deploys, except that the two waits after a failover are shorter. The probation still outlasts
/// the start of nova-compute.
pub(super) const SETTINGS: &str = "startup_period = 30\n\
                                   return_fenced_after = 30\nrecovery_probation = 60";

/// Timeout for a host's return, which may include a wait for a purge and a stall.
pub(super) const RETURN_LIMIT: Duration = Duration::from_secs(900);

pub(super) const THREE_MINUTES: Duration = Duration::from_secs(180);
pub(super) const FIVE_MINUTES: Duration = Duration::from_secs(300);

/// Starts a cloud as a new installation has it, with these protected instances on node-1.
pub(super) fn protected_cloud<const N: usize>(
    options: &[&str],
    specs: [&str; N],
) -> (Lab, [String; N]) {
    let lab = Lab::up(options);
    lab.configure_deciders(SETTINGS);
    let ids = lab.boot(specs);
    lab.wait_until_protected("node-1");
    (lab, ids)
}

pub(super) fn host_of(lab: &Lab, id: &str) -> String {
    lab.server(id)["OS-EXT-SRV-ATTR:host"]
        .as_str()
        .unwrap()
        .to_owned()
}

pub(super) fn port_of(lab: &Lab, id: &str) -> Json {
    lab.api(
        &format!("GET network /v2.0/ports?device_id={id}"),
        &Json::Null,
    )["ports"][0]
        .take()
}

/// Returns the ID of the instance's only volume.
pub(super) fn volume_of(lab: &Lab, id: &str) -> String {
    let server = lab.server(id);
    let volume = &server["os-extended-volumes:volumes_attached"][0];
    volume["id"].as_str().unwrap().to_owned()
}

pub(super) fn volume_status(lab: &Lab, volume: &str) -> Json {
    lab.api(&format!("GET block-storage /volumes/{volume}"), &Json::Null)["volume"]["status"].take()
}

pub(super) fn set_volume_status(lab: &Lab, volume: &str, status: &str) {
    let path = format!("POST block-storage /volumes/{volume}/action");
    lab.api(&path, &json!({"os-reset_status": {"status": status}}));
}

pub(super) fn evacuations(lab: &Lab) -> Vec<Json> {
    let listed = lab.api(
        "GET compute /os-migrations?migration_type=evacuation",
        &Json::Null,
    );
    items(&listed["migrations"]).cloned().collect()
}

/// Asserts that each guest answers a ping within `limit` of the wall-clock time `since`, when all were down.
#[track_caller]
pub(super) fn assert_answers_within(lab: &Lab, ids: &[&str], since: Duration, limit: Duration) {
    for id in ids {
        let port = port_of(lab, id);
        let mac = port["mac_address"].as_str().unwrap();
        let time_left = (since + limit).saturating_sub(clock::wall());
        let answered_at = wait_within(
            time_left,
            &format!("{id} to answer within {limit:?}"),
            || {
                lab.first_answer(mac, since)
                    .ok_or_else(|| "no answer".to_owned())
            },
        );
        let delay = answered_at - since;
        println!("{id} answered after {delay:.1?}, of at most {limit:?}");
        assert!(delay <= limit);
    }
}

pub(super) fn print_incident(lab: &Lab) {
    let journal = lab.run(&["on", "ctl-1", "compute-ha", "incidents", "1"]);
    print!("{journal}");
}

/// Waits until the first incident is `recovered`, and checks that its host is in service.
#[track_caller]
pub(super) fn wait_until_back(lab: &Lab) {
    wait_until_recovered(lab, 1);
}

#[track_caller]
pub(super) fn wait_until_recovered(lab: &Lab, incident: u64) {
    let incident = wait_within(RETURN_LIMIT, "the incident to close", || {
        let incident = lab.query(&format!("incidents {incident}"))["incident"].take();
        if incident["state"] == "recovered" {
            Ok(incident)
        } else {
            Err(incident.to_string())
        }
    });
    let host = incident["host"].as_str().unwrap();
    wait_for("the host to be in service", || {
        let path = format!("GET compute /os-services?host={host}");
        let service = lab.api(&path, &Json::Null)["services"][0].take();
        if service["state"] == "up" && service["status"] == "enabled" {
            Ok(())
        } else {
            Err(service.to_string())
        }
    });
    // A service that was enabled before its first report keeps this trait until its next periodic task.
    wait_for("Placement to offer the host", || {
        let path = "GET placement /resource_providers?required=COMPUTE_STATUS_DISABLED";
        let disabled = lab.api(path, &Json::Null).to_string();
        (!disabled.contains(host)).then_some(()).ok_or(disabled)
    });
}

/// Like [`wait_until_back`], and checks that every record of node-1's evacuations is closed without a person.
#[track_caller]
pub(super) fn wait_until_back_with_closed_records(lab: &Lab) {
    wait_until_back(lab);
    print_incident(lab);
    assert_eq!(count_awaiting_cleanup(lab), 0, "{:#?}", evacuations(lab));
}

/// Counts the evacuations that their source's nova-compute completes when it starts.
fn count_awaiting_cleanup(lab: &Lab) -> usize {
    evacuations(lab)
        .iter()
        .filter(|migration| {
            matches!(
                migration["status"].as_str(),
                Some("accepted" | "pre-migrating" | "done")
            )
        })
        .count()
}
