//! Times every reading command, route and page, with 100 and 1,000 hosts, in a new cloud and after a year.
//!
//! `cargo bench --bench reading` runs on both engines; `-- sqlite` or `-- mariadb` picks one. Two numbers replace the
//! sizes. Each figure that exceeds a limit is marked, and makes the benchmark fail.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

mod interfaces;
#[allow(dead_code)] // only the rack's benchmark counts the requests
#[path = "../rack/openstack.rs"]
mod openstack;
mod past;
mod region;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::env;
use std::process::ExitCode;

use crate::interfaces::{Cost, INTERFACES, Interface, Scope};
use crate::region::{Plan, Region};

const MEGABYTES_MAX: f64 = 100.0;
const GROWTH_WITH_AGE_MAX: f64 = 2.0;

/// A shorter time counts as this long in a ratio, because the machine's other work delays any answer by as much.
const NOISE_SECONDS: f64 = 0.02;

fn main() -> ExitCode {
    let mut numbers = env::args().filter_map(|word| word.parse().ok());
    let sizes = [100, 1000].map(|default| numbers.next().unwrap_or(default));
    let has = |word: &str| env::args().any(|argument| argument == word);
    let mut misses = 0;
    for (engine, other) in [("sqlite", "mariadb"), ("mariadb", "sqlite")] {
        if has(other) && !has(engine) {
            continue;
        }
        let [small, large] = sizes.map(|hosts| measure_new_and_old(engine, hosts));
        println!(
            "{engine}: ms with {sizes:?} hosts, each new and after a year; MB with the larger"
        );
        for (index, interface) in INTERFACES.iter().enumerate() {
            misses += print_row(interface, small[index], large[index]);
        }
    }
    println!("{misses} limits exceeded");
    ExitCode::from(u8::from(misses > 0))
}

/// Returns each interface's cost in a new cloud, and after a year.
fn measure_new_and_old(engine: &str, hosts: usize) -> Vec<[Cost; 2]> {
    eprintln!("{engine}: starting {hosts} hosts");
    let plan = Plan {
        hosts,
        cut: hosts.div_ceil(100),
        cut_after: 10,
        webhook_url: None,
    };
    let region = Region::start(engine, &plan);
    region.wait_until_settled();
    eprintln!("{engine}: measuring");
    let new = interfaces::measure_all(&region);
    eprintln!("{engine}: adding a year");
    region.add_a_year();
    eprintln!("{engine}: measuring");
    let old = interfaces::measure_all(&region);
    new.into_iter().zip(old).map(Into::into).collect()
}

/// Returns the number of limits that the interface exceeds.
fn print_row(interface: &Interface, small: [Cost; 2], large: [Cost; 2]) -> usize {
    let growth = |from: Cost, to: Cost| to.seconds / from.seconds.max(NOISE_SECONDS);
    let with_size = growth(small[0], large[0]).max(growth(small[1], large[1]));
    let with_age = growth(small[0], small[1]).max(growth(large[0], large[1]));
    let megabytes = large[0].megabytes.max(large[1].megabytes);
    let (seconds_max, with_size_max) = match interface.scope {
        Scope::Single => (0.1, 2.0),
        Scope::Overview => (0.4, 12.0),
        Scope::Other => (1.0, 12.0),
        Scope::Export => (2.0, 12.0),
    };
    let is_slow = large.iter().any(|cost| cost.seconds > seconds_max);
    let limits = [
        ("TIME", is_slow),
        ("MEMORY", megabytes > MEGABYTES_MAX),
        ("SIZE", with_size > with_size_max),
        ("AGE", with_age > GROWTH_WITH_AGE_MAX),
    ];
    let missed: Vec<&str> = limits
        .iter()
        .filter(|(_, is_missed)| *is_missed)
        .map(|(name, _)| *name)
        .collect();
    let times = small.iter().chain(&large);
    let times = String::from_iter(times.map(|cost| format!("{:6.0}", cost.seconds * 1000.0)));
    println!(
        "  {:<56}{times} {megabytes:4.0} MB {}",
        interface.line,
        missed.join(" ")
    );
    missed.len()
}
