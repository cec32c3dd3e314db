//! Measures the time from a failure to the first evacuation request. The decider and Nova use their default timings.
//!
//! The tests print the times and assert only that the failover was correct. Each runs once; for a measurement, set
//! `FAILOVER_RUNS=10` and run one test at a time.

use std::time::Duration;
use std::{env, fs, thread};

use crate::decider::failover::region::{Region, STEP_LIMIT, Setup};
use crate::support::{wait_within, wall_clock};

/// How many clouds run at once. Each takes about 1 GB of memory and mostly waits.
const PARALLEL_RUNS: usize = 5;

/// The offset between the failure times of consecutive runs. It spreads ten runs evenly over both Nova's 10 s report
/// interval and the agents' 1 s polling interval.
const PHASE_STEP: Duration = Duration::from_millis(1090);

#[test]
fn time_to_evacuation_after_power_loss() {
    measure(Setup::default(), |region| region.lose_power("node-1"));
}

#[test]
fn time_to_evacuation_after_storage_cut() {
    measure(Setup::default(), |region| region.cut_storage("node-1"));
}

#[test]
fn time_to_evacuation_after_host_crash() {
    measure(Setup::default(), |region| region.crash("node-1"));
}

#[test]
fn time_to_evacuation_after_host_crash_with_one_observer() {
    let setup = Setup {
        controllers: 1,
        ..Setup::default()
    };
    measure(setup, |region| region.crash("node-1"));
}

#[test]
fn time_to_evacuation_after_power_loss_and_leader_crash() {
    let setup = Setup {
        deciders: 2,
        ..Setup::default()
    };
    measure(setup, |region| {
        region.kill_leader();
        region.lose_power("node-1");
    });
}

fn measure(setup: Setup, fail: fn(&mut Region)) {
    let runs: u32 = env::var("FAILOVER_RUNS").map_or(1, |text| text.parse().unwrap());
    let setup = Setup {
        has_default_times: true,
        ..setup
    };
    let phases = Vec::from_iter((0..runs).map(|run| PHASE_STEP * (run * 10 / runs)));
    let mut results = Vec::new();
    for phases in phases.chunks(PARALLEL_RUNS) {
        // Starting and stopping clouds is CPU-intensive, so neither is done while a measurement is running.
        let mut regions = in_parallel(phases, |_| Region::start(setup));
        let runs = regions.iter_mut().zip(phases);
        let batch = in_parallel(runs, |(region, phase)| run(region, *phase, fail));
        results.extend(batch);
        let load = fs::read_to_string("/proc/loadavg").unwrap();
        println!("load average: {}", load.split(' ').next().unwrap());
    }
    let times = Vec::from_iter(results.iter().map(|(seconds, _)| format!("{seconds:.1}")));
    let worst = results.iter().max_by(|a, b| a.0.total_cmp(&b.0));
    let (worst, journal) = worst.unwrap();
    println!(
        "seconds to the first evacuation request: {}",
        times.join(", ")
    );
    println!("worst: {worst:.1}\n{journal}");
}

/// Waits for `node-1` to report to Nova, sleeps for `phase`, and then injects the failure. Returns the seconds until
/// the first evacuation request, and the journal.
fn run(region: &mut Region, phase: Duration, fail: fn(&mut Region)) -> (f64, String) {
    let reported_at = || region.lab.service("node-1")["updated_at"].take();
    let before = reported_at();
    wait_within(STEP_LIMIT, "a report to Nova", || {
        (reported_at() != before)
            .then_some(())
            .ok_or_else(String::new)
    });
    #[allow(clippy::disallowed_methods)] // This delay is a parameter of the measurement.
    thread::sleep(phase);
    let failed_at = wall_clock();
    fail(region);
    let seconds = region.wait_for_evacuation().at - failed_at;
    for id in &region.instances {
        region
            .lab
            .wait_for_server(id, "the end of the evacuation", |server| {
                server["OS-EXT-SRV-ATTR:host"] != "node-1" && region.lab.migrations(id) == ["done"]
            });
    }
    region.assert_evacuated("node-1", &region.instances);
    (seconds, region.journal(failed_at))
}

fn in_parallel<I: Send, O: Send>(
    inputs: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> O + Sync,
) -> Vec<O> {
    thread::scope(|scope| {
        let spawn = |input| scope.spawn(|| work(input));
        let threads = Vec::from_iter(inputs.into_iter().map(spawn));
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    })
}
