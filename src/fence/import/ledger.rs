//! Collects the entries of a source, and accounts for what was taken from it and what was ignored.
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
    pub(super) bmcs: Vec<Bmc>,
    pub(super) skipped: Vec<Problem>,
    pub(super) problems: Vec<Problem>,
    /// The line to report for every entry, if the entries are read from an encoded value.
    pub(super) line: Option<usize>,
    defaults: Vec<(String, String)>,
    formats: Vec<String>,
    taken: BTreeSet<(String, String)>,
    /// Each note with the number of devices that it applies to, and the first one's line.
    notes: BTreeMap<String, Option<(usize, usize)>>,
    is_truncated: bool,
    bytes: usize,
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
        let default = self.defaults.iter().rfind(|it| it.0 == name);
        default.map(|it| &*it.1)
    }

    /// Records the source's format. A later format is nested in the earlier one.
    pub(super) fn format(&mut self, name: impl Into<String>) {
        self.formats.insert(0, name.into());
    }

    /// Records something about the whole source.
    pub(super) fn note(&mut self, text: String) {
        self.tally(text);
    }

    fn tally(&mut self, text: String) -> Option<&mut Option<(usize, usize)>> {
        if self.notes.len() >= NOTES_MAX && !self.notes.contains_key(&text) {
            self.is_truncated = true;
            return None;
        }
        Some(self.notes.entry(text).or_default())
    }

    /// Validates an entry. Fails as soon as the source exceeds a limit.
    pub(super) fn add(&mut self, mut entry: Entry<'_>) -> Result<(), Problem> {
        entry.line = self.line.unwrap_or(entry.line);
        let line = entry.line;
        self.check_limits(&entry)
            .map_err(|message| Problem::at(line, message))?;
        let host = bmc::valid_host(&entry);
        let problem = |message| Problem {
            host,
            ..Problem::at(line, message)
        };
        let owned = std::mem::take(&mut self.defaults);
        let defaults = Vec::from_iter(owned.iter().map(|(name, value)| Setting {
            name,
            key: match &**name {
                "username" => "--username",
                "password" => "--password-file",
                _ => "--option",
            },
            value: value.into(),
        }));
        match bmc::accept(entry, &defaults) {
            Ok(accepted) => {
                self.bmcs.push(accepted.bmc);
                self.record(line, accepted.taken, accepted.notes);
            }
            Err(Rejection::Unsupported(reason)) => self.skipped.push(problem(reason)),
            Err(Rejection::Invalid(reason)) => self.problems.push(problem(reason)),
        }
        self.defaults = owned;
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.bmcs.len() + self.skipped.len() + self.problems.len()
    }

    fn check_limits(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        let values = entry
            .settings
            .iter()
            .map(|it| it.key.len() + it.value.len());
        let sizes = values.chain(entry.notes.iter().map(String::len));
        self.bytes += sizes.map(|it| it + VALUE_BYTES).sum::<usize>();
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

    fn record(&mut self, line: usize, taken: Vec<(String, &str)>, notes: Vec<String>) {
        for (name, key) in taken {
            let pair = (name, key.to_owned());
            if self.taken.len() < NOTES_MAX {
                self.taken.insert(pair);
            } else {
                self.is_truncated |= !self.taken.contains(&pair);
            }
        }
        for note in BTreeSet::from_iter(notes) {
            if let Some(tally) = self.tally(note) {
                tally.get_or_insert((0, line)).0 += 1;
            }
        }
    }

    /// The lines that tell the operator how the source was read.
    pub(super) fn account(&self) -> Vec<String> {
        let mut lines = vec![format!("read {}", self.formats.join(" in "))];
        lines.extend(
            self.taken
                .iter()
                .map(|(name, key)| format!("took {name} from {key}")),
        );
        lines.extend(self.notes.iter().map(|(text, tally)| match tally {
            None => text.clone(),
            Some((1, line)) => format!("{text} (line {line})"),
            Some((count, line)) => format!(
                "{text} ({}, the first on line {line})",
                counted(*count, "device")
            ),
        }));
        lines.extend(
            self.is_truncated
                .then(|| "further options and notes are not listed".to_owned()),
        );
        lines
    }
}
