//! Decodes and authenticates datagrams, checks their timestamps, and queues the accepted messages for storage.

use super::socket::DatagramInfo;
use super::{DATAGRAMS, TRANSPORT};
use crate::clock;
use crate::model::Shared;
use crate::receiver::delay::Delays;
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::{Inlet, Lost};
use crate::receiver::verdicts::Verdicts;
use crate::wire::{self, Verifier, Via};

/// Verifies the datagrams of one socket.
pub(super) struct DatagramVerifier<'a> {
    verifier: &'a Shared<Verifier>,
    out: &'a Inlet,
    health: &'a ReceiverHealth,
    verdicts: Verdicts,
    datagrams: prometheus::Counter,
    delays: Delays,
}

impl<'a> DatagramVerifier<'a> {
    pub(super) fn new(
        verifier: &'a Shared<Verifier>,
        out: &'a Inlet,
        health: &'a ReceiverHealth,
    ) -> Self {
        DatagramVerifier {
            verifier,
            out,
            health,
            verdicts: Verdicts::of(TRANSPORT),
            datagrams: DATAGRAMS.one(&[TRANSPORT]),
            delays: Delays::default(),
        }
    }

    /// Verifies and reads one datagram and hands its messages over, or counts why not. Never waits.
    pub(super) fn verify(&mut self, datagram: &[u8], arrived: &DatagramInfo) {
        let verifier = self.verifier.get();
        let (messages, mut refusals) = wire::receive(datagram, &verifier, Via::Udp(arrived.to));
        if arrived.is_own {
            let signs = messages.iter().filter_map(|sign| sign.identity.as_ref());
            return signs.for_each(|sign| self.out.sign(sign.seq));
        }
        // In this order: whatever stops us in between makes a reading older, and no clock wrong.
        let wall = clock::utc();
        let now = clock::now();
        let mut dated = Vec::with_capacity(messages.len());
        for mut message in messages {
            let judged = verifier.judge(&mut message, arrived.at.unwrap_or(wall));
            self.health.dated(&message, now);
            match judged {
                Ok(()) => {
                    message.arrived_at = arrived.at;
                    self.delays.date(&mut message, now, wall);
                    dated.push(message);
                }
                Err(refusal) => refusals.push(refusal),
            }
        }
        let messages = dated;
        if messages.is_empty()
            && let Some(why) = refusals.first()
            && let Some(Ok(first)) = wire::msgpack::messages(datagram).first()
        {
            self.health.refused(first, *why, now);
        }
        self.datagrams.inc();
        self.verdicts.received(datagram.len());
        self.verdicts.accepted(messages.len());
        for refusal in refusals {
            if let Some(kept_back) = self.verdicts.refused(refusal, 1, now) {
                let from = arrived.from.map(|from| from.to_string());
                let from = from.unwrap_or_else(|| "an unknown address".to_owned());
                tracing::warn!(
                    reason = refusal.as_str(),
                    from,
                    kept_back,
                    "message refused: {refusal}"
                );
            }
        }
        let from = arrived.from.map(|from| from.ip());
        let lost = self.out.push(messages, from, now);
        if lost != Lost::default() {
            self.health.queue_full(lost.states, now);
            lost.record(now);
        }
    }
}
