//! Collects the entries of a source, and accounts for what was taken from it and what was ignored.
//!
//! A source is the file that is imported, and an entry is one device as that file describes it. Besides the devices,
//! the [`Ledger`] gathers notes for the operator, such as `ignored the column PDU`.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_support::text::counted;

use super::bmc::{self, Bmc, Rejection};
use super::entry::{Entry, Setting};
use crate::problem::Problem;

/// Maximum number of devices in a source, including those that are left out. A larger source is refused.
pub(super) const IMPORTED_MAX: usize = 20_000;

/// Maximum number of options of one device; `fence_ipmilan` has about 40. A source with more is refused.
pub(super) const OPTIONS_MAX: usize = 64;

/// Maximum size of all entries, counting a shared value for each device. A source with more is refused.
const ENTRIES_BYTES_MAX: usize = 16 << 20;

/// The fixed size that each value counts towards `ENTRIES_BYTES_MAX`, in addition to its text.
const VALUE_BYTES: usize = 32;

/// Maximum number of different notes, and of different sources of options, that are listed. One line reports the rest.
const NOTES_MAX: usize = 100;

/// The result of reading a source.
#[derive(Default)]
pub(super) struct Ledger {
    /// The valid devices.
    pub(super) bmcs: Vec<Bmc>,
    /// The devices that are left out, each with the reason. They do not fail the import.
    pub(super) skipped: Vec<Problem>,
    /// The invalid entries, which fail the import.
    pub(super) problems: Vec<Problem>,
    /// The line to report for every entry, if the entries are read from an encoded value.
    pub(super) embedded_at_line: Option<usize>,
    /// The options from the command line, for entries that lack them.
    defaults: Vec<(String, String)>,
    /// The names of the source's nested formats, the innermost first.
    formats: Vec<String>,
    /// Each option's name, with the column, key or flag that gave its value.
    taken: BTreeSet<(String, String)>,
    /// Each note with the devices that it applies to.
    notes: BTreeMap<String, Tally>,
    /// Whether a note or an option's source was dropped because of [`NOTES_MAX`].
    is_truncated: bool,
    /// The size of the entries so far, which [`ENTRIES_BYTES_MAX`] limits.
    bytes: usize,
}

/// The devices that a note applies to. A note about the whole source has none.
#[derive(Default)]
struct Tally {
    devices: usize,
    /// The line of the first of these devices.
    first_line: usize,
}

pub(super) fn too_many_devices() -> String {
    format!("more than {IMPORTED_MAX} devices; export only the compute hosts")
}

impl Ledger {
    /// `defaults` are options for entries that lack them.
    pub(super) fn new(defaults: &[(String, String)]) -> Self {
        Ledger {
            defaults: defaults.to_vec(),
            ..Ledger::default()
        }
    }

    pub(super) fn default_of(&self, name: &str) -> Option<&str> {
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

    /// Adds a note if it is new, and returns its tally. Returns None if there is no room for another note.
    fn insert_note(&mut self, text: String) -> Option<&mut Tally> {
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
        let host = bmc::valid_host(&entry);
        let problem = |message| Problem {
            host,
            ..Problem::at(line, message)
        };
        // The defaults are moved out meanwhile, because the result borrows them while the ledger is updated.
        let default_pairs = std::mem::take(&mut self.defaults);
        let defaults: Vec<Setting<'_>> = default_pairs
            .iter()
            .map(|(name, value)| Setting {
                name,
                key: flag_of(name),
                value: value.into(),
            })
            .collect();
        match bmc::accept(entry, &defaults) {
            Ok(accepted) => {
                self.bmcs.push(accepted.bmc);
                self.record_accepted(line, accepted.taken, accepted.notes);
            }
            Err(Rejection::Unsupported(reason)) => self.skipped.push(problem(reason)),
            Err(Rejection::Invalid(reason)) => self.problems.push(problem(reason)),
        }
        self.defaults = default_pairs;
        Ok(())
    }

    /// The number of entries so far, whether or not they are valid.
    pub(super) fn count(&self) -> usize {
        self.bmcs.len() + self.skipped.len() + self.problems.len()
    }

    fn check_limits(&self, entry: &Entry<'_>) -> Result<(), String> {
        if self.count() >= IMPORTED_MAX {
            Err(too_many_devices())
        } else if entry.settings.len() > OPTIONS_MAX {
            Err(format!("a device has more than {OPTIONS_MAX} options"))
        } else if self.bytes > ENTRIES_BYTES_MAX {
            Err("the devices' options exceed 16 MiB".to_owned())
        } else {
            Ok(())
        }
    }

    /// Records where an accepted device's options came from, and counts the device for each of its notes.
    fn record_accepted(&mut self, line: usize, taken: Vec<(String, &str)>, notes: Vec<String>) {
        for (name, key) in taken {
            let pair = (name, key.to_owned());
            if self.taken.len() < NOTES_MAX {
                self.taken.insert(pair);
            } else if !self.taken.contains(&pair) {
                self.is_truncated = true;
            }
        }
        // A device counts once, even if it repeats a note.
        let distinct_notes: BTreeSet<String> = notes.into_iter().collect();
        for note in distinct_notes {
            if let Some(tally) = self.insert_note(note) {
                if tally.devices == 0 {
                    tally.first_line = line;
                }
                tally.devices += 1;
            }
        }
    }

    /// The lines that tell the operator how the source was read.
    pub(super) fn account(&self) -> Vec<String> {
        let mut lines = vec![format!("read {}", self.formats.join(" in "))];
        for (name, key) in &self.taken {
            lines.push(format!("took {name} from {key}"));
        }
        for (text, tally) in &self.notes {
            let first_line = tally.first_line;
            lines.push(match tally.devices {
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
        bytes += setting.key.len() + setting.value.len() + VALUE_BYTES;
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
