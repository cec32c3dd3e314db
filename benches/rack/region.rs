//! Starts the real programs together with the simulated agents, OpenStack and devices.

use std::time::Duration;

use ceilometer_ha::standalone::demo::{Cloud, SharedCloud};
use ha_decider_core::coverage::HOST_KIND;

use crate::agents::Agents;
use crate::controller::Controller;
use crate::costs::Counters;
use crate::devices::Devices;
use crate::openstack::OpenStack;
use crate::support::loopback::Loopback;
use crate::support::wait_within;

const START_LIMIT: Duration = Duration::from_secs(600);

/// The fields are dropped in order, so the agents stop before the collector.
pub(crate) struct Region {
    _agents: Agents,
    pub(crate) controller: Controller,
    pub(crate) openstack: OpenStack,
    pub(crate) devices: Devices,
    pub(crate) cloud: SharedCloud,
    pub(crate) site: Loopback,
}

impl Region {
    /// Starts everything, and waits until the decider has checked all devices and published its coverage report.
    pub(crate) fn start(cloud: Cloud, page_latency: Duration) -> Region {
        let site = Loopback::new();
        let hosts = cloud.hosts.len();
        let devices = Devices::install(&site.path("devices"), &cloud);
        let cloud = SharedCloud::new(cloud);
        let openstack = OpenStack::start(&cloud, page_latency);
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
                count if count == hosts => Ok(()),
                count => Err(format!("only {count} are")),
            },
        );
        Region {
            _agents: agents,
            controller,
            openstack,
            devices,
            cloud,
            site,
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters::read(&self.controller, &self.openstack)
    }
}
