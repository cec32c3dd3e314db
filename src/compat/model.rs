//! Defines the shared data types: samples, readings, reason codes, current state, time and secrets.
//!
//! Pure: no I/O and no clock.

// The released items. The crate `ha_model` also exports internal ones, so it is not re-exported whole.
pub use ha_model::{
    ChangeRow, ClockOff, CollectorRow, Evidence, FailReason, FigureRow, Fleet, GatewayStatus,
    INSTANCE_STATES, INTERVAL, INTERVAL_SECONDS_MAX, Identity, Metadata, Meter, MeterType,
    NovaEvent, NovaNotification, ObserverRow, ParseTimeError, PathRow, Place, Proof, Quarantined,
    QuarantinedMessage, Reading, ReadingStatus, Received, ReceivedMeter, Rival, RoundRow, Sample,
    Secret, Shared, Standing, StateRow, UnknownReason, UtcTime, Value, Verdict, Volume, as_count,
    believed_for, declared_interval, instance_state_name, is_host_name, may_be_host, metadata,
    meters, uuid,
};

pub(crate) use ha_model::{
    Authentication, Direction, HostNames, Liveness, LivenessRow, LivenessRows, Maintenance,
    NovaChange, NovaChangeKind, ProbeTargets, Resolved, Shutdown, as_text, closed_list, hyphenated,
    is_placeholder, is_same_host, leb128, named, parse_absolute_time, parse_time, parse_time_range,
    storage_probe,
};
