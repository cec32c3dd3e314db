//! Runs queries that take a list of names.

use crate::error::StoreError;
use crate::session::{DbSession, FromRow};

/// The maximum number of names in one statement. It is a power of two, and below the length at which MariaDB turns a
/// list into a subquery.
pub const NAMES_MAX: usize = 256;

/// Runs a query in which `(*)` stands for a list of names.
pub async fn fetch_for_names<T: FromRow>(
    session: &mut DbSession,
    operation: &'static str,
    text: &str,
    names: &[String],
) -> Result<Vec<T>, StoreError> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    session.fetch_for(operation, text, Vec::new(), &names).await
}
