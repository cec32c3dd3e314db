//! Prints the resource use and latencies of a fleet in which each kind of fault affects a few hosts, and whether the
//! database finally matches what was sent.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use ha_model::Secret;

use crate::backend::{Backend, inject_faults};
use crate::controllers::{Controllers, with_cores};
use crate::support::broker::TOPIC;
use crate::support::wait_for;
use crate::{Run, reader, timeline};

/// Maximum number of hosts that the reader polls. These are the hosts that lose their storage.
const WATCHED: u32 = 5;
/// Rate at which hosts start reporting to the new database. The ramp-up is capped at a quarter of the run.
const HOSTS_STARTED_PER_SECOND: f64 = 70.0;

pub(super) fn measure(run: Run, has_faults: bool) {
    let mut controllers = Controllers::start(run.backend, run.collectors, has_faults);
    let ramp =
        (f64::from(run.hosts) / HOSTS_STARTED_PER_SECOND).clamp(0.05, f64::from(run.seconds) / 4.0);
    let few = (run.hosts / 10).clamp(1, WATCHED);
    let mut fleet = controllers.start_fleet(&format!(
        "{} --manifest manifest.json --for {} --ramp {ramp} \
         --cut {few} --silent {few} --restart {few} --double {few} --lossy {few} --skewed {few}",
        run.fleet(),
        run.seconds
    ));
    let (joining, length) = (
        Duration::from_secs_f64(ramp),
        Duration::from_secs(run.seconds.into()),
    );
    let connection = Secret::new(controllers.backend.connection(&controllers.sites[0]));
    let reader = std::thread::spawn(move || reader::watch(&connection, few, joining, length));
    let middle = Instant::now() + length / 2;
    let (backend, sites) = (&mut controllers.backend, &controllers.sites);
    scope(|scope| {
        scope.spawn(|| timeline::print(sites, length / 2, Duration::ZERO));
        if has_faults {
            inject_faults(backend, &sites[0], length / 20);
        }
    });
    sleep(middle.saturating_duration_since(Instant::now()));
    let first_half = controllers.losses();
    let groups = [
        controllers.collector_pids(),
        controllers.backend.pids(),
        vec![fleet.pid()],
        vec![controllers.decider.pid()],
        vec![controllers.dashboard.pid()],
    ];
    let (seen, cores) = with_cores(&groups, || {
        let rest = (middle + length / 2).saturating_duration_since(Instant::now());
        timeline::print(&controllers.sites, rest, length.saturating_sub(rest));
        reader.join().unwrap()
    });
    wait_for("the fleet to end", || (!fleet.is_running()).then_some(()));

    println!(
        "  cores in the second half: collectors {:.3}, servers {:.3}, simulation {:.2}, decider {:.2}, dashboard {:.2}",
        cores[0], cores[1], cores[2], cores[3], cores[4]
    );
    let [decider, dashboard] =
        [&controllers.decider, &controllers.dashboard].map(|it| it.status("VmHWM") / 1024);
    println!(
        "  peak memory in MB: collectors {:?}, decider {decider}, dashboard {dashboard}",
        controllers.peak_memory()
    );
    println!("  {}\n  {seen}", fleet.log().lines().last().unwrap());
    let [incidents, slowest] = ["count(*)", "coalesce(max(opened_at - failed_at), 0)"]
        .map(|it| controllers.number(&format!("SELECT {it} FROM ha_incident")));
    println!(
        "  {incidents} incidents opened for {few} storage cuts, after {:.2} s at most",
        slowest as f64 / 1e6
    );
    println!(
        "  dropped in the first half: {first_half}; in all: {}",
        controllers.losses()
    );
    if let Backend::Rabbitmq(server) = &controllers.backend {
        let waiting = server.queue_length(&format!("{TOPIC}.sample")).unwrap();
        println!("  the history of {waiting} messages still waits in the broker");
    }
    let verified = controllers
        .compute_ha("simulate-fleet --verify manifest.json")
        .output()
        .unwrap();
    let output = [verified.stdout, verified.stderr].concat();
    for line in String::from_utf8_lossy(&output)
        .lines()
        .filter(|line| !line.starts_with("warning"))
    {
        println!("  {line}");
    }
}
