//! Caches IDs and states between batches to save database round trips.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};

use crate::model::{Received, ReceivedMeter};
use crate::storage::plan::batch::{EpochWindow, KnownState, ReceivePaths, StateKey};
use crate::storage::plan::frame_layout::FrameLayout;
use crate::storage::plan::identity::ObserverEpoch;
use crate::storage::plan::instance_lists::InstanceList;
use crate::storage::plan::rounds::{self, BEAT, SharedRound};
use crate::storage::plan::rows::ResourceOf;
use crate::wire::RepeatedFrame;

/// How many bytes may be remembered, roughly: the states and ids of ten thousand hosts with two gateways and fifty
/// instances each, and what was seen of them. When it is full it is emptied, which costs a query for each thing that comes
/// again.
const REMEMBERED_BYTES_MAX: usize = 128 << 20;

/// What a meter, an observer or a state takes.
const ENTRY_BYTES: usize = 240;
/// In how many layouts a host's states may be on average, before its layouts are forgotten.
const SLOTS_PER_STATE: usize = 3;
/// What a resource takes.
const RESOURCE_BYTES: usize = 50;
/// What a run of sequence numbers takes.
const RUN_BYTES: usize = 16;

/// How often the use of a key by a host is written: no reading costs a write of its own.
const KEY_USES_EVERY_MICROS: i64 = 60 * 1_000_000;

/// What needn't be asked again, as long as nobody else writes into the database: an expirer deletes
/// resources without samples, and SQLite gives the same id again.
#[derive(Debug, Default)]
pub(crate) struct WriterCache {
    /// Ids of meters.
    pub(crate) meters: HashMap<ReceivedMeter, i64>,
    /// Ids of resources.
    pub(crate) resources: HashMap<ResourceMark, i64>,
    /// What these are marked with.
    marking: RandomState,
    /// How many messages are in quarantine has been counted.
    pub(crate) knows_quarantine: bool,
    /// Whether the schema was seen to have all migrations.
    pub(crate) is_migrated: bool,
    /// When it was last written that a host proved itself by a key: host, number.
    pub(crate) key_uses: HashMap<(String, u32), i64>,
    observers: HashMap<String, Observer>,
    /// The names of meters that states have, each once.
    meter_names: HashSet<Arc<str>>,
    /// The paths that they were heard by, likewise.
    paths: HashSet<ReceivePaths>,
    /// What states and sequence numbers take.
    bytes: usize,
}

/// A hash of what a row of `resource` is made of. Nobody can make two alike who doesn't know its key; by chance that happens
/// to one in ten million collectors that remember a million.
pub(crate) type ResourceMark = u64;

/// What is known of one observer.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    /// Its newest life, if it has a row.
    pub(crate) life: Option<ObserverEpoch>,
    /// Paths that have a row.
    pub(crate) paths: HashSet<String>,
    /// Its epochs.
    pub(crate) windows: HashMap<i64, EpochWindow>,
    /// What its states show that may share a round, in the order of their names: those of one resource stand together.
    states: Vec<(StateName, KnownState)>,
    /// The rounds that some of them share.
    pub(crate) rounds: HashMap<i64, SharedRound>,
    /// Whether all of these were read.
    pub(crate) is_read: bool,
    /// The layouts of its recent frames, by ID. They refer to `states` by index.
    layouts: Vec<(u64, Arc<FrameLayout>)>,
    /// Its instances, while a poll can be stored as a repeat of them.
    pub(crate) instances: Option<InstanceList>,
}

/// What a state of an observer is about.
#[derive(Debug)]
struct StateName {
    resource: Arc<str>,
    meter: Arc<str>,
}

impl Observer {
    /// How many states stand in each round. That of the heartbeat is always there.
    pub(crate) fn members(&self) -> BTreeMap<i64, usize> {
        let mut members = BTreeMap::from([(BEAT, 0)]);
        for at in self.states.iter().filter_map(|(_, state)| state.place) {
            *members.entry(at.round).or_default() += 1;
        }
        members
    }

    /// Numbers of rounds in which no state stands.
    pub(crate) fn free_rounds(
        &self,
        members: &BTreeMap<i64, usize>,
    ) -> impl Iterator<Item = i64> + use<> {
        let known = self.rounds.keys().copied();
        let mut unused: Vec<i64> = known.filter(|it| !members.contains_key(it)).collect();
        unused.sort_unstable();
        let last = members.keys().next_back().max(unused.last()).copied();
        unused.into_iter().chain(last.unwrap_or(BEAT) + 1..)
    }

    /// What a state of it shows.
    pub(crate) fn state(&self, key: StateKey<'_>) -> Option<&KnownState> {
        let (_, state) = self.states.get(self.find(key).ok()?)?;
        Some(state)
    }

    /// The meter and the state at an index that a layout holds.
    pub(crate) fn state_at(&self, index: usize) -> Option<(&str, &KnownState)> {
        let (name, state) = self.states.get(index)?;
        Some((&name.meter, state))
    }

    pub(crate) fn set_state_at(&mut self, index: usize, state: KnownState) {
        if let Some((_, known)) = self.states.get_mut(index) {
            *known = state;
        }
    }

    pub(crate) fn layout(&self, id: u64) -> Option<&Arc<FrameLayout>> {
        let known = self.layouts.iter().find(|(known, _)| *known == id);
        known.map(|(_, layout)| layout)
    }

    /// A frame's layout. An unknown one is decoded and bound to the states; the readings are returned if that fails.
    pub(crate) fn bind(
        &mut self,
        frame: &RepeatedFrame,
    ) -> Result<Arc<FrameLayout>, Vec<Received>> {
        if let Some(layout) = self.layout(frame.layout) {
            return Ok(Arc::clone(layout));
        }
        let readings = frame.readings();
        let find = |key: StateKey<'_>| self.find(key).ok().filter(|_| self.is_read);
        let layout = Arc::new(FrameLayout::bind(&readings, find).ok_or(readings)?);
        let slots: usize = self.layouts.iter().map(|(_, it)| it.slots.len()).sum();
        if slots > SLOTS_PER_STATE * self.states.len() {
            self.layouts.clear();
        }
        self.layouts.reserve_exact(1);
        self.layouts.push((frame.layout, Arc::clone(&layout)));
        Ok(layout)
    }

    /// Where a state is, or would be.
    fn find(&self, key: StateKey<'_>) -> Result<usize, usize> {
        self.states.binary_search_by(|(name, _)| {
            let about = (&*name.resource, &*name.meter);
            about.cmp(&(key.resource_id, key.meter))
        })
    }
}

impl WriterCache {
    /// Forgets what may not be so any more. When a key's use was last written is no claim about the
    /// database, and stays: others that write would make it be written each time.
    pub(crate) fn forget(&mut self) {
        *self = WriterCache {
            key_uses: std::mem::take(&mut self.key_uses),
            ..WriterCache::default()
        };
    }

    /// Empties it if it is full.
    pub(crate) fn make_room(&mut self) {
        let entries =
            self.meters.len() + self.observers.len() + self.key_uses.len() + self.paths.len();
        let bytes = self.bytes + entries * ENTRY_BYTES + self.resources.len() * RESOURCE_BYTES;
        if bytes > REMEMBERED_BYTES_MAX {
            *self = WriterCache::default();
        }
    }

    /// About how many hosts are heard. Uses of keys tell it where another collector makes this one forget the rest.
    pub(crate) fn hosts(&self) -> usize {
        self.observers.len().max(self.key_uses.len())
    }

    /// Records that a host used a key, and returns whether that is due to be written.
    pub(crate) fn record_key_use(&mut self, host: &str, number: u32, now: i64) -> bool {
        let written = self.key_uses.entry((host.to_owned(), number));
        let written = written.or_insert(i64::MIN);
        // A clock that was set back makes it due as well.
        let is_due = !(*written..written.saturating_add(KEY_USES_EVERY_MICROS)).contains(&now);
        if is_due {
            *written = now;
        }
        is_due
    }

    /// By what the resource of a message is remembered.
    pub(crate) fn mark(&self, received: &Received) -> ResourceMark {
        self.marking.hash_one(ResourceOf(received))
    }

    /// What is known of an observer.
    pub(crate) fn observer(&self, observer: &str) -> Option<&Observer> {
        self.observers.get(observer)
    }

    /// The same, to be changed.
    pub(crate) fn observer_mut(&mut self, observer: &str) -> &mut Observer {
        self.observers.entry(observer.to_owned()).or_default()
    }

    /// The same if it is known.
    pub(crate) fn known_observer_mut(&mut self, observer: &str) -> Option<&mut Observer> {
        self.observers.get_mut(observer)
    }

    /// What a state shows.
    pub(crate) fn state(&self, key: StateKey<'_>) -> Option<&KnownState> {
        self.observer(key.observer)?.state(key)
    }

    /// Remembers what a state shows, unless it is one of [`rounds::ALONE`].
    pub(crate) fn set_state(&mut self, key: StateKey<'_>, mut state: KnownState) {
        if !rounds::may_share(key.meter) {
            return;
        }
        state.paths = once(&mut self.paths, &*state.paths);
        if let Some(known) = self.observers.get_mut(key.observer)
            && let Ok(at) = known.find(key)
            && let Some((_, known)) = known.states.get_mut(at)
        {
            *known = state;
            return;
        }
        let meter = once(&mut self.meter_names, key.meter);
        let known = self.observer_mut(key.observer);
        let at = known.find(key).unwrap_or_else(|at| at);
        let beside = known.states.get(at.saturating_sub(1)..).unwrap_or_default();
        let mut beside = beside.iter().take(2).map(|(name, _)| &name.resource);
        let resource = beside.find(|it| ***it == *key.resource_id).cloned();
        let resource = resource.unwrap_or_else(|| key.resource_id.into());
        let name = StateName { resource, meter };
        if known.states.len() == known.states.capacity() {
            // Most hosts have a dozen: doubling would leave half of the room empty.
            known.states.reserve_exact(known.states.len() / 4 + 2);
        }
        known.states.insert(at, (name, state));
        known.layouts.clear();
        self.bytes += ENTRY_BYTES;
    }

    /// What is known of an epoch of an observer.
    pub(crate) fn window(&self, (observer, epoch): (&str, i64)) -> Option<&EpochWindow> {
        self.observer(observer)?.windows.get(&epoch)
    }

    /// Remembers what is known of an epoch.
    pub(crate) fn set_window(&mut self, (observer, epoch): (&str, i64), window: EpochWindow) {
        let runs = window.seen.weight();
        let before = self.observer_mut(observer).windows.insert(epoch, window);
        let more = runs.saturating_sub(before.map_or(0, |before| before.seen.weight()));
        self.bytes += more * RUN_BYTES;
    }
}

/// The one copy of what many have.
fn once<T: ?Sized + Hash + Eq>(known: &mut HashSet<Arc<T>>, one: &T) -> Arc<T>
where
    for<'t> Arc<T>: From<&'t T>,
{
    if let Some(known) = known.get(one) {
        return Arc::clone(known);
    }
    let copy: Arc<T> = one.into();
    known.insert(Arc::clone(&copy));
    copy
}
