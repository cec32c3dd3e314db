//! Implements the `config` crate's [`Source`] for oslo INI files, credentials and the environment.
//!
//! Pure: no I/O and no clock.
//!
//! Each source maps deprecated option names to current ones before the merge. A deprecated name in a later source
//! therefore overrides the current name in an earlier source. The `config` crate's built-in INI and environment sources
//! cannot do this, and they lose line numbers and variable names.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;

use config::{ConfigError, Map, Source, Value};

use super::ini::{self, Document, Entry};
use super::layers::{RawValue, key};
use super::origin::Origin;
use super::secret_text::SecretText;
use crate::ConfigText;
use crate::schema::foreign;
use crate::schema::lookup::find_by_any_name;
use crate::schema::spec::{Form, OptionSpec};
use crate::validation::names::{corrected_section, option_of_credential, option_of_variable};

/// One configuration file in oslo.config's dialect.
#[derive(Debug, Clone)]
pub(crate) struct IniFile {
    pub(crate) path: PathBuf,
    pub(crate) document: Document,
    /// The index of this file in the list of configuration files. It determines the order of a repeatable option's
    /// values.
    position: usize,
}

/// A line that sets a supported option.
pub(crate) struct Assignment<'a> {
    pub(crate) spec: &'static OptionSpec,
    pub(crate) entry: &'a Entry,
    pub(crate) is_deprecated: bool,
    /// Whether this line is overridden because the same file also sets the option under a name of higher precedence,
    /// such as its current name.
    pub(crate) is_shadowed: bool,
}

impl IniFile {
    pub(crate) fn parse(position: usize, file: &ConfigText) -> Self {
        IniFile {
            path: file.path.clone(),
            document: ini::read(&file.text),
            position,
        }
    }

    /// Returns the lines that set one of our options. Current names come before deprecated ones, and lines are
    /// otherwise in file order.
    pub(crate) fn assignments(&self) -> Vec<Assignment<'_>> {
        // An option's current name has rank 0, and its deprecated names have 1, 2 and so on.
        let mut ranked = Vec::new();
        for entry in &self.document.entries {
            if let Some((spec, rank)) = find_option(entry) {
                ranked.push((rank, spec, entry));
            }
        }
        ranked.sort_by_key(|(rank, ..)| *rank);

        // If the file sets an option under several names, the lowest rank wins. After sorting, it is seen first.
        let mut winning_ranks = HashMap::new();
        let mut assignments = Vec::new();
        for (rank, spec, entry) in ranked {
            let winning_rank = *winning_ranks.entry(spec.key()).or_insert(rank);
            let is_repeatable = spec.form == Form::Multi;
            assignments.push(Assignment {
                spec,
                entry,
                is_deprecated: rank > 0,
                is_shadowed: rank > winning_rank && !is_repeatable,
            });
        }
        assignments
    }

    /// Returns the lines that set none of our options: those of other OpenStack services, and typos.
    pub(crate) fn unsupported_entries(&self) -> Vec<&Entry> {
        let entries = self.document.entries.iter();
        entries
            .filter(|entry| find_option(entry).is_none())
            .collect()
    }

    /// Converts an entry to the `config` crate's value type, with its file and line as the origin.
    fn encode_value(&self, entry: &Entry) -> Value {
        let origin = Origin::File(self.path.clone(), entry.line);
        RawValue::encode(&entry.value, &origin)
    }
}

/// Returns the option that a line sets, and the rank of the name that the line uses for it.
fn find_option(entry: &Entry) -> Option<(&'static OptionSpec, usize)> {
    find_by_any_name(corrected_section(&entry.section), &entry.key)
}

impl Source for IniFile {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        let mut values = Map::new();
        // A repeatable option's values accumulate across files. The `config` crate replaces arrays but merges tables,
        // so they are put in a table, under keys that are unique and sort by file and then by assignment.
        let mut tables: Map<String, Map<String, Value>> = Map::new();
        for (index, assignment) in self.assignments().iter().enumerate() {
            let option_key = key(assignment.spec.group, assignment.spec.name);
            let value = self.encode_value(assignment.entry);
            if assignment.spec.form == Form::Multi {
                let sort_key = format!("{:010}-{index:010}", self.position);
                let table = tables.entry(option_key).or_default();
                table.insert(sort_key, value);
            } else if !assignment.is_shadowed {
                values.insert(option_key, value);
            }
        }
        for (option_key, table) in tables {
            values.insert(option_key, Value::from(table));
        }
        // The options of other OpenStack services are kept too, because a `$name` substitution may refer to them.
        for entry in self.unsupported_entries() {
            let group = corrected_section(&entry.section);
            if foreign::is_option(group, &entry.key) {
                values.insert(key(group, &entry.key), self.encode_value(entry));
            }
        }
        Ok(values)
    }
}

/// A source for credentials or environment variables. Each value replaces all values from lower-precedence sources,
/// even for a repeatable option.
#[derive(Clone)]
pub(crate) struct Overrides(Map<String, Value>);

impl Overrides {
    /// Builds overrides from systemd credentials named `<group>.<option>`. Unknown and unreadable ones are skipped
    /// here, and reported by the `Linter`.
    pub(crate) fn credentials(credentials: &[SecretText]) -> Self {
        let mut values = Map::new();
        for file in credentials {
            let name = file.name();
            if let Some(spec) = option_of_credential(&name)
                && let Ok(text) = file.text()
            {
                let value = RawValue::encode(&text, &Origin::Credential(name));
                values.insert(key(spec.group, spec.name), value);
            }
        }
        Overrides(values)
    }

    /// Builds overrides from the `OS_<GROUP>__<OPTION>` variables that name our options or those of other services.
    pub(crate) fn environment(variables: &[(String, String)]) -> Self {
        let mut values = Map::new();
        for (variable, text) in variables {
            let Some((group, name)) = option_of_variable(variable) else {
                continue;
            };
            let option_key = match find_by_any_name(&group, &name) {
                Some((spec, _rank)) => key(spec.group, spec.name),
                None if foreign::is_option(&group, &name) => key(&group, &name),
                None => continue,
            };
            let origin = Origin::Variable(variable.clone());
            values.insert(option_key, RawValue::encode(text, &origin));
        }
        Overrides(values)
    }
}

impl fmt::Debug for Overrides {
    /// Omits the values, which may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Source for Overrides {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.0.clone())
    }
}
