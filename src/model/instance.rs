//! Maps libvirt's domain state numbers to names. The meters `instance.state` and `power.state` report these numbers.
//!
//! Pure: no I/O and no clock.

/// State names, indexed by `virDomainState` (libvirt-domain.h).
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

/// Returns the name of a state, or `None` for a state added by a newer libvirt.
pub fn instance_state_name(state: i64) -> Option<&'static str> {
    let index = usize::try_from(state).ok()?;
    INSTANCE_STATES.get(index).copied()
}
