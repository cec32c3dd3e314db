//! Simulates the observers that probe the simulated hosts.
//!
//! An *observer* is an agent that pings the hosts from another machine, and reports whether each of them answers. The
//! simulation sends no pings: it is told the results, and only publishes them. A *frame* is one signed datagram.

use std::net::Ipv4Addr;
use std::time::Duration;

use ha_app::Stop;
use ha_app::sender::CommandPublishers;
use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Sample};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;
use ha_wire::Signing;

use super::shipped::Probed;
use super::template::FrameTemplate;
use super::{FIRST_ADDRESS, FleetArgs, INSTANCES_EVERY, rounds_between, shipped};

/// When a host stops answering, the observers first report no result for it for this long. After that, they report it
/// as unreachable.
pub(super) const UNDECIDED: Duration = Duration::from_secs(3);

pub(super) struct SimulatedObserver {
    name: String,
    number: u32,
    emitter: Emitter,
    signing: Signing,
    /// The results of the latest round, and a template for repeating it.
    latest: Option<(Vec<Probed>, FrameTemplate)>,
}

impl SimulatedObserver {
    pub(super) fn new(number: u32, signing: &Signing) -> Self {
        let name = format!("simulated-observer-{number}");
        SimulatedObserver {
            emitter: Emitter::new(&name, clock::utc().unix_millis(), Metadata::new()),
            signing: signing.clone().ready_for(&name),
            name,
            number,
            latest: None,
        }
    }

    /// Sends one round: a heartbeat, the results of probing `hosts` and, in some rounds, the observer's host details.
    pub(super) fn send(
        &mut self,
        fleet: &FleetArgs,
        round: u32,
        hosts: &[Probed],
        sending: &mut CommandPublishers,
        stop: &Stop,
    ) {
        // Send as this observer. The hosts' addresses count up from `FIRST_ADDRESS`, and the observers' count down.
        sending.pretend(
            &self.signing,
            Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() - self.number),
        );
        let is_observer = true;
        let heartbeat = shipped::heartbeat(&self.name, is_observer, clock::utc());
        sending.send(&self.emit(fleet.interval, vec![heartbeat]), stop);
        self.send_probe_results(fleet, hosts, sending, stop);
        if round.is_multiple_of(rounds_between(INSTANCES_EVERY, fleet.interval)) {
            // The number determines the reported addresses. Observers count down from the top, and hosts up from 1.
            let details = shipped::host_info(&self.name, u32::MAX - self.number, clock::utc());
            sending.send(&self.emit(INSTANCES_EVERY, vec![details]), stop);
        }
    }

    /// Sends the results of probing `hosts`. While they stay the same, the frames are derived from the previous ones,
    /// which is cheaper than encoding them again.
    fn send_probe_results(
        &mut self,
        fleet: &FleetArgs,
        hosts: &[Probed],
        sending: &mut CommandPublishers,
        stop: &Stop,
    ) {
        if let Some((previous_results, template)) = &self.latest
            && previous_results == hosts
            && let Some((frames, _)) = template.next(&self.emitter, &self.signing, clock::utc())
        {
            sending.send_frames(frames);
            return;
        }
        let polls = [self.emit(fleet.interval, shipped::probes(hosts, clock::utc()))];
        sending.send_together(&polls, stop);
        self.latest = sending
            .frames(&polls)
            .map(|frames| (hosts.to_vec(), FrameTemplate::new(frames, &polls)));
    }

    /// Turns samples into readings with the observer's identity and its next sequence numbers.
    fn emit(&self, interval: Duration, samples: Vec<Sample>) -> Batch {
        let mut batch = Batch::from([]);
        self.emitter
            .emit(interval, samples, |readings| batch = readings.into());
        batch
    }
}
