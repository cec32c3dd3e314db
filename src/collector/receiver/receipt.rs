//! Tracks when all messages of an AMQP delivery are stored, so that it can be acknowledged.
//!
//! ```text
//! delivery 7 ── ticket ─┬─ receipt of message a ── stored ──┐
//!                       ├─ receipt of message b ── stored ──┼─► "7 is settled", once
//!                       └─ ticket itself ───────── settled ─┘
//! ```
//!
//! Dropping a receipt without settling it leaves its delivery unacknowledged.
//!
//! A *delivery* is one AMQP message, whose body may contain many metering messages. Each of those gets a [`Receipt`],
//! which is *settled* once the message is stored. The consumer holds one more receipt, the *ticket*, while it unpacks
//! the delivery, so that the delivery cannot count as settled before all of its messages have been queued.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Tracks one message of a delivery until it is stored. It is not `Clone`, because each receipt is settled exactly
/// once.
#[derive(Debug)]
pub(crate) struct Receipt(Arc<PendingDelivery>);

/// The outcome of a whole delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settled {
    /// The AMQP delivery tag.
    pub(crate) delivery: u64,
    /// Whether any part of the delivery is permanently lost.
    pub(crate) is_lost: bool,
}

/// Creates a [`Tickets`] and the channel that reports settled deliveries. The channel is unbounded, but it holds at
/// most one entry per tracked delivery.
pub(crate) fn receipts() -> (Tickets, UnboundedReceiver<Settled>) {
    let (settled, outcomes) = unbounded_channel();
    (Tickets(settled), outcomes)
}

/// Issues the first receipt of each delivery. The channel of settled deliveries closes once this value and all receipts
/// have been dropped.
#[derive(Debug)]
pub(crate) struct Tickets(UnboundedSender<Settled>);

/// The state that all receipts of one delivery share.
#[derive(Debug)]
struct PendingDelivery {
    delivery: u64,
    /// The number of unsettled receipts. It never reaches zero if a receipt was dropped without being settled.
    unsettled: AtomicUsize,
    is_lost: AtomicBool,
    outcomes: UnboundedSender<Settled>,
}

impl Tickets {
    /// Starts tracking a delivery and returns its first receipt. The delivery stays unsettled at least until this
    /// receipt is settled, so the caller can safely add more receipts.
    pub(crate) fn open(&self, delivery: u64) -> Receipt {
        Receipt(Arc::new(PendingDelivery {
            delivery,
            unsettled: AtomicUsize::new(1),
            is_lost: AtomicBool::new(false),
            outcomes: self.0.clone(),
        }))
    }
}

impl Receipt {
    /// Creates another receipt for the same delivery.
    pub(crate) fn another(&self) -> Receipt {
        self.0.unsettled.fetch_add(1, Ordering::Relaxed);
        Receipt(Arc::clone(&self.0))
    }

    /// Marks this part of the delivery as done.
    pub(crate) fn settle(self) {
        // `AcqRel` makes all earlier writes to `is_lost` visible to the last receipt.
        if self.0.unsettled.fetch_sub(1, Ordering::AcqRel) == 1 {
            let settled = Settled {
                delivery: self.0.delivery,
                is_lost: self.0.is_lost.load(Ordering::Relaxed),
            };
            // If the receiver is gone, the connection has closed, and RabbitMQ redelivers the message.
            let _ = self.0.outcomes.send(settled);
        }
    }

    /// Settles this part of the delivery as permanently lost.
    pub(crate) fn lose(self) {
        self.0.is_lost.store(true, Ordering::Relaxed);
        self.settle();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// How one receipt ends.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum End {
        Settled,
        Lost,
        Dropped,
    }

    fn end() -> impl Strategy<Value = End> {
        prop_oneof![8 => Just(End::Settled), 1 => Just(End::Lost), 1 => Just(End::Dropped)]
    }

    proptest! {
        /// A delivery is reported once, after its last receipt is settled, regardless of the order. It is never
        /// reported if one of its receipts was dropped.
        #[test]
        fn delivery_is_settled_once_after_all_its_receipts(
            deliveries in prop::collection::vec(prop::collection::vec(end(), 1..6), 1..8),
            order in any::<prop::sample::Index>(),
            swaps in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>()), 0..40),
        ) {
            let (tickets, mut outcomes) = receipts();
            let mut open = Vec::new();
            for (delivery, ends) in (0..).zip(&deliveries) {
                let first = tickets.open(delivery);
                open.extend(ends[1..].iter().map(|end| (delivery, first.another(), *end)));
                open.push((delivery, first, ends[0]));
            }
            let turn = order.index(open.len());
            open.rotate_left(turn);
            for (a, b) in swaps {
                let count = open.len();
                open.swap(a.index(count), b.index(count));
            }
            let mut left: BTreeMap<u64, usize> = (0..).zip(deliveries.iter().map(Vec::len)).collect();
            for (delivery, receipt, end) in open {
                match end {
                    End::Settled => receipt.settle(),
                    End::Lost => receipt.lose(),
                    End::Dropped => drop(receipt),
                }
                *left.get_mut(&delivery).unwrap() -= 1;
                let ends = &deliveries[usize::try_from(delivery).unwrap()];
                let is_settled = left[&delivery] == 0 && !ends.contains(&End::Dropped);
                let expected = is_settled.then(|| Settled {
                    delivery,
                    is_lost: ends.contains(&End::Lost),
                });
                prop_assert_eq!(outcomes.try_recv().ok(), expected);
            }
            drop(tickets);
            prop_assert!(outcomes.blocking_recv().is_none(), "the channel is closed");
        }
    }
}
