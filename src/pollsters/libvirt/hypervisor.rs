//! Produces `hypervisor.connectivity` by sending libvirtd a minimal request over a dedicated connection.
//!
//! A pending request carries over to the next round, so the polling interval can be shorter than the timeout.

use std::time::{Duration, Instant};

use super::super::{Context, Pollster, failed};
use super::link::{LibvirtLink, Pending};
use super::sys::LibvirtConnection;
use crate::clock;
use crate::model::{FailReason, Sample, meters};

/// The pollster's name.
pub const NAME: &str = "hypervisor";

/// The share of an interval that a round may wait.
const PATIENCE: f64 = 0.8;

/// Asks libvirt whether it lives.
pub struct Hypervisor {
    host: String,
    link: LibvirtLink,
    pending: Option<Pending<()>>,
    patience: Duration,
}

impl Hypervisor {
    /// A pollster for the libvirt of `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        Hypervisor {
            host: context.settings.host.clone(),
            link: LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory),
            pending: None,
            patience: context.interval.mul_f64(PATIENCE),
        }
    }

    /// Whether it answers; None while the question is open.
    fn ask(&mut self) -> Option<Result<(), FailReason>> {
        let until = clock::now() + self.patience;
        let open = self.pending.take().map(Ok);
        let pending = match open.unwrap_or_else(|| self.link.begin(LibvirtConnection::ping)) {
            Ok(pending) => pending,
            Err(reason) => return Some(Err(reason)),
        };
        let answer = self.link.finish(&pending, until);
        self.pending = Some(pending).filter(|_| answer.is_none());
        answer
    }
}

impl Pollster for Hypervisor {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let meter = meters::HYPERVISOR_CONNECTIVITY;
        let volume = match self.ask() {
            None => return Vec::new(),
            Some(Ok(())) => 1,
            Some(Err(FailReason::HypervisorSilent)) => 0,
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
