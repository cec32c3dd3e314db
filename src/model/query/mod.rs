//! Defines the filters and result rows of history queries, compatible with the `ceilometer` client.
//!
//! Pure: no I/O and no clock.

mod parse;

pub use parse::QueryError;

use crate::UtcTime;

/// A result row, with one value per column.
pub type Row = Vec<serde_json::Value>;

/// Selects the samples that satisfy all of its conditions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Filter {
    /// The conditions, in query order.
    pub conditions: Vec<Condition>,
}

/// One condition of a filter.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// Tests a string field of the sample for equality or inequality.
    Text(Field, Comparison, String),
    /// Compares the sample's timestamp with a time.
    Taken(Comparison, UtcTime),
    /// Compares a metadata value. Only values of the literal's type match, since Ceilometer stores each type
    /// separately.
    Metadata(String, Comparison, Literal),
}

/// The string fields of a sample that can be queried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Field {
    /// `resource_id`: the measured resource.
    Resource,
    /// `user_id`: the user who owns the resource.
    User,
    /// `project_id`: the project that owns the resource.
    Project,
    /// `source`: the sample source that the sender configured.
    Source,
    /// `message_id`: the ID of the sample's message.
    Message,
    /// The meter name.
    Meter,
}

/// A comparison operator. Strings, booleans and `None` support only equality; timestamps support only ordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Equal,
    /// `!=`
    Unequal,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    More,
    /// `>=`
    MoreOrEqual,
}

/// A metadata value, typed like a Python literal.
#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    /// A string.
    Text(String),
    /// A boolean.
    Truth(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// Python's None.
    None,
}

/// The fields that statistics can be grouped by, with their names in Ceilometer's API.
pub const GROUPS: [(&str, Field); 4] = [
    ("resource_id", Field::Resource),
    ("user_id", Field::User),
    ("project_id", Field::Project),
    ("source", Field::Source),
];

/// Looks up a field of [`GROUPS`] by name.
pub fn group(name: &str) -> Result<Field, String> {
    match GROUPS.into_iter().find(|(known, _)| *known == name) {
        Some((_, field)) => Ok(field),
        None => {
            let names = GROUPS.map(|(name, _)| name).join(", ");
            Err(format!("expected one of {names}"))
        }
    }
}
