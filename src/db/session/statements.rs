//! Builds multi-row SQL statements of bounded size.
//!
//! Each row count needs its own SQL text, which the engine must prepare. Only powers of two are therefore used. For
//! example, 70 rows become statements of 64, 4 and 2 rows. 60 rows are instead *padded* to one statement of 64, with
//! filler rows that do not affect the result. Writes to MariaDB are the exception; see [`through_variables`].
//!
//! Pure: no I/O and no clock.

use std::iter;

use super::{Engine, SqlValue};

/// Which server a statement that writes is built for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Sqlite,
    Mysql,
    /// The statement will run [`through_variables`].
    Mariadb,
}

/// A column name and its value in one row.
pub type SqlColumn = (&'static str, SqlValue);

/// The maximum number of rows per statement. The row count of a statement is always a power of two, so that few
/// distinct statements are prepared. The widest row has 21 columns, so 256 rows stay far below SQLite's limit of 32,766
/// parameters. Larger statements are no faster.
pub(super) const ROWS_PER_STATEMENT: usize = 256;

/// At most one in this many rows of a statement may be padding. Repeating a row is cheaper than running an additional
/// statement, which has to wait for another thread or the network.
const PADDING_DIVISOR: usize = 4;

/// The maximum size of the string and binary parameters of a multi-row statement. MySQL closes a connection that
/// exceeds `max_allowed_packet`, which is at least 4 MiB in all supported versions. Rows beyond the limit go into the
/// next statement.
const STATEMENT_BYTES_MAX: usize = 2 << 20;

/// What to do when a row's key already exists. A variant's list names the columns that keep their stored values,
/// usually those of the key. All other columns of the new row overwrite the stored ones.
#[derive(Debug, Clone, Copy)]
pub enum OnConflict {
    /// The key is not expected to exist: a plain `INSERT`.
    Fail,
    /// Keep the existing row.
    Ignore,
    /// Update the existing row with the new values.
    Update(&'static [&'static str]),
    /// Replace the existing row. The new one must have all columns in the table's order, and the table only one unique
    /// key. This has the shortest text, and SQLite looks the row up once instead of three times.
    Replace,
    /// Like `Update`, but only if the new row is newer by its `epoch` and `seq` columns. The first field is the SQL
    /// operator that compares the new pair with the stored one, such as `>`. The comparison is part of the statement,
    /// so the newer reading wins when two collectors race.
    UpdateIf(&'static str, &'static [&'static str]),
}

/// A table that rows are written into.
#[derive(Debug, Clone, Copy)]
pub struct SqlTable {
    /// The table name.
    pub name: &'static str,
    /// The error message for a failed write.
    pub operation: &'static str,
    /// What an insert does if the row's key already exists.
    existing: OnConflict,
    /// See [`SqlTable::private`].
    pub(super) is_private: bool,
}

/// Declares a table and how existing keys are handled.
pub const fn table(name: &'static str, operation: &'static str, existing: OnConflict) -> SqlTable {
    SqlTable {
        name,
        operation,
        existing,
        is_private: false,
    }
}

/// A function that derives a padding row from a statement's last row. It returns None if padding is not allowed.
pub(super) type Padding = fn(&[SqlColumn]) -> Option<Vec<SqlColumn>>;

/// Pads with a copy of the last row. Writing the same row again changes nothing.
pub(super) const REPEAT_ROW: Padding = |row| Some(row.to_vec());
/// Forbids padding, which would insert duplicates.
const NO_PADDING: Padding = |_| None;

impl SqlTable {
    /// Declares that each row has one writer, and that no other writer caches it. A transaction that writes only such
    /// rows need not announce itself in `ha_writer`.
    pub(crate) const fn private(self) -> SqlTable {
        SqlTable {
            is_private: true,
            ..self
        }
    }

    /// How statements that write to this table may be padded.
    pub(super) fn padding(&self) -> Padding {
        match self.existing {
            OnConflict::Fail => NO_PADDING,
            OnConflict::Ignore
            | OnConflict::Update(_)
            | OnConflict::Replace
            | OnConflict::UpdateIf(..) => REPEAT_ROW,
        }
    }
}

/// Splits rows into statements with their parameters. `build_sql` receives a statement's first row, for its columns,
/// and the number of its rows. `rows_max` must be a power of two.
pub(super) fn statements(
    mut rows: Vec<Vec<SqlColumn>>,
    rows_max: usize,
    padding: Padding,
    build_sql: impl Fn(&[SqlColumn], usize) -> String,
) -> Vec<(String, Vec<SqlValue>)> {
    pad_last_statement(&mut rows, rows_max, padding);
    split(rows, |_| rows_max, build_sql)
}

/// Like [`statements`], for statements that write. Those for MariaDB are not prepared, so they may have any number of
/// rows, and each one less shortens the binary log.
pub(super) fn writes(
    dialect: Dialect,
    rows: Vec<Vec<SqlColumn>>,
    padding: Padding,
    build_sql: impl Fn(&[SqlColumn], usize) -> String,
) -> Vec<(String, Vec<SqlValue>)> {
    match dialect {
        Dialect::Mariadb => split(rows, |left| left.min(ROWS_PER_STATEMENT), build_sql),
        Dialect::Sqlite | Dialect::Mysql => {
            statements(rows, ROWS_PER_STATEMENT, padding, build_sql)
        }
    }
}

/// `rows_max` gives the most rows that the next statement may take, from the number that is left.
fn split(
    rows: Vec<Vec<SqlColumn>>,
    rows_max: impl Fn(usize) -> usize,
    build_sql: impl Fn(&[SqlColumn], usize) -> String,
) -> Vec<(String, Vec<SqlValue>)> {
    let mut statements = Vec::new();
    let mut remaining = rows.into_iter();
    while let Some(first) = remaining.as_slice().first() {
        let row_count = next_row_count(remaining.as_slice(), rows_max(remaining.len()));
        let sql = build_sql(first, row_count);
        let mut values = Vec::with_capacity(row_count * first.len());
        for row in remaining.by_ref().take(row_count) {
            values.extend(row.into_iter().map(|(_, value)| value));
        }
        statements.push((sql, values));
    }
    statements
}

/// Pads the rows that are left over after the full statements to a power of two, if that takes few filler rows.
fn pad_last_statement(rows: &mut Vec<Vec<SqlColumn>>, rows_max: usize, padding: Padding) {
    let leftover_count = rows.len() % rows_max;
    let padded_count = leftover_count.next_power_of_two();
    let filler_count = padded_count - leftover_count;
    if filler_count > padded_count / PADDING_DIVISOR {
        return;
    }
    if let Some(last) = rows.last()
        && let Some(filler) = padding(last)
    {
        rows.extend(iter::repeat_n(filler, filler_count));
    }
}

/// How many of the remaining rows the next statement takes: `rows_max`, halved until it is within the limits.
fn next_row_count(remaining: &[Vec<SqlColumn>], rows_max: usize) -> usize {
    let mut count = rows_max;
    while count > 1 {
        if let Some(rows) = remaining.get(..count)
            && parameter_bytes(rows) <= STATEMENT_BYTES_MAX
        {
            return count;
        }
        count /= 2;
    }
    // A single row cannot be split, even if it exceeds the byte limit.
    1
}

/// The total size of the string and binary values in these rows.
fn parameter_bytes(rows: &[Vec<SqlColumn>]) -> usize {
    let value_bytes = |(_, value): &SqlColumn| match value {
        SqlValue::Text(text) => text.len(),
        SqlValue::Bytes(bytes) => bytes.len(),
        SqlValue::Null | SqlValue::Int(_) | SqlValue::Real(_) => 0,
    };
    rows.iter().flatten().map(value_bytes).sum()
}

/// Builds an `INSERT` for `count` rows with the columns of `row`.
pub(super) fn insert(
    dialect: Dialect,
    table: &SqlTable,
    row: &[SqlColumn],
    count: usize,
) -> String {
    let columns: Vec<&str> = row.iter().map(|(column, _)| *column).collect();
    let rows = placeholder_rows(row.len(), count);
    let conflict_clause = match dialect {
        Dialect::Sqlite => sqlite_conflict_clause(table, &columns),
        Dialect::Mysql | Dialect::Mariadb => mysql_conflict_clause(dialect, table, &columns),
    };
    let name = table.name;
    let text = match table.existing {
        OnConflict::Replace => format!("REPLACE INTO {name} VALUES{rows}"),
        _ => format!(
            "INSERT INTO {name}({})VALUES{rows}{conflict_clause}",
            columns.join(", ")
        ),
    };
    // Remove optional spaces, because MariaDB copies the text into its binary log, where it takes as much room as the
    // rows.
    text.replace(", ", ",").replace(" = ", "=")
}

/// Builds `(?,?),(?,?)` for `count` rows of `columns` values.
fn placeholder_rows(columns: usize, count: usize) -> String {
    let row = format!("({})", vec!["?"; columns].join(","));
    vec![row.as_str(); count].join(",")
}

/// Builds the clause of an SQLite `INSERT` that handles an existing key. `excluded` is SQLite's name for the new row.
fn sqlite_conflict_clause(table: &SqlTable, columns: &[&str]) -> String {
    let overwrite = |column: &str| format!("{column} = excluded.{column}");
    match table.existing {
        OnConflict::Fail | OnConflict::Replace => String::new(),
        OnConflict::Ignore => " ON CONFLICT DO NOTHING".to_owned(),
        OnConflict::Update(kept) => {
            let changes = assignments(columns, kept, overwrite);
            format!(" ON CONFLICT DO UPDATE SET {changes}")
        }
        OnConflict::UpdateIf(operator, kept) => {
            let changes = assignments(columns, kept, overwrite);
            let name = table.name;
            let is_newer =
                format!("(excluded.epoch, excluded.seq) {operator} ({name}.epoch, {name}.seq)");
            format!(" ON CONFLICT DO UPDATE SET {changes} WHERE {is_newer}")
        }
    }
}

/// Builds the clause of a MySQL `INSERT` that handles an existing key. `VALUES(column)` is the value in the new row.
fn mysql_conflict_clause(dialect: Dialect, table: &SqlTable, columns: &[&str]) -> String {
    let changes = match table.existing {
        OnConflict::Fail | OnConflict::Replace => return String::new(),
        OnConflict::Ignore => {
            // Assigning a column to itself leaves the row as it is. `INSERT IGNORE` would hide other errors too.
            let first = columns.first().copied().unwrap_or_default();
            format!("{first} = {first}")
        }
        OnConflict::Update(kept) => {
            let overwrite = |column: &str| format!("{column} = VALUES({column})");
            assignments(columns, kept, overwrite)
        }
        OnConflict::UpdateIf(operator, kept) => {
            mysql_assignments_if_newer(dialect, columns, kept, operator)
        }
    };
    format!(" ON DUPLICATE KEY UPDATE {changes}")
}

/// Builds assignments that take effect only if the new row is newer. MySQL allows no `WHERE` here, so each assignment
/// needs the comparison. MariaDB keeps its result in a variable, which MySQL has deprecated.
fn mysql_assignments_if_newer(
    dialect: Dialect,
    columns: &[&str],
    kept: &[&str],
    operator: &str,
) -> String {
    let is_newer = format!("(VALUES(epoch), VALUES(seq)) {operator} (epoch, seq)");
    let overwrite_if = |condition: &str, column: &str| {
        format!("{column} = IF({condition}, VALUES({column}), {column})")
    };
    let skipped = [kept, &["epoch", "seq"]].concat();
    let epoch = "epoch = GREATEST(VALUES(epoch), epoch)";
    // Columns are assigned from left to right, and later assignments see the new values.
    if dialect == Dialect::Mariadb {
        let seq = overwrite_if(&format!("@n:={is_newer}"), "seq");
        let others = assignments(columns, &skipped, |column| overwrite_if("@n", column));
        format!("{seq}, {others}, {epoch}")
    } else {
        let others = assignments(columns, &skipped, |column| overwrite_if(&is_newer, column));
        format!("{others}, {}, {epoch}", overwrite_if(&is_newer, "seq"))
    }
}

/// Joins `assign(column)` with commas, for each column that is not in `skipped`.
fn assignments(columns: &[&str], skipped: &[&str], assign: impl Fn(&str) -> String) -> String {
    let changed = columns.iter().filter(|column| !skipped.contains(column));
    let changes: Vec<String> = changed.map(|column| assign(column)).collect();
    changes.join(", ")
}

/// Builds a query that looks up rows by `count` keys, each with the columns of `key`.
///
/// The keys form a derived table named `wanted`, because neither MySQL nor MariaDB does a range scan over a list of
/// composite keys. Its first column, `n`, numbers the keys: it is returned with each row, and is not compared.
/// `CROSS JOIN` and `STRAIGHT_JOIN` make the engine start from the keys, and look each one up in the table.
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
    let wanted = keys_table(engine.choose(Dialect::Sqlite, Dialect::Mysql), key, count);
    match engine {
        Engine::Sqlite => format!(
            "WITH {wanted} SELECT wanted.n, {columns} FROM wanted CROSS JOIN {table} ON {on}"
        ),
        Engine::Mysql => {
            format!("SELECT STRAIGHT_JOIN wanted.n, {columns} FROM {wanted} JOIN {table} ON {on}")
        }
    }
}

/// The variable parts of an `UPDATE` by key. Both refer to a key's columns as `wanted.COLUMN`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpdateClauses<'a> {
    pub(crate) set: &'a str,
    /// The condition that joins a row to its key.
    pub(crate) on: &'a str,
}

/// Builds an `UPDATE` of the rows that `count` keys select.
pub(super) fn update(
    dialect: Dialect,
    table: &SqlTable,
    clauses: UpdateClauses<'_>,
    key: &[SqlColumn],
    count: usize,
) -> String {
    let UpdateClauses { set, on } = clauses;
    let wanted = keys_table(dialect, key, count);
    let table = table.name;
    match dialect {
        Dialect::Sqlite => format!("WITH {wanted} UPDATE {table} SET {set} FROM wanted WHERE {on}"),
        Dialect::Mysql | Dialect::Mariadb => {
            format!("UPDATE {wanted} STRAIGHT_JOIN {table} ON {on} SET {set}")
        }
    }
}

/// Builds the derived table `wanted` with placeholders for `count` keys.
fn keys_table(dialect: Dialect, key: &[SqlColumn], count: usize) -> String {
    let later_row = match dialect {
        Dialect::Sqlite => {
            let keys = placeholder_rows(key.len(), count);
            let names: Vec<&str> = key.iter().map(|(column, _)| *column).collect();
            return format!("wanted({}) AS (VALUES {keys})", names.join(", "));
        }
        Dialect::Mysql => select_key(key, false),
        // A variable has the type of its value.
        Dialect::Mariadb => format!("SELECT {}", vec!["?"; key.len()].join(",")),
    };
    let mut rows = vec![select_key(key, true)];
    rows.resize(count, later_row);
    format!("({}) AS wanted", rows.join(" UNION ALL "))
}

/// Builds a MySQL `SELECT` with a typed placeholder for each column of a key, such as `SELECT CAST(? AS SIGNED) n`. The
/// column names are omitted unless `has_names` is set.
fn select_key(key: &[SqlColumn], has_names: bool) -> String {
    let placeholder = |(column, value): &SqlColumn| {
        let sql_type = match value {
            SqlValue::Int(_) => "SIGNED",
            _ => "CHAR(255)",
        };
        let name = if has_names { *column } else { "" };
        format!("CAST(? AS {sql_type}) {name}")
    };
    let placeholders: Vec<String> = key.iter().map(placeholder).collect();
    format!("SELECT {}", placeholders.join(","))
}

/// Splits a statement into one that assigns its parameters to variables, and one that reads those. `values` is padded to
/// a power of two, so that few distinct assignments are prepared.
///
/// MariaDB copies a statement's text into its binary log with the parameters filled in, and only an administrator can
/// turn that off. The rows are logged too, so their values would be there twice. An assignment is not logged.
pub(super) fn through_variables(text: &str, values: &mut Vec<SqlValue>) -> (String, String) {
    values.resize(values.len().next_power_of_two(), SqlValue::Null);
    let assignments: Vec<String> = (0..values.len())
        .map(|number| format!("@{number:x}=?"))
        .collect();
    let mut parts = text.split('?');
    let mut statement = parts.next().unwrap_or_default().to_owned();
    statement.extend(
        parts
            .enumerate()
            .map(|(number, part)| format!("@{number:x}{part}")),
    );
    (format!("SET {}", assignments.join(",")), statement)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(texts: Vec<&str>) -> Vec<Vec<SqlColumn>> {
        let row = |text: &str| vec![("message_id", text.into()), ("seen_at", 0.into())];
        texts.into_iter().map(row).collect()
    }

    fn sizes(rows: Vec<Vec<SqlColumn>>, padding: Padding) -> Vec<usize> {
        let cut = statements(rows, ROWS_PER_STATEMENT, padding, |row, count| {
            let table = table("t", "testing", OnConflict::Fail);
            insert(Dialect::Sqlite, &table, row, count)
        });
        let size = |(text, values): (String, Vec<SqlValue>)| {
            let rows = text.matches("(?,?)").count();
            assert_eq!(rows * 2, values.len());
            rows
        };
        cut.into_iter().map(size).collect()
    }

    /// Simulates two collectors that each found no newer row and then write in turn.
    #[tokio::test]
    async fn the_conditional_upsert_keeps_the_newer_reading() {
        use sqlx::{AssertSqlSafe, Connection, raw_sql};
        let mut conn = sqlx::SqliteConnection::connect("sqlite::memory:")
            .await
            .unwrap();
        let tables = raw_sql(include_str!("../sql/ha_sqlite.sql"));
        tables.execute(&mut conn).await.unwrap();
        let columns = ["observer", "path", "epoch", "seq", "received_at"];
        let row = columns.map(|column| (column, SqlValue::Null));
        let paths = |order| {
            let existing = OnConflict::UpdateIf(order, &["observer", "path"]);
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
            let text = insert(Dialect::Sqlite, &paths(order), &row, 1);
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

    /// For any number of keys, the update searches an index instead of scanning the table.
    #[tokio::test]
    async fn keyed_updates_use_an_index() {
        use sqlx::{AssertSqlSafe, Connection, Row, raw_sql};

        use crate::write::state::RECORD_LATEST_SAMPLE;
        use crate::write::state::instance_rounds::CONFIRM_INSTANCES;
        let mut conn = sqlx::SqliteConnection::connect("sqlite::memory:")
            .await
            .unwrap();
        let tables = raw_sql(include_str!("../sql/ha_sqlite.sql"));
        tables.execute(&mut conn).await.unwrap();
        let renaming = raw_sql(include_str!("../sql/006_quiet_layout_sqlite.sql"));
        renaming.execute(&mut conn).await.unwrap();
        let columns = [
            "key_observer",
            "key_epoch",
            "first",
            "last",
            "key_meter",
            "key_resource",
            "at",
            "sample_volume",
        ];
        let key = columns.map(|column| (column, SqlValue::Null));
        let whole = "SEARCH ha_state_stored USING COVERING INDEX ix_ha_state_meter (meter=? AND observer=? AND resource_id=?)";
        let of_reporter = "SEARCH ha_state_stored USING PRIMARY KEY (observer=?)";
        for count in [1, 2, 8, 32, ROWS_PER_STATEMENT] {
            for (clauses, expected) in [
                (CONFIRM_INSTANCES, of_reporter),
                (RECORD_LATEST_SAMPLE, whole),
            ] {
                let states = table("ha_state_stored", "testing", OnConflict::Fail);
                let text = update(Dialect::Sqlite, &states, clauses, &key, count);
                let plan = sqlx::query(AssertSqlSafe(format!("EXPLAIN QUERY PLAN {text}")));
                let plan = plan.fetch_all(&mut conn).await.unwrap();
                let plan: Vec<String> = plan.iter().map(|row| row.get("detail")).collect();
                assert_eq!(plan.last().unwrap(), expected, "{plan:?}");
            }
        }
    }

    #[test]
    fn variables_stand_in_for_the_parameters() {
        let table = table("t", "testing", OnConflict::Replace);
        let build_sql = |row: &[SqlColumn], count| insert(Dialect::Mariadb, &table, row, count);
        let (text, mut values) =
            writes(Dialect::Mariadb, rows(vec![""; 3]), REPEAT_ROW, build_sql).remove(0);
        let (assignments, statement) = through_variables(&text, &mut values);
        assert_eq!(assignments, "SET @0=?,@1=?,@2=?,@3=?,@4=?,@5=?,@6=?,@7=?");
        assert_eq!(values.len(), 8);
        assert_eq!(statement, "REPLACE INTO t VALUES(@0,@1),(@2,@3),(@4,@5)");
    }

    #[test]
    fn each_statement_has_a_power_of_two_of_the_rows() {
        for count in [0, 1, 7, 8, 63, 64, 255, 256, 1000, 1537] {
            let sizes = sizes(rows(vec![""; count]), NO_PADDING);
            assert!(sizes.iter().all(|size| size.is_power_of_two()));
            assert_eq!(sizes.iter().sum::<usize>(), count);
        }
    }

    #[test]
    fn nearly_full_statements_are_padded() {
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
            assert_eq!(
                sizes(rows(vec![""; count]), REPEAT_ROW),
                expected,
                "{count}"
            );
        }
    }

    #[test]
    fn multi_row_statements_have_a_bounded_size() {
        let long = "x".repeat(STATEMENT_BYTES_MAX / 8);
        let expected = [[8; 8].as_slice(), &[4, 2, 1]].concat();
        assert_eq!(sizes(rows(vec![long.as_str(); 71]), NO_PADDING), expected);
        let huge = "x".repeat(STATEMENT_BYTES_MAX + 1);
        assert_eq!(
            sizes(rows(vec![huge.as_str(); 9]), NO_PADDING).len(),
            9,
            "a single row is never cut"
        );
    }
}
