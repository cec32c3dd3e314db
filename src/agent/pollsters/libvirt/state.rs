//! Maps libvirt's state, reason and event codes to names.
//!
//! Pure: no I/O and no clock.
//!
//! The names are those of `libvirt-domain.h`, in lower case and without prefix. They become metadata, so the lists are
//! fixed: a code from a newer libvirt maps to `unknown`.

/// `VIR_DOMAIN_RUNNING`.
const RUNNING: i64 = 1;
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

/// Space-separated reason names for each `virDomainState`, in the order of `virDomainRunningReason` and the
/// corresponding enums of the other states.
const REASONS: [&str; 8] = [
    "unknown",
    "unknown booted migrated restored from_snapshot unpaused migration_canceled save_canceled wakeup \
     crashed postcopy postcopy_failed",
    "unknown",
    "unknown user migration save dump ioerror watchdog from_snapshot shutting_down snapshot crashed \
     starting_up postcopy postcopy_failed api_error",
    "unknown user",
    "unknown shutdown destroyed crashed migrated saved failed from_snapshot daemon",
    "unknown panicked",
    "unknown",
];

/// One detail of a lifecycle event: the `virDomainEventType` number and name, the detail name, and the resulting state
/// and reason (`None` if unchanged).
type EventDetail = (i32, &'static str, &'static str, Option<(i64, i64)>);

/// All lifecycle events, with the columns of [`EventDetail`]. libvirt identifies a detail by a number, which is the
/// position of its row among the rows of the same event, so their order matters.
///
/// The number after the state is the reason: an index into that state's names in [`REASONS`]. For example, `(PAUSED,
/// 5)` is "paused because of `ioerror`". The reasons are those that libvirt's QEMU driver sets.
const EVENTS: [EventDetail; 42] = [
    (0, "defined", "added", None),
    (0, "defined", "updated", None),
    (0, "defined", "renamed", None),
    (0, "defined", "from_snapshot", None),
    (1, "undefined", "removed", None),
    (1, "undefined", "renamed", None),
    (2, "started", "booted", Some((RUNNING, 1))),
    // The domain is paused while its memory is copied; `RESUMED` follows when it runs here.
    (2, "started", "migrated", Some((PAUSED, 2))),
    (2, "started", "restored", Some((RUNNING, 3))),
    (2, "started", "from_snapshot", Some((RUNNING, 4))),
    (2, "started", "wakeup", Some((RUNNING, 8))),
    (2, "started", "recreated", Some((RUNNING, 0))),
    (3, "suspended", "paused", Some((PAUSED, 1))),
    (3, "suspended", "migrated", Some((PAUSED, 2))),
    (3, "suspended", "ioerror", Some((PAUSED, 5))),
    (3, "suspended", "watchdog", Some((PAUSED, 6))),
    (3, "suspended", "restored", Some((PAUSED, 0))),
    (3, "suspended", "from_snapshot", Some((PAUSED, 7))),
    (3, "suspended", "api_error", Some((PAUSED, 14))),
    (3, "suspended", "postcopy", Some((PAUSED, 12))),
    (3, "suspended", "postcopy_failed", Some((PAUSED, 13))),
    (3, "suspended", "guest_shutdown", Some((PAUSED, 8))),
    (4, "resumed", "unpaused", Some((RUNNING, 5))),
    (4, "resumed", "migrated", Some((RUNNING, 2))),
    (4, "resumed", "from_snapshot", Some((RUNNING, 4))),
    (4, "resumed", "postcopy", Some((RUNNING, 10))),
    (4, "resumed", "postcopy_failed", Some((RUNNING, 11))),
    (5, "stopped", "shutdown", Some((SHUTOFF, 1))),
    (5, "stopped", "destroyed", Some((SHUTOFF, 2))),
    (5, "stopped", "crashed", Some((SHUTOFF, 3))),
    (5, "stopped", "migrated", Some((SHUTOFF, 4))),
    (5, "stopped", "saved", Some((SHUTOFF, 5))),
    (5, "stopped", "failed", Some((SHUTOFF, 6))),
    (5, "stopped", "from_snapshot", Some((SHUTOFF, 7))),
    (5, "stopped", "recreated", Some((SHUTOFF, 0))),
    (6, "shutdown", "finished", Some((SHUTDOWN, 0))),
    (6, "shutdown", "guest", Some((SHUTDOWN, 0))),
    (6, "shutdown", "host", Some((SHUTDOWN, 0))),
    (7, "pmsuspended", "memory", Some((PMSUSPENDED, 0))),
    (7, "pmsuspended", "disk", Some((PMSUSPENDED, 0))),
    // With `crashloaded`, a crash kernel is running, so libvirt leaves the domain running.
    (8, "crashed", "panicked", Some((CRASHED, 1))),
    (8, "crashed", "crashloaded", None),
];

/// A decoded lifecycle event: its name (such as `stopped`), its detail (such as `crashed`), and the resulting state and
/// reason. The third element is `None` if the event is unknown or changes neither state nor reason.
pub type Lifecycle = (&'static str, &'static str, Option<(i64, i64)>);

/// The name of a state's reason.
pub fn reason_name(state: i64, reason: i64) -> &'static str {
    let reasons = usize::try_from(state)
        .ok()
        .and_then(|state| REASONS.get(state));
    reasons.map_or(UNKNOWN, |reasons| name_at_index(reasons, reason))
}

/// Decodes a `virDomainEventType` and its detail. An unknown detail gives the event's usual state with an unknown
/// reason.
pub fn lifecycle(event: i32, detail: i32) -> Lifecycle {
    let mut details = EVENTS.iter().filter(|(number, ..)| *number == event);
    let Some(&(_, name, _, usual_state)) = details.clone().next() else {
        return (UNKNOWN, UNKNOWN, None);
    };
    let known = usize::try_from(detail)
        .ok()
        .and_then(|index| details.nth(index));
    match known {
        Some(&(_, name, detail, state)) => (name, detail, state),
        // Reason 0 is `unknown` in every state.
        None => (name, UNKNOWN, usual_state.map(|(state, _)| (state, 0))),
    }
}

/// The name of a `virDomainEventWatchdogAction` (libvirt-domain.h).
pub fn watchdog_action(action: i32) -> &'static str {
    name_at_index(
        "none pause reset poweroff shutdown debug inject_nmi",
        action.into(),
    )
}

/// Normalizes QEMU's I/O error reason to `enospc`, `eperm` or `other`.
pub fn io_error_reason(reason: &str) -> &'static str {
    match reason {
        "enospc" => "enospc",
        "eperm" => "eperm",
        _ => "other",
    }
}

/// Returns the entry at index `code` of a space-separated list.
fn name_at_index(words: &'static str, code: i64) -> &'static str {
    let word = usize::try_from(code)
        .ok()
        .and_then(|code| words.split(' ').nth(code));
    word.unwrap_or(UNKNOWN)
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
        REASONS[state as usize].split(' ').collect()
    }

    fn details(event: u32) -> Vec<&'static str> {
        let of_event = |row: &&(i32, _, _, _)| u32::try_from(row.0) == Ok(event);
        EVENTS.iter().filter(of_event).map(|row| row.2).collect()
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
        let mut names: Vec<&str> = EVENTS.iter().map(|(_, name, ..)| *name).collect();
        names.dedup();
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
        let (number, ..) = EVENTS.iter().find(|row| row.1 == event).unwrap();
        let mut details = EVENTS.iter().filter(|row| row.1 == event);
        let detail = details.position(|row| row.2 == detail).unwrap();
        lifecycle(*number, i32::try_from(detail).unwrap())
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
