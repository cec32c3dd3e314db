//! A bounded round-robin queue with one sub-queue per sender, so that a busy sender delays only itself.
//!
//! A sub-queue may grow to [`SHARE`] times the remaining free space. A single sender can therefore use most of the
//! capacity, several get less each, and some is always left for a new sender.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// Who sent something: a hash of a proven host, or of an address.
pub(super) type Sender = u64;

/// How many times as much as is free one sender may have: four fifths of all room if nobody else has anything.
const SHARE: usize = 4;

/// A number of items, and their bytes in memory.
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

    /// Whether a sender who holds this much may have so many bytes more, where this much of the room is taken.
    pub(super) fn may_grow(self, bytes: usize, taken: Load, most: Load) -> bool {
        let (places, free) = (most.count - taken.count, most.bytes - taken.bytes);
        let is_fair = self.count < SHARE * places && self.bytes + bytes <= SHARE * free;
        places > 0 && bytes <= free && is_fair
    }
}

/// A line for each sender. None is empty.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// How much there may be in all lines, and how much there is.
    most: Load,
    taken: Load,
    /// How many items are taken from one line before it is the next one's turn.
    turn: usize,
    lines: BTreeMap<Sender, SenderQueue<T>>,
    /// Each sender once, the next one first.
    turns: VecDeque<Sender>,
    /// How many turns have ended.
    turns_ended: u64,
    /// Whose line was dropped last.
    dropped: Sender,
}

#[derive(Debug)]
struct SenderQueue<T> {
    /// Items with their bytes.
    items: VecDeque<(usize, T)>,
    load: Load,
    /// How many were taken in this turn.
    taken: usize,
    /// How many of the first were shown.
    shown: usize,
}

impl<T> FairQueue<T> {
    /// With room for so much, and turns of so many items.
    pub(super) fn new(most: Load, turn: usize) -> Self {
        FairQueue {
            most,
            taken: Load::default(),
            turn,
            lines: BTreeMap::new(),
            turns: VecDeque::new(),
            turns_ended: 0,
            dropped: 0,
        }
    }

    /// How many turns have ended.
    pub(super) fn turns_ended(&self) -> u64 {
        self.turns_ended
    }

    /// The turn after which everybody who waits now has had one.
    pub(super) fn last_turn(&self) -> u64 {
        self.turns_ended + u64::try_from(self.turns.len()).unwrap_or(u64::MAX)
    }

    /// How much waits.
    pub(super) fn load(&self) -> Load {
        self.taken
    }

    /// How much room is left.
    pub(super) fn free(&self) -> Load {
        Load {
            count: self.most.count - self.taken.count,
            bytes: self.most.bytes - self.taken.bytes,
        }
    }

    /// Whether nothing waits.
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Puts an item of so many bytes at the end of its sender's line, or gives it back if there is no room for it.
    pub(super) fn push(&mut self, sender: Sender, bytes: usize, item: T) -> Result<(), T> {
        let held = self.lines.get(&sender).map(|line| line.load);
        let held = held.unwrap_or_default();
        if !held.may_grow(bytes, self.taken, self.most) {
            return Err(item);
        }
        self.taken.add(bytes);
        let turns = &mut self.turns;
        let line = self.lines.entry(sender).or_insert_with(|| {
            turns.push_back(sender);
            SenderQueue {
                items: VecDeque::new(),
                load: Load::default(),
                taken: 0,
                shown: 0,
            }
        });
        line.load.add(bytes);
        line.items.push_back((bytes, item));
        Ok(())
    }

    /// How many senders wait.
    pub(super) fn senders(&self) -> usize {
        self.turns.len()
    }

    /// How many items of a sender wait.
    pub(super) fn count_of(&self, sender: Sender) -> usize {
        self.lines.get(&sender).map_or(0, |line| line.load.count)
    }

    /// The bytes of the item that is next.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let line = self.lines.get(self.turns.front()?)?;
        line.items.front().map(|(bytes, _)| *bytes)
    }

    /// The first item of the sender whose turn it is.
    pub(super) fn pop(&mut self) -> Option<T> {
        let sender = *self.turns.front()?;
        let line = self.lines.get_mut(&sender)?;
        let (bytes, item) = line.items.pop_front()?;
        line.load.remove(bytes);
        line.shown = line.shown.saturating_sub(1);
        line.taken += 1;
        self.taken.remove(bytes);
        if line.items.is_empty() {
            self.lines.remove(&sender);
            self.turns.pop_front();
            self.turns_ended += 1;
        } else if line.taken >= self.turn {
            line.taken = 0;
            self.turns.rotate_left(1);
            self.turns_ended += 1;
        }
        Some(item)
    }

    /// Drops a whole line, and returns how many items that were: that of another sender each time, until everybody had to
    /// give one.
    pub(super) fn drop_one(&mut self) -> usize {
        let mut later = self.lines.range((Excluded(self.dropped), Unbounded));
        let next = later.next().or_else(|| self.lines.first_key_value());
        let Some((&sender, _)) = next else {
            return 0;
        };
        self.dropped = sender;
        self.turns.retain(|other| *other != sender);
        let line = self.lines.remove(&sender);
        let items = line.map_or(VecDeque::new(), |line| line.items);
        items
            .iter()
            .for_each(|(bytes, _)| self.taken.remove(*bytes));
        items.len()
    }

    /// The first item of each line.
    pub(super) fn first(&self) -> impl Iterator<Item = &T> {
        let lines = self.lines.values();
        lines.filter_map(|line| line.items.front().map(|(_, item)| item))
    }

    /// The first item of each line that wasn't shown yet.
    pub(super) fn first_unshown(&self) -> impl Iterator<Item = &T> {
        let lines = self.lines.values();
        lines.filter_map(|line| line.items.get(line.shown).map(|(_, item)| item))
    }

    /// Shows items that weren't shown yet, so many of each line at most. They stay where they are. Returns how many they
    /// were of each sender.
    pub(super) fn show(&mut self, most: usize, mut see: impl FnMut(&T)) -> Vec<(Sender, usize)> {
        let mut counts = Vec::new();
        for (sender, line) in &mut self.lines {
            let before = line.shown;
            for (_, item) in line.items.iter().skip(before).take(most) {
                see(item);
                line.shown += 1;
            }
            counts.push((*sender, line.shown - before));
        }
        counts
    }

    /// Takes back that so many items of a sender were shown.
    pub(super) fn unshow(&mut self, sender: Sender, count: usize) {
        if let Some(line) = self.lines.get_mut(&sender) {
            line.shown = line.shown.saturating_sub(count);
        }
    }

    /// What is counted is what is there, and within its bounds.
    #[cfg(test)]
    pub(super) fn assert_bounds(&self) {
        let mut load = Load::default();
        for line in self.lines.values() {
            let mut of_line = Load::default();
            line.items.iter().for_each(|(bytes, _)| of_line.add(*bytes));
            assert_eq!(of_line, line.load);
            line.items.iter().for_each(|(bytes, _)| load.add(*bytes));
        }
        assert_eq!(load, self.taken);
        assert!(load.count <= self.most.count && load.bytes <= self.most.bytes);
        assert_eq!(self.turns.len(), self.lines.len());
    }
}
