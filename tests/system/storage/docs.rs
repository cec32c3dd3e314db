//! Compares the documented tables, columns and types with those of a fresh database.

use std::collections::BTreeMap;

use crate::support::store::{PAGE, Scratch, on_each_engine};

/// The columns of tables with their types, in order.
type Schema = BTreeMap<String, Vec<(String, String)>>;

/// The parts of a text that are in backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Parses the documented schema of one engine. Each documented column belongs to all tables named in the heading above
/// it, unless it is written as `table.column`.
fn documented(is_sqlite: bool) -> Schema {
    let page = include_str!("../../../docs/reference/schema.md");
    let mut schema = Schema::new();
    let mut heading = "";
    for line in page.lines() {
        if line.starts_with('#') {
            heading = line;
        }
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, columns, types, content, _] = cells[..] else {
            continue;
        };
        assert!(!content.is_empty(), "{heading}: {columns} isn't explained");
        let (sqlite, mysql) = types.split_once(" / ").unwrap_or((types, types));
        let kind = if is_sqlite { sqlite } else { mysql };
        for table in code_spans(heading) {
            for column in code_spans(columns) {
                let (owner, column) = column.split_once('.').unwrap_or((table, column));
                if owner == table && kind != "–" {
                    let columns = schema.entry(table.to_owned()).or_default();
                    columns.push((column.to_owned(), kind.to_owned()));
                }
            }
        }
    }
    schema
}

/// Reads the actual schema from the database.
async fn real(scratch: &Scratch) -> Schema {
    let text = if scratch.is_sqlite() {
        "SELECT m.name, c.name, c.type FROM sqlite_master AS m JOIN pragma_table_info(m.name) AS c \
         WHERE m.type = 'table' AND m.name NOT LIKE 'sqlite%' ORDER BY m.name, c.cid"
    } else {
        "SELECT table_name, column_name, upper(column_type) FROM information_schema.columns \
         JOIN information_schema.tables USING (table_schema, table_name) \
         WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' \
         ORDER BY table_name, ordinal_position"
    };
    let mut schema = Schema::new();
    for row in scratch.cells(text).await {
        let [table, column, kind] = [0, 1, 2].map(|cell: usize| row[cell].clone().unwrap());
        // An integer's display width is irrelevant.
        let kind = match kind.split_once('(') {
            Some((integer, _)) if integer.ends_with("INT") => integer.to_owned(),
            _ => kind,
        };
        // These tables are documented under the names of their views.
        let table = table.trim_end_matches("_stored").to_owned();
        schema.entry(table).or_default().push((column, kind));
    }
    schema
}

on_each_engine! {
    async fn every_table_and_column_is_documented(scratch: Scratch) {
        scratch.open().await.close().await;
        let documented = documented(scratch.is_sqlite());
        let mut real = real(&scratch).await;
        real.retain(|table, _| !table.starts_with("event") && !table.starts_with("trait_"));
        let tables = |schema: &Schema| schema.keys().cloned().collect::<Vec<_>>();
        assert_eq!(tables(&documented), tables(&real));
        for (table, columns) in real {
            assert_eq!(documented[&table], columns, "{table}");
        }
    }
}

on_each_engine! {
    async fn every_column_of_ha_present_is_documented(scratch: Scratch) {
        scratch.open().await.close().await;
        let (_, section) = PAGE.split_once("## Current state").unwrap();
        let (table, _) = section.split_once("```sql").unwrap();
        let rows = table.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
        let documented: Vec<&str> = rows.flat_map(|(columns, _)| columns.split("`, `")).collect();
        let text = if scratch.is_sqlite() {
            "SELECT name FROM pragma_table_info('ha_present')"
        } else {
            "SELECT column_name FROM information_schema.columns WHERE table_schema = DATABASE() \
             AND table_name = 'ha_present' ORDER BY ordinal_position"
        };
        assert_eq!(scratch.query_lines(text).await, documented);
    }
}
