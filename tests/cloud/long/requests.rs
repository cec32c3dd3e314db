//! Sends owners' requests that a failed host never answers, and reads in Nova's records who has executed them.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::lab::Lab;

/// How long a host must have been off before a purge of its queues counts.
pub(super) const HOLD: Duration = Duration::from_secs(300);

/// Each event that a host has recorded, with the request that it belongs to.
const EVENTS: &str = "nova.instance_actions AS request \
                      JOIN nova.instance_actions_events AS step ON step.action_id = request.id";

/// The requests up to a node's failure. Only its log shows their repetition if Nova records no event for them.
pub(super) struct EarlierRequests<'a> {
    node: &'a str,
    ids: BTreeSet<String>,
    log_length: usize,
}

impl<'a> EarlierRequests<'a> {
    /// To be called while the node is off.
    pub(super) fn read(lab: &Lab, node: &'a str) -> Self {
        let api_log = lab.service_log("ctl-1", "nova-api");
        let node_log = lab.service_log(node, "nova-compute");
        let ids = request_ids(&api_log).chain(request_ids(&node_log));
        EarlierRequests {
            node,
            ids: ids.map(str::to_owned).collect(),
            log_length: node_log.len(),
        }
    }

    #[track_caller]
    pub(super) fn assert_none_has_returned(&self, lab: &Lab) {
        let log = lab.service_log(self.node, "nova-compute");
        let lines: Vec<&str> = log[self.log_length..]
            .lines()
            .filter(|line| request_ids(line).any(|id| self.ids.contains(id)))
            .collect();
        assert!(lines.is_empty(), "old requests:\n{}", lines.join("\n"));
    }
}

fn request_ids(log: &str) -> impl Iterator<Item = &str> {
    log.split([' ', '['])
        .filter(|word| word.starts_with("req-"))
}

pub(super) fn stop(lab: &Lab, id: &str) {
    lab.act(id, &json!({"os-stop": null}));
    lab.wait_for_status(id, "SHUTOFF");
}

/// Sends a request whatever Nova answers. Its API records the request first, and may then wait for a dead member of
/// the broker for longer than the client does.
pub(super) fn send(lab: &Lab, method: &str, path: &str, body: &Json) {
    let sent_at = clock::now();
    let output = lab.attempt(&["api", method, "compute", path, &body.to_string()]);
    println!(
        "{method} {path} {body} took {:.1?} {}",
        clock::now() - sent_at,
        String::from_utf8_lossy(&output.stderr).trim()
    );
}

/// Returns the wall-clock time at which Nova has accepted the instance's first request of this kind after `since`.
pub(super) fn accepted_at(lab: &Lab, kind: &str, id: &str, since: Duration) -> Option<Duration> {
    let seconds = lab.sql(&format!(
        "SELECT min(unix_timestamp(start_time)) FROM nova.instance_actions \
         WHERE instance_uuid = '{id}' AND action = '{kind}' AND start_time >= from_unixtime({})",
        since.as_secs()
    ));
    seconds.parse().ok().map(Duration::from_secs)
}

/// Returns the starts of the instance that this host has begun to execute.
pub(super) fn starts_on(lab: &Lab, host: &str, id: &str) -> Vec<String> {
    let rows = lab.sql(&format!(
        "SELECT request_id, step.start_time FROM {EVENTS} \
         WHERE instance_uuid = '{id}' AND action = 'start' AND host = '{host}' ORDER BY step.id"
    ));
    rows.lines().map(str::to_owned).collect()
}

/// Whether a host has finished this step of a request for the instance.
pub(super) fn has_finished(lab: &Lab, event: &str, id: &str) -> bool {
    let count = lab.sql(&format!(
        "SELECT count(step.finish_time) FROM {EVENTS} WHERE instance_uuid = '{id}' AND event = '{event}'"
    ));
    count != "0"
}

/// Asserts that no host has begun the same step of a request for one of these instances twice.
#[track_caller]
pub(super) fn assert_nothing_ran_twice(lab: &Lab, ids: &[&str]) {
    let repeated = lab.sql(&format!(
        "SELECT instance_uuid, request_id, event, host, group_concat(step.start_time) FROM {EVENTS} \
         WHERE instance_uuid IN ('{}') GROUP BY request.id, event, host HAVING count(*) > 1",
        ids.join("', '")
    ));
    assert!(repeated.is_empty(), "executed twice:\n{repeated}");
}
