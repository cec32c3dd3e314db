//! Indexes one agent's current-state rows by meter and resource.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::text::printable;
use super::view::CodeView;
use crate::model::{
    Fleet, GatewayStatus, Meter, ObserverRow, PathRow, RoundRow, StateRow, UtcTime, Value,
    may_be_host,
};

/// How far apart two readings of one round may be by their observer's clock, in seconds. A round
/// waits for answers for 0.2 s at least, so that no two rounds are this near to each other.
const SAME_ROUND_SECONDS: f64 = 0.1;

/// All that one observer reported.
#[derive(Debug)]
pub(super) struct HostRows<'a> {
    pub(super) host: &'a str,
    pub(super) now: UtcTime,
    /// By meter and resource.
    pub(super) states: BTreeMap<(&'a str, &'a str), &'a StateRow>,
    pub(super) paths: Vec<&'a PathRow>,
    /// Rounds of instances, in their order.
    pub(super) rounds: Vec<&'a RoundRow>,
    pub(super) observer: Option<&'a ObserverRow>,
    /// The UUIDs of its instances that another host has too.
    pub(super) on_two_hosts: BTreeSet<&'a str>,
}

impl<'a> HostRows<'a> {
    /// A host that has reported nothing.
    pub(super) fn new(now: UtcTime, host: &'a str) -> Self {
        HostRows {
            host,
            now,
            states: BTreeMap::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            observer: None,
            on_two_hosts: BTreeSet::new(),
        }
    }

    /// Adds a reading; of two about the same, the one with the greater (epoch, seq) stays.
    pub(super) fn add(&mut self, row: &'a StateRow) {
        let key = (row.meter.as_str(), row.resource_id.as_str());
        let kept = self.states.entry(key).or_insert(row);
        if order(row) > order(kept) {
            *kept = row;
        }
    }

    pub(super) fn get(&self, meter: &Meter, resource_id: &str) -> Option<&'a StateRow> {
        self.states.get(&(&*meter.name, resource_id)).copied()
    }

    /// The reading about a part of this host, such as a gateway or a pollster.
    pub(super) fn get_part(&self, meter: &Meter, part: &str) -> Option<&'a StateRow> {
        self.get(meter, &format!("{}/{part}", self.host))
    }

    /// All readings of one meter, by resource.
    pub(super) fn of_meter(&self, meter: &Meter) -> Vec<&'a StateRow> {
        let name: &str = &meter.name;
        let rows = self.states.range((name, "")..);
        rows.take_while(|((meter, _), _)| *meter == name)
            .map(|(_, row)| *row)
            .collect()
    }
}

/// What hosts say. What is known beside states and paths belongs to those that have any.
pub(super) fn by_observer(fleet: &Fleet) -> BTreeMap<&str, HostRows<'_>> {
    let mut hosts: BTreeMap<&str, HostRows<'_>> = BTreeMap::new();
    let new = |host| HostRows::new(fleet.now, host);
    for row in fleet.states.iter().filter(|row| may_be_host(&row.observer)) {
        let host = row.observer.as_str();
        hosts.entry(host).or_insert_with(|| new(host)).add(row);
    }
    for row in fleet.paths.iter().filter(|row| may_be_host(&row.observer)) {
        let host = row.observer.as_str();
        let rows = hosts.entry(host).or_insert_with(|| new(host));
        rows.paths.push(row);
    }
    for row in &fleet.rounds {
        if let Some(rows) = hosts.get_mut(row.observer.as_str()) {
            rows.rounds.push(row);
        }
    }
    for row in &fleet.observers {
        if let Some(rows) = hosts.get_mut(row.observer.as_str()) {
            rows.observer = Some(row);
        }
    }
    hosts
}

/// Whether a reading says anything about now.
pub(super) fn is_now(row: &StateRow) -> bool {
    row.verdict.reason().is_none()
}

pub(super) fn order(row: &StateRow) -> (u64, u64) {
    (row.epoch, row.seq)
}

/// Whether two readings of one observer are of one round, as far as its clock can tell.
pub(super) fn is_same_round(one: &StateRow, other: &StateRow) -> bool {
    let apart_seconds = one.observed_at.seconds_since(other.observed_at).abs();
    one.epoch == other.epoch && apart_seconds < SAME_ROUND_SECONDS
}

/// Whether a reading of a status says that what was probed answers.
pub(super) fn has_answered(status: &StateRow) -> bool {
    code_of(status.volume) == Some(GatewayStatus::Answered.code())
}

pub(crate) fn gateway_status(volume: f64) -> CodeView {
    let known = |code| GatewayStatus::from_code(code).map(|one| (one.as_str(), one.words()));
    CodeView::new(volume, known, None)
}

impl CodeView {
    /// A code of a list. `known` has the name and the words of each code that this build knows; of another one
    /// only the name is known that came with it, if one did.
    pub(super) fn new(
        volume: f64,
        known: impl Fn(i64) -> Option<(&'static str, &'static str)>,
        name: Option<String>,
    ) -> Self {
        let code = code_of(volume);
        if let Some((name, words)) = code.and_then(known) {
            let (name, words) = (Some(name.to_owned()), words.to_owned());
            return CodeView { code, name, words };
        }
        let number = code.map_or_else(|| format!("{volume:e}"), |code| code.to_string());
        let words = match &name {
            Some(name) => format!("code {number}, {name}"),
            None => format!("code {number}"),
        };
        CodeView { code, name, words }
    }
}

/// The volume as a whole number, if it is one.
pub(super) fn code_of(volume: f64) -> Option<i64> {
    match volume.fract() == 0.0 {
        true => format!("{volume:.0}").parse().ok(),
        false => None,
    }
}

/// A text or a number from metadata, ready to be shown; empty text is none.
pub(super) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) if !text.is_empty() => Some(printable(text)),
        Value::Int(number) => Some(number.to_string()),
        Value::Float(number) => Some(format!("{number:?}")),
        _ => None,
    }
}

/// A list of strings from a reading's metadata.
pub(super) fn texts(row: Option<&StateRow>, key: &str) -> Vec<String> {
    match row.and_then(|row| row.metadata.get(key)) {
        Some(Value::List(items)) => items.iter().filter_map(text_of).collect(),
        _ => Vec::new(),
    }
}

/// How often each of them comes.
pub(super) fn tally<T: Ord>(all: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    for one in all {
        *counts.entry(one).or_default() += 1;
    }
    counts
}
