//! Maps libvirt's domain state numbers, the values of `instance.state` and `power.state`, to names.
//!
//! Pure: no I/O and no clock.

/// The names by `virDomainState` (libvirt-domain.h).
pub const INSTANCE_STATES: [&str; 8] = [
    "nostate",
    "running",
    "blocked",
    "paused",
    "shutdown",
    "shutoff",
    "crashed",
    "pmsuspended",
];

/// The name of a state; None for one of a later libvirt.
pub fn instance_state_name(state: i64) -> Option<&'static str> {
    let index = usize::try_from(state).ok()?;
    INSTANCE_STATES.get(index).copied()
}
