//! Resolves every option to a typed value: substitution first, then parsing.
//!
//! An invalid value is reported and replaced by its default so that validation can continue.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::path::Path;

use super::draft::Draft;
use super::options::OPTIONS;
use super::origin::{Origin, SetOption};
use super::problem::{Problem, Severity};
use super::spec::{Form, Key, OptionSpec, OptionType, Reader, TypedOption, Written};
use super::substitution::Expansion;
use super::value::NOT_SHOWN;
use crate::model::Secret;

/// How much of a wrong value is repeated in a message, in characters; the rest is left out.
const FOUND_CHARS_MAX: usize = 60;

/// Every option's value.
pub(super) struct Values<'a> {
    pub(super) draft: &'a Draft,
    /// Each value in its type's one way of writing; of several, each on a line.
    texts: HashMap<Key, String>,
    /// What is set, in the order of the table.
    pub(super) set: Vec<SetOption>,
    /// What is wrong so far.
    pub(super) problems: Vec<Problem>,
}

impl<'a> Values<'a> {
    /// Reads all options.
    pub(super) fn read(draft: &'a Draft) -> Self {
        let mut values = Values {
            draft,
            texts: HashMap::new(),
            set: Vec::new(),
            problems: Vec::new(),
        };
        for spec in OPTIONS {
            let written = match draft.written(spec) {
                Ok(written) => {
                    values.note_set(spec, &written);
                    written
                }
                Err(problems) => {
                    values.problems.extend(problems);
                    Draft::default().written(spec).unwrap_or_default()
                }
            };
            let texts: Vec<String> = written.into_iter().map(|one| one.text).collect();
            values.texts.insert(spec.key(), texts.join("\n"));
        }
        values
    }

    /// Remembers what an option is set to and where, if it is set.
    fn note_set(&mut self, spec: &'static OptionSpec, written: &[Written]) {
        for (one, placed) in written.iter().zip(self.draft.setting(spec)) {
            let default = self.draft.read_text(spec, spec.default, None);
            self.set.push(SetOption {
                spec,
                value: Secret::new(one.text.as_str()),
                shown: one.shown.clone(),
                origin: placed.origin.clone(),
                is_default: default.is_ok_and(|default| default.text == one.text),
            });
        }
    }

    /// Gives an option the value that another one holds for it; the error says what would be right.
    pub(super) fn set_by(
        &mut self,
        other: &OptionSpec,
        spec: &OptionSpec,
        text: &str,
    ) -> Result<(), String> {
        let base = self.draft.base_of(other);
        let written = spec.read(text, &base).map_err(|wrong| wrong.expected)?;
        self.texts.insert(spec.key(), written.text);
        Ok(())
    }

    /// Reports it if an option has more of something than it may have.
    pub(super) fn limit(&mut self, spec: &OptionSpec, (count, of): (usize, &str), most: usize) {
        if count > most {
            let message = format!("found {count} {of}, expected at most {most}");
            self.report(Severity::Error, spec, message);
        }
    }

    /// Adds a problem about an option, at the place where it is set.
    pub(super) fn report(
        &mut self,
        severity: Severity,
        spec: &OptionSpec,
        message: impl Into<String>,
    ) {
        let problem = Problem::new(severity, message);
        let origin = self.draft.origin(spec);
        self.problems.push(problem.set_at(origin, spec.title()));
    }
}

impl Reader for Values<'_> {
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T {
        let text = self.texts.get(&option.key()).map_or("", String::as_str);
        T::parse(text, option, Path::new("")).unwrap_or_default()
    }
}

impl Draft {
    /// Reads one option: each text that it is set to, or its default. An unset one fails without a word: its
    /// default is wrong only through another option, which has a problem of its own.
    pub(super) fn written(&self, spec: &OptionSpec) -> Result<Vec<Written>, Vec<Problem>> {
        let setting = self.setting(spec);
        if setting.is_empty() {
            let default = self.read_text(spec, spec.default, None);
            return default.map(|one| vec![one]).map_err(|_| Vec::new());
        }
        let mut all: Vec<Written> = Vec::new();
        let mut problems = Vec::new();
        for placed in setting {
            let written = self.read_text(spec, &placed.text, Some(&placed.origin));
            let name = |one: &Written| first_word(&one.text).to_owned();
            let problem = match written {
                Ok(one)
                    if spec.words.is_empty()
                        && !spec.is_secret()
                        && all.iter().any(|other| name(other) == name(&one)) =>
                {
                    format!("duplicate name {:?}", name(&one))
                }
                Ok(one) => {
                    all.push(one);
                    continue;
                }
                Err(problem) => problem,
            };
            let problem = Problem::new(Severity::Error, problem);
            problems.push(problem.set_at(Some(&placed.origin), spec.title()));
        }
        match problems.is_empty() {
            true => Ok(all),
            false => Err(problems),
        }
    }

    fn read_text(
        &self,
        spec: &OptionSpec,
        text: &str,
        origin: Option<&Origin>,
    ) -> Result<Written, String> {
        let mut expansion = Expansion::by(self);
        let expanded = expansion.text(spec, text, origin)?;
        let written = spec.read(&expanded, &self.base(origin)).map_err(|wrong| {
            // What is shown is the text of the file: the substituted one may hold a secret.
            let part = wrong.found.filter(|found| text.contains(found.as_str()));
            let whole = match spec.form {
                Form::Multi => first_word(text),
                _ => text,
            };
            wrong_value(spec, part.as_deref().unwrap_or(whole), &wrong.expected)
        })?;
        Ok(match expansion.refers_to_secret {
            true => Written {
                shown: NOT_SHOWN.to_owned(),
                ..written
            },
            false => written,
        })
    }
}

fn first_word(text: &str) -> &str {
    text.split_whitespace().next().unwrap_or_default()
}

fn wrong_value(spec: &OptionSpec, found: &str, expected: &str) -> String {
    let count = found.chars().count();
    if spec.is_secret() {
        format!("invalid value ({count} characters, not shown), expected {expected}")
    } else if found.is_empty() {
        format!("empty value, expected {expected}")
    } else if count > FOUND_CHARS_MAX {
        let start: String = found.chars().take(FOUND_CHARS_MAX).collect();
        let more = count - FOUND_CHARS_MAX;
        format!("found {start:?} and {more} more characters, expected {expected}")
    } else {
        format!("found {found:?}, expected {expected}")
    }
}

#[cfg(test)]
mod tests {
    use super::super::lookup::find;
    use super::*;

    #[test]
    fn every_default_fits_its_type() {
        for spec in OPTIONS.iter().filter(|spec| spec.form != Form::Multi) {
            let written = Draft::default().written(spec);
            assert!(written.is_ok_and(|all| all.len() == 1), "{}", spec.title());
        }
        assert_eq!(Values::read(&Draft::default()).problems, []);
    }

    #[test]
    fn what_a_type_writes_it_reads_again() {
        for (group, name, text) in [
            ("ipmi", "command", "a \"b c\" \"\" --x=\"d e\""),
            ("plugins", "pollster", "raid nagios /opt/check \"a b\""),
            ("compute", "host_tags", "rack: r1,url:http://x"),
            ("compute", "storage_source_address", "[fd00::1],10.0.0.1"),
            ("compute", "ping_interval", "0.30"),
            ("collector", "clock_tolerance", "0.0"),
        ] {
            let spec = find(group, name).unwrap();
            let once = spec.read(text, Path::new("")).ok().unwrap();
            let twice = spec.read(&once.text, Path::new("")).ok().unwrap();
            assert_eq!(once, twice);
        }
    }
}
