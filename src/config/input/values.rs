//! Resolves every option to a typed value: substitution first, then parsing.
//!
//! The input is a `Draft`, which has the raw text of each option. [`Values::read`] expands the `$name` references in
//! that text, checks it against the option's declaration (its `OptionSpec`), and stores it in normalised form. `get`
//! later parses the stored text into the option's Rust type.
//!
//! An invalid value is reported and replaced by its default so that validation can continue.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::path::Path;

use ha_model::Secret;

use super::draft::Draft;
use super::origin::{Origin, SetOption};
use super::substitution::Expansion;
use crate::schema::options::OPTIONS;
use crate::schema::spec::{Form, Key, Normalised, OptionSpec, OptionType, Reader, TypedOption};
use crate::types::value::NOT_SHOWN;
use crate::validation::problem::{Problem, Severity};

/// Maximum number of characters of an invalid value that a message quotes.
const FOUND_CHARS_MAX: usize = 60;

/// The resolved values of all options.
pub(crate) struct Values<'a> {
    pub(crate) draft: &'a Draft,
    /// Each value in canonical form. A repeatable option has one value per line.
    canonical_texts: HashMap<Key, String>,
    /// The explicitly set options, in declaration order.
    pub(crate) set_options: Vec<SetOption>,
    /// The problems found so far.
    pub(crate) problems: Vec<Problem>,
}

impl<'a> Values<'a> {
    /// Reads all options.
    pub(crate) fn read(draft: &'a Draft) -> Self {
        let mut values = Values {
            draft,
            canonical_texts: HashMap::new(),
            set_options: Vec::new(),
            problems: Vec::new(),
        };
        for spec in OPTIONS {
            values.read_option(spec);
        }
        values
    }

    /// Stores the canonical text of one option. If its value is invalid, records the problems and stores the default.
    fn read_option(&mut self, spec: &'static OptionSpec) {
        let resolved = match self.draft.resolve(spec) {
            Ok(resolved) => {
                self.record_if_set(spec, &resolved);
                resolved
            }
            Err(problems) => {
                self.problems.extend(problems);
                built_in_default(spec)
            }
        };
        let lines: Vec<String> = resolved.into_iter().map(|value| value.text).collect();
        self.canonical_texts.insert(spec.key(), lines.join("\n"));
    }

    /// Records an option's values and their origins, if the option is set.
    fn record_if_set(&mut self, spec: &'static OptionSpec, normalised: &[Normalised]) {
        for (value, raw) in normalised.iter().zip(self.draft.raw_values(spec)) {
            let default = self.draft.resolve_text(spec, spec.default, None);
            self.set_options.push(SetOption {
                spec,
                value: Secret::new(value.text.as_str()),
                shown: value.shown.clone(),
                origin: raw.origin.clone(),
                is_default: default.is_ok_and(|default| default.text == value.text),
            });
        }
    }

    /// Overrides the option `spec` with `text`, a query parameter of the URL in `url_option`. The error describes the
    /// expected value.
    pub(crate) fn override_from_url(
        &mut self,
        url_option: &OptionSpec,
        spec: &OptionSpec,
        text: &str,
    ) -> Result<(), String> {
        let base = self.draft.base_directory_of(url_option);
        let normalised = spec
            .normalise(text, &base)
            .map_err(|invalid| invalid.expected)?;
        self.canonical_texts.insert(spec.key(), normalised.text);
        Ok(())
    }

    /// Reports an error if an option has more than `maximum` items.
    pub(crate) fn check_count(
        &mut self,
        spec: &OptionSpec,
        count: usize,
        items: &str,
        maximum: usize,
    ) {
        if count > maximum {
            let message = format!("found {count} {items}, expected at most {maximum}");
            self.report(Severity::Error, spec, message);
        }
    }

    /// Reports a problem with an option, at the location where it is set.
    pub(crate) fn report(
        &mut self,
        severity: Severity,
        spec: &OptionSpec,
        message: impl Into<String>,
    ) {
        let problem = Problem::new(severity, message);
        let origin = self.draft.origin(spec);
        self.problems
            .push(problem.about_option_from(origin, spec.title()));
    }
}

/// Returns the value that an option has if nothing at all is configured.
fn built_in_default(spec: &OptionSpec) -> Vec<Normalised> {
    let empty_configuration = Draft::default();
    empty_configuration.resolve(spec).unwrap_or_default()
}

impl Reader for Values<'_> {
    /// Parses an option's stored text. That text has already been validated and its paths resolved, so no error is
    /// reported and no base directory is given here.
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T {
        let text = self
            .canonical_texts
            .get(&option.key())
            .map_or("", String::as_str);
        T::parse(text, option, Path::new("")).unwrap_or_default()
    }
}

impl Draft {
    /// Expands and validates each value of an option, or its default if the option is unset. Only a repeatable option
    /// has several values.
    pub(crate) fn resolve(&self, spec: &OptionSpec) -> Result<Vec<Normalised>, Vec<Problem>> {
        let raw_values = self.raw_values(spec);
        if raw_values.is_empty() {
            return match self.resolve_text(spec, spec.default, None) {
                Ok(default) => Ok(vec![default]),
                // A default such as `$rabbit_host:$rabbit_port` fails only if an option that it refers to is invalid.
                // That option gets the error, so there is no problem to add here.
                Err(_) => Err(Vec::new()),
            };
        }
        let mut accepted: Vec<Normalised> = Vec::new();
        let mut problems = Vec::new();
        for raw in raw_values {
            let checked = self
                .resolve_text(spec, &raw.text, Some(&raw.origin))
                .and_then(|value| require_unique_name(spec, value, &accepted));
            match checked {
                Ok(value) => accepted.push(value),
                Err(message) => {
                    let problem = Problem::new(Severity::Error, message);
                    problems.push(problem.about_option_from(Some(&raw.origin), spec.title()));
                }
            }
        }
        if problems.is_empty() {
            Ok(accepted)
        } else {
            Err(problems)
        }
    }

    /// Expands the `$name` references in one value, then validates and normalises it. The error is a complete message.
    fn resolve_text(
        &self,
        spec: &OptionSpec,
        text: &str,
        origin: Option<&Origin>,
    ) -> Result<Normalised, String> {
        let mut expansion = Expansion::new(self);
        let expanded = expansion.expand_option(spec, text, origin)?;
        let mut normalised = spec
            .normalise(&expanded, &self.base_directory(origin))
            .map_err(|invalid| {
                let found = part_to_quote(spec, text, invalid.found.as_deref());
                invalid_value_message(spec, found, &invalid.expected)
            })?;
        if expansion.refers_to_secret {
            NOT_SHOWN.clone_into(&mut normalised.shown);
        }
        Ok(normalised)
    }
}

/// Rejects a value of a repeatable option whose name, its first word, is already in use. For example,
/// `pollster = smart nagios …` declares a plug-in named `smart`, and no second plug-in may have that name.
fn require_unique_name(
    spec: &OptionSpec,
    value: Normalised,
    earlier_values: &[Normalised],
) -> Result<Normalised, String> {
    let takes_keywords = !spec.words.is_empty();
    if takes_keywords || spec.is_secret() {
        // Such values do not start with a name.
        return Ok(value);
    }
    let name = first_word(&value.text);
    let is_taken = earlier_values
        .iter()
        .any(|earlier| first_word(&earlier.text) == name);
    if is_taken {
        return Err(format!("duplicate name {name:?}"));
    }
    Ok(value)
}

/// Chooses what an error message quotes from `written`, the value as the operator wrote it. `invalid_part` is the part
/// that the parser rejected, if it named one.
fn part_to_quote<'t>(
    spec: &OptionSpec,
    written: &'t str,
    invalid_part: Option<&'t str>,
) -> &'t str {
    // A part that does not occur in the written text came from a `$name` reference, which may have expanded to a
    // secret.
    if let Some(part) = invalid_part
        && written.contains(part)
    {
        return part;
    }
    match spec.form {
        // The rest of a repeatable value may be a command's arguments, which can include a password.
        Form::Multi => first_word(written),
        _ => written,
    }
}

fn first_word(text: &str) -> &str {
    text.split_whitespace().next().unwrap_or_default()
}

/// Builds the error for an invalid value. A secret is never quoted, and a long value is truncated.
fn invalid_value_message(spec: &OptionSpec, found: &str, expected: &str) -> String {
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
    use super::*;
    use crate::schema::lookup::find;

    #[test]
    fn every_default_value_is_valid_for_its_type() {
        for spec in OPTIONS.iter().filter(|spec| spec.form != Form::Multi) {
            let normalised = Draft::default().resolve(spec);
            assert!(
                normalised.is_ok_and(|all| all.len() == 1),
                "{}",
                spec.title()
            );
        }
        assert_eq!(Values::read(&Draft::default()).problems, []);
    }

    #[test]
    fn normalisation_is_idempotent() {
        for (group, name, text) in [
            ("ipmi", "command", "a \"b c\" \"\" --x=\"d e\""),
            ("plugins", "pollster", "raid nagios /opt/check \"a b\""),
            ("compute", "host_tags", "rack: r1,url:http://x"),
            ("compute", "storage_source_address", "[fd00::1],10.0.0.1"),
            ("compute", "ping_interval", "0.30"),
            ("collector", "clock_tolerance", "0.0"),
        ] {
            let spec = find(group, name).unwrap();
            let once = spec.normalise(text, Path::new("")).ok().unwrap();
            let twice = spec.normalise(&once.text, Path::new("")).ok().unwrap();
            assert_eq!(once, twice);
        }
    }
}
