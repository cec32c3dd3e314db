//! Builds multi-row SQL statements of bounded size.
//!
//! Pure: no I/O and no clock.

use std::iter;

use super::{Engine, SqlValue};

/// A column's name, and the value that a row has there.
pub(crate) type SqlColumn = (&'static str, SqlValue);

/// How many rows one statement may carry: any power of two up to this. Rows are cut into these sizes only, so
/// that each text is prepared once. The widest row has 23 columns: 256 of them stay far below
/// SQLite's 32,766, and more rows in a statement gain nothing.
pub(super) const ROWS_PER_STATEMENT: usize = 256;

/// What part of a statement may be rows that come again, one of so many. To go through one again costs less than a further
/// statement, which waits for another thread or for the network.
const REPEATED_SHARE: usize = 4;

/// The most bytes of texts and bytes in one statement of several rows: MySQL closes a connection that
/// sends more than its `max_allowed_packet`, of which no supported version has less than 4 MiB. What is
/// more goes into another statement.
const STATEMENT_BYTES_MAX: usize = 2 << 20;

/// What becomes of a row whose key is there already. The columns that are named keep their values.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Existing {
    /// There is none.
    Never,
    /// It stays as it is.
    Stays,
    /// It takes the values of the new one.
    Changes(&'static [&'static str]),
    /// The same where the new one has all columns. SQLite then looks the row up once instead of three times.
    Replaced(&'static [&'static str]),
    /// The same, if the (epoch, seq) of the new one compares so with its own. The comparison is in the statement, so
    /// that of two collectors that race, in whatever order, the newer reading stays.
    ChangesIf(&'static str, &'static [&'static str]),
}

/// A table that rows are written into.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SqlTable {
    /// Its name.
    pub(crate) name: &'static str,
    /// What writing into it is called where it fails.
    pub(crate) operation: &'static str,
    existing: Existing,
}

/// A table, and what becomes of its rows.
pub(crate) const fn table(
    name: &'static str,
    operation: &'static str,
    existing: Existing,
) -> SqlTable {
    SqlTable {
        name,
        operation,
        existing,
    }
}

/// What a row becomes that comes again in its statement, to fill it; None if it may come only once.
pub(super) type Again = fn(&[SqlColumn]) -> Option<Vec<SqlColumn>>;

/// It stays as it is, and changes nothing more.
pub(super) const SAME: Again = |row| Some(row.to_vec());
/// It would be there twice.
const ONCE: Again = |_| None;

impl SqlTable {
    /// How a row that is written may come again.
    pub(super) fn again(&self) -> Again {
        match self.existing {
            Existing::Never => ONCE,
            Existing::Stays
            | Existing::Changes(_)
            | Existing::Replaced(_)
            | Existing::ChangesIf(..) => SAME,
        }
    }
}

/// Cuts rows into statements: the text for rows like the first one and so many of them, and their values. `rows_max` is a power
/// of two.
pub(super) fn statements(
    mut rows: Vec<Vec<SqlColumn>>,
    rows_max: usize,
    again: Again,
    text: impl Fn(&[SqlColumn], usize) -> String,
) -> Vec<(String, Vec<SqlValue>)> {
    let tail = rows.len() % rows_max;
    let whole = tail.next_power_of_two();
    if let Some(last) = rows.last()
        && (whole - tail) * REPEATED_SHARE <= whole
        && let Some(last) = again(last)
    {
        rows.extend(iter::repeat_n(last, whole - tail));
    }
    let sizes = (0..=rows_max.ilog2()).rev().map(|power| 1 << power);
    let mut statements = Vec::new();
    let mut rows = rows.into_iter();
    while let Some(first) = rows.as_slice().first() {
        let fits = |size: &usize| {
            let rows = rows.as_slice().get(..*size);
            rows.is_some_and(|rows| bytes(rows) <= STATEMENT_BYTES_MAX)
        };
        let size = sizes.clone().find(fits).unwrap_or(1);
        let text = text(first, size);
        let mut values = Vec::with_capacity(size * first.len());
        for row in rows.by_ref().take(size) {
            values.extend(row.into_iter().map(|(_, value)| value));
        }
        statements.push((text, values));
    }
    statements
}

fn bytes(rows: &[Vec<SqlColumn>]) -> usize {
    let bytes = |(_, value): &SqlColumn| match value {
        SqlValue::Text(text) => text.len(),
        SqlValue::Bytes(bytes) => bytes.len(),
        SqlValue::Null | SqlValue::Int(_) | SqlValue::Real(_) => 0,
    };
    rows.iter().flatten().map(bytes).sum()
}

/// Inserts rows.
pub(super) fn insert(engine: Engine, table: &SqlTable, row: &[SqlColumn], count: usize) -> String {
    let columns: Vec<&str> = row.iter().map(|(column, _)| *column).collect();
    let marks = format!("({})", vec!["?"; row.len()].join(","));
    let rows = vec![marks.as_str(); count].join(",");
    let existing = if_there(engine, table.name, table.existing, &columns);
    let columns = columns.join(", ");
    let insert = match (engine, table.existing) {
        (Engine::Sqlite, Existing::Replaced(_)) => "INSERT OR REPLACE",
        _ => "INSERT",
    };
    format!(
        "{insert} INTO {} ({columns}) VALUES {rows}{existing}",
        table.name
    )
}

fn if_there(engine: Engine, table: &str, existing: Existing, columns: &[&str]) -> String {
    let changes = |kept: &[&str], change: &dyn Fn(&str) -> String| {
        let changed = columns.iter().filter(|column| !kept.contains(column));
        let changes: Vec<String> = changed.map(|column| change(column)).collect();
        changes.join(", ")
    };
    match (engine, existing) {
        (_, Existing::Never) | (Engine::Sqlite, Existing::Replaced(_)) => String::new(),
        (Engine::Sqlite, Existing::Stays) => " ON CONFLICT DO NOTHING".to_owned(),
        (Engine::Sqlite, Existing::Changes(kept)) => {
            let changes = changes(kept, &|column| format!("{column} = excluded.{column}"));
            format!(" ON CONFLICT DO UPDATE SET {changes}")
        }
        (Engine::Sqlite, Existing::ChangesIf(order, kept)) => {
            let changes = if_there(engine, table, Existing::Changes(kept), columns);
            let places =
                format!("(excluded.epoch, excluded.seq) {order} ({table}.epoch, {table}.seq)");
            format!("{changes} WHERE {places}")
        }
        (Engine::Mysql, Existing::Stays) => {
            let first = columns.first().copied().unwrap_or_default();
            format!(" ON DUPLICATE KEY UPDATE {first} = {first}")
        }
        (Engine::Mysql, Existing::Changes(kept) | Existing::Replaced(kept)) => {
            let changes = changes(kept, &|column| format!("{column} = VALUES({column})"));
            format!(" ON DUPLICATE KEY UPDATE {changes}")
        }
        (Engine::Mysql, Existing::ChangesIf(order, kept)) => {
            let change = |column: &str| {
                let is_newer = format!("(VALUES(epoch), VALUES(seq)) {order} (epoch, seq)");
                format!("{column} = IF({is_newer}, VALUES({column}), {column})")
            };
            // Assignments are made from left to right, so the place itself comes last, its epoch after its seq.
            let changes = changes(&[kept, &["epoch", "seq"]].concat(), &change);
            let place = format!("{}, epoch = GREATEST(VALUES(epoch), epoch)", change("seq"));
            format!(" ON DUPLICATE KEY UPDATE {changes}, {place}")
        }
    }
}

/// Looks rows up by keys, of which the first column is the number. Neither MySQL nor MariaDB ranges over a list of
/// keys, but all engines look up each row of a table that they join.
pub(super) fn lookup(
    engine: Engine,
    table: &str,
    columns: &str,
    key: &[SqlColumn],
    count: usize,
) -> String {
    let on: Vec<String> = key
        .iter()
        .skip(1)
        .map(|(column, _)| format!("{table}.{column} = wanted.{column}"))
        .collect();
    let on = on.join(" AND ");
    let wanted = wanted(engine, key, count);
    match engine {
        Engine::Sqlite => format!(
            "WITH {wanted} SELECT wanted.n, {columns} FROM wanted CROSS JOIN {table} ON {on}"
        ),
        Engine::Mysql => {
            format!("SELECT STRAIGHT_JOIN wanted.n, {columns} FROM {wanted} JOIN {table} ON {on}")
        }
    }
}

/// Changes the rows that belong to keys, which have the name `wanted`: what becomes of them, and which they are.
pub(super) fn change(
    engine: Engine,
    table: &str,
    (set, on): (&str, &str),
    key: &[SqlColumn],
    count: usize,
) -> String {
    let wanted = wanted(engine, key, count);
    match engine {
        Engine::Sqlite => format!("WITH {wanted} UPDATE {table} SET {set} FROM wanted WHERE {on}"),
        Engine::Mysql => format!("UPDATE {wanted} STRAIGHT_JOIN {table} ON {on} SET {set}"),
    }
}

/// So many keys as a table named `wanted`.
fn wanted(engine: Engine, key: &[SqlColumn], count: usize) -> String {
    match engine {
        Engine::Sqlite => {
            let marks = format!("({})", vec!["?"; key.len()].join(","));
            let keys = vec![marks.as_str(); count].join(",");
            let names: Vec<&str> = key.iter().map(|(column, _)| *column).collect();
            format!("wanted({}) AS (VALUES {keys})", names.join(", "))
        }
        Engine::Mysql => {
            let mark = |(column, value): &SqlColumn| match value {
                SqlValue::Int(_) => format!("CAST(? AS SIGNED) AS {column}"),
                _ => format!("CAST(? AS CHAR(255)) AS {column}"),
            };
            let marks: Vec<String> = key.iter().map(mark).collect();
            let keys = vec![format!("SELECT {}", marks.join(", ")); count].join(" UNION ALL ");
            format!("({keys}) AS wanted")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(texts: Vec<&str>) -> Vec<Vec<SqlColumn>> {
        let row = |text: &str| vec![("message_id", text.into()), ("seen_at", 0.into())];
        texts.into_iter().map(row).collect()
    }

    fn sizes(rows: Vec<Vec<SqlColumn>>, again: Again) -> Vec<usize> {
        let cut = statements(rows, ROWS_PER_STATEMENT, again, |row, count| {
            let table = table("t", "testing", Existing::Never);
            insert(Engine::Sqlite, &table, row, count)
        });
        let size = |(text, values): (String, Vec<SqlValue>)| {
            let rows = text.matches("(?,?)").count();
            assert_eq!(rows * 2, values.len());
            rows
        };
        cut.into_iter().map(size).collect()
    }

    /// Two collectors that both found nothing newer, and write one after the other.
    #[tokio::test]
    async fn the_statement_itself_keeps_the_newer_reading() {
        use sqlx::{AssertSqlSafe, Connection, raw_sql};
        let mut conn = sqlx::SqliteConnection::connect("sqlite::memory:")
            .await
            .unwrap();
        let tables = raw_sql(include_str!("../sql/ha_sqlite.sql"));
        tables.execute(&mut conn).await.unwrap();
        let columns = ["observer", "path", "epoch", "seq", "received_at"];
        let row = columns.map(|column| (column, SqlValue::Null));
        let paths = |order| {
            let existing = Existing::ChangesIf(order, &["observer", "path"]);
            table("ha_path", "testing", existing)
        };
        for (order, epoch, seq, at, kept) in [
            (">", 2, 5, 1, (2, 5, 1)),
            (">", 2, 4, 2, (2, 5, 1)),
            (">", 1, 9, 3, (2, 5, 1)),
            (">", 2, 5, 4, (2, 5, 1)),
            (">=", 2, 5, 5, (2, 5, 5)),
            (">=", 2, 4, 6, (2, 5, 5)),
            (">", 2, 6, 7, (2, 6, 7)),
            (">", 3, 1, 8, (3, 1, 8)),
        ] {
            let text = insert(Engine::Sqlite, &paths(order), &row, 1);
            sqlx::query(AssertSqlSafe(text))
                .bind("node-1")
                .bind("storage")
                .bind(epoch)
                .bind(seq)
                .bind(at)
                .execute(&mut conn)
                .await
                .unwrap();
            let found: (i64, i64, i64) =
                sqlx::query_as("SELECT epoch, seq, received_at FROM ha_path")
                    .fetch_one(&mut conn)
                    .await
                    .unwrap();
            assert_eq!(found, kept);
        }
    }

    /// However many there are: the rows of each are looked up, and nothing is gone through for each.
    #[tokio::test]
    async fn what_is_changed_is_found_by_its_key() {
        use crate::storage::write::state::{CONFIRM, SAMPLE};
        use sqlx::{AssertSqlSafe, Connection, Row, raw_sql};
        let mut conn = sqlx::SqliteConnection::connect("sqlite::memory:")
            .await
            .unwrap();
        let tables = raw_sql(include_str!("../sql/ha_sqlite.sql"));
        tables.execute(&mut conn).await.unwrap();
        let columns = [
            "who", "life", "first", "last", "what", "about", "at", "said",
        ];
        let key = columns.map(|column| (column, SqlValue::Null));
        let whole = "SEARCH ha_state USING COVERING INDEX ix_ha_state_meter (meter=? AND observer=? AND resource_id=?)";
        let of_observer = "SEARCH ha_state USING PRIMARY KEY (observer=?)";
        let all = [(CONFIRM, of_observer), (SAMPLE, whole)];
        let counts = [1, 2, 8, 32, ROWS_PER_STATEMENT];
        for (count, (what, expected)) in counts.iter().flat_map(|count| all.map(|it| (*count, it)))
        {
            let text = change(Engine::Sqlite, "ha_state", what, &key, count);
            let plan = sqlx::query(AssertSqlSafe(format!("EXPLAIN QUERY PLAN {text}")));
            let plan = plan.fetch_all(&mut conn).await.unwrap();
            let plan: Vec<String> = plan.iter().map(|row| row.get("detail")).collect();
            assert_eq!(plan.last().unwrap(), expected, "{plan:?}");
        }
    }

    #[test]
    fn every_row_is_in_one_statement_of_a_constant_size() {
        for count in [0, 1, 7, 8, 63, 64, 255, 256, 1000, 1537] {
            let sizes = sizes(rows(vec![""; count]), ONCE);
            assert!(sizes.iter().all(|size| size.is_power_of_two()));
            assert_eq!(sizes.iter().sum::<usize>(), count);
        }
    }

    #[test]
    fn a_row_that_may_come_again_fills_a_statement_that_is_nearly_full() {
        for (count, expected) in [
            (0, &[][..]),
            (1, &[1]),
            (3, &[4]),
            (5, &[4, 1]),
            (50, &[64]),
            (47, &[32, 8, 4, 2, 1]),
            (256, &[256]),
            (500, &[256, 256]),
        ] {
            assert_eq!(sizes(rows(vec![""; count]), SAME), expected, "{count}");
        }
    }

    #[test]
    fn a_statement_of_several_rows_has_a_bounded_length() {
        let long = "x".repeat(STATEMENT_BYTES_MAX / 8);
        let expected = [[8; 8].as_slice(), &[4, 2, 1]].concat();
        assert_eq!(sizes(rows(vec![long.as_str(); 71]), ONCE), expected);
        let huge = "x".repeat(STATEMENT_BYTES_MAX + 1);
        assert_eq!(
            sizes(rows(vec![huge.as_str(); 9]), ONCE).len(),
            9,
            "a single row is never cut"
        );
    }
}
