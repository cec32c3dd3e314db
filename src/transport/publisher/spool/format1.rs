//! Reads spool format 1, so that readings spooled before an upgrade are still delivered. This format is no longer
//! written.
//!
//! A record is a 28-byte header and a msgpack list of readings. The header holds, in little-endian order: magic, body
//! length (u32), reading count (u32), time in microseconds (i64), body checksum and header checksum. Each checksum is
//! a CRC-32C that also covers the record's position, which is the number of its segment file and its offset in there.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use crc::{CRC_32_ISCSI, Crc};
use ha_model::{Identity, Meter, MeterType, Reading, Sample, UtcTime, Value, Volume};
use ha_wire::msgpack;

use super::record::{Decoded, Position};

/// Marks the start of a record. Its first byte is invalid in UTF-8, so it never occurs in format 2, which is text.
const RECORD_MAGIC: &[u8] = b"\xf5HR\x01";
/// Marks the start of the progress file.
const PROGRESS_MAGIC: &[u8] = b"HAPROGR\x01";
const HEADER_BYTES: usize = 28;

static CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// Decodes the records in `bytes`, which were read from position `from`. Each corrupt range of bytes yields one `None`.
pub(super) fn decode(bytes: &[u8], from: Position) -> Vec<Option<Decoded>> {
    let mut records = Vec::new();
    let mut offset = 0;
    while let Some(rest) = bytes.get(offset..)
        && !rest.is_empty()
    {
        let record = decode_record(rest, from.after(offset));
        offset += match &record {
            Some(record) => record.end.offset - record.begin.offset,
            None => corrupt_length(rest),
        };
        records.push(record);
    }
    records
}

/// Returns the length of the corrupt range at the start of `bytes`. It extends to the next magic, or to the end.
fn corrupt_length(bytes: &[u8]) -> usize {
    // The search starts at the second byte, because the corrupt record may begin with an intact magic itself.
    let next_magic = bytes
        .windows(RECORD_MAGIC.len())
        .skip(1)
        .position(|window| window == RECORD_MAGIC);
    next_magic.map_or(bytes.len(), |index| index + 1)
}

/// Decodes the position in a progress file, whose layout is: magic, segment (u64), offset (u64), checksum. Returns
/// `None` if the file is corrupt.
pub(super) fn read_progress(bytes: &[u8]) -> Option<Position> {
    let (content, stored_checksum) = bytes.split_last_chunk()?;
    if CRC.checksum(content).to_le_bytes() != *stored_checksum {
        return None;
    }
    let mut fields = content.strip_prefix(PROGRESS_MAGIC)?;
    let segment = u64::from_le_bytes(take_bytes(&mut fields)?);
    let offset = u64::from_le_bytes(take_bytes(&mut fields)?);
    Some(Position {
        segment,
        offset: usize::try_from(offset).ok()?,
    })
}

/// Decodes the record at the start of `bytes`, which was read from position `begin`. Returns `None` if the record is
/// truncated or corrupt.
fn decode_record(bytes: &[u8], begin: Position) -> Option<Decoded> {
    let (header, after_header) = bytes.split_at_checked(HEADER_BYTES)?;
    let header = decode_header(header, begin)?;
    let body = after_header.get(..header.body_bytes)?;
    if checksum(begin, body) != header.body_checksum {
        return None;
    }
    let readings = msgpack::messages(body)
        .into_iter()
        .map(|message| decode_reading(message.ok()?))
        .collect::<Option<_>>()?;
    Some(Decoded {
        begin,
        end: begin.after(HEADER_BYTES + header.body_bytes),
        at: header.written_at,
        readings,
    })
}

/// The fields of a record's header that are needed to read its body.
struct Header {
    body_bytes: usize,
    written_at: UtcTime,
    body_checksum: [u8; 4],
}

/// Decodes the header of the record at position `begin`. Returns `None` if it is corrupt.
fn decode_header(header: &[u8], begin: Position) -> Option<Header> {
    let (content, stored_checksum) = header.split_last_chunk()?;
    if checksum(begin, content) != *stored_checksum {
        return None;
    }
    let mut fields = content.strip_prefix(RECORD_MAGIC)?;
    let body_bytes = u32::from_le_bytes(take_bytes(&mut fields)?);
    let _reading_count = u32::from_le_bytes(take_bytes(&mut fields)?);
    let unix_micros = i64::from_le_bytes(take_bytes(&mut fields)?);
    let body_checksum = take_bytes(&mut fields)?;
    Some(Header {
        body_bytes: usize::try_from(body_bytes).ok()?,
        written_at: UtcTime::from_unix_micros(unix_micros),
        body_checksum,
    })
}

/// Converts a msgpack map, whose keys are single letters, to a reading. Returns `None` if a required field is missing
/// or has the wrong type.
fn decode_reading(message: msgpack::Message<'_>) -> Option<Reading> {
    let fields: BTreeMap<_, _> = message.into_iter().collect();
    let text = |key: &str| match fields.get(key)? {
        Value::Text(text) => Some(text.clone()),
        _ => None,
    };
    let integer = |key: &str| match fields.get(key)? {
        Value::Int(number) => i64::try_from(*number).ok(),
        _ => None,
    };
    let Value::Map(metadata) = fields.get("d")? else {
        return None;
    };
    Some(Reading {
        identity: Identity {
            reporter: text("o")?,
            epoch: fields.get("e")?.as_u64()?,
            seq: fields.get("n")?.as_u64()?,
        },
        message_id: text("i")?,
        sample: Sample {
            meter: Meter {
                name: text("m")?.into(),
                kind: MeterType::from_name(&text("k")?)?,
                unit: text("u")?.into(),
            },
            volume: match fields.get("v")? {
                Value::Float(number) => Volume::Float(*number),
                _ => Volume::Int(integer("v")?),
            },
            resource_id: text("r")?,
            user_id: text("U"),
            project_id: text("P"),
            timestamp: UtcTime::from_unix_micros(integer("t")?),
            metadata: metadata.iter().cloned().collect(),
        },
    })
}

/// Returns the CRC-32C of a record's position followed by `bytes`.
fn checksum(position: Position, bytes: &[u8]) -> [u8; 4] {
    let mut digest = CRC.digest();
    digest.update(&position.segment.to_le_bytes());
    let offset = u64::try_from(position.offset).unwrap_or(u64::MAX);
    digest.update(&offset.to_le_bytes());
    digest.update(bytes);
    digest.finalize().to_le_bytes()
}

/// Removes and returns the first `N` bytes.
fn take_bytes<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
