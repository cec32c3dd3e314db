//! Measures what the audit of a large cloud asks of Nova, and whether it delays a failover.
//!
//! The decider is new, so it has yet to read the action history of every stopped instance. Meanwhile, hosts with few
//! guests lose their power: in turn between two audits, and just before the listing of an audit ends.

use std::time::{Duration, Instant};

use ha_support::clock;

use crate::cloud;
use crate::region::Region;
use crate::support::loopback::Daemon;
use crate::support::wait_within;

const LARGE_HOSTS: usize = 400;
const GUESTS_PER_LARGE_HOST: usize = 125;
const INSTANCES: usize = LARGE_HOSTS * GUESTS_PER_LARGE_HOST;
const STOPPED_EVERY: usize = 10;

/// How long a page of 1,000 instances takes. A real Nova needs longer.
const PAGE_LATENCY: Duration = Duration::from_secs(1);

const AUDITS: usize = 2;
/// The failovers between two audits and during one.
const SMALL_HOSTS: usize = 2 * AUDITS;
/// The decider acts four seconds after a power loss. By then it is at work on the whole listing.
const PAGES_BEFORE_THE_FAULT: usize = INSTANCES / 1000 - 2;

const REQUESTS_PER_SECOND_MAX: f64 = 2.0;
/// How long after its last page an audit and its coverage report are over.
const QUIET: Duration = Duration::from_secs(15);
const LIMIT: Duration = Duration::from_secs(420);

/// Returns whether the audits have kept to their rate, and no operator was called.
pub(crate) fn measure() -> bool {
    println!("{INSTANCES} instances on {LARGE_HOSTS} hosts; every {STOPPED_EVERY}th is stopped");
    let counts = [
        vec![1; SMALL_HOSTS],
        vec![GUESTS_PER_LARGE_HOST; LARGE_HOSTS],
    ];
    let mut cloud = cloud::build(&counts.concat(), clock::utc());
    for guest in cloud.instances[SMALL_HOSTS..]
        .iter_mut()
        .step_by(STOPPED_EVERY)
    {
        guest.vm_state = "stopped";
    }
    // The requests that name one of these belong to a failover.
    let small_guests = cloud.instances[..SMALL_HOSTS].iter();
    let names: Vec<String> = small_guests
        .flat_map(|guest| [guest.id.clone(), guest.host.clone()])
        .collect();
    let region = Region::start(cloud, PAGE_LATENCY);

    let mut is_within_limit = true;
    for audit in 0..AUDITS {
        let began = Instant::now();
        let between = fail_over(&region, 2 * audit);
        wait_for_end_of_listing(&region, began);
        let during = fail_over(&region, 2 * audit + 1);
        // The next failover must not meet the end of this audit.
        let is_quiet = || {
            region
                .openstack
                .calls_after(Instant::now().checked_sub(QUIET).unwrap())
                .iter()
                .all(|call| !call.is_page())
        };
        wait_within(LIMIT, "the audit to end", || {
            is_quiet().then_some(()).ok_or_else(String::new)
        });
        println!(
            "  evacuation requested after {between:.1?} between audits, and {during:.1?} during one"
        );

        let mut calls = region.openstack.calls_after(began);
        calls.retain(|call| {
            let target = &call.target;
            let is_of_failover = names.iter().any(|name| target.contains(name));
            target.starts_with("/v2.1/") && !target.contains("/os-services") && !is_of_failover
        });
        let rate = calls.len() as f64 / began.elapsed().as_secs_f64();
        println!(
            "  {} requests to Nova in {:.0?}, or {rate:.2} a second (limit {REQUESTS_PER_SECOND_MAX})",
            calls.len(),
            began.elapsed()
        );
        is_within_limit &= rate <= REQUESTS_PER_SECOND_MAX;
    }
    let metrics = region.site.scrape(Daemon::Decider);
    let is_shown =
        |line: &&str| line.contains("decider_guests{") || line.contains("pass_duration_seconds_");
    for line in metrics.lines().filter(is_shown) {
        println!("  {line}");
    }
    let needs = region.controller.needs();
    println!("  needs raised: {needs:?}");
    is_within_limit && needs.is_empty()
}

/// Cuts the power of a small host, whose BMC keeps answering. Returns the time until its guest's evacuation is requested.
fn fail_over(region: &Region, index: usize) -> Duration {
    let mut cloud = region.cloud.lock();
    let guest = cloud.instances[index].clone();
    cloud.set_power(&guest.host, false);
    region.devices.report_off(&cloud.hosts[index]);
    drop(cloud);
    let failed_at = Instant::now();
    let has_task = || region.cloud.lock().instances[index].task_state.is_some();
    wait_within(LIMIT, "the evacuation", || {
        has_task().then_some(()).ok_or_else(String::new)
    });
    // The earlier requests of this kind have only tested the decider's rights.
    let action = format!("/servers/{}/action", guest.id);
    let calls = region.openstack.calls_after(failed_at);
    let request = calls.iter().rfind(|call| call.target.ends_with(&action));
    request.unwrap().at - failed_at
}

fn wait_for_end_of_listing(region: &Region, since: Instant) {
    wait_within(LIMIT, "the next listing", || {
        let calls = region.openstack.calls_after(since);
        let found = calls.iter().filter(|call| call.is_page()).count();
        (found >= PAGES_BEFORE_THE_FAULT)
            .then_some(())
            .ok_or(format!("{found} pages"))
    });
}
