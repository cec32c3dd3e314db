//! Converts Rust values to statement parameters, and result columns to Rust values.

use std::borrow::Cow;
use std::sync::Arc;

use ha_model::UtcTime;
use sqlx::mysql::MySqlRow;
use sqlx::sqlite::SqliteRow;
use sqlx::{Arguments as _, Database, Decode, Encode, MySql, Row as _, Sqlite, Type};

use super::Engine;
use crate::error::{StoreError, during};

/// A statement parameter.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlValue {
    /// NULL.
    Null,
    /// An integer; booleans are 0 and 1.
    Int(i64),
    /// A floating-point number.
    Real(f64),
    /// Text.
    Text(Arc<str>),
    /// Bytes.
    Bytes(Vec<u8>),
}

/// Builds a statement's parameter list, as in `values![reporter, epoch]`.
#[macro_export]
macro_rules! values {
    ($($value:expr),* $(,)?) => {
        vec![$($crate::session::SqlValue::from($value)),*]
    };
}
pub use values;

impl From<i64> for SqlValue {
    fn from(value: i64) -> Self {
        SqlValue::Int(value)
    }
}

impl From<f64> for SqlValue {
    fn from(value: f64) -> Self {
        SqlValue::Real(value)
    }
}

impl From<bool> for SqlValue {
    fn from(value: bool) -> Self {
        SqlValue::Int(value.into())
    }
}

impl From<&str> for SqlValue {
    fn from(value: &str) -> Self {
        SqlValue::Text(value.into())
    }
}

impl From<String> for SqlValue {
    fn from(value: String) -> Self {
        SqlValue::Text(value.into())
    }
}

impl From<&String> for SqlValue {
    fn from(value: &String) -> Self {
        SqlValue::Text(value.as_str().into())
    }
}

impl From<Cow<'_, str>> for SqlValue {
    fn from(value: Cow<'_, str>) -> Self {
        SqlValue::Text(value.into())
    }
}

impl From<&Arc<str>> for SqlValue {
    fn from(value: &Arc<str>) -> Self {
        SqlValue::Text(Arc::clone(value))
    }
}

impl From<Vec<u8>> for SqlValue {
    fn from(value: Vec<u8>) -> Self {
        SqlValue::Bytes(value)
    }
}

impl<T: Into<SqlValue>> From<Option<T>> for SqlValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(SqlValue::Null, Into::into)
    }
}

/// Converts parameters to the driver's argument type.
pub(super) fn arguments<D: Database>(values: Vec<SqlValue>) -> Result<D::Arguments, sqlx::Error>
where
    for<'t> Option<i64>: Encode<'t, D> + Type<D>,
    for<'t> f64: Encode<'t, D> + Type<D>,
    for<'t> Arc<str>: Encode<'t, D> + Type<D>,
    for<'t> Vec<u8>: Encode<'t, D> + Type<D>,
{
    let mut arguments = D::Arguments::default();
    arguments.reserve(values.len(), 0);
    for value in values {
        let added = match value {
            SqlValue::Null => arguments.add(None::<i64>),
            SqlValue::Int(value) => arguments.add(Some(value)),
            SqlValue::Real(value) => arguments.add(value),
            SqlValue::Text(value) => arguments.add(value),
            SqlValue::Bytes(value) => arguments.add(value),
        };
        added.map_err(sqlx::Error::Encode)?;
    }
    Ok(arguments)
}

/// A type that can be read from a result row.
pub trait FromRow: Sized {
    /// Reads the value from the row's next columns.
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError>;
}

/// A cursor over the columns of a result row.
pub struct SqlRow<'r> {
    pub(super) row: EngineRow<'r>,
    pub(super) next: usize,
    pub(super) operation: &'static str,
}

/// A row of one of the engines.
pub(super) enum EngineRow<'r> {
    Sqlite(&'r SqliteRow),
    Mysql(&'r MySqlRow),
}

impl SqlRow<'_> {
    /// Reads the next column.
    pub fn read<T>(&mut self) -> Result<T, StoreError>
    where
        T: for<'r> Decode<'r, Sqlite> + for<'r> Decode<'r, MySql>,
    {
        let column = self.next;
        self.next += 1;
        let value = match self.row {
            EngineRow::Sqlite(row) => row.try_get_unchecked(column),
            EngineRow::Mysql(row) => row.try_get_unchecked(column),
        };
        value.map_err(during(self.operation))
    }

    /// Reads the next column as a timestamp of Ceilometer's tables.
    pub(crate) fn read_timestamp(&mut self) -> Result<Option<UtcTime>, StoreError> {
        let engine = match self.row {
            EngineRow::Sqlite(_) => Engine::Sqlite,
            EngineRow::Mysql(_) => Engine::Mysql,
        };
        let text: Option<String> = self.read()?;
        Ok(text.and_then(|text| engine.read_timestamp(&text)))
    }

    /// Reads the next column as a non-negative integer. A negative value means that the row is corrupt.
    pub(crate) fn read_count(
        &mut self,
        table: &'static str,
        subject: &str,
    ) -> Result<u64, StoreError> {
        intact(table, subject, u64::try_from(self.read::<i64>()?))
    }
}

/// Returns a value that was parsed from a row, or [`StoreError::Damaged`] if parsing failed. `subject` identifies the
/// row in that error.
pub(crate) fn intact<T, E>(
    table: &'static str,
    subject: &str,
    read: Result<T, E>,
) -> Result<T, StoreError> {
    read.map_err(|_| StoreError::Damaged {
        table,
        subject: subject.to_owned(),
    })
}

impl FromRow for i64 {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        row.read()
    }
}

impl FromRow for String {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        row.read()
    }
}

impl FromRow for Option<i64> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        row.read()
    }
}

impl FromRow for Option<String> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        row.read()
    }
}

/// Implements [`FromRow`] for a tuple, one column per element. For example, `impl_from_row_for_tuple!(A, B)` covers all
/// pairs, and reads them as `Ok((row.read::<A>()?, row.read::<B>()?))`.
macro_rules! impl_from_row_for_tuple {
    ($($column:ident),+) => {
        impl<$($column),+> FromRow for ($($column,)+)
        where
            $($column: for<'r> Decode<'r, Sqlite> + for<'r> Decode<'r, MySql>,)+
        {
            fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
                Ok(($(row.read::<$column>()?,)+))
            }
        }
    };
}

impl_from_row_for_tuple!(A, B);
impl_from_row_for_tuple!(A, B, C);
impl_from_row_for_tuple!(A, B, C, D);
impl_from_row_for_tuple!(A, B, C, D, E);
impl_from_row_for_tuple!(A, B, C, D, E, F);
impl_from_row_for_tuple!(A, B, C, D, E, F, G);
