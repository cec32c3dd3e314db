//! Compares what one, two and three collectors and their servers cost for an unchanged fleet, and times a takeover.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Run;
use crate::controllers::{Controllers, with_cores};

/// How long the hosts are watched after a collector was killed.
const TAKEOVER: Duration = Duration::from_secs(12);

pub(super) fn measure(run: Run) {
    let mut of_one = None;
    for count in 1..=3 {
        let mut controllers = Controllers::start(run.backend, count, false);
        let _fleet = controllers.start_fleet(&format!("{} --for 86400 --ramp 10", run.fleet()));
        // Each instance's first sample adds a resource, as do each host and its two gateways.
        let resources = u64::from(run.hosts) * u64::from(run.instances + 3);
        while controllers.number("SELECT count(DISTINCT resource_id) FROM resource") < resources {
            sleep(Duration::from_secs(5));
        }
        // The dashboard is still reading the new hosts.
        sleep(Duration::from_secs(15));
        let groups = [controllers.collector_pids(), controllers.backend.pids()];
        let ((), [collectors, servers]) =
            with_cores(&groups, || sleep(Duration::from_secs(run.seconds.into())));
        let total = collectors + servers;
        println!(
            "  {count}: collectors {collectors:.3} + servers {servers:.3} = {total:.3} cores, {:.2} times one; dropped {}",
            total / *of_one.get_or_insert(total),
            controllers.losses()
        );
        if count > 1 {
            kill_main_owner(&mut controllers);
        }
    }
}

fn kill_main_owner(controllers: &mut Controllers) {
    let owned =
        |number| format!("SELECT count(*) FROM ha_observer WHERE collector LIKE 'ctl-{number}:%'");
    let shares = (0..controllers.collectors.len()).map(|it| (controllers.number(&owned(it)), it));
    let (hosts, number) = shares.max().unwrap();
    controllers.collectors.remove(number).kill();
    let began = Instant::now();
    let (mut all_up_at, mut longest, mut silent) = (began, Duration::ZERO, 0);
    while began.elapsed() < TAKEOVER {
        // 0 if all hosts are up, 1 if some are unknown, and 2 if any is silent or dead.
        let worst =
            "SELECT max(CASE state WHEN 'up' THEN 0 WHEN 'unknown' THEN 1 ELSE 2 END) FROM ha_host";
        match controllers.number(worst) {
            0 => all_up_at = Instant::now(),
            worst => {
                longest = longest.max(all_up_at.elapsed());
                silent += u32::from(worst == 2);
            }
        }
        sleep(Duration::from_millis(100));
    }
    println!(
        "     after the owner of {hosts} hosts was killed, some were unknown for {:.1} s; {silent} polls found one silent",
        longest.as_secs_f64()
    );
}
