//! Times how long the state takes to become current after a fast start of all hosts, and after a database outage.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Run;
use crate::controllers::Controllers;

const START: Duration = Duration::from_secs(30);
const OUTAGE: Duration = Duration::from_secs(120);
const GIVE_UP_AFTER: Duration = Duration::from_secs(180);

pub(super) fn measure(run: Run) {
    let mut controllers = Controllers::start(run.backend, run.collectors, false);
    let options = format!("{} --for 86400 --ramp {}", run.fleet(), START.as_secs());
    let _fleet = controllers.start_fleet(&options);
    sleep(START);
    time_recovery(&controllers, run.hosts, "the last host started");
    controllers.backend.interrupt(&controllers.sites[0], OUTAGE);
    time_recovery(&controllers, run.hosts, "the database returned");
    println!(
        "  peak memory in MB: {:?}; dropped {}",
        controllers.peak_memory(),
        controllers.losses()
    );
}

/// The state is current when every host's storage reading and instance list are valid.
fn time_recovery(controllers: &Controllers, hosts: u32, event: &str) {
    let began = Instant::now();
    for meter in ["storage_connectivity", "instance.round"] {
        let valid = format!(
            "SELECT count(*) FROM ha_present WHERE meter = '{meter}' AND verdict <> 'unknown'"
        );
        let count = loop {
            let count = controllers.number(&valid);
            if count >= hosts.into() || began.elapsed() > GIVE_UP_AFTER {
                break count;
            }
            sleep(Duration::from_secs(3));
        };
        println!(
            "  {meter} of {count} hosts is current {} s after {event}",
            began.elapsed().as_secs()
        );
    }
}
