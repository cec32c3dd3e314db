//! Defines the shared data types: samples, readings, reason codes, current state, time and secrets.
//!
//! Pure: no I/O and no clock.

mod closed_list;
mod compat;
mod host;
mod host_names;
mod instance;
mod interval;
pub(crate) mod leb128;
mod liveness;
mod nova;
#[cfg(any(feature = "agent", feature = "collector"))]
mod probe_targets;
mod quarantine;
mod reading;
mod reason;
mod sample;
mod secret;
mod shared;
mod state;
pub(crate) mod storage_probe;
mod time;
mod time_input;
mod uuid;
mod value;

pub(crate) use closed_list::closed_list;
pub use compat::{NovaEvent, NovaNotification, Verdict};
pub use host::{is_host_name, may_be_host};
pub(crate) use host_names::{HostNames, Resolved, is_same_host};
pub use instance::{INSTANCE_STATES, instance_state_name};
pub use interval::{INTERVAL, INTERVAL_SECONDS_MAX, believed_for, declared_interval};
pub(crate) use liveness::{Liveness, LivenessRow, LivenessRows, Maintenance, Shutdown};
pub(crate) use nova::{NovaChange, NovaChangeKind};
#[cfg(any(feature = "agent", feature = "collector"))]
pub(crate) use probe_targets::ProbeTargets;
pub use quarantine::{Quarantined, QuarantinedMessage};
pub(crate) use reading::Authentication;
pub use reading::{Evidence, Identity, Proof, Reading, Received, ReceivedMeter, Standing};
pub use reason::{FailReason, GatewayStatus};
pub use sample::{Metadata, Meter, MeterType, Sample, Volume, metadata, meters};
pub use secret::Secret;
pub use shared::Shared;
#[cfg(feature = "storage")]
pub(crate) use state::named;
pub use state::{
    ChangeRow, ClockOff, CollectorRow, FigureRow, Fleet, ObserverRow, PathRow, Place,
    ReadingStatus, Rival, RoundRow, StateRow, UnknownReason,
};
pub(crate) use time::as_text;
pub use time::{ParseTimeError, UtcTime};
pub(crate) use time_input::{Direction, parse_absolute_time, parse_time, parse_time_range};
pub use uuid::uuid;
pub(crate) use uuid::{hyphenated, is_placeholder};
pub use value::{Value, as_count};
