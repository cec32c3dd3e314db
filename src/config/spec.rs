//! Defines option metadata, the trait for option types and the `options!` macro.
//!
//! Pure: no I/O and no clock.

use std::marker::PhantomData;
use std::ops::{Deref, RangeInclusive};
use std::path::Path;

/// The section that every file has.
pub const DEFAULT: &str = "DEFAULT";

/// The type of an option whose values contain broker passwords.
pub(super) const TRANSPORT_URL: &str = "transport URL";

/// One option.
#[derive(Debug, Clone)]
pub struct OptionSpec {
    /// The section, as it is written in a file.
    pub group: &'static str,
    /// The name.
    pub name: &'static str,
    /// Its value when no file and no variable sets it, written as in a file.
    pub default: &'static str,
    /// What it is, its unit, and why the default is what it is.
    pub help: &'static str,
    /// What values it takes.
    pub takes: &'static str,
    /// The only words that it takes; none if it takes others.
    pub words: &'static [&'static str],
    /// The least and the greatest number that it takes.
    pub range: RangeInclusive<f64>,
    /// How its text is treated.
    pub form: Form,
    /// Older (section, name) pairs that still work, with a warning.
    pub deprecated: &'static [(&'static str, &'static str)],
    /// What a reload does with a new value.
    pub reload: Reload,
    /// The version that first knew it.
    pub since: &'static str,
    /// What it demands of a text beside what its type does; gives the text in its one way of writing.
    pub(super) rule: fn(&str, &Path) -> Result<String, Wrong>,
    /// Reads a text as the option's type, and writes the value.
    pub(super) write: fn(&str, &OptionSpec, &Path) -> Result<Written, Wrong>,
}

/// An option whose value has this type.
pub struct TypedOption<T> {
    /// All else about it.
    pub spec: OptionSpec,
    value: PhantomData<fn() -> T>,
}

impl<T> TypedOption<T> {
    pub(super) const fn new(spec: OptionSpec) -> Self {
        let value = PhantomData;
        TypedOption { spec, value }
    }
}

impl<T> Deref for TypedOption<T> {
    type Target = OptionSpec;

    fn deref(&self) -> &OptionSpec {
        &self.spec
    }
}

/// The type of an option's value.
pub(super) trait OptionType: Sized {
    /// The name of the type in the configuration reference.
    const TAKES: &'static str;
    /// The only words that it takes.
    const WORDS: &'static [&'static str] = &[];
    /// The numbers that it takes.
    const RANGE: RangeInclusive<f64> = f64::NEG_INFINITY..=f64::INFINITY;
    /// How the text is treated.
    const FORM: Form = Form::Text;
    /// What is written where the option has no value.
    const NOTHING: &'static str = "";

    /// Reads a text; a relative path starts at `base`.
    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, Wrong>;

    /// The value in its one way of writing, which [`OptionType::parse`] reads again.
    fn text(&self) -> String;

    /// The value for people, without what may be a secret.
    fn shown(&self) -> String {
        printable(&self.text())
    }

    /// Both.
    fn written(&self) -> Written {
        let text = self.text();
        let shown = match text.is_empty() {
            true => "nothing".to_owned(),
            false => self.shown(),
        };
        Written { text, shown }
    }
}

/// A value as it is written in a file, and as people are shown it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Written {
    pub(super) text: String,
    pub(super) shown: String,
}

/// What is wrong with a text.
pub(super) struct Wrong {
    /// The part of it that is wrong; None if all of it.
    pub(super) found: Option<String>,
    /// What would be right.
    pub(super) expected: String,
}

pub(super) fn wrong(expected: impl Into<String>) -> Wrong {
    let expected = expected.into();
    Wrong {
        found: None,
        expected,
    }
}

pub(super) fn wrong_part(found: &str, expected: impl Into<String>) -> Wrong {
    Wrong {
        found: Some(found.to_owned()),
        ..wrong(expected)
    }
}

/// Whoever knows the values of options.
pub(super) trait Reader {
    /// An option's value.
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T;
}

/// The defaults as they are written; a `$other` in them stays.
pub(super) struct Defaults;

impl Reader for Defaults {
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T {
        T::parse(option.default, option, Path::new("")).unwrap_or_default()
    }
}

/// For a field that `settings` fills when it has read all options.
pub(super) fn later<T: Default>(_: &impl Reader) -> T {
    T::default()
}

/// How the text of an option is treated: mostly the types that oslo.config knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Any text on one line.
    Text,
    /// Text that is never shown again.
    Secret,
    /// A command, whose arguments are never shown again.
    Command,
    /// A path; a relative one starts at the directory of the file that holds it.
    Path,
    /// True or false.
    Bool,
    /// A whole number.
    Int,
    /// A number, fractions allowed.
    Float,
    /// Texts between commas, over several lines if need be.
    List,
    /// A text on each of several lines `name = text`.
    Multi,
}

impl Form {
    /// Whether a text may hold a secret.
    pub(super) fn is_secret(self) -> bool {
        matches!(self, Form::Secret | Form::Command)
    }
}

/// What a reload of the configuration does with an option's new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reload {
    /// It holds from then on.
    Live,
    /// It is named, and holds after the next start.
    Restart,
}

/// Section and name.
pub(super) type Key = (&'static str, &'static str);

impl OptionSpec {
    /// An option of this type without a name, with what most options have.
    pub(super) const fn of<T: OptionType>() -> Self {
        OptionSpec {
            group: DEFAULT,
            name: "",
            default: "",
            help: "",
            takes: T::TAKES,
            words: T::WORDS,
            range: T::RANGE,
            form: T::FORM,
            deprecated: &[],
            reload: Reload::Live,
            since: "0.1.0",
            rule: |text, _| Ok(text.to_owned()),
            write: |text, spec, base| T::parse(text, spec, base).map(|value| value.written()),
        }
    }

    /// `[group] name`, as messages say it.
    pub fn title(&self) -> String {
        format!("[{}] {}", self.group, self.name)
    }

    /// Describes the type, range or keywords of the option, for the reference and the manual page.
    pub fn allowed_values(&self) -> String {
        let words = self.words.join(", ");
        let (takes, min, max) = (self.takes, self.range.start(), self.range.end());
        match self.form {
            Form::Int | Form::Float if min.is_infinite() => format!("{takes} up to {max}"),
            Form::Int | Form::Float => format!("{takes}, {min} to {max}"),
            Form::Multi if words.is_empty() => format!("{takes}; repeatable"),
            Form::Multi => format!("{words}; repeatable"),
            _ if words.is_empty() => takes.to_owned(),
            Form::List => format!("{takes} of {words}"),
            _ => format!("{takes} {words}"),
        }
    }

    /// Reads a text in which no `$` is left.
    pub(super) fn read(&self, text: &str, base: &Path) -> Result<Written, Wrong> {
        // A value that begins on the line below its name still has one line.
        let text = text.strip_prefix('\n').unwrap_or(text);
        if self.form != Form::List && text.contains('\n') {
            return Err(wrong("one line; indented lines continue the value"));
        }
        (self.write)(&(self.rule)(text, base)?, self, base)
    }

    /// Whether a value may contain a secret.
    pub(super) fn is_secret(&self) -> bool {
        // An option has one form, and a repeatable URL needs `Multi`.
        self.form.is_secret() || self.takes == TRANSPORT_URL
    }

    /// By what it is told from all others.
    pub(super) fn key(&self) -> Key {
        (self.group, self.name)
    }
}

/// Declares options. Each entry gives a field of its section's struct, a row of [`OPTIONS`], and a constant of
/// the field's name by which a check reports a problem. Behind the type and the default stand fields of
/// [`OptionSpec`]. Fields under `and` are no options; a function makes each from all values.
macro_rules! options {
    ($(
        $(#[$about:meta])*
        $section:ident in $group:literal {
            $(
                $(#[doc = $help:literal])+
                $name:ident: $type:ty $(= $default:literal)? $(, $column:ident: $value:expr)*;
            )+
            $(and { $($(#[$more_about:meta])+ $more:ident: $more_type:ty = $make:expr;)+ })?
        }
    )+) => {
        $(
            $(#[$about])*
            #[derive(Debug, Clone, PartialEq)]
            pub struct $section {
                $($(#[doc = $help])+ pub $name: $type,)+
                $($($(#[$more_about])+ pub $more: $more_type,)+)?
            }

            #[allow(non_upper_case_globals, missing_docs)]
            impl $section {
                $(pub const $name: TypedOption<$type> = TypedOption::new(OptionSpec {
                    group: $group,
                    name: stringify!($name),
                    $(default: $default,)?
                    help: concat!($($help),+).trim_ascii_start(),
                    $($column: $value,)*
                    ..OptionSpec::of::<$type>()
                });)+

                /// Reads these options from a validated configuration, such as `Loaded::texts`.
                /// Fields derived from several options are set only in `Loaded::settings`.
                pub fn from_draft(draft: &$crate::config::Draft) -> Self {
                    Self::read(&$crate::config::values::Values::read(draft))
                }

                pub(super) fn read(values: &impl Reader) -> Self {
                    $section {
                        $($name: values.get(&Self::$name),)+
                        $($($more: $make(values),)+)?
                    }
                }
            }

            impl Default for $section {
                /// What holds where nothing is configured.
                fn default() -> Self {
                    Self::read(&Defaults)
                }
            }
        )+

        /// Every option, by section.
        pub static OPTIONS: &[OptionSpec] = &[$($($section::$name.spec,)+)+];
    };
}
pub(super) use options;

/// The one way of writing a section's name.
pub(super) fn group_key(name: &str) -> String {
    match name {
        DEFAULT => name.to_owned(),
        name => name.to_ascii_lowercase(),
    }
}

/// The text on one line: a terminal must not take a value for a command to itself.
pub(super) fn printable(text: &str) -> String {
    let plain = |c: char| match c.is_control() {
        true => c.escape_debug().to_string(),
        false => c.to_string(),
    };
    text.chars().map(plain).collect()
}
