//! The shared data types: samples, readings, reason codes, current state, time and secrets.

pub use ha_model::{
    ChangeRow, ClockOff, CollectorRow, Evidence, FailReason, FigureRow, Fleet, GatewayStatus,
    INSTANCE_STATES, INTERVAL, INTERVAL_SECONDS_MAX, Identity, Metadata, Meter, MeterType,
    NovaEvent, NovaNotification, ObserverRow, ParseTimeError, PathRow, Place, Proof, Quarantined,
    QuarantinedMessage, Reading, ReadingStatus, Received, ReceivedMeter, Rival, RoundRow, Sample,
    Secret, Shared, Standing, StateRow, UnknownReason, UtcTime, Value, Verdict, Volume, as_count,
    believed_for, declared_interval, instance_state_name, is_host_name, may_be_host, metadata,
    meters, uuid,
};
