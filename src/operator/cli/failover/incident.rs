//! Shows one incident as text or JSON.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider::journal::ProjectNames;
use ha_decider_core::outages::{Outage, OutageState};
use ha_decider_core::{Drain, Fence, FencedBy, Incident, Instance, InstanceState, Phase, Verdict};
use ha_model::Name;
use ha_model::UtcTime;
use ha_status::i18n::Language;
use ha_support::text::{counted, printable};
use serde_json::{Value, json};

use super::page::{Page, format_interval, format_utc, with_detail};
use crate::incident_instances::{InstanceAccount, account_for};
use crate::incident_summary::situation;

/// Converts an incident to the JSON that the commands print. Unlike the stored record, this JSON has stable field names
/// and readable times.
pub(super) fn to_json(incident: &Incident, outages: &[Outage]) -> Value {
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
    let instances: Vec<_> = account_for(incident, outages)
        .iter()
        .map(instance_json)
        .collect();
    let closed = incident.closed.as_ref();
    json!({
        "id": incident.id,
        "host": incident.host,
        "cluster": incident.cluster,
        "state": incident.state(),
        "phase": incident.phase,
        "verdict": incident.verdict,
        "failed_at": Value::from(incident.began_at()),
        "opened_at": Value::from(incident.opened_at),
        "would_fence_at": Value::from(incident.would_fence_at),
        "evacuated_by_others_at": Value::from(incident.evacuated_by_others_at),
        "fenced_at": Value::from(incident.fenced_at),
        "power_on_at": Value::from(incident.power_on_at),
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

fn instance_json(account: &InstanceAccount<'_>) -> Value {
    let evacuation = account.evacuation;
    json!({
        "id": account.id,
        "name": account.name,
        "project": account.project(),
        "state": account.state(),
        "since": Value::from(evacuation.map(|instance| instance.since)),
        "destination": evacuation.and_then(|instance| instance.destination.as_ref()),
        "outcome": account.outcome(),
        "downtime_seconds": account.downtime_seconds(),
        "detail": evacuation.map_or("", |instance| &instance.detail),
    })
}

/// Adds a short summary of the incident's progress and of the operator actions that it needs.
pub(super) fn render_summary(
    page: &mut Page,
    incident: &Incident,
    outages: &[Outage],
    now: UtcTime,
) {
    let failed_at = incident.began_at();
    page.heading(&title(incident));
    // A drain does not begin with a failure, and a reboot is noticed only afterwards.
    let label = if incident.is_drain() || incident.verdict == Verdict::Rebooted {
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
    if let Some(at) = incident.evacuated_by_others_at {
        let mut text = format!("by someone else after {}", format_interval(failed_at, at));
        if let Some(would_fence_at) = incident.would_fence_at.filter(|sooner| *sooner < at) {
            let gain = format_interval(would_fence_at, at);
            text += &format!("; auto mode would have acted {gain} sooner");
        }
        page.field("  Evacuated", &text);
    }
    if let Some(blocklist) = &incident.blocklist {
        page.field("  Blocklist", &blocklist.describe());
    }
    if let Some(at) = incident.timed_return() {
        page.field(
            "  Returned",
            &format!("by itself after {}", format_interval(failed_at, at)),
        );
    }
    if !incident.instances.is_empty() {
        page.field("  Instances", &instance_counts(incident));
    }
    if let Some(text) = outages_text(incident, outages) {
        page.field("  Outages", &text);
    }
    match &incident.closed {
        Some(closure) => {
            page.field(
                "  Closed",
                &with_detail(&format_utc(closure.at), &closure.message),
            );
        }
        None => {
            if incident.phase == Phase::Evacuated {
                page.field("  Now", &situation(Language::English, incident));
            }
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
        let delay = format_interval(incident.began_at(), at);
        let how = fence_method_text(incident);
        return Some(format!("after {delay}{how}"));
    }
    let may_have_sent_power_off = !incident.levels_off.is_empty();
    if may_have_sent_power_off {
        return Some("not confirmed; power-off may have been sent".to_owned());
    }
    // In `observe` mode, the decider only records when it would have fenced the host.
    if let Some(at) = incident.would_fence_at {
        let delay = format_interval(incident.began_at(), at);
        return Some(format!(
            "no, but auto mode would have fenced it after {delay}"
        ));
    }
    let has_recovered_by_itself = incident.timed_return().is_some();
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

/// Says how many guests were down, and for how long. Returns `None` if none was.
fn outages_text(incident: &Incident, outages: &[Outage]) -> Option<String> {
    let accounts = account_for(incident, outages);
    let downtimes: Vec<f64> = accounts
        .iter()
        .filter_map(InstanceAccount::downtime_seconds)
        .collect();
    let is_down =
        |account: &&InstanceAccount<'_>| account.outcome() == Some(OutageState::Down.as_str());
    let still_down = accounts.iter().filter(is_down).count();
    let mut parts = Vec::new();
    if let Some(longest) = downtimes.iter().copied().reduce(f64::max) {
        parts.push(format!(
            "{} down for up to {}, not counting the boot",
            counted(downtimes.len(), "guest"),
            crate::durations::exact(longest)
        ));
    }
    if still_down > 0 {
        parts.push(format!("{} still down", counted(still_down, "guest")));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Adds every instance that the host had, grouped by state.
pub(super) fn render_instances(
    page: &mut Page,
    incident: &Incident,
    outages: &[Outage],
    projects: &ProjectNames,
) {
    const INDENT: usize = 15;
    let mut accounts = account_for(incident, outages);
    if accounts.is_empty() {
        return;
    }
    page.heading("Instances");
    accounts.sort_by_key(|account| {
        (
            account.evacuation.map(|instance| instance.state),
            account.name,
        )
    });
    for account in accounts {
        let mut text = format!("{} {}", printable(account.id), Name(account.name));
        if let Some(project) = account.project() {
            text += &format!(" (project {})", Name(projects.label(project)));
        }
        let evacuation = account.evacuation;
        if let Some(destination) = evacuation.and_then(|instance| instance.destination.as_ref()) {
            text += &format!(" -> {}", printable(destination));
        }
        page.item(&format!("  {}", account.state()), INDENT, &text);
        for line in [
            account.detail(),
            &account.describe_outcome(Language::English),
        ] {
            if !line.is_empty() {
                page.item("", INDENT, line);
            }
        }
        if evacuation.is_some_and(Instance::will_be_retried) {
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
            render_instances(&mut page, &incident, &[], &ProjectNames::default());
            assert_eq!(page.finish().contains("will be retried"), awaits_retry);
        }
    }
}
