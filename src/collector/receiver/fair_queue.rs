//! A bounded round-robin queue with one sub-queue per sender, so that a busy sender delays only itself.
//!
//! A sub-queue may grow to [`SHARE`] times the remaining free space. A single sender can therefore use most of the
//! capacity. With several senders, each gets a smaller share, and some space is always left for a new sender.
//!
//! A sender's *turn* is the run of items that is popped from its sub-queue before the next sender is served. Items can
//! also be *peeked*: visited once without being removed. The write queue peeks at a reading to store its current state
//! early, and pops it later to store its history.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// Identifies a sender: a hash of an authenticated host name or of a source address.
pub(super) type Sender = u64;

/// A sender's sub-queue may grow to this multiple of the remaining free space. With a capacity of 100, a single sender
/// is stopped at 80 items, because 80 is four times the 20 free slots.
const SHARE: usize = 4;

/// A number of items and their total size in memory, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Load {
    pub(super) fn add(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.count -= 1;
        self.bytes -= bytes;
    }

    pub(super) fn add_load(&mut self, other: Load) {
        self.count += other.count;
        self.bytes += other.bytes;
    }

    pub(super) fn remove_load(&mut self, other: Load) {
        self.count -= other.count;
        self.bytes -= other.bytes;
    }

    /// Whether a sender with this load may add an item of size `bytes`. `used` is the part of `capacity` that all
    /// senders together already use.
    pub(super) fn has_room_for(self, bytes: usize, used: Load, capacity: Load) -> bool {
        let free_slots = capacity.count - used.count;
        let free_bytes = capacity.bytes - used.bytes;
        let fits = free_slots > 0 && bytes <= free_bytes;
        let is_fair = self.count < SHARE * free_slots && self.bytes + bytes <= SHARE * free_bytes;
        fits && is_fair
    }
}

/// A queue with one non-empty sub-queue per sender.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The limit for all sub-queues together.
    capacity: Load,
    /// The current load of all sub-queues together.
    used: Load,
    /// How many items are popped from one sub-queue before moving to the next.
    turn_length: usize,
    sub_queues: BTreeMap<Sender, SenderQueue<T>>,
    /// The round-robin order of the senders, next one first.
    turn_order: VecDeque<Sender>,
    /// The number of completed turns.
    turns_ended: u64,
    /// The sender whose sub-queue [`Self::drop_next_sender`] dropped last. The next call continues after it.
    last_dropped: Sender,
}

#[derive(Debug)]
struct SenderQueue<T> {
    items: VecDeque<Entry<T>>,
    load: Load,
    /// The number of items popped in the current turn.
    popped_in_turn: usize,
    /// The number of items at the front that [`FairQueue::peek_new`] has already visited.
    peeked: usize,
}

#[derive(Debug)]
struct Entry<T> {
    item: T,
    bytes: usize,
}

impl<T> FairQueue<T> {
    /// Creates a queue with this capacity, which pops up to `turn_length` items per sender in a row.
    pub(super) fn new(capacity: Load, turn_length: usize) -> Self {
        FairQueue {
            capacity,
            used: Load::default(),
            turn_length,
            sub_queues: BTreeMap::new(),
            turn_order: VecDeque::new(),
            turns_ended: 0,
            last_dropped: 0,
        }
    }

    /// The number of completed turns.
    pub(super) fn turns_ended(&self) -> u64 {
        self.turns_ended
    }

    /// Returns the value that [`Self::turns_ended`] will have once every currently queued sender has had a turn.
    pub(super) fn turns_ended_after_round(&self) -> u64 {
        self.turns_ended + u64::try_from(self.turn_order.len()).unwrap_or(u64::MAX)
    }

    /// The number and size of the queued items.
    pub(super) fn load(&self) -> Load {
        self.used
    }

    /// The remaining capacity.
    pub(super) fn free(&self) -> Load {
        Load {
            count: self.capacity.count - self.used.count,
            bytes: self.capacity.bytes - self.used.bytes,
        }
    }

    /// Whether the queue is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.sub_queues.is_empty()
    }

    /// Appends an item of size `bytes` to its sender's sub-queue, or returns it if there is no room.
    pub(super) fn push(&mut self, sender: Sender, bytes: usize, item: T) -> Result<(), T> {
        let sender_load = self.sub_queues.get(&sender).map(|sub_queue| sub_queue.load);
        let sender_load = sender_load.unwrap_or_default();
        if !sender_load.has_room_for(bytes, self.used, self.capacity) {
            return Err(item);
        }
        self.used.add(bytes);
        let turn_order = &mut self.turn_order;
        let sub_queue = self.sub_queues.entry(sender).or_insert_with(|| {
            turn_order.push_back(sender);
            SenderQueue {
                items: VecDeque::new(),
                load: Load::default(),
                popped_in_turn: 0,
                peeked: 0,
            }
        });
        sub_queue.load.add(bytes);
        sub_queue.items.push_back(Entry { item, bytes });
        Ok(())
    }

    /// The number of senders with queued items.
    pub(super) fn sender_count(&self) -> usize {
        self.turn_order.len()
    }

    /// The number of queued items of a sender.
    pub(super) fn count_of(&self, sender: Sender) -> usize {
        self.sub_queues
            .get(&sender)
            .map_or(0, |sub_queue| sub_queue.load.count)
    }

    /// The size in bytes of the item that [`Self::pop`] would return.
    pub(super) fn size_of_next(&self) -> Option<usize> {
        let sub_queue = self.sub_queues.get(self.turn_order.front()?)?;
        sub_queue.items.front().map(|entry| entry.bytes)
    }

    /// Removes the first item of the sender whose turn it is.
    pub(super) fn pop(&mut self) -> Option<T> {
        let sender = *self.turn_order.front()?;
        let sub_queue = self.sub_queues.get_mut(&sender)?;
        let Entry { item, bytes } = sub_queue.items.pop_front()?;
        sub_queue.load.remove(bytes);
        sub_queue.peeked = sub_queue.peeked.saturating_sub(1);
        sub_queue.popped_in_turn += 1;
        self.used.remove(bytes);
        // The sender's turn ends when it has no more items, or has had its share.
        if sub_queue.items.is_empty() {
            self.sub_queues.remove(&sender);
            self.turn_order.pop_front();
            self.turns_ended += 1;
        } else if sub_queue.popped_in_turn >= self.turn_length {
            sub_queue.popped_in_turn = 0;
            self.turn_order.rotate_left(1);
            self.turns_ended += 1;
        }
        Some(item)
    }

    /// Removes the matching items out of turn.
    pub(super) fn extract(&mut self, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
        let mut extracted = Vec::new();
        for sub_queue in self.sub_queues.values_mut() {
            if !sub_queue.items.iter().any(|entry| is_wanted(&entry.item)) {
                continue;
            }
            let peeked_before = sub_queue.peeked;
            let entries = std::mem::take(&mut sub_queue.items);
            for (position, entry) in entries.into_iter().enumerate() {
                if !is_wanted(&entry.item) {
                    sub_queue.items.push_back(entry);
                    continue;
                }
                // The peeked items are the first ones of a sub-queue.
                if position < peeked_before {
                    sub_queue.peeked -= 1;
                }
                sub_queue.load.remove(entry.bytes);
                self.used.remove(entry.bytes);
                extracted.push(entry.item);
            }
        }
        // Remove the senders that have no items left.
        self.sub_queues
            .retain(|_, sub_queue| !sub_queue.items.is_empty());
        self.turn_order
            .retain(|sender| self.sub_queues.contains_key(sender));
        extracted
    }

    /// Drops one whole sub-queue and returns its length. Successive calls rotate through the senders.
    pub(super) fn drop_next_sender(&mut self) -> usize {
        let Some(sender) = self.sender_after(self.last_dropped) else {
            return 0;
        };
        self.last_dropped = sender;
        self.turn_order.retain(|other| *other != sender);
        let Some(sub_queue) = self.sub_queues.remove(&sender) else {
            return 0;
        };
        for Entry { bytes, .. } in &sub_queue.items {
            self.used.remove(*bytes);
        }
        sub_queue.items.len()
    }

    /// The queued sender that follows `previous` in key order, wrapping around after the last one.
    fn sender_after(&self, previous: Sender) -> Option<Sender> {
        let mut later = self.sub_queues.range((Excluded(previous), Unbounded));
        let (sender, _) = later.next().or_else(|| self.sub_queues.first_key_value())?;
        Some(*sender)
    }

    /// The first item of each sub-queue.
    pub(super) fn oldest_per_sender(&self) -> impl Iterator<Item = &T> {
        self.sub_queues
            .values()
            .filter_map(|sub_queue| sub_queue.items.front())
            .map(|entry| &entry.item)
    }

    /// For each sub-queue, the first item that [`Self::peek_new`] has not visited yet.
    pub(super) fn oldest_unpeeked_per_sender(&self) -> impl Iterator<Item = &T> {
        self.sub_queues
            .values()
            .filter_map(|sub_queue| sub_queue.items.get(sub_queue.peeked))
            .map(|entry| &entry.item)
    }

    /// Visits up to `limit` items per sub-queue that were not visited before, without removing them. Returns the number
    /// visited for each sender.
    pub(super) fn peek_new(
        &mut self,
        limit: usize,
        mut visit: impl FnMut(&T),
    ) -> Vec<(Sender, usize)> {
        let mut counts = Vec::new();
        for (sender, sub_queue) in &mut self.sub_queues {
            let before = sub_queue.peeked;
            for entry in sub_queue.items.iter().skip(before).take(limit) {
                visit(&entry.item);
                sub_queue.peeked += 1;
            }
            counts.push((*sender, sub_queue.peeked - before));
        }
        counts
    }

    /// Undoes [`Self::peek_new`] for the last `count` visited items of a sender.
    pub(super) fn unpeek(&mut self, sender: Sender, count: usize) {
        if let Some(sub_queue) = self.sub_queues.get_mut(&sender) {
            sub_queue.peeked = sub_queue.peeked.saturating_sub(count);
        }
    }

    /// Asserts that the recorded loads match the contents and are within the capacity.
    #[cfg(test)]
    pub(super) fn assert_bounds(&self) {
        let mut load = Load::default();
        for sub_queue in self.sub_queues.values() {
            let mut of_sender = Load::default();
            for Entry { bytes, .. } in &sub_queue.items {
                of_sender.add(*bytes);
                load.add(*bytes);
            }
            assert_eq!(of_sender, sub_queue.load);
        }
        assert_eq!(load, self.used);
        assert!(load.count <= self.capacity.count && load.bytes <= self.capacity.bytes);
        assert_eq!(self.turn_order.len(), self.sub_queues.len());
    }
}
