//! Tests how an instance's action history is read for queued and lost requests. `tests/cloud` does so on a real Nova.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ha_decider_core::FailureKind::{NotSent, Refused};
use ha_decider_core::{Departure, Failure, LastRequest, Queued};
use ha_model::UtcTime;
use serde_json::{Value as Json, json};

use super::quick::faults::{cloud, server, status};
use super::{UNUSED_ID, assert_fails, client};
use crate::support::LIMIT;
use crate::support::openstack::Response;

/// The second at which `old` was last seen.
const LAST_SEEN_AT: u8 = 10;
/// The second at which the instance is evacuated from `old`.
const EVACUATED_AT: u8 = 30;

fn time(second: u8) -> String {
    format!("2030-01-01T00:00:{second:02}.000000")
}

/// An action that no service has worked on.
fn sent(name: &str, second: u8) -> Json {
    json!({
        "action": name,
        "request_id": format!("req-{second}"),
        "start_time": time(second),
        "updated_at": time(second),
        "events": [],
    })
}

fn utc(second: u8) -> UtcTime {
    UtcTime::parse(&time(second)).unwrap()
}

/// An action that nova-compute has begun in the same second.
fn begun(name: &str, second: u8) -> Json {
    let mut action = sent(name, second);
    action["events"] =
        json!([{"event": "compute_step", "host": "old", "start_time": time(second)}]);
    action
}

fn request(name: &str) -> Queued {
    Queued::Request(name.to_owned())
}

/// What Nova answers.
#[derive(Clone, Default)]
struct Records {
    /// The actions, oldest first.
    history: Vec<Json>,
    vm_state: &'static str,
    task: Option<&'static str>,
    /// Nova still lists the actions of a deleted instance, until its rows are archived.
    is_deleted: bool,
    is_archived: bool,
    hides_history: bool,
}

impl Records {
    fn of(history: &[Json]) -> Self {
        let mut history = history.to_vec();
        history.push(begun("evacuate", EVACUATED_AT));
        history.sort_by_key(|it| it["start_time"].to_string());
        Records {
            history,
            ..Records::default()
        }
    }

    fn respond(&self, path: &str) -> Response {
        let ok = |body: Json| Response::json(200, "", &body);
        let not_found = || Response::json(404, "", &json!({"itemNotFound": {}}));
        let named = self
            .history
            .iter()
            .find(|it| path.ends_with(it["request_id"].as_str().unwrap()));
        let is_history = path.ends_with("os-instance-actions");
        match named {
            _ if self.is_archived => not_found(),
            Some(action) => ok(json!({"instanceAction": action})),
            None if is_history && self.hides_history => status(403),
            None if is_history => {
                ok(json!({"instanceActions": Vec::from_iter(self.history.iter().rev())}))
            }
            None if self.is_deleted => not_found(),
            None => ok(json!({"server": {
                "id": UNUSED_ID,
                "metadata": {},
                "OS-EXT-SRV-ATTR:host": "new",
                "OS-EXT-STS:vm_state": self.vm_state,
                "OS-EXT-STS:task_state": self.task,
            }})),
        }
    }

    async fn queued(self) -> Result<Queued, Failure> {
        let server = server(None, 59, move |request| {
            self.respond(request.head.split([' ', '?']).nth(1).unwrap())
        });
        let departure = Departure {
            migration: 1,
            requested_at: Some(utc(EVACUATED_AT)),
            queued: Queued::Unknown,
        };
        let departures = BTreeMap::from([(UNUSED_ID.to_owned(), departure)]);
        let nova = client(&cloud(&server), LIMIT);
        let mut found = nova.find_queued(utc(LAST_SEEN_AT), &departures).await?;
        Ok(found.remove(UNUSED_ID).unwrap())
    }

    /// Clears the task of a request from second 20 that has no step. Returns the result, and how many changes were sent.
    async fn clear_task(self) -> (Result<(), Failure>, usize) {
        let changes = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&changes);
        let server = server(None, 59, move |request| {
            if request.head.starts_with("POST") {
                *counted.lock().unwrap() += 1;
                return status(202);
            }
            self.respond(request.head.split([' ', '?']).nth(1).unwrap())
        });
        let request = LastRequest {
            made_at: utc(20),
            step_at: None,
        };
        let nova = client(&cloud(&server), LIMIT);
        let result = nova.clear_task(UNUSED_ID, request).await;
        let changes = *changes.lock().unwrap();
        (result, changes)
    }
}

#[tokio::test]
async fn any_request_from_the_last_sign_until_the_evacuation_counts() {
    for name in [
        "start",
        "stop",
        "resize",
        "live-migration",
        "a-future-action",
    ] {
        for action in [
            sent(name, LAST_SEEN_AT),
            begun(name, 20),
            sent(name, EVACUATED_AT + 1),
        ] {
            assert_eq!(Records::of(&[action]).queued().await, Ok(request(name)));
        }
    }
}

#[tokio::test]
async fn earlier_and_later_requests_and_evacuations_do_not_count() {
    let history = [
        sent("start", LAST_SEEN_AT - 2),
        sent("evacuate", 20),
        sent("start", EVACUATED_AT + 2),
    ];
    assert_eq!(Records::of(&history).queued().await, Ok(Queued::Nothing));
}

#[tokio::test]
async fn a_deleted_instance_has_nothing_to_harm() {
    for is_archived in [false, true] {
        let records = Records {
            is_deleted: true,
            is_archived,
            ..Records::of(&[sent("start", 20)])
        };
        assert_eq!(records.queued().await, Ok(Queued::Nothing));
    }
}

#[tokio::test]
async fn a_hidden_history_is_not_taken_for_an_empty_one() {
    let records = Records {
        hides_history: true,
        ..Records::of(&[])
    };
    assert_fails(records.queued().await, Refused, "403");
}

#[tokio::test]
async fn a_lost_task_is_reset_and_a_stopped_instance_stopped_again() {
    for (vm_state, changes) in [("active", 1), ("stopped", 2)] {
        let records = Records {
            history: vec![sent("shelve", 20)],
            vm_state,
            task: Some("shelving"),
            ..Records::default()
        };
        assert_eq!(records.clear_task().await, (Ok(()), changes));
    }
}

#[tokio::test]
async fn a_task_is_kept_once_its_request_has_begun_or_another_has_followed() {
    for history in [
        vec![begun("shelve", 20)],
        vec![sent("shelve", 20), sent("suspend", 40)],
    ] {
        let records = Records {
            history,
            vm_state: "active",
            task: Some("shelving"),
            ..Records::default()
        };
        let (result, changes) = records.clear_task().await;
        assert_fails(result, NotSent, "no longer has that task");
        assert_eq!(changes, 0);
    }
}
