//! Decodes a frame's layout: the meter, resource, owner and metadata of each reading.
//!
//! Back-references let a small layout expand into a large amount of data, so everything decoded is charged to a memory
//! budget.
//!
//! A back-reference is an index that stands for a string or metadata entry that the frame has already defined, or for a
//! word of the fixed dictionary. Each value starts with a head: a tag for its type, and an argument such as a length or
//! an index. The reporter is the host that sent the frame.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::sync::Arc;

use ha_model::{ReceivedMeter, Value, hyphenated};

use super::input::{Head, Input};
use super::tags::{self, WORDS, special};
use super::{MALFORMED, field};
use crate::Refusal;
use crate::msgpack::{DEPTH_MAX, ENTRIES_MAX, has_duplicate_keys};

/// Maximum memory for one frame's decoded strings and values, the same as for a msgpack datagram. A frame that needs
/// more is rejected entirely.
const DECODED_BYTES_MAX: usize = 4 << 20;

/// The part of a reading that stays the same from poll to poll.
#[derive(Clone)]
pub(super) struct Series {
    pub(super) source: String,
    pub(super) meter: ReceivedMeter,
    pub(super) resource_id: String,
    pub(super) user_id: Option<String>,
    pub(super) project_id: Option<String>,
    pub(super) metadata: Arc<Value>,
}

impl Series {
    /// The defaults that the first reading inherits: no meter, the reporter as the resource, no owner and no metadata.
    fn initial(reporter: &str) -> Self {
        Series {
            source: String::new(),
            meter: ReceivedMeter {
                name: String::new(),
                kind: None,
                unit: None,
            },
            resource_id: reporter.to_owned(),
            user_id: None,
            project_id: None,
            metadata: Arc::new(Value::Map(Vec::new())),
        }
    }

    /// Whether a meter has been read. Each meter in a frame has a kind, so only the initial series lacks one.
    fn has_meter(&self) -> bool {
        self.meter.kind.is_some()
    }

    /// Returns the size of all strings outside the metadata.
    fn text_bytes(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let meter_bytes =
            self.meter.name.len() + length(&self.meter.kind) + length(&self.meter.unit);
        let owner_bytes = length(&self.user_id) + length(&self.project_id);
        self.source.len() + self.resource_id.len() + meter_bytes + owner_bytes
    }
}

/// A metadata entry that later readings of the frame may refer to.
struct KnownEntry {
    key: String,
    value: Value,
    /// The bytes that were charged for it, and are charged again for each reference.
    bytes: usize,
}

/// Reads a layout, one series at a time.
pub(super) struct LayoutReader<'a> {
    input: Input<'a>,
    reporter: &'a str,
    /// The strings defined so far. Their indexes follow those of [`WORDS`].
    known_texts: Vec<Cow<'a, str>>,
    /// The metadata entries defined so far.
    known_entries: Vec<KnownEntry>,
    /// The fields of the reading that was read last. The next entry overwrites only the fields that differ.
    current: Series,
    /// The bytes charged to the memory budget so far.
    charged_bytes: usize,
    /// The memory charged for the metadata in `current`. It is charged again for each reading that inherits the
    /// metadata.
    metadata_bytes: usize,
    /// The combined length of the reporter's name and the path, of which each reading gets its own copy.
    header_bytes: usize,
}

impl<'a> LayoutReader<'a> {
    pub(super) fn new(layout: &'a [u8], reporter: &'a str, path: &str) -> Result<Self, Refusal> {
        let mut known_texts = Vec::with_capacity(32);
        // The format defines the reporter's name as the first string after the dictionary.
        known_texts.push(Cow::Borrowed(reporter));
        let mut reader = LayoutReader {
            input: Input::new(layout),
            reporter,
            known_texts,
            known_entries: Vec::with_capacity(16),
            current: Series::initial(reporter),
            charged_bytes: 0,
            metadata_bytes: 0,
            header_bytes: reporter.len() + path.len(),
        };
        // A layout starts with Ceilometer's sample source, which all its readings share.
        reader.current.source = reader.read_text()?;
        Ok(reader)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.input.unread.is_empty()
    }

    /// Reads the next reading's layout entry, and its message ID if the frame includes one.
    pub(super) fn next_series(&mut self) -> Result<(Series, Option<String>), Refusal> {
        let [fields] = self.input.read_array()?;
        let has = |field: u8| fields & field != 0;
        // The first reading has no meter to inherit.
        let lacks_meter = !self.current.has_meter() && !has(field::METER);
        if has(field::RESERVED) || lacks_meter {
            return Err(MALFORMED);
        }
        if has(field::METER) {
            self.current.meter = ReceivedMeter {
                name: self.read_text()?,
                kind: Some(self.read_text()?),
                unit: Some(self.read_text()?),
            };
        }
        if has(field::RESOURCE) {
            self.current.resource_id = self.read_text()?;
        }
        if has(field::OWNER) {
            self.current.user_id = self.read_optional_text()?;
            self.current.project_id = self.read_optional_text()?;
        }
        if has(field::METADATA) {
            let charged_before = self.charged_bytes;
            self.current.metadata = Arc::new(self.read_metadata()?);
            self.metadata_bytes = self.charged_bytes - charged_before;
        }
        let message_id = if has(field::MESSAGE_ID) {
            Some(self.read_text()?)
        } else {
            None
        };
        // Charge inherited fields again for each reading, because each reading gets its own copy of the strings and its
        // metadata is processed separately.
        self.charge(self.current.text_bytes() + self.metadata_bytes + self.header_bytes)?;
        Ok((self.current.clone(), message_id))
    }

    /// Reads a reading's metadata, which must be a map.
    fn read_metadata(&mut self) -> Result<Value, Refusal> {
        let (tags::MAP, count) = self.input.read_head()? else {
            return Err(Refusal::BadField("resource_metadata"));
        };
        self.read_map(count, Self::read_metadata_entry)
    }

    /// Reads a top-level metadata entry, which may refer to an earlier one.
    fn read_metadata_entry(&mut self) -> Result<(String, Value), Refusal> {
        let head = self.input.read_head()?;
        if let (tags::KNOWN_ENTRY, index) = head {
            return self.copy_known_entry(index);
        }
        let charged_before = self.charged_bytes;
        let key = self.read_text_with_head(head)?;
        // As in msgpack, the message and its metadata map count as two levels.
        let value = self.read_value(DEPTH_MAX - 2)?;
        self.known_entries.push(KnownEntry {
            key: key.clone(),
            value: value.clone(),
            bytes: self.charged_bytes - charged_before,
        });
        Ok((key, value))
    }

    /// Resolves a back-reference to a metadata entry.
    fn copy_known_entry(&mut self, index: u64) -> Result<(String, Value), Refusal> {
        let index = usize::try_from(index).map_err(|_| MALFORMED)?;
        let known = self.known_entries.get(index).ok_or(MALFORMED)?;
        let entry = (known.key.clone(), known.value.clone());
        let bytes = known.bytes;
        self.charge(bytes)?;
        Ok(entry)
    }

    /// Reads the `count` entries of a map with `read_entry`. A duplicate key is an error.
    fn read_map(
        &mut self,
        count: u64,
        mut read_entry: impl FnMut(&mut Self) -> Result<(String, Value), Refusal>,
    ) -> Result<Value, Refusal> {
        let count = self.charge_items(count, size_of::<(String, Value)>())?;
        let mut entries: Vec<(String, Value)> = Vec::with_capacity(count);
        for _ in 0..count {
            entries.push(read_entry(self)?);
        }
        if has_duplicate_keys(&entries) {
            return Err(Refusal::DuplicateKey);
        }
        Ok(Value::Map(entries))
    }

    /// Reads a value that may contain `levels_left` levels of lists and maps.
    fn read_value(&mut self, levels_left: usize) -> Result<Value, Refusal> {
        let head = self.input.read_head()?;
        if let Some(scalar) = self.input.read_scalar(head)? {
            return Ok(scalar);
        }
        Ok(match head {
            (tags::LIST, count) => {
                let inner_levels = levels_left.checked_sub(1).ok_or(Refusal::TooDeep)?;
                let count = self.charge_items(count, size_of::<Value>())?;
                let items = (0..count).map(|_| self.read_value(inner_levels));
                Value::List(items.collect::<Result<_, _>>()?)
            }
            (tags::MAP, count) => {
                let inner_levels = levels_left.checked_sub(1).ok_or(Refusal::TooDeep)?;
                self.read_map(count, |reader| {
                    Ok((reader.read_text()?, reader.read_value(inner_levels)?))
                })?
            }
            head => Value::Text(self.read_text_with_head(head)?),
        })
    }

    fn read_optional_text(&mut self) -> Result<Option<String>, Refusal> {
        match self.input.read_head()? {
            (tags::SPECIAL, special::NULL) => Ok(None),
            head => self.read_text_with_head(head).map(Some),
        }
    }

    fn read_text(&mut self) -> Result<String, Refusal> {
        let head = self.input.read_head()?;
        self.read_text_with_head(head)
    }

    /// Reads the string that begins with `head`. Unless it is a back-reference, it is added to the table.
    fn read_text_with_head(&mut self, head: Head) -> Result<String, Refusal> {
        let text = if let (tags::KNOWN_TEXT, index) = head {
            self.known_text(index).ok_or(MALFORMED)?.to_owned()
        } else {
            let new_text = self.read_new_text(head)?;
            let text = new_text.as_ref().to_owned();
            self.known_texts.push(new_text);
            text
        };
        self.charge(text.len())?;
        Ok(text)
    }

    /// Resolves a back-reference to a string: a word of the dictionary, or one that the frame has defined.
    fn known_text(&self, index: u64) -> Option<&str> {
        let index = usize::try_from(index).ok()?;
        if index < WORDS.len() {
            WORDS.get(index).copied()
        } else {
            self.known_texts.get(index - WORDS.len()).map(AsRef::as_ref)
        }
    }

    /// Reads a string that is not a back-reference.
    fn read_new_text(&mut self, head: Head) -> Result<Cow<'a, str>, Refusal> {
        let text: Cow<'a, str> = match head {
            (tags::TEXT, length) => self.input.read_utf8(length)?.into(),
            (tags::SPECIAL, special::UUID) => {
                hyphenated(u128::from_be_bytes(self.input.read_array()?)).into()
            }
            (tags::SPECIAL, special::REPORTER_PREFIX) => {
                let rest = self.input.read_literal()?;
                // Two strings enter the table: first the part after the slash, and then the whole text.
                self.known_texts.push(rest.into());
                [self.reporter, rest].join("/").into()
            }
            _ => return Err(MALFORMED),
        };
        Ok(text)
    }

    /// Charges the memory budget for the items of a list or map, and returns their count.
    fn charge_items(&mut self, count: u64, bytes_each: usize) -> Result<usize, Refusal> {
        let count = self.input.check_count(count)?;
        if count > ENTRIES_MAX {
            return Err(Refusal::TooManyEntries);
        }
        self.charge(count * bytes_each)?;
        Ok(count)
    }

    /// Adds `bytes` to the memory used by this frame, and fails if the total exceeds [`DECODED_BYTES_MAX`].
    fn charge(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.charged_bytes += bytes;
        if self.charged_bytes <= DECODED_BYTES_MAX {
            Ok(())
        } else {
            Err(Refusal::TooLarge)
        }
    }
}
