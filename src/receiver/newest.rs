//! Selects the newest reading per meter and resource, and keeps it when a full queue drops its history.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use super::fair_queue::{Load, Sender};
use super::receipt::Receipt;
use crate::model::{Identity, Received, Standing};

/// A message and when it came.
#[derive(Debug)]
pub struct Arrived {
    /// The message, verified.
    pub message: Arc<Received>,
    /// When its datagram or delivery was read.
    pub at: Instant,
    /// In whose line it waits.
    pub sender: Sender,
    /// What is settled when it is stored; None where its sender doesn't keep it.
    pub receipt: Option<Receipt>,
}

/// What a reading is about: observer, meter, resource.
type StateKey = (String, String, String);

/// The newest reading of each state whose history found no room, of each sender apart.
#[derive(Debug)]
pub(super) struct OverflowStates {
    /// How much there may be, and how much there is.
    most: Load,
    taken: Load,
    /// None is empty.
    senders: HashMap<Sender, OfSender>,
}

/// The states of one sender, with their bytes.
#[derive(Debug, Default)]
struct OfSender {
    states: HashMap<StateKey, (usize, Arrived)>,
    load: Load,
}

impl OverflowStates {
    /// With room for so much.
    pub(super) fn new(most: Load) -> Self {
        OverflowStates {
            most,
            taken: Load::default(),
            senders: HashMap::new(),
        }
    }

    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.taken.count
    }

    /// Keeps a reading of so many bytes unless it has no state, or a newer one is kept already. False if there is no
    /// room for it.
    pub(super) fn keep(&mut self, arrived: Arrived, bytes: usize) -> bool {
        let most = self.most;
        self.keep_if(arrived, bytes, |held, taken| {
            held.may_grow(bytes, taken, most)
        })
    }

    /// The same for one that was taken out: it had its place, whatever share its sender has now.
    pub(super) fn put_back(&mut self, arrived: Arrived, bytes: usize) -> bool {
        let most = self.most;
        self.keep_if(arrived, bytes, |_, taken| {
            taken.count < most.count && taken.bytes + bytes <= most.bytes
        })
    }

    /// Keeps one that has no place yet if that fits beside what its sender has and what all have.
    fn keep_if(
        &mut self,
        arrived: Arrived,
        bytes: usize,
        fits: impl Fn(Load, Load) -> bool,
    ) -> bool {
        let Some(identity) = numbered(&arrived.message) else {
            return true;
        };
        let key = (
            identity.observer.clone(),
            arrived.message.meter.name.clone(),
            arrived.message.resource_id.clone(),
        );
        let known = self.senders.get_mut(&arrived.sender);
        let held = known.and_then(|known| Some((&mut known.load, known.states.get_mut(&key)?)));
        if let Some((load, held)) = held {
            if order(&arrived.message) <= order(&held.1.message) {
                return true;
            }
            if self.taken.bytes - held.0 + bytes > self.most.bytes {
                return false;
            }
            for load in [load, &mut self.taken] {
                load.bytes = load.bytes - held.0 + bytes;
            }
            *held = (bytes, arrived);
            return true;
        }
        let load = self.senders.get(&arrived.sender).map(|known| known.load);
        let fits = fits(load.unwrap_or_default(), self.taken);
        if fits {
            self.taken.add(bytes);
            let of_sender = self.senders.entry(arrived.sender).or_default();
            of_sender.load.add(bytes);
            of_sender.states.insert(key, (bytes, arrived));
        }
        fits
    }

    /// Takes some out, so many of each sender at most.
    pub(super) fn take(&mut self, most: usize) -> Vec<Arrived> {
        let mut taken = Vec::new();
        self.senders.retain(|_, OfSender { states, load }| {
            for (_, (bytes, arrived)) in states.extract_if(|_, _| true).take(most) {
                load.remove(bytes);
                self.taken.remove(bytes);
                taken.push(arrived);
            }
            !states.is_empty()
        });
        taken
    }

    /// When one of each sender came. Any will do: they don't wait for their time.
    pub(super) fn some(&self) -> impl Iterator<Item = &Arrived> {
        let senders = self.senders.values();
        senders.filter_map(|of_sender| of_sender.states.values().next().map(|(_, arrived)| arrived))
    }

    /// What is counted is what is there, and within its bounds.
    #[cfg(test)]
    pub(super) fn assert_bounds(&self) {
        let mut load = Load::default();
        for of_sender in self.senders.values() {
            assert!(!of_sender.states.is_empty());
            let bytes = of_sender.states.values().map(|(bytes, _)| *bytes);
            bytes.for_each(|bytes| load.add(bytes));
        }
        assert_eq!(load, self.taken);
        assert!(load.count <= self.most.count && load.bytes <= self.most.bytes);
    }
}

/// The newest reading of each state, with its copies from other paths, and the older ones: each observer's together, since
/// what was seen in one look is stored as one. What has no state is in neither.
pub fn newest_of<'m>(
    messages: impl IntoIterator<Item = &'m Arc<Received>>,
) -> (Vec<Arc<Received>>, Vec<Arc<Received>>) {
    let mut states: HashMap<(&str, &str, &str), Vec<&'m Arc<Received>>> = HashMap::new();
    for message in messages {
        if let Some(identity) = numbered(message) {
            let (observer, meter) = (identity.observer.as_str(), message.meter.name.as_str());
            let state = states.entry((observer, meter, message.resource_id.as_str()));
            state.or_default().push(message);
        }
    }
    let (mut newest, mut passed) = (Vec::new(), Vec::new());
    for readings in states.into_values() {
        let last = readings.iter().map(|reading| order(reading)).max();
        for reading in readings {
            let is_newest = Some(order(reading)) == last;
            let found = if is_newest { &mut newest } else { &mut passed };
            found.push(Arc::clone(reading));
        }
    }
    newest.sort_unstable_by(|a, b| Ord::cmp(&observer(a), &observer(b)));
    (newest, passed)
}

fn observer(message: &Received) -> Option<&str> {
    let identity = message.identity.as_ref();
    identity.map(|identity| identity.observer.as_str())
}

/// The identity of what has a state: not of a message of an old sender, or of one that doesn't speak of now.
fn numbered(message: &Received) -> Option<&Identity> {
    let identity = message.identity.as_ref();
    identity.filter(|_| message.evidence.standing == Standing::Live)
}

/// Which of two readings of one observer comes after the other.
fn order(message: &Received) -> Option<(u64, u64)> {
    let identity = message.identity.as_ref();
    identity.map(|identity| (identity.epoch, identity.seq))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ReceivedMeter, Value};
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn message(key: u8, epoch: u64, seq: u64, path: u8, numbered: bool) -> Arc<Received> {
        Arc::new(Received {
            identity: numbered.then(|| Identity {
                observer: (key & 1).to_string(),
                epoch,
                seq,
            }),
            path: Some(path.to_string()),
            evidence: crate::model::Evidence::default(),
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
        fn the_newest_of_each_state_with_all_its_paths(
            all in prop::collection::vec((0..8u8, 0..3u64, 0..4u64, 0..2u8, prop::bool::weighted(0.9)), 0..60),
        ) {
            let mut model: BTreeMap<u8, (u64, u64, BTreeSet<u8>)> = BTreeMap::new();
            for &(key, epoch, seq, path, _) in all.iter().filter(|sent| sent.4) {
                let (held_epoch, held_seq, paths) = model.entry(key).or_default();
                if (epoch, seq) > (*held_epoch, *held_seq) || paths.is_empty() {
                    (*held_epoch, *held_seq) = (epoch, seq);
                    paths.clear();
                }
                if (epoch, seq) == (*held_epoch, *held_seq) {
                    paths.insert(path);
                }
            }
            let sent: Vec<_> = all.into_iter().map(|(k, e, s, p, n)| message(k, e, s, p, n)).collect();
            let mut found: BTreeMap<u8, (u64, u64, BTreeSet<u8>)> = BTreeMap::new();
            for newest in newest_of(&sent).0 {
                let identity = newest.identity.as_ref().unwrap();
                let bits = [&identity.observer, &newest.meter.name, &newest.resource_id];
                let key = bits.map(|bit| bit.parse::<u8>().unwrap()).iter().sum();
                let entry = found.entry(key).or_default();
                (entry.0, entry.1) = (identity.epoch, identity.seq);
                entry.2.insert(newest.path.as_ref().unwrap().parse().unwrap());
            }
            prop_assert_eq!(found, model);
        }
    }
}
