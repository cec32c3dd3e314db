//! Simulates the observers that probe the simulated hosts.
//!
//! The simulation sends no pings: it is told the results, and only publishes them.

use std::net::Ipv4Addr;
use std::time::Duration;

use ha_app::Stop;
use ha_app::sender::CommandPublishers;
use ha_config::pipeline::Emitter;
use ha_model::Metadata;
use ha_support::clock;
use ha_wire::Signing;

use super::shipped::ProbeResult;
use super::template::FrameTemplate;
use super::{FIRST_ADDRESS, FleetArgs, INSTANCES_EVERY, rounds_in, shipped};
use crate::cli::emit_batch;

/// When a host stops answering, the observers first report no result for it for this long. After that, they report it
/// as unreachable.
pub(super) const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

pub(super) struct SimulatedObserver {
    name: String,
    number: u32,
    emitter: Emitter,
    signing: Signing,
    previous_round: Option<PreviousRound>,
}

/// The probe results that an observer sent last, and a template for sending the same ones again.
struct PreviousRound {
    results: Vec<ProbeResult>,
    template: FrameTemplate,
}

impl SimulatedObserver {
    pub(super) fn new(number: u32, signing: &Signing) -> Self {
        let name = format!("simulated-observer-{number}");
        SimulatedObserver {
            emitter: Emitter::new(&name, clock::utc().unix_millis(), Metadata::new()),
            signing: signing.clone().ready_for(&name),
            name,
            number,
            previous_round: None,
        }
    }

    /// Sends one round: a heartbeat, the results of probing `hosts` and, in some rounds, the observer's host details.
    pub(super) fn send(
        &mut self,
        fleet: &FleetArgs,
        round: u32,
        hosts: &[ProbeResult],
        publishers: &mut CommandPublishers,
        stop: &Stop,
    ) {
        // The hosts' addresses count up from `FIRST_ADDRESS`, so the observers' count down.
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() - self.number);
        // All senders share the publishers, so switch them to this observer's signature and source address.
        publishers.pretend(&self.signing, address);
        let is_observer = true;
        let heartbeat = shipped::heartbeat(&self.name, is_observer, clock::utc());
        let heartbeat_poll = emit_batch(&self.emitter, fleet.interval, vec![heartbeat]);
        publishers.send(&heartbeat_poll, stop);
        self.send_probe_results(fleet, hosts, publishers, stop);
        if round.is_multiple_of(rounds_in(INSTANCES_EVERY, fleet.interval)) {
            // The reported addresses derive from a number. Hosts count up from 1, so observers count down from the top.
            let address_number = u32::MAX - self.number;
            let details = shipped::host_info(&self.name, address_number, clock::utc());
            let details_poll = emit_batch(&self.emitter, INSTANCES_EVERY, vec![details]);
            publishers.send(&details_poll, stop);
        }
    }

    /// Sends the results of probing `hosts`. While they stay the same, the frames are derived from the previous ones,
    /// which is cheaper than encoding them again.
    fn send_probe_results(
        &mut self,
        fleet: &FleetArgs,
        hosts: &[ProbeResult],
        publishers: &mut CommandPublishers,
        stop: &Stop,
    ) {
        if let Some(PreviousRound { results, template }) = &self.previous_round
            && results == hosts
            && let Some(derived) = template.emit_round(&self.emitter, &self.signing, clock::utc())
        {
            publishers.send_frames(derived.frames_by_publisher);
            return;
        }
        let samples = shipped::probe_samples(hosts, clock::utc());
        let polls = [emit_batch(&self.emitter, fleet.interval, samples)];
        publishers.send_together(&polls, stop);
        self.previous_round = publishers.frames(&polls).map(|frames| PreviousRound {
            results: hosts.to_vec(),
            template: FrameTemplate::new(frames, &polls),
        });
    }
}
