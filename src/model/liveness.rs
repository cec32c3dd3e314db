//! Defines the rows of the `ha_host` view, which decides whether a host is silent or dead.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::UtcTime;

/// Whether a host is running, as far as the evidence shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Liveness {
    /// The host's readings are arriving.
    #[default]
    Up,
    /// The host's readings are missing or untrusted, but the host may not be at fault.
    Unknown,
    /// The host's readings have stopped although a collector was able to receive them.
    Silent,
    /// The host is silent, fails external probes, and is neither in maintenance nor rebooting.
    Dead,
}

/// An orderly shutdown that an agent announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Shutdown {
    /// Only the agent stopped.
    Stop,
    /// The host is rebooting.
    Reboot,
    /// The host powered off.
    Poweroff,
}

/// A period in which a host's problems are expected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Maintenance {
    /// The time at which the maintenance expires, by the database clock (ISO 8601, UTC, no zone suffix).
    #[serde(serialize_with = "crate::as_text")]
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub until: UtcTime,
    /// The reason that the operator gave.
    pub reason: String,
    /// The operator, as `user@host`.
    pub set_by: String,
}

/// One row of `ha_host`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LivenessRow {
    pub state: Liveness,
    /// The time at which all conditions for the `silent` or `dead` state became true.
    pub since: Option<UtcTime>,
    /// If the host's readings arrive but are not used, the reason: either a rejection reason or `delayed`.
    pub unusable: Option<String>,
    /// Whether the host kept reporting while it did not answer external probes.
    pub ignores_pings: bool,
    pub shutdown: Option<Shutdown>,
    /// Whether maintenance or an announced shutdown explains the host's silence.
    pub is_excused: bool,
    pub maintenance: Option<Maintenance>,
}

/// The rows of `ha_host`, keyed by host name. A host that is up and has no special condition has no row.
pub type LivenessRows = BTreeMap<String, LivenessRow>;
