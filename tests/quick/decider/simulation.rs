//! Runs short seeded simulations; `benches/decider.rs` runs long ones. `SEED=N` selects another seed.

use super::fleet::{Mix, Tally, simulate};

#[test]
fn ordinary_years_fence_no_healthy_host() {
    let tally = run(Mix::ORDINARY, 10.0);
    assert!(tally.faults.values().sum::<u64>() > 100);
}

#[test]
fn hostile_years_leave_no_failure_unattended() {
    let tally = run(Mix::HOSTILE, 3.0);
    assert!(!tally.recovered.is_empty());
}

#[test]
fn a_seed_reproduces_its_run() {
    let run = || simulate(7, Mix::HOSTILE, 0.2).to_string();
    assert_eq!(run(), run());
}

fn run(mix: Mix, host_years: f64) -> Tally {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let tally = simulate(seed, mix, host_years);
    println!("{tally}");
    assert_eq!(
        (tally.false_fences, tally.unrecovered, tally.problems.len()),
        (0, 0, 0)
    );
    tally
}
