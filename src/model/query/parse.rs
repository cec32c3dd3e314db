//! Parses the `ceilometer` client's query syntax, `FIELD OP VALUE; …`.
//!
//! An example is `resource_id=node-1; timestamp>=2026-03-01; metadata.vcpus>integer::8`. A field is one of the sample's
//! string fields, its timestamp, or a metadata key. A value may state its type in a prefix, as `integer::8` does.
//!
//! Pure: no I/O and no clock.

use std::str::FromStr;

use super::{Comparison, Condition, Field, Filter, Literal};
use crate::time_input::parse_absolute_time;
use crate::{Direction, UtcTime, parse_time};

/// Maximum number of conditions per query. All conditions go into one SQL statement. A query with more conditions is
/// rejected; only a script is likely to generate that many.
const CONDITIONS_MAX: usize = 32;

/// Maximum length of an invalid condition quoted in an error message.
const SHOWN_CHARS_MAX: usize = 60;

/// The operators. Two-character operators come first, so that the longest match wins.
const OPERATORS: [(&str, Comparison); 7] = [
    ("!=", Comparison::Unequal),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::MoreOrEqual),
    ("==", Comparison::Equal),
    ("<", Comparison::Less),
    (">", Comparison::More),
    ("=", Comparison::Equal),
];

/// The prefixes of a metadata key.
const METADATA_PREFIXES: [&str; 2] = ["resource_metadata.", "metadata."];

/// A query syntax error, with its position, the offending text and what was expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("at character {at}, {found:?}: {expected}")]
pub struct QueryError {
    /// The position of the invalid condition in the query, in characters and counted from 1.
    at: usize,
    found: String,
    expected: String,
}

impl QueryError {
    /// Creates the error for `part`, a text between semicolons that follows `chars_before` characters of the query.
    fn new(part: &str, chars_before: usize, expected: String) -> Self {
        let leading_spaces = part.chars().take_while(|c| c.is_whitespace()).count();
        QueryError {
            at: chars_before + leading_spaces + 1,
            found: part.trim().chars().take(SHOWN_CHARS_MAX).collect(),
            expected,
        }
    }
}

/// The type that a value's prefix states, as in `integer::8`.
#[derive(Clone, Copy)]
enum TypePrefix {
    Absent,
    String,
    Integer,
    Float,
    Datetime,
    Boolean,
}

impl FromStr for Filter {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        Filter::parse_at(text, None)
    }
}

impl Filter {
    /// Parses a query. Relative times such as `timestamp>-2h` need `now`.
    pub fn parse_at(text: &str, now: Option<UtcTime>) -> Result<Self, QueryError> {
        let mut conditions = Vec::new();
        let mut chars_before = 0;
        for part in text.split(';') {
            let condition_text = part.trim();
            if !condition_text.is_empty() {
                let parsed = if conditions.len() == CONDITIONS_MAX {
                    Err(format!("expected at most {CONDITIONS_MAX} conditions"))
                } else {
                    parse_condition(condition_text, now)
                };
                match parsed {
                    Ok(condition) => conditions.push(condition),
                    Err(expected) => return Err(QueryError::new(part, chars_before, expected)),
                }
            }
            chars_before += part.chars().count() + ";".len();
        }
        Ok(Filter { conditions })
    }
}

/// Parses one `FIELD OP VALUE`, such as `resource_id=node-1`. The error describes what was expected.
fn parse_condition(text: &str, now: Option<UtcTime>) -> Result<Condition, String> {
    let (field, comparison, value) = split_at_operator(text)?;
    if field.is_empty() {
        return Err("expected a field before the operator, such as resource_id=node-1".to_owned());
    }
    if value.is_empty() {
        return Err("expected a value after the operator".to_owned());
    }
    let (type_prefix, value) = split_type_prefix(value);
    if let Some(key) = METADATA_PREFIXES
        .iter()
        .find_map(|prefix| field.strip_prefix(prefix))
    {
        return parse_metadata_condition(key, comparison, type_prefix, value);
    }
    if field == "timestamp" {
        return parse_timestamp_condition(comparison, type_prefix, value, now);
    }
    parse_text_condition(field, comparison, type_prefix, value)
}

/// Parses a condition on one of the sample's string fields.
fn parse_text_condition(
    field: &str,
    comparison: Comparison,
    type_prefix: TypePrefix,
    value: &str,
) -> Result<Condition, String> {
    // The aliases are those of Ceilometer's API.
    let text_field = match field {
        "resource_id" | "resource" => Field::Resource,
        "user_id" | "user" => Field::User,
        "project_id" | "project" => Field::Project,
        "source" => Field::Source,
        "message_id" | "message" => Field::Message,
        "meter" | "counter_name" | "name" => Field::Meter,
        _ => {
            let field_names =
                "resource_id, user_id, project_id, source, message_id, meter, timestamp";
            return Err(format!("expected a field: {field_names} or metadata.KEY"));
        }
    };
    if !matches!(type_prefix, TypePrefix::Absent | TypePrefix::String) {
        return Err(format!("{field} is always a string; omit the type prefix"));
    }
    if comparison.is_ordering() {
        Err(format!("{field} can only be compared with = or !="))
    } else {
        Ok(Condition::Text(text_field, comparison, value.to_owned()))
    }
}

impl Comparison {
    /// Whether this is one of `<`, `<=`, `>` and `>=`.
    fn is_ordering(self) -> bool {
        !matches!(self, Comparison::Equal | Comparison::Unequal)
    }
}

/// Splits a condition at its first operator.
fn split_at_operator(text: &str) -> Result<(&str, Comparison, &str), String> {
    for (index, _) in text.char_indices() {
        let (field, rest) = text.split_at(index);
        for (operator, comparison) in OPERATORS {
            if let Some(value) = rest.strip_prefix(operator) {
                return Ok((field.trim(), comparison, value.trim()));
            }
        }
    }
    let operators = OPERATORS.map(|(operator, _)| operator).join(" ");
    Err(format!("expected an operator, one of {operators}"))
}

/// Splits a value into its type prefix and the rest. An unknown prefix, or one without a rest, is part of the value.
fn split_type_prefix(value: &str) -> (TypePrefix, &str) {
    match value.split_once("::") {
        Some((_, "")) => (TypePrefix::Absent, value),
        Some(("string", rest)) => (TypePrefix::String, rest),
        Some(("integer", rest)) => (TypePrefix::Integer, rest),
        Some(("float", rest)) => (TypePrefix::Float, rest),
        Some(("datetime", rest)) => (TypePrefix::Datetime, rest),
        Some(("boolean", rest)) => (TypePrefix::Boolean, rest),
        _ => (TypePrefix::Absent, value),
    }
}

/// Parses a condition on the metadata key `key`. Only numbers may be compared by order.
fn parse_metadata_condition(
    key: &str,
    comparison: Comparison,
    type_prefix: TypePrefix,
    value: &str,
) -> Result<Condition, String> {
    if key.is_empty() {
        return Err("expected a key after 'metadata.', such as metadata.cluster".to_owned());
    }
    let literal = parse_literal(type_prefix, value)?;
    let unordered_type = match &literal {
        Literal::Int(_) | Literal::Float(_) => None,
        Literal::Text(_) => Some("a string"),
        Literal::Truth(_) => Some("a boolean"),
        Literal::None => Some("None"),
    };
    if comparison.is_ordering()
        && let Some(type_name) = unordered_type
    {
        return Err(format!("{type_name} can only be compared with = or !="));
    }
    Ok(Condition::Metadata(key.to_owned(), comparison, literal))
}

/// Parses a condition on the timestamp. Without `now`, only absolute times are accepted.
fn parse_timestamp_condition(
    comparison: Comparison,
    type_prefix: TypePrefix,
    value: &str,
    now: Option<UtcTime>,
) -> Result<Condition, String> {
    if !comparison.is_ordering() {
        return Err("timestamp can only be compared with <, <=, > or >=".to_owned());
    }
    if !matches!(
        type_prefix,
        TypePrefix::Absent | TypePrefix::Datetime | TypePrefix::String
    ) {
        return Err("timestamp is always a datetime; omit the type prefix".to_owned());
    }
    let value = value.trim_matches(['\'', '"']);
    let time = match now {
        Some(now) => parse_time(value, now, Direction::Past),
        None => parse_absolute_time(value),
    };
    time.map(|time| Condition::Taken(comparison, time))
        .map_err(|error| error.to_string())
}

/// Parses a value of the given type. Without a type, infers one as for a Python literal.
fn parse_literal(type_prefix: TypePrefix, value: &str) -> Result<Literal, String> {
    match type_prefix {
        TypePrefix::Absent => Ok(infer_literal(value)),
        TypePrefix::String => Ok(Literal::Text(value.to_owned())),
        TypePrefix::Integer => match value.parse() {
            Ok(number) => Ok(Literal::Int(number)),
            Err(_) => Err("expected a 64-bit integer after integer::".to_owned()),
        },
        TypePrefix::Float => match value.parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Literal::Float(number)),
            _ => Err("expected a finite number after float::".to_owned()),
        },
        // These are the spellings that OpenStack accepts for booleans.
        TypePrefix::Boolean => match value.to_ascii_lowercase().as_str() {
            "true" | "t" | "on" | "yes" | "y" | "1" => Ok(Literal::Truth(true)),
            "false" | "f" | "off" | "no" | "n" | "0" => Ok(Literal::Truth(false)),
            _ => Err("expected true or false after boolean::".to_owned()),
        },
        TypePrefix::Datetime => Err(
            "datetime:: is not supported for metadata; omit the type prefix or use string::"
                .to_owned(),
        ),
    }
}

/// Infers a value's type as for a Python literal. Anything that is no such literal is a string.
fn infer_literal(value: &str) -> Literal {
    match value {
        "True" => Literal::Truth(true),
        "False" => Literal::Truth(false),
        "None" => Literal::None,
        _ => match unquote(value) {
            Some(text) => Literal::Text(text.to_owned()),
            None => parse_number(value).unwrap_or_else(|| Literal::Text(value.to_owned())),
        },
    }
}

/// Returns the text between single or double quotes. Escape sequences are not supported, so this returns `None` for a
/// value with a backslash or an inner quote.
fn unquote(value: &str) -> Option<&str> {
    for quote in ['\'', '"'] {
        if let Some(rest) = value.strip_prefix(quote)
            && let Some(inner) = rest.strip_suffix(quote)
            && !inner.contains([quote, '\\'])
        {
            return Some(inner);
        }
    }
    None
}

/// Parses a Python integer or float. Returns `None` for an integer beyond 64 bits, which no numeric column can hold.
fn parse_number(value: &str) -> Option<Literal> {
    let unsigned = value.strip_prefix(['-', '+']).unwrap_or(value);
    let is_integer = unsigned.bytes().all(|byte| byte.is_ascii_digit());
    if is_integer {
        // In Python, `000` is a number but `007` is not.
        let is_zero = unsigned.bytes().all(|byte| byte == b'0');
        if unsigned.starts_with('0') && !is_zero {
            return None;
        }
        return value.parse().ok().map(Literal::Int);
    }
    // Rust also parses `inf` and `nan`, which are not Python literals.
    match value.parse::<f64>() {
        Ok(number) if number.is_finite() => Some(Literal::Float(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn only(text: &str) -> Condition {
        let filter: Filter = text.parse().unwrap();
        assert_eq!(filter.conditions.len(), 1, "{text}");
        filter.conditions[0].clone()
    }

    #[test]
    fn fields_operators_and_types_match_the_ceilometer_client() {
        let text = |field, equality, value: &str| Condition::Text(field, equality, value.into());
        for (query, expected) in [
            (
                "resource_id=node-1",
                text(Field::Resource, Comparison::Equal, "node-1"),
            ),
            (
                "resource == node-1",
                text(Field::Resource, Comparison::Equal, "node-1"),
            ),
            (
                "project!=admin",
                text(Field::Project, Comparison::Unequal, "admin"),
            ),
            (
                "user_id=string::7",
                text(Field::User, Comparison::Equal, "7"),
            ),
            (
                "source=a=b<c",
                text(Field::Source, Comparison::Equal, "a=b<c"),
            ),
            (
                "message_id=foo::bar",
                text(Field::Message, Comparison::Equal, "foo::bar"),
            ),
        ] {
            assert_eq!(only(query), expected, "{query}");
        }
        let at = UtcTime::parse("2016-05-04T03:02:01").unwrap();
        let day = UtcTime::parse("2016-05-04T00:00:00").unwrap();
        for (query, order, at) in [
            ("timestamp>2016-05-04T03:02:01", Comparison::More, at),
            (
                "timestamp>=2016-05-04 03:02:01",
                Comparison::MoreOrEqual,
                at,
            ),
            (
                "timestamp<datetime::2016-05-04T05:02:01+02:00",
                Comparison::Less,
                at,
            ),
            ("timestamp <= 2016-05-04", Comparison::LessOrEqual, day),
        ] {
            assert_eq!(only(query), Condition::Taken(order, at), "{query}");
        }
    }

    #[test]
    fn metadata_value_types_are_inferred_like_python_literals() {
        let text = |value: &str| Literal::Text(value.into());
        for (value, expected) in [
            ("8", Literal::Int(8)),
            ("-8", Literal::Int(-8)),
            ("007", text("007")),
            ("8.0", Literal::Float(8.0)),
            ("1e3", Literal::Float(1000.0)),
            ("inf", text("inf")),
            ("True", Literal::Truth(true)),
            ("true", text("true")),
            ("boolean::true", Literal::Truth(true)),
            ("string::8", text("8")),
            ("'8'", text("8")),
            ("integer::8", Literal::Int(8)),
            ("float::8", Literal::Float(8.0)),
            ("None", Literal::None),
            ("9223372036854775808", text("9223372036854775808")),
        ] {
            for start in METADATA_PREFIXES {
                let query = format!("{start}user_metadata.cluster={value}");
                let key = "user_metadata.cluster".to_owned();
                let expected = Condition::Metadata(key, Comparison::Equal, expected.clone());
                assert_eq!(only(&query), expected);
            }
        }
        assert_eq!(
            only("metadata.vcpus>=8"),
            Condition::Metadata("vcpus".into(), Comparison::MoreOrEqual, Literal::Int(8))
        );
    }

    #[test]
    fn errors_give_the_position_and_the_expected_syntax() {
        for (query, expected) in [
            (
                "resource_id",
                "at character 1, \"resource_id\": expected an operator, one of != <= >= == < > =",
            ),
            (
                "user_id=a; timestamp=2016-05-04",
                "at character 12, \"timestamp=2016-05-04\": timestamp can only be compared with <, <=, > or >=",
            ),
            (
                "timestamp>noon",
                "at character 1, \"timestamp>noon\": expected a time such as 2026-03-01 02:00 \
                 (UTC unless it has an offset), today, or a duration such as 30min, 2h or 7d",
            ),
            (
                "żółw=1",
                "at character 1, \"żółw=1\": expected a field: resource_id, user_id, project_id, \
                 source, message_id, meter, timestamp or metadata.KEY",
            ),
            (
                "source>a",
                "at character 1, \"source>a\": source can only be compared with = or !=",
            ),
            (
                "source=integer::1",
                "at character 1, \"source=integer::1\": source is always a string; omit the type prefix",
            ),
            (
                "metadata.a=integer::b",
                "at character 1, \"metadata.a=integer::b\": expected a 64-bit integer after \
                 integer::",
            ),
            (
                "metadata.a<True",
                "at character 1, \"metadata.a<True\": a boolean can only be compared with = or !=",
            ),
            (
                "=a",
                "at character 1, \"=a\": expected a field before the operator, such as \
                 resource_id=node-1",
            ),
            (
                "source=",
                "at character 1, \"source=\": expected a value after the operator",
            ),
        ] {
            let error = query.parse::<Filter>().unwrap_err();
            assert_eq!(error.to_string(), expected, "{query}");
        }
    }

    #[test]
    fn number_of_conditions_is_limited() {
        let query = |count| vec!["source=a"; count].join(";");
        let most: Filter = query(CONDITIONS_MAX).parse().unwrap();
        assert_eq!(most.conditions.len(), CONDITIONS_MAX);
        let error = query(CONDITIONS_MAX + 1).parse::<Filter>().unwrap_err();
        assert_eq!(error.at, CONDITIONS_MAX * "source=a;".len() + 1);
    }

    proptest! {
        #[test]
        fn any_input_either_parses_or_gives_an_error_position_inside_the_input(text in "(\\PC|[;=<>!:.'a-z_])*") {
            match text.parse::<Filter>() {
                Ok(filter) => prop_assert!(filter.conditions.len() <= CONDITIONS_MAX),
                Err(error) => {
                    prop_assert!(error.at >= 1 && error.at <= text.chars().count());
                    prop_assert!(error.found.chars().count() <= SHOWN_CHARS_MAX);
                }
            }
        }

        #[test]
        fn quoted_metadata_string_is_parsed_verbatim(value in "[a-z0-9 .:<=>]{1,20}") {
            let query = format!("metadata.k='{value}'");
            let expected = Condition::Metadata("k".into(), Comparison::Equal, Literal::Text(value));
            prop_assert_eq!(only(&query), expected);
        }
    }
}
