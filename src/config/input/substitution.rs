//! Expands `$name` references in option values, as oslo.config does with `string.Template`.
//!
//! For example, `stop_file = $state_path/stop` takes the value of the option `state_path`. That value is expanded in
//! turn. A reference may also name a foreign option: one of another OpenStack service that shares the file.
//!
//! Pure: no I/O and no clock.

use std::path::Path;

use super::draft::Draft;
use super::origin::Origin;
use crate::schema::foreign;
use crate::schema::lookup::find;
use crate::schema::spec::{DEFAULT, Form, OptionSpec};

/// Maximum number of `$name` references expanded for one value. A value that needs more is rejected as circular. Real
/// files nest only two or three references.
const SUBSTITUTIONS_MAX: usize = 100;

/// Substrings that mark a foreign option's name as secret. A value that refers to such an option is not displayed.
const SECRET_WORDS: &[&str] = &[
    "pass",
    "secret",
    "token",
    "key",
    "url",
    "connection",
    "credential",
];

/// Whether an error message may quote a part of the text that is being expanded.
#[derive(Clone, Copy)]
enum Sensitivity {
    Public,
    MayBeSecret,
}

/// Expands the references in one option's value.
pub(super) struct Expansion<'a> {
    draft: &'a Draft,
    /// The number of references expanded so far.
    expanded_count: usize,
    /// Whether any referenced option may contain a secret.
    pub(super) refers_to_secret: bool,
}

impl<'a> Expansion<'a> {
    /// Starts an expansion that resolves references in `draft`.
    pub(crate) fn new(draft: &'a Draft) -> Self {
        Expansion {
            draft,
            expanded_count: 0,
            refers_to_secret: false,
        }
    }

    /// Expands the references in an option's text. Values from credentials and secret files are literal, so they need
    /// no escaping.
    pub(crate) fn expand_option(
        &mut self,
        spec: &OptionSpec,
        text: &str,
        origin: Option<&Origin>,
    ) -> Result<String, String> {
        if matches!(origin, Some(Origin::Credential(_) | Origin::SecretFile(_))) {
            return Ok(text.to_owned());
        }
        let sensitivity = if spec.is_secret() {
            Sensitivity::MayBeSecret
        } else {
            Sensitivity::Public
        };
        self.expand(spec.group, sensitivity, text)
    }

    /// Replaces `$name`, `$group.name` and their braced forms in the text of an option in `group`. `$$` and `\$`
    /// produce a literal dollar sign.
    fn expand(
        &mut self,
        group: &str,
        sensitivity: Sensitivity,
        text: &str,
    ) -> Result<String, String> {
        // Reduce the two escapes to one, so that the loop only has to handle `$$`.
        let text = text.replace("\\$", "$$");
        let mut out = String::with_capacity(text.len());
        let mut rest = text.as_str();
        while let Some((before_dollar, after_dollar)) = rest.split_once('$') {
            out.push_str(before_dollar);
            let Some((name, after_reference)) = split_reference(after_dollar) else {
                // This is `$$` or a `$` without a name. Both stand for one dollar sign.
                out.push('$');
                rest = after_dollar.strip_prefix('$').unwrap_or(after_dollar);
                continue;
            };
            self.expanded_count += 1;
            if self.expanded_count > SUBSTITUTIONS_MAX {
                return Err("circular '$' reference".to_owned());
            }
            let Some(value) = self.look_up(group, name)? else {
                return Err(unknown_reference_message(sensitivity, name));
            };
            out.push_str(&value);
            rest = after_reference;
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Returns the expanded value of the option that `reference` names, or `None` if no such option has a value. Our
    /// own options take precedence over foreign ones.
    fn look_up(&mut self, own_group: &str, reference: &str) -> Result<Option<String>, String> {
        // A name without a group refers to the option's own group, or else to `[DEFAULT]`.
        let candidates = match reference.split_once('.') {
            Some((group, name)) => vec![(group, name)],
            None => vec![(own_group, reference), (DEFAULT, reference)],
        };
        for &(group, name) in &candidates {
            if let Some(spec) = find(group, name) {
                return Ok(Some(self.value_of_own_option(spec)?));
            }
        }
        for &(group, name) in &candidates {
            if let Some(value) = self.value_of_foreign_option(group, name)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Returns the expanded value of one of our options, or its default if it is unset.
    fn value_of_own_option(&mut self, spec: &OptionSpec) -> Result<String, String> {
        self.refers_to_secret |= spec.is_secret();
        let (text, origin) = match self.draft.raw_values(spec).last() {
            Some(raw) => (raw.text.as_str(), Some(&raw.origin)),
            None => (spec.default, None),
        };
        let expanded = self.expand_option(spec, text, origin)?;
        let base_dir = self.draft.base_directory(origin);
        Ok(format_like_oslo_config(spec, expanded, &base_dir))
    }

    /// Returns the expanded value of a foreign option, or its default if it is unset and we know the default.
    fn value_of_foreign_option(
        &mut self,
        group: &str,
        name: &str,
    ) -> Result<Option<String>, String> {
        let Some(raw) = self.draft.merged.last(group, name) else {
            return Ok(foreign::default_of(group, name).map(str::to_owned));
        };
        // We have no declaration of this option, so only its name hints at whether it is secret.
        self.refers_to_secret |= SECRET_WORDS.iter().any(|word| name.contains(word));
        let value = self.expand(group, Sensitivity::MayBeSecret, &raw.text)?;
        Ok(Some(value))
    }
}

/// Formats a value for substitution. oslo.config inserts the parsed value in Python's notation, so the boolean `yes`
/// becomes `True` and the float `2` becomes `2.0`. A relative path is resolved against `base_dir`.
fn format_like_oslo_config(spec: &OptionSpec, text: String, base_dir: &Path) -> String {
    if spec.form == Form::Path && !text.is_empty() {
        return base_dir.join(text).to_string_lossy().into_owned();
    }
    let Ok(canonical) = spec.normalise(&text, base_dir) else {
        // The invalid value is reported when its own option is validated.
        return text;
    };
    match spec.form {
        Form::Bool if canonical.text == "true" => "True".to_owned(),
        Form::Bool => "False".to_owned(),
        Form::Float if !canonical.text.contains('.') => format!("{}.0", canonical.text),
        Form::Int | Form::Float => canonical.text,
        _ => text,
    }
}

/// Returns the error for an unknown reference. For a secret option it omits the name, which may be part of the secret.
fn unknown_reference_message(sensitivity: Sensitivity, name: &str) -> String {
    let named = match sensitivity {
        Sensitivity::MayBeSecret => "a '$'".to_owned(),
        Sensitivity::Public => format!("'${name}'"),
    };
    format!(
        "{named} refers to an option that is unknown or not set; write $$ for a literal '$', or \
         ${{name}} to delimit a name"
    )
}

/// Splits the text after a dollar sign into the name in `$name` or `${name}` and the remainder.
fn split_reference(after: &str) -> Option<(&str, &str)> {
    if let Some(inside) = after.strip_prefix('{') {
        let (name, rest) = inside.split_once('}')?;
        let is_name = !name.is_empty() && name_length(name) == name.len();
        return is_name.then_some((name, rest));
    }
    let length = name_length(after);
    (length > 0).then(|| after.split_at(length))
}

/// Returns the length of the option name at the start of `text`, or 0 if `text` does not start with a name.
fn name_length(text: &str) -> usize {
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !has_valid_start {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.')
        .unwrap_or(text.len())
}
