//! Decides which column of a table of BMCs holds which setting, such as `ip`, `username` or `host`.
//!
//! Several columns may fit one setting, as `IP` and `iLO IP` do. The column with the highest [`Rank`] is then used. If
//! a column might describe something other than the BMC, such as the host itself or a PDU, the table is refused, and
//! the operator must choose with `--column`.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::builder::ImportBuilder;
use super::columns::{Choices, Column, Header, column_flag_key, is_ip_address, without_decimals};
use super::records::Record;
use super::titles::Rank;
use crate::problem::Problem;

/// Maximum number of rows that are read to judge a column by its values.
const SAMPLE_ROWS_MAX: usize = 20;

/// The lowest port on which a BMC is likely to listen, which is HTTP's. A column `port` with lower numbers probably
/// holds the numbers of NICs, PDU outlets or switch ports.
const SERVICE_PORT_MIN: u16 = 80;

/// The column that holds each setting.
pub(super) type Layout<'a> = BTreeMap<&'static str, &'a Column>;

/// Chooses the columns, and notes for the operator those that are ignored. Fails if the table can be read in two ways.
pub(super) fn choose<'a>(
    header: &'a Header<'_>,
    choices: &Choices<'_>,
    builder: &mut ImportBuilder,
) -> Result<Layout<'a>, Problem> {
    let problem = |message: String| Problem::at(header.line, message);
    header.check_choices(choices).map_err(problem)?;
    let layout = highest_ranked_columns(header).map_err(problem)?;

    let ignored: Vec<&Column> = header
        .columns
        .iter()
        .filter(|column| !layout.values().any(|used| used.index == column.index))
        .collect();
    if let Some(address) = layout.get("ip") {
        check_address_is_of_bmc(header, address, &ignored).map_err(problem)?;
    }
    if let Some(port) = layout.get("ipport") {
        check_port_is_of_bmc(port, &ignored).map_err(problem)?;
        check_port_values(header, port).map_err(problem)?;
    }

    for column in ignored {
        if column.title.may_matter_for_fencing() {
            builder.note(format!("ignored the column {}", column.name));
        }
    }
    Ok(layout)
}

/// Takes the column with the highest rank for each setting. Fails if two columns share that rank.
fn highest_ranked_columns<'a>(header: &'a Header<'_>) -> Result<Layout<'a>, String> {
    let mut layout = Layout::new();
    for (setting, _) in header.columns.iter().filter_map(|column| column.setting) {
        if layout.contains_key(setting) {
            continue;
        }
        let best_rank = header.columns_of(setting).filter_map(Column::rank).max();
        let mut best = header
            .columns_of(setting)
            .filter(|column| column.rank() == best_rank);
        let Some(first) = best.next() else { continue };
        if let Some(second) = best.next() {
            return Err(ambiguity_message(setting, first, second));
        }
        layout.insert(setting, first);
    }
    Ok(layout)
}

/// Refuses an address column with a generic name, such as `ip`, if it may hold the hosts' own addresses instead of
/// their BMCs'.
fn check_address_is_of_bmc(
    header: &Header<'_>,
    address: &Column,
    ignored: &[&Column],
) -> Result<(), String> {
    if is_certainly_of_bmc(address) || address.title.mentions_bmc() {
        return Ok(());
    }

    // An ignored column with addresses could be the BMCs' instead, unless it has a name such as `gateway_ip`.
    let rows = sample_rows(header);
    for other in ignored {
        let has_addresses = other.title.is_address() || cells_of(&rows, other).any(is_ip_address);
        if has_addresses && !other.title.is_of_other_device() {
            return Err(ambiguity_message("ip", address, other));
        }
    }

    // NetBox's default export has only the host's primary address, with its prefix length, in the column `IP Address`.
    let has_prefix_lengths =
        cells_of(&rows, address).any(|cell| is_ip_address(cell) && cell.contains('/'));
    if address.title.contains_any("ip") && has_prefix_lengths {
        return Err(format!(
            "the column {} has prefix lengths, as the hosts' own addresses in NetBox do; export the column OOB IP, \
             or confirm that these are BMCs with {}",
            address.name,
            column_flag("address", address)
        ));
    }
    Ok(())
}

/// Refuses a column `port` that comes directly after an ignored column about another device. In the header
/// `bmc_ip,pdu,port`, for example, the port is probably the PDU's outlet and not the BMC's TCP port.
fn check_port_is_of_bmc(port: &Column, ignored: &[&Column]) -> Result<(), String> {
    if is_certainly_of_bmc(port) {
        return Ok(());
    }
    let Some(previous) = ignored.iter().find(|other| other.index + 1 == port.index) else {
        return Ok(());
    };
    if previous.title.is_address() || previous.title.contains_any("pdu switch") {
        return Err(format!(
            "the column {} may belong to the BMC or to {}; use it with {}, or ignore it with --column port=",
            port.name,
            previous.name,
            column_flag("port", port)
        ));
    }
    Ok(())
}

/// Refuses a column of ports whose values are too low for a service, unless the operator chose it.
fn check_port_values(header: &Header<'_>, column: &Column) -> Result<(), String> {
    if column.is_chosen_by_operator() {
        return Ok(());
    }
    let rows = sample_rows(header);
    let lowest_port = cells_of(&rows, column)
        .filter_map(|cell| without_decimals(cell.trim()).parse::<u16>().ok())
        .min();
    match lowest_port {
        Some(port) if port < SERVICE_PORT_MIN => Err(format!(
            "the column {} has the value {port}, which is unlikely for a BMC's TCP or UDP port; use it with {}, or \
             ignore it with --column port=",
            column.name,
            column_flag("port", column)
        )),
        _ => Ok(()),
    }
}

/// Whether the column's name shows that it is the BMC's, as `iLO IP` does, or the operator chose the column.
fn is_certainly_of_bmc(column: &Column) -> bool {
    matches!(column.rank(), Some(Rank::NamesBmc | Rank::Chosen))
}

/// Reads the table's first rows, and stops at an invalid one.
fn sample_rows<'a>(header: &Header<'a>) -> Vec<Record<'a>> {
    let mut rows = header.rows.clone();
    let mut sample = Vec::new();
    while sample.len() < SAMPLE_ROWS_MAX {
        rows.skip_empty_lines();
        if rows.is_at_end() {
            break;
        }
        let Ok(record) = rows.read(header.columns.len()) else {
            break;
        };
        sample.push(record);
    }
    sample
}

fn cells_of<'a>(rows: &'a [Record<'a>], column: &Column) -> impl Iterator<Item = &'a str> {
    let index = column.index;
    rows.iter()
        .filter_map(move |row| row.cells.get(index))
        .map(|cell| &**cell)
}

/// The error message for two columns that could both hold a setting.
fn ambiguity_message(setting: &str, first: &Column, second: &Column) -> String {
    let key = column_flag_key(setting);
    // `--column` selects by title, so it cannot tell equal titles apart.
    let can_choose = !first.title.matches(&second.title) && !second.name.is_empty();
    let remedy = match key {
        Some(key) if can_choose => format!(
            "choose with {} or {}",
            column_flag(key, first),
            column_flag(key, second)
        ),
        _ => "rename or remove one".to_owned(),
    };
    let name = key.unwrap_or(setting);
    format!(
        "the columns {:?} and {:?} could both give the {name}; {remedy}",
        first.name, second.name
    )
}

/// The flag that chooses a column, quoted for a shell.
fn column_flag(name: &str, column: &Column) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "_-".contains(character);
    if column.name.chars().all(is_plain) {
        format!("--column {name}={}", column.name)
    } else {
        format!("--column '{name}={}'", column.name.replace('\'', ""))
    }
}
