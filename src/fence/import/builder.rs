//! Collects the devices of a file that is being imported, and a summary of how that file was read.
//!
//! The reader of each file format passes entries to [`ImportBuilder::add`]. An entry is one device as the file, called
//! the source, describes it. The summary has lines such as `took ip from iLO IP` and `ignored the column PDU`.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_support::text::counted;

use super::bmc::{self, Bmc, Rejection};
use super::entry::{Entry, Setting};
use crate::problem::Problem;

/// Maximum number of devices in a source, including those that are left out. A larger source is refused.
pub(super) const DEVICES_MAX: usize = 20_000;

/// Maximum number of options of one device; `fence_ipmilan` has about 40. A source with more is refused.
pub(super) const OPTIONS_MAX: usize = 64;

/// Maximum size of all entries, counting a shared value for each device. A source with more is refused.
const ENTRIES_BYTES_MAX: usize = 16 << 20;

/// The fixed size that each value counts towards `ENTRIES_BYTES_MAX`, in addition to its text.
const VALUE_BYTES: usize = 32;

/// Maximum number of different notes, and of different origins of options, that are listed. One line reports the rest.
const NOTES_MAX: usize = 100;

/// What has been read from a source so far.
#[derive(Default)]
pub(super) struct ImportBuilder {
    /// The valid devices.
    pub(super) bmcs: Vec<Bmc>,
    /// The devices that are left out, each with the reason. They do not fail the import.
    pub(super) skipped: Vec<Problem>,
    /// The invalid entries, which fail the import.
    pub(super) problems: Vec<Problem>,
    /// If the entries come from a file within the source, such as in a Kubernetes Secret, the line of that file. It is
    /// reported for every entry.
    pub(super) embedded_at_line: Option<usize>,
    /// The options from the command line, for entries that lack them.
    defaults: Vec<(String, String)>,
    /// The names of the source's nested formats, the innermost first.
    formats: Vec<String>,
    /// Each option's name, with the column, key or flag that gave its value.
    origins: BTreeSet<(String, String)>,
    /// Each note with the devices that it applies to.
    notes: BTreeMap<String, AffectedDevices>,
    /// Whether a note or an option's origin was dropped because of [`NOTES_MAX`].
    is_truncated: bool,
    /// The size of the entries so far, which [`ENTRIES_BYTES_MAX`] limits.
    bytes: usize,
}

/// The devices that a note applies to. A note about the whole source has none.
#[derive(Default)]
struct AffectedDevices {
    count: usize,
    /// The line of the first of these devices.
    first_line: usize,
}

pub(super) fn too_many_devices() -> String {
    format!("more than {DEVICES_MAX} devices; export only the compute hosts")
}

impl ImportBuilder {
    /// `defaults` are options for entries that lack them.
    pub(super) fn new(defaults: &[(String, String)]) -> Self {
        ImportBuilder {
            defaults: defaults.to_vec(),
            ..ImportBuilder::default()
        }
    }

    pub(super) fn default_option(&self, name: &str) -> Option<&str> {
        // Of two flags for one option, the last one counts.
        let (_, value) = self.defaults.iter().rfind(|(option, _)| option == name)?;
        Some(value)
    }

    /// Records the source's format. A later format is nested in the earlier one.
    pub(super) fn record_format(&mut self, name: impl Into<String>) {
        self.formats.insert(0, name.into());
    }

    /// Records something about the whole source.
    pub(super) fn note(&mut self, text: String) {
        self.insert_note(text);
    }

    /// Adds a note if it is new, and returns the devices that it applies to. Returns None if there is no room for it.
    fn insert_note(&mut self, text: String) -> Option<&mut AffectedDevices> {
        if self.notes.len() >= NOTES_MAX && !self.notes.contains_key(&text) {
            self.is_truncated = true;
            return None;
        }
        Some(self.notes.entry(text).or_default())
    }

    /// Validates an entry, and files it under `bmcs`, `skipped` or `problems`. Fails only if the source
    /// exceeds a limit.
    pub(super) fn add(&mut self, mut entry: Entry<'_>) -> Result<(), Problem> {
        entry.line = self.embedded_at_line.unwrap_or(entry.line);
        let line = entry.line;
        self.bytes += counted_bytes(&entry);
        self.check_limits(&entry)
            .map_err(|message| Problem::at(line, message))?;
        let host = bmc::valid_host_name(&entry);
        let problem = |message| Problem {
            host,
            ..Problem::at(line, message)
        };
        let result = bmc::accept(entry, &self.default_settings());
        match result {
            Ok(accepted) => {
                self.bmcs.push(accepted.bmc);
                self.record_origins(accepted.origins);
                self.record_device_notes(line, accepted.notes);
            }
            Err(Rejection::Unsupported(reason)) => self.skipped.push(problem(reason)),
            Err(Rejection::Invalid(reason)) => self.problems.push(problem(reason)),
        }
        Ok(())
    }

    fn default_settings(&self) -> Vec<Setting<'_>> {
        self.defaults
            .iter()
            .map(|(name, value)| Setting {
                name,
                origin: flag_of(name),
                value: value.into(),
            })
            .collect()
    }

    /// The number of entries so far, whether or not they are valid.
    pub(super) fn entry_count(&self) -> usize {
        self.bmcs.len() + self.skipped.len() + self.problems.len()
    }

    fn check_limits(&self, entry: &Entry<'_>) -> Result<(), String> {
        if self.entry_count() >= DEVICES_MAX {
            Err(too_many_devices())
        } else if entry.settings.len() > OPTIONS_MAX {
            Err(format!("a device has more than {OPTIONS_MAX} options"))
        } else if self.bytes > ENTRIES_BYTES_MAX {
            Err("the devices' options exceed 16 MiB".to_owned())
        } else {
            Ok(())
        }
    }

    /// Records where an accepted device's options came from.
    fn record_origins(&mut self, origins: Vec<(String, String)>) {
        for origin in origins {
            if self.origins.len() < NOTES_MAX {
                self.origins.insert(origin);
            } else if !self.origins.contains(&origin) {
                self.is_truncated = true;
            }
        }
    }

    /// Counts the device on `line` for each of its notes.
    fn record_device_notes(&mut self, line: usize, notes: Vec<String>) {
        // A device counts once, even if it repeats a note.
        let distinct_notes: BTreeSet<String> = notes.into_iter().collect();
        for note in distinct_notes {
            if let Some(affected) = self.insert_note(note) {
                if affected.count == 0 {
                    affected.first_line = line;
                }
                affected.count += 1;
            }
        }
    }

    /// The lines that tell the operator how the source was read.
    pub(super) fn summary(&self) -> Vec<String> {
        let mut lines = vec![format!("read {}", self.formats.join(" in "))];
        for (name, origin) in &self.origins {
            lines.push(format!("took {name} from {origin}"));
        }
        for (text, affected) in &self.notes {
            let first_line = affected.first_line;
            lines.push(match affected.count {
                0 => text.clone(),
                1 => format!("{text} (line {first_line})"),
                count => {
                    let devices = counted(count, "device");
                    format!("{text} ({devices}, the first on line {first_line})")
                }
            });
        }
        if self.is_truncated {
            lines.push("further options and notes are not listed".to_owned());
        }
        lines
    }
}

/// The size that an entry counts towards [`ENTRIES_BYTES_MAX`].
fn counted_bytes(entry: &Entry<'_>) -> usize {
    let mut bytes = 0;
    for setting in &entry.settings {
        bytes += setting.origin.len() + setting.value.len() + VALUE_BYTES;
    }
    for note in &entry.notes {
        bytes += note.len() + VALUE_BYTES;
    }
    bytes
}

/// The command-line flag that gives an option's default.
fn flag_of(option: &str) -> &'static str {
    match option {
        "username" => "--username",
        "password" => "--password-file",
        _ => "--option",
    }
}
