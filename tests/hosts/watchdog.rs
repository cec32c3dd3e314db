//! A node that resets itself, with a real kernel, a real watchdog and cables that are really pulled: it is
//! reset when it has lost its storage and every way to report for long enough, and in no other case.

use std::time::Duration;

use crate::support::machine::{MANAGEMENT, Machine, STORAGE, WATCHDOG_SECONDS};
use ceilometer_ha::clock;

const RESET_AFTER: u64 = 10;
/// From the loss to the reset, as the agent says it.
const TOTAL: Duration = Duration::from_secs(RESET_AFTER + WATCHDOG_SECONDS);
/// What may come on top: the last good round, the first bad one, and a machine that is slow.
const SLACK: Duration = Duration::from_secs(6);
/// What a watchdog needs that was opened, and a little more.
const COUNTDOWN: Duration = Duration::from_secs(WATCHDOG_SECONDS + 2);

const PIPELINE: &str = "sources:
    - {name: fast, interval: 1, meters: [storage_connectivity, compute.heartbeat], sinks: [out]}
sinks:
    - {name: out, publishers: ['udp://MANAGEMENT:4953']}
";

/// A machine with an agent that doesn't run yet.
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

/// The same, whose agent knows its storage and its way to report.
fn watched() -> Machine {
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

fn pull_all(machine: &mut Machine) {
    machine.plug("storage", false);
    machine.plug("management", false);
}

#[track_caller]
fn assert_lives(machine: &mut Machine, limit: Duration) {
    let reset = machine.reset_within(limit, clock::now());
    assert_eq!(reset, None, "{}", machine.inside("cat /agent.log"));
}

#[test]
fn a_node_that_has_lost_everything_is_reset_after_the_time_that_it_says_and_once() {
    let mut machine = watched();
    let cut = clock::now();
    pull_all(&mut machine);
    let Some(took) = machine.reset_within(TOTAL + SLACK, cut) else {
        panic!("no reset: {}", machine.inside("cat /agent.log"));
    };
    println!("from the cut to the reset: {took:?}");
    assert!(took >= TOTAL, "{took:?}");

    // Its memory is as at the first start, and the cables are still pulled.
    machine.start_anew();
    machine.inside(START);
    machine.wait_inside("cat /agent.log", "was caused by the watchdog");
    assert_lives(&mut machine, TOTAL + SLACK);
}

#[test]
fn a_healthy_node_lives_and_so_does_one_that_can_say_what_it_lost() {
    let mut machine = watched();
    assert_lives(&mut machine, TOTAL + SLACK);
    machine.plug("storage", false);
    wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 0");
    assert_lives(&mut machine, TOTAL + SLACK);
    // And one that can't, but has its storage.
    machine.plug("storage", true);
    machine.plug("management", false);
    wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 1");
    assert_lives(&mut machine, TOTAL + SLACK);
    let log = machine.inside("cat /agent.log");
    assert!(!log.contains("self-fencing pending"), "{log}");
}

#[test]
fn an_agent_that_is_killed_resets_nothing_unless_the_watchdog_counts_down() {
    let mut machine = watched();
    pull_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 1");
    machine.inside("kill -9 $(pidof agent)");
    assert_lives(&mut machine, TOTAL + SLACK);

    machine.plug("storage", true);
    machine.plug("management", true);
    start_agent(&mut machine);
    pull_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.inside("kill -9 $(pidof agent)");
    let reset = machine.reset_within(COUNTDOWN, clock::now());
    assert!(reset.is_some(), "the watchdog was stopped");
}

#[test]
fn what_comes_back_in_the_countdown_calls_the_reset_off_and_so_does_an_end_in_good_order() {
    let mut machine = watched();
    for network in ["management", "storage"] {
        pull_all(&mut machine);
        wait_for_metric(&mut machine, "self_fencing_stage 2");
        let state = "cat /sys/class/watchdog/watchdog0/state";
        assert_eq!(machine.inside(state).trim(), "active");
        machine.plug(network, true);
        wait_for_metric(&mut machine, "self_fencing_stage 0");
        assert_eq!(machine.inside(state).trim(), "inactive");
        assert_lives(&mut machine, COUNTDOWN);
        machine.plug("management", true);
        machine.plug("storage", true);
        wait_for_metric(&mut machine, "storage_reachable{source=\"fast\"} 1");
    }
    pull_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.inside("kill $(pidof agent)");
    assert_lives(&mut machine, COUNTDOWN);
}

#[test]
fn a_watchdog_that_cannot_be_stopped_is_named_and_bites_all_the_same() {
    let mut machine = machine();
    let check = "agent --config-file /agent.conf --check-config";
    let plan = machine.inside(check);
    assert!(plan.contains("resets this node 15s after"), "{plan}");
    // Somebody else has it, and gives it back.
    let plan = machine.inside(&format!("(exec 3>/dev/watchdog0; {check}; echo V >&3)"));
    assert!(plan.contains("/dev/watchdog is in use"), "{plan}");
    machine.inside("echo 1 >/sys/class/watchdog/watchdog0/nowayout");
    let plan = machine.inside(&format!(
        "OS_SELF_FENCING__WATCHDOG_DEVICE=/dev/watchdog0 {check}"
    ));
    assert!(plan.contains("cannot be stopped once started"), "{plan}");

    start_agent(&mut machine);
    pull_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.plug("management", true);
    machine.wait_inside("cat /agent.log", "failed to stop the watchdog");
    let reset = machine.reset_within(COUNTDOWN, clock::now());
    assert!(reset.is_some(), "the watchdog was stopped");
}

#[test]
fn ipmi_watchdog_is_recognised_can_be_cancelled_and_resets_the_node() {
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
    pull_all(&mut machine);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    machine.plug("management", true);
    wait_for_metric(&mut machine, "self_fencing_stage 0");
    assert_lives(&mut machine, COUNTDOWN);

    machine.plug("management", false);
    wait_for_metric(&mut machine, "self_fencing_stage 2");
    let reset = machine.reset_within(crate::support::LIMIT, clock::now());
    assert!(reset.is_some(), "the BMC's timer was not started");
}
