//! Runs queries that take a list of names.

use std::iter;

use sqlx::AssertSqlSafe;

use crate::db::error::StoreError;
use crate::db::session::{DbSession, FromRow, SqlValue};

/// The maximum number of names in one statement. It is a power of two, and below the length at which MariaDB turns a
/// list into a subquery.
pub(crate) const NAMES_MAX: usize = 256;

/// Runs a query in which `(*)` stands for a list of names. Lists are padded to a power of two, so that few
/// statements are prepared.
pub(crate) async fn fetch_for_names<T: FromRow>(
    session: &mut DbSession,
    operation: &'static str,
    text: &str,
    names: &[String],
) -> Result<Vec<T>, StoreError> {
    let mut rows = Vec::new();
    for chunk in names.chunks(NAMES_MAX) {
        let count = chunk.len().next_power_of_two();
        let marks = Vec::from_iter(iter::repeat_n("?", count)).join(",");
        let text = AssertSqlSafe(text.replace("(*)", &format!("({marks})")));
        let values = chunk.iter().cycle().take(count).map(SqlValue::from);
        rows.extend(session.fetch_all(operation, text, values.collect()).await?);
    }
    Ok(rows)
}
