//! Runs one power loss from start to end.

use std::thread::sleep;
use std::time::Duration;

use ha_support::clock;

use crate::cloud::{self, guests_down};
use crate::costs::Costs;
use crate::openstack::LATENCY;
use crate::region::Region;
use crate::support::wait_within;

pub(crate) const HOSTS: usize = 60;

/// How long the idle cloud is measured. It ends before the next coverage report, which a failover postpones too.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// How long Ceph keeps the sessions of dead clients. The default is 300 s. The decider must see them once, and first
/// looks after a minute.
const SESSION_TIMEOUT: Duration = Duration::from_secs(80);

const STAGE_LIMIT: Duration = Duration::from_secs(900);

/// The size of a power loss.
#[derive(Clone, Copy)]
pub(crate) struct Outage {
    pub(crate) failed_hosts: usize,
    /// The number of guests on every host, including those that keep their power.
    pub(crate) guests_per_host: usize,
}

pub(crate) struct Outcome {
    /// The times from the power loss until the first fence, and until the last guest ran.
    pub(crate) fenced_after: Duration,
    pub(crate) running_after: Duration,
    pub(crate) needs: Vec<String>,
    pub(crate) lease_changes: u64,
    /// The costs from the first fence until every incident was `evacuated`.
    pub(crate) costs: Costs,
}

impl Outage {
    /// Panics if a guest is not recovered.
    pub(crate) fn run(self) -> Outcome {
        let cloud = cloud::build(&[self.guests_per_host; HOSTS], clock::utc());
        let region = Region::start(cloud, LATENCY);
        let first_token = region.controller.lease_token();
        let before_idle = region.counters();
        sleep(IDLE_PERIOD);
        let idle = region.counters().since(&before_idle);

        let failed_at = clock::now();
        cut_power(&region, self.failed_hosts);
        let guests = guests_down(&region.cloud.lock());
        let mut sessions_end_at = Some(failed_at + SESSION_TIMEOUT);
        wait_within(STAGE_LIMIT, "the first fence", || {
            if sessions_end_at.take_if(|at| clock::now() >= *at).is_some() {
                region.devices.update_sessions(&region.cloud.lock());
            }
            let is_fenced = region.devices.is_any_host_blocklisted();
            is_fenced.then_some(()).ok_or_else(String::new)
        });
        let fenced_after = failed_at.elapsed();
        let at_first_fence = region.counters();

        wait_within(STAGE_LIMIT, "all guests to run", || {
            match guests_down(&region.cloud.lock()) {
                0 => Ok(()),
                count => Err(format!("{count} are down")),
            }
        });
        let running_after = failed_at.elapsed();
        wait_within(
            STAGE_LIMIT,
            "all incidents to be evacuated",
            || match region.controller.incidents_in("evacuated") {
                count if count == self.failed_hosts => Ok(()),
                count => Err(format!("only {count} are")),
            },
        );
        let failover = region.counters().since(&at_first_fence);
        Outcome {
            fenced_after,
            running_after,
            needs: region.controller.needs(),
            lease_changes: region.controller.lease_token() - first_token,
            costs: Costs {
                guests,
                idle,
                failover,
            },
        }
    }
}

/// The first hosts lose their power together with their BMCs.
fn cut_power(region: &Region, hosts: usize) {
    let mut cloud = region.cloud.lock();
    for index in 0..hosts {
        let name = cloud.hosts[index].name.clone();
        cloud.set_power(&name, false);
        region.devices.cut_bmc_power(&cloud.hosts[index]);
    }
}
