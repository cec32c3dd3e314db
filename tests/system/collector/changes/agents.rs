//! Agents that follow seeded timelines, and remember what a collector that stores every reading would record.

use std::ops::Range;
use std::time::Duration;

use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Reading, Sample, Secret, UtcTime, meters};
use ha_support::clock;
use ha_wire::Signing;
use proptest::prelude::*;
use proptest::test_runner::TestRng;

use crate::support::loopback::{EPOCH, Loopback, SECRET};

/// The length of a timeline.
pub(super) const SECONDS: i64 = 30;

/// A row that `ha_change` should have.
pub(super) struct Change {
    pub(super) seq: u64,
    pub(super) sent_at: i64,
    pub(super) follows_gap: bool,
}

/// An agent that reports once a second.
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) clock_offset_seconds: i64,
    /// The changes of its storage, with the first reading.
    pub(super) changes: Vec<Change>,
    emitter: Emitter,
    is_lost: bool,
    /// The datagrams of each poll, one for each collector that it has reached.
    sent: Vec<Vec<Vec<u8>>>,
}

impl Agent {
    pub(super) fn new(name: &str) -> Self {
        Agent {
            name: name.to_owned(),
            clock_offset_seconds: 0,
            changes: Vec::new(),
            emitter: Emitter::new(name, EPOCH, Metadata::new()),
            is_lost: false,
            sent: Vec::new(),
        }
    }

    /// Reports its storage. Without `sites`, the readings are lost.
    pub(super) fn poll(&mut self, is_lost: bool, sites: &[Loopback]) {
        let sent_at = clock::utc().unix_micros();
        let at = UtcTime::from_unix_micros(sent_at + self.clock_offset_seconds * 1_000_000);
        let mut storage = Sample::of_host(
            meters::STORAGE_CONNECTIVITY,
            (!is_lost).into(),
            &self.name,
            at,
        );
        // A real loss changes the metadata, and so the frame's layout.
        if is_lost && !self.name.ends_with('0') {
            storage.metadata.insert("lost_storage".into(), "*".into());
        }
        let follows_gap = self.sent.last().is_none_or(Vec::is_empty);
        let seq = self.report(storage, at, sites);
        if !sites.is_empty() && (follows_gap || is_lost != self.is_lost) {
            self.changes.push(Change {
                seq,
                sent_at,
                follows_gap,
            });
        }
        self.is_lost = is_lost;
    }

    /// Reports that another host answers pings.
    pub(super) fn probe(&mut self, host: &str, sites: &[Loopback]) {
        let at = clock::utc();
        self.report(
            Sample::of_host(meters::HOST_CONNECTIVITY, 1, host, at),
            at,
            sites,
        );
    }

    /// Sends a sample with a heartbeat, and returns its sequence number.
    fn report(&mut self, sample: Sample, at: UtcTime, sites: &[Loopback]) -> u64 {
        let uptime = i64::try_from(self.sent.len()).unwrap();
        let mut readings: Vec<Reading> = Vec::new();
        for sample in [
            Sample::of_host(meters::HEARTBEAT, uptime, &self.name, at),
            sample,
        ] {
            self.emitter
                .emit(Duration::from_secs(1), vec![sample], |it| {
                    readings.extend(it);
                });
        }
        let signing = Signing::new("openstack", Secret::new(SECRET));
        let frame = |site: &Loopback| {
            ha_wire::frames(&readings, &site.url(), &signing, 1200)
                .remove(0)
                .bytes
        };
        self.sent.push(sites.iter().map(frame).collect());
        self.send(self.sent.len() - 1, sites);
        readings[1].identity.seq
    }

    fn send(&self, poll: usize, sites: &[Loopback]) {
        for (site, datagram) in sites.iter().zip(&self.sent[poll]) {
            site.send(datagram);
        }
    }
}

/// The faults of one host, in seconds of the run.
#[derive(Debug)]
pub(super) struct Timeline {
    losses: Vec<Range<i64>>,
    /// When an earlier datagram arrives again, and how old it is.
    copy: Option<(i64, i64)>,
    /// When the host's clock is stepped, and how far.
    pub(super) step: Option<(i64, i64)>,
}

impl Timeline {
    pub(super) fn random(random: &mut TestRng) -> Self {
        let losses = (0..random.random_range(0..4)).map(|_| {
            let from = random.random_range(6..SECONDS);
            from..from + random.random_range(1..8)
        });
        Timeline {
            losses: losses.collect(),
            copy: random
                .random_bool(0.4)
                .then(|| (random.random_range(10..SECONDS), random.random_range(2..10))),
            step: random.random_bool(0.2).then(|| {
                (
                    random.random_range(6..SECONDS),
                    [-60, -9, 9, 60][random.random_range(0..4)],
                )
            }),
        }
    }

    pub(super) fn play(&self, agent: &mut Agent, second: i64, sites: &[Loopback]) {
        if let Some((_, seconds)) = self.step.filter(|(at, _)| *at == second) {
            agent.clock_offset_seconds = seconds;
        }
        // The last poll is a change, which shows when all are stored.
        let is_lost = if second == SECONDS {
            !agent.is_lost
        } else {
            self.losses.iter().any(|it| it.contains(&second))
        };
        agent.poll(is_lost, sites);
        if let Some((_, age)) = self.copy.filter(|(at, _)| *at == second) {
            agent.send(usize::try_from(second - age).unwrap(), sites);
        }
    }
}
