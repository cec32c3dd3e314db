//! Prints a command's result as JSON or as a table that fits the terminal.

use std::io::{self, IsTerminal};

use ha_support::printer::TableOptions;
use ha_support::text::json;
use serde::Serialize;

use crate::DaemonError;
use crate::output;

/// The table width, in columns, if the terminal's width is unknown.
const WIDTH_DEFAULT: usize = 100;

/// The output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// One JSON document.
    Json,
}

/// Prints a command's result to stdout in the chosen format.
pub fn print_result(
    format: Format,
    value: &impl Serialize,
    table: impl FnOnce(&TableOptions) -> String,
) -> Result<(), DaemonError> {
    match format {
        Format::Table => output::write(&table(&table_options())),
        Format::Json => output::write_json(value),
    }
}

/// Renders a value as human-readable JSON, or as a table sized for stdout.
pub fn text(
    format: Format,
    value: &impl Serialize,
    table: impl FnOnce(&TableOptions) -> String,
) -> Result<String, DaemonError> {
    match format {
        Format::Table => Ok(table(&table_options())),
        Format::Json => json(value).map_err(|error| DaemonError::failed("writing JSON", error)),
    }
}

/// Returns the width and colour setting for tables on stdout.
pub fn table_options() -> TableOptions {
    TableOptions {
        width: terminal_width(),
        colour: io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none(),
    }
}

/// The width of stdout in columns: `COLUMNS` if it is a number, otherwise the size of the terminal or a default.
fn terminal_width() -> usize {
    if let Ok(columns) = std::env::var("COLUMNS")
        && let Ok(columns) = columns.parse()
    {
        return columns;
    }
    match terminal_size::terminal_size() {
        Some((width, _)) => usize::from(width.0),
        None => WIDTH_DEFAULT,
    }
}
