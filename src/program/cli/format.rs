//! Prints a command's result as JSON or as a table that fits the terminal.

use std::io::{self, IsTerminal};

use serde::Serialize;

use super::output;
use crate::program::DaemonError;
use crate::status::TableOptions;
use crate::status::text::json;

/// Columns where the terminal doesn't say.
const WIDTH_DEFAULT: usize = 100;

/// How to show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Table,
    /// One JSON document.
    Json,
}

/// Shows a value on stdout.
pub(crate) fn answer(
    format: Format,
    value: &impl Serialize,
    table: impl FnOnce(&TableOptions) -> String,
) -> Result<(), DaemonError> {
    output::write(&text(format, value, table)?)
}

/// A value as a document that people can read too, or as a table that is drawn for stdout.
pub(crate) fn text(
    format: Format,
    value: &impl Serialize,
    table: impl FnOnce(&TableOptions) -> String,
) -> Result<String, DaemonError> {
    match format {
        Format::Table => Ok(table(&table_options())),
        Format::Json => json(value).map_err(|error| DaemonError::failed("writing JSON", error)),
    }
}

/// How a table is drawn on stdout.
pub(crate) fn table_options() -> TableOptions {
    TableOptions {
        width: width(),
        colour: io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none(),
    }
}

fn width() -> usize {
    let columns = std::env::var("COLUMNS").ok();
    let columns = columns.and_then(|columns| columns.parse().ok());
    let terminal = || terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    columns.or_else(terminal).unwrap_or(WIDTH_DEFAULT)
}
