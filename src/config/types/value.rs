//! Parses and formats each option type: booleans, numbers, addresses, lists and keywords.
//!
//! Each type implements `OptionType`. Its `parse` method takes the text, the option's declaration, and the directory
//! against which relative paths are resolved. `text` returns the canonical form of a value, and `shown` the form for
//! display, which hides secrets. `UNSET` is the text that means "no value" for an optional setting.
//!
//! Pure: no I/O and no clock.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use ha_model::Secret;

use super::dns_name::is_label;
use super::quorum::Quorum;
use crate::Subnet;
use crate::schema::spec::{Form, InvalidValue, OptionSpec, OptionType, invalid, invalid_part};

/// The placeholder displayed for a secret.
pub(crate) const NOT_SHOWN: &str = "set, not shown";

/// Splits a comma-separated list into trimmed, non-empty items.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Declares an enum whose variants are the keywords that an option accepts. One variant
/// must be marked `#[default]`:
///
/// ```text
/// words! {
///     Mode {
///         /// Disabled.
///         #[default]
///         Off = "off",
///         /// Enabled.
///         On = "on",
///     }
/// }
/// ```
macro_rules! words {
    ($(
        $(#[$enum_attribute:meta])*
        $name:ident { $($(#[$variant_attribute:meta])+ $variant:ident = $word:literal,)+ }
    )+) => {$(
        ha_model::closed_list! {
            $(#[$enum_attribute])*
            #[derive(Default)]
            pub $name { $($(#[$variant_attribute])+ $variant = $word;)+ }
        }

        impl OptionType for $name {
            const TYPE_NAME: &'static str = "one of";
            const WORDS: &'static [&'static str] = &[$($word),+];

            fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
                match text.to_ascii_lowercase().as_str() {
                    $($word => Ok($name::$variant),)+
                    _ => Err(invalid(one_of(Self::WORDS))),
                }
            }

            fn text(&self) -> String {
                self.as_str().to_owned()
            }
        }
    )+};
}
pub(crate) use words;

/// Lists keywords for a message, as in `a, b or c`.
pub(crate) fn one_of(words: &[&str]) -> String {
    match words.split_last() {
        Some((only, [])) => format!("{only} (the only supported value)"),
        Some((last, others)) => format!("{} or {last}", others.join(", ")),
        None => String::new(),
    }
}

impl OptionType for String {
    const TYPE_NAME: &'static str = "string";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        Ok(text.to_owned())
    }

    fn text(&self) -> String {
        self.clone()
    }
}

impl OptionType for Subnet {
    const TYPE_NAME: &'static str = "ADDRESS/PREFIX";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        Subnet::from_cidr(text)
            .ok_or_else(|| invalid("a subnet such as 10.20.0.0/16 or fd00:20::/64"))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl OptionType for Secret {
    const TYPE_NAME: &'static str = "secret";
    const FORM: Form = Form::Secret;

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        Ok(Secret::new(text))
    }

    fn text(&self) -> String {
        self.expose().to_owned()
    }

    fn shown(&self) -> String {
        NOT_SHOWN.to_owned()
    }
}

impl OptionType for PathBuf {
    const TYPE_NAME: &'static str = "path";
    const FORM: Form = Form::Path;

    fn parse(text: &str, _: &OptionSpec, base: &Path) -> Result<Self, InvalidValue> {
        match text {
            "" => Err(invalid("a path")),
            text => Ok(base.join(text)),
        }
    }

    fn text(&self) -> String {
        self.to_string_lossy().into_owned()
    }
}

impl OptionType for bool {
    const TYPE_NAME: &'static str = "boolean";
    const FORM: Form = Form::Bool;

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        parse_bool(text).ok_or_else(|| invalid("true or false"))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// Parses a boolean, accepting the same keywords as oslo.config.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" => Some(true),
        "false" | "0" | "off" | "no" => Some(false),
        _ => None,
    }
}

/// Implements [`OptionType`] for numeric types. An entry such as `"integer" "an integer" Int: u16 u64;` gives the
/// type's name in the reference, its description in error messages, its [`Form`], and the Rust types.
macro_rules! numbers {
    ($($type_name:literal $description:literal $form:ident: $($type:ident)+;)+) => {$($(
        impl OptionType for $type {
            const TYPE_NAME: &'static str = $type_name;
            const RANGE: RangeInclusive<f64> = $type::MIN as f64..=$type::MAX as f64;
            const FORM: Form = Form::$form;

            fn parse(text: &str, spec: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
                parse_number_in_range(text, $description, &spec.range)
            }

            fn text(&self) -> String {
                self.to_string()
            }
        }
    )+)+};
}

numbers! {
    "integer" "an integer" Int: u16 u64 usize i64;
    "number" "a number" Float: f64;
}

impl OptionType for Duration {
    const TYPE_NAME: &'static str = "seconds";
    const FORM: Form = Form::Float;
    const UNSET: &'static str = "0";

    fn parse(text: &str, spec: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        let seconds = match parse_number_in_range(text, Self::TYPE_NAME, &spec.range) {
            Ok(seconds) => seconds,
            Err(mut error) => {
                let ends_in_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
                if ends_in_unit {
                    error.expected.push_str(", without a unit");
                }
                return Err(error);
            }
        };
        Duration::try_from_secs_f64(seconds).map_err(|_| invalid(Self::TYPE_NAME))
    }

    /// Formats the duration from its integer seconds and nanoseconds, because a float would show rounding errors.
    fn text(&self) -> String {
        let text = format!("{}.{:09}", self.as_secs(), self.subsec_nanos());
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

/// Parses a number within `range`. `type_description`, such as `an integer`, starts the error's description.
fn parse_number_in_range<T: FromStr>(
    text: &str,
    type_description: &str,
    range: &RangeInclusive<f64>,
) -> Result<T, InvalidValue> {
    // The range is checked on a float, so that one range type serves every numeric type.
    let is_within = text
        .parse::<f64>()
        .is_ok_and(|number| range.contains(&number));
    if is_within && let Ok(number) = text.parse() {
        return Ok(number);
    }
    let minimum = *range.start();
    let maximum = *range.end();
    if minimum == f64::NEG_INFINITY {
        Err(invalid(format!("{type_description} up to {maximum}")))
    } else {
        Err(invalid(format!(
            "{type_description} from {minimum} to {maximum}"
        )))
    }
}

impl OptionType for IpAddr {
    const TYPE_NAME: &'static str = "IP address";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        without_brackets(text)
            .parse()
            .map_err(|_| invalid("an IPv4 or IPv6 address, or an empty value to disable it"))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// Removes the brackets around an IPv6 address. Any other text is returned unchanged.
pub(crate) fn without_brackets(text: &str) -> &str {
    text.strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .filter(|text| text.contains(':'))
        .unwrap_or(text)
}

impl OptionType for SocketAddr {
    const TYPE_NAME: &'static str = "address:port";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        text.parse().map_err(|_| {
            invalid(
                "address:port such as 127.0.0.1:9180 or [::1]:9180, or an empty value to \
                disable it",
            )
        })
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// A key and its value.
impl OptionType for (String, String) {
    const TYPE_NAME: &'static str = "key:value";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        let (key, value) = text.split_once(':').unwrap_or((text, ""));
        let key = key.trim();
        let value = value.trim();
        if is_label(key) && !value.is_empty() && !value.contains('\n') {
            return Ok((key.to_owned(), value.to_owned()));
        }
        Err(invalid(
            "comma-separated key:value pairs, with keys of letters, digits, '_' and '-'",
        ))
    }

    fn text(&self) -> String {
        format!("{}:{}", self.0, self.1)
    }
}

impl OptionType for Quorum {
    const TYPE_NAME: &'static str = "any, majority, all or a number";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        match text.to_ascii_lowercase().as_str() {
            "any" => Ok(Quorum::Any),
            "majority" => Ok(Quorum::Majority),
            "all" => Ok(Quorum::All),
            number => match number.parse() {
                Ok(minimum @ 1..) => Ok(Quorum::AtLeast(minimum)),
                _ => Err(invalid("any, majority, all or a number of gateways")),
            },
        }
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// An option that may have no value.
impl<T: OptionType> OptionType for Option<T> {
    const TYPE_NAME: &'static str = T::TYPE_NAME;
    const WORDS: &'static [&'static str] = T::WORDS;
    const RANGE: RangeInclusive<f64> = T::RANGE;
    const FORM: Form = T::FORM;

    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, InvalidValue> {
        if text == T::UNSET {
            return Ok(None);
        }
        let value = T::parse(text, spec, base)?;
        // Another spelling, such as `0.0`, may also mean that there is no value.
        let is_set = value.text() != T::UNSET;
        Ok(is_set.then_some(value))
    }

    fn text(&self) -> String {
        self.as_ref().map_or(T::UNSET.to_owned(), T::text)
    }

    fn shown(&self) -> String {
        self.as_ref().map_or(T::UNSET.to_owned(), T::shown)
    }
}

/// A comma-separated list, or one value per line for a repeatable option.
impl<T: OptionType> OptionType for Vec<T> {
    const TYPE_NAME: &'static str = "list";
    const WORDS: &'static [&'static str] = T::WORDS;
    const FORM: Form = Form::List;

    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, InvalidValue> {
        if spec.form == Form::Multi {
            return text
                .split('\n')
                .map(|line| T::parse(line, spec, base))
                .collect();
        }
        let mut values = Vec::new();
        for item in items(text) {
            match T::parse(item, spec, base) {
                Ok(value) => values.push(value),
                Err(error) => return Err(invalid_part(item, error.expected)),
            }
        }
        // A list of keywords needs at least one item. Any other list may be empty.
        if values.is_empty() && !T::WORDS.is_empty() {
            Err(invalid(one_of(T::WORDS)))
        } else {
            Ok(values)
        }
    }

    fn text(&self) -> String {
        let items: Vec<String> = self.iter().map(T::text).collect();
        items.join(", ")
    }

    fn shown(&self) -> String {
        let items: Vec<String> = self.iter().map(T::shown).collect();
        items.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::options::{
        ComputeSettings, DatabaseSettings, LogSettings, PublisherSettings, Settings,
        TransportSettings,
    };
    use crate::schema::spec::TypedOption;

    const BASE: &str = "/etc/ha";

    fn ok<T: OptionType>(option: &TypedOption<T>, text: &str) -> T {
        let value = option
            .normalise(text, Path::new(BASE))
            .and_then(|normalised| T::parse(&normalised.text, option, Path::new("")));
        match value {
            Ok(value) => value,
            Err(invalid) => panic!("{text:?}: expected {}", invalid.expected),
        }
    }

    fn is_rejected<T>(option: &TypedOption<T>, text: &str) -> bool {
        option.normalise(text, Path::new(BASE)).is_err()
    }

    #[test]
    fn optional_path_may_be_empty_or_relative_to_the_config_file() {
        let option = &PublisherSettings::host_key_file;
        assert_eq!(ok(option, ""), None);
        assert_eq!(ok(option, "key"), Some(PathBuf::from("/etc/ha/key")));
        assert!(is_rejected(&Settings::state_path, ""));
    }

    #[test]
    fn booleans_accept_oslo_keywords() {
        for (text, expected) in [
            ("True", true),
            ("1", true),
            ("on", true),
            ("YES", true),
            ("False", false),
            ("0", false),
            ("off", false),
            ("no", false),
        ] {
            assert_eq!(ok(&LogSettings::debug, text), expected, "{text}");
        }
        assert!(is_rejected(&LogSettings::debug, "y") && is_rejected(&LogSettings::debug, ""));
    }

    #[test]
    fn malformed_and_out_of_range_numbers_are_rejected() {
        let option = &ComputeSettings::ping_count;
        assert_eq!(ok(option, "+4"), 4);
        for text in ["0", "101", "4.0", "four", "", "4 5", "99999999999999999999"] {
            assert!(is_rejected(option, text), "{text}");
        }
        let option = &ComputeSettings::ping_loss_ratio;
        assert_eq!(ok(option, "0.25"), 0.25);
        for text in ["-0.1", "1.1", "nan", "inf", "half"] {
            assert!(is_rejected(option, text), "{text}");
        }
    }

    #[test]
    fn gateways_must_be_ip_addresses_or_host_names() {
        let option = &ComputeSettings::storage_server_address;
        assert_eq!(
            ok(
                option,
                " 192.168.0.10, ,gw-1.storage.example,\n[FD00::1], fd00::2,"
            ),
            ["192.168.0.10", "gw-1.storage.example", "fd00::1", "fd00::2"]
        );
        for text in [
            "192.168.0.300",
            "192.168.0",
            "0.0.0.0",
            "224.0.0.1",
            "::",
            "gw 1",
            "gw1;reboot",
            "[gw1]",
            "-gw",
            "gw..x",
            "10.0.0.1:80",
            "fe80::1%eth0",
        ] {
            assert!(is_rejected(option, text), "{text}");
        }
        assert!(is_rejected(option, &"x".repeat(64)));
        assert!(is_rejected(option, &"x.".repeat(200)));
    }

    #[test]
    fn source_addresses_allow_one_per_ip_family() {
        let option = &ComputeSettings::storage_source_address;
        assert_eq!(ok(option, ""), Vec::<IpAddr>::new());
        let expected: [IpAddr; 2] = ["fd00::1".parse().unwrap(), "10.0.0.1".parse().unwrap()];
        assert_eq!(ok(option, "[fd00::1], 10.0.0.1"), expected);
        for text in ["10.0.0.1, 10.0.0.2", "eth0", "0.0.0.0"] {
            assert!(is_rejected(option, text), "{text}");
        }
    }

    #[test]
    fn tags_split_at_the_first_colon() {
        let option = &ComputeSettings::host_tags;
        let expected = [("rack", "r1"), ("url", "http://x")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(ok(option, "rack: r1, url:http://x"), expected);
        for text in ["rack", "rack:", ":r1", "a.b:c"] {
            assert!(is_rejected(option, text), "{text}");
        }
    }

    #[test]
    fn relative_sqlite_path_is_resolved_against_the_config_file() {
        let option = &DatabaseSettings::connection;
        let url = |text: &str| ok(option, text).expose().to_owned();
        assert_eq!(url("sqlite:////var/x.db"), "sqlite:////var/x.db");
        assert_eq!(
            url("sqlite:///x.db?mode=rw"),
            "sqlite:////etc/ha/x.db?mode=rw"
        );
        assert_eq!(url("sqlite+pysqlite:///x.db"), "sqlite:////etc/ha/x.db");
        let mysql = "mysql+pymysql://u:p@h/d?charset=utf8";
        assert_eq!(url(mysql), mysql);
        for text in ["", "x.db", "sqlite:///", "mysql://u:p@h", "secret://h"] {
            assert!(is_rejected(option, text), "{text}");
        }
    }

    #[test]
    fn only_lists_may_span_several_lines() {
        assert!(is_rejected(&Settings::host, "a\n# b"));
        assert!(is_rejected(&TransportSettings::transport_url, "a\nb"));
        assert_eq!(ok(&Settings::host, "\na"), "a");
        assert_eq!(ok(&PublisherSettings::collectors, "a,\nb"), ["a", "b"]);
    }
}
