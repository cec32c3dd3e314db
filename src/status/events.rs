//! Converts stored state changes into events.
//!
//! A failure and its recovery form one event, and simultaneous failures on several hosts are merged.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::event::{Event, EventKind, NAMED_MAX, TOGETHER_SECONDS};
use super::i18n::{Language, tr};
use super::nova;
use super::printer::{Printer, TableOptions};
use super::problem::{Problem, ProblemKind};
use super::rows::{code_of, tally};
use super::text::{age, printable};
use super::view::FleetView;
use crate::model::storage_probe::is_ping;
use crate::model::{
    ChangeRow, Direction, GatewayStatus, HostNames, NovaNotification, Resolved, UtcTime,
    instance_state_name, meters, parse_time,
};

/// How many hosts at least must be unheard together for that to be their collector's fault.
const HOSTS_MIN: usize = 3;

/// How long before and after nobody was heard some hosts may have been unheard for the same reason, at most, in seconds: what
/// waits in a socket's buffer has gaps.
const EDGE_SECONDS: f64 = 30.0;

/// One thing that happened to one host.
#[derive(Debug, Clone)]
struct HostEvent<'a> {
    at: UtcTime,
    until: Option<UtcTime>,
    kind: EventKind,
    host: &'a str,
    /// What on the host it happened to.
    resource: &'a str,
    subject: String,
}

/// What happened from one moment to another, the newest first; to one host if one is named. `changes` are those of that time and
/// host, the oldest first. Of who fell silent and is so still there is none yet, so the present has a say as well. `notifications` are
/// those of that time.
pub fn events(
    view: &FleetView,
    stretch: (UtcTime, UtcTime),
    host: Option<&str>,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Vec<Event> {
    events_in(
        Language::English,
        view,
        &view.problems,
        stretch,
        host,
        changes,
        notifications,
    )
}

/// Like [`events`], given the fleet's problems in `language`.
pub(crate) fn events_in(
    language: Language,
    view: &FleetView,
    problems: &[Problem],
    stretch: (UtcTime, UtcTime),
    host: Option<&str>,
    changes: &[ChangeRow],
    notifications: &[NovaNotification],
) -> Vec<Event> {
    let is_about =
        |one: &&Problem| host.is_none() || one.host.is_none() || one.host.as_deref() == host;
    let problems = problems.iter().filter(is_about);
    let known = view.hosts.iter().map(|host| {
        let gateways = host.gateways.iter().map(|gateway| &*gateway.address);
        let beat = host.heartbeat.as_ref();
        let known = KnownHost {
            gateways: gateways.collect(),
            heard_at: beat.map(|beat| view.now.before(beat.age_seconds)),
        };
        (&*host.host, known)
    });
    let mut events = happened(language, stretch, changes, problems, &known.collect());
    let notifications = with_agent_names(view, host, notifications);
    events.extend(nova::events(language, &notifications, host));
    newest_first(events)
}

/// Spells the hosts in Nova's notifications as their agents do. A host without an agent is spelled as `host`.
fn with_agent_names(
    view: &FleetView,
    host: Option<&str>,
    notifications: &[NovaNotification],
) -> Vec<NovaNotification> {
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
    respelled.collect()
}

/// The hosts that there are.
type Known<'v> = BTreeMap<&'v str, KnownHost<'v>>;

#[derive(Debug, Clone)]
struct KnownHost<'v> {
    /// The gateways that it asks.
    gateways: BTreeSet<&'v str>,
    /// When its newest heartbeat was seen; None if it never sent one.
    heard_at: Option<UtcTime>,
}

fn newest_first(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by(|a, b| b.at.cmp(&a.at).then(a.kind.cmp(&b.kind)));
    events
}

fn happened<'v>(
    language: Language,
    (from, to): (UtcTime, UtcTime),
    changes: &'v [ChangeRow],
    problems: impl Iterator<Item = &'v Problem>,
    known: &Known<'_>,
) -> Vec<Event> {
    let mut singles = singles(from, changes);
    for single in singles.iter_mut().filter(|single| single.until.is_none()) {
        let host = known.get(single.host);
        let is_asked = |host: &KnownHost<'_>| {
            single.kind != EventKind::GatewayLost || host.gateways.contains(&*single.subject)
        };
        if single.kind != EventKind::InstanceChanged && !host.is_some_and(is_asked) {
            // Its host was forgotten, or asks that gateway no more: nobody will say when it was over.
            single.until = Some(single.at);
        }
    }
    let mut events = Vec::new();
    for problem in problems {
        match (problem.kind, problem.since.filter(|at| *at < to)) {
            (ProblemKind::HostSilent | ProblemKind::HostDead, Some(at)) => {
                singles.extend(problem.host.as_deref().map(|host| {
                    HostEvent {
                        // The problem begins once the silence is proven, which can be later.
                        at: known
                            .get(host)
                            .and_then(|it| it.heard_at)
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
    end_where_unheard(&mut singles);
    let pauses = take_pauses(language, &mut singles, changes, known).into_iter();
    events.extend(pauses.filter(|pause| pause.at < to && pause.until >= Some(from)));
    singles.retain(|single| {
        let is_over = match single.until {
            Some(until) => until < from,
            None => single.at < from && single.kind == EventKind::InstanceChanged,
        };
        single.at < to && !is_over
    });
    // A host that lost its storage had no answer from its gateways: that is said already.
    let lost = times_of(EventKind::StorageLost, &singles);
    singles.retain(|single| {
        let lost = lost.get(single.host).into_iter().flatten();
        let mut near = lost.filter(|(at, _)| is_near(*at, single.at));
        single.kind != EventKind::GatewayLost || near.next().is_none()
    });
    singles.sort_by(|a, b| (a.kind, &a.subject, a.at).cmp(&(b.kind, &b.subject, b.at)));
    for begun_together in singles.chunk_by_mut(HostEvent::began_with) {
        begun_together.sort_by_key(|single| single.until);
    }
    let together = singles.chunk_by(|a, b| a.began_with(b) && a.ended_with(b));
    events.extend(together.filter_map(|alike| event(language, alike)));
    newest_first(events)
}

/// When something began and ended, by host.
type Times<'a> = BTreeMap<&'a str, Vec<(UtcTime, Option<UtcTime>)>>;

/// From when to when none of the hosts was heard.
fn pauses(
    singles: &[HostEvent<'_>],
    changes: &[ChangeRow],
    known: &Known<'_>,
) -> Vec<(UtcTime, UtcTime)> {
    let is_first = |row: &&ChangeRow| row.meter == meters::HEARTBEAT.name && row.before.is_none();
    let first = changes.iter().filter(is_first);
    let first: BTreeMap<&str, UtcTime> = first.map(|row| (&*row.observer, row.since)).collect();
    // When each host was heard first and last. In between it was, but for its silences.
    let heard = known.iter().filter_map(|(host, known)| {
        let first = first.get(host).copied();
        let first = first.unwrap_or(UtcTime::from_unix_micros(0));
        Some((*host, (first, known.heard_at?)))
    });
    let heard: BTreeMap<&str, (UtcTime, UtcTime)> = heard.collect();
    if heard.len() < HOSTS_MIN {
        return Vec::new();
    }
    let unheard = singles.iter().filter_map(|single| {
        let (first, last) = heard.get(single.host)?;
        let is_within = single.kind == EventKind::HostUnheard && single.at >= *first;
        let until = single.until.filter(|until| is_within && until <= last)?;
        Some([(until, 1), (single.at, -1)])
    });
    let ends = heard.values();
    let ends = ends.map(|(first, last)| [(*first, 1), (*last, -1)]);
    let mut steps: Vec<(UtcTime, i32)> = ends.chain(unheard).flatten().collect();
    steps.sort_unstable_by_key(|(at, step)| (*at, Reverse(*step)));
    let (mut hosts, mut since) = (0, None);
    let mut pauses = Vec::new();
    for (at, step) in steps {
        hosts += step;
        if hosts == 0 {
            since = Some(at);
        } else if let Some(from) = since.take() {
            pauses.push((from, at));
        }
    }
    pauses
}

/// Makes events of the times in which none of the hosts was heard, and takes out what happened to each host because of that.
fn take_pauses(
    language: Language,
    singles: &mut Vec<HostEvent<'_>>,
    changes: &[ChangeRow],
    known: &Known<'_>,
) -> Vec<Event> {
    let mut pauses = pauses(singles, changes, known);
    // What lies at the edge of a longer one is part of that.
    pauses.sort_by_key(|(from, until)| Reverse(until.unix_micros() - from.unix_micros()));
    let mut events = Vec::new();
    for (from, until) in pauses {
        let length = until.seconds_since(from);
        let edge = length.min(EDGE_SECONDS);
        let is_of_it = |single: &HostEvent<'_>| {
            single.kind == EventKind::HostUnheard
                && from.seconds_since(single.at) <= edge
                && single
                    .until
                    .is_some_and(|end| end.seconds_since(until) <= edge)
        };
        let hosts = singles.iter().filter(|single| is_of_it(single));
        let hosts: BTreeSet<String> = hosts.map(|single| printable(single.host)).collect();
        if hosts.len() < HOSTS_MIN {
            continue;
        }
        singles.retain(|single| !is_of_it(single));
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

/// All that is of one kind.
fn times_of<'a>(kind: EventKind, singles: &[HostEvent<'a>]) -> Times<'a> {
    let mut times = Times::new();
    for single in singles.iter().filter(|single| single.kind == kind) {
        let of_host = times.entry(single.host).or_default();
        of_host.push((single.at, single.until));
    }
    times
}

/// What was over when its host was heard again is known to have lasted until nobody heard the host any more.
fn end_where_unheard(singles: &mut [HostEvent<'_>]) {
    let unheard = times_of(EventKind::HostUnheard, singles);
    for single in singles {
        let of_host = unheard.get(single.host).into_iter().flatten();
        let before_its_end = |(from, to): &&(UtcTime, Option<UtcTime>)| {
            let ends = single.until.zip(*to);
            ends.is_some_and(|(until, heard)| *from < until && is_near(until, heard))
        };
        if single.kind != EventKind::HostUnheard
            && let Some((from, _)) = of_host.clone().find(before_its_end)
        {
            single.until = Some((*from).max(single.at));
        }
    }
}

fn is_near(a: UtcTime, b: UtcTime) -> bool {
    a.seconds_since(b).abs() < TOGETHER_SECONDS
}

/// From when to when two texts mean, each a time in UTC, or how long ago: from a day ago, and until now, where they are empty.
pub fn stretch(since: &str, until: &str, now: UtcTime) -> Result<(UtcTime, UtcTime), String> {
    time_range(Language::English, since, until, now)
}

/// Like [`stretch`], with errors in `language`.
pub(crate) fn time_range(
    language: Language,
    since: &str,
    until: &str,
    now: UtcTime,
) -> Result<(UtcTime, UtcTime), String> {
    let read = |text: &str, default: &str| {
        let meant = if text.trim().is_empty() {
            default
        } else {
            text
        };
        moment(meant, now)
            .ok_or_else(|| tr!(language, "events-invalid-time", text = printable(text)))
    };
    let (from, to) = (read(since, "24h")?, read(until, "0s")?);
    match from <= to {
        true => Ok((from, to)),
        false => Err(language.text("events-reversed")),
    }
}

/// The moment that a text means: a time in UTC such as `2026-03-01 03:00`, or how long ago, such as `90 s`, `30 min`, `2h` or `7d`.
fn moment(text: &str, now: UtcTime) -> Option<UtcTime> {
    parse_time(text, now, Direction::Past).ok()
}

/// Events for a terminal, one a paragraph.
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

fn singles(from: UtcTime, changes: &[ChangeRow]) -> Vec<HostEvent<'_>> {
    let mut all: Vec<HostEvent<'_>> = Vec::new();
    // Which of them last, by what they are about.
    let mut lasting: BTreeMap<(&str, &str, &str), usize> = BTreeMap::new();
    for row in changes {
        let key = (&*row.observer, &*row.meter, &*row.resource_id);
        let begun = lasting.remove(&key);
        let goes_on = row
            .before
            .is_some_and(|(before, _)| what_began(row, before) == what_began(row, row.volume));
        if let Some(index) = begun.filter(|_| goes_on) {
            // The same failure continues, after a gap in the readings or with another gateway status.
            lasting.insert(key, index);
            continue;
        }
        if let Some(begun) = begun.and_then(|index| all.get_mut(index)) {
            begun.until = Some(row.since);
        }
        let single = |(kind, subject): (EventKind, String), at, until| HostEvent {
            at,
            until,
            kind,
            host: &row.observer,
            resource: &row.resource_id,
            subject,
        };
        if let Some((before, until)) = row.before {
            if row.meter == meters::HEARTBEAT.name {
                let unheard = (EventKind::HostUnheard, String::new());
                all.push(single(unheard, until, Some(row.since)));
                continue;
            }
            if let Some(what) = what_began(row, before)
                && what.0 != EventKind::InstanceChanged
                && begun.is_none()
            {
                all.push(single(what, from, Some(row.since)));
            }
        }
        if let Some(what) = what_began(row, row.volume) {
            let has_end = what.0 != EventKind::InstanceChanged;
            // That an instance is there at all is no change.
            if has_end || row.before.is_some_and(|(before, _)| before != row.volume) {
                if has_end {
                    lasting.insert(key, all.len());
                }
                all.push(single(what, row.since, None));
            }
        }
    }
    all
}

/// What it means that a state has this value, unless that is good.
fn what_began(row: &ChangeRow, volume: f64) -> Option<(EventKind, String)> {
    let meter = row.meter.as_str();
    let of_itself = row.resource_id == row.observer;
    Some(if meter == meters::STORAGE_CONNECTIVITY.name {
        (of_itself && volume == 0.0).then_some((EventKind::StorageLost, String::new()))?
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
    /// Whether both may be the same event.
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

fn event(language: Language, alike: &[HostEvent<'_>]) -> Option<Event> {
    let first = alike.first()?;
    let at = alike.iter().map(|single| single.at).min()?;
    let names = tally(alike.iter().map(|single| printable(single.host)));
    let until = alike.iter().filter_map(|single| single.until).max();
    let who = language.some_of(names.keys().map(|name| (name.clone(), 1)), NAMED_MAX);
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
    // Collector outages and notifications are described where they are detected.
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
        hosts = who,
        subject = translated,
        count = BTreeSet::from_iter(alike.iter().map(|it| (it.host, it.resource))).len(),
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
        #[allow(clippy::cast_possible_truncation)] // some minutes
        UtcTime::from_unix_micros((seconds * 1e6) as i64)
    }

    fn change(
        seconds: f64,
        host: &str,
        (meter, resource): (&str, &str),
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

    /// So many hosts, a and so on, with one gateway.
    fn known(hosts: usize) -> Known<'static> {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        let host = KnownHost {
            gateways: ["10.0.0.1"].into(),
            heard_at: Some(at(1000.0)),
        };
        let hosts = names.into_iter().take(hosts);
        hosts.map(|name| (name, host.clone())).collect()
    }

    fn told(changes: &[ChangeRow], hosts: usize) -> Vec<String> {
        let events = happened(
            Language::English,
            (at(100.0), at(1000.0)),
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
    fn a_loss_and_its_end_are_one_and_so_are_hosts_that_share_it() {
        let mut changes = Vec::new();
        for (host, from) in [("a", 200.0), ("b", 203.0), ("c", 400.0)] {
            changes.push(change(
                from,
                host,
                (STORAGE, host),
                0.0,
                Some((1.0, from - 1.0)),
            ));
            let gateway = format!("{host}/10.0.0.1");
            let status = ("storage_gateway.status", gateway.as_str());
            changes.push(change(from, host, status, 1.0, Some((0.0, from - 1.0))));
        }
        for host in ["a", "b"] {
            changes.push(change(
                262.0,
                host,
                (STORAGE, host),
                1.0,
                Some((0.0, 261.0)),
            ));
        }
        changes.sort_by_key(|change| change.since);
        assert_eq!(
            told(&changes, 9),
            [
                "400 c lost storage connectivity (ongoing)",
                "200 a, b lost storage connectivity for 62 s"
            ]
        );
    }

    #[test]
    fn what_had_begun_before_begins_with_the_time_that_was_asked_for() {
        let back = change(130.0, "a", (STORAGE, "a"), 1.0, Some((0.0, 129.0)));
        assert_eq!(
            told(&[back], 9),
            ["100 a lost storage connectivity for 30 s"]
        );
    }

    #[test]
    fn what_lasts_is_told_whenever_it_began_and_goes_on_after_a_gap() {
        let storage = ("storage_connectivity", "a");
        let lost = change(20.0, "a", storage, 0.0, Some((1.0, 19.0)));
        let again = change(60.0, "a", storage, 0.0, Some((0.0, 40.0)));
        let known = [lost, again];
        assert_eq!(
            told(&known, 9),
            ["20 a lost storage connectivity (ongoing)"]
        );
        let [lost, again] = known;
        let back = change(90.0, "a", storage, 1.0, Some((0.0, 89.0)));
        assert_eq!(
            told(&[lost, again, back], 9),
            [""; 0],
            "it was over by then"
        );
    }

    #[test]
    fn who_is_heard_again_was_silent_and_if_all_were_it_was_the_collector() {
        let heard = |host| {
            change(
                230.0,
                host,
                ("compute.heartbeat", host),
                9.0,
                Some((8.0, 200.0)),
            )
        };
        let all = ["a", "b", "c"].map(heard);
        assert_eq!(told(&all, 4), ["200 a, b, c stopped reporting for 30 s"]);
        let away = "200 no readings from any of 3 hosts for 30 s: the collector or its network was unavailable";
        assert_eq!(told(&all, 3), [away]);
        // One that died meanwhile doesn't acquit it.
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
        four.get_mut("d").unwrap().heard_at = dead.since;
        let events = happened(
            Language::English,
            (at(100.0), at(1000.0)),
            &all,
            [&dead].into_iter(),
            &four,
        );
        let kinds: Vec<EventKind> = events.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [EventKind::CollectorAway, EventKind::HostUnheard]);
        let first = change(230.0, "new", ("compute.heartbeat", "new"), 9.0, None);
        assert_eq!(told(&[first], 1), [""; 0]);
    }

    #[test]
    fn a_loss_is_told_as_far_as_it_was_heard_and_two_of_one_host_are_two() {
        let lost = |from| change(from, "a", (STORAGE, "a"), 0.0, Some((1.0, from - 1.0)));
        let back = |from, until| change(from, "a", (STORAGE, "a"), 1.0, Some((0.0, until)));
        let heard = change(
            500.0,
            "a",
            ("compute.heartbeat", "a"),
            9.0,
            Some((8.0, 220.0)),
        );
        assert_eq!(
            told(&[lost(200.0), heard, back(500.0, 220.0)], 9),
            [
                "220 a stopped reporting for 5 min",
                "200 a lost storage connectivity for 20 s"
            ]
        );
        assert_eq!(
            told(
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
        // It began after the time that was asked for.
        assert_eq!(told(&[lost(2000.0)], 9), [""; 0]);
    }

    #[test]
    fn what_nobody_asks_any_more_does_not_last() {
        let gateway = |address| {
            let row = ("storage_gateway.status", address);
            change(200.0, "a", row, 1.0, Some((0.0, 199.0)))
        };
        let forgotten = change(300.0, "z", (STORAGE, "z"), 0.0, Some((1.0, 299.0)));
        let changes = [gateway("a/10.0.0.1"), gateway("a/10.0.0.9"), forgotten];
        assert_eq!(
            told(&changes, 1),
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
        let status = ("storage_gateway.status", "a/10.0.0.1");
        let steps = [
            (200.0, 0.0, 1.0),
            (222.0, 1.0, 2.0),
            (223.0, 2.0, 1.0),
            (240.0, 1.0, 0.0),
        ];
        let changes =
            steps.map(|(at, old, new)| change(at, "a", status, new, Some((old, at - 1.0))));
        assert_eq!(
            told(&changes, 1),
            ["200 a lost connectivity to gateway 10.0.0.1 for 40 s"]
        );
    }

    fn unheard(host: &str, from: f64, until: f64) -> ChangeRow {
        let beat = ("compute.heartbeat", host);
        change(until, host, beat, 9.0, Some((8.0, from)))
    }

    /// What waited in the collector's buffer while it was stopped has gaps, and hosts are heard again one after the other.
    #[test]
    fn a_pause_of_the_collector_is_one_event_whenever_each_host_was_heard_again() {
        let hosts = (0_u8..9).zip(["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
        let mut changes: Vec<ChangeRow> = hosts
            .flat_map(|(n, host)| {
                let from = 210.0 + f64::from(n % 3);
                let until = 260.0 + 5.0 * f64::from(n % 4);
                [
                    unheard(host, 190.0 + f64::from(n), 205.0),
                    unheard(host, from, until),
                ]
            })
            .collect();
        // What befell one alone, before that and at the same time.
        changes.extend([unheard("a", 120.0, 140.0), unheard("j", 150.0, 270.0)]);
        changes.sort_by_key(|change| change.since);
        // One that is only seen from outside, and one that is new, were not heard either.
        changes.push(change(
            900.0,
            "new",
            ("compute.heartbeat", "new"),
            9.0,
            None,
        ));
        let mut known = known(9);
        let host = known["a"].clone();
        let outside = KnownHost {
            heard_at: None,
            ..host.clone()
        };
        known.extend([("j", host.clone()), ("new", host), ("router", outside)]);
        let events = happened(
            Language::English,
            (at(100.0), at(1000.0)),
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
    fn a_moment_is_a_time_or_how_long_ago() {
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
            assert_eq!(moment(text, now), expected.map(at), "{text:?}");
        }
    }

    #[test]
    fn instances_that_changed_alike_are_counted() {
        let state =
            |uuid, volume, before| change(300.0, "a", ("instance.state", uuid), volume, before);
        let changes = [
            state("1", 3.0, Some((1.0, 299.0))),
            state("2", 3.0, Some((1.0, 299.0))),
            state("2", 3.0, Some((1.0, 299.5))),
            state("3", 1.0, None),
        ];
        assert_eq!(
            told(&changes, 1),
            ["300 2 instances on a changed state to paused"]
        );
    }
}
