//! Filters and output formats for history queries, compatible with the `ceilometer` client.
//!
//! Pure: no I/O and no clock.

mod columns;
mod parse;
mod render;

pub use columns::{Column, METERS, RESOURCES, SAMPLES, STATISTICS};
pub use parse::{CONDITIONS_MAX, QueryError};
pub use render::{Answer, Format};

use crate::model::UtcTime;

/// A row of an answer: a value for each column.
pub type Row = Vec<serde_json::Value>;

/// Which samples are meant: those that all conditions hold for.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Filter {
    /// In the order in which they were written.
    pub conditions: Vec<Condition>,
}

/// One thing that must be so.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// A text of a sample's is this one, or isn't.
    Text(Field, Comparison, String),
    /// It was taken before or after a moment.
    Taken(Comparison, UtcTime),
    /// Its metadata have this key with such a value. It is looked for among those of its own type only, as
    /// Ceilometer keeps them apart.
    Metadata(String, Comparison, Literal),
}

/// The texts of a sample that can be asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Field {
    /// What it is about.
    Resource,
    /// Whose it is.
    User,
    /// Whose it is, in groups.
    Project,
    /// The sender's own `source`.
    Source,
    /// The message that brought it.
    Message,
    /// What was measured.
    Meter,
}

/// How two values are compared. Texts, truth values and None are equal or not, and moments have an order alone.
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

/// A value of metadata, as Python takes it.
#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    /// A text.
    Text(String),
    /// A truth value.
    Truth(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// Python's None.
    None,
}

/// What statistics can be grouped by, with the names in Ceilometer's API.
pub const GROUPS: [(&str, Field); 4] = [
    ("resource_id", Field::Resource),
    ("user_id", Field::User),
    ("project_id", Field::Project),
    ("source", Field::Source),
];

/// The one of [`GROUPS`] that has this name.
pub fn group(name: &str) -> Result<Field, String> {
    let found = GROUPS.into_iter().find(|(known, _)| *known == name);
    found.map(|(_, field)| field).ok_or_else(|| {
        let names = GROUPS.map(|(name, _)| name).join(", ");
        format!("expected one of {names}")
    })
}
