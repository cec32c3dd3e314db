//! Validates a received message and converts it to table rows.
//!
//! Readings and plain samples both become history, for which `meter`, `resource`, `sample` and `metadata_*` are filled
//! as Ceilometer's collector would. A reading also updates current state, unless it is *held back*. [`rows_of`] is the
//! entry point.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher as _, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use ha_model::{
    INTERVAL, Received, ReceivedMeter, Standing, UtcTime, Value, believed_for, closed_list,
    declared_interval,
};
use md5::{Digest, Md5};

use crate::json::{self, NonFinite};
use crate::session::{Engine, SqlValue};

/// The maximum nesting depth of metadata. Real metadata is two or three levels deep. A deeper message indicates a
/// faulty sender, and is rejected without being traversed further.
pub(crate) const MAX_METADATA_DEPTH: usize = 32;

/// The maximum number of values in a message's metadata, since each becomes a row. A Nova instance has about fifty. A
/// message with more is rejected.
pub(crate) const MAX_METADATA_VALUES: usize = 4096;

/// The maximum size of a message's metadata as JSON, in bytes: the capacity of MySQL's `TEXT`. SQLite could hold more,
/// but all engines apply the same limit. A larger message is rejected.
const MAX_METADATA_BYTES: usize = 65_535;

/// The width of Ceilometer's `VARCHAR` columns, in characters. Engines differ in whether they truncate, reject or keep
/// a longer string, so the message is rejected.
pub(crate) const MAX_TEXT: usize = 255;
/// The width of `sample.message_id`.
pub(crate) const MAX_MESSAGE_ID: usize = 128;
/// The width of `sample.message_signature`.
const MAX_SIGNATURE: usize = 64;

/// 0001-01-01T00:00:00, the earliest time that a `DATETIME` can hold.
const FIRST_MICROS: i64 = -62_135_596_800_000_000;
/// 9999-12-31T23:59:59.999999, the latest time that a `DATETIME` can hold.
const LAST_MICROS: i64 = 253_402_300_799_999_999;

closed_list! {
    /// Why a message could not be stored. The rest of its batch is unaffected.
    pub RowRefusal {
        /// The epoch or sequence number exceeds the range of `BIGINT`.
        OrderOutOfRange = "order_out_of_range", "the epoch or sequence number is out of range for BIGINT";
        /// An agent's reading has no volume, which current state requires.
        VolumeMissing = "volume_missing", "the agent's sample has no volume";
        /// The volume is NaN or infinite, which neither current state nor MySQL can hold.
        VolumeNotFinite = "volume_not_finite", "the sample volume is NaN or infinite";
        /// An agent's reading has no timestamp, which current state requires.
        TimestampMissing = "timestamp_missing", "the agent's sample has no timestamp";
        /// The timestamp is outside the range of `DATETIME`.
        TimestampOutOfRange = "timestamp_out_of_range", "the timestamp is outside the years 1 to 9999";
        /// A name, an id or a signature longer than its column.
        TextTooLong = "text_too_long", "a name, ID or signature is too long for its database column";
        /// An integer in the metadata exceeds the range of `BIGINT`.
        MetadataOutOfRange = "metadata_out_of_range", "a metadata integer is out of range for BIGINT";
        /// A number in the metadata is NaN or infinite, which MySQL cannot store.
        MetadataNotFinite = "metadata_not_finite", "a metadata number is NaN or infinite, which the database cannot store";
        /// A flattened metadata key is longer than its column.
        MetadataKeyTooLong = "metadata_key_too_long", "a flattened metadata key is too long for its database column";
        /// Metadata nested too deep.
        MetadataTooDeep = "metadata_too_deep", "the metadata is nested too deeply";
        /// The metadata has too many values or is too long as JSON.
        MetadataTooLarge = "metadata_too_large", "the metadata is too large or has too many values";
        /// The reading's epoch is so old that its deduplication record was deleted.
        EpochForgotten = "epoch_forgotten", "the sample predates too many agent restarts to be checked for duplicates";
        /// A plain Ceilometer sample concerns a host that has an authenticated agent. It is not stored anywhere, not
        /// even in quarantine.
        AboutProvenHost = "about_proven_host", "plain Ceilometer samples are not accepted for a host that has an authenticated agent";
        /// The message passed validation, but the database engine rejected it.
        DatabaseRefused = "database_refused", "the database rejected the sample's data";
    }
}

/// A validated message, ready to be stored.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    /// The message's index in the batch.
    pub(crate) index: usize,
    /// The message.
    pub(crate) received: &'a Received,
    /// The agent's reading; None for a message from a plain Ceilometer sender.
    pub(crate) reading: Option<AgentReading<'a>>,
    /// The reason why the reading must not update current state; None if it may.
    pub(crate) held_back: Option<HeldBack>,
}

impl<'a> Row<'a> {
    /// The agent's reading, if it may update current state.
    pub(crate) fn live(&self) -> Option<AgentReading<'a>> {
        if self.held_back.is_some() {
            None
        } else {
            self.reading
        }
    }
}

/// The cluster named in a message's metadata, if it fits its column.
pub(crate) fn cluster(received: &Received) -> Option<&str> {
    let cluster = metadata_value(&received.metadata, "cluster")?.as_str()?;
    (!cluster.is_empty() && fits_chars(cluster, MAX_TEXT)).then_some(cluster)
}

closed_list! {
    /// Why a reading is stored only as history, even if it is the newest.
    pub HeldBack {
        /// The reading was queued for an unknown time.
        Backlog = "backlog";
        /// The reading's timestamp is too far in the past.
        Ancient = "ancient";
        /// The reading's timestamp is too far in the future.
        Future = "future";
        /// The reading was retired by an operator's `forget` or `reset-identity`.
        Retired = "retired";
    }
}

impl HeldBack {
    fn of(standing: Standing) -> Option<Self> {
        match standing {
            Standing::Live => None,
            Standing::Backlog => Some(HeldBack::Backlog),
            Standing::Ancient => Some(HeldBack::Ancient),
            Standing::Future => Some(HeldBack::Future),
        }
    }
}

/// Validates messages and converts them to rows. The indexes of invalid messages are added to `refused`.
pub(crate) fn rows_of<'a>(
    messages: &[&'a Received],
    refused: &mut Vec<(usize, RowRefusal)>,
) -> Vec<Row<'a>> {
    let mut rows = Vec::new();
    for (index, received) in messages.iter().enumerate() {
        match validate_message(received).and_then(|()| build_row(index, received)) {
            Ok(row) => rows.push(row),
            Err(refusal) => refused.push((index, refusal)),
        }
    }
    rows
}

/// Converts readings to rows for a state-only update, omitting those that cannot update current state.
pub(crate) fn state_rows_of(readings: &[Arc<Received>]) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for (index, received) in readings.iter().enumerate() {
        if validate_message(received).is_ok()
            && let Ok(row) = build_row(index, received)
            && row.live().is_some()
        {
            rows.push(row);
        }
    }
    rows
}

/// The validated fields of an agent's message from which current state is built.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct AgentReading<'a> {
    /// The reporting host.
    pub(crate) reporter: &'a str,
    /// The epoch and sequence number.
    pub(crate) order: ReadingOrder,
    /// The volume, finite.
    pub(crate) volume: f64,
    /// When the reading was taken, by the reporter's clock.
    pub(crate) observed_at: UtcTime,
    /// The arrival time minus any known delay in transit, in Unix microseconds by the database's clock. It is set once
    /// the transaction has read that clock.
    pub(crate) received_at: i64,
    /// Usually None. If a full queue dropped earlier readings with the same value, this is the time since which they
    /// had been arriving without a gap. Without it, the dropped readings would look like an outage of the host.
    pub(crate) unbroken_since: Option<i64>,
    /// The polling interval in microseconds, if the reading declares one.
    pub(crate) interval: Option<i64>,
    /// How long the reading remains valid.
    pub(crate) timeout_micros: i64,
}

/// A reading's position in its reporter's stream. Both fields are non-negative `BIGINT` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReadingOrder {
    /// The agent's run.
    pub(crate) epoch: i64,
    /// The sequence number within the epoch.
    pub(crate) seq: i64,
}

impl ReadingOrder {
    /// No reading is before this one, and none after [`Self::LAST`].
    pub(crate) const FIRST: Self = ReadingOrder {
        epoch: i64::MIN,
        seq: i64::MIN,
    };
    pub(crate) const LAST: Self = ReadingOrder {
        epoch: i64::MAX,
        seq: i64::MAX,
    };
}

/// The columns that identify a row of `resource`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ResourceKey {
    /// `resource_id`, as given by the sender.
    pub(crate) resource_id: String,
    /// `user_id`.
    pub(crate) user_id: Option<String>,
    /// `project_id`.
    pub(crate) project_id: Option<String>,
    /// `source_id`.
    pub(crate) source: String,
    /// The MD5 hash of the serialized metadata.
    pub(crate) metadata_md5: [u8; 16],
}

impl ResourceKey {
    /// `resource.metadata_hash`.
    pub(crate) fn metadata_hash(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.metadata_md5))
    }
}

/// Hashes the fields of a message that determine its `resource` row. Messages whose metadata differs only in key order
/// hash differently, although they share a row.
pub(crate) struct ResourceFields<'a>(pub(crate) &'a Received);

impl Hash for ResourceFields<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Received {
            source,
            resource_id,
            user_id,
            project_id,
            metadata,
            ..
        } = self.0;
        (source, resource_id, user_id, project_id).hash(hasher);
        metadata.hash(hasher);
    }
}

/// Rejects the rows that contain NaN or infinity, for an engine that cannot store them.
pub(crate) fn retain_finite(rows: &mut Vec<Row<'_>>, refused: &mut Vec<(usize, RowRefusal)>) {
    rows.retain(|row| {
        let Some(refusal) = non_finite_refusal(row.received) else {
            return true;
        };
        refused.push((row.index, refusal));
        false
    });
}

/// The reason to reject a message that contains NaN or infinity. None if it has neither.
fn non_finite_refusal(received: &Received) -> Option<RowRefusal> {
    if received.volume.is_some_and(|volume| !volume.is_finite()) {
        return Some(RowRefusal::VolumeNotFinite);
    }
    if !is_finite(&received.metadata) {
        return Some(RowRefusal::MetadataNotFinite);
    }
    None
}

/// Flattens metadata into (table, `meta_key`, value) rows for the `metadata_*` tables, sorted by key at each level.
/// Keys are `a.b` for a map and `c[0]` for a list. If two flattened keys collide, as in `{"a.b": 1, "a": {"b": 2}}`,
/// both are returned and the tables keep the first.
pub(crate) fn flatten(metadata: &Value, engine: Engine) -> Vec<(&'static str, String, SqlValue)> {
    let mut rows = Vec::new();
    // Metadata that is not a map has no keys and is stored only in `resource`, as in Ceilometer.
    if metadata.as_map().is_some() {
        flatten_value("", metadata, engine, &mut rows);
    }
    rows
}

fn build_row(index: usize, received: &Received) -> Result<Row<'_>, RowRefusal> {
    Ok(Row {
        index,
        received,
        reading: agent_reading(received)?,
        held_back: HeldBack::of(received.evidence.standing),
    })
}

/// Returns the key of a message's `resource` row and the text for its `resource_metadata` column. The text is None if
/// the sender's metadata was null.
pub(crate) fn resource_key_and_metadata(received: &Received) -> (ResourceKey, Option<Arc<str>>) {
    let metadata = json::write(&received.metadata, NonFinite::AsPython);
    let key = ResourceKey {
        resource_id: received.resource_id.clone(),
        user_id: received.user_id.clone(),
        project_id: received.project_id.clone(),
        source: received.source.clone(),
        metadata_md5: Md5::digest(&metadata).into(),
    };
    let text = if *received.metadata == Value::Null {
        None
    } else {
        Some(metadata.into())
    };
    (key, text)
}

/// Validates the fields that current state needs. Returns `Ok(None)` for a message from a plain Ceilometer sender.
fn agent_reading(received: &Received) -> Result<Option<AgentReading<'_>>, RowRefusal> {
    let Some(identity) = &received.identity else {
        return Ok(None);
    };
    let volume = received.volume.ok_or(RowRefusal::VolumeMissing)?;
    if !volume.is_finite() {
        return Err(RowRefusal::VolumeNotFinite);
    }
    let (Ok(epoch), Ok(seq)) = (i64::try_from(identity.epoch), i64::try_from(identity.seq)) else {
        return Err(RowRefusal::OrderOutOfRange);
    };
    let observed_at = received.timestamp.ok_or(RowRefusal::TimestampMissing)?;

    let interval_seconds = metadata_value(&received.metadata, INTERVAL).and_then(declared_interval);
    let interval = interval_seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let timeout = believed_for(interval_seconds);
    Ok(Some(AgentReading {
        reporter: &identity.reporter,
        order: ReadingOrder { epoch, seq },
        volume,
        observed_at,
        // The transaction fills in these two fields later.
        received_at: 0,
        unbroken_since: None,
        interval: interval.map(saturating_micros),
        timeout_micros: saturating_micros(timeout),
    }))
}

fn saturating_micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Looks up a top-level metadata key.
fn metadata_value<'v>(metadata: &'v Value, key: &str) -> Option<&'v Value> {
    let mut entries = metadata.as_map()?.iter();
    entries
        .find(|(known, _)| known == key)
        .map(|(_, value)| value)
}

/// Whether a time is within the range of `DATETIME`.
pub(crate) fn fits_datetime(at: UtcTime) -> bool {
    (FIRST_MICROS..=LAST_MICROS).contains(&at.unix_micros())
}

/// Checks that a message fits the tables' columns.
fn validate_message(received: &Received) -> Result<(), RowRefusal> {
    check_texts(received)?;
    if received.timestamp.is_some_and(|at| !fits_datetime(at)) {
        return Err(RowRefusal::TimestampOutOfRange);
    }
    check_metadata(&received.metadata)
}

/// Checks that metadata fits both the `metadata_*` tables and, as JSON, the `resource` table.
fn check_metadata(metadata: &Value) -> Result<(), RowRefusal> {
    let top_level_key_chars = 0;
    let mut values_left = MAX_METADATA_VALUES;
    check_value(
        metadata,
        top_level_key_chars,
        MAX_METADATA_DEPTH,
        &mut values_left,
    )?;
    // The cheap upper bound spares nearly all messages the serialization.
    let is_too_long = json::length_max(metadata) > MAX_METADATA_BYTES
        && json::write(metadata, NonFinite::AsPython).len() > MAX_METADATA_BYTES;
    if is_too_long {
        Err(RowRefusal::MetadataTooLarge)
    } else {
        Ok(())
    }
}

/// Checks that every name, ID and signature fits its column.
fn check_texts(received: &Received) -> Result<(), RowRefusal> {
    // Every field is listed, so that a new one cannot be added without deciding whether to check it.
    let Received {
        identity,
        path,
        evidence: _,
        arrived_at: _,
        message_id,
        signature,
        source,
        meter: ReceivedMeter { name, kind, unit },
        volume: _,
        resource_id,
        user_id,
        project_id,
        timestamp: _,
        metadata: _,
    } = received;
    let required = [source, name, resource_id].into_iter();
    let optional = [path, kind, unit, user_id, project_id]
        .into_iter()
        .flatten();
    let reporter = identity.iter().map(|identity| &identity.reporter);
    let mut names = required.chain(optional).chain(reporter);
    let fits = names.all(|text| fits_chars(text, MAX_TEXT))
        && fits_chars(message_id, MAX_MESSAGE_ID)
        && fits_chars(signature, MAX_SIGNATURE);
    if fits {
        Ok(())
    } else {
        Err(RowRefusal::TextTooLong)
    }
}

fn fits_chars(text: &str, characters: usize) -> bool {
    // The length in bytes is an upper bound, and needs no decoding.
    text.len() <= characters || text.chars().nth(characters).is_none()
}

/// Checks a metadata value and everything nested in it against the limits of the `metadata_*` tables.
///
/// `key_chars` is the length of the value's flattened key, such as 6 for `a.b[0]`. `depth_left` is how many more levels
/// of maps and lists are allowed, and `values_left` is how many more values the whole message may have.
fn check_value(
    value: &Value,
    key_chars: usize,
    depth_left: usize,
    values_left: &mut usize,
) -> Result<(), RowRefusal> {
    if *values_left == 0 {
        return Err(RowRefusal::MetadataTooLarge);
    }
    *values_left -= 1;
    match value {
        Value::Map(_) | Value::List(_) if depth_left == 0 => Err(RowRefusal::MetadataTooDeep),
        Value::Map(entries) => {
            // A dot follows the parent's key, unless that is empty.
            let prefix_chars = if key_chars == 0 { 0 } else { key_chars + 1 };
            for (name, value) in entries {
                let entry_key_chars = prefix_chars + count_chars(name);
                check_value(value, entry_key_chars, depth_left - 1, values_left)?;
            }
            Ok(())
        }
        Value::List(items) => {
            // An item's key ends in its index, as in `c[12]`. For simplicity, assume the longest index for all items.
            let last_index = items.len().saturating_sub(1);
            let item_key_chars = key_chars + last_index.to_string().len() + "[]".len();
            for item in items {
                check_value(item, item_key_chars, depth_left - 1, values_left)?;
            }
            Ok(())
        }
        // Only the remaining values become rows, so only their keys must fit the column.
        _ if key_chars > MAX_TEXT => Err(RowRefusal::MetadataKeyTooLong),
        Value::Int(number) if i64::try_from(*number).is_err() => {
            Err(RowRefusal::MetadataOutOfRange)
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => Ok(()),
    }
}

/// The number of characters in a text, with a fast path for ASCII.
fn count_chars(text: &str) -> usize {
    if text.is_ascii() {
        text.len()
    } else {
        text.chars().count()
    }
}

/// Hashes a message's authentication method and metadata, together called its tags. Comparing two hashes shows whether
/// a state's row must be rewritten although its value is the same.
pub(crate) fn hash_tags(received: &Received) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    received.evidence.proof.hash(&mut hasher);
    received.metadata.hash(&mut hasher);
    hasher.finish()
}

/// Whether a value contains no NaN or infinity.
pub(crate) fn is_finite(value: &Value) -> bool {
    match value {
        Value::Float(number) => number.is_finite(),
        Value::List(items) => items.iter().all(is_finite),
        Value::Map(entries) => entries.iter().all(|(_, value)| is_finite(value)),
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Text(_) => true,
    }
}

/// Appends the rows for a metadata value whose flattened key is `key`; see [`flatten`].
fn flatten_value(
    key: &str,
    value: &Value,
    engine: Engine,
    rows: &mut Vec<(&'static str, String, SqlValue)>,
) {
    let (table, value) = match value {
        Value::Map(entries) => {
            for (name, value) in json::sorted(entries) {
                let dot = if key.is_empty() { "" } else { "." };
                flatten_value(&format!("{key}{dot}{name}"), value, engine, rows);
            }
            return;
        }
        Value::List(items) => {
            for (index, item) in items.iter().enumerate() {
                flatten_value(&format!("{key}[{index}]"), item, engine, rows);
            }
            return;
        }
        Value::Null => ("metadata_text", SqlValue::Null),
        Value::Text(text) => ("metadata_text", engine.text(text).into()),
        Value::Bool(truth) => ("metadata_bool", (*truth).into()),
        Value::Float(number) => ("metadata_float", (*number).into()),
        // Validation has already rejected integers that are out of range.
        Value::Int(number) => ("metadata_int", i64::try_from(*number).ok().into()),
    };
    rows.push((table, engine.text(key).into_owned(), value));
}

#[cfg(test)]
mod tests {
    use ha_model::Identity;

    use super::*;

    fn reading() -> Received {
        Received {
            identity: Some(Identity {
                reporter: "node-1".into(),
                epoch: 1,
                seq: 1,
            }),
            path: Some("udp://192.0.2.1:4953".into()),
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: "m-1".into(),
            signature: "0".repeat(64),
            source: "openstack".into(),
            meter: ReceivedMeter {
                name: "storage_connectivity".into(),
                kind: Some("gauge".into()),
                unit: Some(String::new()),
            },
            volume: Some(1.0),
            resource_id: "node-1".into(),
            user_id: None,
            project_id: None,
            timestamp: Some(UtcTime::from_unix_micros(1_462_330_921_123_456)),
            metadata: Value::Map(vec![]).into(),
        }
    }

    fn validate(received: &Received) -> Result<(), RowRefusal> {
        validate_message(received)?;
        build_row(0, received).map(|_| ())
    }

    fn nested(levels: usize) -> Value {
        (0..levels).fold(Value::Null, |inner, level| {
            if level % 2 == 0 {
                Value::List(vec![inner])
            } else {
                Value::Map(vec![("k".into(), inner)])
            }
        })
    }

    #[test]
    fn each_invalid_field_yields_its_refusal() {
        type Corrupt = fn(&mut Received);
        let causes: [(RowRefusal, Corrupt); 15] = [
            (RowRefusal::OrderOutOfRange, |r| {
                r.identity.as_mut().unwrap().epoch = 1 << 63;
            }),
            (RowRefusal::OrderOutOfRange, |r| {
                r.identity.as_mut().unwrap().seq = u64::MAX;
            }),
            (RowRefusal::VolumeMissing, |r| r.volume = None),
            (RowRefusal::VolumeNotFinite, |r| r.volume = Some(f64::NAN)),
            (RowRefusal::VolumeNotFinite, |r| {
                r.volume = Some(f64::INFINITY);
            }),
            (RowRefusal::TimestampMissing, |r| r.timestamp = None),
            (RowRefusal::TimestampOutOfRange, |r| {
                r.timestamp = Some(UtcTime::from_unix_micros(LAST_MICROS + 1));
            }),
            (RowRefusal::TextTooLong, |r| r.resource_id = "ż".repeat(256)),
            (RowRefusal::TextTooLong, |r| r.signature.push('0')),
            (RowRefusal::MetadataOutOfRange, |r| {
                r.metadata =
                    Value::Map(vec![("k".into(), Value::List(vec![Value::Int(1 << 63)]))]).into();
            }),
            (RowRefusal::MetadataKeyTooLong, |r| {
                r.metadata = Value::Map(vec![("k".repeat(256), Value::Null)]).into();
            }),
            (RowRefusal::MetadataKeyTooLong, |r| {
                let list = Value::List(vec![Value::Null; 11]);
                let map = Value::Map(vec![("ż".repeat(126), list)]);
                r.metadata = Value::Map(vec![("k".repeat(125), map)]).into();
            }),
            (RowRefusal::MetadataTooLarge, |r| {
                let text = "x".repeat(MAX_METADATA_BYTES);
                r.metadata = Value::Map(vec![("k".into(), Value::Text(text))]).into();
            }),
            (RowRefusal::MetadataTooDeep, |r| {
                r.metadata = Value::Map(vec![("k".into(), nested(MAX_METADATA_DEPTH))]).into();
            }),
            (RowRefusal::MetadataTooLarge, |r| {
                r.metadata = Value::Map(vec![(
                    "k".into(),
                    Value::List(vec![Value::Null; MAX_METADATA_VALUES]),
                )])
                .into();
            }),
        ];
        assert!(validate(&reading()).is_ok());
        for (refusal, corrupt) in causes {
            let mut corrupted = reading();
            corrupt(&mut corrupted);
            assert_eq!(validate(&corrupted), Err(refusal), "{}", refusal.words());
        }
    }

    #[test]
    fn values_at_the_limits_are_accepted() {
        let mut widest = reading();
        widest.resource_id = "ż".repeat(255);
        widest.timestamp = Some(UtcTime::from_unix_micros(LAST_MICROS));
        widest.identity.as_mut().unwrap().seq = i64::MAX.unsigned_abs();
        widest.metadata = Value::Map(vec![("k".into(), nested(MAX_METADATA_DEPTH - 1))]).into();
        assert!(validate(&widest).is_ok());
    }

    #[test]
    fn plain_samples_may_omit_fields_or_be_non_finite() {
        for volume in [None, Some(f64::NAN), Some(f64::INFINITY)] {
            let old = Received {
                identity: None,
                volume,
                timestamp: None,
                ..reading()
            };
            assert!(validate(&old).is_ok(), "{volume:?}");
        }
    }

    #[test]
    fn an_empty_parent_key_adds_no_dot() {
        // Ceilometer's `dict_to_keyval` adds a dot only after a non-empty prefix.
        let inner = Value::Map(vec![("a".into(), Value::Int(1))]);
        assert_eq!(
            flatten(&Value::Map(vec![(String::new(), inner)]), Engine::Sqlite),
            [("metadata_int", "a".to_owned(), SqlValue::Int(1))]
        );
    }

    #[test]
    fn refusals_have_distinct_names() {
        let names: std::collections::BTreeSet<_> =
            RowRefusal::ALL.iter().map(|r| r.as_str()).collect();
        assert_eq!(names.len(), RowRefusal::ALL.len());
    }
}
