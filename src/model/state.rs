//! Defines the rows that describe the fleet's current state, as read from the database.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::value::{BorrowedStrDeserializer, Error};
use serde::{Deserialize, Serialize};

use super::{Metadata, UtcTime};

/// The newest reading of one meter about one resource by one observer.
#[derive(Debug, Clone, PartialEq)]
pub struct StateRow {
    /// Who saw it.
    pub observer: String,
    /// The meter's name.
    pub meter: String,
    /// The resource.
    pub resource_id: String,
    /// The observer's epoch.
    pub epoch: u64,
    /// The reading's number within it.
    pub seq: u64,
    /// The value.
    pub volume: f64,
    /// Since when it has this value, by the database's clock.
    pub since: UtcTime,
    /// Over how many readings in a row it has this value, at least.
    pub rounds: u64,
    /// Seconds since it was seen.
    pub age_seconds: f64,
    /// What may be made of it now.
    pub verdict: Verdict,
    /// Where the newest round of its host has the instance; of `instance.state` alone.
    pub place: Option<Place>,
    /// The `cluster` tag that it carries.
    pub cluster: Option<String>,
    /// How well its origin is proven, such as `shared_secret`.
    pub quality: String,
    /// When, by the observer's clock.
    pub observed_at: UtcTime,
    /// Metadata of the reading.
    pub metadata: Metadata,
    /// The paths by which this very reading was heard.
    pub paths: BTreeSet<String>,
    /// Seconds since a complete round last saw the instance; of `instance.state` alone.
    pub confirmed_age_seconds: Option<f64>,
}

/// What may be made of a reading now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It says 1; a heartbeat: it beats.
    Up,
    /// It says 0.
    Down,
    /// Its value stands, and is neither good nor bad.
    Known,
    /// It says nothing about now.
    Unknown(UnknownReason),
}

impl Verdict {
    /// By the names in the database; None if there is none of these.
    pub fn read(verdict: &str, reason: Option<&str>) -> Option<Self> {
        Some(match (verdict, reason) {
            ("up", None) => Verdict::Up,
            ("down", None) => Verdict::Down,
            ("known", None) => Verdict::Known,
            ("unknown", Some(reason)) => Verdict::Unknown(named(reason)?),
            _ => return None,
        })
    }

    /// Why the reading says nothing about now.
    pub fn reason(self) -> Option<UnknownReason> {
        match self {
            Verdict::Unknown(reason) => Some(reason),
            _ => None,
        }
    }
}

/// Whether an instance is on the host that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "decider", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// On this host.
    There,
    /// Possibly on this host: part of the latest instance list has not arrived.
    Unconfirmed,
    /// No longer on this host: it is absent from a complete instance list.
    Gone,
    /// The host has no current instance list.
    Unknown,
}

impl Place {
    /// By the name in the database, of those that a reading may have.
    pub fn read(name: &str) -> Option<Self> {
        named(name).filter(|place| *place != Place::Unknown)
    }
}

/// Why a state is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "decider", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum UnknownReason {
    /// The host's heartbeat is overdue, although its collector is receiving.
    Silent,
    /// The heartbeat of the host's collector is overdue.
    CollectorSilent,
    /// The host's collector receives nothing from any host, or has only just resumed receiving.
    CollectorDeaf,
    /// Two agents use the host's name.
    IdentityConflict,
    /// The host's clock differs from the collector's by more than `clock_tolerance`.
    ClockOff,
    /// The reading was seen in the future: the database's clock went back.
    ClockWentBack,
    /// The host never sent a reading of its storage.
    NoReading,
    /// The host has never reported; it is known only from external probes.
    NeverReported,
    /// The latest probe failed because of a local error on the host.
    ProbeFailed,
    /// The reading is from before the agent's last start.
    EarlierLife,
    /// The reading is too old.
    Stale,
    /// The reading is neither 0 nor 1.
    StrangeValue,
}

/// The member of a closed list that has this name in JSON and in the database.
pub(crate) fn named<'n, T: Deserialize<'n>>(name: &'n str) -> Option<T> {
    T::deserialize(BorrowedStrDeserializer::<Error>::new(name)).ok()
}

impl UnknownReason {
    /// Whether it says something about a collector, and nothing about the host.
    pub fn is_of_collector(self) -> bool {
        matches!(
            self,
            UnknownReason::CollectorSilent | UnknownReason::CollectorDeaf
        )
    }
}

/// An observer that says something whose time is too far from the collector's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockOff {
    /// Its name.
    pub observer: String,
    /// The life in which it said so.
    pub epoch: u64,
    /// How long ago that came.
    pub age: Duration,
}

/// A collector.
#[derive(Debug, Clone, PartialEq)]
pub struct CollectorRow {
    /// Its name.
    pub collector: String,
    /// Seconds since its newest sign of life was sent.
    pub age_seconds: f64,
    /// How many hosts it hears, or heard together before it heard nobody any more.
    pub hosts: u64,
    /// How many seconds that sign took through socket, queue and database.
    pub lag_seconds: f64,
    /// How many messages it has refused since its start, by why.
    pub refused: BTreeMap<String, u64>,
}

/// When a path from an observer last brought anything.
#[derive(Debug, Clone, PartialEq)]
pub struct PathRow {
    /// Who sent it.
    pub observer: String,
    /// The publisher, as the sender names it.
    pub path: String,
    /// Seconds since it last brought an authentic reading.
    pub age_seconds: f64,
    /// It brought something within the time for which the observer's heartbeat is believed.
    pub is_fresh: bool,
}

/// A round of instances of an observer: its newest one, or the newest of which every reading has arrived.
#[derive(Debug, Clone, PartialEq)]
pub struct RoundRow {
    /// Who looked.
    pub observer: String,
    /// The epoch of its `instance.round`.
    pub epoch: u64,
    /// The number of that reading within it.
    pub seq: u64,
    /// How many instances it saw.
    pub instances: u64,
    /// How many of its readings have not arrived.
    pub missing: u64,
    /// Seconds since it was made.
    pub age_seconds: f64,
}

/// Who observes, in which life, and by which clock.
#[derive(Debug, Clone, PartialEq)]
pub struct ObserverRow {
    /// Its name.
    pub observer: String,
    /// Its newest epoch.
    pub epoch: u64,
    /// The number of its newest reading within that.
    pub seq: u64,
    /// Seconds since that was seen.
    pub age_seconds: f64,
    /// How far the observer's clock is behind the database's, in seconds, as its newest reading has it. A
    /// clock that is ahead is below 0.
    pub clock_behind_seconds: f64,
    /// Another agent that uses the name just now.
    pub rival: Option<Rival>,
    /// The collector that last heard it.
    pub collector: String,
}

/// Another agent that uses an observer's name.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rival {
    /// Its epoch, older than the newest.
    pub epoch: u64,
    /// Seconds since a reading of it last arrived.
    pub age_seconds: f64,
}

/// A moment at which a state got another value, or was seen again after nobody knew it for a while.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeRow {
    /// When its new value was first seen, by the database's clock.
    pub since: UtcTime,
    /// Who saw it.
    pub observer: String,
    /// The meter's name.
    pub meter: String,
    /// The resource.
    pub resource_id: String,
    /// The new value.
    pub volume: f64,
    /// What it was before, and when that was last seen; None for the first reading.
    pub before: Option<(f64, UtcTime)>,
}

/// A sample of history that is a figure.
#[derive(Debug, Clone, PartialEq)]
pub struct FigureRow {
    /// The meter's name.
    pub meter: String,
    /// The resource.
    pub resource_id: String,
    /// When it was taken, by its sender's clock.
    pub at: Option<UtcTime>,
    /// The value.
    pub volume: Option<f64>,
}

/// The present of everything that is observed, as the database holds it at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct Fleet {
    /// The database's clock.
    pub now: UtcTime,
    /// The newest readings, by observer, meter and resource.
    pub states: Vec<StateRow>,
    /// When each path was last heard, by observer and path.
    pub paths: Vec<PathRow>,
    /// The rounds of instances that are kept, by observer, oldest first.
    pub rounds: Vec<RoundRow>,
    /// Who observes, by observer.
    pub observers: Vec<ObserverRow>,
    /// Who hears them, by name.
    pub collectors: Vec<CollectorRow>,
}
