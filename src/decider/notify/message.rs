//! Defines a notification's events, and renders them as text.
//!
//! A notification is one mail or webhook request, and may report several events.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_decider_core::outages::{Outage, OutageCause, OutageState};
use ha_decider_core::{Mode, Verdict};
use ha_model::{UtcTime, as_text};
use ha_support::text::sanitize;
use serde::Serialize;
use serde_json::json;

/// The room for the outages in one notification. With 500 events, it then stays under 1 MiB, which is all that nginx
/// accepts by default.
const OUTAGE_BYTES_MAX: usize = 300_000;

/// Maximum displayed length of a name, in characters. Longer text is truncated with an ellipsis.
const NAME_CHARS_MAX: usize = 100;

/// Maximum displayed length of a journal message, in characters. It leaves room for five instance names of 255
/// characters and the advice that comes after them.
const MESSAGE_CHARS_MAX: usize = 2000;

/// The type of an event: a change in an incident or in the decider's ability to act, the outcome of a guest's crash, or
/// a guest that runs twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Opened,
    NeedsOperator,
    Evacuated,
    Drained,
    Closed,
    Blocked,
    Unblocked,
    Crash,
    Duplicate,
}

/// The rank of an event when the subject line is chosen, from lowest to highest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Importance {
    Other,
    FailoverBlocked,
    Incident,
    DuplicateGuest,
}

/// One journal entry, together with its incident's state at the time of sending. These fields are sent to the webhook
/// as JSON.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Event {
    /// The journal entry's ID.
    pub(crate) id: u64,
    #[serde(serialize_with = "as_text")]
    pub(crate) at: UtcTime,
    pub(crate) kind: Kind,
    /// The incident ID. For an event about the decider itself, it is 0 and `host` is empty.
    pub(crate) incident: u64,
    pub(crate) host: String,
    pub(crate) message: String,
    pub(crate) mode: Mode,
    /// `cluster`, `verdict` and `state` are None if the incident's record is deleted or unreadable.
    pub(crate) cluster: Option<String>,
    pub(crate) verdict: Option<Verdict>,
    pub(crate) state: Option<&'static str>,
    pub(crate) remedy: Option<Remedy>,
    /// The outages of the incident's guests, or the one of a crashed guest. [`fit_outages`] may leave some out.
    pub(crate) outages: Vec<GuestOutage>,
    pub(crate) outage_totals: OutageTotals,
}

/// Sums up all outages of an event, including those that it does not list.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct OutageTotals {
    outages: usize,
    ongoing: usize,
    /// Of those that have ended.
    longest_seconds: Option<f64>,
}

impl OutageTotals {
    pub(crate) fn of(outages: &[GuestOutage]) -> OutageTotals {
        let durations = outages.iter().filter_map(|outage| outage.seconds);
        OutageTotals {
            outages: outages.len(),
            ongoing: outages.len() - durations.clone().count(),
            longest_seconds: durations.reduce(f64::max),
        }
    }
}

/// Shortens the events' lists of outages until they fit into one notification. They take turns, so that each keeps its
/// first ones.
pub(crate) fn fit_outages(events: &mut [Event]) {
    let mut bytes = 0;
    for kept in 0.. {
        let next = events.iter().filter_map(|event| event.outages.get(kept));
        let more: usize = next.map(|outage| json!(outage).to_string().len()).sum();
        bytes += more;
        if more == 0 || bytes > OUTAGE_BYTES_MAX {
            for event in events {
                event.outages.truncate(kept);
            }
            return;
        }
    }
}

/// One guest's outage at the time of sending.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct GuestOutage {
    instance: String,
    name: String,
    project: String,
    cause: OutageCause,
    state: OutageState,
    #[serde(serialize_with = "as_text")]
    started_at: UtcTime,
    #[serde(serialize_with = "as_text")]
    ended_at: Option<UtcTime>,
    /// None while the guest is down.
    seconds: Option<f64>,
    resumed_on: Option<String>,
    remaining: String,
}

impl From<Outage> for GuestOutage {
    fn from(outage: Outage) -> Self {
        GuestOutage {
            seconds: outage.ended_at.map(|at| outage.seconds(at)),
            instance: outage.instance,
            name: outage.name,
            project: outage.project,
            cause: outage.cause,
            state: outage.state,
            started_at: outage.started_at,
            ended_at: outage.ended_at,
            resumed_on: outage.resumed_on,
            remaining: outage.remaining,
        }
    }
}

/// The command that an operator can run to resolve a pending decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Remedy {
    /// When to run the command.
    pub(crate) condition: &'static str,
    pub(crate) command: String,
}

/// One mail or webhook request.
#[derive(Debug, Clone)]
pub(crate) struct Notification {
    /// The notification ID, which is the same in every attempt.
    pub(crate) id: String,
    /// The sender's host name.
    pub(crate) decider: String,
    /// The events in journal order; empty for a test notification.
    pub(crate) events: Vec<Event>,
}

impl Notification {
    /// Creates a notification, or returns None if there are no events.
    pub(crate) fn new(decider: &str, events: Vec<Event>) -> Option<Self> {
        let first = events.first()?;
        let last = events.last()?;
        // The timestamp keeps IDs unique across clouds, and after a database is restored.
        let id = format!("{}-{}-{}", first.at.unix_micros(), first.id, last.id);
        let decider = decider.to_owned();
        Some(Notification {
            id,
            decider,
            events,
        })
    }

    pub(crate) fn test(decider: &str, now: UtcTime) -> Self {
        Notification {
            id: format!("{}-test", now.unix_micros()),
            decider: decider.to_owned(),
            events: Vec::new(),
        }
    }

    pub(super) fn subject(&self) -> String {
        format!("[compute-ha] {}", self.summary())
    }

    /// Returns the headline of the most important event, or statistics if there are several incidents.
    fn summary(&self) -> String {
        let Some(main_event) = self.events.iter().max_by_key(|event| event.importance()) else {
            return "Test notification".to_owned();
        };
        let total = count_incidents(self.events.iter());
        // A guest that runs twice is too urgent to be hidden behind statistics.
        if total < 2 || main_event.kind == Kind::Duplicate {
            return main_event.headline();
        }
        format!("{total} incidents: {}", self.incident_counts())
    }

    /// Counts the incidents by kind of event, as in `2 opened, 1 closed`.
    fn incident_counts(&self) -> String {
        let labels = [
            (Kind::NeedsOperator, "for an operator"),
            (Kind::Opened, "opened"),
            (Kind::Evacuated, "evacuated"),
            (Kind::Drained, "drained"),
            (Kind::Closed, "closed"),
        ];
        let mut counts = Vec::new();
        for (kind, label) in labels {
            let count = count_incidents(self.events.iter().filter(|event| event.kind == kind));
            if count > 0 {
                counts.push(format!("{count} {label}"));
            }
        }
        counts.join(", ")
    }

    /// Returns one paragraph per event. Events that require operator action come first.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        if self.events.is_empty() {
            return vec!["This is a test. No host has failed.".to_owned()];
        }
        let urgent = self.events.iter().filter(|event| event.is_urgent());
        let others = self.events.iter().filter(|event| !event.is_urgent());
        urgent.chain(others).map(Event::paragraph).collect()
    }

    pub(super) fn body(&self) -> String {
        let text = self.paragraphs().join("\n\n");
        let decider = shorten_name(&self.decider);
        format!("{text}\n\nSent by compute-ha on {decider}.\n")
    }
}

impl Event {
    fn importance(&self) -> Importance {
        match self.kind {
            Kind::Duplicate => Importance::DuplicateGuest,
            Kind::Blocked => Importance::FailoverBlocked,
            _ if self.has_incident() => Importance::Incident,
            _ => Importance::Other,
        }
    }

    /// Whether the event requires operator action.
    fn is_urgent(&self) -> bool {
        matches!(
            self.kind,
            Kind::Duplicate | Kind::NeedsOperator | Kind::Blocked
        )
    }

    fn has_incident(&self) -> bool {
        self.incident != 0
            && ![Kind::Blocked, Kind::Unblocked, Kind::Crash, Kind::Duplicate].contains(&self.kind)
    }

    fn headline(&self) -> String {
        let id = self.incident;
        let host = shorten_name(&self.host);
        let mode = self.mode;
        let about_host = |what: &str| format!("Incident {id}: {host} {what} ({mode} mode)");
        match self.kind {
            Kind::Opened => about_host(self.opening_reason()),
            Kind::NeedsOperator if !self.has_incident() => "Some instances are down".to_owned(),
            Kind::NeedsOperator if self.verdict == Some(Verdict::GuestsDown) => {
                about_host("has guests that are down")
            }
            Kind::NeedsOperator => about_host("needs an operator"),
            Kind::Evacuated => about_host("has been evacuated"),
            Kind::Drained => about_host("has been drained"),
            Kind::Closed => format!("Incident {id} on {host} is closed ({mode} mode)"),
            Kind::Crash => format!("A guest on {host} has crashed"),
            Kind::Duplicate => format!("A guest on {host} also runs on another host"),
            Kind::Blocked => "Failover is blocked".to_owned(),
            Kind::Unblocked => "A cause that blocked failover is resolved".to_owned(),
        }
    }

    /// Why the incident was opened, as the end of a sentence about its host.
    fn opening_reason(&self) -> &'static str {
        match self.verdict {
            Some(Verdict::Drill) => "is in a drill",
            Some(Verdict::Rebooted) => "has rebooted",
            Some(Verdict::Drain) => "is being drained",
            Some(Verdict::Degraded) => "has lost a storage path",
            _ => "has failed",
        }
    }

    /// Renders the event as a headline, followed by indented lines with its facts, its message and what to do next.
    fn paragraph(&self) -> String {
        let mut facts = vec![format!("{} UTC", self.at.to_second_text())];
        if let Some(cluster) = &self.cluster
            && !cluster.is_empty()
        {
            facts.push(format!("cluster {}", shorten_name(cluster)));
        }
        if let Some(verdict) = self.verdict {
            facts.push(format!("verdict {verdict}"));
        }
        if let Some(state) = self.state {
            facts.push(format!("now {state}"));
        }
        let message = one_line(&self.message, MESSAGE_CHARS_MAX);
        let mut lines = vec![self.headline(), facts.join(", "), message];
        if self.mode == Mode::Observe && self.kind == Kind::Opened {
            lines.push("In observe mode, nothing is fenced or evacuated.".to_owned());
        }
        lines.extend(self.outages_line());
        if let Some(Remedy { condition, command }) = &self.remedy {
            lines.push(format!("Run {condition}: {command}"));
        }
        lines.push(self.details_line());
        lines.join("\n  ")
    }

    /// The line that sums up the guests' outages; None if there is none.
    fn outages_line(&self) -> Option<String> {
        let OutageTotals {
            outages: count,
            ongoing,
            longest_seconds,
        } = self.outage_totals;
        match longest_seconds {
            _ if count == 0 => None,
            Some(longest) if ongoing == 0 => Some(format!(
                "Outages of guests: {count}, the longest {longest:.0} s"
            )),
            _ => Some(format!(
                "Outages of guests: {count}, of which {ongoing} go on"
            )),
        }
    }

    /// The line that names the command that shows more about this event.
    fn details_line(&self) -> String {
        if self.has_incident() {
            return format!("Details: compute-ha incidents {}", self.incident);
        }
        match self.kind {
            Kind::Crash => "Details: compute-ha outages".to_owned(),
            Kind::Duplicate => "Details: compute-ha status".to_owned(),
            Kind::NeedsOperator => "Details: compute-ha events".to_owned(),
            _ => "Details: compute-ha doctor".to_owned(),
        }
    }
}

/// The number of distinct incidents that the events concern.
fn count_incidents<'a>(events: impl Iterator<Item = &'a Event>) -> usize {
    let ids: BTreeSet<u64> = events
        .filter(|event| event.has_incident())
        .map(|event| event.incident)
        .collect();
    ids.len()
}

fn shorten_name(text: &str) -> String {
    one_line(text, NAME_CHARS_MAX)
}

/// Truncates the text and replaces line breaks and other control characters, so that a name cannot inject a fake line.
fn one_line(text: &str, chars_max: usize) -> String {
    let is_too_long = text.chars().nth(chars_max).is_some();
    if is_too_long {
        sanitize(&format!("{text:.chars_max$}…"))
    } else {
        sanitize(text)
    }
}
