//! Renders query results page by page as a table, JSON or CSV.
//!
//! Control characters in stored data never reach the terminal.
//!
//! Pure: no I/O and no clock.

use serde_json::Value;

use super::{Column, Row};
use crate::status::text::{columns as width_of, escaped, harmless, pad_right, printable};

/// How to show answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// For people.
    Table,
    /// For programs: one JSON list.
    Json,
    /// For spreadsheets: a line of names, then a line for each answer.
    Csv,
}

/// An answer on its way out.
#[derive(Debug)]
pub struct Answer {
    format: Format,
    columns: &'static [Column],
    is_terminal: bool,
    /// What a table's columns need; those of the first page's rows.
    widths: Vec<usize>,
    /// How many rows have gone out.
    count: u64,
}

impl Answer {
    /// An answer with these columns. CSV is as it is in the database unless a terminal reads it.
    pub fn new(format: Format, columns: &'static [Column], is_terminal: bool) -> Self {
        Answer {
            format,
            columns,
            is_terminal,
            widths: Vec::new(),
            count: 0,
        }
    }

    /// Some more rows, each with a value for every column.
    pub fn rows(&mut self, rows: &[Row]) -> String {
        let mut text = match self.count {
            0 if !rows.is_empty() => self.begin(rows),
            _ => String::new(),
        };
        for row in rows {
            text += &match self.format {
                Format::Table => self.line(&self.cells(row)),
                Format::Json if self.count == 0 => format!("\n{}", self.json_row(row)),
                Format::Json => format!(",\n{}", self.json_row(row)),
                Format::Csv => self.csv_row(row),
            };
            self.count += 1;
        }
        text
    }

    /// What comes behind the last row.
    pub fn end(&mut self) -> String {
        let begin = match self.count {
            0 => self.begin(&[]),
            _ => String::new(),
        };
        begin
            + &match self.format {
                Format::Table => self.rule(),
                Format::Json if self.count > 0 => "\n]\n".to_owned(),
                Format::Json => "]\n".to_owned(),
                Format::Csv => String::new(),
            }
    }

    fn begin(&mut self, rows: &[Row]) -> String {
        match self.format {
            Format::Table => {
                let headings = self.columns.iter().filter_map(|column| column.heading);
                let headings: Vec<String> = headings.map(str::to_owned).collect();
                self.widths = headings.iter().map(|heading| width_of(heading)).collect();
                for row in rows {
                    let cells = self.cells(row);
                    for (width, cell) in self.widths.iter_mut().zip(cells) {
                        *width = width_of(&cell).max(*width);
                    }
                }
                format!("{rule}{}{rule}", self.line(&headings), rule = self.rule())
            }
            Format::Json => "[".to_owned(),
            Format::Csv => {
                let names: Vec<&str> = self.columns.iter().map(|column| column.name).collect();
                names.join(",") + "\n"
            }
        }
    }

    /// What a table shows of a row.
    fn cells(&self, row: &Row) -> Vec<String> {
        let cells = self.columns.iter().zip(row);
        let shown = cells.filter(|(column, _)| column.heading.is_some());
        shown.map(|(_, value)| printable(&plain(value))).collect()
    }

    fn rule(&self) -> String {
        let dashes: Vec<String> = self.widths.iter().map(|w| "-".repeat(w + 2)).collect();
        format!("+{}+\n", dashes.join("+"))
    }

    fn line(&self, cells: &[String]) -> String {
        let cells = cells.iter().zip(&self.widths);
        let cells: Vec<String> = cells.map(|(text, width)| pad_right(text, *width)).collect();
        format!("| {} |\n", cells.join(" | "))
    }

    fn json_row(&self, row: &Row) -> String {
        let fields = self.columns.iter().zip(row);
        let fields = fields.map(|(column, value)| match value {
            // The database has metadata as a text of JSON. One that is none, as another program wrote it, stays a text.
            Value::String(text) if column.name.ends_with("metadata") => {
                let metadata = serde_json::from_str(text).unwrap_or_else(|_| value.clone());
                format!("\"{}\": {metadata}", column.name)
            }
            _ => format!("\"{}\": {value}", column.name),
        });
        escaped(&format!("{{{}}}", fields.collect::<Vec<_>>().join(", ")))
    }

    fn csv_row(&self, row: &Row) -> String {
        let cells = row.iter().map(|value| match value {
            Value::Null => String::new(),
            Value::String(text) if self.is_terminal => quoted(&harmless(text)),
            Value::String(text) => quoted(text),
            other => quoted(&escaped(&other.to_string())),
        });
        cells.collect::<Vec<_>>().join(",") + "\n"
    }
}

/// A value as Ceilometer's client shows it.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "None".to_owned(),
        Value::String(text) => text.clone(),
        Value::Object(fields) => {
            let fields = fields.iter();
            let fields = fields.map(|(name, value)| format!("{name}={}", plain(value)));
            fields.collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}

/// A field of CSV after RFC 4180. An empty text has quotes, nothing at all has none.
fn quoted(text: &str) -> String {
    if text.is_empty() || text.contains(['"', ',', '\r', '\n']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{METERS, STATISTICS};
    use super::*;
    use crate::model::UtcTime;
    use proptest::prelude::*;
    use serde_json::json;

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
    fn a_table_is_that_of_ceilometers_client() {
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
    fn pages_make_one_answer() {
        let rows = [meter("a", "x"), meter("b", "y"), meter("c", "z")];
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

    /// Reads one line of RFC 4180.
    fn unquoted(text: &str) -> Vec<Option<String>> {
        let (mut fields, mut field, mut is_quoted) = (Vec::new(), None::<String>, false);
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
        fn csv_and_json_give_every_text_back(name in any::<String>(), resource in any::<String>()) {
            let row = meter(&name, &resource);
            let csv = all(Format::Csv, false, std::slice::from_ref(&row));
            let line = csv.split_once('\n').unwrap().1;
            let read: Row = unquoted(line).into_iter().map(Value::from).collect();
            prop_assert_eq!(&read, &row);
            let json = all(Format::Json, false, std::slice::from_ref(&row));
            let json: Value = serde_json::from_str(&json).unwrap();
            prop_assert_eq!(json[0]["name"].as_str(), Some(name.as_str()));
            prop_assert_eq!(json[0]["resource_id"].as_str(), Some(resource.as_str()));
        }

        #[test]
        fn nothing_that_a_terminal_obeys_comes_out(name in "(\\PC|[\u{0}-\u{9f}\u{202e}\u{feff}])*") {
            let mut row = meter(&name, "x");
            row[6] = json!({ "k": name });
            for format in [Format::Table, Format::Json, Format::Csv] {
                let text = all(format, true, std::slice::from_ref(&row));
                let shown = text.replace('\n', "");
                prop_assert_eq!(harmless(&shown), shown);
            }
        }
    }
}
