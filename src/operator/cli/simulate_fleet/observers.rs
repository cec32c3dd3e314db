//! Simulates the observers that probe the simulated hosts.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::{FIRST_ADDRESS, FleetArgs, INSTANCES_EVERY, rounds_between, shipped};
use crate::app::Stop;
use crate::app::sender::CommandPublishers;
use crate::config::pipeline::Emitter;
use crate::model::{Metadata, Sample};
use crate::support::clock;
use crate::transport::publisher::queue::Batch;
use crate::transport::wire::Signing;

/// How long an observer leaves a host that has stopped answering undecided.
pub(super) const UNDECIDED: Duration = Duration::from_secs(3);

pub(super) struct SimulatedObserver {
    name: String,
    number: u32,
    emitter: Emitter,
    signing: Signing,
}

impl SimulatedObserver {
    pub(super) fn new(number: u32, signing: &Signing) -> Self {
        let name = format!("simulated-observer-{number}");
        SimulatedObserver {
            emitter: Emitter::new(&name, clock::utc().unix_millis(), Metadata::new()),
            signing: signing.clone().ready_for(&name),
            name,
            number,
        }
    }

    /// Sends one round. See [`shipped::probes`] for `hosts`.
    pub(super) fn send(
        &self,
        (fleet, round): (&FleetArgs, u32),
        hosts: &[(String, u32, Option<bool>)],
        sending: &mut CommandPublishers,
        stop: &Stop,
    ) {
        sending.pretend(
            &self.signing,
            Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() - self.number),
        );
        let mut send = |interval, samples: Vec<Sample>| {
            self.emitter
                .emit(interval, samples, |it| sending.send(&Batch::from(it), stop));
        };
        send(
            fleet.interval,
            vec![shipped::heartbeat(&self.name, true, clock::utc())],
        );
        send(fleet.interval, shipped::probes(hosts, clock::utc()));
        if round % rounds_between(INSTANCES_EVERY, fleet.interval) == 0 {
            send(
                INSTANCES_EVERY,
                vec![shipped::host_info(
                    &self.name,
                    u32::MAX - self.number,
                    clock::utc(),
                )],
            );
        }
    }
}
