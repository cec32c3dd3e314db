//! Renders query results page by page as a table, JSON or CSV.
//!
//! Control characters in stored data never reach the terminal.
//!
//! Pure: no I/O and no clock.

use comfy_table::{ColumnConstraint, LineStyle, Table, Width, presets};
use ha_model::query::Row;
use ha_support::text::{escaped, printable, sanitize};
use serde_json::Value;

use super::Column;

/// The output format of a history query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A human-readable table.
    Table,
    /// One JSON array.
    Json,
    /// CSV with a header line.
    Csv,
}

/// Renders a query result incrementally, page by page.
#[derive(Debug)]
pub struct Answer {
    format: Format,
    columns: &'static [Column],
    is_terminal: bool,
    /// The least width of each column of a table: the greatest that an earlier page needed.
    widths: Vec<u16>,
    /// The line that ends a table.
    bottom_border: String,
    rows_rendered: u64,
}

impl Answer {
    /// Creates a renderer for these columns. Control characters in CSV are replaced only for a terminal.
    pub fn new(format: Format, columns: &'static [Column], is_terminal: bool) -> Self {
        Answer {
            format,
            columns,
            is_terminal,
            widths: Vec::new(),
            bottom_border: String::new(),
            rows_rendered: 0,
        }
    }

    /// Renders a page of rows, preceded by the header if it is the first. Each row has a value for every column.
    pub fn rows(&mut self, rows: &[Row]) -> String {
        if rows.is_empty() {
            return String::new();
        }
        self.page(rows)
    }

    /// Renders the text that follows the last row.
    pub fn end(&mut self) -> String {
        // An empty result still needs its header.
        let header = if self.rows_rendered == 0 {
            self.page(&[])
        } else {
            String::new()
        };
        let footer = match self.format {
            Format::Table => &self.bottom_border,
            Format::Json if self.rows_rendered > 0 => "\n]\n",
            Format::Json => "]\n",
            Format::Csv => "",
        };
        header + footer
    }

    fn page(&mut self, rows: &[Row]) -> String {
        let is_first = self.rows_rendered == 0;
        self.rows_rendered += rows.len() as u64;
        match self.format {
            Format::Table => self.table_page(rows, is_first),
            Format::Json => {
                let lines = rows.iter().map(|row| format!("\n{}", self.json_row(row)));
                let start = if is_first { "[" } else { "," };
                start.to_owned() + &Vec::from_iter(lines).join(",")
            }
            Format::Csv => {
                let names = Vec::from_iter(self.columns.iter().map(|column| column.name));
                let header = is_first.then(|| names.join(",") + "\n");
                let lines = rows.iter().map(|row| self.csv_row(row));
                header.into_iter().chain(lines).collect()
            }
        }
    }

    /// Renders rows as a part of one table, which has the look of the Ceilometer client's.
    fn table_page(&mut self, rows: &[Row], is_first: bool) -> String {
        let rule = LineStyle::new('+', '-', '+', '+');
        let at_least = |width: &u16| ColumnConstraint::LowerBoundary(Width::Fixed(*width));
        let mut table = Table::new();
        table
            .load_style(presets::ASCII_FULL_CONDENSED.header_separator(rule))
            .set_header(self.columns.iter().filter_map(|column| column.heading))
            .add_rows(rows.iter().map(|row| self.table_cells(row)))
            .set_constraints(self.widths.iter().map(at_least));
        let mut lines: Vec<String> = table.lines().map(|line| line + "\n").collect();
        self.bottom_border = lines.pop().unwrap_or_default();
        let columns = self.bottom_border.trim_end().trim_matches('+').split('+');
        self.widths = columns
            .map(|dashes| dashes.len().try_into().unwrap_or(u16::MAX))
            .collect();
        let header_lines = if is_first { 0 } else { 3 };
        lines.into_iter().skip(header_lines).collect()
    }

    /// Returns a row's cells for the columns that tables show.
    fn table_cells(&self, row: &Row) -> Vec<String> {
        self.columns
            .iter()
            .zip(row)
            .filter(|(column, _)| column.heading.is_some())
            .map(|(_, value)| printable(&format_value(value)))
            .collect()
    }

    fn json_row(&self, row: &Row) -> String {
        let fields = self
            .columns
            .iter()
            .zip(row)
            .map(|(column, value)| match value {
                // Metadata is stored as JSON text. If another program stored invalid JSON, output it as a string.
                Value::String(text) if column.name.ends_with("metadata") => {
                    let metadata = serde_json::from_str(text).unwrap_or_else(|_| value.clone());
                    format!("\"{}\": {metadata}", column.name)
                }
                _ => format!("\"{}\": {value}", column.name),
            });
        let fields: Vec<String> = fields.collect();
        let object = format!("{{{}}}", fields.join(", "));
        escaped(&object)
    }

    fn csv_row(&self, row: &Row) -> String {
        let cells = row.iter().map(|value| match value {
            Value::Null => String::new(),
            Value::String(text) if self.is_terminal => quote_csv(&defuse(&sanitize(text))),
            Value::String(text) => quote_csv(&defuse(text)),
            other => quote_csv(&escaped(&other.to_string())),
        });
        cells.collect::<Vec<_>>().join(",") + "\n"
    }
}

/// Formats a value as the Ceilometer client does.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::String(text) => text.clone(),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| format!("{name}={}", format_value(value)));
            fields.collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}

/// Puts an apostrophe before a text that a spreadsheet would take for a formula.
fn defuse(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']);
    let apostrophe = if is_formula { "'" } else { "" };
    format!("{apostrophe}{text}")
}

/// Quotes a CSV field according to RFC 4180. An empty string is quoted, to distinguish it from null.
fn quote_csv(text: &str) -> String {
    if text.is_empty() || text.contains(['"', ',', ';', '\t', '\r', '\n']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;
    use proptest::prelude::*;
    use serde_json::json;

    use super::super::{METERS, STATISTICS};
    use super::*;

    fn meter(name: &str, resource: &str) -> Row {
        let text = |text: &str| Value::from(text);
        vec![
            text(name),
            text("gauge"),
            text(""),
            text(resource),
            Value::Null,
            Value::Null,
            text("openstack"),
        ]
    }

    fn all(format: Format, is_terminal: bool, rows: &[Row]) -> String {
        let mut answer = Answer::new(format, METERS, is_terminal);
        let text = answer.rows(rows);
        text + &answer.end()
    }

    #[test]
    fn table_format_matches_the_ceilometer_client() {
        let rows = [meter("storage_connectivity", "node-1"), meter("x", "żółw")];
        assert_eq!(
            all(Format::Table, true, &rows),
            "\
+----------------------+-------+------+-------------+---------+------------+
| Name                 | Type  | Unit | Resource ID | User ID | Project ID |
+----------------------+-------+------+-------------+---------+------------+
| storage_connectivity | gauge |      | node-1      | None    | None       |
| x                    | gauge |      | żółw        | None    | None       |
+----------------------+-------+------+-------------+---------+------------+
"
        );
    }

    #[test]
    fn paged_output_equals_unpaged_output() {
        let rows = [meter("a-wide-name", "x"), meter("b", "y"), meter("c", "z")];
        for format in [Format::Table, Format::Json, Format::Csv] {
            let whole = all(format, false, &rows);
            let mut answer = Answer::new(format, METERS, false);
            let mut paged = String::new();
            for row in &rows {
                paged.push_str(&answer.rows(std::slice::from_ref(row)));
            }
            paged.push_str(&answer.end());
            assert_eq!(paged, whole);
        }
        assert_eq!(all(Format::Json, false, &[]), "[]\n");
    }

    #[test]
    fn json_has_the_names_and_types_of_the_api() {
        let at = UtcTime::from_unix_micros(1_462_330_921_000_000);
        let row = vec![
            60.into(),
            at.into(),
            at.into(),
            json!({ "resource_id": "node-1" }),
            "ratio".into(),
            1.0.into(),
            0.0.into(),
            0.1.into(),
            f64::INFINITY.into(),
            2.into(),
            30.0.into(),
            Value::Null,
            Value::Null,
        ];
        let mut answer = Answer::new(Format::Json, STATISTICS, false);
        let text = answer.rows(&[row]) + &answer.end();
        assert_eq!(
            text,
            "[\n{\"period\": 60, \"period_start\": \"2016-05-04T03:02:01.000000\", \
             \"period_end\": \"2016-05-04T03:02:01.000000\", \
             \"groupby\": {\"resource_id\":\"node-1\"}, \"unit\": \"ratio\", \"max\": 1.0, \
             \"min\": 0.0, \"avg\": 0.1, \"sum\": null, \"count\": 2, \"duration\": 30.0, \
             \"duration_start\": null, \"duration_end\": null}\n]\n"
        );
    }

    /// Parses one RFC 4180 record.
    fn unquoted(text: &str) -> Vec<Option<String>> {
        let mut fields = Vec::new();
        let mut field: Option<String> = None;
        let mut is_quoted = false;
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '"' if is_quoted && characters.peek() == Some(&'"') => {
                    characters.next();
                    field.get_or_insert_default().push('"');
                }
                '"' => {
                    is_quoted = !is_quoted;
                    field.get_or_insert_default();
                }
                ',' | '\n' if !is_quoted => fields.push(field.take()),
                _ => field.get_or_insert_default().push(character),
            }
        }
        fields
    }

    proptest! {
        #[test]
        fn csv_and_json_round_trip_any_string(name in any::<String>(), resource in any::<String>()) {
            let row = meter(&name, &resource);
            let csv = all(Format::Csv, false, std::slice::from_ref(&row));
            let line = csv.split_once('\n').unwrap().1;
            let read: Row = unquoted(line).into_iter().map(Value::from).collect();
            prop_assert_eq!(&read, &meter(&defuse(&name), &defuse(&resource)));
            let json = all(Format::Json, false, std::slice::from_ref(&row));
            let json: Value = serde_json::from_str(&json).unwrap();
            prop_assert_eq!(json[0]["name"].as_str(), Some(name.as_str()));
            prop_assert_eq!(json[0]["resource_id"].as_str(), Some(resource.as_str()));
        }

        #[test]
        fn terminal_output_contains_no_control_characters(name in "(\\PC|[\u{0}-\u{9f}\u{202e}\u{feff}])*") {
            let mut row = meter(&name, "x");
            row[6] = json!({ "k": name });
            for format in [Format::Table, Format::Json, Format::Csv] {
                let text = all(format, true, std::slice::from_ref(&row));
                let shown = text.replace('\n', "");
                prop_assert_eq!(sanitize(&shown), shown);
            }
        }
    }
}
