//! Selects the newest reading per meter and resource. When a full queue cannot accept a reading as history, the newest
//! reading is still kept to update the current state.
//!
//! Readings are ordered by their epoch, and then by their sequence number.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use ha_model::{Identity, Received, Standing};

use super::fair_queue::{Load, Sender};
use super::receipt::Receipt;

/// A queued message with its arrival time.
#[derive(Debug)]
pub(crate) struct Arrived {
    /// The verified message.
    pub(crate) message: Arc<Received>,
    /// When the datagram or delivery was read.
    pub(crate) at: Instant,
    /// The sender whose sub-queue holds the message.
    pub(crate) sender: Sender,
    /// The receipt to settle once the message is stored. `None` if RabbitMQ retains no copy.
    pub(crate) receipt: Option<Receipt>,
}

/// Identifies a state: reporter, meter and resource.
type StateKey = (String, String, String);

/// The newest reading of each state, among the readings that were not queued as history. They are grouped by sender.
#[derive(Debug)]
pub(super) struct OverflowStates {
    /// The limit for all senders together.
    capacity: Load,
    /// The current load of all senders together.
    used: Load,
    /// The states of each sender. A sender without states has no entry.
    senders: HashMap<Sender, SenderStates>,
}

/// The states of one sender.
#[derive(Debug, Default)]
struct SenderStates {
    states: HashMap<StateKey, HeldReading>,
    load: Load,
}

/// The newest reading of one state, and its size in memory.
#[derive(Debug)]
struct HeldReading {
    arrived: Arrived,
    bytes: usize,
}

/// The error for a reading that was dropped because the capacity is used up.
pub(super) struct NoRoom;

/// How much of the capacity a sender may use for a new state.
#[derive(Clone, Copy)]
enum Admission {
    /// Only its share, which leaves room for other senders.
    FairShare,
    AnyFreeSpace,
}

impl OverflowStates {
    /// Creates an empty set with this capacity.
    pub(super) fn new(capacity: Load) -> Self {
        OverflowStates {
            capacity,
            used: Load::default(),
            senders: HashMap::new(),
        }
    }

    /// The number of states held.
    pub(super) fn len(&self) -> usize {
        self.used.count
    }

    /// Adds a reading of size `bytes`, if it is within its sender's fair share of the capacity.
    pub(super) fn add(&mut self, arrived: Arrived, bytes: usize) -> Result<(), NoRoom> {
        self.insert(arrived, bytes, Admission::FairShare)
    }

    /// Adds a reading that [`Self::take`] returned but that could not be stored. It may exceed its sender's fair share,
    /// because it has already been admitted once.
    pub(super) fn put_back(&mut self, arrived: Arrived, bytes: usize) -> Result<(), NoRoom> {
        self.insert(arrived, bytes, Admission::AnyFreeSpace)
    }

    /// Replaces an older reading of the same state, or adds a new state. Ignoring a useless reading is not an error.
    fn insert(
        &mut self,
        arrived: Arrived,
        bytes: usize,
        admission: Admission,
    ) -> Result<(), NoRoom> {
        let Some(key) = state_key(&arrived.message) else {
            // This reading cannot update any state.
            return Ok(());
        };

        if let Some(sender_states) = self.senders.get_mut(&arrived.sender)
            && let Some(held) = sender_states.states.get_mut(&key)
        {
            let is_newer = sort_key(&arrived.message) > sort_key(&held.arrived.message);
            if !is_newer {
                return Ok(());
            }
            // A replacement needs no further slot, so only the total size is checked.
            let total_bytes = self.used.bytes - held.bytes + bytes;
            if total_bytes > self.capacity.bytes {
                return Err(NoRoom);
            }
            self.used.bytes = total_bytes;
            sender_states.load.remove(held.bytes);
            sender_states.load.add(bytes);
            *held = HeldReading { arrived, bytes };
            return Ok(());
        }

        if !self.has_room(arrived.sender, bytes, admission) {
            return Err(NoRoom);
        }
        self.used.add(bytes);
        let sender_states = self.senders.entry(arrived.sender).or_default();
        sender_states.load.add(bytes);
        let held = HeldReading { arrived, bytes };
        sender_states.states.insert(key, held);
        Ok(())
    }

    /// Whether a sender may add a new state of size `bytes`.
    fn has_room(&self, sender: Sender, bytes: usize, admission: Admission) -> bool {
        match admission {
            Admission::FairShare => {
                let sender_load = self.senders.get(&sender).map(|states| states.load);
                let sender_load = sender_load.unwrap_or_default();
                sender_load.has_room_for(bytes, self.used, self.capacity)
            }
            Admission::AnyFreeSpace => {
                self.used.count < self.capacity.count
                    && self.used.bytes + bytes <= self.capacity.bytes
            }
        }
    }

    /// Removes and returns up to `limit` states of each sender.
    pub(super) fn take(&mut self, limit: usize) -> Vec<Arrived> {
        let mut taken = Vec::new();
        for SenderStates { states, load } in self.senders.values_mut() {
            // Unlike `drain`, `extract_if` leaves the states beyond the limit in the map.
            for (_, held) in states.extract_if(|_, _| true).take(limit) {
                load.remove(held.bytes);
                self.used.remove(held.bytes);
                taken.push(held.arrived);
            }
        }
        self.senders.retain(|_, sender| !sender.states.is_empty());
        taken
    }

    /// Returns one arbitrary state of each sender. The choice doesn't matter, because all of these states are due with
    /// the next batch regardless of their age.
    pub(super) fn one_per_sender(&self) -> impl Iterator<Item = &Arrived> {
        self.senders
            .values()
            .filter_map(|sender| sender.states.values().next())
            .map(|held| &held.arrived)
    }

    /// Asserts that the recorded loads match the contents and are within the capacity.
    #[cfg(test)]
    pub(super) fn assert_bounds(&self) {
        let mut load = Load::default();
        for of_sender in self.senders.values() {
            assert!(!of_sender.states.is_empty());
            let bytes = of_sender.states.values().map(|held| held.bytes);
            bytes.for_each(|bytes| load.add(bytes));
        }
        assert_eq!(load, self.used);
        assert!(load.count <= self.capacity.count && load.bytes <= self.capacity.bytes);
    }
}

/// Splits readings into two lists: the newest reading of each state, and the older readings. The first list includes
/// copies of the newest reading that arrived by other paths. It is grouped by reporter, so that the results of one poll
/// are stored together. Messages that can't update a state are omitted.
pub(crate) fn newest_of<'m>(
    messages: impl IntoIterator<Item = &'m Arc<Received>>,
) -> (Vec<Arc<Received>>, Vec<Arc<Received>>) {
    let mut states: HashMap<(&str, &str, &str), Vec<&'m Arc<Received>>> = HashMap::new();
    for message in messages {
        if let Some(identity) = live_identity(message) {
            let reporter = identity.reporter.as_str();
            let meter = message.meter.name.as_str();
            let state = states.entry((reporter, meter, message.resource_id.as_str()));
            state.or_default().push(message);
        }
    }
    let mut newest = Vec::new();
    let mut older = Vec::new();
    for readings in states.into_values() {
        let newest_key = readings.iter().map(|reading| sort_key(reading)).max();
        for reading in readings {
            if Some(sort_key(reading)) == newest_key {
                newest.push(Arc::clone(reading));
            } else {
                older.push(Arc::clone(reading));
            }
        }
    }
    newest.sort_unstable_by(|a, b| reporter_of(a).cmp(&reporter_of(b)));
    (newest, older)
}

/// The state that a reading updates, or `None` if it cannot update one.
fn state_key(message: &Received) -> Option<StateKey> {
    let identity = live_identity(message)?;
    Some((
        identity.reporter.clone(),
        message.meter.name.clone(),
        message.resource_id.clone(),
    ))
}

fn reporter_of(message: &Received) -> Option<&str> {
    let identity = message.identity.as_ref();
    identity.map(|identity| identity.reporter.as_str())
}

/// The identity of a reading that can update a state. `None` for messages without an identity, and for those that are
/// not live.
pub(super) fn live_identity(message: &Received) -> Option<&Identity> {
    if message.evidence.standing != Standing::Live {
        return None;
    }
    message.identity.as_ref()
}

/// The sort key of one reporter's readings: epoch and sequence number.
fn sort_key(message: &Received) -> Option<(u64, u64)> {
    let identity = message.identity.as_ref();
    identity.map(|identity| (identity.epoch, identity.seq))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ha_model::{ReceivedMeter, Value};
    use proptest::prelude::*;

    use super::*;

    /// Builds a message whose reporter, meter and resource are the three low bits of `key`.
    fn message(key: u8, epoch: u64, seq: u64, path: u8, numbered: bool) -> Arc<Received> {
        Arc::new(Received {
            identity: numbered.then(|| Identity {
                reporter: (key & 1).to_string(),
                epoch,
                seq,
            }),
            path: Some(path.to_string()),
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: String::new(),
            signature: String::new(),
            source: String::new(),
            meter: ReceivedMeter {
                name: (key & 2).to_string(),
                kind: None,
                unit: None,
            },
            volume: None,
            resource_id: (key & 4).to_string(),
            user_id: None,
            project_id: None,
            timestamp: None,
            metadata: Value::Null.into(),
        })
    }

    proptest! {
        #[test]
        fn newest_of_returns_each_states_latest_reading_from_all_paths(
            all in prop::collection::vec((0..8u8, 0..3u64, 0..4u64, 0..2u8, prop::bool::weighted(0.9)), 0..60),
        ) {
            let mut model: BTreeMap<u8, (u64, u64, BTreeSet<u8>)> = BTreeMap::new();
            for &(key, epoch, seq, path, _) in all.iter().filter(|(.., numbered)| *numbered) {
                let (held_epoch, held_seq, paths) = model.entry(key).or_default();
                if (epoch, seq) > (*held_epoch, *held_seq) || paths.is_empty() {
                    *held_epoch = epoch;
                    *held_seq = seq;
                    paths.clear();
                }
                if (epoch, seq) == (*held_epoch, *held_seq) {
                    paths.insert(path);
                }
            }
            let sent: Vec<_> = all
                .into_iter()
                .map(|(key, epoch, seq, path, numbered)| message(key, epoch, seq, path, numbered))
                .collect();
            let mut found: BTreeMap<u8, (u64, u64, BTreeSet<u8>)> = BTreeMap::new();
            for newest in newest_of(&sent).0 {
                let identity = newest.identity.as_ref().unwrap();
                let bits = [&identity.reporter, &newest.meter.name, &newest.resource_id];
                let key = bits.map(|bit| bit.parse::<u8>().unwrap()).iter().sum();
                let (epoch, seq, paths) = found.entry(key).or_default();
                *epoch = identity.epoch;
                *seq = identity.seq;
                paths.insert(newest.path.as_ref().unwrap().parse().unwrap());
            }
            prop_assert_eq!(found, model);
        }
    }
}
