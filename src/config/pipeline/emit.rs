//! Turns samples into readings by adding host tags, the polling interval and sequence numbers.
//!
//! Receivers order readings by epoch and sequence number, never by a clock.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_model::{INTERVAL, Identity, Metadata, Reading, Sample, Value, Volume, meters};
use parking_lot::Mutex;

use crate::ComputeSettings;

/// The metadata key that holds a second copy of the host tags, because an existing fencing tool looks for them there.
const USER_METADATA: &str = "user_metadata";
/// The metadata key that holds a heartbeat's epoch.
const EPOCH: &str = "epoch";

/// Assigns sequence numbers to all of an agent's readings. They start at 1 in each epoch and are never reused.
#[derive(Debug)]
pub struct Emitter {
    reporter: String,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    epoch: u64,
    last_seq: u64,
    tags: Metadata,
    /// Whether the agent's final reading has been emitted.
    is_closed: bool,
}

impl Emitter {
    /// Creates an emitter that starts in `epoch`. `tags` are added to every reading's metadata.
    pub fn new(reporter: &str, epoch: u64, tags: Metadata) -> Self {
        Emitter {
            reporter: reporter.to_owned(),
            state: Mutex::new(State {
                epoch,
                last_seq: 0,
                tags,
                is_closed: false,
            }),
        }
    }

    /// Replaces the tags for subsequent readings. The sequence continues.
    pub fn retag(&self, tags: Metadata) {
        self.state.lock().tags = tags;
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    /// Switches to a new epoch and restarts the sequence at 1.
    pub fn begin(&self, epoch: u64) {
        let mut state = self.state.lock();
        state.epoch = epoch;
        state.last_seq = 0;
    }

    /// Turns the samples of one poll into numbered readings. `interval` is the polling interval. Calls `publish` while
    /// holding the lock, so that readings are published in sequence order.
    pub fn emit(
        &self,
        interval: Duration,
        samples: Vec<Sample>,
        publish: impl FnOnce(Vec<Reading>),
    ) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let mut readings = Vec::with_capacity(samples.len());
        for sample in samples {
            readings.push(self.next_reading(&mut state, interval, sample));
        }
        publish(readings);
    }

    /// Reserves `count` sequence numbers and returns the first.
    pub fn take_numbers(&self, count: u64) -> u64 {
        let mut state = self.state.lock();
        let first = state.last_seq + 1;
        state.last_seq += count;
        first
    }

    /// Turns the agent's final sample into a numbered reading. Samples passed to [`Self::emit`] afterwards are
    /// discarded.
    pub fn emit_last(&self, interval: Duration, sample: Sample) -> Reading {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.next_reading(&mut state, interval, sample)
    }

    /// Gives a sample the next sequence number, the interval and the tags. A heartbeat also gets that number as its
    /// value.
    fn next_reading(&self, state: &mut State, interval: Duration, mut sample: Sample) -> Reading {
        state.last_seq += 1;
        let seq = state.last_seq;
        let declared = Value::from(interval.as_secs_f64());
        sample.metadata.insert(INTERVAL.to_owned(), declared);
        add_tags(&state.tags, &mut sample.metadata);
        if sample.meter == meters::HEARTBEAT {
            sample.volume = Volume::Int(i64::try_from(seq).unwrap_or(i64::MAX));
            let epoch = Value::from(state.epoch);
            sample.metadata.insert(EPOCH.to_owned(), epoch);
        }
        let identity = Identity {
            reporter: self.reporter.clone(),
            epoch: state.epoch,
            seq,
        };
        Reading {
            message_id: identity.message_id(),
            identity,
            sample,
        }
    }
}

/// Returns the node's configured tags, including `cluster`.
pub fn tags(settings: &ComputeSettings) -> Metadata {
    let mut tags = Metadata::new();
    for (key, value) in &settings.host_tags {
        tags.insert(key.clone(), value.as_str().into());
    }
    if let Some(cluster) = &settings.cluster {
        tags.insert("cluster".to_owned(), cluster.as_str().into());
    }
    tags
}

/// Adds each tag both at the top level and under `user_metadata`. Values set by the pollster are never overwritten.
fn add_tags(tags: &Metadata, metadata: &mut Metadata) {
    if tags.is_empty() {
        return;
    }
    for (key, value) in tags {
        metadata.entry(key.clone()).or_insert_with(|| value.clone());
    }
    let user_metadata = metadata
        .entry(USER_METADATA.to_owned())
        .or_insert_with(|| Value::Map(Vec::new()));
    if let Value::Map(entries) = user_metadata {
        for (key, value) in tags {
            if !entries.iter().any(|(known, _)| known == key) {
                entries.push((key.clone(), value.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{Meter, UtcTime, metadata};

    use super::*;

    fn sample(meter: Meter) -> Sample {
        Sample {
            meter,
            volume: Volume::Int(0),
            resource_id: "n".into(),
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(0),
            metadata: Metadata::from([("node".to_owned(), Value::from("n"))]),
        }
    }

    fn emit(emitter: &Emitter, samples: Vec<Sample>) -> Vec<Reading> {
        let mut all = Vec::new();
        emitter.emit(Duration::from_secs(1), samples, |readings| all = readings);
        all
    }

    #[test]
    fn sequence_numbers_are_consecutive_and_used_as_the_heartbeat_value() {
        let emitter = Emitter::new("n", 7, Metadata::new());
        let first = emit(
            &emitter,
            vec![
                sample(meters::STORAGE_CONNECTIVITY),
                sample(meters::HEARTBEAT),
            ],
        );
        let second = emit(&emitter, vec![sample(meters::HEARTBEAT)]);
        let seqs: Vec<u64> = first
            .iter()
            .chain(&second)
            .map(|reading| reading.identity.seq)
            .collect();
        assert_eq!(seqs, [1, 2, 3]);
        assert_eq!(second[0].sample.volume, Volume::Int(3));
        assert_eq!(
            first[0].sample.volume,
            Volume::Int(0),
            "only the heartbeat carries the sequence number as its value"
        );
    }

    #[test]
    fn new_epoch_restarts_the_sequence_and_appears_in_the_heartbeat() {
        let emitter = Emitter::new("n", 7, Metadata::new());
        emit(&emitter, vec![sample(meters::HEARTBEAT)]);
        emitter.begin(5);
        let heartbeat = emit(&emitter, vec![sample(meters::HEARTBEAT)]).remove(0);
        assert_eq!((heartbeat.identity.epoch, heartbeat.identity.seq), (5, 1));
        assert_eq!(heartbeat.sample.metadata[EPOCH], Value::from(5_u64));
    }

    #[test]
    fn retagging_applies_to_later_readings_only() {
        let emitter = Emitter::new("n", 7, metadata([("cluster", "blue".into())]));
        let before = emit(&emitter, vec![sample(meters::HEARTBEAT)]);
        emitter.retag(metadata([("rack", "r7".into())]));
        let after = emit(&emitter, vec![sample(meters::HEARTBEAT)]);
        assert_eq!((before[0].identity.seq, after[0].identity.seq), (1, 2));
        assert_eq!(before[0].sample.metadata["cluster"], Value::from("blue"));
        assert!(!after[0].sample.metadata.contains_key("cluster"));
        assert_eq!(after[0].sample.metadata["rack"], Value::from("r7"));
    }

    #[test]
    fn message_ids_are_deterministic_uuids_that_differ_between_readings() {
        let of = |epoch, seq| {
            Identity::message_id(&Identity {
                reporter: "n".into(),
                epoch,
                seq,
            })
        };
        let id = of(1, 1);
        let groups: Vec<usize> = id.split('-').map(str::len).collect();
        assert_eq!(groups, [8, 4, 4, 4, 12]);
        assert_eq!(&id[14..15], "8");
        assert!("89ab".contains(&id[19..20]));
        assert_ne!(id, of(1, 2));
        assert_ne!(id, of(2, 1));
        assert_eq!(id, of(1, 1), "the same on every path");
    }

    #[test]
    fn tags_are_copied_to_user_metadata_and_overwrite_nothing() {
        let tags = [("rack", "r7"), ("node", "other"), ("cluster", "blue")];
        let tags = tags.map(|(key, value)| (key, value.into()));
        let emitter = Emitter::new("n", 1, metadata(tags));
        let metadata = emit(&emitter, vec![sample(meters::HEARTBEAT)])[0]
            .sample
            .metadata
            .clone();
        assert_eq!(metadata["cluster"], Value::from("blue"));
        assert_eq!(metadata["rack"], Value::from("r7"));
        assert_eq!(metadata["node"], Value::from("n"));
        assert_eq!(metadata["interval"], Value::from(1.0));
        let again = metadata[USER_METADATA].as_map().unwrap();
        assert!(again.contains(&("cluster".to_owned(), Value::from("blue"))));
    }

    #[test]
    fn tags_are_merged_into_existing_user_metadata() {
        let tags = metadata([("rack", "r7".into()), ("cluster", "blue".into())]);
        let emitter = Emitter::new("n", 1, tags);
        let mut with_user_metadata = sample(meters::INSTANCE);
        let entries = vec![
            ("stack".to_owned(), Value::from("web")),
            ("rack".to_owned(), Value::from("mine")),
        ];
        let key = USER_METADATA.to_owned();
        with_user_metadata.metadata.insert(key, Value::Map(entries));
        let metadata = emit(&emitter, vec![with_user_metadata])[0]
            .sample
            .metadata
            .clone();
        assert_eq!(metadata["rack"], Value::from("r7"));
        let mut entries = metadata[USER_METADATA].as_map().unwrap().to_vec();
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        let expected = [("cluster", "blue"), ("rack", "mine"), ("stack", "web")];
        let expected = expected.map(|(key, value)| (key.to_owned(), Value::from(value)));
        assert_eq!(entries, expected);
    }
}
