//! Caches IDs and states between batches to save database round trips.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use ha_model::{Received, ReceivedMeter, meters};

use crate::plan::batch::{EpochKey, EpochWindow, KnownState, ReceivePaths, StateKey};
use crate::plan::rows::ResourceFields;
use crate::plan::state::identity::ReporterEpoch;

/// The approximate maximum size of the cache: enough for the states, IDs and deduplication records of ten thousand
/// hosts with two gateways and fifty instances each. A full cache is cleared, which costs one lookup per entry that is
/// needed again.
const REMEMBERED_BYTES_MAX: usize = 128 << 20;

/// The approximate size of a cached meter, reporter or state.
const ENTRY_BYTES: usize = 240;
/// The approximate size of a cached resource.
const RESOURCE_BYTES: usize = 50;
/// The size of one range of sequence numbers.
const RANGE_BYTES: usize = 16;

/// The minimum interval between writes that record a host's key use. Without it, every reading would cost a write.
const KEY_USE_INTERVAL_MICROS: i64 = 60 * 1_000_000;

/// Cached rows and IDs. They are valid only while no other program writes, because an expirer may delete resources
/// without samples, and SQLite reuses their IDs. A write by another collector invalidates only the entries of the hosts
/// that this other collector has claimed.
#[derive(Debug, Default)]
pub(crate) struct WriterCache {
    /// Meter IDs.
    pub(crate) meters: HashMap<ReceivedMeter, i64>,
    /// Resource IDs.
    pub(crate) resources: HashMap<ResourceHash, i64>,
    /// The states of uncached meters that the open transaction has looked up, by a keyed hash of their key. None stands
    /// for a state that does not exist.
    looked_up: HashMap<u64, Option<KnownState>>,
    /// The keyed hasher for `resources` and `looked_up`.
    hasher: RandomState,
    /// Whether the quarantined messages have been counted.
    pub(crate) is_quarantine_counted: bool,
    /// When each (host, key number) use was last written.
    pub(crate) key_uses: HashMap<(String, u32), i64>,
    /// The cached data of each reporter (reporting host), by name.
    reporters: HashMap<String, Reporter>,
    /// Increases whenever another collector has written. Ownership that was confirmed in an earlier generation must be
    /// checked again.
    generation: u64,
    /// Interned meter names.
    meter_names: HashSet<Arc<str>>,
    /// Interned path lists.
    paths: HashSet<ReceivePaths>,
    /// The approximate size of the cached states and sequence numbers.
    bytes: usize,
}

/// A keyed hash of the fields that identify a `resource` row. A collision cannot be forged without the key. With a
/// million cached resources, the chance of an accidental collision is below one in ten million.
pub(crate) type ResourceHash = u64;

/// The cached data of one reporter.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    /// The cache's generation in which this collector was last seen to own the reporter.
    owned_in_generation: Option<u64>,
    /// The newest epoch, if the reporter has a row in `ha_observer`.
    pub(crate) current_epoch: Option<ReporterEpoch>,
    /// The paths that have a row in `ha_path`.
    pub(crate) paths: HashSet<String>,
    /// The deduplication records, by epoch.
    pub(crate) windows: HashMap<i64, EpochWindow>,
    /// The states of the cached meters, sorted by resource and then by meter.
    states: Vec<(StateName, KnownState)>,
    /// Whether `states` has been fully loaded.
    pub(crate) are_states_loaded: bool,
}

/// Identifies a state within its reporter.
#[derive(Debug)]
struct StateName {
    resource: Arc<str>,
    meter: Arc<str>,
}

impl Reporter {
    /// Looks up a cached state.
    pub(crate) fn state(&self, key: StateKey<'_>) -> Option<&KnownState> {
        let index = self.find(key).ok()?;
        self.states.get(index).map(|(_, state)| state)
    }

    fn state_mut(&mut self, key: StateKey<'_>) -> Option<&mut KnownState> {
        let index = self.find(key).ok()?;
        self.states.get_mut(index).map(|(_, state)| state)
    }

    /// Adds a state that is not cached yet. `meter` is the interned name of its meter.
    fn insert_state(&mut self, key: StateKey<'_>, meter: Arc<str>, state: KnownState) {
        let (Ok(index) | Err(index)) = self.find(key);
        let resource = self.resource_name(index, key.resource_id);
        if self.states.len() == self.states.capacity() {
            // Grow by about a quarter. Most hosts have about a dozen states, so doubling would waste much memory.
            self.states.reserve_exact(self.states.len() / 4 + 2);
        }
        self.states
            .insert(index, (StateName { resource, meter }, state));
    }

    /// The approximate size of the states and sequence numbers.
    fn bytes(&self) -> usize {
        let windows = self.windows.values();
        let ranges: usize = windows.map(|window| window.seen.size_in_ranges()).sum();
        self.states.len() * ENTRY_BYTES + ranges * RANGE_BYTES
    }

    /// The resource name for a new state at this index. The states of one resource are adjacent, and share one copy.
    fn resource_name(&self, index: usize, resource: &str) -> Arc<str> {
        let neighbours = self.states.iter().skip(index.saturating_sub(1)).take(2);
        for (name, _) in neighbours {
            if &*name.resource == resource {
                return Arc::clone(&name.resource);
            }
        }
        resource.into()
    }

    /// The index of a state, or the index at which to insert it.
    fn find(&self, key: StateKey<'_>) -> Result<usize, usize> {
        self.states.binary_search_by(|(name, _)| {
            let sort_key = (&*name.resource, &*name.meter);
            sort_key.cmp(&(key.resource_id, key.meter))
        })
    }
}

impl WriterCache {
    /// Clears everything that may be stale. `key_uses` only limits the write rate and is kept; otherwise each write by
    /// another collector would cause the key uses to be rewritten.
    pub(crate) fn forget(&mut self) {
        *self = WriterCache {
            key_uses: std::mem::take(&mut self.key_uses),
            ..WriterCache::default()
        };
    }

    /// Records that another collector has written, so that each host's owner must be read again.
    pub(crate) fn invalidate_ownership(&mut self) {
        self.generation += 1;
        self.is_quarantine_counted = false;
    }

    /// Whether this collector is known to own the reporter.
    pub(crate) fn owns(&self, reporter: &str) -> bool {
        let known = self.reporter(reporter);
        known.is_some_and(|known| known.owned_in_generation == Some(self.generation))
    }

    /// Records that no other collector owns the reporter. Drops its cached data if that may be stale nonetheless.
    pub(crate) fn confirm_ownership(&mut self, reporter: &str) {
        // A claim is recorded in the host's `ha_observer` row. If the host has no such row, another collector may have
        // written its data without leaving a claim, so the cached data cannot be trusted.
        if let Some(known) = self.reporter(reporter)
            && known.current_epoch.is_none()
        {
            self.forget_reporter(reporter);
        }
        self.reporter_mut(reporter).owned_in_generation = Some(self.generation);
    }

    /// Clears the cached data of one reporter.
    pub(crate) fn forget_reporter(&mut self, reporter: &str) {
        if let Some(removed) = self.reporters.remove(reporter) {
            self.bytes = self.bytes.saturating_sub(removed.bytes());
        }
    }

    /// Clears the cache if it is full.
    pub(crate) fn clear_if_full(&mut self) {
        let entries =
            self.meters.len() + self.reporters.len() + self.key_uses.len() + self.paths.len();
        let bytes = self.bytes + entries * ENTRY_BYTES + self.resources.len() * RESOURCE_BYTES;
        if bytes > REMEMBERED_BYTES_MAX {
            *self = WriterCache::default();
        }
    }

    /// The approximate number of reporting hosts. `key_uses` provides the count when another collector's writes keep
    /// clearing the rest of the cache.
    pub(crate) fn host_count(&self) -> usize {
        self.reporters.len().max(self.key_uses.len())
    }

    /// Records that a host used a key, and returns whether the use must now be written to the database.
    pub(crate) fn record_key_use(&mut self, host: &str, number: u32, now: i64) -> bool {
        let key = (host.to_owned(), number);
        if let Some(&written_at) = self.key_uses.get(&key) {
            let was_clock_set_back = now < written_at;
            let is_recent = now < written_at.saturating_add(KEY_USE_INTERVAL_MICROS);
            if is_recent && !was_clock_set_back {
                return false;
            }
        }
        self.key_uses.insert(key, now);
        true
    }

    /// The cache key of a message's resource.
    pub(crate) fn resource_hash(&self, received: &Received) -> ResourceHash {
        self.hasher.hash_one(ResourceFields(received))
    }

    /// The cached data of a reporter.
    pub(crate) fn reporter(&self, reporter: &str) -> Option<&Reporter> {
        self.reporters.get(reporter)
    }

    /// The cached data of a reporter, which is created if missing.
    pub(crate) fn reporter_mut(&mut self, reporter: &str) -> &mut Reporter {
        self.reporters.entry(reporter.to_owned()).or_default()
    }

    /// A state that is cached, or that the open transaction has looked up.
    pub(crate) fn state(&self, key: StateKey<'_>) -> Option<&KnownState> {
        if meters::properties(key.meter).is_uncached {
            return self.looked_up.get(&self.hasher.hash_one(key))?.as_ref();
        }
        self.reporter(key.reporter)?.state(key)
    }

    /// Notes that a state of an uncached meter is being looked up. Returns false if this transaction has already done so.
    pub(crate) fn begin_lookup(&mut self, key: StateKey<'_>) -> bool {
        let hash = self.hasher.hash_one(key);
        let is_first = !self.looked_up.contains_key(&hash);
        self.looked_up.entry(hash).or_default();
        is_first
    }

    /// Drops the states that were needed for one transaction only.
    pub(crate) fn end_transaction(&mut self) {
        self.looked_up = HashMap::default();
    }

    /// Caches a state. That of an uncached meter is kept until the transaction ends.
    pub(crate) fn set_state(&mut self, key: StateKey<'_>, mut state: KnownState) {
        if meters::properties(key.meter).is_uncached {
            self.looked_up
                .insert(self.hasher.hash_one(key), Some(state));
            return;
        }
        state.paths = intern(&mut self.paths, &*state.paths);
        if let Some(reporter) = self.reporters.get_mut(key.reporter)
            && let Some(cached_state) = reporter.state_mut(key)
        {
            *cached_state = state;
            return;
        }
        let meter = intern(&mut self.meter_names, key.meter);
        self.reporter_mut(key.reporter)
            .insert_state(key, meter, state);
        self.bytes += ENTRY_BYTES;
    }

    /// The cached deduplication record of an epoch.
    pub(crate) fn window(&self, key: EpochKey<'_>) -> Option<&EpochWindow> {
        let (reporter, epoch) = key;
        self.reporter(reporter)?.windows.get(&epoch)
    }

    /// Caches the deduplication record of an epoch.
    pub(crate) fn set_window(&mut self, key: EpochKey<'_>, window: EpochWindow) {
        let (reporter, epoch) = key;
        let new_ranges = window.seen.size_in_ranges();
        let replaced = self.reporter_mut(reporter).windows.insert(epoch, window);
        let old_ranges = replaced.map_or(0, |old| old.seen.size_in_ranges());
        self.bytes += new_ranges.saturating_sub(old_ranges) * RANGE_BYTES;
    }
}

/// Returns the shared copy of a value, adding it to `known` if necessary.
fn intern<T: ?Sized + Hash + Eq>(known: &mut HashSet<Arc<T>>, value: &T) -> Arc<T>
where
    for<'t> Arc<T>: From<&'t T>,
{
    if let Some(shared) = known.get(value) {
        return Arc::clone(shared);
    }
    let copy: Arc<T> = value.into();
    known.insert(Arc::clone(&copy));
    copy
}
