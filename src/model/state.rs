//! Defines the rows that describe the fleet's current state, as read from the database.
//!
//! An agent on each host sends readings to a collector, which stores the newest one per meter and resource. [`Fleet`]
//! is a snapshot of all that. The rows use these terms:
//!
//! - A reporter is a host that reports readings, about itself or about other hosts.
//! - An epoch is one run of a reporter's agent. Readings are ordered by epoch and sequence number.
//! - A round is one poll, which may yield many readings.
//! - A delivery path is the publisher URL over which a reading arrived.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::de::value::{BorrowedStrDeserializer, Error};
use serde::{Deserialize, Serialize};

use super::{Metadata, UtcTime};

/// The newest reading for one combination of reporting host, meter and resource.
#[derive(Debug, Clone, PartialEq)]
pub struct StateRow {
    /// The reporting host.
    pub reporter: String,
    /// The meter's name.
    pub meter: String,
    /// The resource ID.
    pub resource_id: String,
    /// The reporter's epoch.
    pub epoch: u64,
    /// The sequence number within the epoch.
    pub seq: u64,
    /// The reading's value.
    pub volume: f64,
    /// The time at which the state changed to this value, by the database clock.
    pub since: UtcTime,
    /// A lower bound on the number of consecutive readings with this value.
    pub rounds: u64,
    /// Seconds since the reading was last seen.
    pub age_seconds: f64,
    /// The current interpretation of the reading.
    pub verdict: ReadingStatus,
    /// Whether the host's latest poll includes the instance. Only set for `instance.state`.
    pub place: Option<Place>,
    /// The reading's `cluster` tag.
    pub cluster: Option<String>,
    /// How the reading was authenticated, such as `shared_secret`.
    pub quality: String,
    /// The time of measurement, by the reporter's clock.
    pub observed_at: UtcTime,
    /// Metadata of the reading.
    pub metadata: Metadata,
    /// The delivery paths over which this reading was received.
    pub paths: BTreeSet<String>,
    /// Seconds since a complete poll last included the instance. Only set for `instance.state`.
    pub confirmed_age_seconds: Option<f64>,
}

/// The current interpretation of a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadingStatus {
    /// The value is 1, or the reading is a fresh heartbeat.
    Up,
    /// The value is 0.
    Down,
    /// The value is valid, but means neither up nor down.
    Known,
    /// The reading does not show the current state.
    Unknown(UnknownReason),
}

impl ReadingStatus {
    /// Parses the verdict and reason names used in the database. Returns `None` for an invalid combination.
    pub fn read(verdict: &str, reason: Option<&str>) -> Option<Self> {
        match (verdict, reason) {
            ("up", None) => Some(ReadingStatus::Up),
            ("down", None) => Some(ReadingStatus::Down),
            ("known", None) => Some(ReadingStatus::Known),
            ("unknown", Some(reason)) => named(reason).map(ReadingStatus::Unknown),
            _ => None,
        }
    }

    /// Returns the reason if the verdict is unknown.
    pub fn reason(self) -> Option<UnknownReason> {
        match self {
            ReadingStatus::Unknown(reason) => Some(reason),
            _ => None,
        }
    }
}

/// Whether an instance is on the host that reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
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
    /// Parses the name used in the database. Rejects `unknown`, which is not a valid place for an individual reading.
    pub fn read(name: &str) -> Option<Self> {
        named(name).filter(|place| *place != Place::Unknown)
    }
}

/// Why a state is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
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
    /// The reading's arrival time is in the future, because the database clock was set back.
    ClockWentBack,
    /// The host has never sent a storage reading.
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

/// Parses an enum variant from the name it has in JSON and in the database.
pub fn named<'n, T: Deserialize<'n>>(name: &'n str) -> Option<T> {
    T::deserialize(BorrowedStrDeserializer::<Error>::new(name)).ok()
}

impl UnknownReason {
    /// Whether the reason concerns a collector and implies nothing about the host.
    pub fn is_of_collector(self) -> bool {
        matches!(
            self,
            UnknownReason::CollectorSilent | UnknownReason::CollectorDeaf
        )
    }
}

/// A reporter whose timestamps differ too much from the collector's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockOff {
    /// The reporter's host name.
    pub reporter: String,
    /// The epoch of the skewed reading.
    pub epoch: u64,
    /// Time since the skewed reading arrived.
    pub age: Duration,
}

/// The status of one collector.
#[derive(Debug, Clone, PartialEq)]
pub struct CollectorRow {
    /// The collector's name.
    pub collector: String,
    /// Seconds since the collector's latest heartbeat was sent.
    pub age_seconds: f64,
    /// The number of hosts from which the collector receives readings. If it currently receives none, this is the
    /// number just before reception stopped.
    pub hosts: u64,
    /// Seconds that the latest heartbeat took to pass through the socket, queue and database.
    pub lag_seconds: f64,
    /// The number of messages rejected since the collector started, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// The latest activity on one delivery path from a reporter.
#[derive(Debug, Clone, PartialEq)]
pub struct PathRow {
    /// The sending host.
    pub reporter: String,
    /// The publisher URL, as named by the sender.
    pub path: String,
    /// Seconds since the path last delivered an authentic reading.
    pub age_seconds: f64,
    /// Whether the path delivered a reading within the freshness period of the reporter's heartbeat.
    pub is_fresh: bool,
}

/// One poll of a host's instances. It is either the host's latest poll, or its latest poll from which all readings have
/// arrived. A poll sends one `instance.state` reading per instance, and then an `instance.round` reading with their
/// number, which reveals lost readings.
#[derive(Debug, Clone, PartialEq)]
pub struct RoundRow {
    /// The polling host.
    pub reporter: String,
    /// The epoch of the poll's `instance.round` reading.
    pub epoch: u64,
    /// The sequence number of the poll's `instance.round` reading.
    pub seq: u64,
    /// The number of instances that the poll found.
    pub instances: u64,
    /// The number of the poll's readings that have not arrived.
    pub missing: u64,
    /// Seconds since the poll.
    pub age_seconds: f64,
}

/// A reporter with its current epoch and clock offset.
#[derive(Debug, Clone, PartialEq)]
pub struct ReporterRow {
    /// The reporter's host name.
    pub reporter: String,
    /// The reporter's latest epoch.
    pub epoch: u64,
    /// The latest sequence number within that epoch.
    pub seq: u64,
    /// Seconds since the latest reading was seen.
    pub age_seconds: f64,
    /// Seconds by which the reporter's clock lags the database clock, according to its latest reading. Negative if it
    /// is ahead.
    pub clock_behind_seconds: f64,
    /// Another agent that is currently using the same name.
    pub rival: Option<Rival>,
    /// The collector that last received a reading from the reporter.
    pub collector: String,
}

/// A second agent that reports under the same host name as a reporter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rival {
    /// The other agent's epoch, which is older than the reporter's latest.
    pub epoch: u64,
    /// Seconds since a reading from the other agent last arrived.
    pub age_seconds: f64,
}

/// A change in a state's value. A row is also recorded when a state becomes known again after being unknown.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeRow {
    /// The time at which the new value was first seen, by the database clock.
    pub since: UtcTime,
    /// The reporting host.
    pub reporter: String,
    /// The meter's name.
    pub meter: String,
    /// The resource ID.
    pub resource_id: String,
    /// The new value.
    pub volume: f64,
    /// The previous value and the time it was last seen. `None` for the first reading.
    pub before: Option<(f64, UtcTime)>,
}

impl ChangeRow {
    /// A row that stands for the changes before `at` that a query has left out.
    pub fn omission(at: UtcTime) -> Self {
        ChangeRow {
            since: at,
            reporter: String::new(),
            meter: String::new(),
            resource_id: String::new(),
            volume: 0.0,
            before: None,
        }
    }

    pub fn is_omission(&self) -> bool {
        self.meter.is_empty()
    }
}

/// A stored sample of a numeric measurement.
#[derive(Debug, Clone, PartialEq)]
pub struct FigureRow {
    /// The meter's name.
    pub meter: String,
    /// The resource ID.
    pub resource_id: String,
    /// The time of measurement, by the sender's clock.
    pub at: Option<UtcTime>,
    /// The measured value.
    pub volume: Option<f64>,
}

/// A snapshot of the whole fleet's current state in the database.
#[derive(Debug, Clone, PartialEq)]
pub struct Fleet {
    /// The time of the snapshot, by the database clock.
    pub now: UtcTime,
    /// The newest readings, by reporter, meter and resource.
    pub states: Vec<StateRow>,
    /// The latest activity on each delivery path, ordered by reporter and path.
    pub paths: Vec<PathRow>,
    /// The retained instance polls, ordered by reporter, oldest first.
    pub rounds: Vec<RoundRow>,
    /// The reporters, ordered by name.
    pub reporters: Vec<ReporterRow>,
    /// The collectors, ordered by name.
    pub collectors: Vec<CollectorRow>,
    /// By reporter, the instances that were counted instead of being read into `states`.
    pub counted: BTreeMap<String, InstanceCounts>,
}

/// Numbers of instances that are on their host and have no fault, by libvirt's state code.
pub type InstanceCounts = BTreeMap<i64, usize>;
