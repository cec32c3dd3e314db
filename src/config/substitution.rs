//! Expands `$name` references in option values, as oslo.config does with `string.Template`.
//!
//! Pure: no I/O and no clock.

use super::draft::Draft;
use super::foreign;
use super::lookup::find;
use super::origin::Origin;
use super::spec::{DEFAULT, Form, OptionSpec};

/// How many `$other` may be followed for one value. Real files nest two or three; what has more is
/// a circle, and is refused.
const SUBSTITUTIONS_MAX: usize = 100;

/// Parts of names of other services' options whose values are not shown where another refers to them.
const SECRET_WORDS: &[&str] = &[
    "pass",
    "secret",
    "token",
    "key",
    "url",
    "connection",
    "credential",
];

/// Puts into an option's text what it refers to.
pub(super) struct Expansion<'a> {
    draft: &'a Draft,
    /// How many `$other` were followed.
    followed: usize,
    /// Whether one of them may hold a secret.
    pub(super) refers_to_secret: bool,
}

impl<'a> Expansion<'a> {
    /// By what this draft says of the other options.
    pub(super) fn by(draft: &'a Draft) -> Self {
        Expansion {
            draft,
            followed: 0,
            refers_to_secret: false,
        }
    }

    /// An option's text, with what it refers to in its place; whoever puts a secret into a file of its own need
    /// not know of any dialect.
    pub(super) fn text(
        &mut self,
        spec: &OptionSpec,
        text: &str,
        origin: Option<&Origin>,
    ) -> Result<String, String> {
        match origin {
            Some(Origin::Credential(_) | Origin::SecretFile(_)) => Ok(text.to_owned()),
            _ if spec.is_secret() => self.expand(spec.group, Form::Secret, text),
            _ => self.expand(spec.group, spec.form, text),
        }
    }

    /// Replaces `$name`, `$group.name` and the same in braces; `$$` and `\$` are a plain dollar
    /// sign. The text is that of an option in this group.
    fn expand(&mut self, group: &str, form: Form, text: &str) -> Result<String, String> {
        let text = text.replace("\\$", "$$");
        let mut out = String::with_capacity(text.len());
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            if let Some((name, after)) = reference(after) {
                self.followed += 1;
                if self.followed > SUBSTITUTIONS_MAX {
                    return Err("circular '$' reference".to_owned());
                }
                let value = self.look_up(group, name)?;
                out.push_str(&value.ok_or_else(|| unknown(form, name))?);
                rest = after;
            } else {
                out.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        out.push_str(rest);
        Ok(out)
    }

    /// The value of an option, ours or another service's; None if nobody knows one.
    fn look_up(&mut self, group: &str, name: &str) -> Result<Option<String>, String> {
        let names = match name.split_once('.') {
            Some(full) => vec![full],
            None => vec![(group, name), (DEFAULT, name)],
        };
        if let Some(spec) = names.iter().find_map(|(group, name)| find(group, name)) {
            return self.value_of(spec).map(Some);
        }
        for (group, name) in names {
            if let Some(placed) = self.draft.merged.last(group, name) {
                self.refers_to_secret |= SECRET_WORDS.iter().any(|word| name.contains(word));
                return self.expand(group, Form::Secret, &placed.text).map(Some);
            }
            if let Some(default) = foreign::default_of(group, name) {
                return Ok(Some(default.to_owned()));
            }
        }
        Ok(None)
    }

    /// A value as oslo.config puts it into a text: numbers and truths as Python writes them.
    fn value_of(&mut self, spec: &OptionSpec) -> Result<String, String> {
        self.refers_to_secret |= spec.is_secret();
        let placed = self.draft.setting(spec).last();
        let text = placed.map_or(spec.default, |placed| &placed.text);
        let origin = placed.map(|placed| &placed.origin);
        let text = self.text(spec, text, origin)?;
        let base = self.draft.base(origin);
        let plain = spec.read(&text, &base).map(|written| written.text);
        Ok(match (spec.form, plain) {
            (Form::Path, _) if !text.is_empty() => base.join(text).to_string_lossy().into_owned(),
            (Form::Bool, Ok(truth)) if truth == "true" => "True".to_owned(),
            (Form::Bool, Ok(_)) => "False".to_owned(),
            (Form::Float, Ok(number)) if !number.contains('.') => format!("{number}.0"),
            (Form::Int | Form::Float, Ok(number)) => number,
            _ => text,
        })
    }
}

/// The name is not repeated for a secret: it may be a piece of it.
fn unknown(form: Form, name: &str) -> String {
    let named = match form.is_secret() {
        true => "a '$'".to_owned(),
        false => format!("'${name}'"),
    };
    format!(
        "{named} refers to an option that is unknown or not set; write $$ for a literal '$', or \
         ${{name}} to delimit a name"
    )
}

/// Takes the name of `$name` or `${name}` off the text after the dollar sign.
fn reference(after: &str) -> Option<(&str, &str)> {
    if let Some(inside) = after.strip_prefix('{') {
        let (name, rest) = inside.split_once('}')?;
        return (name_length(name) == name.len() && !name.is_empty()).then_some((name, rest));
    }
    let length = name_length(after);
    (length > 0).then(|| after.split_at(length))
}

fn name_length(text: &str) -> usize {
    let starts = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !starts {
        return 0;
    }
    text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.')
        .unwrap_or(text.len())
}
