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

    /// Splits the entries into supported options and all other entries. Supported options are sorted so that current
    /// names come before deprecated ones.
    pub(crate) fn entries(&self) -> (Vec<Assignment<'_>>, Vec<&Entry>) {
        // A name's rank is 0 for an option's current name, and higher for its deprecated names. The lowest rank wins.
        let mut supported = Vec::new();
        let mut others = Vec::new();
        for entry in &self.document.entries {
            match find_by_any_name(corrected_section(&entry.section), &entry.key) {
                Some((spec, rank)) => supported.push((rank, spec, entry)),
                None => others.push(entry),
            }
        }
        supported.sort_by_key(|(rank, ..)| *rank);
        let mut best_ranks = HashMap::new();
        let mut assignments = Vec::new();
        for (rank, spec, entry) in supported {
            // The list is sorted by rank, so the first line seen for an option has that option's best rank.
            let best_rank = *best_ranks.entry(spec.key()).or_insert(rank);
            let is_repeatable = spec.form == Form::Multi;
            assignments.push(Assignment {
                spec,
                entry,
                is_deprecated: rank > 0,
                is_shadowed: rank > best_rank && !is_repeatable,
            });
        }
        (assignments, others)
    }

    /// Converts an entry to the `config` crate's value type, with its file and line as the origin.
    fn encode_value(&self, entry: &Entry) -> Value {
        let origin = Origin::File(self.path.clone(), entry.line);
        RawValue::encode(&entry.value, &origin)
    }
}

impl Source for IniFile {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        let (assignments, others) = self.entries();
        let mut values = Map::new();
        let mut repeated: Map<String, Map<String, Value>> = Map::new();
        for (index, line) in assignments.iter().enumerate() {
            let key = key(line.spec.group, line.spec.name);
            let value = self.encode_value(line.entry);
            if line.spec.form == Form::Multi {
                // Repeated values accumulate across files. The crate replaces arrays but merges
                // tables, so each value gets a unique key that sorts in reading order.
                let order = format!("{:010}-{index:010}", self.position);
                repeated.entry(key).or_default().insert(order, value);
            } else if !line.is_shadowed {
                values.insert(key, value);
            }
        }
        values.extend(repeated.into_iter().map(|(key, all)| (key, all.into())));
        // The options of other OpenStack services are kept too, because a `$name` substitution may refer to them.
        for entry in others {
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
    /// Builds overrides from systemd credentials named `<group>.<option>`.
    pub(crate) fn credentials(credentials: &[SecretText]) -> Self {
        let values = credentials.iter().filter_map(|file| {
            let name = file.name();
            let spec = option_of_credential(&name)?;
            let value = RawValue::encode(file.text().ok()?, &Origin::Credential(name));
            Some((key(spec.group, spec.name), value))
        });
        Overrides(values.collect())
    }

    /// Builds overrides from `OS_<GROUP>__<OPTION>` variables.
    pub(crate) fn environment(variables: &[(String, String)]) -> Self {
        let values = variables.iter().filter_map(|(variable, text)| {
            let (group, name) = option_of_variable(variable)?;
            let key = match find_by_any_name(&group, &name) {
                Some((spec, _)) => key(spec.group, spec.name),
                None if foreign::is_option(&group, &name) => key(&group, &name),
                None => return None,
            };
            let origin = Origin::Variable(variable.clone());
            Some((key, RawValue::encode(text, &origin)))
        });
        Overrides(values.collect())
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
