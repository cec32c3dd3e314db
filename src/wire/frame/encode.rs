//! Packs readings into compact frames.
//!
//! Pure: no I/O and no clock.

use std::ops::RangeInclusive;

use ha_model::{Identity, Reading, Sample, Value};
use hmac::Mac;

use super::output::Output;
use super::tags::{self, WORDS, special};
use super::{MAC_BYTES, MARKER, READINGS_MAX, VERSION, field, mac};
use crate::keys::{HostKey, SHARED};
use crate::message::{Datagram, Signing};

const FITS_64_BITS: RangeInclusive<i128> = i64::MIN as i128..=u64::MAX as i128;

/// Maximum encoded size of a layout's length field.
const LENGTH_BYTES_MAX: usize = 3;

/// Maximum encoded size of the first measurement. The actual size varies with the timestamp. Always reserving the
/// maximum ensures that an unchanged poll is split into the same frames every time.
const FIRST_STEP_BYTES_MAX: usize = 30;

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
        let key = signing.key_of(&first.identity.observer);
        let key = key.as_deref();
        let mut frame = FrameWriter::new(&first.identity, key, path, signing.source());
        frame.reading(first);
        while readings
            .next_if(|next| frame.try_add(next, limit))
            .is_some()
        {}
        frames.push(frame.seal(key));
    }
    frames
}

/// Returns a copy of a frame with different measurements, as if the same readings had been encoded with them.
pub fn with_measurements(
    frame: &super::Frame<'_>,
    measurements: impl Iterator<Item = (super::output::Position, ha_model::Volume)>,
    signing: &Signing,
) -> Datagram {
    let (mut out, mut previous, mut messages) = (Output(Vec::with_capacity(512)), None, 0);
    out.0.extend(frame.before_measurements());
    for (position, volume) in measurements {
        out.measurement(frame.epoch, (previous.replace(position), position), volume);
        messages += 1;
    }
    let mut bytes = out.0;
    append_mac(&mut bytes, signing.key_of(frame.observer).as_deref());
    Datagram { bytes, messages }
}

fn append_mac(bytes: &mut Vec<u8>, key: Option<&HostKey>) {
    let sum = key.map(|key| mac(key, bytes).finalize().into_bytes());
    bytes.extend(sum.unwrap_or_default().iter().take(MAC_BYTES));
}

struct FrameWriter<'a> {
    header: Output,
    layout: Output,
    measurements: Output,
    first: &'a Identity,
    previous: Option<&'a Reading>,
    readings: usize,
    first_step_bytes: usize,
    /// The strings and metadata entries written so far, for back-references.
    texts: Vec<&'a str>,
    entries: Vec<(&'a str, &'a Value)>,
}

impl<'a> FrameWriter<'a> {
    fn new(first: &'a Identity, key: Option<&HostKey>, path: &str, source: &'a str) -> Self {
        let mut header = Output(Vec::with_capacity(512));
        header.0.extend([MARKER, VERSION]);
        header.number(key.map_or(SHARED, HostKey::number).into());
        header.literal(&first.observer);
        header.number(first.epoch);
        header.literal(path);
        let mut frame = FrameWriter {
            header,
            layout: Output(Vec::with_capacity(512)),
            measurements: Output(Vec::with_capacity(128)),
            first,
            previous: None,
            readings: 0,
            first_step_bytes: 0,
            texts: Vec::with_capacity(32),
            entries: Vec::with_capacity(32),
        };
        frame.texts.push(&first.observer);
        frame.text(source);
        frame
    }

    /// Adds a reading if it fits. Once this has returned false, no more readings may be added and the frame must be
    /// sealed.
    fn try_add(&mut self, reading: &'a Reading, limit: usize) -> bool {
        let identity = &reading.identity;
        let is_same_run =
            identity.epoch == self.first.epoch && identity.observer == self.first.observer;
        if !is_same_run || self.readings == READINGS_MAX {
            return false;
        }
        let (layout, measurements) = (self.layout.0.len(), self.measurements.0.len());
        self.reading(reading);
        let varying = self.measurements.0.len() - self.first_step_bytes + FIRST_STEP_BYTES_MAX;
        let fixed = self.header.0.len() + LENGTH_BYTES_MAX + self.layout.0.len() + MAC_BYTES;
        let fits = fixed + varying <= limit;
        if !fits {
            self.layout.0.truncate(layout);
            self.measurements.0.truncate(measurements);
            self.readings -= 1;
        }
        fits
    }

    fn seal(self, key: Option<&HostKey>) -> Datagram {
        let mut frame = self.header;
        frame.number(self.layout.0.len() as u64);
        let mut bytes = frame.0;
        bytes.extend(self.layout.0);
        bytes.extend(self.measurements.0);
        append_mac(&mut bytes, key);
        Datagram {
            bytes,
            messages: self.readings,
        }
    }

    fn reading(&mut self, reading: &'a Reading) {
        let previous = self.previous.replace(reading);
        self.series(reading, previous.map(|it| &it.sample));
        let position = |it: &Reading| (it.identity.seq, it.sample.timestamp);
        let positions = (previous.map(position), position(reading));
        self.measurements
            .measurement(self.first.epoch, positions, reading.sample.volume);
        if previous.is_none() {
            self.first_step_bytes = self.measurements.0.len();
        }
        self.readings += 1;
    }

    /// Writes a reading's layout entry. Destructures without `..`, so that a new field must be handled here.
    fn series(&mut self, reading: &'a Reading, before: Option<&Sample>) {
        let Sample {
            meter,
            volume: _,
            resource_id,
            user_id,
            project_id,
            timestamp: _,
            metadata,
        } = &reading.sample;
        let (start, mut fields) = (self.layout.0.len(), 0);
        let mut has = |field: u8, differs: bool| {
            fields |= if differs { field } else { 0 };
            differs
        };
        self.layout.0.push(0);
        if has(field::METER, before.map(|it| &it.meter) != Some(meter)) {
            self.text(&meter.name);
            self.text(meter.kind.as_str());
            self.text(&meter.unit);
        }
        let resource = before.map_or(&self.first.observer, |it| &it.resource_id);
        if has(field::RESOURCE, resource != resource_id) {
            self.text(resource_id);
        }
        let owner = before.map_or((&None, &None), |it| (&it.user_id, &it.project_id));
        if has(field::OWNER, owner != (user_id, project_id)) {
            for id in [user_id, project_id] {
                match id {
                    Some(id) => self.text(id),
                    None => self.layout.head(tags::SPECIAL, special::NULL),
                }
            }
        }
        let is_same = before.map_or(metadata.is_empty(), |it| it.metadata == *metadata);
        if has(field::METADATA, !is_same) {
            self.layout.count(tags::MAP, metadata.len());
            for (key, value) in metadata {
                self.entry(key, value);
            }
        }
        let is_derived = reading.message_id == reading.identity.message_id();
        if has(field::MESSAGE_ID, !is_derived) {
            self.text(&reading.message_id);
        }
        if let Some(byte) = self.layout.0.get_mut(start) {
            *byte = fields;
        }
    }

    fn entry(&mut self, key: &'a str, value: &'a Value) {
        match self.entries.iter().position(|it| *it == (key, value)) {
            Some(index) => self.layout.count(tags::KNOWN_ENTRY, index),
            None => {
                self.text(key);
                self.value(value, true);
                self.entries.push((key, value));
            }
        }
    }

    /// Writes a metadata value. `rounds` is false inside lists, where Ceilometer's format does not round floats.
    fn value(&mut self, value: &'a Value, rounds: bool) {
        match value {
            Value::Null => self.layout.head(tags::SPECIAL, special::NULL),
            Value::Bool(false) => self.layout.head(tags::SPECIAL, special::FALSE),
            Value::Bool(true) => self.layout.head(tags::SPECIAL, special::TRUE),
            Value::Int(number) if FITS_64_BITS.contains(number) => self.layout.integer(*number),
            // An integer that needs more than 64 bits is sent as text, as in msgpack. The receiver adds that text to
            // its string table, so an empty placeholder is added here to keep the indexes aligned. The placeholder
            // never matches a lookup.
            Value::Int(number) => {
                self.layout.literal(&number.to_string());
                self.texts.push("");
            }
            Value::Float(number) if rounds => self.layout.rounded(*number),
            Value::Float(number) => self.layout.float(*number),
            Value::Text(text) => self.text(text),
            Value::List(items) => {
                self.layout.count(tags::LIST, items.len());
                items.iter().for_each(|item| self.value(item, false));
            }
            Value::Map(entries) => {
                self.layout.count(tags::MAP, entries.len());
                for (key, value) in entries {
                    self.text(key);
                    self.value(value, rounds);
                }
            }
        }
    }

    fn text(&mut self, text: &'a str) {
        let mut known = WORDS.iter().chain(&self.texts);
        if let Some(index) = known.position(|it| *it == text) {
            return self.layout.count(tags::KNOWN_TEXT, index);
        }
        let below = text.strip_prefix(self.first.observer.as_str());
        if let Some(rest) = below.and_then(|rest| rest.strip_prefix('/')) {
            self.layout.head(tags::SPECIAL, special::BELOW_OBSERVER);
            self.layout.literal(rest);
            self.texts.push(rest);
        } else if let Some(bits) = uuid_bits(text) {
            self.layout.fixed(special::UUID, &bits.to_be_bytes());
        } else {
            self.layout.literal(text);
        }
        self.texts.push(text);
    }
}

/// Parses a UUID in canonical form. Returns `None` for any other string.
fn uuid_bits(text: &str) -> Option<u128> {
    if text.len() != 36 {
        return None;
    }
    let mut digits = text.bytes().enumerate();
    digits.try_fold(0, |bits: u128, (at, byte)| match (at, byte) {
        (8 | 13 | 18 | 23, _) => (byte == b'-').then_some(bits),
        (_, b'0'..=b'9') => Some(bits << 4 | u128::from(byte - b'0')),
        (_, b'a'..=b'f') => Some(bits << 4 | u128::from(byte - b'a' + 10)),
        _ => None,
    })
}
