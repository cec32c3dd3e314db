//! Simulates years of random outages and failures in small clouds, with the default policy in `auto` mode.
//!
//! Faults arrive in bursts. Each burst runs second by second until the cloud is at rest, and the time until the next
//! one is skipped. A cloud in which a host was fenced is replaced by a new one.

mod episode;
mod mix;
mod tally;

use std::ops::RangeInclusive;

use fastrand::Rng;

use self::episode::Episode;
pub(crate) use self::mix::Mix;
use self::mix::{RACK, whole_seconds};
pub(crate) use self::tally::Tally;
use super::world::trace::Trace;
use super::world::{Seconds, World};

const YEAR: f64 = 365.25 * 86_400.0;
/// The numbers of compute hosts. Each cloud also has two controllers, which probe and run a decider each.
const SIZES: [usize; 2] = [8, 16];
/// How long a cloud runs before a burst, so that the burst meets every phase of the decider's polling of Nova.
const LEAD_IN: RangeInclusive<Seconds> = 3..=32;

/// Simulates at least this many host-years. The same arguments give the same result.
pub(crate) fn simulate(seed: u64, mix: Mix, host_years: f64) -> Tally {
    println!("seed {seed}, {} mix: {mix:?}", mix.name);
    let (mut rng, mut tally) = (Rng::with_seed(seed), Tally::default());
    for size in SIZES {
        let hosts = Vec::from_iter((1..=size).map(|number| format!("n{number:02}")));
        let (new, end) = (
            new_cloud(&hosts),
            tally.host_years + host_years / SIZES.len() as f64,
        );
        let bursts_per_year = mix.total_per_year(size) * (1.0 - mix.coincidence);
        let mut world = new.clone();
        while tally.host_years < end {
            let years = -(1.0 - rng.f64()).ln() / bursts_per_year;
            tally.host_years += years * size as f64;
            world.skip(whole_seconds(years * YEAR));
            let mut at = world.now() + rng.i64(LEAD_IN);
            let mut faults = vec![(at, mix.draw(&mut rng, &hosts))];
            while rng.f64() < mix.coincidence {
                at += rng.i64(0..=60);
                faults.push((at, mix.draw(&mut rng, &hosts)));
            }
            for (_, fault) in &faults {
                *tally.faults.entry(fault.kind.name).or_default() += 1;
            }
            if !Episode::new(&mut world, faults).run(&mut tally) {
                world = new.clone();
            }
        }
    }
    tally
}

fn new_cloud(hosts: &[String]) -> World {
    let mut lines = vec!["c1,c2 controller".to_owned(), "c1,c2 decider".to_owned()];
    for (index, host) in hosts.iter().enumerate() {
        lines.push(format!("{host} compute"));
        lines.push(format!("{host} domains rack=r{}", index / RACK));
        lines.push(format!("{host} levels bmc,pdu"));
        lines.push(format!("vm-{host}-a,vm-{host}-b on {host}"));
    }
    let mut trace = Trace::default();
    let mut world = World::new(lines.iter().map(String::as_str), &mut trace);
    world.is_thorough = false;
    for host in hosts {
        world.schedule(0, &format!("operator confirm-identity {host}"));
    }
    while world.now() < 0 || !world.calls.is_empty() {
        world.tick(&mut trace);
    }
    world
}
