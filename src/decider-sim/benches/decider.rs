//! Times the decider's `step` over 10,000 hosts, and simulates 10,000 host-years of outages and failures.
//!
//! `cargo bench --bench decider -- PART` runs only `step`, `lone`, `ordinary` or `hostile`.
//! `SEED` and `HOST_YEARS` change the simulation, whose years are divided among seven kinds of cloud. `SITE` selects
//! one: `outlets`, `bmc-only`, `converged`, `bmc-less`, `racks`, `two-hosts` or `three-hosts`.

// A benchmark reads the clock, and the simulated cloud panics on errors as a test does.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use ha_decider_core::{HostRecord, Outcome, step};
use ha_decider_sim::fleet::{Mix, Site, simulate, simulate_each_kind};
use ha_decider_sim::world::trace::Trace;
use ha_decider_sim::world::{World, utc};
use nix::time::{ClockId, clock_gettime};

const HOSTS: usize = 10_000;
/// The target for a step with up to 10 failed hosts.
const STEP_LIMIT_MS: f64 = 10.0;
/// The target for a step with more failed hosts.
const MASS_OUTAGE_LIMIT_MS: f64 = 50.0;
/// How many simulated seconds each situation is timed for.
const SECONDS: usize = 90;

fn main() -> ExitCode {
    let parts: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .collect();
    let is_wanted = |part: &str| parts.is_empty() || parts.iter().any(|word| word == part);
    let is_fast = !is_wanted("step") || time_steps();
    let is_sound = simulate_years(is_wanted);
    if is_fast && is_sound {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Returns whether all steps are within their limits.
fn time_steps() -> bool {
    // Each has a name, the script line that causes it, and the limit for a step.
    let situations = [
        ("healthy", None, STEP_LIMIT_MS),
        (
            "10 hosts dead",
            Some(format!("{} frozen", evenly_spaced_hosts(10))),
            STEP_LIMIT_MS,
        ),
        (
            "10 hosts lose storage",
            Some(format!("{} storage-cut", evenly_spaced_hosts(10))),
            STEP_LIMIT_MS,
        ),
        (
            "1,000 hosts cut off",
            Some(format!("{} isolated", evenly_spaced_hosts(1000))),
            MASS_OUTAGE_LIMIT_MS,
        ),
        (
            "all hosts lose storage",
            Some("cloud storage-down".to_owned()),
            MASS_OUTAGE_LIMIT_MS,
        ),
    ];
    let healthy = large_cloud();
    println!(
        "step over {HOSTS} hosts, CPU time in ms (limit {STEP_LIMIT_MS} with up to 10 failures, otherwise {MASS_OUTAGE_LIMIT_MS})"
    );
    println!(
        "{:<24} {:>8} {:>14} {:>8}",
        "", "median", "with a listing", "maximum"
    );
    let mut is_fast = true;
    for (name, change, limit) in situations {
        let mut world = healthy.clone();
        if let Some(line) = change {
            world.run_line(&line);
        }
        let maximum = time_situation(name, &mut world);
        is_fast &= maximum <= limit;
    }
    is_fast
}

/// Prints one row of the table, and returns the time of the slowest step in ms.
fn time_situation(name: &str, world: &mut World) -> f64 {
    let mut all = Vec::new();
    let mut with_listing = Vec::new();
    for _ in 0..SECONDS {
        let step = timed_tick(world);
        all.push(step.cpu_ms);
        if step.has_service_listing {
            with_listing.push(step.cpu_ms);
        }
    }
    all.sort_by(f64::total_cmp);
    with_listing.sort_by(f64::total_cmp);
    let median = all[all.len() / 2];
    let listing_median = with_listing[with_listing.len() / 2];
    let maximum = all[all.len() - 1];
    println!("{name:<24} {median:>8.2} {listing_median:>14.2} {maximum:>8.2}");
    let violations = &world.auditor.violations;
    assert!(violations.is_empty(), "{violations:?}");
    maximum
}

/// Returns the comma-separated names of `count` hosts from all over the cloud.
fn evenly_spaced_hosts(count: usize) -> String {
    let spacing = HOSTS / count;
    let names: Vec<String> = (0..count).map(|index| host(index * spacing)).collect();
    names.join(",")
}

fn host(index: usize) -> String {
    format!("compute-{index:05}.example.org")
}

/// A cloud whose fence devices have all been verified, with 20 instances on every thousandth host.
fn large_cloud() -> World {
    let mut lines = vec!["c1,c2 controller".to_owned(), "c1 decider".to_owned()];
    for index in 0..HOSTS {
        lines.push(format!("{} compute", host(index)));
        lines.push(format!("{} domains rack=r{}", host(index), index / 20));
        if index % 1000 == 0 {
            lines.extend((0..20).map(|number| format!("vm-{index}-{number} on {}", host(index))));
        }
    }
    let mut trace = Trace::default();
    let mut world = World::new(lines.iter().map(String::as_str), &mut trace);
    world.is_thorough = false;
    mark_devices_as_checked(&mut world);
    world.run_until(60, &mut trace);
    world
}

/// Copies the result of the first host's fence device check to all hosts, with check times spread over the last hour.
/// Running the checks would take most of that hour.
fn mark_devices_as_checked(world: &mut World) {
    let World {
        cloud,
        database,
        daemons,
        ..
    } = world;
    let first_record = serde_json::to_string(&database.stored.hosts[&host(0)]).unwrap();
    let uuid = |index| cloud.machines[&host(index)].system_uuid();
    for index in 0..HOSTS {
        // The records differ only in the system UUID, which is easiest to replace in their JSON.
        let json = first_record.replace(&uuid(0), &uuid(index));
        let mut record: HostRecord = serde_json::from_str(&json).unwrap();
        let age_seconds = 3600.0 * (1.0 - index as f64 / HOSTS as f64);
        record.checked_at = Some(utc(0).before(age_seconds));
        database.stored.hosts.insert(host(index), record);
    }
    // This makes the decider read its state from the database again.
    daemons[0].discard();
}

#[derive(Default)]
struct TimedStep {
    cpu_ms: f64,
    /// Whether the step received Nova's list of all compute services.
    has_service_listing: bool,
}

/// Advances the simulation by one second, and times the decider's step in it.
fn timed_tick(world: &mut World) -> TimedStep {
    let mut measured = TimedStep::default();
    world.tick_with(&mut Trace::default(), &mut |policy, state, facts, now| {
        let mut results = facts.replies.iter().map(|reply| &reply.result);
        measured.has_service_listing =
            results.any(|result| matches!(result, Ok(Outcome::Services(_))));
        let start = cpu_time();
        let decision = step(policy, state, facts, now);
        measured.cpu_ms = (cpu_time() - start).as_secs_f64() * 1e3;
        decision
    });
    measured
}

/// Returns the thread's CPU time. A step never blocks, so CPU time measures its duration without interference from
/// other programs.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)
        .unwrap()
        .into()
}

/// Returns whether the simulations found no problem. The hostile mix simulates a tenth as many host-years.
fn simulate_years(is_wanted: impl Fn(&str) -> bool) -> bool {
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    let years = std::env::var("HOST_YEARS").map_or(10_000.0, |text| {
        text.parse().expect("HOST_YEARS is a number")
    });
    let mut sites = vec![Site::OUTLETS];
    sites.extend(Site::WITH_BLOCKLIST);
    sites.push(Site::RACKS);
    sites.extend(Site::SMALL);
    if let Ok(name) = std::env::var("SITE") {
        sites.retain(|site| site.name == name);
    }
    assert!(!sites.is_empty(), "SITE names no kind of cloud");
    // A small cloud gets more years than its size would give it, or it would have almost no failure.
    let weight = |site: &Site| site.hosts.max(5) as f64;
    let total_weight: f64 = sites.iter().map(weight).sum();
    let mut is_sound = true;
    if is_wanted("lone") {
        for site in &sites {
            let start = Instant::now();
            let tally = simulate_each_kind(seed, *site);
            println!("{tally}took {:.0?}\n", start.elapsed());
            is_sound &= tally.problems.is_empty();
        }
    }
    for (mix, years) in [(Mix::ORDINARY, years), (Mix::HOSTILE, years / 10.0)] {
        if !is_wanted(mix.name) {
            continue;
        }
        for site in &sites {
            let start = Instant::now();
            let tally = simulate(seed, *site, mix, years * weight(site) / total_weight);
            println!("{tally}took {:.0?}\n", start.elapsed());
            is_sound &= tally.problems.is_empty();
        }
    }
    is_sound
}
