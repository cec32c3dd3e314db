//! Runs one power loss from start to end.

use std::thread::sleep;
use std::time::Duration;

use ceilometer_ha::standalone::demo::SharedCloud;
use ha_decider_core::coverage::HOST_KIND;
use ha_support::clock;

use crate::agents::Agents;
use crate::cloud::{self, HOSTS, guests_down};
use crate::controller::Controller;
use crate::costs::{Costs, Counters};
use crate::devices::Devices;
use crate::openstack::OpenStack;
use crate::support::loopback::Loopback;
use crate::support::wait_within;

/// How long the idle cloud is measured. It ends before the next coverage report, which a failover postpones too.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// How long Ceph keeps the sessions of dead clients. The default is 300 s. The decider must see them once, and first
/// looks after a minute.
const SESSION_TIMEOUT: Duration = Duration::from_secs(80);

const START_LIMIT: Duration = Duration::from_secs(180);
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

/// The fields are dropped in order, so the agents stop before the collector.
struct Region {
    _agents: Agents,
    controller: Controller,
    openstack: OpenStack,
    devices: Devices,
    cloud: SharedCloud,
    _site: Loopback,
}

impl Outage {
    /// Panics if a guest is not recovered.
    pub(crate) fn run(self) -> Outcome {
        let region = Region::start(self.guests_per_host);
        let first_token = region.controller.lease_token();
        let before_idle = region.counters();
        sleep(IDLE_PERIOD);
        let idle = region.counters().since(&before_idle);

        let failed_at = clock::now();
        region.cut_power(self.failed_hosts);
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

impl Region {
    /// Starts everything, and waits until the decider has checked all devices and published its coverage report.
    fn start(guests_per_host: usize) -> Region {
        let site = Loopback::new();
        let cloud = cloud::build(guests_per_host, clock::utc());
        let devices = Devices::install(&site.path("devices"), &cloud);
        let cloud = SharedCloud::new(cloud);
        let openstack = OpenStack::start(&cloud);
        let controller = Controller::start(&site, &devices, &openstack.clouds_yaml());
        let agents = Agents::start(&site, &cloud);
        let protected_hosts = format!(
            "SELECT name FROM ha_decider_data WHERE kind = '{HOST_KIND}' \
             AND JSON_VALUE(body, '$.protection') = 'protected'"
        );
        wait_within(
            START_LIMIT,
            "all hosts to be protected",
            || match controller.database.sql(&protected_hosts).len() {
                HOSTS => Ok(()),
                count => Err(format!("only {count} are")),
            },
        );
        Region {
            _agents: agents,
            controller,
            openstack,
            devices,
            cloud,
            _site: site,
        }
    }

    fn cut_power(&self, hosts: usize) {
        let mut cloud = self.cloud.lock();
        for index in 0..hosts {
            let name = cloud.hosts[index].name.clone();
            cloud.set_power(&name, false);
            self.devices.cut_bmc_power(&cloud.hosts[index]);
        }
    }

    fn counters(&self) -> Counters {
        Counters::read(&self.controller, &self.openstack)
    }
}
