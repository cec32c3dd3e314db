//! Shows one incident as text or JSON.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::{Drain, Fence, FencedBy, Incident, Instance, InstanceState, Phase};
use ha_model::Name;
use ha_model::UtcTime;
use ha_support::text::printable;
use serde_json::{Value, json};

use super::page::{Page, format_interval, format_utc, with_detail};

/// Converts an incident to the JSON that the commands print. Unlike the stored record, this JSON has stable field names
/// and readable times.
pub(super) fn to_json(incident: &Incident) -> Value {
    let approval = incident.approval.as_ref().map(|approval| {
        json!({
            "by": approval.by,
            "reason": approval.reason,
            "at": Value::from(approval.at),
            "until": Value::from(approval.until),
        })
    });
    let blocklist = incident
        .blocklist
        .as_ref()
        .map(|blocklist| json!({"cluster": blocklist.cluster, "addresses": blocklist.addresses}));
    let reserved_hosts: Vec<_> = incident
        .reserves
        .iter()
        .map(|reserve| &reserve.host)
        .collect();
    let instances: Vec<_> = incident
        .instances
        .iter()
        .map(|(id, instance)| instance_json(incident, id, instance))
        .collect();
    let closed = incident.closed.as_ref();
    json!({
        "id": incident.id,
        "host": incident.host,
        "cluster": incident.cluster,
        "state": incident.state(),
        "phase": incident.phase,
        "verdict": incident.verdict,
        "failed_at": Value::from(incident.failed_at),
        "opened_at": Value::from(incident.opened_at),
        "would_fence_at": Value::from(incident.would_fence_at),
        "fenced_at": Value::from(incident.fenced_at),
        "returned_at": Value::from(incident.returned_at),
        "approval": approval,
        "fence": incident.fence.as_ref().map(fence_json),
        "blocklist": blocklist,
        "needs": incident.needs,
        "drain": incident.drain.as_ref().map(drain_json),
        "reserved_hosts": reserved_hosts,
        "instances": instances,
        "closed_at": Value::from(closed.map(|closure| closure.at)),
        "outcome": closed.map(|closure| &closure.message),
    })
}

fn drain_json(drain: &Drain) -> Value {
    json!({
        "by": drain.by,
        "paths": drain.paths,
        "would_start_at": Value::from(drain.would_start_at),
        "started_at": Value::from(drain.started_at),
        "drained_at": Value::from(drain.drained_at),
    })
}

fn fence_json(fence: &Fence) -> Value {
    let (level, operator) = match &fence.by {
        FencedBy::Level(level) | FencedBy::Storage(level) => (Some(level), None),
        FencedBy::Operator(operator) => (None, Some(operator)),
    };
    json!({"at": Value::from(fence.at), "level": level, "operator": operator})
}

fn instance_json(incident: &Incident, id: &str, instance: &Instance) -> Value {
    json!({
        "id": id,
        "name": instance.name,
        "state": instance.state,
        "since": Value::from(instance.since),
        "destination": instance.destination,
        "downtime_seconds": incident.downtime(instance).map(|downtime| downtime.as_secs_f64()),
        "detail": instance.detail,
    })
}

/// Adds a short summary of the incident's progress and of the operator actions that it needs.
pub(super) fn render_summary(page: &mut Page, incident: &Incident, now: UtcTime) {
    let failed_at = incident.failed_at;
    page.heading(&title(incident));
    // A drain does not begin with a failure.
    let label = if incident.is_drain() {
        "  Opened"
    } else {
        "  Failed"
    };
    let time = format_utc(failed_at);
    let ago = format_interval(failed_at, now);
    page.field(label, &format!("{time}, {ago} ago: {}", incident.verdict));
    if let Some(approval) = &incident.approval {
        let verb = if approval.until > now {
            "expires"
        } else {
            "expired"
        };
        let text = format!("by {}, {verb} {}", approval.by, format_utc(approval.until));
        page.field("  Approved", &with_detail(&text, &approval.reason));
    }
    if let Some(text) = fence_text(incident) {
        page.field("  Fenced", &text);
    }
    if let Some(blocklist) = &incident.blocklist {
        page.field("  Blocklist", &blocklist.describe());
    }
    if let Some(at) = incident.returned_at {
        page.field(
            "  Returned",
            &format!("by itself after {}", format_interval(failed_at, at)),
        );
    }
    if !incident.instances.is_empty() {
        page.field("  Instances", &instance_counts(incident));
    }
    match &incident.closed {
        Some(closure) => {
            page.field(
                "  Closed",
                &with_detail(&format_utc(closure.at), &closure.message),
            );
        }
        None => {
            for need in &incident.needs {
                page.field("  Needs", &with_detail(need.code.as_str(), &need.message));
            }
        }
    }
}

/// Returns the heading, such as `Incident 7 on n1: needs_operator (fencing)`.
fn title(incident: &Incident) -> String {
    let host = printable(&incident.host);
    let mut title = format!("Incident {} on {host}: {}", incident.id, incident.state());
    // While an incident waits for an operator, its state is `needs_operator`, which does not show how far it has got.
    let needs_operator = incident.closed.is_none() && !incident.needs.is_empty();
    if needs_operator {
        title += &format!(" ({})", incident.phase);
    }
    title
}

/// Describes whether the host was fenced, or why it was not. Returns `None` if there is nothing to report yet.
fn fence_text(incident: &Incident) -> Option<String> {
    if let Some(at) = incident.fenced_at {
        let delay = format_interval(incident.failed_at, at);
        let how = fence_method_text(incident);
        return Some(format!("after {delay}{how}"));
    }
    let may_have_sent_power_off = !incident.levels_off.is_empty();
    if may_have_sent_power_off {
        return Some("not confirmed; power-off may have been sent".to_owned());
    }
    // In `observe` mode, the decider only records when it would have fenced the host.
    if let Some(at) = incident.would_fence_at {
        let delay = format_interval(incident.failed_at, at);
        return Some(format!(
            "no, but auto mode would have fenced it after {delay}"
        ));
    }
    let has_recovered_by_itself = incident.returned_at.is_some();
    if has_recovered_by_itself {
        return Some("no; the grace period or a gate held it back".to_owned());
    }
    None
}

/// Describes how a fence was confirmed, as the end of a sentence.
///
/// `incident.fence` is the fence that is in force now, and is cleared when a powered-off host runs again.
/// `incident.fenced_by` keeps the method of the last fence even then.
fn fence_method_text(incident: &Incident) -> String {
    if let Some(fence) = &incident.fence {
        let method = confirmed_by_text(&fence.by);
        // A Ceph blocklist cuts the host off from its disks, but not from its power.
        if matches!(fence.by, FencedBy::Storage(_)) {
            return format!("{method}; it may be running");
        }
        return method;
    }
    let is_being_fenced_again = incident.phase == Phase::Fencing;
    if is_being_fenced_again {
        return ", but seen running since".to_owned();
    }
    match &incident.fenced_by {
        Some(fenced_by) => confirmed_by_text(fenced_by),
        None => String::new(),
    }
}

fn confirmed_by_text(fenced_by: &FencedBy) -> String {
    match fenced_by {
        FencedBy::Level(level) | FencedBy::Storage(level) => format!(", through {level}"),
        FencedBy::Operator(user) => format!(", confirmed by {user}"),
    }
}

/// Counts the instances in each state, as a comma-separated list.
fn instance_counts(incident: &Incident) -> String {
    let mut counts: BTreeMap<InstanceState, usize> = BTreeMap::new();
    for instance in incident.instances.values() {
        *counts.entry(instance.state).or_default() += 1;
    }
    let counts: Vec<_> = counts
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    counts.join(", ")
}

/// Adds every instance, grouped by state.
pub(super) fn render_instances(page: &mut Page, incident: &Incident) {
    const INDENT: usize = 15;
    if incident.instances.is_empty() {
        return;
    }
    page.heading("Instances");
    let mut instances: Vec<_> = incident.instances.iter().collect();
    instances.sort_by_key(|(_, instance)| (instance.state, &instance.name));
    for (id, instance) in instances {
        let mut text = format!("{} {}", printable(id), Name(&instance.name));
        if let Some(destination) = &instance.destination {
            text += &format!(" -> {}", printable(destination));
        }
        if let Some(downtime) = incident.downtime(instance) {
            text += &format!(", down for {:.0} s", downtime.as_secs_f64());
        }
        page.item(&format!("  {}", instance.state), INDENT, &text);
        if !instance.detail.is_empty() {
            page.item("", INDENT, &instance.detail);
        }
        if instance.will_be_retried() {
            page.item(
                "",
                INDENT,
                "it will be retried once the target's agent reports no copy",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_instance_shows_whether_it_will_be_retried() {
        for awaits_retry in [true, false] {
            let instance = Instance {
                state: InstanceState::Failed,
                awaits_retry,
                ..Instance::default()
            };
            let mut incident = Incident::default();
            let mut page = Page::new(100);
            incident.instances.insert("vm1".to_owned(), instance);
            render_instances(&mut page, &incident);
            assert_eq!(page.finish().contains("will be retried"), awaits_retry);
        }
    }
}
