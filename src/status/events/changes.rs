//! Converts stored state changes into events.
//!
//! The database stores a change row whenever a reported value changes, and when readings resume after a gap. For
//! example, one row records that a host's storage went from 1 to 0, and a later row that it went back to 1. Such a
//! failure and its recovery form one event, and simultaneous failures on several hosts are merged into one event.
//!
//! A reporting gap is a period in which no heartbeat arrived from one host. If all hosts have a gap at the same time,
//! the collectors are the likely cause, so the gaps are shown as a single collector outage. In a row, `observer` is the
//! host that reported the value, and `volume` is the value itself.
//!
//! `events_from_changes` holds the main flow: pair the rows into one `HostEvent` per failure, add the failures that
//! have no row yet, replace fleet-wide gaps with collector outages, and merge what is simultaneous.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ha_model::storage_probe::is_ping;
use ha_model::{
    ChangeRow, Direction, GatewayStatus, HostNames, NOTIFICATIONS_MAX, NovaNotification, Resolved,
    UtcTime, instance_state_name, meters, parse_time,
};
use ha_support::printer::{Printer, TableOptions};
use ha_support::text::{age, printable};

use super::event::{Event, EventKind, MERGE_WINDOW_SECONDS};
use super::nova;
use crate::fleet::rows::{code_of, tally};
use crate::fleet::snapshot::FleetView;
use crate::problems::kinds::ProblemKind;
use crate::problems::problem::Problem;
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// Minimum number of hosts that must stop reporting together for the gap to count as a collector outage.
const OUTAGE_HOSTS_MIN: usize = 3;

/// Maximum time, in seconds, by which a host's reporting gap may extend beyond a collector outage and still count as
/// part of that outage. The margin is needed because the readings that waited in the socket buffer are incomplete.
const OUTAGE_MARGIN_SECONDS: f64 = 30.0;

/// An event on one host, before simultaneous events are merged.
#[derive(Debug, Clone)]
struct HostEvent<'a> {
    /// When the event began.
    at: UtcTime,
    /// When the event ended. This is `None` for an ongoing failure, and for an instance's state change, which has no
    /// duration.
    until: Option<UtcTime>,
    kind: EventKind,
    host: &'a str,
    /// The affected resource on the host.
    resource: &'a str,
    /// The gateway's address or the instance's new state. It is empty for other kinds.
    subject: String,
}

/// Returns the events in a time range, newest first, optionally for one host. `changes` must cover that range and host,
/// sorted oldest first. `notifications` must cover that range. The current state in `view` is needed too, because a
/// host that is still silent has no change row yet. `problems` must be the fleet's problems in `language`.
pub fn events(
    language: Language,
    view: &FleetView,
    problems: &[Problem],
    range: (UtcTime, UtcTime),
    host: Option<&str>,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Vec<Event> {
    let (from, to) = range;
    // A problem that names no host belongs to a shared component, such as a collector. It concerns every host, so it is
    // kept even if the caller asked for one host.
    let problems: Vec<&Problem> = problems
        .iter()
        .filter(|problem| {
            host.is_none() || problem.host.is_none() || problem.host.as_deref() == host
        })
        .collect();
    let known_hosts = index_hosts(view);
    let mut events = events_from_changes(
        language,
        from,
        to,
        changes,
        problems.into_iter(),
        &known_hosts,
    );
    // The changes may include other hosts' gaps, to tell a collector's outage from this host's silence.
    if let Some(host) = host.map(printable) {
        events.retain(|event| event.hosts.is_empty() || event.hosts.contains(&host));
    }
    events.extend(omission(language, changes, notifications));
    let notifications = with_agent_names(view, host, notifications);
    events.extend(nova::events(language, &notifications, host));
    newest_first(events)
}

/// Returns a notice if a limit has cut off the older changes or notifications.
fn omission(
    language: Language,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Option<Event> {
    let mut at = changes
        .iter()
        .find(|row| row.is_omission())
        .map(|row| row.since);
    if i64::try_from(notifications.len()) == Ok(NOTIFICATIONS_MAX) {
        at = at.max(notifications.iter().map(|row| row.sent_at).min());
    }
    Some(Event {
        at: at?,
        until: None,
        kind: EventKind::Omitted,
        hosts: Vec::new(),
        subject: None,
        words: language.text("event-omitted"),
        affected_instances: Vec::new(),
    })
}

/// Replaces the host names in Nova's notifications with the names that the agents report, because the two may spell one
/// host differently. `host` is the host that the caller filters by. It also counts as a known name, so that its
/// notifications are found even if it has no agent.
fn with_agent_names(
    view: &FleetView,
    host: Option<&str>,
    notifications: &[NovaNotification],
) -> Vec<NovaNotification> {
    let agent_names: BTreeSet<&str> = view
        .hosts
        .iter()
        .map(|host| host.host.as_str())
        .chain(host)
        .collect();
    let agent_names: HostNames<'_> = agent_names.into_iter().collect();
    let mut nova_names = BTreeSet::new();
    for notification in notifications {
        nova_names.extend(notification.host.as_deref());
        nova_names.extend(notification.destination.as_deref());
    }
    let resolved = agent_names.resolve_all(nova_names);

    // Unknown and ambiguous names keep Nova's spelling.
    let agent_name = |name: &Option<String>| match resolved.get(name.as_deref()?) {
        Some(Resolved::Host(agent)) => Some((*agent).to_owned()),
        _ => name.clone(),
    };
    notifications
        .iter()
        .map(|notification| NovaNotification {
            host: agent_name(&notification.host),
            destination: agent_name(&notification.destination),
            ..notification.clone()
        })
        .collect()
}

/// The currently known hosts, by name.
type KnownHosts<'v> = BTreeMap<&'v str, KnownHost<'v>>;

#[derive(Debug, Clone)]
struct KnownHost<'v> {
    /// The gateways that the host probes.
    gateways: BTreeSet<&'v str>,
    /// When the host's newest heartbeat was received, or `None` if it never sent one.
    last_seen_at: Option<UtcTime>,
}

/// Collects each host's gateways and the time of its last heartbeat.
fn index_hosts(view: &FleetView) -> KnownHosts<'_> {
    view.hosts
        .iter()
        .map(|host| {
            let known_host = KnownHost {
                gateways: host
                    .gateways
                    .iter()
                    .map(|gateway| gateway.address.as_str())
                    .collect(),
                last_seen_at: host
                    .heartbeat
                    .as_ref()
                    .map(|heartbeat| view.now.before(heartbeat.age_seconds)),
            };
            (host.host.as_str(), known_host)
        })
        .collect()
}

fn newest_first(mut events: Vec<Event>) -> Vec<Event> {
    // Nova launches a guest paused and then resumes it, and both changes may arrive at the same time.
    let is_paused = |event: &Event| event.subject.as_deref() == Some("paused");
    events.sort_by_key(|event| (Reverse(event.at), event.kind, is_paused(event)));
    events
}

/// Builds the events between `from` and `to` from the stored changes and the current problems, newest first.
fn events_from_changes<'v>(
    language: Language,
    from: UtcTime,
    to: UtcTime,
    changes: &'v [ChangeRow],
    problems: impl Iterator<Item = &'v Problem>,
    known_hosts: &KnownHosts<'_>,
) -> Vec<Event> {
    let mut host_events = host_events_from_rows(from, changes);
    end_failures_no_longer_monitored(&mut host_events, known_hosts);

    // The database records a reporting gap only when the next heartbeat ends it. A host or collector that is still
    // silent therefore has no change row, and its event is built from the current problem instead.
    let mut events = Vec::new();
    for problem in problems {
        let Some(since) = problem.since.filter(|since| *since < to) else {
            continue;
        };
        match problem.kind {
            ProblemKind::HostSilent | ProblemKind::HostDead => {
                if let Some(host) = &problem.host {
                    host_events.push(ongoing_reporting_gap(host, since, known_hosts));
                }
            }
            ProblemKind::CollectorSilent | ProblemKind::CollectorDeaf => {
                events.push(ongoing_collector_outage(problem, since));
            }
            _ => {}
        }
    }

    end_at_reporting_gaps(&mut host_events);
    let mut outages = replace_gaps_with_outages(language, &mut host_events, changes, known_hosts);
    outages.retain(|outage| outage.at < to && outage.until.is_some_and(|until| until >= from));
    events.extend(outages);

    host_events.retain(|host_event| host_event.overlaps(from, to));
    drop_redundant_gateway_losses(&mut host_events);
    events.extend(merge_simultaneous(language, host_events));
    newest_first(events)
}

/// Turns change rows into events. Heartbeat rows give reporting gaps, and instance rows give state changes. For any
/// other meter, an unhealthy value starts a failure, and a later row of the same host, meter and resource ends it.
fn host_events_from_rows(from: UtcTime, changes: &[ChangeRow]) -> Vec<HostEvent<'_>> {
    let mut events: Vec<HostEvent<'_>> = Vec::new();
    // The index of each ongoing failure in `events`, by host, meter and resource.
    let mut ongoing: BTreeMap<(&str, &str, &str), usize> = BTreeMap::new();
    for row in changes {
        if row.meter == meters::HEARTBEAT.name {
            events.extend(reporting_gap_ended_by(row));
            continue;
        }
        if row.meter == meters::INSTANCE_STATE.name {
            events.extend(instance_state_change(row));
            continue;
        }

        let key = (&*row.reporter, &*row.meter, &*row.resource_id);
        if ongoing.contains_key(&key) && continues_failure(row) {
            continue;
        }
        // End the previous failure. If it began before the queried range, it has no event yet.
        match ongoing.remove(&key) {
            Some(index) => {
                if let Some(failure) = events.get_mut(index) {
                    failure.until = Some(row.since);
                }
            }
            None => events.extend(earlier_failure_ended_by(row, from)),
        }
        // Start a new failure if the new value is unhealthy.
        if let Some((kind, subject)) = failure_shown_by(row, row.volume) {
            ongoing.insert(key, events.len());
            events.push(HostEvent::starting_with(row, kind, subject));
        }
    }
    events
}

/// Whether a row shows the same failure as the one before it. Such a row was stored only because readings resumed after
/// a gap, or because a lost gateway went from one failure status to another.
fn continues_failure(row: &ChangeRow) -> bool {
    row.before.is_some_and(|(previous_volume, _)| {
        failure_shown_by(row, previous_volume) == failure_shown_by(row, row.volume)
    })
}

/// Returns the event for an instance row, unless the row is a first reading or repeats the previous state.
fn instance_state_change(row: &ChangeRow) -> Option<HostEvent<'_>> {
    let has_changed = row
        .before
        .is_some_and(|(previous_volume, _)| previous_volume != row.volume);
    if !has_changed {
        return None;
    }
    let new_state = code_of(row.volume)
        .and_then(instance_state_name)
        .unwrap_or("unknown");
    Some(HostEvent::starting_with(
        row,
        EventKind::InstanceChanged,
        new_state.to_owned(),
    ))
}

/// A heartbeat row with a previous value means that the host has resumed reporting. Returns the gap between the two
/// heartbeats.
fn reporting_gap_ended_by(row: &ChangeRow) -> Option<HostEvent<'_>> {
    let (_, last_seen_at) = row.before?;
    Some(HostEvent {
        at: last_seen_at,
        until: Some(row.since),
        kind: EventKind::HostUnheard,
        host: &row.reporter,
        resource: &row.resource_id,
        subject: String::new(),
    })
}

/// Returns the failure that a row's previous value shows. Its start is unknown, so it is shown as beginning at `from`.
fn earlier_failure_ended_by(row: &ChangeRow, from: UtcTime) -> Option<HostEvent<'_>> {
    let (previous_volume, _) = row.before?;
    let (kind, subject) = failure_shown_by(row, previous_volume)?;
    Some(HostEvent {
        at: from,
        until: Some(row.since),
        kind,
        host: &row.reporter,
        resource: &row.resource_id,
        subject,
    })
}

/// Returns the kind and subject of the failure that `volume` means for the row's meter, or `None` if it is healthy.
fn failure_shown_by(row: &ChangeRow, volume: f64) -> Option<(EventKind, String)> {
    let meter = row.meter.as_str();
    let is_about_own_host = row.resource_id == row.reporter;
    if meter == meters::STORAGE_CONNECTIVITY.name && is_about_own_host && volume == 0.0 {
        return Some((EventKind::StorageLost, String::new()));
    }
    if meter == meters::HYPERVISOR_CONNECTIVITY.name && volume == 0.0 {
        return Some((EventKind::HypervisorSilent, String::new()));
    }
    if meter == meters::GATEWAY_STATUS.name
        && code_of(volume) != Some(GatewayStatus::Answered.code())
    {
        let (_host, address) = row.resource_id.split_once('/')?;
        return Some((EventKind::GatewayLost, printable(address)));
    }
    None
}

/// Ends each ongoing event whose recovery will never be reported, because its host was removed or no longer probes the
/// gateway. Such an event would otherwise be shown as ongoing forever. Its end is set to its start, which
/// [`merged_event`] displays as an unknown duration.
fn end_failures_no_longer_monitored(
    host_events: &mut [HostEvent<'_>],
    known_hosts: &KnownHosts<'_>,
) {
    for host_event in host_events {
        if host_event.until.is_some() || host_event.kind == EventKind::InstanceChanged {
            continue;
        }
        let is_monitored = match known_hosts.get(host_event.host) {
            Some(host) if host_event.kind == EventKind::GatewayLost => {
                host.gateways.contains(host_event.subject.as_str())
            }
            Some(_) => true,
            None => false,
        };
        if !is_monitored {
            host_event.until = Some(host_event.at);
        }
    }
}

/// Returns the event for a host that is still silent. `confirmed_at` is the start of the corresponding problem.
fn ongoing_reporting_gap<'a>(
    host: &'a str,
    confirmed_at: UtcTime,
    known_hosts: &KnownHosts<'_>,
) -> HostEvent<'a> {
    // Start the event at the last heartbeat. The problem starts only when the silence is confirmed, which can be later.
    let last_seen_at = known_hosts.get(host).and_then(|entry| entry.last_seen_at);
    HostEvent {
        at: last_seen_at.map_or(confirmed_at, |seen_at| seen_at.min(confirmed_at)),
        until: None,
        kind: EventKind::HostUnheard,
        resource: host,
        host,
        subject: String::new(),
    }
}

fn ongoing_collector_outage(problem: &Problem, since: UtcTime) -> Event {
    Event {
        at: since,
        until: None,
        kind: EventKind::CollectorAway,
        hosts: Vec::new(),
        subject: problem.subject.clone(),
        words: problem.words.clone(),
        affected_instances: Vec::new(),
    }
}

/// Shortens failures that ended while their host was not reporting. For example, a host loses its storage at 10:00,
/// stops reporting at 10:05, and comes back healthy at 11:00. The recovery is recorded at 11:00, but the failure is
/// only known to have lasted until 10:05, so the event ends there.
fn end_at_reporting_gaps(host_events: &mut [HostEvent<'_>]) {
    let gaps_by_host = periods_of(EventKind::HostUnheard, host_events);
    for host_event in host_events {
        if host_event.kind == EventKind::HostUnheard {
            continue;
        }
        let Some(until) = host_event.until else {
            continue;
        };
        let Some(gaps) = gaps_by_host.get(host_event.host) else {
            continue;
        };
        // A recovery during a gap is only reported when the host resumes, so both end at about the same time.
        let ends_with_failure = |gap: &&Period| {
            gap.start < until
                && gap
                    .end
                    .is_some_and(|resumed_at| is_simultaneous(until, resumed_at))
        };
        if let Some(gap) = gaps.iter().find(ends_with_failure) {
            host_event.until = Some(gap.start.max(host_event.at));
        }
    }
}

/// The start of an event, and its end unless it is ongoing.
struct Period {
    start: UtcTime,
    end: Option<UtcTime>,
}

/// Returns the periods of all events of one kind, by host.
fn periods_of<'a>(
    kind: EventKind,
    host_events: &[HostEvent<'a>],
) -> BTreeMap<&'a str, Vec<Period>> {
    let mut periods: BTreeMap<&str, Vec<Period>> = BTreeMap::new();
    for host_event in host_events {
        if host_event.kind == kind {
            periods.entry(host_event.host).or_default().push(Period {
                start: host_event.at,
                end: host_event.until,
            });
        }
    }
    periods
}

/// Converts the periods in which no host was reporting into collector outage events. Removes the per-host reporting
/// gaps that these outages explain.
fn replace_gaps_with_outages(
    language: Language,
    host_events: &mut Vec<HostEvent<'_>>,
    changes: &[ChangeRow],
    known_hosts: &KnownHosts<'_>,
) -> Vec<Event> {
    let mut outages = periods_without_any_host(host_events, changes, known_hosts);
    // Handle the longest outage first. Each outage takes the reporting gaps that it explains out of `host_events`. A
    // short outage just before or after a long one is then left with too few gaps, and gets no event of its own.
    outages.sort_by_key(|outage| Reverse(outage.end.unix_micros() - outage.start.unix_micros()));
    let mut events = Vec::new();
    for outage in outages {
        let hosts: BTreeSet<String> = host_events
            .iter()
            .filter(|host_event| host_event.is_explained_by(outage))
            .map(|host_event| printable(host_event.host))
            .collect();
        if hosts.len() < OUTAGE_HOSTS_MIN {
            continue;
        }
        host_events.retain(|host_event| !host_event.is_explained_by(outage));
        events.push(Event {
            at: outage.start,
            until: Some(outage.end),
            kind: EventKind::CollectorAway,
            words: tr!(
                language,
                "event-collector-outage",
                count = hosts.len(),
                age = age(outage.end.seconds_since(outage.start))
            ),
            hosts: hosts.into_iter().collect(),
            subject: None,
            affected_instances: Vec::new(),
        });
    }
    events
}

/// A period that has ended.
#[derive(Clone, Copy)]
struct FinishedPeriod {
    start: UtcTime,
    end: UtcTime,
}

/// Returns each finished period in which no host was reporting. Returns nothing if fewer than [`OUTAGE_HOSTS_MIN`]
/// hosts have sent a heartbeat.
fn periods_without_any_host(
    host_events: &[HostEvent<'_>],
    changes: &[ChangeRow],
    known_hosts: &KnownHosts<'_>,
) -> Vec<FinishedPeriod> {
    let heartbeat_spans = heartbeat_spans(changes, known_hosts);
    if heartbeat_spans.len() < OUTAGE_HOSTS_MIN {
        return Vec::new();
    }

    // Count the reporting hosts over time. A step of +1 marks a host that starts or resumes reporting, and a step of -1
    // a host that stops. Wherever the count is zero, no host was reporting.
    let mut steps = Vec::new();
    for span in heartbeat_spans.values() {
        steps.push((span.start, 1));
        steps.push((span.end, -1));
    }
    for gap in host_events {
        // Use only gaps between the host's first and last heartbeat. At other times the host is not counted, so
        // subtracting it would make the count too low.
        if gap.kind == EventKind::HostUnheard
            && let Some(resumed_at) = gap.until
            && let Some(span) = heartbeat_spans.get(gap.host)
            && span.start <= gap.at
            && resumed_at <= span.end
        {
            steps.push((gap.at, -1));
            steps.push((resumed_at, 1));
        }
    }
    periods_at_zero(steps)
}

/// Returns the period from each host's first heartbeat to its last. In that period, the host was reporting except
/// during its recorded gaps.
fn heartbeat_spans<'v>(
    changes: &[ChangeRow],
    known_hosts: &KnownHosts<'v>,
) -> BTreeMap<&'v str, FinishedPeriod> {
    let first_heartbeats: BTreeMap<&str, UtcTime> = changes
        .iter()
        .filter(|row| row.meter == meters::HEARTBEAT.name && row.before.is_none())
        .map(|row| (row.reporter.as_str(), row.since))
        .collect();
    // A host whose first heartbeat is not among the changes counts as reporting from the beginning.
    let beginning = UtcTime::from_unix_micros(0);
    let mut spans = BTreeMap::new();
    for (&host, known_host) in known_hosts {
        if let Some(last_seen) = known_host.last_seen_at {
            let first_seen = first_heartbeats.get(host).copied().unwrap_or(beginning);
            spans.insert(
                host,
                FinishedPeriod {
                    start: first_seen,
                    end: last_seen,
                },
            );
        }
    }
    spans
}

/// Returns the start and end of each finished period in which the running total of the steps is zero. A step is a time,
/// and the amount by which the total changes at that time.
fn periods_at_zero(mut steps: Vec<(UtcTime, i32)>) -> Vec<FinishedPeriod> {
    // Among simultaneous steps, apply the increases first, so that the total does not touch zero in between.
    steps.sort_unstable_by_key(|(at, step)| (*at, Reverse(*step)));
    let mut total = 0;
    let mut zero_since = None;
    let mut periods = Vec::new();
    for (at, step) in steps {
        total += step;
        if total == 0 {
            zero_since = Some(at);
        } else if let Some(since) = zero_since.take() {
            periods.push(FinishedPeriod {
                start: since,
                end: at,
            });
        }
    }
    periods
}

/// Whether two times are less than [`MERGE_WINDOW_SECONDS`] apart.
fn is_simultaneous(a: UtcTime, b: UtcTime) -> bool {
    a.seconds_since(b).abs() < MERGE_WINDOW_SECONDS
}

/// Drops gateway losses that coincide with a storage loss on the same host, because the storage loss event covers them.
fn drop_redundant_gateway_losses(host_events: &mut Vec<HostEvent<'_>>) {
    let storage_losses = periods_of(EventKind::StorageLost, host_events);
    host_events.retain(|host_event| {
        let is_covered = host_event.kind == EventKind::GatewayLost
            && storage_losses.get(host_event.host).is_some_and(|losses| {
                losses
                    .iter()
                    .any(|loss| is_simultaneous(loss.start, host_event.at))
            });
        !is_covered
    });
}

/// Merges the events that began together and ended together.
fn merge_simultaneous(language: Language, mut host_events: Vec<HostEvent<'_>>) -> Vec<Event> {
    // `chunk_by` compares only neighbours, so sort by start first, and then by end among those that began together.
    host_events.sort_by(|a, b| (a.kind, &a.subject, a.at).cmp(&(b.kind, &b.subject, b.at)));
    for simultaneous in host_events.chunk_by_mut(HostEvent::began_with) {
        simultaneous.sort_by_key(|host_event| host_event.until);
    }
    host_events
        .chunk_by(|a, b| a.began_with(b) && a.ended_with(b))
        .filter_map(|group| merged_event(language, group))
        .collect()
}

/// Describes a group of simultaneous events as one event.
fn merged_event(language: Language, group: &[HostEvent<'_>]) -> Option<Event> {
    let first = group.first()?;
    let at = group.iter().map(|host_event| host_event.at).min()?;
    let names = tally(group.iter().map(|host_event| printable(host_event.host)));
    let until = group.iter().filter_map(|host_event| host_event.until).max();
    let host_list = language.short_list(names.keys().cloned(), NAMED_MAX);
    let duration = match until {
        Some(until) if until <= at => language.text("duration-unknown"),
        Some(until) => tr!(
            language,
            "duration-ended",
            age = age(until.seconds_since(at))
        ),
        None => language.text("duration-ongoing"),
    };
    let subject = &first.subject;
    let subject_text = match first.kind {
        EventKind::InstanceChanged => language.code("instance", subject, subject),
        _ => subject.clone(),
    };
    let resources: BTreeSet<(&str, &str)> = group
        .iter()
        .map(|host_event| (host_event.host, host_event.resource))
        .collect();
    let words = tr!(
        language,
        sentence_key(first.kind, subject),
        hosts = host_list,
        subject = subject_text,
        count = resources.len(),
        duration = duration
    );
    Some(Event {
        at,
        until,
        kind: first.kind,
        hosts: names.into_keys().collect(),
        subject: (!subject.is_empty()).then(|| subject.clone()),
        words,
        affected_instances: Vec::new(),
    })
}

/// Returns the key of an event's sentence in the message catalogue.
fn sentence_key(kind: EventKind, subject: &str) -> &'static str {
    // A `HostEvent` has only the first of the kinds in each arm. The others make the match exhaustive.
    match kind {
        EventKind::StorageLost => "event-storage-lost",
        EventKind::HostUnheard | EventKind::CollectorAway => "event-not-reporting",
        EventKind::HypervisorSilent => "event-libvirt",
        EventKind::GatewayLost if is_ping(subject) => "event-gateway-lost",
        EventKind::GatewayLost => "event-probe-lost",
        EventKind::InstanceChanged
        | EventKind::Notification
        | EventKind::OperatorAction
        | EventKind::Omitted
        | EventKind::HostFenced
        | EventKind::GuestsDown => "event-instance-changed",
    }
}

impl<'a> HostEvent<'a> {
    fn starting_with(row: &'a ChangeRow, kind: EventKind, subject: String) -> Self {
        HostEvent {
            at: row.since,
            until: None,
            kind,
            host: &row.reporter,
            resource: &row.resource_id,
            subject,
        }
    }

    /// Whether this is a reporting gap that is not much longer than the collector outage. A host that was silent for
    /// longer had a problem of its own.
    fn is_explained_by(&self, outage: FinishedPeriod) -> bool {
        if self.kind != EventKind::HostUnheard {
            return false;
        }
        let Some(resumed_at) = self.until else {
            return false;
        };
        let outage_seconds = outage.end.seconds_since(outage.start);
        let margin_seconds = outage_seconds.min(OUTAGE_MARGIN_SECONDS);
        let seconds_before_outage = outage.start.seconds_since(self.at);
        let seconds_after_outage = resumed_at.seconds_since(outage.end);
        seconds_before_outage <= margin_seconds && seconds_after_outage <= margin_seconds
    }

    /// Whether any part of the event lies in the range.
    fn overlaps(&self, from: UtcTime, to: UtcTime) -> bool {
        let ended_earlier = match self.until {
            Some(until) => until < from,
            // An instance's state change has no end because it is instantaneous. Any other such event is ongoing.
            None => self.kind == EventKind::InstanceChanged && self.at < from,
        };
        self.at < to && !ended_earlier
    }

    /// Whether both events have the same kind and subject and started together, so that they can be merged.
    fn began_with(&self, next: &HostEvent<'_>) -> bool {
        let is_alike = self.kind == next.kind && self.subject == next.subject;
        // Two failures of the same host stay separate events, however close together they are. State changes of
        // instances are the exception, because one host can have many of them at once.
        let is_repeat = self.host == next.host && self.kind != EventKind::InstanceChanged;
        is_alike && !is_repeat && is_simultaneous(self.at, next.at)
    }

    /// Whether both events ended at about the same time, or both are ongoing.
    fn ended_with(&self, next: &HostEvent<'_>) -> bool {
        match (self.until, next.until) {
            (Some(a), Some(b)) => is_simultaneous(a, b),
            (None, None) => true,
            _ => false,
        }
    }
}

/// Why [`time_range`] rejected its input.
#[derive(Debug)]
pub enum EventRangeError {
    InvalidTime(String),
    Reversed,
}

impl EventRangeError {
    /// Describes the error in a language.
    pub fn message(&self, language: Language) -> String {
        match self {
            Self::InvalidTime(text) => tr!(language, "events-invalid-time", text = printable(text)),
            Self::Reversed => language.text("events-reversed"),
        }
    }
}

/// Parses a time range. Each bound is a time in UTC or an age. An empty `since` means 24 hours ago, and an empty
/// `until` means now.
pub fn time_range(
    since: &str,
    until: &str,
    now: UtcTime,
) -> Result<(UtcTime, UtcTime), EventRangeError> {
    let parse_bound = |text: &str, default: &str| {
        let bound = if text.trim().is_empty() {
            default
        } else {
            text
        };
        parse_past_time(bound, now).ok_or_else(|| EventRangeError::InvalidTime(text.to_owned()))
    };
    let from = parse_bound(since, "24h")?;
    let to = parse_bound(until, "0s")?;
    if from <= to {
        Ok((from, to))
    } else {
        Err(EventRangeError::Reversed)
    }
}

/// Parses a time in UTC, such as `2026-03-01 03:00`, or an age, such as `90 s`, `30 min`, `2h` or `7d`.
fn parse_past_time(text: &str, now: UtcTime) -> Option<UtcTime> {
    parse_time(text, now, Direction::Past).ok()
}

/// Renders events for a terminal, one paragraph each.
pub fn render_events(events: &[Event], options: &TableOptions) -> String {
    let mut printer = Printer::new(options);
    for event in events {
        let prefix = format!("{}  ", event.at.to_second_text());
        printer.paragraph(&prefix, &event.words, None);
    }
    if events.is_empty() {
        printer.line("No events.");
    }
    printer.text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: f64) -> UtcTime {
        #[allow(clippy::cast_possible_truncation)] // Test times are small enough.
        UtcTime::from_unix_micros((seconds * 1e6) as i64)
    }

    fn change(
        seconds: f64,
        host: &str,
        meter: &str,
        resource: &str,
        volume: f64,
        before: Option<(f64, f64)>,
    ) -> ChangeRow {
        ChangeRow {
            since: at(seconds),
            reporter: host.to_owned(),
            meter: meter.to_owned(),
            resource_id: resource.to_owned(),
            volume,
            before: before.map(|(volume, until)| (volume, at(until))),
        }
    }

    /// Returns `hosts` known hosts, named `a`, `b` and so on, each with one gateway.
    fn known(hosts: usize) -> KnownHosts<'static> {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        let host = KnownHost {
            gateways: ["10.0.0.1"].into(),
            last_seen_at: Some(at(1000.0)),
        };
        let hosts = names.into_iter().take(hosts);
        hosts.map(|name| (name, host.clone())).collect()
    }

    fn descriptions(changes: &[ChangeRow], hosts: usize) -> Vec<String> {
        let events = events_from_changes(
            Language::English,
            at(100.0),
            at(1000.0),
            changes,
            [].iter(),
            &known(hosts),
        );
        let words =
            |event: Event| format!("{:.0} {}", event.at.seconds_since(at(0.0)), event.words);
        events.into_iter().map(words).collect()
    }

    const STORAGE: &str = "storage_connectivity";

    #[test]
    fn loss_and_recovery_on_several_hosts_form_one_event() {
        let mut changes = Vec::new();
        for (host, from) in [("a", 200.0), ("b", 203.0), ("c", 400.0)] {
            changes.push(change(
                from,
                host,
                STORAGE,
                host,
                0.0,
                Some((1.0, from - 1.0)),
            ));
            let gateway = format!("{host}/10.0.0.1");
            changes.push(change(
                from,
                host,
                "storage_gateway.status",
                &gateway,
                1.0,
                Some((0.0, from - 1.0)),
            ));
        }
        for host in ["a", "b"] {
            changes.push(change(262.0, host, STORAGE, host, 1.0, Some((0.0, 261.0))));
        }
        changes.sort_by_key(|change| change.since);
        assert_eq!(
            descriptions(&changes, 9),
            [
                "400 c lost storage connectivity (ongoing)",
                "200 a, b lost storage connectivity for 62 s"
            ]
        );
    }

    #[test]
    fn event_that_started_earlier_is_clipped_to_the_range() {
        let back = change(130.0, "a", STORAGE, "a", 1.0, Some((0.0, 129.0)));
        assert_eq!(
            descriptions(&[back], 9),
            ["100 a lost storage connectivity for 30 s"]
        );
    }

    #[test]
    fn ongoing_storage_loss_keeps_its_start_time_across_a_reporting_gap() {
        let lost = change(20.0, "a", STORAGE, "a", 0.0, Some((1.0, 19.0)));
        let again = change(60.0, "a", STORAGE, "a", 0.0, Some((0.0, 40.0)));
        let known = [lost, again];
        assert_eq!(
            descriptions(&known, 9),
            ["20 a lost storage connectivity (ongoing)"]
        );
        let [lost, again] = known;
        let back = change(90.0, "a", STORAGE, "a", 1.0, Some((0.0, 89.0)));
        assert_eq!(
            descriptions(&[lost, again, back], 9),
            [""; 0],
            "the loss ended before the range"
        );
    }

    #[test]
    fn reporting_gap_on_all_hosts_is_a_collector_outage() {
        let resumed = |host| {
            change(
                230.0,
                host,
                "compute.heartbeat",
                host,
                9.0,
                Some((8.0, 200.0)),
            )
        };
        let all = ["a", "b", "c"].map(resumed);
        assert_eq!(
            descriptions(&all, 4),
            ["200 a, b, c stopped reporting for 30 s"]
        );
        let away = "200 no readings from any of 3 hosts for 30 s: the collector or its network was unavailable";
        assert_eq!(descriptions(&all, 3), [away]);
        // The gap still counts as a collector outage if one host died during it.
        let dead = Problem {
            code: crate::ProblemCode::HostSilent,
            kind: ProblemKind::HostSilent,
            urgent: true,
            host: Some("d".to_owned()),
            cluster: None,
            subject: None,
            since: Some(at(201.0)),
            words: String::new(),
            evidence: None,
        };
        let mut four = known(4);
        four.get_mut("d").unwrap().last_seen_at = dead.since;
        let events = events_from_changes(
            Language::English,
            at(100.0),
            at(1000.0),
            &all,
            [&dead].into_iter(),
            &four,
        );
        let kinds: Vec<EventKind> = events.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [EventKind::CollectorAway, EventKind::HostUnheard]);
        let first = change(230.0, "new", "compute.heartbeat", "new", 9.0, None);
        assert_eq!(descriptions(&[first], 1), [""; 0]);
    }

    #[test]
    fn storage_loss_ends_where_reporting_gap_starts_and_repeats_are_not_merged() {
        let lost = |from| change(from, "a", STORAGE, "a", 0.0, Some((1.0, from - 1.0)));
        let back = |from, until| change(from, "a", STORAGE, "a", 1.0, Some((0.0, until)));
        let resumed = change(
            500.0,
            "a",
            "compute.heartbeat",
            "a",
            9.0,
            Some((8.0, 220.0)),
        );
        assert_eq!(
            descriptions(&[lost(200.0), resumed, back(500.0, 220.0)], 9),
            [
                "220 a stopped reporting for 5 min",
                "200 a lost storage connectivity for 20 s"
            ]
        );
        assert_eq!(
            descriptions(
                &[
                    lost(200.0),
                    back(203.0, 202.0),
                    lost(206.0),
                    back(209.0, 208.0)
                ],
                9
            ),
            [
                "206 a lost storage connectivity for 3.0 s",
                "200 a lost storage connectivity for 3.0 s"
            ]
        );
        // A loss that starts after the requested range is omitted.
        assert_eq!(descriptions(&[lost(2000.0)], 9), [""; 0]);
    }

    #[test]
    fn events_of_removed_hosts_and_gateways_are_not_ongoing() {
        let gateway = |address| {
            change(
                200.0,
                "a",
                "storage_gateway.status",
                address,
                1.0,
                Some((0.0, 199.0)),
            )
        };
        let forgotten = change(300.0, "z", STORAGE, "z", 0.0, Some((1.0, 299.0)));
        let changes = [gateway("a/10.0.0.1"), gateway("a/10.0.0.9"), forgotten];
        assert_eq!(
            descriptions(&changes, 1),
            [
                "300 z lost storage connectivity (duration unknown)",
                "200 a lost connectivity to gateway 10.0.0.1 (ongoing)",
                "200 a lost connectivity to gateway 10.0.0.9 (duration unknown)",
            ]
        );
    }

    /// Once its ARP entry has expired, a disconnected gateway alternates between `silent` and `unreachable`.
    #[test]
    fn a_gateway_outage_with_changing_status_is_one_event() {
        let meter = "storage_gateway.status";
        let gateway = "a/10.0.0.1";
        let steps = [
            (200.0, 0.0, 1.0),
            (222.0, 1.0, 2.0),
            (223.0, 2.0, 1.0),
            (240.0, 1.0, 0.0),
        ];
        let changes =
            steps.map(|(at, old, new)| change(at, "a", meter, gateway, new, Some((old, at - 1.0))));
        assert_eq!(
            descriptions(&changes, 1),
            ["200 a lost connectivity to gateway 10.0.0.1 for 40 s"]
        );
    }

    fn gap(host: &str, from: f64, until: f64) -> ChangeRow {
        change(
            until,
            host,
            "compute.heartbeat",
            host,
            9.0,
            Some((8.0, from)),
        )
    }

    /// The readings that were buffered while the collector was stopped have gaps. Afterwards, the hosts reappear one by
    /// one.
    #[test]
    fn collector_outage_is_one_event_despite_staggered_recovery() {
        let hosts = (0_u8..9).zip(["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
        let mut changes: Vec<ChangeRow> = hosts
            .flat_map(|(n, host)| {
                let from = 210.0 + f64::from(n % 3);
                let until = 260.0 + 5.0 * f64::from(n % 4);
                [
                    gap(host, 190.0 + f64::from(n), 205.0),
                    gap(host, from, until),
                ]
            })
            .collect();
        // Add two gaps that each affect a single host: one before the collector outage and one that spans it.
        changes.extend([gap("a", 120.0, 140.0), gap("j", 150.0, 270.0)]);
        changes.sort_by_key(|change| change.since);
        // Add a host that is only probed externally and a host that joins later. Neither sent readings during the
        // outage.
        changes.push(change(900.0, "new", "compute.heartbeat", "new", 9.0, None));
        let mut known = known(9);
        let host = known["a"].clone();
        let outside = KnownHost {
            last_seen_at: None,
            ..host.clone()
        };
        known.extend([("j", host.clone()), ("new", host), ("router", outside)]);
        let events = events_from_changes(
            Language::English,
            at(100.0),
            at(1000.0),
            &changes,
            [].iter(),
            &known,
        );
        let words: Vec<&str> = events.iter().map(|event| &*event.words).collect();
        assert_eq!(
            words,
            [
                "no readings from any of 9 hosts for 48 s: the collector or its network was unavailable",
                "j stopped reporting for 2 min",
                "a stopped reporting for 20 s",
            ]
        );
    }

    #[test]
    fn times_parse_as_absolute_or_relative() {
        let now = at(1_000_000.0);
        for (text, expected) in [
            ("90 s", Some(999_910.0)),
            (" 2h ", Some(992_800.0)),
            ("1.5h", Some(994_600.0)),
            ("10min", Some(999_400.0)),
            ("1970-01-02 00:00", Some(86_400.0)),
            ("1970-01-02T00:00:01Z", Some(86_401.0)),
            ("-1h", Some(996_400.0)),
            ("h", None),
            ("", None),
        ] {
            assert_eq!(parse_past_time(text, now), expected.map(at), "{text:?}");
        }
    }

    #[test]
    fn identical_instance_state_changes_are_merged_and_counted() {
        let state =
            |uuid, volume, before| change(300.0, "a", "instance.state", uuid, volume, before);
        let changes = [
            state("1", 3.0, Some((1.0, 299.0))),
            state("2", 3.0, Some((1.0, 299.0))),
            state("2", 3.0, Some((1.0, 299.5))),
            state("3", 1.0, None),
        ];
        assert_eq!(
            descriptions(&changes, 1),
            ["300 2 instances on a changed state to paused"]
        );
    }
}
