//! Defines the shared data types: samples, readings, reason codes, current state, history queries, time and secrets.
//!
//! Pure: no I/O and no clock. It uses no other crate of this project.
#![forbid(unsafe_code)]

mod closed_list;
mod host;
mod host_names;
mod instance;
mod interval;
pub mod leb128;
mod liveness;
pub mod meters;
mod nova;
mod probe_targets;
mod quarantine;
pub mod query;
mod quoting;
mod reading;
mod reason;
mod sample;
mod secret;
mod shared;
mod state;
pub mod storage_probe;
mod subnet;
mod time;
mod time_input;
mod uuid;
mod value;

pub use host::{is_host_name, may_be_host};
pub use host_names::{HostNames, Resolved, is_same_host};
pub use instance::{INSTANCE_STATES, instance_state_name};
pub use interval::{INTERVAL, INTERVAL_SECONDS_MAX, believed_for, declared_interval};
pub use liveness::{Liveness, LivenessRow, LivenessRows, Maintenance, Shutdown};
pub use nova::{NOTIFICATIONS_MAX, NovaEvent, NovaNotification};
pub use probe_targets::ProbeTargets;
pub use quarantine::{Quarantined, QuarantinedMessage};
pub use quoting::{Argument, Name, Operand};
pub use reading::{Evidence, Identity, Proof, Reading, Received, ReceivedMeter, Standing};
pub use reason::{FailReason, GatewayStatus};
pub use sample::{Metadata, Meter, MeterType, Sample, Volume, metadata};
pub use secret::Secret;
pub use shared::Shared;
pub use state::named;
pub use state::{
    ChangeRow, ClockOff, CollectorRow, FigureRow, Fleet, InstanceCounts, PathRow, Place,
    ReadingStatus, ReporterRow, Rival, RoundRow, StateRow, UnknownReason,
};
pub use subnet::Subnet;
pub use time::as_text;
pub use time::{ParseTimeError, UtcTime};
pub use time_input::{Direction, TimeRangeError, parse_time, parse_time_range};
pub use uuid::uuid;
pub use uuid::{hyphenated, is_placeholder};
pub use value::{Value, as_count};
