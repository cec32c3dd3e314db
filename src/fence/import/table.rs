//! Reads the rows of a CSV file with a header, or a list with one address per line.
//!
//! Each row describes one BMC, and becomes an entry in the ledger, which validates and collects the devices. A setting
//! is one value of a device, such as `ip` or `password`. `choices` are the columns that the operator has selected.
//!
//! Pure: no I/O and no clock.

use ha_support::text::counted;

use super::columns::{Choices, Column, Header, found_columns, without_decimals};
use super::entry::Entry;
use super::ledger::Ledger;
use super::records::Record;
use crate::problem::Problem;

/// What people and exports write in a cell that has no value.
const NO_VALUE: [&str; 8] = [
    "-", "\u{2013}", "\u{2014}", "n/a", "#n/a", "none", "null", "tbd",
];

/// What a spreadsheet writes for a cell that it took for a formula.
const FORMULA_ERRORS: [&str; 5] = ["#NAME?", "#REF!", "#VALUE!", "#N/A", "#ERROR!"];

/// A column that holds a setting.
struct UsedColumn<'a> {
    setting: &'static str,
    index: usize,
    column: &'a Column,
}

pub(super) fn read(
    header: &Header<'_>,
    choices: &Choices<'_>,
    ledger: &mut Ledger,
) -> Result<(), Problem> {
    ledger.record_format(format!("a table with its header on line {}", header.line));
    let layout = header.layout(choices, ledger)?;
    let mut used = Vec::new();
    for (&setting, &index) in &layout {
        if let Some(column) = header.columns.get(index) {
            used.push(UsedColumn {
                setting,
                index,
                column,
            });
        }
    }
    // A password in the first column may start with `#`.
    let is_password_first = layout.get("password") == Some(&0);
    let is_redfish = used
        .iter()
        .any(|used| used.setting == "ip" && used.column.title.mentions("redfish"));

    let mut rows = header.rows.clone();
    let mut comments = 0_usize;
    while rows.skip_empty() {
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
        let mut entry = entry_from_row(&record, &used)?;
        if is_redfish {
            entry.imply("agent", "redfish");
        }
        ledger.add(entry)?;
    }
    if comments > 0 {
        ledger.note(format!("ignored {} after a #", counted(comments, "line")));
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
fn entry_from_row<'a>(
    record: &'a Record<'_>,
    used: &[UsedColumn<'a>],
) -> Result<Entry<'a>, Problem> {
    let mut entry = Entry::new(record.line);
    for &UsedColumn {
        setting,
        index,
        column,
    } in used
    {
        let cell = record.cells.get(index).map_or("", |cell| &**cell);
        check_cell(setting, column, cell).map_err(|fault| Problem::at(record.line, fault))?;

        let mut value = cell.trim();
        if matches!(
            setting,
            "ipport" | "cipher" | "target" | "target_address" | "target_channel"
        ) {
            value = without_decimals(value);
        }
        // A login may really be a word such as `none`.
        let is_login = matches!(setting, "password" | "username");
        let is_placeholder = NO_VALUE.iter().any(|word| word.eq_ignore_ascii_case(value));
        if is_login || !is_placeholder {
            entry.set(setting, &column.name, value);
        }
    }
    // An inventory also lists equipment that has no BMC. A row with a login but no address is a mistake.
    if ["ip", "username", "password"]
        .iter()
        .all(|setting| entry.get(setting).is_none())
    {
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

pub(super) fn read_addresses(text: &str, ledger: &mut Ledger) -> Result<(), Problem> {
    ledger.record_format("a list of addresses");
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
            let column_list = found_columns(text);
            return Err(Problem::at(line, format!("{message}{column_list}")));
        }
        let mut entry = Entry::new(line);
        entry.set("ip", "each line", address);
        ledger.add(entry)?;
    }
    Ok(())
}
