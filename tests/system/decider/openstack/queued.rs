//! Tests how an instance's action history is read for queued requests. `tests/cloud` does so on a real Nova.

use std::collections::BTreeMap;

use ha_decider_core::FailureKind::Refused;
use ha_decider_core::{Departure, Failure, Queued};
use ha_model::UtcTime;
use serde_json::{Value as Json, json};

use super::quick::faults::{cloud, server, status};
use super::{UNUSED_ID, assert_fails, client};
use crate::support::LIMIT;
use crate::support::openstack::Response;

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

/// Adds a step that has begun.
fn begun(mut action: Json, event: &str, host: &str, second: u8) -> Json {
    action["updated_at"] = json!(time(second));
    action["events"] =
        json!([{"event": event, "host": host, "start_time": time(second), "finish_time": null}]);
    action
}

/// An action that nova-compute on `host` has executed in the next second.
fn executed(name: &str, second: u8, host: &str) -> Json {
    finished(begun(sent(name, second), "compute_step", host, second + 1))
}

fn finished(mut action: Json) -> Json {
    action["events"][0]["finish_time"] = action["updated_at"].clone();
    action
}

/// A resize or cold migration whose first `steps` of three have been executed.
fn moved(name: &str, source: &str, destination: &str, steps: usize) -> Json {
    let all = [
        ("compute_prep_resize", destination),
        ("compute_resize_instance", source),
        ("compute_finish_resize", destination),
    ];
    let events = all.iter().take(steps).rev().map(|(event, host)| {
        json!({"event": event, "host": host, "start_time": time(21), "finish_time": time(22)})
    });
    let mut action = sent(name, 20);
    action["events"] = events.collect();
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
    is_stopped: bool,
    /// Nova still lists the actions of a deleted instance, until its rows are archived.
    is_deleted: bool,
    is_archived: bool,
    hides_details: bool,
    hides_history: bool,
}

impl Records {
    fn of(history: &[Json]) -> Self {
        let mut history = history.to_vec();
        history.push(executed("evacuate", EVACUATED_AT, "new"));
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
            Some(_) if self.hides_details => status(403),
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
                "OS-EXT-STS:vm_state": if self.is_stopped { "stopped" } else { "active" },
            }})),
        }
    }

    async fn queued(self) -> Result<Queued, Failure> {
        let server = server(None, 59, move |request| {
            self.respond(request.head.split([' ', '?']).nth(1).unwrap())
        });
        let departure = Departure {
            migration: 1,
            requested_at: Some(UtcTime::parse(&time(EVACUATED_AT)).unwrap()),
            queued: Queued::Unknown,
        };
        let departures = BTreeMap::from([(UNUSED_ID.to_owned(), departure)]);
        let nova = client(&cloud(&server), LIMIT);
        let mut found = nova.find_queued("old", &departures).await?;
        Ok(found.remove(UNUSED_ID).unwrap())
    }
}

#[tokio::test]
async fn only_requests_that_launch_a_guest_or_touch_its_disks_count() {
    let harmful = "start restore resume rescue unrescue unshelve revertResize delete shelve shelveOffload \
                   attach_volume detach_volume";
    let harmless = "reboot rebuild create resize migrate confirmResize live-migration pause suspend createImage lock";
    for name in harmful.split(' ').chain(harmless.split(' ')) {
        let is_harmful = harmful.split(' ').any(|it| it == name);
        let expected = if is_harmful {
            request(name)
        } else {
            Queued::Nothing
        };
        assert_eq!(
            Records::of(&[sent(name, 20)]).queued().await,
            Ok(expected),
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_request_counts_until_its_host_has_executed_it_or_a_later_one() {
    let start = || sent("start", 20);
    let taken = |second| begun(start(), "compute_start_instance", "old", second);
    let mut failed = sent("attach_volume", 25);
    failed["message"] = json!("Error");
    let scheduled = finished(begun(
        sent("unshelve", 20),
        "conductor_unshelve_instance",
        "ctl",
        21,
    ));
    let cases = [
        (
            "executed",
            vec![executed("start", 20, "old")],
            Queued::Nothing,
        ),
        ("cut short by the failure", vec![taken(21)], Queued::Nothing),
        (
            "executing since the return",
            vec![taken(50)],
            request("start"),
        ),
        (
            "executed since the return",
            vec![finished(taken(50))],
            Queued::Nothing,
        ),
        (
            "lost earlier",
            vec![start(), executed("reboot", 22, "old")],
            Queued::Nothing,
        ),
        (
            "behind a failed evacuation",
            vec![start(), executed("evacuate", 22, "third")],
            request("start"),
        ),
        (
            "behind a request that failed",
            vec![start(), failed],
            request("start"),
        ),
        ("only scheduled", vec![scheduled], request("unshelve")),
        (
            "started again on the new host",
            vec![start(), executed("start", 40, "new")],
            request("start"),
        ),
        (
            "queued for the new host",
            vec![sent("start", 40)],
            Queued::Nothing,
        ),
        (
            "in the evacuation's second",
            vec![sent("start", EVACUATED_AT + 1)],
            request("start"),
        ),
    ];
    for (case, history, expected) in cases {
        assert_eq!(Records::of(&history).queued().await, Ok(expected), "{case}");
    }
}

#[tokio::test]
async fn a_resize_counts_while_it_waits_for_this_host_to_finish_it() {
    for name in ["resize", "migrate"] {
        let waiting = || moved(name, "source", "old", 2);
        let mut copying = waiting();
        copying["events"][0]["finish_time"] = Json::Null;
        let mut hidden = waiting();
        hidden["events"][0]["host"] = Json::Null;
        hidden["events"][1]["host"] = Json::Null;
        let mut finishing = moved(name, "source", "old", 3);
        finishing["events"][0]["start_time"] = json!(time(50));
        finishing["events"][0]["finish_time"] = Json::Null;
        let cases = [
            ("waiting", vec![waiting()], true),
            ("with hidden hosts", vec![hidden], true),
            ("executing since the return", vec![finishing], true),
            ("before another one", vec![waiting(), sent(name, 25)], true),
            ("still on its source", vec![copying], false),
            ("finished", vec![moved(name, "source", "old", 3)], false),
            ("to another host", vec![moved(name, "old", "b", 2)], false),
            (
                "lost earlier",
                vec![waiting(), executed("reboot", 25, "old")],
                false,
            ),
        ];
        for (case, history, is_harmful) in cases {
            let expected = if is_harmful {
                request(name)
            } else {
                Queued::Nothing
            };
            let found = Records::of(&history).queued().await;
            assert_eq!(found, Ok(expected), "{name}: {case}");
        }
    }
}

#[tokio::test]
async fn a_resize_counts_while_it_waits_for_this_host_to_hand_the_instance_over() {
    for name in ["resize", "migrate"] {
        let prepared = |source, destination| moved(name, source, destination, 1);
        let mut interrupted = moved(name, "old", "b", 2);
        interrupted["events"][0]["finish_time"] = Json::Null;
        let mut failed = prepared("old", "b");
        failed["message"] = json!("Error");
        let arrival = executed("evacuate", 25, "old");
        let cases = [
            ("to another host", vec![prepared("old", "b")], true),
            ("to the same host", vec![prepared("old", "old")], true),
            ("cut short by the failure", vec![interrupted], false),
            ("failed", vec![failed], false),
            (
                "from a former host",
                vec![prepared("a", "b"), arrival],
                false,
            ),
        ];
        for (case, history, is_harmful) in cases {
            let expected = if is_harmful {
                request(name)
            } else {
                Queued::Nothing
            };
            let found = Records::of(&history).queued().await;
            assert_eq!(found, Ok(expected), "{name}: {case}");
        }
    }
}

#[tokio::test]
async fn no_request_counts_for_a_deleted_instance() {
    let resize = moved("resize", "source", "old", 2);
    for action in [sent("start", 20), sent("stop", 20), resize] {
        let mut records = Records::of(&[action]);
        records.is_deleted = true;
        assert_eq!(records.clone().queued().await, Ok(Queued::Nothing));
        records.is_archived = true;
        assert_eq!(records.queued().await, Ok(Queued::Nothing));
    }
}

#[tokio::test]
async fn a_stop_is_harmless_even_if_the_instance_runs_again() {
    let mut records = Records::of(&[sent("stop", 20)]);
    assert_eq!(records.clone().queued().await, Ok(Queued::Stop));
    records.is_stopped = true;
    assert_eq!(records.queued().await, Ok(Queued::Stop));
}

#[tokio::test]
async fn a_history_that_cannot_be_read_is_no_proof_unless_the_instance_is_deleted() {
    let mut records = Records::of(&[sent("start", 20)]);
    records.hides_history = true;
    assert_fails(records.clone().queued().await, Refused, "403");
    records.is_deleted = true;
    assert_eq!(records.queued().await, Ok(Queued::Nothing));
}

#[tokio::test]
async fn the_list_decides_if_the_policy_hides_the_events() {
    for (action, expected) in [
        (sent("start", 20), request("start")),
        (executed("start", 20, "old"), Queued::Nothing),
    ] {
        let mut records = Records::of(&[action]);
        records.hides_details = true;
        assert_eq!(records.queued().await, Ok(expected));
    }
}
