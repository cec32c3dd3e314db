//! Indexes one agent's current-state rows by meter and resource.
//!
//! The database keeps the latest reading of each meter and resource as a row. In a row, `observer` is the agent that
//! reported it, `volume` is the value, and `verdict` tells whether the reading is still valid.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{
    Fleet, GatewayStatus, InstanceCounts, Meter, PathRow, ReporterRow, RoundRow, StateRow, UtcTime,
    Value, may_be_host,
};
use ha_support::text::printable;

use super::view::CodeView;

/// Maximum difference, in seconds, between the timestamps of two readings of one poll. A poll waits at least 0.2 s for
/// replies, so separate polls are never this close.
const SAME_ROUND_SECONDS: f64 = 0.1;

/// All current rows that one agent reported.
#[derive(Debug)]
pub(super) struct HostRows<'a> {
    /// The agent's name in the database.
    pub(crate) host: &'a str,
    /// The time that the rows' ages are relative to.
    pub(crate) now: UtcTime,
    /// The latest readings, by meter and resource.
    pub(crate) states: BTreeMap<(&'a str, &'a str), &'a StateRow>,
    /// The publishers through which the agent's readings have arrived.
    pub(crate) paths: Vec<&'a PathRow>,
    /// The instance polls, oldest first.
    pub(crate) rounds: Vec<&'a RoundRow>,
    /// The agent's record, which holds its epoch and its latest contact with a collector.
    pub(crate) agent_record: Option<&'a ReporterRow>,
    /// The instances that were counted instead of being read into `states`.
    pub(super) counted: Option<&'a InstanceCounts>,
    /// The UUIDs of the host's instances that are also active on another host.
    pub(super) on_two_hosts: BTreeSet<&'a str>,
}

impl<'a> HostRows<'a> {
    /// Creates an empty set of rows for a host.
    pub(crate) fn new(now: UtcTime, host: &'a str) -> Self {
        HostRows {
            host,
            now,
            states: BTreeMap::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            agent_record: None,
            counted: None,
            on_two_hosts: BTreeSet::new(),
        }
    }

    /// Adds a reading. If there is already a reading for the same meter and resource, keeps the one with the greater
    /// (epoch, seq).
    pub(crate) fn add(&mut self, row: &'a StateRow) {
        let key = (row.meter.as_str(), row.resource_id.as_str());
        let newest = self.states.entry(key).or_insert(row);
        if recency(row) > recency(newest) {
            *newest = row;
        }
    }

    pub(crate) fn get(&self, meter: &Meter, resource_id: &str) -> Option<&'a StateRow> {
        self.states.get(&(&*meter.name, resource_id)).copied()
    }

    /// The reading about a part of this host, such as a gateway. Its resource ID is `HOST/PART`.
    pub(super) fn get_part(&self, meter: &Meter, part: &str) -> Option<&'a StateRow> {
        self.get(meter, &format!("{}/{part}", self.host))
    }

    /// Returns the part of a resource ID after `HOST/`, if the resource belongs to this host.
    pub(super) fn strip_host_prefix<'b>(&self, resource_id: &'b str) -> Option<&'b str> {
        let part = resource_id.strip_prefix(self.host)?.strip_prefix('/')?;
        (!part.is_empty()).then_some(part)
    }

    /// Returns the seconds since a reading's value last changed.
    pub(crate) fn seconds_since_change(&self, row: &StateRow) -> f64 {
        self.now.seconds_since(row.since)
    }

    /// All readings of one meter, by resource.
    pub(super) fn readings_of_meter(&self, meter: &Meter) -> Vec<&'a StateRow> {
        let name: &str = &meter.name;
        // The keys sort by meter first, so one meter's readings are adjacent. The empty resource ID sorts before all
        // others, so the range starts at the meter's first reading.
        let rows = self.states.range((name, "")..);
        rows.take_while(|((meter, _), _)| *meter == name)
            .map(|(_, row)| *row)
            .collect()
    }
}

/// Groups the rows by agent. Only a reading or a publisher's row makes an agent known, so the other rows of unknown
/// agents are dropped. `may_be_host` leaves out the test readings of `compute-ha send-sample`.
pub(super) fn group_by_reporter(fleet: &Fleet) -> BTreeMap<&str, HostRows<'_>> {
    let mut hosts: BTreeMap<&str, HostRows<'_>> = BTreeMap::new();
    let empty_rows = |host| HostRows::new(fleet.now, host);
    for row in fleet.states.iter().filter(|row| may_be_host(&row.reporter)) {
        let host = row.reporter.as_str();
        hosts
            .entry(host)
            .or_insert_with(|| empty_rows(host))
            .add(row);
    }
    for row in fleet.paths.iter().filter(|row| may_be_host(&row.reporter)) {
        let host = row.reporter.as_str();
        let rows = hosts.entry(host).or_insert_with(|| empty_rows(host));
        rows.paths.push(row);
    }
    for row in &fleet.rounds {
        if let Some(rows) = hosts.get_mut(row.reporter.as_str()) {
            rows.rounds.push(row);
        }
    }
    for row in &fleet.reporters {
        if let Some(rows) = hosts.get_mut(row.reporter.as_str()) {
            rows.agent_record = Some(row);
            rows.counted = fleet.counted.get(&row.reporter);
        }
    }
    hosts
}

/// Whether a reading still describes the current state. A verdict has a reason only if it is `Unknown`.
pub(super) fn is_valid(row: &StateRow) -> bool {
    row.verdict.reason().is_none()
}

/// Returns the key that orders one agent's readings from oldest to newest. The epoch identifies a run of the agent and
/// grows with each restart. The sequence number counts the readings within that run.
pub(crate) fn recency(row: &StateRow) -> (u64, u64) {
    (row.epoch, row.seq)
}

/// Whether two readings of one reporter belong to the same poll, judging by their timestamps.
pub(super) fn is_same_poll(row: &StateRow, other: &StateRow) -> bool {
    let apart_seconds = row.observed_at.seconds_since(other.observed_at).abs();
    row.epoch == other.epoch && apart_seconds < SAME_ROUND_SECONDS
}

/// Whether a status reading shows that the probed target responded.
pub(super) fn has_answered(status: &StateRow) -> bool {
    code_of(status.volume) == Some(GatewayStatus::Answered.code())
}

/// Decodes the value of a status reading.
pub fn gateway_status(volume: f64) -> CodeView {
    let lookup_code =
        |code| GatewayStatus::from_code(code).map(|status| (status.as_str(), status.words()));
    CodeView::new(volume, lookup_code, None)
}

impl CodeView {
    /// Decodes a status or reason code. `lookup_code` returns the name and description of each code that this build
    /// knows. For any other code, `name` is the name that the agent sent, if any.
    pub(crate) fn new(
        volume: f64,
        lookup_code: impl Fn(i64) -> Option<(&'static str, &'static str)>,
        name: Option<String>,
    ) -> Self {
        let code = code_of(volume);
        if let Some((name, words)) = code.and_then(lookup_code) {
            return CodeView {
                code,
                name: Some(name.to_owned()),
                words: words.to_owned(),
            };
        }
        let number = code.map_or_else(|| format!("{volume:e}"), |code| code.to_string());
        let words = match &name {
            Some(name) => format!("code {number}, {name}"),
            None => format!("code {number}"),
        };
        CodeView { code, name, words }
    }
}

/// Converts a sample value to an integer code, if it is a whole number.
pub(crate) fn code_of(volume: f64) -> Option<i64> {
    if volume.fract() == 0.0 {
        // Unlike a cast, which would saturate, parsing rejects a value outside the range of `i64`.
        format!("{volume:.0}").parse().ok()
    } else {
        None
    }
}

/// Formats a metadata string or number for display. An empty string gives `None`.
fn display_text(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) if !text.is_empty() => Some(printable(text)),
        Value::Int(number) => Some(number.to_string()),
        Value::Float(number) => Some(format!("{number:?}")),
        _ => None,
    }
}

/// A string or number from a reading's metadata, formatted for display.
pub(super) fn metadata_text(row: &StateRow, key: &str) -> Option<String> {
    row.metadata.get(key).and_then(display_text)
}

/// A list of strings from a reading's metadata.
pub(crate) fn metadata_texts(row: Option<&StateRow>, key: &str) -> Vec<String> {
    match row.and_then(|row| row.metadata.get(key)) {
        Some(Value::List(items)) => items.iter().filter_map(display_text).collect(),
        _ => Vec::new(),
    }
}

/// Counts the occurrences of each item.
pub(crate) fn tally<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    for item in items {
        *counts.entry(item).or_default() += 1;
    }
    counts
}
