//! Runs whole incidents, kills the decider at every step that writes to the journal, and checks how each incident ends.

use ha_decider_core::Action;
use ha_decider_sim::scenario::final_facts;
use ha_decider_sim::world::trace::{Trace, starts_with_words};
use ha_decider_sim::world::{CrashPoint, Seconds, World};

/// A small cloud with short waits, because each incident runs about a hundred times.
const CLOUD: [&str; 10] = [
    "c1,c2 controller",
    "n1,n2,n3 compute",
    "vm1,vm2 on n1",
    "c1 decider",
    "policy parallel_evacuations 1",
    "policy startup 5s",
    "policy fence_timeout 10s",
    "policy api_timeout 10s",
    "policy cancel_after 10s",
    "policy recovery_probation 20s",
];
const DEADLINE: Seconds = 900;
const EVACUATED: [&str; 4] = [
    "n1 off disabled forced-down",
    "n1 incident evacuated",
    "vm1 runs on",
    "vm2 runs on",
];
const IN_SERVICE: [&str; 4] = [
    "n1 on enabled not-forced-down",
    "n1 incident none",
    "vm1 runs on",
    "vm2 runs on",
];

#[test]
fn storage_failover_survives_decider_crashes() {
    crash_everywhere(&[(1, "n1 storage-cut")], &EVACUATED);
}

#[test]
fn power_loss_and_auto_recovery_survive_decider_crashes() {
    crash_everywhere(
        &[(0, "policy return_fenced_after 5s"), (1, "n1 power-loss")],
        &IN_SERVICE,
    );
}

#[test]
fn fallback_to_second_fence_level_survives_decider_crashes() {
    let timeline = [(0, "operator confirm-identity n1"), (1, "n1 feed-dead")];
    crash_everywhere_in(&["n1 levels bmc,pdu"], &timeline, &EVACUATED);
}

#[test]
fn storage_fence_survives_decider_crashes() {
    let timeline = [(1, "n1 feed-dead for 250")];
    let cloud = [
        "n1 ceph-level",
        "n1 guests-start-on-boot",
        "policy return_fenced_after 5s",
    ];
    let outcome = [&IN_SERVICE[..], &["n1 not-blocklisted"]].concat();
    crash_everywhere_in(&cloud, &timeline, &outcome);
}

#[test]
fn approved_failover_with_lost_reply_survives_decider_crashes() {
    let timeline = [(1, "n1 frozen"), (100, "operator approve 1")];
    crash_everywhere_in(
        &["policy mode approve", "vm1 reply-lost"],
        &timeline,
        &EVACUATED,
    );
}

#[test]
fn failover_survives_decider_crashes_when_host_power_returns() {
    let timeline = [(1, "n1 power-loss"), (90, "n1 power-on")];
    crash_everywhere_in(&["n1 guests-start-on-boot"], &timeline, &EVACUATED);
}

#[test]
fn return_for_a_stranded_guest_survives_decider_crashes() {
    crash_everywhere_in(&["vm2 vtpm"], &[(1, "n1 storage-cut for 80")], &IN_SERVICE);
}

#[test]
fn cancelled_incident_survives_decider_crashes() {
    crash_everywhere(&[(1, "n1 storage-cut for 20")], &IN_SERVICE);
}

#[test]
fn reboot_during_grace_period_survives_decider_crashes() {
    crash_everywhere(
        &[(1, "n1 storage-cut for 30"), (25, "n1 resets 10")],
        &IN_SERVICE,
    );
}

#[test]
fn drill_survives_decider_crashes() {
    crash_everywhere(&[(1, "operator drill n1 vm1,vm2 1")], &IN_SERVICE);
}

#[test]
fn drill_with_miswired_bmc_survives_decider_crashes() {
    let cloud = ["n1 bmc-without-uuid", "n1 bmc-miswired"];
    let outcome = [&IN_SERVICE[..], &["n1 device on"]].concat();
    crash_everywhere_in(&cloud, &[(1, "operator drill n1 vm1,vm2 1")], &outcome);
}

#[test]
fn drain_survives_decider_crashes() {
    let outcome = [
        "n1 incident drained",
        "n1 in-maintenance",
        "vm1 runs on",
        "vm2 runs on",
    ];
    crash_everywhere(&[(1, "operator drain n1")], &outcome);
}

#[test]
fn failover_to_a_reserved_host_survives_decider_crashes() {
    let outcome = [&EVACUATED[..], &["n3 on enabled"]].concat();
    crash_everywhere_in(
        &["n2 admin-disables", "n3 reserved"],
        &[(1, "n1 power-loss")],
        &outcome,
    );
}

fn crash_everywhere(timeline: &[(Seconds, &str)], outcome: &[&str]) {
    crash_everywhere_in(&[], timeline, outcome);
}

fn crash_everywhere_in(cloud: &[&str], timeline: &[(Seconds, &str)], outcome: &[&str]) {
    let mut trace = Trace::default();
    let mut world = World::new(CLOUD.iter().chain(cloud).copied(), &mut trace);
    world.is_thorough = false;
    for (at, line) in timeline {
        world.schedule(*at, line);
    }
    let mut steps = 0;
    while !has_ended(&world, outcome) {
        world.decide(&mut trace);
        if world
            .pending()
            .is_some_and(|pending| pending.is_journalled())
        {
            steps += 1;
            for point in CrashPoint::ALL {
                crash(world.clone(), trace.clone(), point, outcome);
            }
        }
        world.commit(&mut trace);
        world.act(&mut trace);
        assert_sound(&world, &trace);
    }
    assert!(
        steps >= 4,
        "only {steps} steps were journalled:\n{}",
        trace.text()
    );
    println!(
        "{steps} journalled steps, {} crashes",
        steps * CrashPoint::ALL.len()
    );
}

fn crash(mut world: World, mut trace: Trace, point: CrashPoint, outcome: &[&str]) {
    let mut actions = world.pending().unwrap().actions.iter();
    let is_evacuating = actions.any(|request| matches!(request.action, Action::Evacuate { .. }));
    // After a crash at this point, the journal shows a request that was never sent. The decider cannot distinguish that
    // from a lost request.
    let outcome = if point == CrashPoint::AfterCommit && is_evacuating {
        &[
            "n1 off disabled forced-down",
            "n1 needs evacuation_unanswered",
        ]
    } else {
        outcome
    };
    world.interrupt(point, "decider crashes 2", &mut trace);
    while !has_ended(&world, outcome) {
        world.tick(&mut trace);
        assert_sound(&world, &trace);
    }
    for instance in ["vm1", "vm2"] {
        let requests = trace.times(&format!("{instance} evacuate"));
        assert!(
            requests.len() <= 1,
            "{instance} was requested twice:\n{}",
            trace.text()
        );
    }
}

fn has_ended(world: &World, outcome: &[&str]) -> bool {
    let is_waiting = !world.timeline.is_empty() || !world.database.commands.is_empty();
    if is_waiting || world.now() % 5 != 0 {
        return false;
    }
    let facts = final_facts(world);
    outcome
        .iter()
        .all(|words| facts.iter().any(|fact| starts_with_words(fact, words)))
}

fn assert_sound(world: &World, trace: &Trace) {
    let violations = &world.auditor.violations;
    assert!(violations.is_empty(), "{violations:?}\n{}", trace.text());
    assert!(
        world.now() < DEADLINE,
        "stuck with {:?}\n{}",
        final_facts(world),
        trace.text()
    );
}
