//! Produces `hypervisor.connectivity` by sending libvirtd a minimal request over a dedicated connection.
//!
//! A pending request carries over to the next round, so the polling interval can be shorter than the timeout.

use std::time::{Duration, Instant};

use ha_model::{FailReason, Sample, meters};
use ha_support::clock;

use super::super::{Context, Pollster, failed};
use super::link::{LibvirtLink, Pending};
use super::sys::LibvirtConnection;

/// The pollster's name.
pub const NAME: &str = "hypervisor";

/// The fraction of the polling interval for which a round waits for a response.
const WAIT_FRACTION: f64 = 0.8;

/// Checks whether libvirtd responds.
pub struct Hypervisor {
    host: String,
    link: LibvirtLink,
    /// The request that an earlier round sent and that has neither been answered nor timed out.
    pending: Option<Pending<()>>,
    /// How long one round waits for the response.
    max_wait: Duration,
}

impl Hypervisor {
    /// Creates a pollster for the libvirt at `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        Hypervisor {
            host: context.settings.host.clone(),
            link: LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory),
            pending: None,
            max_wait: context.interval.mul_f64(WAIT_FRACTION),
        }
    }

    /// Pings libvirtd, or goes on waiting for the previous ping. Returns `None` while the request is still pending.
    fn check(&mut self) -> Option<Result<(), FailReason>> {
        let until = clock::now() + self.max_wait;
        let pending = match self.pending.take() {
            Some(pending) => pending,
            None => match self.link.begin(LibvirtConnection::ping) {
                Ok(pending) => pending,
                Err(reason) => return Some(Err(reason)),
            },
        };
        let answer = self.link.finish(&pending, until);
        if answer.is_none() {
            self.pending = Some(pending);
        }
        answer
    }
}

impl Pollster for Hypervisor {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let meter = meters::HYPERVISOR_CONNECTIVITY;
        let volume = match self.check() {
            // The request is still pending, so a later round reports its result.
            None => return Vec::new(),
            Some(Ok(())) => 1,
            Some(Err(FailReason::HypervisorSilent)) => 0,
            // Any other failure does not show that libvirtd is down, so the state is unknown.
            Some(Err(reason)) => {
                return vec![failed(&self.host, &meter.name, reason, clock::utc())];
            }
        };
        vec![Sample::of_host(meter, volume, &self.host, clock::utc())]
    }

    fn record(&mut self, labels: [&str; 2]) {
        self.link.record(labels);
    }
}
