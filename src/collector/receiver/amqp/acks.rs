//! Combines AMQP acknowledgements into as few frames as possible, because each frame wakes up both the client and the
//! broker.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use super::super::receipt::Settled;

/// An acknowledgement or rejection, with its delivery tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ack {
    /// Rejects a delivery because an invalid part of it could not be quarantined and is permanently lost.
    Reject(u64),
    /// Acknowledges one delivery.
    Acknowledge(u64),
    /// Acknowledges this delivery and all earlier unacknowledged ones.
    AcknowledgeUpTo(u64),
}

/// The tags of a channel's unacknowledged deliveries. The prefetch count bounds their number.
#[derive(Debug, Default)]
pub(super) struct Unacked(BTreeSet<u64>);

impl Unacked {
    /// Records a new delivery on the channel.
    pub(super) fn insert(&mut self, delivery: u64) {
        self.0.insert(delivery);
    }

    /// Removes these deliveries, and returns the frames that settle exactly them, in the order of sending.
    pub(super) fn settle(&mut self, settled: &[Settled]) -> Vec<Ack> {
        for settlement in settled {
            self.0.remove(&settlement.delivery);
        }
        let mut acks = Vec::new();
        // The highest tag that one cumulative acknowledgement can cover.
        let mut cumulative_tag = None;
        for &Settled { delivery, is_lost } in settled {
            if is_lost {
                acks.push(Ack::Reject(delivery));
            } else if self.has_unsettled_before(delivery) {
                // An earlier delivery is still being stored, and a cumulative acknowledgement would include it.
                acks.push(Ack::Acknowledge(delivery));
            } else {
                cumulative_tag = cumulative_tag.max(Some(delivery));
            }
        }
        // This frame comes last, because it would also acknowledge the deliveries that are to be rejected.
        if let Some(tag) = cumulative_tag {
            acks.push(Ack::AcknowledgeUpTo(tag));
        }
        acks
    }

    fn has_unsettled_before(&self, delivery: u64) -> bool {
        self.0.first().is_some_and(|oldest| *oldest < delivery)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn settled(delivery: u64, is_lost: bool) -> Settled {
        Settled { delivery, is_lost }
    }

    #[test]
    fn oldest_deliveries_share_one_acknowledgement() {
        let mut unacked = Unacked((1..=5).collect());
        let batch = [2, 3, 1].map(|delivery| settled(delivery, false));
        assert_eq!(unacked.settle(&batch), [Ack::AcknowledgeUpTo(3)]);
    }

    proptest! {
        #[test]
        fn acks_cover_exactly_the_settled_deliveries_in_any_order(
            order in Just((1..=8).collect::<Vec<u64>>()).prop_shuffle(),
            lost in prop::collection::btree_set(1..=8_u64, 0..3),
            at_once in 1..=8_usize,
        ) {
            let mut in_broker: BTreeSet<u64> = (1..=8).collect();
            let mut unacked = Unacked(in_broker.clone());
            for batch in order.chunks(at_once) {
                let mut batch: Vec<Settled> = batch.iter().map(|tag| settled(*tag, lost.contains(tag))).collect();
                let mut decoded = Vec::new();
                for answer in unacked.settle(&batch) {
                    let (tags, is_lost) = match answer {
                        Ack::Reject(tag) => (tag..=tag, true),
                        Ack::Acknowledge(tag) => (tag..=tag, false),
                        Ack::AcknowledgeUpTo(last) => (1..=last, false),
                    };
                    prop_assert!(in_broker.contains(tags.end()), "RabbitMQ would close the channel");
                    let tags = tags.filter(|tag| in_broker.remove(tag));
                    decoded.extend(tags.map(|tag| settled(tag, is_lost)));
                }
                decoded.sort_by_key(|settlement| settlement.delivery);
                batch.sort_by_key(|settlement| settlement.delivery);
                prop_assert_eq!(decoded, batch);
            }
        }
    }
}
