//! Renders a notification for a person, who may just have been woken by it.
//!
//! Its first line says whether to act. Each event then has its cloud and host, the affected guests, what happens next,
//! and at most one command.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_decider_core::{Mode, Verdict};
use ha_model::Name;
use ha_support::text::sanitize;

use super::message::{Action, Event, Kind, Notification, OutageTotals, Remedy};

/// Maximum displayed length of a name, in characters. Longer text is truncated with an ellipsis.
const NAME_CHARS_MAX: usize = 100;

/// Maximum displayed length of a journal message, in characters. It leaves room for five instance names of 255
/// characters and the advice that comes after them.
const MESSAGE_CHARS_MAX: usize = 2000;

/// How many projects an event names.
const PROJECTS_MAX: usize = 5;

/// How many guests of each project it names.
const GUESTS_MAX: usize = 4;

/// Maximum length of that list, in characters, so that long names cannot push the command out of a chat message.
const GUESTS_CHARS_MAX: usize = 400;

impl Notification {
    pub(super) fn subject(&self) -> String {
        let rank = |event: &&Event| {
            (
                event.kind == Kind::Duplicate,
                event.action,
                event.has_incident(),
            )
        };
        let Some(main_event) = self.events.iter().max_by_key(rank) else {
            return "[compute-ha] Test notification".to_owned();
        };
        let total = count_incidents(self.events.iter());
        // A guest that runs twice is too urgent to be hidden behind statistics.
        let summary = if total < 2 || main_event.kind == Kind::Duplicate {
            main_event.headline()
        } else {
            format!("{total} incidents: {}", self.incident_counts())
        };
        let action = match main_event.action {
            Action::Now => "ACT NOW",
            Action::Later => "Action needed, not urgent",
            Action::None => "No action needed",
        };
        format!("[compute-ha] {action}. {summary}")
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

    /// Returns one paragraph per event. Those that need a person come first.
    pub(super) fn paragraphs(&self) -> Vec<String> {
        if self.events.is_empty() {
            return vec!["This is a test. No host has failed.".to_owned()];
        }
        let cloud = match &self.cloud {
            Some(name) => format!("Cloud {}", shorten_name(name)),
            None => format!("The cloud of {}", shorten_name(&self.decider)),
        };
        let mut events: Vec<&Event> = self.events.iter().collect();
        events.sort_by_key(|event| std::cmp::Reverse(event.action));
        let paragraphs = events.into_iter().map(|event| event.paragraph(&cloud));
        paragraphs.collect()
    }

    /// The text of a mail, which repeats the subject because a pager may show only the text.
    pub(super) fn body(&self) -> String {
        let text = self.paragraphs().join("\n\n");
        let decider = shorten_name(&self.decider);
        let subject = self.subject();
        format!("{subject}\n\n{text}\n\nSent by compute-ha on {decider}.\n")
    }
}

impl Event {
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
            Kind::Blocked if self.action == Action::None => {
                "An operator has suspended failover".to_owned()
            }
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

    /// Renders the event as a headline, followed by indented lines.
    fn paragraph(&self, cloud: &str) -> String {
        let mut facts = vec![cloud.to_owned()];
        if let Some(cluster) = &self.cluster
            && !cluster.is_empty()
        {
            facts.push(format!("cluster {}", shorten_name(cluster)));
        }
        facts.push(format!("{} UTC", self.at.to_second_text()));
        if let Some(verdict) = self.verdict {
            facts.push(format!("verdict {verdict}"));
        }
        if let Some(state) = self.state {
            facts.push(format!("now {state}"));
        }

        let mut lines = vec![self.headline(), facts.join(", ")];
        lines.extend(self.guests_line());
        let commands_max = usize::from(self.remedy.is_none() || self.action == Action::None);
        let message = with_commands(&one_line(&self.message, MESSAGE_CHARS_MAX), commands_max);
        let has_command = message.contains('`') || message.contains("run compute-ha ");
        lines.push(message);
        lines.extend(self.outages_line());
        if self.mode == Mode::Observe && self.kind == Kind::Opened {
            lines.push("In observe mode, nothing is fenced or evacuated.".to_owned());
        }
        lines.extend(self.next.as_ref().map(|next| format!("Next: {next}.")));
        match &self.remedy {
            _ if has_command => {}
            Some(Remedy { condition, command }) if self.action != Action::None => {
                lines.push(format!("Run {condition}: {command}"));
            }
            _ => lines.push(self.details_line()),
        }
        lines.extend(self.url.clone());
        lines.join("\n  ")
    }

    /// The line that names the projects with the most affected guests; None if there is none.
    fn guests_line(&self) -> Option<String> {
        let mut projects: Vec<_> = self.guests.iter().collect();
        projects.sort_by_key(|(_, guests)| std::cmp::Reverse(guests.len()));
        let quoted = |name: &str| Name(&shorten_name(name)).to_string();
        let projects: Vec<String> = projects
            .into_iter()
            .map(|(project, guests)| {
                let guests: Vec<String> = guests.iter().map(|name| quoted(name)).collect();
                let project = match project.as_str() {
                    "" => "unknown project".to_owned(),
                    name => format!("project {}", quoted(name)),
                };
                format!("{project}: {}", first_of(&guests, GUESTS_MAX, ", "))
            })
            .collect();
        if projects.is_empty() {
            return None;
        }
        let list = first_of(&projects, PROJECTS_MAX, "; ");
        Some(format!("Guests of {}", one_line(&list, GUESTS_CHARS_MAX)))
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
                "Outages of guests: {count}, the longest {longest:.0} s, not counting the guest's own boot"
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

/// Leaves out the clauses of a message that have a command, after the first `commands_max` of them. The first clause
/// always stays, since it says what is wrong.
fn with_commands(message: &str, commands_max: usize) -> String {
    let mut commands = 0;
    let clauses = message.split("; ").enumerate().filter(|(index, clause)| {
        let has_command = clause.contains('`');
        commands += usize::from(has_command);
        *index == 0 || !has_command || commands <= commands_max
    });
    let clauses: Vec<&str> = clauses.map(|(_, clause)| clause).collect();
    clauses.join("; ")
}

/// Joins the first items, and counts the rest.
fn first_of(items: &[String], shown: usize, separator: &str) -> String {
    match items.split_at_checked(shown) {
        Some((first, rest)) if !rest.is_empty() => {
            format!(
                "{}{separator}and {} more",
                first.join(separator),
                rest.len()
            )
        }
        _ => items.join(separator),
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
