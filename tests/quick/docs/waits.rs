//! Generates the table of the decider's waits from its options and constants.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_config::options::OPTIONS;

use super::{assert_generated, code, files_below, read, table};

const CORE: &str = "src/decider-core";

/// Where a wait gets its length.
#[derive(Clone, Copy)]
enum Source {
    /// An option in `[decider]`.
    Setting(&'static str),
    /// Constants of the core, as `MODULE::NAME`, which must all have one value.
    Fixed(&'static [&'static str]),
    /// A value from another crate.
    Imported(Duration),
}
use Source::{Fixed, Imported, Setting};

const ANNOUNCED_REBOOT: Duration =
    Duration::from_micros(ha_db::schema::host_view::REBOOT_MICROS_MAX.unsigned_abs());

#[rustfmt::skip]
const WAITS: &[(&str, &[(&str, Source)])] = &[
    ("Verdict", &[
        ("a lost service or file counts, and a witness does", Fixed(&["judge/verdict::NOTICE_PERIOD", "judge/witnesses::WITNESS_AFTER"])),
        ("one report to Nova is missed", Setting("nova_report_interval")),
        ("a host that answers pings is hung", Setting("hung_after")),
        ("an announced reboot no longer excuses a host", Imported(ANNOUNCED_REBOOT)),
        ("a host without Ceph sessions is gone", Fixed(&["memory/sessions::ABSENCE_MIN"])),
        ("Ceph's answer is no longer awaited", Fixed(&["judge/ceph_witness::SESSION_TIMEOUT_MAX"])),
    ]),
    ("Fence", &[
        ("a decider acts after a gap in its evidence", Setting("startup_period")),
        ("the usual grace period ends", Setting("grace_period")),
        ("the long grace period ends", Setting("domain_grace_period")),
        ("a kdump notice is no longer awaited", Fixed(&["lib::KDUMP_WAIT"])),
        ("a crash dump is cut short", Setting("kdump_max")),
        ("the majority of guests decides the gate `benefit`, after the grace period", Setting("benefit_wait")),
        ("a fenced, empty or earlier failed host stops counting for `mass_failure`", Fixed(&["judge/census::MASS_FAILURE_PERIOD"])),
        ("a request to a fence level times out", Setting("fence_timeout")),
        ("an unconfirmed power-off has failed", Fixed(&["fence/fencing::CONFIRM_TIMEOUT"])),
        ("a blocklisting stops waiting for Ceph to mark the host's daemons down", Fixed(&["fence/storage_fence::DAEMON_WAIT"])),
        ("a failed fence is retried", Fixed(&["fence/fencing::ROUND_PAUSE"])),
        ("a fence is repeated if an instance waits and its device no longer answers", Fixed(&["guests/evacuating::UNCONFIRMED_MAX"])),
        ("a standby takes over", Imported(ha_decider::journal::LEASE_DURATION)),
    ]),
    ("Guests", &[
        ("a task whose request a returned host has not begun is cleared", Fixed(&["guests/lost_requests::PICKUP_TIME_MAX"])),
        ("an instance with NFS disks is evacuated", Setting("nfs_lease")),
        ("an instance waits for a higher priority, at most", Setting("priority_wait")),
        ("a request stops waiting for Nova to drop a failed target", Fixed(&["guests/placement::DOWN_WITHIN"])),
        ("a reserved host that Nova does not enable is given up", Fixed(&["guests/reserves::ENABLE_TIMEOUT"])),
        ("a request to OpenStack times out", Setting("api_timeout")),
        ("the first retry", Fixed(&["data/timer::RETRY_PAUSE_MIN"])),
        ("each later retry, at most", Fixed(&["data/timer::RETRY_PAUSE_MAX"])),
        ("a request is lost, and a member of a server group stops waiting for it", Fixed(&["guests/instances::LOST_AFTER"])),
        ("a request without a known target is lost", Fixed(&["data/waits::WAIT_MAX"])),
        ("a rebooted host's list of guests is no longer awaited", Fixed(&["host/boots::LIST_WAIT"])),
        ("a reboot without effect is repeated", Fixed(&["guests/starting::REBOOT_RETRY"])),
        ("a running guest is recovered", Fixed(&["ledger::RUNNING_PERIOD"])),
        ("it is no longer watched", Fixed(&["ledger::REVIEW_PERIOD"])),
    ]),
    ("Return", &[
        ("the incident of a healthy host is cancelled", Setting("cancel_after")),
        ("a power-on stops waiting for a reserved host or a migration's destination", Fixed(&["incident/power::PLACING_WAIT"])),
        ("a purge removes every request from the queues of a host that is off", Fixed(&["fence/queues::REDELIVERY_TIME"])),
        ("a fenced host that no guest needs is switched on", Setting("return_fenced_after")),
        ("a boot is overdue", Fixed(&["data/waits::BOOT_TIME"])),
        ("a returned host is enabled", Setting("recovery_probation")),
        ("a fence stops counting for `flapping`", Fixed(&["judge/gates::FLAPPING_PERIOD"])),
    ]),
    ("Drain", &[
        ("a host with a faulty storage probe is degraded", Setting("drain_after")),
        ("that probe is no longer faulty", Fixed(&["memory/faulty_paths::STABLE_AFTER"])),
        ("a drain stops giving way to a failover", Fixed(&["drain/migrating::FAILOVER_WAIT_MAX"])),
        ("a degraded host whose drain an operator has ended is drained again", Fixed(&["drain/degradation::PAUSE_AFTER_DECLINE"])),
    ]),
    ("Escalation of", &[
        ("a guest that is down, outside a failover", Fixed(&["alarm/timing::DOWN_MAX"])),
        ("anything that is blocked, such as by an OpenStack outage", Fixed(&["data/waits::BLOCKED_MAX"])),
        ("an unfenced host, or a guest that does not run", Fixed(&["data/waits::WAIT_MAX"])),
        ("an incident without progress", Fixed(&["incident/watchdog::STALLED_AFTER"])),
        ("a slow migration", Fixed(&["drain/migrating::MOVING_MAX"])),
    ]),
];

/// A constant with one of these in its name is a polling interval, the age of usable evidence, or a margin for clocks
/// and messages.
const NOT_WAITS_BY_NAME: [&str; 7] = [
    "INTERVAL",
    "AGE_MAX",
    "SLACK",
    "_LAG",
    "_DELAY",
    "CHECK_",
    "LOG_AFTER",
];

/// The other durations that an operator does not wait for. They pace requests, or say which events belong together.
const NOT_WAITS: &[&str] = &[
    "alarm/audit::PAUSE_MAX",
    "alarm/audit::PAUSE_MIN",
    "alarm/audit::REQUEST_SPACING",
    "data/waits::LIMIT_PERIOD",
    "drain/migrating::ROLLBACK_TIME",
    "fence/fencing::FIRST_READING_TIMEOUT",
    "fence/fencing::OFF_READINGS_GAP",
    "guests/budget::REFUSAL_TIME",
    "guests/budget::SLOW_AFTER",
    "guests/duplicates::NOVA_WAIT",
    "guests/evacuating::FAST_POLL_PERIOD",
    "guests/reconciler::SETTLED_AFTER",
    "guests/starting::LAUNCH_TIME",
    "host/observing::KDUMP_PAUSE",
    "host/wanted::OUTDATED_AFTER",
    "host_step::EXPLAIN_WAIT",
    "host_step::QUICK_FENCE",
    "incident/drill::CHECKS_KEPT",
    "incident/failed::REPORT_GATES_AFTER",
    "judge/census::HANDLED_AFTER",
    "judge/ceph_witness::READ_AFTER",
    "ledger::BUSY_HISTORY_AFTER",
    "ledger::HISTORY_AFTER",
    "outages/signs::AGENT_LEAD_MAX",
    "lib::CELL_WAIT",
    "memory/outages::OUTAGE_MIN",
    "memory/outages::SHARED_CAUSE_WINDOW",
    "step::LISTING_RETRY",
    "survey/copies::CLOCK_SKEW_MAX",
    "survey/copies::LIKELY_COPY_MARGIN",
];

/// The source text of each duration constant in the core, by `MODULE::NAME`.
fn duration_constants() -> BTreeMap<String, String> {
    let mut constants = BTreeMap::new();
    for file in files_below(CORE) {
        let Some(module) = file[CORE.len() + 1..].strip_suffix(".rs") else {
            continue;
        };
        if module.starts_with("tests/") {
            continue;
        }
        for line in read(&file).lines() {
            if let Some((_, declaration)) = line.split_once("const ")
                && let Some((name, value)) = declaration.split_once(": Duration = ")
            {
                constants.insert(format!("{module}::{name}"), value.to_owned());
            }
        }
    }
    constants
}

/// Evaluates text such as `seconds(5 * 60);`.
fn seconds_in(value: &str) -> u64 {
    let product = value
        .trim_start_matches("seconds(")
        .trim_start_matches("Duration::from_secs(")
        .trim_end_matches(");");
    let factors = product.split(" * ").map(str::parse::<u64>);
    factors
        .product::<Result<u64, _>>()
        .unwrap_or_else(|_| panic!("{value} is not a number of seconds"))
}

fn format_seconds(seconds: u64) -> String {
    if seconds == 0 {
        "off".to_owned()
    } else if seconds.is_multiple_of(3600) {
        format!("{} h", seconds / 3600)
    } else if seconds >= 120 && seconds.is_multiple_of(60) {
        format!("{} min", seconds / 60)
    } else {
        format!("{seconds} s")
    }
}

/// Returns a wait's default in seconds, and the text of its column for the option.
fn resolve(source: Source, constants: &BTreeMap<String, String>) -> (u64, String) {
    match source {
        Setting(name) => {
            let spec = OPTIONS
                .iter()
                .find(|spec| spec.group == "decider" && spec.name == name)
                .unwrap_or_else(|| panic!("[decider] has no option {name}"));
            (spec.default.parse().unwrap(), code(name))
        }
        Fixed(names) => {
            let value_of = |name: &str| match constants.get(name) {
                Some(value) => seconds_in(value),
                None => panic!("the core has no constant {name}"),
            };
            let seconds = value_of(names[0]);
            for name in names {
                assert_eq!(value_of(name), seconds, "{name} needs a row of its own");
            }
            (seconds, String::new())
        }
        Imported(duration) => (duration.as_secs(), String::new()),
    }
}

#[test]
fn documented_waits_match_the_code() {
    let constants = duration_constants();
    let mut rows = Vec::new();
    for (stage, waits) in WAITS {
        for (position, (event, source)) in waits.iter().enumerate() {
            let (seconds, option) = resolve(*source, &constants);
            let stage = if position == 0 { stage } else { "" };
            rows.push([
                stage.to_owned(),
                (*event).to_owned(),
                format_seconds(seconds),
                option,
            ]);
        }
    }
    let waits = table(["Stage", "Event", "After", "Option"], rows);
    assert_generated("docs/reference/decider.md", &[("waits", waits)]);
}

#[test]
fn every_duration_of_the_core_is_documented_or_is_no_wait() {
    let sources = WAITS.iter().flat_map(|(_, waits)| *waits);
    let mut known = NOT_WAITS.to_vec();
    for (_, source) in sources {
        if let Fixed(names) = source {
            known.extend(*names);
        }
    }
    let constants = duration_constants();
    let unknown: Vec<&String> = constants
        .keys()
        .filter(|name| !NOT_WAITS_BY_NAME.iter().any(|part| name.contains(part)))
        .filter(|name| !known.contains(&name.as_str()))
        .collect();
    assert!(unknown.is_empty(), "add to WAITS or NOT_WAITS: {unknown:?}");
    for name in NOT_WAITS {
        assert!(constants.contains_key(*name), "{name} no longer exists");
    }
}
