//! Reads the rows of a CSV file with a header, or a list with one address per line.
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

pub(super) fn read(
    header: &Header<'_>,
    choices: &Choices<'_>,
    ledger: &mut Ledger,
) -> Result<(), Problem> {
    ledger.format(format!("a table with its header on line {}", header.line));
    let layout = header.layout(choices, ledger)?;
    let used = layout.iter();
    let used = used.filter_map(|(name, index)| Some((*name, *index, header.columns.get(*index)?)));
    let used = Vec::from_iter(used);
    let has_comments = layout.get("password") != Some(&0);
    let is_redfish = used
        .iter()
        .any(|it| it.0 == "ip" && it.2.title.mentions("redfish"));
    let (mut rows, mut comments) = (header.rows.clone(), 0_usize);
    while rows.skip_empty() {
        if rows.rest.starts_with("```") || (has_comments && rows.rest.starts_with('#')) {
            comments += usize::from(rows.rest.starts_with('#'));
            rows.skip_line();
            continue;
        }
        let record = rows.read(header.columns.len())?;
        let cells = || record.cells.iter().map(|it| it.trim());
        // Exports that were joined repeat their header.
        let is_header = cells().eq(header.columns.iter().map(|it| &*it.name));
        if !is_header && cells().any(|it| !it.is_empty()) {
            let mut entry = entry(&record, &used)?;
            if is_redfish {
                entry.imply("agent", "redfish");
            }
            ledger.add(entry)?;
        }
    }
    if comments > 0 {
        ledger.note(format!("ignored {} after a #", counted(comments, "line")));
    }
    Ok(())
}

fn entry<'a>(
    record: &'a Record<'_>,
    used: &[(&'static str, usize, &'a Column)],
) -> Result<Entry<'a>, Problem> {
    let mut entry = Entry::new(record.line);
    for &(name, index, column) in used {
        let cell = record.cells.get(index).map_or("", |it| &**it);
        let value = cell.trim();
        let fault = match name {
            _ if value.contains('\n') => format!("the cell of {} has a line break", column.name),
            "password" if value != cell => {
                "the password begins or ends with a space; remove the space".to_owned()
            }
            "password" | "username" if is_rewritten(value) => format!(
                "a spreadsheet has turned the {name} into a number or a formula; format its column as text"
            ),
            _ => {
                let is_number = matches!(
                    name,
                    "ipport" | "cipher" | "target" | "target_address" | "target_channel"
                );
                let value = if is_number {
                    without_decimals(value)
                } else {
                    value
                };
                let is_opaque = matches!(name, "password" | "username");
                if is_opaque || !NO_VALUE.iter().any(|it| it.eq_ignore_ascii_case(value)) {
                    entry.set(name, &column.name, value);
                }
                continue;
            }
        };
        return Err(Problem::at(record.line, fault));
    }
    // An inventory also lists equipment that has no BMC. A row with a login but no address is a mistake.
    if ["ip", "username", "password"]
        .iter()
        .all(|it| entry.get(it).is_none())
    {
        entry.skip("no BMC address");
    }
    Ok(entry)
}

/// Whether the text is a formula's error, or a long number that was rounded to one such as `1.23457E+11`.
fn is_rewritten(text: &str) -> bool {
    let is_rounded = text.contains("E+") && text.replace(',', ".").parse::<f64>().is_ok();
    is_rounded || FORMULA_ERRORS.contains(&text)
}

pub(super) fn read_addresses(text: &str, ledger: &mut Ledger) -> Result<(), Problem> {
    ledger.format("a list of addresses");
    for (line, row) in (1..).zip(text.lines()) {
        let address = row.split_once('#').map_or(row, |it| it.0).trim();
        if address.is_empty() || address.starts_with("```") {
            continue;
        }
        let is_section = address.starts_with('[') && !address.contains("::");
        let is_section = is_section && address.matches(':').count() < 2;
        if is_section || address.contains([' ', '\t', ',', ';', '=', '|']) {
            let message = "expected one BMC address; a table needs a header with the column address, or \
                           --column address=TITLE, and an INI inventory must go through ansible-inventory --list";
            let found = found_columns(text);
            return Err(Problem::at(line, format!("{message}{found}")));
        }
        let mut entry = Entry::new(line);
        entry.set("ip", "each line", address);
        ledger.add(entry)?;
    }
    Ok(())
}
