//! Measures the time from a host's power loss to `host_dead`, with the shipped pipeline on five nodes and one, two or
//! three controllers in network namespaces. Needs root.
//!
//! Usage: `cargo bench --bench death [-- RUNS]`; the default is 30 runs per number of controllers.

// A benchmark reads the clock, sleeps for random times and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use support::namespace_fleet::{AGENT, NamespaceFleet, missing_hosts};

const NODES: usize = 5;
const LIMIT_SECONDS: f64 = 7.0;

fn main() {
    let runs = std::env::args().find_map(|argument| argument.parse().ok());
    let runs: usize = runs.unwrap_or(30);
    let clouds = [1, 2, 3].map(|count| (count, std::thread::spawn(move || deaths(count, runs))));
    for (controllers, cloud) in clouds {
        let mut took = cloud.join().expect("measure the deaths");
        took.sort_by(f64::total_cmp);
        println!(
            "{controllers} controllers, {runs} deaths: median {:.2} s, worst {:.2} s (limit {LIMIT_SECONDS} s)",
            took[runs / 2],
            took[runs - 1]
        );
    }
}

fn deaths(controllers: usize, runs: usize) -> Vec<f64> {
    let mut cloud = NamespaceFleet::new(NODES, controllers).start();
    let death = |run: usize| {
        let node = format!("node-{}", 1 + run % NODES);
        let phase = RandomState::new().hash_one(run) % 1000;
        std::thread::sleep(Duration::from_millis(3000 + phase));
        let died_at = Instant::now();
        cloud.power_off(&node);
        cloud.wait_for_status("the dead host", |status| {
            let missing = missing_hosts(status);
            assert!(missing.iter().all(|it| it.ends_with(&node)), "{missing:?}");
            missing == [format!("host_dead {node}")]
        });
        let took = died_at.elapsed().as_secs_f64();
        cloud.set_links(&node, "up");
        cloud.spawn(&node, AGENT);
        cloud.wait_until_healthy();
        took
    };
    (0..runs).map(death).collect()
}
