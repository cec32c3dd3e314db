//! Runs short seeded simulations; `benches/decider.rs` runs long ones. `SEED=N` selects another seed.

use ha_decider_core::step;
use ha_decider_sim::fleet::{Mix, Site, Tally, simulate, simulate_each_kind};
use ha_decider_sim::world::World;
use ha_decider_sim::world::trace::Trace;

const DEFAULT_SEED: u64 = 1;

#[test]
fn no_healthy_host_is_fenced_at_ordinary_fault_rates() {
    let tally = run(Site::OUTLETS, Mix::ORDINARY, 6.0);
    assert!(tally.faults.values().sum::<u64>() > 100);
}

#[test]
fn every_failure_is_recovered_or_escalated_at_high_fault_rates() {
    let tally = run(Site::OUTLETS, Mix::HOSTILE, 0.7);
    assert!(!tally.recovered.is_empty());
}

#[test]
fn clouds_that_depend_on_the_blocklist_are_recovered_or_escalated() {
    for site in Site::WITH_BLOCKLIST {
        assert!(run(site, Mix::HOSTILE, 0.4).fences_of_failed_hosts > 0);
    }
}

#[test]
fn guests_of_small_clouds_are_down_for_less_time_than_without_a_decider() {
    for site in Site::SMALL {
        let guests = run(site, Mix::HOSTILE, 0.5).guests;
        assert!(guests.with_decider < guests.without_decider);
    }
}

#[test]
fn racks_are_recovered_or_escalated() {
    assert!(!run(Site::RACKS, Mix::HOSTILE, 0.5).recovered.is_empty());
}

#[test]
fn each_kind_of_fault_is_handled_alone_in_a_small_cloud() {
    run_each_kind(Site::SMALL[1], 1164);
}

#[test]
fn each_kind_of_fault_is_handled_alone_in_racks() {
    run_each_kind(Site::RACKS, 2223);
}

#[test]
fn same_seed_reproduces_the_simulation() {
    let run = || simulate(7, Site::OUTLETS, Mix::HOSTILE, 0.2).to_string();
    assert_eq!(run(), run());
}

#[test]
fn mass_outage_keeps_all_verdicts_and_detects_a_host_failure() {
    let hosts: Vec<String> = (0..1100).map(|number| format!("n{number:04}")).collect();
    let computes = format!("{} compute", hosts.join(","));
    let lines = ["c1,c2 controller", "c1 decider", &computes, "vm1 on n0000"];
    let mut trace = Trace::default();
    let mut world = World::new(lines, &mut trace);
    world.is_thorough = false;
    world.schedule(0, "cloud storage-down");
    world.schedule(5, "n0000 power-loss");
    world.run_until(19, &mut trace);
    world.tick_with(&mut trace, &mut |policy, state, facts, now| {
        let decision = step(policy, state, facts, now);
        assert_eq!(decision.report.verdicts.len(), hosts.len());
        decision
    });
    assert_eq!(trace.times("n0000 opened failed_powered_off").len(), 1);
}

/// `budget_minutes` is the total downtime that the default seed may have. It is 5 % above the measured one, so that a
/// new wait shows even if every guest stays within its limit.
fn run_each_kind(site: Site, budget_minutes: i64) {
    let tally = simulate_each_kind(seed(), site);
    println!("{tally}");
    assert_eq!(tally.problems.len(), 0);
    if seed() == DEFAULT_SEED {
        assert!(tally.guests.with_decider / 60 <= budget_minutes);
    }
}

fn run(site: Site, mix: Mix, host_years: f64) -> Tally {
    let tally = simulate(seed(), site, mix, host_years);
    println!("{tally}");
    assert_eq!(tally.problems.len(), 0);
    tally
}

fn seed() -> u64 {
    std::env::var("SEED").map_or(DEFAULT_SEED, |seed| seed.parse().unwrap())
}
