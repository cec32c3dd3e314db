//! Tests self-fencing with a real kernel, a real watchdog and unplugged virtual cables. A node resets only if it has
//! been unable to reach both its storage and every collector for the configured time.

use std::time::Duration;

use ha_support::clock;

use crate::support::machine::{MANAGEMENT, Machine, STORAGE, WATCHDOG_SECONDS};

const RESET_AFTER: u64 = 10;
/// The delay from the loss of connectivity to the reset, as the agent announces it.
const TOTAL: Duration = Duration::from_secs(RESET_AFTER + WATCHDOG_SECONDS);
/// Allowance for the last successful poll, the first failed poll and a slow machine.
const SLACK: Duration = Duration::from_secs(6);
/// The watchdog's timeout plus a margin.
const COUNTDOWN: Duration = Duration::from_secs(WATCHDOG_SECONDS + 2);

const PIPELINE: &str = "sources:
    - {name: fast, interval: 1, meters: [storage_connectivity, compute.heartbeat], sinks: [out]}
sinks:
    - {name: out, publishers: ['udp://MANAGEMENT:4953']}
";

/// Boots a machine without starting the agent.
fn machine() -> Machine {
    boot(Machine::boot)
}

fn boot(hardware: impl FnOnce(&[(&str, &str)]) -> Machine) -> Machine {
    let config = format!(
        "[DEFAULT]\nhost = node-1\nstate_path = /state\n[compute]\nstorage_server_address = {STORAGE}\n[publisher]\ntelemetry_secret = a-secret-of-no-value\n[self_fencing]\nwatchdog_device = /dev/watchdog\nreset_after = {RESET_AFTER}\n"
    );
    let pipeline = PIPELINE.replace("MANAGEMENT", MANAGEMENT);
    let files = [
        ("agent.conf", config.as_str()),
        ("pipeline_ha.yaml", pipeline.as_str()),
    ];
    hardware(&files)
}

/// Boots a machine and starts the agent, which has reached its storage and is ready to self-fence.
fn machine_with_agent() -> Machine {
    let mut machine = machine();
    start_agent(&mut machine);
    machine
}

const START: &str = "agent --config-file /agent.conf >>/agent.log 2>&1 &";

fn start_agent(machine: &mut Machine) {
    machine.inside(START);
    wait_for_metric(machine, "self_fencing_ready 1");
    wait_for_metric(machine, "storage_reachable{source=\"fast\"} 1");
}

#[track_caller]
fn wait_for_metric(machine: &mut Machine, wanted: &str) {
    let line =
        "wget -qO- http://127.0.0.1:9180/metrics | grep -E '^ceilometer_ha_(self|storage_r)'";
    machine.wait_inside(line, wanted);
}

fn unplug_all(machine: &mut Machine) {
    machine.plug("storage", false);
    machine.plug("management", false);
}

#[track_caller]
fn assert_no_reset(machine: &mut Machine, limit: Duration) {
    let reset = machine.reset_within(limit, clock::now());
    assert_eq!(reset, None, "{}", machine.inside("cat /agent.log"));
}

#[test]
fn isolated_node_resets_once_after_the_announced_delay() {
    let mut machine = machine_with_agent();
    let cut = clock::now();
    unplug_all(&mut machine);
    let Some(took) = machine.reset_within(TOTAL + SLACK, cut) else {
        panic!("no reset: {}", machine.inside("cat /agent.log"));
    };
    println!("from the cut to the reset: {took:?}");
    assert!(took >= TOTAL, "{took:?}");

    // The node boots afresh with its cables still unplugged.
    machine.complete_reset();
    machine.inside(START);
    machine.wait_inside("cat /agent.log", "was caused by the watchdog");
    assert_no_reset(&mut machine, TOTAL + SLACK);
}

#[test]
fn node_with_storage_or_a_reporting_path_is_not_reset() {
    let mut machine = machine_with_agent();
    assert_no_reset(&mut machine, TOTAL + SLACK);
    machine.plug("storage", false);
    wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 0");
    assert_no_reset(&mut machine, TOTAL + SLACK);
    // A node that cannot report but still has its storage is not reset either.
    machine.plug("storage", true);
    machine.plug("management", false);
    wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 1");
    assert_no_reset(&mut machine, TOTAL + SLACK);
    let log = machine.inside("cat /agent.log");
    assert!(!log.contains("self-fencing pending"), "{log}");
}

#[test]
fn killing_the_agent_resets_the_node_only_during_the_countdown() {
    let mut machine = machine_with_agent();
    unplug_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 1");
    machine.inside("kill -9 $(pidof agent)");
    assert_no_reset(&mut machine, TOTAL + SLACK);

    machine.plug("storage", true);
    machine.plug("management", true);
    start_agent(&mut machine);
    unplug_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.inside("kill -9 $(pidof agent)");
    let reset = machine.reset_within(COUNTDOWN, clock::now());
    assert!(reset.is_some(), "the watchdog was stopped");
}

#[test]
fn restored_link_or_clean_shutdown_cancels_the_countdown() {
    let mut machine = machine_with_agent();
    for network in ["management", "storage"] {
        unplug_all(&mut machine);
        wait_for_metric(&mut machine, "self_fencing_stage 2");
        let state = "cat /sys/class/watchdog/watchdog0/state";
        assert_eq!(machine.inside(state).trim(), "active");
        machine.plug(network, true);
        wait_for_metric(&mut machine, "self_fencing_stage 0");
        assert_eq!(machine.inside(state).trim(), "inactive");
        assert_no_reset(&mut machine, COUNTDOWN);
        machine.plug("management", true);
        machine.plug("storage", true);
        wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 1");
    }
    unplug_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.inside("kill $(pidof agent)");
    assert_no_reset(&mut machine, COUNTDOWN);
}

#[test]
fn nowayout_watchdog_is_reported_and_still_resets_the_node() {
    let mut machine = machine();
    let check = "agent --config-file /agent.conf --check-config";
    let plan = machine.inside(check);
    assert!(plan.contains("resets this node 15s after"), "{plan}");
    // Another process holds the watchdog during the check, then releases it.
    let plan = machine.inside(&format!("(exec 3>/dev/watchdog0; {check}; echo V >&3)"));
    assert!(plan.contains("/dev/watchdog is in use"), "{plan}");
    machine.inside("echo 1 >/sys/class/watchdog/watchdog0/nowayout");
    let plan = machine.inside(&format!(
        "OS_SELF_FENCING__WATCHDOG_DEVICE=/dev/watchdog0 {check}"
    ));
    assert!(plan.contains("cannot be stopped once started"), "{plan}");

    start_agent(&mut machine);
    unplug_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.plug("management", true);
    let reset = machine.reset_within(COUNTDOWN + SLACK, clock::now());
    assert!(reset.is_some(), "the watchdog was stopped");
    machine.resume();
    machine.wait_inside("cat /agent.log", "failed to stop the watchdog");
}

#[test]
fn ipmi_watchdog_is_detected_and_resets_the_node_unless_cancelled() {
    let mut machine = boot(Machine::boot_with_bmc);
    machine.wait_inside("test -c /dev/watchdog && echo found", "found");
    machine.inside("test ! -e /sys/class/watchdog/watchdog0");
    let check = "agent --config-file /agent.conf --check-config";
    let plan = machine.inside(check);
    assert!(
        plan.contains("resets this node 15s after") && plan.contains("(IPMI)"),
        "{plan}"
    );
    let plan = machine.inside(&format!("(exec 3>/dev/watchdog; {check}; echo V >&3)"));
    assert!(plan.contains("/dev/watchdog is in use"), "{plan}");

    start_agent(&mut machine);
    unplug_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.plug("management", true);
    wait_for_metric(&mut machine, "self_fencing_stage 0");
    assert_no_reset(&mut machine, COUNTDOWN);

    machine.plug("management", false);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    let reset = machine.reset_within(crate::support::LIMIT, clock::now());
    assert!(reset.is_some(), "the BMC's timer was not started");
}
