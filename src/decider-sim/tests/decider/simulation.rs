//! Runs short seeded simulations; `benches/decider.rs` runs long ones. `SEED=N` selects another seed.

use ha_decider_core::step;
use ha_decider_sim::fleet::{Mix, Site, Tally, simulate};
use ha_decider_sim::world::World;
use ha_decider_sim::world::trace::Trace;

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
fn same_seed_reproduces_the_simulation() {
    let run = || simulate(7, Site::OUTLETS, Mix::HOSTILE, 0.2).to_string();
    assert_eq!(run(), run());
}

#[test]
fn mass_outage_keeps_all_verdicts_and_detects_a_host_failure() {
    let hosts = Vec::from_iter((0..1100).map(|number| format!("n{number:04}")));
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

fn run(site: Site, mix: Mix, host_years: f64) -> Tally {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let tally = simulate(seed, site, mix, host_years);
    println!("{tally}");
    assert_eq!(tally.problems.len(), 0);
    tally
}
