//! Combines AMQP acknowledgements into as few frames as possible, since each costs a wake-up on both sides.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use super::super::receipt::Settled;

/// What is said of a delivery, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ack {
    /// Something of it is lost for good.
    Reject(u64),
    /// It is done with.
    Acknowledge(u64),
    /// It is done with, and so is every earlier one that has no answer yet.
    AcknowledgeUpTo(u64),
}

/// The deliveries of a channel that were taken and have no answer yet: no more than its prefetch.
#[derive(Debug, Default)]
pub(super) struct Unacked(BTreeSet<u64>);

impl Unacked {
    /// Notes the channel's next delivery.
    pub(super) fn taken(&mut self, delivery: u64) {
        self.0.insert(delivery);
    }

    /// The answers to these deliveries and to no others, in the order in which they must be given.
    pub(super) fn answer(&mut self, settled: &[Settled]) -> Vec<Ack> {
        for one in settled {
            self.0.remove(&one.delivery);
        }
        let (mut answers, mut up_to) = (Vec::new(), None);
        for &Settled { delivery, is_lost } in settled {
            if is_lost {
                answers.push(Ack::Reject(delivery));
            } else if self.0.first().is_some_and(|oldest| *oldest < delivery) {
                answers.push(Ack::Acknowledge(delivery));
            } else {
                up_to = up_to.max(Some(delivery));
            }
        }
        answers.extend(up_to.map(Ack::AcknowledgeUpTo));
        answers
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
    fn a_batch_of_the_oldest_deliveries_gets_one_answer() {
        let mut unanswered = Unacked((1..=5).collect());
        let batch = [2, 3, 1].map(|delivery| settled(delivery, false));
        assert_eq!(unanswered.answer(&batch), [Ack::AcknowledgeUpTo(3)]);
    }

    proptest! {
        #[test]
        fn a_broker_understands_of_each_delivery_what_became_of_it_and_not_before(
            order in Just(Vec::from_iter(1..=8_u64)).prop_shuffle(),
            lost in prop::collection::btree_set(1..=8_u64, 0..3),
            at_once in 1..=8_usize,
        ) {
            let mut in_broker: BTreeSet<u64> = (1..=8).collect();
            let mut unanswered = Unacked(in_broker.clone());
            for batch in order.chunks(at_once) {
                let mut batch = Vec::from_iter(batch.iter().map(|one| settled(*one, lost.contains(one))));
                let mut understood = Vec::new();
                for answer in unanswered.answer(&batch) {
                    let (meant, is_lost) = match answer {
                        Ack::Reject(one) => (one..=one, true),
                        Ack::Acknowledge(one) => (one..=one, false),
                        Ack::AcknowledgeUpTo(last) => (1..=last, false),
                    };
                    prop_assert!(in_broker.contains(meant.end()), "RabbitMQ would close the channel");
                    let meant = meant.filter(|one| in_broker.remove(one));
                    understood.extend(meant.map(|one| settled(one, is_lost)));
                }
                understood.sort_by_key(|one| one.delivery);
                batch.sort_by_key(|one| one.delivery);
                prop_assert_eq!(understood, batch);
            }
        }
    }
}
