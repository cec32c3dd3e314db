//! Packs readings into compact frames.
//!
//! After its header, a frame has two parts. The layout holds what stays the same from poll to poll: each reading's
//! meter, resource, owner and metadata. The measurements hold what changes: each reading's sequence number, timestamp
//! and value. A string or metadata entry that occurs again in a frame is written as a back-reference, which is its
//! index in a table that the sender and the receiver both build as they go.
//!
//! Pure: no I/O and no clock.

use std::ops::RangeInclusive;

use ha_model::{Identity, Reading, Sample, Value};
use hmac::Mac;

use super::output::{Output, Position};
use super::tags::{self, WORDS, special};
use super::{MAC_BYTES, MARKER, READINGS_MAX, VERSION, compute_mac, field};
use crate::keys::{HostKey, SHARED_KEY_NUMBER};
use crate::message::{Datagram, Signing};

/// The integers that fit an `i64` or a `u64`.
const FITS_64_BITS: RangeInclusive<i128> = i64::MIN as i128..=u64::MAX as i128;

/// Maximum encoded size of a layout's length field.
const LENGTH_BYTES_MAX: usize = 3;

/// Maximum encoded size of the first measurement. The actual size varies with the timestamp. Always reserving the
/// maximum ensures that an unchanged poll is split into the same frames every time.
const FIRST_MEASUREMENT_BYTES_MAX: usize = 30;

/// Packs readings, in order, into frames of at most `limit` bytes. A reading that exceeds the limit gets a frame to
/// itself. Floats are rounded as in Ceilometer's format, so both formats store the same values.
///
/// Without a secret or host key the MAC is zero, which receivers refuse.
pub fn frames<'r>(
    readings: impl IntoIterator<Item = &'r Reading>,
    path: &str,
    signing: &Signing,
    limit: usize,
) -> Vec<Datagram> {
    let mut readings = readings.into_iter().peekable();
    let mut frames = Vec::new();
    while let Some(first) = readings.next() {
        let key = signing.mac_key_for(&first.identity.reporter);
        let key = key.as_deref();
        let mut frame = FrameWriter::new(&first.identity, key, path, signing.source());
        // The first reading is written even if it exceeds the limit.
        frame.write_reading(first);
        while let Some(&next) = readings.peek()
            && frame.try_add(next, limit)
        {
            readings.next();
        }
        frames.push(frame.finish(key));
    }
    frames
}

/// Returns a copy of a frame with different measurements, as if the same readings had been encoded with them.
pub fn with_measurements(
    frame: &super::Frame<'_>,
    measurements: impl Iterator<Item = (Position, ha_model::Volume)>,
    signing: &Signing,
) -> Datagram {
    let mut out = Output::with_capacity(512);
    let mut previous = None;
    let mut messages = 0;
    out.bytes.extend(frame.before_measurements());
    for (position, volume) in measurements {
        out.write_measurement(frame.epoch, previous, position, volume);
        previous = Some(position);
        messages += 1;
    }
    let mut bytes = out.bytes;
    append_mac(&mut bytes, signing.mac_key_for(frame.reporter).as_deref());
    Datagram { bytes, messages }
}

/// Appends the truncated MAC of `bytes`, or zeros if there is no key.
fn append_mac(bytes: &mut Vec<u8>, key: Option<&HostKey>) {
    let Some(key) = key else {
        bytes.extend([0_u8; MAC_BYTES]);
        return;
    };
    let sum = compute_mac(key, bytes).finalize().into_bytes();
    bytes.extend(sum.iter().take(MAC_BYTES));
}

/// Builds one frame. Its three parts grow in separate buffers until [`FrameWriter::finish`] joins them.
struct FrameWriter<'a> {
    header: Output,
    layout: Output,
    measurements: Output,
    /// The identity of the first reading, whose reporter and epoch all readings of the frame share.
    first_identity: &'a Identity,
    /// The reading that was written last. The next reading is encoded relative to it.
    previous: Option<&'a Reading>,
    /// The number of readings in the frame.
    reading_count: usize,
    /// The actual size of the first measurement; see [`FIRST_MEASUREMENT_BYTES_MAX`].
    first_measurement_bytes: usize,
    /// The strings written so far, for back-references. Their indexes follow those of the dictionary [`WORDS`].
    known_texts: Vec<&'a str>,
    /// The top-level metadata entries written so far, for back-references.
    known_entries: Vec<(&'a str, &'a Value)>,
}

/// How floats in metadata are written. Ceilometer's format rounds them, except inside lists.
#[derive(Clone, Copy)]
enum Floats {
    Rounded,
    Exact,
}

impl<'a> FrameWriter<'a> {
    fn new(first: &'a Identity, key: Option<&HostKey>, path: &str, source: &'a str) -> Self {
        let mut header = Output::with_capacity(512);
        header.bytes.extend([MARKER, VERSION]);
        header.write_number(key.map_or(SHARED_KEY_NUMBER, HostKey::number).into());
        header.write_literal(&first.reporter);
        header.write_number(first.epoch);
        header.write_literal(path);
        let mut frame = FrameWriter {
            header,
            layout: Output::with_capacity(512),
            measurements: Output::with_capacity(128),
            first_identity: first,
            previous: None,
            reading_count: 0,
            first_measurement_bytes: 0,
            known_texts: Vec::with_capacity(32),
            known_entries: Vec::with_capacity(32),
        };
        // The string table starts with the fixed dictionary `WORDS`. The format defines the next entry to be the
        // reporter, which is the name of the reporting host.
        frame.known_texts.push(&first.reporter);
        frame.write_text(source);
        frame
    }

    /// Adds a reading if it fits. Once this has returned false, the frame must be finished: the bytes of the reading
    /// are taken back, but `previous` and the tables for back-references are not.
    fn try_add(&mut self, reading: &'a Reading, limit: usize) -> bool {
        let identity = &reading.identity;
        let is_same_run = identity.epoch == self.first_identity.epoch
            && identity.reporter == self.first_identity.reporter;
        if !is_same_run || self.reading_count == READINGS_MAX {
            return false;
        }
        // The encoded size is known only after writing, so write the reading and take it back if it does not fit.
        let layout_length = self.layout.bytes.len();
        let measurements_length = self.measurements.bytes.len();
        self.write_reading(reading);
        let fits = self.worst_case_bytes() <= limit;
        if !fits {
            self.layout.bytes.truncate(layout_length);
            self.measurements.bytes.truncate(measurements_length);
            self.reading_count -= 1;
        }
        fits
    }

    /// The size of the finished frame, with the layout's length field and the first measurement at their maximum sizes.
    fn worst_case_bytes(&self) -> usize {
        let later_measurements = self.measurements.bytes.len() - self.first_measurement_bytes;
        let measurements = FIRST_MEASUREMENT_BYTES_MAX + later_measurements;
        self.header.bytes.len()
            + LENGTH_BYTES_MAX
            + self.layout.bytes.len()
            + measurements
            + MAC_BYTES
    }

    /// Joins the three parts and appends the MAC.
    fn finish(self, key: Option<&HostKey>) -> Datagram {
        let mut frame = self.header;
        frame.write_number(self.layout.bytes.len() as u64);
        let mut bytes = frame.bytes;
        bytes.extend(self.layout.bytes);
        bytes.extend(self.measurements.bytes);
        append_mac(&mut bytes, key);
        Datagram {
            bytes,
            messages: self.reading_count,
        }
    }

    fn write_reading(&mut self, reading: &'a Reading) {
        let previous = self.previous.replace(reading);
        self.write_series(reading, previous.map(|previous| &previous.sample));
        self.measurements.write_measurement(
            self.first_identity.epoch,
            previous.map(position_of),
            position_of(reading),
            reading.sample.volume,
        );
        if previous.is_none() {
            self.first_measurement_bytes = self.measurements.bytes.len();
        }
        self.reading_count += 1;
    }

    /// Writes a reading's *series*, which is its entry in the layout: a byte of flags, and the fields that differ from
    /// the previous reading.
    fn write_series(&mut self, reading: &'a Reading, previous: Option<&Sample>) {
        // There is no `..`, so that a new field must be handled here.
        let Sample {
            meter,
            volume: _,
            resource_id,
            user_id,
            project_id,
            timestamp: _,
            metadata,
        } = &reading.sample;

        let fields = changed_fields(reading, previous, &self.first_identity.reporter);
        self.layout.bytes.push(fields);

        let has = |field: u8| fields & field != 0;
        if has(field::METER) {
            self.write_text(&meter.name);
            self.write_text(meter.kind.as_str());
            self.write_text(&meter.unit);
        }
        if has(field::RESOURCE) {
            self.write_text(resource_id);
        }
        if has(field::OWNER) {
            self.write_optional_text(user_id.as_deref());
            self.write_optional_text(project_id.as_deref());
        }
        if has(field::METADATA) {
            self.layout.write_count(tags::MAP, metadata.len());
            for (key, value) in metadata {
                self.write_entry(key, value);
            }
        }
        if has(field::MESSAGE_ID) {
            self.write_text(&reading.message_id);
        }
    }

    /// Writes a top-level metadata entry, as a back-reference if the frame already has an equal entry.
    fn write_entry(&mut self, key: &'a str, value: &'a Value) {
        match self
            .known_entries
            .iter()
            .position(|entry| *entry == (key, value))
        {
            Some(index) => self.layout.write_count(tags::KNOWN_ENTRY, index),
            None => {
                self.write_text(key);
                self.write_value(value, Floats::Rounded);
                self.known_entries.push((key, value));
            }
        }
    }

    /// Writes a metadata value.
    fn write_value(&mut self, value: &'a Value, floats: Floats) {
        match value {
            Value::Null => self.layout.write_head(tags::SPECIAL, special::NULL),
            Value::Bool(false) => self.layout.write_head(tags::SPECIAL, special::FALSE),
            Value::Bool(true) => self.layout.write_head(tags::SPECIAL, special::TRUE),
            Value::Int(number) if FITS_64_BITS.contains(number) => {
                self.layout.write_integer(*number);
            }
            // An integer that needs more than 64 bits is sent as text, as in msgpack. The receiver adds that text to
            // its string table, so an empty placeholder is added here to keep the indexes aligned. The placeholder
            // is never referred to, because a lookup finds the empty string in `WORDS` first.
            Value::Int(number) => {
                self.layout.write_literal(&number.to_string());
                self.known_texts.push("");
            }
            Value::Float(number) => match floats {
                Floats::Rounded => self.layout.write_rounded_float(*number),
                Floats::Exact => self.layout.write_float(*number),
            },
            Value::Text(text) => self.write_text(text),
            Value::List(items) => {
                self.layout.write_count(tags::LIST, items.len());
                for item in items {
                    self.write_value(item, Floats::Exact);
                }
            }
            Value::Map(entries) => {
                self.layout.write_count(tags::MAP, entries.len());
                for (key, value) in entries {
                    self.write_text(key);
                    self.write_value(value, floats);
                }
            }
        }
    }

    fn write_optional_text(&mut self, text: Option<&'a str>) {
        match text {
            Some(text) => self.write_text(text),
            None => self.layout.write_head(tags::SPECIAL, special::NULL),
        }
    }

    /// Writes a string in its shortest form. The receiver builds the same string table, so each new string is added.
    fn write_text(&mut self, text: &'a str) {
        let mut table = WORDS.iter().chain(&self.known_texts);
        if let Some(index) = table.position(|entry| *entry == text) {
            self.layout.write_count(tags::KNOWN_TEXT, index);
            return;
        }
        // A string such as `node-1/10.0.0.1` that starts with the reporter's name is written without that prefix. Both
        // the remainder and the whole string enter the table.
        if let Some(rest) = text.strip_prefix(self.first_identity.reporter.as_str())
            && let Some(rest) = rest.strip_prefix('/')
        {
            self.layout
                .write_head(tags::SPECIAL, special::REPORTER_PREFIX);
            self.layout.write_literal(rest);
            self.known_texts.push(rest);
        } else if let Some(bits) = parse_uuid(text) {
            self.layout
                .write_special(special::UUID, &bits.to_be_bytes());
        } else {
            self.layout.write_literal(text);
        }
        self.known_texts.push(text);
    }
}

/// Returns the [`field`] flags of the fields that a reading's layout entry must contain.
fn changed_fields(reading: &Reading, previous: Option<&Sample>, reporter: &str) -> u8 {
    let sample = &reading.sample;
    let flag_if = |is_needed: bool, flag: u8| if is_needed { flag } else { 0 };
    let has_explicit_id = reading.message_id != reading.identity.message_id();
    let message_id = flag_if(has_explicit_id, field::MESSAGE_ID);

    let Some(previous) = previous else {
        // The first reading is compared with the format's defaults: no meter, the reporter as the resource, no owner
        // and no metadata.
        let has_owner = sample.user_id.is_some() || sample.project_id.is_some();
        return field::METER
            | flag_if(sample.resource_id != reporter, field::RESOURCE)
            | flag_if(has_owner, field::OWNER)
            | flag_if(!sample.metadata.is_empty(), field::METADATA)
            | message_id;
    };
    let has_other_owner =
        sample.user_id != previous.user_id || sample.project_id != previous.project_id;
    flag_if(sample.meter != previous.meter, field::METER)
        | flag_if(sample.resource_id != previous.resource_id, field::RESOURCE)
        | flag_if(has_other_owner, field::OWNER)
        | flag_if(sample.metadata != previous.metadata, field::METADATA)
        | message_id
}

/// Returns a reading's sequence number and timestamp, which are encoded relative to those of the previous reading.
fn position_of(reading: &Reading) -> Position {
    (reading.identity.seq, reading.sample.timestamp)
}

/// Parses a UUID in canonical form. Returns `None` for any other string.
fn parse_uuid(text: &str) -> Option<u128> {
    if text.len() != 36 {
        return None;
    }
    let mut bits: u128 = 0;
    for (index, byte) in text.bytes().enumerate() {
        let digit = match (index, byte) {
            // These are the positions of the hyphens between the groups of 8, 4, 4, 4 and 12 digits.
            (8 | 13 | 18 | 23, b'-') => continue,
            (8 | 13 | 18 | 23, _) => return None,
            // Upper case is not accepted, because the receiver restores the text in lower case.
            (_, b'0'..=b'9') => byte - b'0',
            (_, b'a'..=b'f') => byte - b'a' + 10,
            _ => return None,
        };
        bits = (bits << 4) | u128::from(digit);
    }
    Some(bits)
}
