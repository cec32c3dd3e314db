//! Maps libvirt's state, reason and event codes to names.
//!
//! Pure: no I/O and no clock.
//!
//! The names are those of `libvirt-domain.h`, in lower case and without prefix. They become metadata, so the lists are
//! fixed: a code from a newer libvirt maps to `unknown`.

use self::Effect::{Enters, Unchanged};

/// `VIR_DOMAIN_RUNNING`.
pub(super) const RUNNING: i64 = 1;
/// `VIR_DOMAIN_PAUSED`.
const PAUSED: i64 = 3;
/// `VIR_DOMAIN_SHUTDOWN`: the domain is shutting down.
const SHUTDOWN: i64 = 4;
/// `VIR_DOMAIN_SHUTOFF`.
const SHUTOFF: i64 = 5;
/// `VIR_DOMAIN_CRASHED`.
const CRASHED: i64 = 6;
/// `VIR_DOMAIN_PMSUSPENDED`: suspended by guest power management.
const PMSUSPENDED: i64 = 7;

/// The name of any unlisted code.
const UNKNOWN: &str = "unknown";
/// The reason code that means `unknown` in every state.
const UNKNOWN_REASON: i64 = 0;

/// The reason names of each state, indexed by `virDomainState` and then by reason code.
const REASONS: [&[&str]; 8] = [
    // 0: no state
    &["unknown"],
    // 1: running
    &[
        "unknown",
        "booted",
        "migrated",
        "restored",
        "from_snapshot",
        "unpaused",
        "migration_canceled",
        "save_canceled",
        "wakeup",
        "crashed",
        "postcopy",
        "postcopy_failed",
    ],
    // 2: blocked
    &["unknown"],
    // 3: paused
    &[
        "unknown",
        "user",
        "migration",
        "save",
        "dump",
        "ioerror",
        "watchdog",
        "from_snapshot",
        "shutting_down",
        "snapshot",
        "crashed",
        "starting_up",
        "postcopy",
        "postcopy_failed",
        "api_error",
    ],
    // 4: shutting down
    &["unknown", "user"],
    // 5: shut off
    &[
        "unknown",
        "shutdown",
        "destroyed",
        "crashed",
        "migrated",
        "saved",
        "failed",
        "from_snapshot",
        "daemon",
    ],
    // 6: crashed
    &["unknown", "panicked"],
    // 7: suspended by power management
    &["unknown"],
];

/// The names of `virDomainEventWatchdogAction`, indexed by code.
const WATCHDOG_ACTIONS: &[&str] = &[
    "none",
    "pause",
    "reset",
    "poweroff",
    "shutdown",
    "debug",
    "inject_nmi",
];

/// One `virDomainEventType`.
struct EventType {
    name: &'static str,
    /// The name and effect of each detail, indexed by detail code.
    details: &'static [(&'static str, Effect)],
}

/// What an event does to the domain's state.
#[derive(Clone, Copy)]
enum Effect {
    Unchanged,
    /// The new state, and the name in [`REASONS`] of the reason that libvirt's QEMU driver sets.
    Enters(i64, &'static str),
}

/// All lifecycle events, indexed by `virDomainEventType`.
const EVENTS: [EventType; 9] = [
    EventType {
        name: "defined",
        details: &[
            ("added", Unchanged),
            ("updated", Unchanged),
            ("renamed", Unchanged),
            ("from_snapshot", Unchanged),
        ],
    },
    EventType {
        name: "undefined",
        details: &[("removed", Unchanged), ("renamed", Unchanged)],
    },
    EventType {
        name: "started",
        details: &[
            ("booted", Enters(RUNNING, "booted")),
            // The domain is paused while its memory is copied; `resumed` follows when it runs here.
            ("migrated", Enters(PAUSED, "migration")),
            ("restored", Enters(RUNNING, "restored")),
            ("from_snapshot", Enters(RUNNING, "from_snapshot")),
            ("wakeup", Enters(RUNNING, "wakeup")),
            ("recreated", Enters(RUNNING, "unknown")),
        ],
    },
    EventType {
        name: "suspended",
        details: &[
            ("paused", Enters(PAUSED, "user")),
            ("migrated", Enters(PAUSED, "migration")),
            ("ioerror", Enters(PAUSED, "ioerror")),
            ("watchdog", Enters(PAUSED, "watchdog")),
            ("restored", Enters(PAUSED, "unknown")),
            ("from_snapshot", Enters(PAUSED, "from_snapshot")),
            ("api_error", Enters(PAUSED, "api_error")),
            ("postcopy", Enters(PAUSED, "postcopy")),
            ("postcopy_failed", Enters(PAUSED, "postcopy_failed")),
            ("guest_shutdown", Enters(PAUSED, "shutting_down")),
        ],
    },
    EventType {
        name: "resumed",
        details: &[
            ("unpaused", Enters(RUNNING, "unpaused")),
            ("migrated", Enters(RUNNING, "migrated")),
            ("from_snapshot", Enters(RUNNING, "from_snapshot")),
            ("postcopy", Enters(RUNNING, "postcopy")),
            ("postcopy_failed", Enters(RUNNING, "postcopy_failed")),
        ],
    },
    EventType {
        name: "stopped",
        details: &[
            ("shutdown", Enters(SHUTOFF, "shutdown")),
            ("destroyed", Enters(SHUTOFF, "destroyed")),
            ("crashed", Enters(SHUTOFF, "crashed")),
            ("migrated", Enters(SHUTOFF, "migrated")),
            ("saved", Enters(SHUTOFF, "saved")),
            ("failed", Enters(SHUTOFF, "failed")),
            ("from_snapshot", Enters(SHUTOFF, "from_snapshot")),
            ("recreated", Enters(SHUTOFF, "unknown")),
        ],
    },
    EventType {
        name: "shutdown",
        details: &[
            ("finished", Enters(SHUTDOWN, "unknown")),
            ("guest", Enters(SHUTDOWN, "unknown")),
            ("host", Enters(SHUTDOWN, "unknown")),
        ],
    },
    EventType {
        name: "pmsuspended",
        details: &[
            ("memory", Enters(PMSUSPENDED, "unknown")),
            ("disk", Enters(PMSUSPENDED, "unknown")),
        ],
    },
    EventType {
        name: "crashed",
        details: &[
            ("panicked", Enters(CRASHED, "panicked")),
            // A crash kernel is running, so libvirt leaves the domain running.
            ("crashloaded", Unchanged),
        ],
    },
];

/// A decoded lifecycle event: its name (such as `stopped`), its detail (such as `crashed`), and the resulting state and
/// reason. The third element is `None` if the event is unknown or changes neither state nor reason.
pub type Lifecycle = (&'static str, &'static str, Option<(i64, i64)>);

/// The name of a state's reason.
pub(crate) fn reason_name(state: i64, reason: i64) -> &'static str {
    entry_at(reasons_of(state), reason)
        .copied()
        .unwrap_or(UNKNOWN)
}

/// Decodes a `virDomainEventType` and its detail. An unknown detail gives the state of the event's first detail, with
/// an unknown reason.
pub fn lifecycle(event: i32, detail: i32) -> Lifecycle {
    let Some(event_type) = entry_at(&EVENTS, event.into()) else {
        return (UNKNOWN, UNKNOWN, None);
    };
    let Some(&(detail_name, effect)) = entry_at(event_type.details, detail.into()) else {
        let new_state = match event_type.details.first() {
            Some(&(_, Enters(state, _))) => Some((state, UNKNOWN_REASON)),
            _ => None,
        };
        return (event_type.name, UNKNOWN, new_state);
    };
    let new_state = match effect {
        Enters(state, reason) => Some((state, reason_code(state, reason))),
        Unchanged => None,
    };
    (event_type.name, detail_name, new_state)
}

/// The name of a `virDomainEventWatchdogAction` (libvirt-domain.h).
pub fn watchdog_action(action: i32) -> &'static str {
    entry_at(WATCHDOG_ACTIONS, action.into())
        .copied()
        .unwrap_or(UNKNOWN)
}

/// Normalizes QEMU's I/O error reason to `enospc`, `eperm` or `other`.
pub(crate) fn io_error_reason(reason: &str) -> &'static str {
    match reason {
        "enospc" => "enospc",
        "eperm" => "eperm",
        _ => "other",
    }
}

/// The inverse of [`reason_name`].
fn reason_code(state: i64, name: &str) -> i64 {
    let index = reasons_of(state).iter().position(|reason| *reason == name);
    index
        .and_then(|index| i64::try_from(index).ok())
        .unwrap_or(UNKNOWN_REASON)
}

/// Returns the reason names of a state; none for an unlisted state.
fn reasons_of(state: i64) -> &'static [&'static str] {
    entry_at(&REASONS, state).copied().unwrap_or_default()
}

/// Returns the entry of a table for one of libvirt's codes, or `None` if the code is out of range.
fn entry_at<T>(table: &[T], code: i64) -> Option<&T> {
    table.get(usize::try_from(code).ok()?)
}

#[cfg(test)]
mod tests {
    use ha_model::{INSTANCE_STATES, instance_state_name};

    use super::super::report::DomainEvent;
    use super::*;

    /// Lists constants from the libvirt bindings as pairs of lower-case name, without the prefix, and value.
    macro_rules! constants {
        ($prefix:literal: $($name:ident)+) => {
            [$({
                let tail = stringify!($name).strip_prefix($prefix).unwrap();
                (tail.to_ascii_lowercase(), i64::from(virt_sys::$name))
            }),+]
        };
    }

    /// Asserts that `names` are exactly the constants' names, in numeric order.
    fn assert_names(constants: &[(String, i64)], names: Vec<&str>) {
        let expected: Vec<(String, i64)> = (0..)
            .zip(names)
            .map(|(code, name)| (name.into(), code))
            .collect();
        assert_eq!(constants, expected);
    }

    fn reasons(state: u32) -> Vec<&'static str> {
        REASONS[state as usize].to_vec()
    }

    fn details(event: u32) -> Vec<&'static str> {
        let details = EVENTS[event as usize].details;
        details.iter().map(|(name, _)| *name).collect()
    }

    #[test]
    fn state_names_match_the_libvirt_header() {
        let states = constants!("VIR_DOMAIN_": VIR_DOMAIN_NOSTATE VIR_DOMAIN_RUNNING
            VIR_DOMAIN_BLOCKED VIR_DOMAIN_PAUSED VIR_DOMAIN_SHUTDOWN VIR_DOMAIN_SHUTOFF
            VIR_DOMAIN_CRASHED VIR_DOMAIN_PMSUSPENDED);
        assert_names(&states, INSTANCE_STATES.to_vec());
        let known_states = [RUNNING, PAUSED, SHUTDOWN, SHUTOFF, CRASHED, PMSUSPENDED];
        let names = known_states.map(|state| instance_state_name(state).unwrap());
        let expected = [
            "running",
            "paused",
            "shutdown",
            "shutoff",
            "crashed",
            "pmsuspended",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn reason_names_match_the_libvirt_header() {
        let nostate = constants!("VIR_DOMAIN_NOSTATE_": VIR_DOMAIN_NOSTATE_UNKNOWN);
        assert_names(&nostate, reasons(virt_sys::VIR_DOMAIN_NOSTATE));
        let running = constants!("VIR_DOMAIN_RUNNING_": VIR_DOMAIN_RUNNING_UNKNOWN
            VIR_DOMAIN_RUNNING_BOOTED VIR_DOMAIN_RUNNING_MIGRATED VIR_DOMAIN_RUNNING_RESTORED
            VIR_DOMAIN_RUNNING_FROM_SNAPSHOT VIR_DOMAIN_RUNNING_UNPAUSED
            VIR_DOMAIN_RUNNING_MIGRATION_CANCELED VIR_DOMAIN_RUNNING_SAVE_CANCELED
            VIR_DOMAIN_RUNNING_WAKEUP VIR_DOMAIN_RUNNING_CRASHED VIR_DOMAIN_RUNNING_POSTCOPY
            VIR_DOMAIN_RUNNING_POSTCOPY_FAILED);
        assert_names(&running, reasons(virt_sys::VIR_DOMAIN_RUNNING));
        let blocked = constants!("VIR_DOMAIN_BLOCKED_": VIR_DOMAIN_BLOCKED_UNKNOWN);
        assert_names(&blocked, reasons(virt_sys::VIR_DOMAIN_BLOCKED));
        let paused = constants!("VIR_DOMAIN_PAUSED_": VIR_DOMAIN_PAUSED_UNKNOWN
            VIR_DOMAIN_PAUSED_USER VIR_DOMAIN_PAUSED_MIGRATION VIR_DOMAIN_PAUSED_SAVE
            VIR_DOMAIN_PAUSED_DUMP VIR_DOMAIN_PAUSED_IOERROR VIR_DOMAIN_PAUSED_WATCHDOG
            VIR_DOMAIN_PAUSED_FROM_SNAPSHOT VIR_DOMAIN_PAUSED_SHUTTING_DOWN
            VIR_DOMAIN_PAUSED_SNAPSHOT VIR_DOMAIN_PAUSED_CRASHED VIR_DOMAIN_PAUSED_STARTING_UP
            VIR_DOMAIN_PAUSED_POSTCOPY VIR_DOMAIN_PAUSED_POSTCOPY_FAILED
            VIR_DOMAIN_PAUSED_API_ERROR);
        assert_names(&paused, reasons(virt_sys::VIR_DOMAIN_PAUSED));
        let shutdown = constants!("VIR_DOMAIN_SHUTDOWN_": VIR_DOMAIN_SHUTDOWN_UNKNOWN
            VIR_DOMAIN_SHUTDOWN_USER);
        assert_names(&shutdown, reasons(virt_sys::VIR_DOMAIN_SHUTDOWN));
        let shutoff = constants!("VIR_DOMAIN_SHUTOFF_": VIR_DOMAIN_SHUTOFF_UNKNOWN
            VIR_DOMAIN_SHUTOFF_SHUTDOWN VIR_DOMAIN_SHUTOFF_DESTROYED VIR_DOMAIN_SHUTOFF_CRASHED
            VIR_DOMAIN_SHUTOFF_MIGRATED VIR_DOMAIN_SHUTOFF_SAVED VIR_DOMAIN_SHUTOFF_FAILED
            VIR_DOMAIN_SHUTOFF_FROM_SNAPSHOT VIR_DOMAIN_SHUTOFF_DAEMON);
        assert_names(&shutoff, reasons(virt_sys::VIR_DOMAIN_SHUTOFF));
        let crashed = constants!("VIR_DOMAIN_CRASHED_": VIR_DOMAIN_CRASHED_UNKNOWN
            VIR_DOMAIN_CRASHED_PANICKED);
        assert_names(&crashed, reasons(virt_sys::VIR_DOMAIN_CRASHED));
        let suspended = constants!("VIR_DOMAIN_PMSUSPENDED_": VIR_DOMAIN_PMSUSPENDED_UNKNOWN);
        assert_names(&suspended, reasons(virt_sys::VIR_DOMAIN_PMSUSPENDED));
    }

    #[test]
    fn event_names_match_the_libvirt_header() {
        let events = constants!("VIR_DOMAIN_EVENT_": VIR_DOMAIN_EVENT_DEFINED
            VIR_DOMAIN_EVENT_UNDEFINED VIR_DOMAIN_EVENT_STARTED VIR_DOMAIN_EVENT_SUSPENDED
            VIR_DOMAIN_EVENT_RESUMED VIR_DOMAIN_EVENT_STOPPED VIR_DOMAIN_EVENT_SHUTDOWN
            VIR_DOMAIN_EVENT_PMSUSPENDED VIR_DOMAIN_EVENT_CRASHED);
        let names: Vec<&str> = EVENTS.iter().map(|event| event.name).collect();
        assert_names(&events, names);
    }

    #[test]
    fn migrated_away_event_matches_the_libvirt_header() {
        let numbers = [
            virt_sys::VIR_DOMAIN_EVENT_STOPPED,
            virt_sys::VIR_DOMAIN_EVENT_STOPPED_MIGRATED,
        ];
        let [event, detail] = numbers.map(|number| i32::try_from(number).unwrap());
        assert_eq!(
            DomainEvent::MIGRATED_AWAY,
            DomainEvent::Lifecycle(event, detail)
        );
    }

    #[test]
    fn event_details_match_the_libvirt_header() {
        let defined = constants!("VIR_DOMAIN_EVENT_DEFINED_": VIR_DOMAIN_EVENT_DEFINED_ADDED
            VIR_DOMAIN_EVENT_DEFINED_UPDATED VIR_DOMAIN_EVENT_DEFINED_RENAMED
            VIR_DOMAIN_EVENT_DEFINED_FROM_SNAPSHOT);
        assert_names(&defined, details(virt_sys::VIR_DOMAIN_EVENT_DEFINED));
        let undefined = constants!("VIR_DOMAIN_EVENT_UNDEFINED_":
            VIR_DOMAIN_EVENT_UNDEFINED_REMOVED VIR_DOMAIN_EVENT_UNDEFINED_RENAMED);
        assert_names(&undefined, details(virt_sys::VIR_DOMAIN_EVENT_UNDEFINED));
        let started = constants!("VIR_DOMAIN_EVENT_STARTED_": VIR_DOMAIN_EVENT_STARTED_BOOTED
            VIR_DOMAIN_EVENT_STARTED_MIGRATED VIR_DOMAIN_EVENT_STARTED_RESTORED
            VIR_DOMAIN_EVENT_STARTED_FROM_SNAPSHOT VIR_DOMAIN_EVENT_STARTED_WAKEUP
            VIR_DOMAIN_EVENT_STARTED_RECREATED);
        assert_names(&started, details(virt_sys::VIR_DOMAIN_EVENT_STARTED));
        let suspended = constants!("VIR_DOMAIN_EVENT_SUSPENDED_":
            VIR_DOMAIN_EVENT_SUSPENDED_PAUSED VIR_DOMAIN_EVENT_SUSPENDED_MIGRATED
            VIR_DOMAIN_EVENT_SUSPENDED_IOERROR VIR_DOMAIN_EVENT_SUSPENDED_WATCHDOG
            VIR_DOMAIN_EVENT_SUSPENDED_RESTORED VIR_DOMAIN_EVENT_SUSPENDED_FROM_SNAPSHOT
            VIR_DOMAIN_EVENT_SUSPENDED_API_ERROR VIR_DOMAIN_EVENT_SUSPENDED_POSTCOPY
            VIR_DOMAIN_EVENT_SUSPENDED_POSTCOPY_FAILED VIR_DOMAIN_EVENT_SUSPENDED_GUEST_SHUTDOWN);
        assert_names(&suspended, details(virt_sys::VIR_DOMAIN_EVENT_SUSPENDED));
        let resumed = constants!("VIR_DOMAIN_EVENT_RESUMED_": VIR_DOMAIN_EVENT_RESUMED_UNPAUSED
            VIR_DOMAIN_EVENT_RESUMED_MIGRATED VIR_DOMAIN_EVENT_RESUMED_FROM_SNAPSHOT
            VIR_DOMAIN_EVENT_RESUMED_POSTCOPY VIR_DOMAIN_EVENT_RESUMED_POSTCOPY_FAILED);
        assert_names(&resumed, details(virt_sys::VIR_DOMAIN_EVENT_RESUMED));
        let stopped = constants!("VIR_DOMAIN_EVENT_STOPPED_": VIR_DOMAIN_EVENT_STOPPED_SHUTDOWN
            VIR_DOMAIN_EVENT_STOPPED_DESTROYED VIR_DOMAIN_EVENT_STOPPED_CRASHED
            VIR_DOMAIN_EVENT_STOPPED_MIGRATED VIR_DOMAIN_EVENT_STOPPED_SAVED
            VIR_DOMAIN_EVENT_STOPPED_FAILED VIR_DOMAIN_EVENT_STOPPED_FROM_SNAPSHOT
            VIR_DOMAIN_EVENT_STOPPED_RECREATED);
        assert_names(&stopped, details(virt_sys::VIR_DOMAIN_EVENT_STOPPED));
        let shutdown = constants!("VIR_DOMAIN_EVENT_SHUTDOWN_":
            VIR_DOMAIN_EVENT_SHUTDOWN_FINISHED VIR_DOMAIN_EVENT_SHUTDOWN_GUEST
            VIR_DOMAIN_EVENT_SHUTDOWN_HOST);
        assert_names(&shutdown, details(virt_sys::VIR_DOMAIN_EVENT_SHUTDOWN));
        let pmsuspended = constants!("VIR_DOMAIN_EVENT_PMSUSPENDED_":
            VIR_DOMAIN_EVENT_PMSUSPENDED_MEMORY VIR_DOMAIN_EVENT_PMSUSPENDED_DISK);
        assert_names(
            &pmsuspended,
            details(virt_sys::VIR_DOMAIN_EVENT_PMSUSPENDED),
        );
        let crashed = constants!("VIR_DOMAIN_EVENT_CRASHED_": VIR_DOMAIN_EVENT_CRASHED_PANICKED
            VIR_DOMAIN_EVENT_CRASHED_CRASHLOADED);
        assert_names(&crashed, details(virt_sys::VIR_DOMAIN_EVENT_CRASHED));
    }

    #[test]
    fn lifecycle_events_map_to_state_and_reason() {
        for (event, detail, after) in [
            ("defined", "added", None),
            ("undefined", "removed", None),
            ("started", "booted", Some("running booted")),
            ("started", "migrated", Some("paused migration")),
            ("started", "restored", Some("running restored")),
            ("started", "from_snapshot", Some("running from_snapshot")),
            ("started", "wakeup", Some("running wakeup")),
            ("suspended", "paused", Some("paused user")),
            ("suspended", "migrated", Some("paused migration")),
            ("suspended", "ioerror", Some("paused ioerror")),
            ("suspended", "watchdog", Some("paused watchdog")),
            ("suspended", "restored", Some("paused unknown")),
            ("suspended", "from_snapshot", Some("paused from_snapshot")),
            ("suspended", "api_error", Some("paused api_error")),
            ("suspended", "postcopy", Some("paused postcopy")),
            (
                "suspended",
                "postcopy_failed",
                Some("paused postcopy_failed"),
            ),
            ("suspended", "guest_shutdown", Some("paused shutting_down")),
            ("resumed", "unpaused", Some("running unpaused")),
            ("resumed", "migrated", Some("running migrated")),
            ("resumed", "from_snapshot", Some("running from_snapshot")),
            ("resumed", "postcopy", Some("running postcopy")),
            (
                "resumed",
                "postcopy_failed",
                Some("running postcopy_failed"),
            ),
            ("stopped", "shutdown", Some("shutoff shutdown")),
            ("stopped", "destroyed", Some("shutoff destroyed")),
            ("stopped", "crashed", Some("shutoff crashed")),
            ("stopped", "migrated", Some("shutoff migrated")),
            ("stopped", "saved", Some("shutoff saved")),
            ("stopped", "failed", Some("shutoff failed")),
            ("stopped", "from_snapshot", Some("shutoff from_snapshot")),
            ("shutdown", "guest", Some("shutdown unknown")),
            ("pmsuspended", "memory", Some("pmsuspended unknown")),
            ("crashed", "panicked", Some("crashed panicked")),
            ("crashed", "crashloaded", None),
        ] {
            let (name, its_detail, state) = of_names(event, detail);
            assert_eq!((name, its_detail), (event, detail));
            let state = state.map(|(state, reason)| {
                format!(
                    "{} {}",
                    instance_state_name(state).unwrap(),
                    reason_name(state, reason)
                )
            });
            assert_eq!(state.as_deref(), after, "{event} {detail}");
        }
    }

    fn of_names(event: &str, detail: &str) -> Lifecycle {
        let event = EVENTS.iter().position(|row| row.name == event).unwrap();
        let details = EVENTS[event].details;
        let detail = details.iter().position(|row| row.0 == detail).unwrap();
        lifecycle(
            i32::try_from(event).unwrap(),
            i32::try_from(detail).unwrap(),
        )
    }

    #[test]
    fn events_name_only_listed_reasons() {
        for &(detail, effect) in EVENTS.iter().flat_map(|event| event.details) {
            if let Enters(state, reason) = effect {
                assert!(reasons_of(state).contains(&reason), "{detail}: {reason}");
            }
        }
    }

    #[test]
    fn unlisted_codes_map_to_unknown() {
        for state in [-1, 8, i64::MAX, i64::MIN] {
            assert_eq!(instance_state_name(state), None);
            assert_eq!(reason_name(state, 1), "unknown");
        }
        for (state, reason) in [(RUNNING, 12), (PAUSED, 15), (SHUTOFF, 9), (SHUTOFF, -1)] {
            assert_eq!(reason_name(state, reason), "unknown");
        }
        assert_eq!(lifecycle(9, 0), (UNKNOWN, UNKNOWN, None));
        assert_eq!(lifecycle(-1, -1), (UNKNOWN, UNKNOWN, None));
        let stopped = ("stopped", UNKNOWN, Some((SHUTOFF, 0)));
        assert_eq!(lifecycle(5, 99), stopped);
        assert_eq!(lifecycle(0, 99).2, None);
    }
}
