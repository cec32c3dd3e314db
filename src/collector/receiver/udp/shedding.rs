//! Buffers unverified datagrams per sender and sheds load fairly when too many arrive.
//!
//! A full kernel buffer drops datagrams from all hosts indiscriminately. With this buffer, a flooding sender loses only
//! its own datagrams. Under general overload, the losses rotate among the hosts.

use std::time::{Duration, Instant};

use ha_support::clock;
use ha_support::log::now_and_then;

use super::socket::DatagramInfo;
use super::{DROPPED, TRANSPORT};
use crate::receiver::fair_queue::{FairQueue, Load, Sender};
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::Inlet;

/// The maximum size in bytes of one storage poll of a host with up to eight gateways. The buffer counts as full once it
/// has less free space than this.
const STORAGE_POLL_BYTES_MAX: usize = 16_384;
/// How long a datagram may wait unverified while many senders are queued. A longer wait indicates overload, and load is
/// shed.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of unverified datagrams, about as many as the kernel's buffer holds. A flooding sender can fill only
/// its share; when the whole buffer is full, datagrams are dropped.
const UNREAD_MAX: usize = 65_536;
/// Maximum total size of the unverified datagrams in bytes.
const UNREAD_BYTES_MAX: usize = 16 << 20;
/// How many datagrams from one address are verified in a row. This keeps one second of a host's traffic in one batch.
/// Storing that traffic would cost several times as much if it were spread over several batches.
const TURN_LENGTH: usize = 8;
/// A sender with more queued datagrams than this counts as flooding. An agent sends fewer even in several seconds. A
/// flooding sender delays only itself, and never causes the datagrams of other senders to be dropped.
const FLOOD_THRESHOLD: usize = 256;
/// The minimum number of addresses with queued datagrams at which a delay counts as overload. A backlog from fewer
/// addresses is treated as a burst and is processed in full.
const OVERLOAD_SENDERS_MIN: usize = 16;

/// The datagrams that were read from the socket and are not verified yet.
pub(super) struct LoadShedder<'a> {
    /// Used only to map source addresses to senders.
    inlet: &'a Inlet,
    health: &'a ReceiverHealth,
    unverified: FairQueue<(DatagramInfo, Vec<u8>)>,
}

impl<'a> LoadShedder<'a> {
    pub(super) fn new(inlet: &'a Inlet, health: &'a ReceiverHealth) -> Self {
        LoadShedder {
            inlet,
            health,
            unverified: new_unverified_queue(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.unverified.load().count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unverified.is_empty()
    }

    /// The next datagram to verify. Sheds load if it has waited too long.
    pub(super) fn pop(&mut self) -> Option<(DatagramInfo, Vec<u8>)> {
        let (arrived, datagram) = self.unverified.pop()?;
        let now = clock::now();
        if self.shows_overload(&arrived, now) {
            self.shed_one_sender(now);
        }
        Some((arrived, datagram))
    }

    /// Whether the time that this datagram has waited shows that the collector cannot keep up.
    fn shows_overload(&self, arrived: &DatagramInfo, now: Instant) -> bool {
        let is_late = now > arrived.read_at + LATE_AFTER;
        if !is_late {
            return false;
        }
        // A backlog from a few senders is only a burst.
        if self.unverified.sender_count() < OVERLOAD_SENDERS_MIN {
            return false;
        }
        // The datagram of a flooding sender has only waited behind that sender's earlier ones.
        !self.is_flooded_by(self.sender_of(arrived))
    }

    /// Whether an earlier datagram of this sender is still queued.
    pub(super) fn holds_sender_of(&self, arrived: &DatagramInfo) -> bool {
        !self.is_empty() && self.unverified.count_of(self.sender_of(arrived)) > 0
    }

    /// Buffers a datagram. Sheds load if the buffer is full.
    pub(super) fn push(&mut self, datagram: &[u8], arrived: DatagramInfo) {
        let sender = self.sender_of(&arrived);
        let free = self.unverified.free();
        // Shed load even if this datagram is small enough to fit. If there were only ever room for small datagrams,
        // every host would lose its larger storage readings.
        let is_full = free.count == 0 || free.bytes < STORAGE_POLL_BYTES_MAX;
        // No room is made for a flooding sender, because other senders would pay for it.
        if is_full && !self.is_flooded_by(sender) {
            self.shed_one_sender(arrived.read_at);
        }

        let entry = (arrived, datagram.to_vec());
        if self.unverified.push(sender, datagram.len(), entry).is_ok() {
            return;
        }
        // The datagram did not fit in its sender's share.
        if self.is_flooded_by(sender) {
            record_flood_drop(&arrived);
        } else {
            self.record_dropped(1, arrived.read_at);
        }
    }

    /// The sender is the source address. All datagrams without one share sender 0.
    fn sender_of(&self, arrived: &DatagramInfo) -> Sender {
        arrived
            .from
            .map_or(0, |from| self.inlet.sender_at(from.ip()))
    }

    fn is_flooded_by(&self, sender: Sender) -> bool {
        self.unverified.count_of(sender) > FLOOD_THRESHOLD
    }

    /// Drops all queued datagrams of one address. Successive calls rotate through the addresses. The affected host
    /// loses one second of readings, which removes its load, and is seen again in the next second.
    fn shed_one_sender(&mut self, now: Instant) {
        let datagrams = self.unverified.drop_next_sender();
        self.record_dropped(datagrams, now);
    }

    /// Logs and counts datagrams dropped from a sender that is not flooding.
    fn record_dropped(&self, datagrams: usize, now: Instant) {
        DROPPED.add(&[TRANSPORT], datagrams);
        self.health.record_unverified_drop(now);
        if let Some(kept_back) = now_and_then("dropped_unread", "", now) {
            tracing::warn!(
                datagrams,
                kept_back,
                "dropped UDP datagrams because the collector is overloaded"
            );
        }
    }
}

/// Logs and counts a dropped datagram of a flooding sender. Only that sender loses data, so this does not affect the
/// collector's health.
fn record_flood_drop(arrived: &DatagramInfo) {
    DROPPED.inc(&[TRANSPORT]);
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then("over_share", "", arrived.read_at)
        && let Some(from) = arrived.from
    {
        tracing::warn!(
            %from,
            kept_back,
            "dropped UDP datagrams from a sender that exceeds its share of the receive queue"
        );
    }
}

/// Creates the round-robin queue for unverified datagrams.
fn new_unverified_queue<T>() -> FairQueue<T> {
    let capacity = Load {
        count: UNREAD_MAX,
        bytes: UNREAD_BYTES_MAX,
    };
    FairQueue::new(capacity, TURN_LENGTH)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::receiver::intake::intake;

    /// Each case varies the age and number of the first host's datagrams, and the number of other hosts.
    #[test]
    fn load_is_shed_only_if_datagrams_are_late_and_many_normal_senders_are_queued() {
        let (inlet, _outlet) = intake();
        let now = clock::now();
        let long_ago = now.checked_sub(LATE_AFTER * 2).unwrap();
        for (read_at, datagrams, others, expects_loss) in [
            (now, 1, OVERLOAD_SENDERS_MIN, false),
            (long_ago, 1, OVERLOAD_SENDERS_MIN, true),
            (long_ago, 1, OVERLOAD_SENDERS_MIN - 1, false),
            (long_ago, 10 * FLOOD_THRESHOLD, OVERLOAD_SENDERS_MIN, false),
        ] {
            let health = ReceiverHealth::default();
            let mut pending = LoadShedder::new(&inlet, &health);
            let mut hosts = vec![(read_at, datagrams)];
            hosts.resize(1 + others, (now, 1));
            for (host, (read_at, datagrams)) in (1..).zip(hosts) {
                let from = (Ipv4Addr::new(192, 0, 2, host), 1).into();
                let arrived = DatagramInfo {
                    length: 1,
                    from: Some(from),
                    is_heartbeat: false,
                    to: from,
                    kernel_time: None,
                    read_at,
                };
                for _ in 0..datagrams {
                    pending.push(&[0], arrived);
                }
            }
            for _ in 0..super::super::VERIFIED_AT_ONCE {
                pending.pop();
            }
            assert_eq!(health.last_loss_at().is_some(), expects_loss, "{datagrams}");
        }
    }

    /// In each second 100 hosts send in the same order, and there is capacity for 90.
    #[test]
    fn shedding_drops_all_senders_equally_often() {
        let mut unverified = new_unverified_queue();
        let mut dropped = [0; 100];
        for _ in 0..100 {
            for sender in (0..100).chain(0..100) {
                assert!(unverified.push(sender, 1, sender).is_ok());
            }
            for _ in 0..10 {
                assert_eq!(unverified.drop_next_sender(), 2);
            }
            unverified.assert_bounds();
            dropped.iter_mut().for_each(|times| *times += 2);
            while let Some(sender) = unverified.pop() {
                dropped[usize::try_from(sender).unwrap()] -= 1;
            }
        }
        assert_eq!(dropped, [20; 100]);
    }

    /// Offers `count` datagrams of sender 1, and returns how many were queued.
    fn flood(unverified: &mut FairQueue<u64>, count: usize, bytes: usize) -> usize {
        let results = (0..count).map(|_| unverified.push(1, bytes, 1));
        results.filter(Result::is_ok).count()
    }

    #[test]
    fn flooding_sender_gets_limited_space_and_does_not_delay_other_senders() {
        let mut unverified = new_unverified_queue();
        assert_eq!(
            flood(&mut unverified, 2 * UNREAD_MAX, 100),
            UNREAD_MAX * 4 / 5 + 1
        );
        for sender in 2..1000 {
            assert!(unverified.push(sender, 1000, sender).is_ok(), "{sender}");
        }
        let first: Vec<u64> = (0..1000).filter_map(|_| unverified.pop()).collect();
        assert_eq!(
            first.iter().filter(|sender| **sender == 1).count(),
            TURN_LENGTH
        );
        while unverified.pop().is_some() {}
        assert!(unverified.is_empty());
        let large = flood(&mut unverified, 1000, 65_000);
        assert_eq!(large, (UNREAD_BYTES_MAX * 4 / 5).div_ceil(65_000));
    }
}
