//! Reads the rows of a CSV file with a header, or a list with one address per line.
//!
//! Each row describes one BMC, and becomes an entry in the [`ImportBuilder`], which validates and collects the devices.
//! A setting is one value of a device, such as `ip` or `password`. `choices` are the columns that the operator has
//! selected.
//!
//! Pure: no I/O and no clock.

use ha_support::text::counted;

use super::builder::ImportBuilder;
use super::columns::{Choices, Column, Header, describe_found_columns, without_decimals};
use super::entry::Entry;
use super::layout::{self, Layout};
use super::records::Record;
use crate::problem::Problem;

/// What people and exports write in a cell that has no value.
const NO_VALUE: [&str; 8] = [
    "-", "\u{2013}", "\u{2014}", "n/a", "#n/a", "none", "null", "tbd",
];

/// The settings that are whole numbers, which a spreadsheet may export with decimals.
const NUMERIC_SETTINGS: [&str; 5] = [
    "ipport",
    "cipher",
    "target",
    "target_address",
    "target_channel",
];

/// What a spreadsheet writes for a cell that it took for a formula.
const FORMULA_ERRORS: [&str; 5] = ["#NAME?", "#REF!", "#VALUE!", "#N/A", "#ERROR!"];

pub(super) fn read(
    header: &Header<'_>,
    choices: &Choices<'_>,
    builder: &mut ImportBuilder,
) -> Result<(), Problem> {
    builder.record_format(format!("a table with its header on line {}", header.line));
    let layout = layout::choose(header, choices, builder)?;
    // A password may start with `#`, so a table whose first column holds passwords has no comments.
    let is_password_first = layout
        .get("password")
        .is_some_and(|column| column.index == 0);
    // An address column such as `redfish_address` also determines the protocol.
    let is_redfish = layout
        .get("ip")
        .is_some_and(|column| column.title.contains_any("redfish"));

    let mut rows = header.rows.clone();
    let mut comments = 0_usize;
    loop {
        rows.skip_empty_lines();
        if rows.is_at_end() {
            break;
        }
        // A table that was copied from Markdown may still have its code fences.
        if rows.rest.starts_with("```") {
            rows.skip_line();
            continue;
        }
        if rows.rest.starts_with('#') && !is_password_first {
            comments += 1;
            rows.skip_line();
            continue;
        }
        let record = rows.read(header.columns.len())?;
        // Exports that were joined repeat their header.
        if repeats_header(&record, header) || is_blank(&record) {
            continue;
        }
        let mut entry = entry_from_row(&record, &layout)?;
        if is_redfish {
            entry.set_implied("agent", "redfish");
        }
        builder.add(entry)?;
    }
    if comments > 0 {
        builder.note(format!("ignored {} after a #", counted(comments, "line")));
    }
    Ok(())
}

fn repeats_header(record: &Record<'_>, header: &Header<'_>) -> bool {
    let cells = record.cells.iter().map(|cell| cell.trim());
    cells.eq(header.columns.iter().map(|column| column.name.as_str()))
}

fn is_blank(record: &Record<'_>) -> bool {
    record.cells.iter().all(|cell| cell.trim().is_empty())
}

/// Converts one row to an entry. Placeholders such as `n/a` count as empty, except in the user name and password.
fn entry_from_row<'a>(record: &'a Record<'_>, layout: &Layout<'a>) -> Result<Entry<'a>, Problem> {
    let mut entry = Entry::new(record.line);
    for (&setting, &column) in layout {
        let cell = record.cells.get(column.index).map_or("", |cell| &**cell);
        check_cell(setting, column, cell).map_err(|fault| Problem::at(record.line, fault))?;

        let mut value = cell.trim();
        if NUMERIC_SETTINGS.contains(&setting) {
            value = without_decimals(value);
        }
        // A login may really be a word such as `none`.
        let is_login = matches!(setting, "password" | "username");
        let is_placeholder = NO_VALUE.iter().any(|word| word.eq_ignore_ascii_case(value));
        if is_login || !is_placeholder {
            entry.set(setting, &column.name, value);
        }
    }
    // A table may also list equipment that has no BMC, which is skipped. A row with a login but no address is a
    // mistake instead, so it is kept and fails validation later.
    let has_login = entry.get("username").is_some() || entry.get("password").is_some();
    if entry.get("ip").is_none() && !has_login {
        entry.skip("no BMC address");
    }
    Ok(entry)
}

/// Refuses a cell whose value is probably not what the operator meant.
fn check_cell(setting: &str, column: &Column, cell: &str) -> Result<(), String> {
    let value = cell.trim();
    if value.contains('\n') {
        return Err(format!("the cell of {} has a line break", column.name));
    }
    if setting == "password" && value != cell {
        return Err("the password begins or ends with a space; remove the space".to_owned());
    }
    if matches!(setting, "password" | "username") && is_mangled_by_spreadsheet(value) {
        return Err(format!(
            "a spreadsheet has turned the {setting} into a number or a formula; format its column as text"
        ));
    }
    Ok(())
}

/// Whether the text is a formula's error, or a long number that was rounded to one such as `1.23457E+11`.
fn is_mangled_by_spreadsheet(text: &str) -> bool {
    let is_rounded = text.contains("E+") && text.replace(',', ".").parse::<f64>().is_ok();
    is_rounded || FORMULA_ERRORS.contains(&text)
}

/// Reads a list with one address per line, in which `#` starts a comment.
pub(super) fn read_addresses(text: &str, builder: &mut ImportBuilder) -> Result<(), Problem> {
    builder.record_format("a list of addresses");
    for (line, row) in (1..).zip(text.lines()) {
        let address = row.split_once('#').map_or(row, |(before, _)| before).trim();
        if address.is_empty() || address.starts_with("```") {
            continue;
        }
        // Both an INI section and an IPv6 address may start with a bracket, but the address has at least two colons.
        let is_section = address.starts_with('[') && address.matches(':').count() < 2;
        if is_section || address.contains([' ', '\t', ',', ';', '=', '|']) {
            let message = "expected one BMC address; a table needs a header with the column address, or \
                           --column address=TITLE, and an INI inventory must go through ansible-inventory --list";
            let column_list = describe_found_columns(text);
            return Err(Problem::at(line, format!("{message}{column_list}")));
        }
        let mut entry = Entry::new(line);
        entry.set("ip", "each line", address);
        builder.add(entry)?;
    }
    Ok(())
}
