//! Converts stored state changes into events.
//!
//! A failure and its recovery form one event, and simultaneous failures on several hosts are merged.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ha_model::NovaChange;
use ha_model::storage_probe::is_ping;
use ha_model::{
    ChangeRow, Direction, GatewayStatus, HostNames, NovaNotification, Resolved, UtcTime,
    instance_state_name, meters, parse_time,
};
use ha_support::printer::{Printer, TableOptions};
use ha_support::text::{age, printable};

use super::event::{Event, EventKind, MERGE_WINDOW_SECONDS, NAMED_MAX};
use super::i18n::{Language, tr};
use super::nova;
use super::problem::{Problem, ProblemKind};
use super::rows::{code_of, tally};
use super::view::FleetView;

/// Minimum number of hosts that must stop reporting together for the gap to count as a collector outage.
const HOSTS_MIN: usize = 3;

/// Maximum time, in seconds, by which a host's reporting gap may extend beyond a collector outage and still count as
/// part of that outage. The margin is needed because the readings that waited in the socket buffer are incomplete.
const EDGE_SECONDS: f64 = 30.0;

/// An event on one host, before simultaneous events are merged.
#[derive(Debug, Clone)]
struct HostEvent<'a> {
    at: UtcTime,
    until: Option<UtcTime>,
    kind: EventKind,
    host: &'a str,
    /// The affected resource on the host.
    resource: &'a str,
    subject: String,
}

/// Returns the events in a time range, newest first, optionally for one host. `changes` must cover that range and host,
/// sorted oldest first. `notifications` must cover that range. The current state in `view` is needed too, because a
/// host that is still silent has no change row yet.
pub fn events(
    view: &FleetView,
    range: (UtcTime, UtcTime),
    host: Option<&str>,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Vec<Event> {
    events_in(
        Language::English,
        view,
        &view.problems,
        range,
        host,
        changes,
        notifications,
    )
}

/// Like [`events`], but in `language`. `problems` must be the fleet's problems in that language.
pub fn events_in<'a>(
    language: Language,
    view: &FleetView,
    problems: impl IntoIterator<Item = &'a Problem>,
    range: (UtcTime, UtcTime),
    host: Option<&str>,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Vec<Event> {
    let is_about =
        |one: &&Problem| host.is_none() || one.host.is_none() || one.host.as_deref() == host;
    let problems = Vec::from_iter(problems.into_iter().filter(is_about));
    let known = view.hosts.iter().map(|host| {
        let gateways = host.gateways.iter().map(|gateway| &*gateway.address);
        let beat = host.heartbeat.as_ref();
        let known = KnownHost {
            gateways: gateways.collect(),
            last_seen_at: beat.map(|beat| view.now.before(beat.age_seconds)),
        };
        (&*host.host, known)
    });
    let (from, to) = range;
    let mut events = events_from_changes(
        language,
        from,
        to,
        changes,
        problems.into_iter(),
        &known.collect(),
    );
    let notifications = with_agent_names(view, host, notifications);
    events.extend(nova::events(language, &notifications, host));
    newest_first(events)
}

/// Replaces the host names in Nova's notifications with the names that the agents report. The filter `host` also counts
/// as a known name, so that it matches even if that host has no agent.
fn with_agent_names(
    view: &FleetView,
    host: Option<&str>,
    notifications: &[NovaNotification],
) -> Vec<NovaChange> {
    let hosts = view.hosts.iter().map(|host| host.host.as_str());
    let hosts: BTreeSet<&str> = hosts.chain(host).collect();
    let named = notifications.iter();
    let named = named.flat_map(|it| it.host.iter().chain(&it.destination));
    let named: BTreeSet<&str> = named.map(String::as_str).collect();
    let resolved = HostNames::from_iter(hosts).resolve_all(named);
    let spell = |name: &Option<String>| match resolved.get(name.as_deref()?) {
        Some(Resolved::Host(agent)) => Some((*agent).to_owned()),
        _ => name.clone(),
    };
    let respelled = notifications.iter().map(|it| NovaNotification {
        host: spell(&it.host),
        destination: spell(&it.destination),
        ..it.clone()
    });
    respelled
        .filter_map(NovaNotification::into_change)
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

fn newest_first(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by(|a, b| b.at.cmp(&a.at).then(a.kind.cmp(&b.kind)));
    events
}

fn events_from_changes<'v>(
    language: Language,
    from: UtcTime,
    to: UtcTime,
    changes: &'v [ChangeRow],
    problems: impl Iterator<Item = &'v Problem>,
    known: &KnownHosts<'_>,
) -> Vec<Event> {
    let mut host_events = host_events_from(from, changes);
    for host_event in host_events
        .iter_mut()
        .filter(|host_event| host_event.until.is_none())
    {
        let host = known.get(host_event.host);
        let is_probed = |host: &KnownHost<'_>| {
            host_event.kind != EventKind::GatewayLost
                || host.gateways.contains(&*host_event.subject)
        };
        if host_event.kind != EventKind::InstanceChanged && !host.is_some_and(is_probed) {
            // The host was removed or no longer probes this gateway, so the event's end will never be reported.
            host_event.until = Some(host_event.at);
        }
    }
    let mut events = Vec::new();
    for problem in problems {
        match (problem.kind, problem.since.filter(|at| *at < to)) {
            (ProblemKind::HostSilent | ProblemKind::HostDead, Some(at)) => {
                host_events.extend(problem.host.as_deref().map(|host| {
                    HostEvent {
                        // Start the event at the last heartbeat. The problem starts only when the silence is confirmed,
                        // which can be later.
                        at: known
                            .get(host)
                            .and_then(|it| it.last_seen_at)
                            .map_or(at, |seen| seen.min(at)),
                        until: None,
                        kind: EventKind::HostUnheard,
                        resource: host,
                        host,
                        subject: String::new(),
                    }
                }));
            }
            (ProblemKind::CollectorSilent | ProblemKind::CollectorDeaf, Some(at)) => {
                events.push(Event {
                    at,
                    until: None,
                    kind: EventKind::CollectorAway,
                    hosts: Vec::new(),
                    subject: problem.subject.clone(),
                    words: problem.words.clone(),
                });
            }
            _ => {}
        }
    }
    end_at_reporting_gaps(&mut host_events);
    let outages = extract_collector_outages(language, &mut host_events, changes, known).into_iter();
    events.extend(outages.filter(|outage| outage.at < to && outage.until >= Some(from)));
    host_events.retain(|host_event| {
        let is_over = match host_event.until {
            Some(until) => until < from,
            None => host_event.at < from && host_event.kind == EventKind::InstanceChanged,
        };
        host_event.at < to && !is_over
    });
    // Drop gateway losses that coincide with a storage loss on the same host, because the storage loss event covers
    // them.
    let lost = times_of(EventKind::StorageLost, &host_events);
    host_events.retain(|host_event| {
        let lost = lost.get(host_event.host).into_iter().flatten();
        let mut near = lost.filter(|(at, _)| is_near(*at, host_event.at));
        host_event.kind != EventKind::GatewayLost || near.next().is_none()
    });
    host_events.sort_by(|a, b| (a.kind, &a.subject, a.at).cmp(&(b.kind, &b.subject, b.at)));
    for simultaneous in host_events.chunk_by_mut(HostEvent::began_with) {
        simultaneous.sort_by_key(|host_event| host_event.until);
    }
    let together = host_events.chunk_by(|a, b| a.began_with(b) && a.ended_with(b));
    events.extend(together.filter_map(|group| event(language, group)));
    newest_first(events)
}

/// The start and end times of events, by host.
type Times<'a> = BTreeMap<&'a str, Vec<(UtcTime, Option<UtcTime>)>>;

/// Returns the periods in which no host was reporting.
fn collector_outages(
    host_events: &[HostEvent<'_>],
    changes: &[ChangeRow],
    known: &KnownHosts<'_>,
) -> Vec<(UtcTime, UtcTime)> {
    let is_first = |row: &&ChangeRow| row.meter == meters::HEARTBEAT.name && row.before.is_none();
    let first = changes.iter().filter(is_first);
    let first: BTreeMap<&str, UtcTime> = first.map(|row| (&*row.observer, row.since)).collect();
    // The first and last time that each host was seen. Between these times, the host was reporting except during its
    // recorded gaps.
    let seen_spans = known.iter().filter_map(|(host, known)| {
        let first = first.get(host).copied();
        let first = first.unwrap_or(UtcTime::from_unix_micros(0));
        Some((*host, (first, known.last_seen_at?)))
    });
    let seen_spans: BTreeMap<&str, (UtcTime, UtcTime)> = seen_spans.collect();
    if seen_spans.len() < HOSTS_MIN {
        return Vec::new();
    }
    let gap = host_events.iter().filter_map(|host_event| {
        let (first, last) = seen_spans.get(host_event.host)?;
        let is_within = host_event.kind == EventKind::HostUnheard && host_event.at >= *first;
        let until = host_event
            .until
            .filter(|until| is_within && until <= last)?;
        Some([(until, 1), (host_event.at, -1)])
    });
    let ends = seen_spans.values();
    let ends = ends.map(|(first, last)| [(*first, 1), (*last, -1)]);
    let mut steps: Vec<(UtcTime, i32)> = ends.chain(gap).flatten().collect();
    steps.sort_unstable_by_key(|(at, step)| (*at, Reverse(*step)));
    let (mut hosts, mut since) = (0, None);
    let mut outages = Vec::new();
    for (at, step) in steps {
        hosts += step;
        if hosts == 0 {
            since = Some(at);
        } else if let Some(from) = since.take() {
            outages.push((from, at));
        }
    }
    outages
}

/// Converts the periods in which no host was reporting into collector outage events. Removes the per-host reporting
/// gaps that these outages explain.
fn extract_collector_outages(
    language: Language,
    host_events: &mut Vec<HostEvent<'_>>,
    changes: &[ChangeRow],
    known: &KnownHosts<'_>,
) -> Vec<Event> {
    let mut outages = collector_outages(host_events, changes, known);
    // Handle the longest outage first, so that it absorbs the shorter outages next to its start and end.
    outages.sort_by_key(|(from, until)| Reverse(until.unix_micros() - from.unix_micros()));
    let mut events = Vec::new();
    for (from, until) in outages {
        let length = until.seconds_since(from);
        let edge = length.min(EDGE_SECONDS);
        let is_part_of_outage = |host_event: &HostEvent<'_>| {
            host_event.kind == EventKind::HostUnheard
                && from.seconds_since(host_event.at) <= edge
                && host_event
                    .until
                    .is_some_and(|end| end.seconds_since(until) <= edge)
        };
        let hosts = host_events
            .iter()
            .filter(|host_event| is_part_of_outage(host_event));
        let hosts: BTreeSet<String> = hosts.map(|host_event| printable(host_event.host)).collect();
        if hosts.len() < HOSTS_MIN {
            continue;
        }
        host_events.retain(|host_event| !is_part_of_outage(host_event));
        events.push(Event {
            at: from,
            until: Some(until),
            kind: EventKind::CollectorAway,
            words: tr!(
                language,
                "event-collector-outage",
                count = hosts.len(),
                age = age(length)
            ),
            hosts: hosts.into_iter().collect(),
            subject: None,
        });
    }
    events
}

/// Returns the periods of all events of one kind, by host.
fn times_of<'a>(kind: EventKind, host_events: &[HostEvent<'a>]) -> Times<'a> {
    let mut times = Times::new();
    for host_event in host_events
        .iter()
        .filter(|host_event| host_event.kind == kind)
    {
        let of_host = times.entry(host_event.host).or_default();
        of_host.push((host_event.at, host_event.until));
    }
    times
}

/// Shortens failures that ended while their host was not reporting. The end of such a failure is set to the start of
/// the reporting gap, which is the last time that the failure is known to have existed.
fn end_at_reporting_gaps(host_events: &mut [HostEvent<'_>]) {
    let gap = times_of(EventKind::HostUnheard, host_events);
    for host_event in host_events {
        let of_host = gap.get(host_event.host).into_iter().flatten();
        let before_its_end = |(from, to): &&(UtcTime, Option<UtcTime>)| {
            let ends = host_event.until.zip(*to);
            ends.is_some_and(|(until, resumed_at)| *from < until && is_near(until, resumed_at))
        };
        if host_event.kind != EventKind::HostUnheard
            && let Some((from, _)) = of_host.clone().find(before_its_end)
        {
            host_event.until = Some((*from).max(host_event.at));
        }
    }
}

fn is_near(a: UtcTime, b: UtcTime) -> bool {
    a.seconds_since(b).abs() < MERGE_WINDOW_SECONDS
}

/// Parses a time range. Each bound is a time in UTC or an age. An empty `since` means 24 hours ago, and an empty
/// `until` means now.
pub fn stretch(since: &str, until: &str, now: UtcTime) -> Result<(UtcTime, UtcTime), String> {
    time_range(since, until, now).map_err(|error| error.to_string())
}

/// Why [`time_range`] rejected its input.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message(Language::English))]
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

/// Like [`stretch`], with an error that can be translated.
pub fn time_range(
    since: &str,
    until: &str,
    now: UtcTime,
) -> Result<(UtcTime, UtcTime), EventRangeError> {
    let read = |text: &str, default: &str| {
        let meant = if text.trim().is_empty() {
            default
        } else {
            text
        };
        parse_past_time(meant, now).ok_or_else(|| EventRangeError::InvalidTime(text.to_owned()))
    };
    let (from, to) = (read(since, "24h")?, read(until, "0s")?);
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

fn host_events_from(from: UtcTime, changes: &[ChangeRow]) -> Vec<HostEvent<'_>> {
    let mut all: Vec<HostEvent<'_>> = Vec::new();
    // The index of each ongoing event in `all`, by observer, meter and resource.
    let mut ongoing: BTreeMap<(&str, &str, &str), usize> = BTreeMap::new();
    for row in changes {
        let key = (&*row.observer, &*row.meter, &*row.resource_id);
        let started = ongoing.remove(&key);
        let continues = row.before.is_some_and(|(before, _)| {
            event_started_by(row, before) == event_started_by(row, row.volume)
        });
        if let Some(index) = started.filter(|_| continues) {
            // The same failure continues. This row only marks the end of a gap in the readings, or a different gateway
            // status.
            ongoing.insert(key, index);
            continue;
        }
        if let Some(started) = started.and_then(|index| all.get_mut(index)) {
            started.until = Some(row.since);
        }
        let host_event = |(kind, subject): (EventKind, String), at, until| HostEvent {
            at,
            until,
            kind,
            host: &row.observer,
            resource: &row.resource_id,
            subject,
        };
        if let Some((before, until)) = row.before {
            if row.meter == meters::HEARTBEAT.name {
                let gap = (EventKind::HostUnheard, String::new());
                all.push(host_event(gap, until, Some(row.since)));
                continue;
            }
            if let Some(what) = event_started_by(row, before)
                && what.0 != EventKind::InstanceChanged
                && started.is_none()
            {
                all.push(host_event(what, from, Some(row.since)));
            }
        }
        if let Some(what) = event_started_by(row, row.volume) {
            let has_end = what.0 != EventKind::InstanceChanged;
            // An instance's first reading is not a state change.
            if has_end || row.before.is_some_and(|(before, _)| before != row.volume) {
                if has_end {
                    ongoing.insert(key, all.len());
                }
                all.push(host_event(what, row.since, None));
            }
        }
    }
    all
}

/// Returns the kind and subject of the event that this value starts, or `None` if the value is healthy.
fn event_started_by(row: &ChangeRow, volume: f64) -> Option<(EventKind, String)> {
    let meter = row.meter.as_str();
    let is_own = row.resource_id == row.observer;
    Some(if meter == meters::STORAGE_CONNECTIVITY.name {
        (is_own && volume == 0.0).then_some((EventKind::StorageLost, String::new()))?
    } else if meter == meters::HYPERVISOR_CONNECTIVITY.name {
        (volume == 0.0).then_some((EventKind::HypervisorSilent, String::new()))?
    } else if meter == meters::GATEWAY_STATUS.name {
        let (_, address) = row.resource_id.split_once('/')?;
        let is_lost = code_of(volume) != Some(GatewayStatus::Answered.code());
        is_lost.then(|| (EventKind::GatewayLost, printable(address)))?
    } else if meter == meters::INSTANCE_STATE.name {
        let state = code_of(volume).and_then(instance_state_name);
        (
            EventKind::InstanceChanged,
            state.unwrap_or("unknown").to_owned(),
        )
    } else {
        return None;
    })
}

impl HostEvent<'_> {
    /// Whether both events have the same kind and subject and started together, so that they can be merged.
    fn began_with(&self, next: &HostEvent<'_>) -> bool {
        (self.kind, &self.subject) == (next.kind, &next.subject)
            && (self.host != next.host || self.kind == EventKind::InstanceChanged)
            && is_near(self.at, next.at)
    }

    fn ended_with(&self, next: &HostEvent<'_>) -> bool {
        match (self.until, next.until) {
            (Some(a), Some(b)) => is_near(a, b),
            (a, b) => a == b,
        }
    }
}

fn event(language: Language, group: &[HostEvent<'_>]) -> Option<Event> {
    let first = group.first()?;
    let at = group.iter().map(|host_event| host_event.at).min()?;
    let names = tally(group.iter().map(|host_event| printable(host_event.host)));
    let until = group.iter().filter_map(|host_event| host_event.until).max();
    let host_list = language.some_of(names.keys().map(|name| (name.clone(), 1)), NAMED_MAX);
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
    // Collector outages and notifications never get here. The code that detects them also writes their descriptions.
    let key = match first.kind {
        EventKind::StorageLost => "event-storage-lost",
        EventKind::HostUnheard | EventKind::CollectorAway => "event-not-reporting",
        EventKind::HypervisorSilent => "event-libvirt",
        EventKind::GatewayLost if !is_ping(subject) => "event-probe-lost",
        EventKind::GatewayLost => "event-gateway-lost",
        EventKind::InstanceChanged | EventKind::Notification => "event-instance-changed",
    };
    let translated = match first.kind {
        EventKind::InstanceChanged => language.code("instance", subject, subject),
        _ => subject.clone(),
    };
    let words = tr!(
        language,
        key,
        hosts = host_list,
        subject = translated,
        count = BTreeSet::from_iter(group.iter().map(|it| (it.host, it.resource))).len(),
        duration = duration
    );
    Some(Event {
        at,
        until,
        kind: first.kind,
        hosts: names.into_keys().collect(),
        subject: Some(subject.clone()).filter(|subject| !subject.is_empty()),
        words,
    })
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
            observer: host.to_owned(),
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
        let (meter, gateway) = ("storage_gateway.status", "a/10.0.0.1");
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
            ("0.5d", Some(956_800.0)),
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
