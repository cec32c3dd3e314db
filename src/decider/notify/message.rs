//! Defines a notification and its events.
//!
//! A notification is one mail or webhook request, and may report several events.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_config::{EventSeverity, NotifySettings};
use ha_decider_core::outages::{Outage, OutageCause, OutageState};
use ha_decider_core::{Mode, Verdict};
use ha_model::{UtcTime, as_text};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::journal::ProjectNames;

/// The room for the outages in one notification. With 500 events, it then stays under 1 MiB, which is all that nginx
/// accepts by default.
const OUTAGE_BYTES_MAX: usize = 300_000;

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

/// Whether a person must act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    None,
    /// It can wait for working hours.
    Later,
    Now,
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
    #[serde(serialize_with = "as_name")]
    pub(crate) severity: EventSeverity,
    pub(crate) action: Action,
    /// The incident ID. For an event about the decider itself, it is 0 and `host` is empty.
    pub(crate) incident: u64,
    pub(crate) host: String,
    pub(crate) message: String,
    pub(crate) mode: Mode,
    /// `cluster`, `verdict` and `state` are None if the incident's record is deleted or unreadable.
    pub(crate) cluster: Option<String>,
    pub(crate) verdict: Option<Verdict>,
    pub(crate) state: Option<&'static str>,
    /// What the decider does next, and when.
    pub(crate) next: Option<String>,
    pub(crate) remedy: Option<Remedy>,
    /// The incident's page, if the dashboard's address is configured.
    pub(crate) url: Option<String>,
    /// The affected guests' names, by their project's name. Only the text has them.
    #[serde(skip)]
    pub(crate) guests: BTreeMap<String, Vec<String>>,
    /// The outages of the incident's guests, or the one of a crashed guest. [`fit_outages`] may leave some out.
    pub(crate) outages: Vec<GuestOutage>,
    pub(crate) outage_totals: OutageTotals,
}

fn as_name<S: Serializer>(severity: &EventSeverity, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(severity)
}

impl Event {
    /// Sets the outages, and the guests that they affect.
    pub(crate) fn set_outages(&mut self, outages: Vec<Outage>, projects: &ProjectNames) {
        let mut seen = BTreeSet::new();
        for outage in outages
            .iter()
            .filter(|outage| seen.insert(&outage.instance))
        {
            self.add_guest(&outage.name, &outage.project, projects);
        }
        let outages = outages.into_iter();
        self.outages = outages
            .map(|outage| GuestOutage::new(outage, projects))
            .collect();
        self.outage_totals = OutageTotals::of(&self.outages);
    }

    pub(crate) fn add_guest(&mut self, name: &str, project: &str, projects: &ProjectNames) {
        let guests = self.guests.entry(projects.label(project).to_owned());
        guests.or_default().push(name.to_owned());
    }
}

/// Sums up all outages of an event, including those that it does not list.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct OutageTotals {
    pub(super) outages: usize,
    pub(super) ongoing: usize,
    /// Of those that have ended.
    pub(super) longest_seconds: Option<f64>,
}

impl OutageTotals {
    fn of(outages: &[GuestOutage]) -> OutageTotals {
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
    project_name: Option<String>,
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

impl GuestOutage {
    fn new(outage: Outage, projects: &ProjectNames) -> Self {
        GuestOutage {
            project_name: projects.name(&outage.project).map(str::to_owned),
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
    pub(crate) cloud: Option<String>,
    /// The events in journal order; empty for a test notification.
    pub(crate) events: Vec<Event>,
}

impl Notification {
    /// Creates a notification, or returns None if there are no events.
    pub(crate) fn new(
        decider: &str,
        settings: &NotifySettings,
        events: Vec<Event>,
    ) -> Option<Self> {
        let first = events.first()?;
        let last = events.last()?;
        // The timestamp keeps IDs unique across clouds, and after a database is restored.
        let id = format!("{}-{}-{}", first.at.unix_micros(), first.id, last.id);
        let decider = decider.to_owned();
        Some(Notification {
            id,
            decider,
            cloud: settings.cloud_name.clone(),
            events,
        })
    }

    pub(crate) fn test(decider: &str, settings: &NotifySettings, now: UtcTime) -> Self {
        Notification {
            id: format!("{}-test", now.unix_micros()),
            decider: decider.to_owned(),
            cloud: settings.cloud_name.clone(),
            events: Vec::new(),
        }
    }

    /// The severity of the most urgent event.
    pub(super) fn severity(&self) -> EventSeverity {
        let severities = self.events.iter().map(|event| event.severity);
        severities
            .max_by_key(|severity| *severity as u8)
            .unwrap_or_default()
    }
}
