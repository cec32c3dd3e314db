//! Defines option metadata, the trait for option types and the `options!` macro.
//!
//! Each option is declared once, in an `options!` block. That yields an [`OptionSpec`], which has its name, default,
//! help and limits, and a field in the settings struct of its section. The field's type implements `OptionType`, which
//! converts between text and value. A `Reader` supplies the values with which the struct is filled.
//!
//! A "group" is oslo.config's word for a section of the INI file.
//!
//! Pure: no I/O and no clock.

use std::marker::PhantomData;
use std::ops::{Deref, RangeInclusive};
use std::path::Path;

/// The name of oslo.config's default section.
pub const DEFAULT: &str = "DEFAULT";

/// The type name of options that hold broker URLs, which contain passwords.
pub(super) const TRANSPORT_URL: &str = "transport URL";

/// The declaration of one configuration option.
#[derive(Debug, Clone)]
pub struct OptionSpec {
    /// The section, as it is written in a file.
    pub group: &'static str,
    /// The option's name.
    pub name: &'static str,
    /// The default value, in configuration file syntax.
    pub default: &'static str,
    /// The help text: the option's meaning, its unit and the reason for its default.
    pub help: &'static str,
    /// A description of the accepted values, for the configuration reference.
    pub takes: &'static str,
    /// The accepted keywords. Empty unless the option is an enumeration.
    pub words: &'static [&'static str],
    /// The minimum and maximum of a numeric option.
    pub range: RangeInclusive<f64>,
    /// The syntactic kind of the value.
    pub form: Form,
    /// Deprecated (section, name) pairs that still work, with a warning.
    pub deprecated: &'static [(&'static str, &'static str)],
    /// Whether a new value takes effect on reload.
    pub reload: Reload,
    /// The version that introduced the option.
    pub since: &'static str,
    /// The first step of [`OptionSpec::normalise`]: checks constraints beyond those of the type, and may rewrite the
    /// text. The `Path` is the directory against which relative paths are resolved.
    pub(super) rule: fn(&str, &Path) -> Result<String, InvalidValue>,
    /// The second step: parses the text as the option's Rust type and formats it in canonical form. It is a function
    /// pointer so that options of all types fit in one list.
    pub(crate) parse_and_format: fn(&str, &OptionSpec, &Path) -> Result<Normalised, InvalidValue>,
}

/// An option declaration together with the Rust type of its value.
pub struct TypedOption<T> {
    /// The untyped declaration.
    pub spec: OptionSpec,
    value: PhantomData<fn() -> T>,
}

impl<T> TypedOption<T> {
    pub(crate) const fn new(spec: OptionSpec) -> Self {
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
pub(crate) trait OptionType: Sized {
    /// The name of the type in the configuration reference.
    const TYPE_NAME: &'static str;
    /// The accepted keywords, if the type is an enumeration.
    const WORDS: &'static [&'static str] = &[];
    /// The accepted numeric range.
    const RANGE: RangeInclusive<f64> = f64::NEG_INFINITY..=f64::INFINITY;
    /// The syntactic kind of the value.
    const FORM: Form = Form::Text;
    /// The text that means "no value".
    const UNSET: &'static str = "";

    /// Parses `text`. A relative path is resolved against `base`.
    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, InvalidValue>;

    /// Formats the value in canonical form, which [`OptionType::parse`] accepts.
    fn text(&self) -> String;

    /// Formats the value for display, with possible secrets redacted.
    fn shown(&self) -> String {
        printable(&self.text())
    }

    /// Returns both the canonical and the display form.
    fn normalised(&self) -> Normalised {
        let text = self.text();
        let shown = if text.is_empty() {
            "nothing".to_owned()
        } else {
            self.shown()
        };
        Normalised { text, shown }
    }
}

/// A value in canonical form and in redacted display form.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Normalised {
    pub(crate) text: String,
    pub(crate) shown: String,
}

/// The error from parsing an option value.
pub(crate) struct InvalidValue {
    /// The invalid part of the value, or `None` if the whole value is invalid.
    pub(crate) found: Option<String>,
    /// A description of the expected value.
    pub(crate) expected: String,
}

/// Creates the error for a value that is invalid as a whole.
pub(crate) fn invalid(expected: impl Into<String>) -> InvalidValue {
    let expected = expected.into();
    InvalidValue {
        found: None,
        expected,
    }
}

/// Creates the error for a value of which the part `found` is invalid.
pub(crate) fn invalid_part(found: &str, expected: impl Into<String>) -> InvalidValue {
    InvalidValue {
        found: Some(found.to_owned()),
        ..invalid(expected)
    }
}

/// A source of typed option values.
pub(crate) trait Reader {
    /// Returns the value of an option.
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T;
}

/// A reader of the declared defaults. `$name` references are not expanded.
pub(super) struct Defaults;

impl Reader for Defaults {
    fn get<T: OptionType + Default>(&self, option: &TypedOption<T>) -> T {
        T::parse(option.default, option, Path::new("")).unwrap_or_default()
    }
}

/// Initialises a derived field in an `and` block of `options!` with a placeholder. `validation::settings::build` sets
/// the real value once all options have been read.
pub(super) fn deferred<T: Default>(_: &impl Reader) -> T {
    T::default()
}

/// The syntactic kind of an option's value. Most kinds correspond to oslo.config types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Any text on one line.
    Text,
    /// Text that is never displayed.
    Secret,
    /// A command whose arguments are never displayed.
    Command,
    /// A path. A relative path is resolved against the directory of the file that sets it.
    Path,
    /// True or false.
    Bool,
    /// An integer.
    Int,
    /// A floating-point number.
    Float,
    /// A comma-separated list, which may span several lines.
    List,
    /// A repeatable option, with one value per `name = text` line.
    Multi,
}

impl Form {
    /// Whether a value of this kind may contain a secret.
    pub(crate) fn is_secret(self) -> bool {
        matches!(self, Form::Secret | Form::Command)
    }
}

/// When a changed option takes effect after a reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reload {
    /// The new value takes effect immediately.
    Live,
    /// The change is logged and takes effect after the next restart.
    Restart,
}

/// An option's section and name.
pub(crate) type Key = (&'static str, &'static str);

impl OptionSpec {
    /// Returns an unnamed option of type `T`, with default values for all other fields.
    pub(crate) const fn of<T: OptionType>() -> Self {
        OptionSpec {
            group: DEFAULT,
            name: "",
            default: "",
            help: "",
            takes: T::TYPE_NAME,
            words: T::WORDS,
            range: T::RANGE,
            form: T::FORM,
            deprecated: &[],
            reload: Reload::Live,
            since: "0.1.0",
            rule: |text, _| Ok(text.to_owned()),
            parse_and_format: |text, spec, base| {
                T::parse(text, spec, base).map(|value| value.normalised())
            },
        }
    }

    /// Returns the title used in messages: `[group] name`.
    pub fn title(&self) -> String {
        format!("[{}] {}", self.group, self.name)
    }

    /// Describes the type, range or keywords of the option, for the reference and the manual page.
    pub fn allowed_values(&self) -> String {
        let words = self.words.join(", ");
        let takes = self.takes;
        let min = self.range.start();
        let max = self.range.end();
        match self.form {
            Form::Int | Form::Float if min.is_infinite() => format!("{takes} up to {max}"),
            Form::Int | Form::Float => format!("{takes}, {min} to {max}"),
            Form::Multi if words.is_empty() => format!("{takes}; repeatable"),
            Form::Multi => format!("{words}; repeatable"),
            Form::List if !words.is_empty() => format!("{takes} of {words}"),
            _ if !words.is_empty() => format!("{takes} {words}"),
            _ => takes.to_owned(),
        }
    }

    /// Validates and normalises a value whose `$` references are already expanded.
    pub(crate) fn normalise(&self, text: &str, base: &Path) -> Result<Normalised, InvalidValue> {
        // A value that starts on the line after its name still counts as a single line.
        let text = text.strip_prefix('\n').unwrap_or(text);
        if self.form != Form::List && text.contains('\n') {
            return Err(invalid("one line; indented lines continue the value"));
        }
        let checked = (self.rule)(text, base)?;
        (self.parse_and_format)(&checked, self, base)
    }

    /// Whether a value may contain a secret.
    pub(crate) fn is_secret(&self) -> bool {
        // A repeatable URL option has the form `Multi` and so cannot also have the form `Secret`. Recognise it by its
        // type name instead.
        self.form.is_secret() || self.takes == TRANSPORT_URL
    }

    /// Returns the section and name, which identify the option uniquely.
    pub(crate) fn key(&self) -> Key {
        (self.group, self.name)
    }
}

/// Declares options. Each entry generates three things: a field in its section's struct, a row in `OPTIONS`, and an
/// associated constant with the field's name. Validation code uses the constant to report problems.
///
/// Additional [`OptionSpec`] fields may be given after the type and the default. Fields in an `and` block are not
/// options; each is computed by a function that can read all option values.
///
/// ```text
/// options! {
///     /// The example's options.
///     ExampleSettings in "example" {
///         /// The help text.
///         retries: u16 = "3", range: 1.0..=10.0, reload: Restart;
///     }
/// }
/// ```
///
/// This example generates:
///
/// ```text
/// pub struct ExampleSettings { pub retries: u16 }
///
/// impl ExampleSettings {
///     pub const retries: TypedOption<u16> = /* group "example", name "retries", default "3", … */;
///     pub(crate) fn read(values: &impl Reader) -> Self { /* gets each field from `values` */ }
/// }
///
/// impl Default for ExampleSettings { /* parses each declared default */ }
///
/// pub static OPTIONS: &[OptionSpec] = &[ExampleSettings::retries.spec];
/// ```
macro_rules! options {
    ($(
        $(#[$section_attribute:meta])*
        $section:ident in $group:literal {
            $(
                $(#[doc = $help:literal])+
                $name:ident: $type:ty $(= $default:literal)? $(, $spec_field:ident: $spec_value:expr)*;
            )+
            $(and {
                $($(#[$derived_attribute:meta])+ $derived:ident: $derived_type:ty = $compute:expr;)+
            })?
        }
    )+) => {
        $(
            $(#[$section_attribute])*
            #[derive(Debug, Clone, PartialEq)]
            pub struct $section {
                $($(#[doc = $help])+ pub $name: $type,)+
                $($($(#[$derived_attribute])+ pub $derived: $derived_type,)+)?
            }

            #[allow(non_upper_case_globals, missing_docs)]
            impl $section {
                $(pub const $name: TypedOption<$type> = TypedOption::new(OptionSpec {
                    group: $group,
                    name: stringify!($name),
                    $(default: $default,)?
                    help: concat!($($help),+).trim_ascii_start(),
                    $($spec_field: $spec_value,)*
                    ..OptionSpec::of::<$type>()
                });)+

                pub(crate) fn read(values: &impl Reader) -> Self {
                    $section {
                        $($name: values.get(&Self::$name),)+
                        $($($derived: $compute(values),)+)?
                    }
                }
            }

            impl Default for $section {
                /// Returns the declared defaults.
                fn default() -> Self {
                    Self::read(&Defaults)
                }
            }
        )+

        /// All options, grouped by section.
        pub static OPTIONS: &[OptionSpec] = &[$($($section::$name.spec,)+)+];
    };
}
pub(crate) use options;

/// Returns the canonical form of a section name.
pub(crate) fn group_key(name: &str) -> String {
    match name {
        DEFAULT => name.to_owned(),
        name => name.to_ascii_lowercase(),
    }
}

/// Escapes control characters, so that a value stays on one line and cannot inject terminal escape sequences.
pub(crate) fn printable(text: &str) -> String {
    let escape = |c: char| {
        if c.is_control() {
            c.escape_debug().to_string()
        } else {
            c.to_string()
        }
    };
    text.chars().map(escape).collect()
}
