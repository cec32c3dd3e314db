//! Model-based tests of the spool: appends, reads, sends, corruption, truncation, kills and power loss in any order.

mod formats;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use ha_model::{
    Identity, Metadata, Meter, MeterType, Reading, Sample, UtcTime, Value, Volume, meters,
};
use ha_support::clock;
use ha_transport::publisher::amqp::backlog::{Backlog, Undelivered};
use ha_transport::publisher::queue::Batch;
use ha_transport::publisher::spool::disk::{DiskFolder, folder_of};
use ha_transport::publisher::spool::events::{SpoolEvent, SpoolLoss};
use ha_transport::publisher::spool::record::{
    Position, READINGS_BYTES_MAX, READINGS_MAX, Record, lines, read_line,
};
use ha_transport::publisher::spool::store::{AGE_MAX, Folder, Losses, SEGMENTS_MAX, Store, Stored};
use ha_transport::publisher::spool::{HANG_LIMIT, READY_MAX, Spool, worker};
use proptest::prelude::*;

/// The spool's capacity: about 12 to 24 of the batches generated below.
const BYTES_MAX: u64 = 200_000;

fn noon() -> UtcTime {
    UtcTime::from_unix_micros(1_700_000_000_000_000)
}

fn later(by: Duration) -> UtcTime {
    UtcTime::from_unix_micros(noon().unix_micros() + i64::try_from(by.as_micros()).unwrap())
}

fn reading(seq: u64, padding: usize) -> Reading {
    Reading {
        identity: Identity {
            reporter: "compute-1".into(),
            epoch: 1_462_330_921_123,
            seq,
        },
        message_id: format!("id-{seq}"),
        sample: Sample {
            meter: meters::HEARTBEAT,
            volume: Volume::Int(1),
            resource_id: "compute-1".into(),
            user_id: None,
            project_id: Some("p".into()),
            timestamp: noon(),
            metadata: Metadata::from([("x".to_owned(), Value::from("x".repeat(padding)))]),
        },
    }
}

/// A batch of `readings` readings that all have the sequence number `seq`.
fn batch(seq: u64, readings: usize, padding: usize) -> Vec<Reading> {
    vec![reading(seq, padding); readings]
}

fn records_of(batch: &[Reading]) -> Vec<Record> {
    let (records, too_large) = Record::of(batch);
    assert_eq!(too_large, 0);
    records
}

/// An in-memory [`Folder`] that outlives the store that uses it.
#[derive(Debug, Clone, Default)]
struct Files(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    segments: BTreeMap<u64, Vec<u8>>,
    removed: BTreeMap<u64, Vec<u8>>,
    quarantined: BTreeSet<u64>,
    progress: Vec<u8>,
    /// Every earlier version of the progress file, oldest first.
    history: Vec<Vec<u8>>,
    /// If set, the next append writes only this many bytes and fails.
    cut: Option<usize>,
    fails: bool,
    /// Each completely appended record: its sequence number, position and length.
    places: Vec<(u64, Position, usize)>,
}

impl Folder for Files {
    fn segments(&mut self) -> io::Result<Vec<u64>> {
        // Reversed, because the store must not rely on the order.
        Ok(self.0.borrow().segments.keys().rev().copied().collect())
    }

    fn read(&mut self, from: Position, most: usize) -> io::Result<Vec<u8>> {
        let state = self.0.borrow();
        let bytes = state.segments.get(&from.segment);
        let bytes = bytes.ok_or(io::ErrorKind::NotFound)?;
        let rest = bytes.get(from.offset..).unwrap_or_default();
        Ok(rest[..rest.len().min(most)].to_vec())
    }

    fn append(&mut self, at: Position, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        if state.fails {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let cut = state.cut.take();
        let file = state.segments.entry(at.segment).or_default();
        if at.offset == 0 {
            file.clear();
        }
        file.resize(at.offset, 0);
        file.extend(&bytes[..cut.unwrap_or(bytes.len()).min(bytes.len())]);
        if cut.is_some() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if at.offset == 0 {
            // Creating a file syncs the directory, which makes earlier deletions permanent.
            state.removed.clear();
        }
        for (position, line) in lines(bytes, at) {
            let (_, readings) = read_line(line, position).unwrap();
            // Include the newlines around the record.
            let place = Position {
                offset: position.offset - 1,
                ..position
            };
            let place = (readings[0].identity.seq, place, line.len() + 2);
            state.places.push(place);
        }
        Ok(())
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        if let Some(bytes) = state.segments.remove(&segment) {
            state.removed.insert(segment, bytes);
        }
        Ok(())
    }

    fn set_aside(&mut self, segment: u64) -> io::Result<()> {
        self.remove(segment)?;
        self.0.borrow_mut().quarantined.insert(segment);
        Ok(())
    }

    fn progress(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.borrow().progress.clone())
    }

    fn set_progress(&mut self, text: &str) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let before = std::mem::replace(&mut state.progress, text.into());
        state.history.push(before);
        Ok(())
    }
}

#[derive(Debug, Clone)]
enum Step {
    Append {
        readings: usize,
        padding: usize,
    },
    /// An append that fails after writing `cut` bytes.
    AppendFails {
        cut: usize,
    },
    Read(usize),
    /// Marks some of the records that were read as sent.
    Sent(prop::sample::Index),
    Kill,
    /// Restores an older progress file and optionally a deleted segment, and appends garbage to the last segment.
    PowerLoss {
        progress: prop::sample::Index,
        garbage: Vec<u8>,
        revived: bool,
    },
    Flip {
        at: prop::sample::Index,
        bits: u8,
    },
    Cut(prop::sample::Index),
}

fn orderly() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1usize..4, 0usize..9_000)
            .prop_map(|(readings, padding)| Step::Append { readings, padding }),
        4 => (1usize..8).prop_map(Step::Read),
        4 => any::<prop::sample::Index>().prop_map(Step::Sent),
    ]
}

fn crashes() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => orderly(),
        1 => (0usize..9_000).prop_map(|cut| Step::AppendFails { cut }),
        1 => Just(Step::Kill),
    ]
}

fn disasters() -> impl Strategy<Value = Step> {
    use prop::sample::Index;
    prop_oneof![
        12 => crashes(),
        1 => (any::<Index>(), prop::collection::vec(any::<u8>(), 0..99), any::<bool>()).prop_map(
            |(progress, garbage, revived)| Step::PowerLoss { progress, garbage, revived }
        ),
        2 => (any::<Index>(), 1u8..=255).prop_map(|(at, bits)| Step::Flip { at, bits }),
        1 => any::<Index>().prop_map(Step::Cut),
    ]
}

/// The store under test and its expected state.
struct Model {
    files: Files,
    store: Store<Files>,
    /// The number of readings in each accepted batch, by sequence number.
    accepted: BTreeMap<u64, usize>,
    /// How often each batch was read.
    read: BTreeMap<u64, usize>,
    sent: BTreeSet<u64>,
    /// The batches that were corrupted or truncated.
    damaged: BTreeSet<u64>,
    in_flight: Vec<Stored>,
    last: u64,
    losses: Losses,
    lost_power: bool,
    was_killed: bool,
    garbage: usize,
}

impl Model {
    fn new() -> Self {
        let files = Files::default();
        Model {
            store: Store::open(files.clone(), BYTES_MAX).unwrap(),
            files,
            accepted: BTreeMap::new(),
            read: BTreeMap::new(),
            sent: BTreeSet::new(),
            damaged: BTreeSet::new(),
            in_flight: Vec::new(),
            last: 0,
            losses: Losses::default(),
            lost_power: false,
            was_killed: false,
            garbage: 0,
        }
    }

    fn step(&mut self, seq: u64, step: &Step) {
        match step {
            Step::Append { readings, padding } => {
                let bodies = records_of(&batch(seq, *readings, *padding));
                assert_eq!(self.store.append(&bodies, noon()).unwrap(), 1);
                self.accepted.insert(seq, *readings);
            }
            Step::AppendFails { cut } => {
                self.files.0.borrow_mut().cut = Some(*cut);
                let bodies = records_of(&batch(seq, 2, 4_000));
                self.store.append(&bodies, noon()).unwrap_err();
                self.garbage += 9_000;
            }
            Step::Read(most) => self.read(*most),
            Step::Sent(count) => {
                let count = count.index(self.in_flight.len() + 1);
                let done: Vec<Stored> = self.in_flight.drain(..count).collect();
                if let Some(last) = done.last() {
                    self.store.sent(last.end).unwrap();
                }
                let seqs = done.iter().map(|stored| stored.readings[0].identity.seq);
                self.sent.extend(seqs);
            }
            Step::Kill => {
                self.was_killed = true;
                self.reopen();
            }
            Step::PowerLoss {
                progress,
                garbage,
                revived,
            } => {
                self.lose_power(progress, garbage, *revived);
                self.reopen();
            }
            Step::Flip { at, bits } => self.flip(*at, *bits),
            Step::Cut(at) => self.cut(*at),
        }
        self.losses = sum(self.losses, self.store.losses());
        self.check_size();
    }

    fn read(&mut self, most: usize) {
        let read = self.store.read(most, noon()).unwrap();
        assert!(read.len() <= most);
        for stored in read {
            let seq = stored.readings[0].identity.seq;
            assert!(seq > self.last, "{seq} after {}", self.last);
            self.last = seq;
            if let Some(readings) = self.accepted.get(&seq) {
                assert_eq!(stored.readings.len(), *readings);
                assert_eq!(stored.readings[0].message_id, format!("id-{seq}"));
            }
            let was_sent = self.sent.contains(&seq);
            assert!(!was_sent || self.lost_power, "{seq} was sent");
            *self.read.entry(seq).or_default() += 1;
            self.in_flight.push(stored);
        }
    }

    fn reopen(&mut self) {
        self.losses = sum(self.losses, self.store.losses());
        self.in_flight.clear();
        self.last = 0;
        self.store = Store::open(self.files.clone(), BYTES_MAX).unwrap();
    }

    fn lose_power(&mut self, progress: &prop::sample::Index, garbage: &[u8], revived: bool) {
        self.lost_power = true;
        let state = &mut *self.files.0.borrow_mut();
        if !state.history.is_empty() {
            // Newer versions of the progress file are permanently lost.
            let kept = progress.index(state.history.len());
            state.progress = state.history[kept].clone();
            state.history.truncate(kept);
        }
        if revived && let Some((number, bytes)) = state.removed.pop_last() {
            state.segments.entry(number).or_insert(bytes);
        }
        if let Some(mut last) = state.segments.last_entry() {
            last.get_mut().extend(garbage);
            self.garbage += garbage.len();
        }
    }

    /// Picks a position to damage, treating all segments as one contiguous file.
    fn pick_position(&self, at: prop::sample::Index) -> Option<Position> {
        let state = self.files.0.borrow();
        let total: usize = state.segments.values().map(Vec::len).sum();
        let mut offset = (total > 0).then(|| at.index(total))?;
        for (number, bytes) in &state.segments {
            if offset < bytes.len() {
                let segment = *number;
                return Some(Position { segment, offset });
            }
            offset -= bytes.len();
        }
        None
    }

    fn flip(&mut self, at: prop::sample::Index, bits: u8) {
        let Some(place) = self.pick_position(at) else {
            return;
        };
        let state = &mut *self.files.0.borrow_mut();
        state.segments.get_mut(&place.segment).unwrap()[place.offset] ^= bits;
        for (seq, begin, length) in &state.places {
            let is_in = begin.segment == place.segment
                && (begin.offset..begin.offset + length).contains(&place.offset);
            if is_in {
                self.damaged.insert(*seq);
            }
        }
    }

    fn cut(&mut self, at: prop::sample::Index) {
        let Some(place) = self.pick_position(at) else {
            return;
        };
        let state = &mut *self.files.0.borrow_mut();
        state
            .segments
            .get_mut(&place.segment)
            .unwrap()
            .truncate(place.offset);
        for (seq, begin, length) in &state.places {
            if begin.segment == place.segment && begin.offset + length > place.offset {
                self.damaged.insert(*seq);
            }
        }
    }

    fn check_size(&self) {
        let state = self.files.0.borrow();
        let bytes: usize = state.segments.values().map(Vec::len).sum();
        let most = usize::try_from(BYTES_MAX).unwrap() + self.garbage;
        assert!(bytes <= most, "{bytes} bytes in files");
        assert!(self.store.stats().bytes <= BYTES_MAX);
    }

    /// Reopens the store, reads all that remains, and checks that every loss was counted.
    fn finish(mut self) {
        let is_undamaged = self.damaged.is_empty() && !self.lost_power;
        if is_undamaged && !self.was_killed && self.garbage == 0 {
            self.check_counts();
        }
        self.was_killed = true;
        self.reopen();
        while self.store.has_unread() {
            self.read(3);
            let Some(last) = self.in_flight.drain(..).next_back() else {
                continue;
            };
            self.store.sent(last.end).unwrap();
        }
        self.losses = sum(self.losses, self.store.losses());
        let unread =
            |(seq, _): &(&u64, &usize)| !self.read.contains_key(seq) && !self.damaged.contains(seq);
        let unread: usize = self
            .accepted
            .iter()
            .filter(unread)
            .map(|(_, readings)| readings)
            .sum();
        assert!(
            unread <= self.losses.full,
            "{unread} readings are lost and {:?} are counted",
            self.losses
        );
        assert_eq!(self.losses.too_old, 0);
        if is_undamaged && self.garbage == 0 {
            assert_eq!(self.losses.damaged, 0);
            assert!(self.files.0.borrow().quarantined.is_empty());
        }
        assert_eq!(self.store.stats().records, 0);
        assert!(self.files.0.borrow().segments.is_empty());
    }

    /// Checks that every reading is pending, sent, or counted as dropped. This holds only if there was no restart or
    /// disk fault.
    fn check_counts(&self) {
        let of =
            |seqs: &BTreeSet<u64>| -> usize { seqs.iter().map(|seq| self.accepted[seq]).sum() };
        let accepted: usize = self.accepted.values().sum();
        let in_flight_seqs: BTreeSet<u64> = self
            .in_flight
            .iter()
            .map(|stored| stored.readings[0].identity.seq)
            .collect();
        let stats = self.store.stats();
        let waiting = accepted - of(&self.sent) - self.losses.full;
        // A record that was read but not yet sent may belong to a segment that has since been dropped to free space.
        assert!(stats.readings <= waiting && waiting <= stats.readings + of(&in_flight_seqs));
    }
}

fn sum(a: Losses, b: Losses) -> Losses {
    Losses {
        full: a.full + b.full,
        too_old: a.too_old + b.too_old,
        damaged: a.damaged + b.damaged,
    }
}

fn run_steps(steps: &[Step]) {
    let mut model = Model::new();
    for (seq, step) in (1..).zip(steps) {
        model.step(seq, step);
    }
    model.finish();
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(150) })]

    #[test]
    fn accepted_readings_are_read_in_order_or_counted_as_lost(
        steps in prop::collection::vec(orderly(), 0..120),
    ) {
        run_steps(&steps);
    }

    #[test]
    fn kills_lose_no_accepted_records_and_repeat_no_sent_ones(
        steps in prop::collection::vec(crashes(), 0..120),
    ) {
        run_steps(&steps);
    }

    #[test]
    fn corruption_loses_only_the_affected_records(
        steps in prop::collection::vec(disasters(), 0..120),
    ) {
        run_steps(&steps);
    }

    #[test]
    fn readings_round_trip_through_records(readings in prop::collection::vec(any_reading(), 0..270)) {
        let (records, too_large) = Record::of(&readings);
        prop_assert_eq!(too_large, 0);
        let mut back = Vec::new();
        for record in &records {
            let begin = Position { segment: 3, offset: 77 };
            let text = record.line(begin, noon());
            prop_assert_eq!(text.len(), record.bytes());
            prop_assert!(text.len() < READINGS_BYTES_MAX + 99 && record.readings <= READINGS_MAX);
            let (position, line) = lines(text.as_bytes(), begin).next().unwrap();
            let (at, readings) = read_line(line, position).unwrap();
            prop_assert_eq!((at, readings.len()), (noon(), record.readings));
            back.extend(readings);
        }
        prop_assert_eq!(back, readings);
    }
}

fn any_reading() -> impl Strategy<Value = Reading> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|number| Value::Int(number.into())),
        (-1e300f64..1e300).prop_map(Value::Float),
        ".{0,8}".prop_map(Value::Text),
    ];
    let value = leaf.prop_recursive(2, 8, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::List),
            prop::collection::btree_map(".{0,4}", inner, 0..4)
                .prop_map(|map| Value::Map(map.into_iter().collect())),
        ]
    });
    let volume = prop_oneof![
        any::<i64>().prop_map(Volume::Int),
        (-1e300f64..1e300).prop_map(Volume::Float),
    ];
    let kind = prop::sample::select(vec![
        MeterType::Gauge,
        MeterType::Delta,
        MeterType::Cumulative,
    ]);
    let meter = (".{0,8}", kind, ".{0,3}").prop_map(|(name, kind, unit)| Meter {
        name: name.into(),
        kind,
        unit: unit.into(),
    });
    let sample = (
        meter,
        volume,
        ".{0,8}",
        prop::option::of(".{0,8}"),
        prop::option::of(".{0,8}"),
        any::<i64>(),
        prop::collection::btree_map(".{0,4}", value, 0..4),
    );
    let identity = (".{0,8}", any::<u64>(), any::<u64>(), ".{0,8}");
    (identity, sample).prop_map(|(identity, sample)| {
        let (reporter, epoch, seq, message_id) = identity;
        let (meter, volume, resource_id, user_id, project_id, micros, metadata) = sample;
        Reading {
            identity: Identity {
                reporter,
                epoch,
                seq,
            },
            message_id,
            sample: Sample {
                meter,
                volume,
                resource_id,
                user_id,
                project_id,
                timestamp: UtcTime::from_unix_micros(micros),
                metadata,
            },
        }
    })
}

#[test]
fn oversized_reading_is_skipped_and_counted() {
    let readings = [
        reading(1, 0),
        reading(2, READINGS_BYTES_MAX),
        reading(3, 0),
        reading(4, READINGS_BYTES_MAX - 500),
    ];
    let (records, too_large) = Record::of(&readings);
    assert_eq!(too_large, 1);
    let counts: Vec<usize> = records.iter().map(|record| record.readings).collect();
    assert_eq!(counts, [2, 1]);
}

#[test]
fn record_at_the_wrong_position_fails_its_checksum() {
    let files = Files::default();
    let mut store = Store::open(files.clone(), BYTES_MAX).unwrap();
    store.append(&records_of(&batch(1, 1, 10)), noon()).unwrap();
    let one = files.0.borrow().segments[&1].clone();
    let records = |bytes: &[u8], segment| {
        let begin = Position { segment, offset: 0 };
        let found = lines(bytes, begin).map(|(at, line)| read_line(line, at).is_some());
        found.collect::<Vec<_>>()
    };
    assert_eq!(records(&one, 1), [true]);
    // The same bytes are invalid in another segment, or at another offset of the same segment.
    assert_eq!(records(&one, 2), [false]);
    let moved = [vec![b'\n'; 7], one].concat();
    assert_eq!(records(&moved, 1), [false]);
}

#[test]
fn expired_records_are_dropped_and_counted() {
    let files = Files::default();
    let mut store = Store::open(files.clone(), BYTES_MAX).unwrap();
    let append = |store: &mut Store<Files>, seq, at| {
        store.append(&records_of(&batch(seq, 2, 0)), at).unwrap();
    };
    append(&mut store, 1, noon());
    append(&mut store, 2, later(Duration::from_secs(60)));
    let due = later(AGE_MAX + Duration::from_secs(1));
    store.expire(due);
    assert_eq!(
        store.stats().readings,
        2,
        "the newer record has not expired"
    );
    let read = store.read(9, due).unwrap();
    assert_eq!(read.len(), 1);
    assert_eq!(read[0].readings[0].identity.seq, 2);
    assert_eq!(store.losses().too_old, 2);
    append(&mut store, 3, noon());
    store.expire(later(AGE_MAX + Duration::from_secs(61)));
    assert_eq!(store.losses().too_old, 2, "what is being sent is not lost");
    store.sent(read[0].end).unwrap();
    assert!(files.0.borrow().segments.is_empty());
    // If the clock is behind a record's timestamp, the record does not expire.
    let mut store = Store::open(files, BYTES_MAX).unwrap();
    append(&mut store, 4, later(AGE_MAX * 9));
    store.expire(noon());
    assert_eq!(store.read(9, noon()).unwrap().len(), 1);
}

#[test]
fn repeated_restarts_respect_the_segment_limit() {
    let files = Files::default();
    let runs = u64::try_from(SEGMENTS_MAX).unwrap();
    let left = (1..=runs).map(|number| (number, one_record(number)));
    files.0.borrow_mut().segments.extend(left);
    for seq in runs + 1..runs + 4 {
        let mut store = Store::open(files.clone(), 64 << 20).unwrap();
        store
            .append(&records_of(&batch(seq, 1, 0)), noon())
            .unwrap();
        assert_eq!(store.losses().full, 1);
        assert_eq!(files.0.borrow().segments.len(), SEGMENTS_MAX);
    }
    assert_eq!(files.0.borrow().segments.first_key_value().unwrap().0, &4);
}

fn one_record(segment: u64) -> Vec<u8> {
    let record = &records_of(&[reading(segment, 0)])[0];
    let begin = Position { segment, offset: 0 };
    record.line(begin, noon()).into_bytes()
}

/// Injects hangs and errors into a real spool directory.
#[derive(Clone, Default)]
struct FaultInjector(Arc<(Mutex<Faults>, Condvar)>);

#[derive(Default)]
struct Faults {
    hangs: bool,
    /// Whether the worker has blocked on the hung disk.
    is_waited_for: bool,
    error: Option<io::ErrorKind>,
    /// The number of records in each append. Each append is synced once.
    appends: Vec<usize>,
}

impl FaultInjector {
    fn set(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.0.0.lock().unwrap());
        self.0.1.notify_all();
    }

    /// Blocks while the disk hangs, then returns the injected error, if any.
    fn pass(&self) -> io::Result<()> {
        let mut state = self.0.0.lock().unwrap();
        while state.hangs {
            state.is_waited_for = true;
            self.0.1.notify_all();
            state = self.0.1.wait(state).unwrap();
        }
        state.error.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn wait_until_blocked(&self) {
        let state = self.0.0.lock().unwrap();
        let waits = |state: &mut Faults| !state.is_waited_for;
        drop(self.0.1.wait_while(state, waits).unwrap());
    }

    fn appends(&self) -> Vec<usize> {
        self.0.0.lock().unwrap().appends.clone()
    }
}

struct FaultyFolder(DiskFolder, FaultInjector);

impl Folder for FaultyFolder {
    fn segments(&mut self) -> io::Result<Vec<u64>> {
        self.0.segments()
    }

    fn read(&mut self, from: Position, most: usize) -> io::Result<Vec<u8>> {
        self.0.read(from, most)
    }

    fn append(&mut self, at: Position, bytes: &[u8]) -> io::Result<()> {
        self.1.pass()?;
        self.0.append(at, bytes)?;
        let records = lines(bytes, at).count();
        self.1.set(|state| state.appends.push(records));
        Ok(())
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        self.0.remove(segment)
    }

    fn set_aside(&mut self, segment: u64) -> io::Result<()> {
        self.0.set_aside(segment)
    }

    fn progress(&mut self) -> io::Result<Vec<u8>> {
        self.0.progress()
    }

    fn set_progress(&mut self, text: &str) -> io::Result<()> {
        self.0.set_progress(text)
    }
}

/// A spool on disk with its worker thread.
struct Running {
    spool: Arc<Spool>,
    faults: FaultInjector,
    events: Arc<Mutex<Vec<SpoolEvent>>>,
    worker: Option<JoinHandle<()>>,
}

impl Running {
    fn start(dir: &std::path::Path, rounds_max: usize) -> Self {
        let events = Arc::<Mutex<Vec<SpoolEvent>>>::default();
        let recorded = Arc::clone(&events);
        let on_event = move |event| recorded.lock().unwrap().push(event);
        let spool = Arc::new(Spool::new(rounds_max, Box::new(on_event)));
        let faults = FaultInjector::default();
        let (served, worker_faults, dir) = (Arc::clone(&spool), faults.clone(), dir.to_owned());
        let worker = std::thread::spawn(move || {
            worker::work(&served, 4 << 20, || {
                Ok(FaultyFolder(DiskFolder::open(&dir)?, worker_faults.clone()))
            });
        });
        Running {
            spool,
            faults,
            events,
            worker: Some(worker),
        }
    }

    /// Restarts the spool on an existing directory, and waits until it has been opened.
    fn again(dir: &std::path::Path) -> Self {
        let running = Running::start(dir, 50);
        running.settle();
        running
    }

    fn put(&self, seqs: std::ops::RangeInclusive<u64>) -> usize {
        let put = |seq| {
            let batch = Batch::from(batch(seq, 1, 0));
            self.spool()
                .put(Undelivered { batch, tries: 0 }, clock::now())
        };
        seqs.map(put).sum()
    }

    /// The publisher's handle to the spool.
    fn spool(&self) -> Arc<Spool> {
        Arc::clone(&self.spool)
    }

    fn settle(&self) {
        let limit = clock::now() + Duration::from_secs(60);
        while !self.is_settled() {
            assert!(clock::now() < limit, "{:?}", self.spool.view(limit));
            std::thread::yield_now();
        }
    }

    /// Whether the disk works and all rounds have been written.
    fn is_settled(&self) -> bool {
        let view = self.spool.view(clock::now());
        view.works && view.waiting == 0
    }

    /// Returns the backlog number and the sequence number of each of the next rounds, without marking them as sent.
    fn peek(&self, most: usize, ahead: Duration) -> Vec<(u64, u64)> {
        let given = self.spool().peek(most, clock::now() + ahead);
        let seq = |(number, round): (u64, Undelivered)| (number, round.batch[0].identity.seq);
        given.into_iter().map(seq).collect()
    }

    /// Marks all rounds as sent, and returns their sequence numbers in order.
    fn drain(&self) -> Vec<u64> {
        let mut seqs = Vec::new();
        let limit = clock::now() + Duration::from_secs(60);
        while !self.spool.is_empty() {
            assert!(clock::now() < limit, "{:?}", self.spool.view(limit));
            let given = self.peek(5, Duration::ZERO);
            seqs.extend(given.iter().map(|(_, seq)| *seq));
            match given.last() {
                Some((number, _)) => self.spool().sent(*number),
                None => std::thread::yield_now(),
            }
        }
        seqs
    }

    fn wait_for(&self, what: impl Fn(&[SpoolEvent]) -> bool) {
        let limit = clock::now() + Duration::from_secs(60);
        while !what(&self.events.lock().unwrap()) {
            assert!(clock::now() < limit, "{:?}", self.events);
            std::thread::yield_now();
        }
    }

    fn count(&self, what: impl Fn(&SpoolEvent) -> bool) -> usize {
        let events = self.events.lock().unwrap();
        events.iter().filter(|event| what(event)).count()
    }

    fn written(&self) -> usize {
        let events = self.events.lock().unwrap();
        let of = |event: &SpoolEvent| match event {
            SpoolEvent::Written(readings) => *readings,
            _ => 0,
        };
        events.iter().map(of).sum()
    }

    fn end(&mut self) {
        self.spool().close();
        self.worker.take().unwrap().join().unwrap();
    }
}

fn failures(event: &SpoolEvent) -> bool {
    matches!(event, SpoolEvent::Failed(_))
}

#[test]
fn hung_disk_accepts_no_readings_and_does_not_block_the_publisher() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(&dir.path().join("spool"), 300);
    running.put(1..=2);
    running.settle();
    running.faults.set(|state| state.hangs = true);
    running.put(3..=3);
    running.faults.wait_until_blocked();
    assert!(!running.is_settled(), "the round is not on disk yet");
    // The memory queue holds 300 rounds. When it is full, it drops the oldest round that is not being written.
    assert_eq!(running.put(4..=310), 308 - 300);
    assert_eq!(running.written(), 2);
    assert!(running.count(|event| *event == SpoolEvent::Lost(SpoolLoss::Disk, 1)) == 8);

    let seqs = |given: Vec<(u64, u64)>| given.into_iter().map(|(_, seq)| seq).collect::<Vec<u64>>();
    let given = seqs(running.peek(999, Duration::ZERO));
    assert_eq!(given, [1, 2], "a disk may take a moment");
    // Once the disk counts as hung, pending rounds are sent from memory, except those being written.
    let hung = HANG_LIMIT * 2;
    // Rounds read before the hang come first.
    let all: Vec<u64> = (1..=2).chain(12..=310).collect();
    assert_eq!(seqs(running.peek(999, hung)), all);
    assert_eq!(running.count(failures), 1);
    assert!(!running.spool.view(clock::now() + hung).works);
    let last = running.peek(999, hung).last().unwrap().0;
    running.spool().sent(last);
    running.put(311..=311);

    running.faults.set(|state| state.hangs = false);
    running.settle();
    running.wait_for(|events| events.contains(&SpoolEvent::Works));
    assert_eq!(running.count(failures), 1, "the failure is reported once");
    assert_eq!(running.drain(), [3, 311], "in order, and nothing twice");
    running.end();
}

#[test]
fn pending_rounds_are_written_with_a_single_disk_sync() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(&dir.path().join("spool"), 9999);
    running.faults.set(|state| state.hangs = true);
    running.put(1..=500);
    running.faults.set(|state| state.hangs = false);
    running.settle();
    let appends = running.faults.appends();
    // The first write may have started before all rounds arrived, so allow up to three.
    assert!(appends.len() <= 3, "{appends:?}");
    assert_eq!(appends.iter().sum::<usize>(), 500);
    let given = running.peek(9999, Duration::ZERO);
    assert!(given.len() <= READY_MAX, "{}", given.len());
    assert_eq!(running.drain(), (1..=500).collect::<Vec<_>>());
    running.end();
}

#[test]
fn full_disk_falls_back_to_memory_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = Running::start(&dir.path().join("spool"), 50);
    running.put(1..=10);
    running.settle();
    running
        .faults
        .set(|state| state.error = Some(io::ErrorKind::StorageFull));
    running.put(11..=20);
    running.wait_for(|events| events.iter().any(failures));
    assert!(!running.spool.view(clock::now()).works);
    // Records on the full disk are still readable, and the other rounds are sent from memory.
    assert_eq!(running.drain(), (1..=20).collect::<Vec<_>>());
    running.put(21..=80);
    running.faults.set(|state| state.error = None);
    running.settle();
    running.wait_for(|events| events.contains(&SpoolEvent::Works));
    assert_eq!(running.count(failures), 1, "the failure is reported once");
    assert_eq!(running.drain(), (31..=80).collect::<Vec<_>>());
    running.end();
}

#[test]
fn next_run_sends_only_the_unsent_rounds() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let mut first = Running::start(&path, 50);
    first.put(1..=20);
    first.settle();
    while first.peek(7, Duration::ZERO).len() < 7 {
        std::thread::yield_now();
    }
    let seventh = first.peek(7, Duration::ZERO)[6];
    assert_eq!(seventh.1, 7);
    first.spool().sent(seventh.0);
    // A second spool on the same directory reports the lock and runs without the disk.
    let mut second = Running::start(&path, 50);
    second.wait_for(
        |events| matches!(events, [SpoolEvent::Failed(why), ..] if why.contains("another publisher")),
    );
    second.put(90..=91);
    assert_eq!(second.drain(), [90, 91]);
    first.put(21..=22);
    first.end();
    // Once the lock is free, the second spool takes over the directory and the first spool's unsent rounds.
    second.wait_for(|events| events.contains(&SpoolEvent::Works));
    assert_eq!(second.drain(), (8..=22).collect::<Vec<_>>());
    second.end();
    assert_eq!(Running::again(&path).drain(), [0; 0]);
}

#[test]
fn original_record_is_kept_until_its_requeued_copy_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let mut first = Running::start(&path, 50);
    first.put(1..=2);
    first.settle();
    while first.peek(2, Duration::ZERO).len() < 2 {
        std::thread::yield_now();
    }
    let given = first.peek(2, Duration::ZERO);
    first
        .faults
        .set(|state| state.error = Some(io::ErrorKind::StorageFull));
    // Simulate that the broker rejects the first round: the round is appended again, and the original record is marked
    // as sent.
    first.put(1..=1);
    first.spool().sent(given[0].0);
    first.wait_for(|events| events.iter().any(failures));
    first.end();
    assert_eq!(
        first.count(|event| *event == SpoolEvent::Lost(SpoolLoss::Disk, 1)),
        1
    );
    assert_eq!(
        Running::again(&path).drain(),
        [1, 2],
        "the original record was kept"
    );
}

#[test]
fn spool_files_are_owner_only_and_only_the_newest_damaged_segments_are_kept() {
    let state_path = tempfile::tempdir().unwrap();
    let path = folder_of(state_path.path(), "notifier://?topic=metering_ha");
    let name = path.file_name().unwrap().to_str().unwrap();
    assert!(name.starts_with("notifier-topic-metering-ha."), "{name}");
    assert_ne!(
        path,
        folder_of(state_path.path(), "notifier://?topic=metering.ha")
    );
    let long = "x".repeat(999);
    let long = folder_of(state_path.path(), &long);
    assert!(long.file_name().unwrap().len() < 100);

    let mut numbers = Vec::new();
    for seq in 1..=7 {
        let mut store = Store::open(DiskFolder::open(&path).unwrap(), BYTES_MAX).unwrap();
        store
            .append(&records_of(&batch(seq, 1, 0)), noon())
            .unwrap();
        numbers = store.into_folder().segments().unwrap();
        let file = path.join(format!("{:020}.seg", numbers.last().unwrap()));
        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
    }
    assert_eq!(
        numbers.len(),
        1,
        "damaged segments of earlier runs are quarantined"
    );
    for entry in std::fs::read_dir(&path).unwrap() {
        let mode = entry.unwrap().metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
    for dir in path.ancestors().take(2) {
        let mode = std::fs::metadata(dir).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{}", dir.display());
    }
    let mut store = Store::open(DiskFolder::open(&path).unwrap(), BYTES_MAX).unwrap();
    assert_eq!(store.losses().damaged, 1);
    let names = std::fs::read_dir(&path).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut damaged: Vec<String> = names.filter(|name| name.ends_with(".damaged")).collect();
    damaged.sort();
    let newest: Vec<String> = (4..=7)
        .map(|number| format!("{number:020}.damaged"))
        .collect();
    assert_eq!(damaged, newest);
}

#[test]
fn deleted_spool_directory_is_detected_and_recreated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let mut running = Running::start(&path, 50);
    running.put(1..=3);
    running.settle();
    std::fs::remove_dir_all(&path).unwrap();
    running.put(4..=5);
    running.settle();
    assert_eq!(running.count(failures), 1);
    assert_eq!(running.spool.view(clock::now()).readings, 2);
    running.end();
    assert_eq!(Running::again(&path).drain(), [4, 5]);
}
