//! Simulates years of outages and failures in clouds of 2 to 40 hosts, with the playbook's policy in `auto` mode.
//!
//! Faults arrive in bursts. Each burst is simulated second by second until an operator has repaired the cloud. The idle
//! time until the next burst is skipped. Each cloud keeps its records for about a hundred failures before it is
//! replaced.

mod downtime;
mod downtime_rules;
mod episode;
mod excuses;
mod fence_obstacles;
mod first_fences;
mod history;
mod kinds;
mod mix;
mod notice;
mod operator;
mod oracle;
mod power_offs;
mod runbook;
mod second_writer;
mod tally;
mod truth;

use std::ops::RangeInclusive;

use fastrand::Rng;

use self::episode::Episode;
use self::kinds::KINDS;
pub use self::mix::Mix;
use self::mix::{Fault, whole_seconds};
pub use self::tally::Tally;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

const YEAR: f64 = 365.25 * 86_400.0;
/// The number of compute hosts in a large cloud. Two controllers probe them, and run a decider each.
const HOSTS: usize = 40;
/// A cloud is replaced once it has had as many failures as this many years at the ordinary rate would cause. Nova's
/// accumulated records would otherwise slow the simulation down.
const CLOUD_LIFETIME_YEARS: f64 = 10.0;
/// How long a cloud runs before a burst of faults. The time is random, so that bursts start at every point of the
/// decider's Nova polling cycle.
const LEAD_IN: RangeInclusive<Seconds> = 3..=32;

/// How many compute hosts a cloud has, and how they can be fenced.
#[derive(Debug, Clone, Copy)]
pub struct Site {
    pub name: &'static str,
    pub hosts: usize,
    /// The script lines that describe each host, without the host's name, such as `levels bmc,pdu`.
    host_properties: &'static [&'static str],
}

impl Site {
    /// Each host can be powered off through its BMC and through its PDU outlets.
    pub const OUTLETS: Site = Site::new("outlets", &["levels bmc,pdu"]);
    /// The hosts can be fenced by Ceph's blocklist. They have a BMC, have a BMC and run Ceph too, or have no BMC.
    pub const WITH_BLOCKLIST: [Site; 3] = [
        Site::new("bmc-only", &["ceph-level", "ceph-login"]),
        Site::new(
            "converged",
            &["ceph-level", "ceph-login", "runs-ceph", "roles storage"],
        ),
        Site::new("bmc-less", &["levels none", "ceph-level", "ceph-login"]),
    ];

    /// Three racks, so the loss of one is a mass failure. Only these hosts are tagged with their rack.
    pub const RACKS: Site = Site {
        hosts: 3 * mix::RACK_SIZE,
        ..Site::new("racks", &["ceph-level", "ceph-login", "domains rack=RACK"])
    };

    pub const SMALL: [Site; 2] = [
        Site {
            hosts: 2,
            ..Site::new("two-hosts", &["levels bmc,pdu"])
        },
        Site {
            hosts: 3,
            ..Site::new("three-hosts", &["ceph-level", "ceph-login"])
        },
    ];

    fn host_names(self) -> Vec<String> {
        let numbers = 1..=self.hosts;
        numbers.map(|number| format!("n{number:02}")).collect()
    }

    const fn new(name: &'static str, host_properties: &'static [&'static str]) -> Site {
        Site {
            name,
            hosts: HOSTS,
            host_properties,
        }
    }
}

/// Simulates at least this many host-years. The same arguments give the same result.
pub fn simulate(seed: u64, site: Site, mix: Mix, host_years: f64) -> Tally {
    println!(
        "seed {seed}, {} cloud, {} mix: {mix:?}",
        site.name, mix.name
    );
    let mut rng = Rng::with_seed(seed);
    let mut tally = Tally::default();
    let hosts = site.host_names();
    // A burst has `1 / (1 - coincidence)` faults on average, so there are fewer bursts than faults.
    let bursts_per_year = mix.total_per_year(site.hosts) * (1.0 - mix.coincidence);
    let fresh = new_cloud(site, &hosts);
    let mut world = fresh.clone();
    let mut age = 0.0;
    while tally.host_years < host_years {
        // Each burst has its own random generator, so that a seed gives the same faults after a change of the rules.
        let mut rng = rng.fork();
        // The time until the next burst has an exponential distribution.
        let years = -(1.0 - rng.f64()).ln() / bursts_per_year;
        tally.host_years += years * site.hosts as f64;
        // A mix with more failures fills Nova's records sooner.
        age += years * mix.failure_factor;
        world.skip(whole_seconds(years * YEAR));
        let faults = draw_burst(&mix, &mut rng, &hosts, &world);
        let is_repaired = run_burst(&mut world, faults, &mut rng, &mut tally);
        if !is_repaired || age >= CLOUD_LIFETIME_YEARS {
            world = fresh.clone();
            age = 0.0;
        }
    }
    tally
}

/// Runs each kind of fault once, alone and in a new cloud. A short simulation would miss the rare kinds.
pub fn simulate_each_kind(seed: u64, site: Site) -> Tally {
    println!("seed {seed}, {} cloud, each kind alone", site.name);
    let mix = Mix {
        activity: 0.0,
        ..Mix::HOSTILE
    };
    let mut rng = Rng::with_seed(seed);
    let mut tally = Tally::default();
    let hosts = site.host_names();
    let fresh = new_cloud(site, &hosts);
    for kind in KINDS {
        let mut rng = rng.fork();
        let mut world = fresh.clone();
        let at = world.now() + rng.i64(LEAD_IN);
        let fault = mix.draw_fault_of(kind, &mut rng, &hosts, &world.cloud);
        run_burst(&mut world, vec![(at, fault)], &mut rng, &mut tally);
    }
    tally
}

/// Draws a fault and those that coincide with it, each with its time.
fn draw_burst(mix: &Mix, rng: &mut Rng, hosts: &[String], world: &World) -> Vec<(Seconds, Fault)> {
    let mut at = world.now() + rng.i64(LEAD_IN);
    let mut faults = vec![(at, mix.draw(rng, hosts, &world.cloud))];
    while rng.f64() < mix.coincidence {
        // Half of the coinciding faults are spread over ten minutes, so that they can arrive while an incident is
        // waiting.
        let span = if rng.bool() { 60 } else { 600 };
        at += rng.i64(0..=span);
        faults.push((at, mix.draw(rng, hosts, &world.cloud)));
    }
    // A kind that must occur alone replaces the whole burst.
    match faults
        .iter()
        .position(|(_, fault)| fault.kind.is_never_combined)
    {
        Some(index) => vec![faults.swap_remove(index)],
        None => faults,
    }
}

/// Returns whether the cloud was fully repaired and no problem was found.
fn run_burst(
    world: &mut World,
    faults: Vec<(Seconds, Fault)>,
    rng: &mut Rng,
    tally: &mut Tally,
) -> bool {
    for (_, fault) in &faults {
        *tally.faults.entry(fault.kind.name).or_default() += 1;
    }
    Episode::new(world, faults).run(rng, tally)
}

/// Builds a cloud whose fence devices have been confirmed, and whose decider is idle.
fn new_cloud(site: Site, hosts: &[String]) -> World {
    let mut lines = vec![
        "c1,c2 controller".to_owned(),
        "c1,c2 decider".to_owned(),
        "policy drain_mode auto".to_owned(),
        "policy crash_restarts_per_hour 2".to_owned(),
    ];
    for (index, host) in hosts.iter().enumerate() {
        lines.extend(host_lines(site, index, host));
        lines.extend(instance_lines(index, host));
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

/// Describes a compute host. Every seventh has a slow BMC, and every ninth a slow boot. Every fourth, and all of a
/// small cloud, probe two storage paths. The BMCs have each restore policy in turn.
fn host_lines(site: Site, index: usize, host: &str) -> Vec<String> {
    let mut lines = vec![format!("{host} compute")];
    let rack = format!("r{}", index / mix::RACK_SIZE + 1);
    for property in site.host_properties {
        lines.push(format!("{host} {}", property.replace("RACK", &rack)));
    }
    lines.push(format!("{host} slots 3"));
    lines.push(format!("{host} cluster main"));
    if index % 4 == 1 || site.hosts < mix::RACK_SIZE {
        lines.push(format!("{host} probes iscsi://a:3260"));
        lines.push(format!("{host} probes iscsi://b:3260"));
    }
    let policy = ["always-on", "previous", "always-off"][index % 3];
    lines.push(format!("{host} restore-policy {policy}"));
    if index.is_multiple_of(7) {
        lines.push(format!("{host} bmc-slow"));
    }
    if index % 9 == 2 {
        lines.push(format!("{host} boot-time 270"));
    }
    lines
}

/// Describes a host's two instances, each with a port. Every fifth host has one with a local disk. Some are stopped,
/// suspended or in error, and some have a volume, a vTPM or a server group.
fn instance_lines(index: usize, host: &str) -> Vec<String> {
    let first = format!("vm-{host}-a");
    let second = format!("vm-{host}-b");
    let mut lines = vec![
        format!("{first},{second} on {host}"),
        format!("{first},{second} port"),
    ];
    if index.is_multiple_of(3) {
        lines.push(format!("{first} volume"));
    }
    if index.is_multiple_of(5) {
        lines.push(format!("{second} disks local:sda"));
    }
    match index % 10 {
        1 => lines.push(format!("{second} volume")),
        3 => lines.push(format!("{second} vtpm")),
        6 => lines.push(format!("{second} group {host} affinity")),
        7 | 8 => lines.push(format!("{second} group spread anti-affinity")),
        _ => {}
    }
    // Each row is a period, an instance and its state. For example, every sixth host has its first instance stopped.
    let inactive = [
        (6, &first, "stopped"),
        (13, &second, "error"),
        (17, &second, "suspended"),
    ];
    for (period, id, state) in inactive {
        if index % period == 2 {
            lines.push(format!("{id} unwanted"));
            lines.push(format!("{id} guest stopped"));
            lines.push(format!("{id} vm-state {state}"));
        }
    }
    lines
}
