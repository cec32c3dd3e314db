//! Finds the header of a table of BMCs, and recognizes its columns.
//!
//! A setting is one value of a device, such as `ip`, `username` or `host`. A column's [`Title`], which is its name in
//! normalized form, shows which setting it may hold. The operator can override that with `--column`.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::records::{Record, Records};
use super::titles::{Rank, Title};
use crate::problem::Problem;

/// Maximum number of lines before the header, such as a title. A later header is not found.
const PREAMBLE_LINES_MAX: usize = 20;

/// Maximum size of the header and the lines before it. A spreadsheet's 16,384 empty columns fit.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Maximum number of columns that an error lists, and of characters in each name.
const LISTED_MAX: usize = 40;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// The keys that `--column KEY=TITLE` accepts. Each pair is the key as the manual spells it, and the setting that it
/// selects.
const COLUMN_FLAG_KEYS: [(&str, &str); 7] = [
    ("host", "host"),
    ("address", "ip"),
    ("port", "ipport"),
    ("username", "username"),
    ("password", "password"),
    ("agent", "agent"),
    ("cipher", "cipher"),
];

/// The operator's choice of a column for each setting. An empty title means that no column holds the setting.
pub(super) struct Choices<'a>(BTreeMap<&'static str, Choice<'a>>);

struct Choice<'a> {
    /// The column's name as the operator wrote it.
    name: &'a str,
    title: Title,
}

impl<'a> Choices<'a> {
    pub(super) fn new(chosen: &'a [(String, String)]) -> Result<Self, Problem> {
        let mut choices = BTreeMap::new();
        for (key, name) in chosen {
            let known = COLUMN_FLAG_KEYS
                .iter()
                .find(|(documented, setting)| documented == key || setting == key);
            let Some(&(_, setting)) = known else {
                let keys = COLUMN_FLAG_KEYS
                    .map(|(documented, _)| documented)
                    .join(", ");
                return Err(Problem::of_file(format!("--column takes {keys}")));
            };
            let title = Title::new(name);
            choices.insert(setting, Choice { name, title });
        }
        Ok(Choices(choices))
    }

    /// The setting that a column with this title holds: the one that the operator chose it for, or else the one that
    /// the title suggests.
    fn setting_for_title(
        &self,
        title: &Title,
        uses_power_columns: bool,
    ) -> Option<(&'static str, Rank)> {
        if let Some((setting, _)) = self
            .0
            .iter()
            .find(|(_, choice)| choice.title.matches(title))
        {
            return Some((setting, Rank::Chosen));
        }
        let (setting, rank) = match title.power_setting() {
            Some(setting) if uses_power_columns => (setting, Rank::NamesBmc),
            _ => title.setting()?,
        };
        // The operator has chosen another column for this setting, or none.
        if self.0.contains_key(setting) {
            return None;
        }
        Some((setting, rank))
    }

    /// Whether to take the devices from the columns `power_address`, `power_user` and so on, which some provisioning
    /// tools export. An address column that names the BMC, such as `bmc_ip`, is preferred to them.
    fn uses_power_columns(&self, record: &Record<'_>) -> bool {
        let is_power_address = |title: &Title| title.power_setting() == Some("ip");
        if let Some(choice) = self.0.get("ip") {
            return is_power_address(&choice.title);
        }
        let titles: Vec<Title> = record.cells.iter().map(|cell| Title::new(cell)).collect();
        let is_bmc_address = |title: &Title| title.mentions_bmc() && title.is_address();
        titles.iter().any(is_power_address) && !titles.iter().any(is_bmc_address)
    }
}

pub(super) struct Column {
    /// The position in a row, starting at 0.
    pub(super) index: usize,
    /// The name as the table has it.
    pub(super) name: String,
    pub(super) title: Title,
    /// The setting that the column may hold, and how certain that is.
    pub(super) setting: Option<(&'static str, Rank)>,
}

impl Column {
    fn new(index: usize, cell: &str, choices: &Choices<'_>, uses_power_columns: bool) -> Self {
        let title = Title::new(cell);
        let setting = if cell.is_empty() {
            None
        } else {
            choices.setting_for_title(&title, uses_power_columns)
        };
        let words: Vec<&str> = cell.split_whitespace().collect();
        let mut column = Column {
            index,
            name: words.join(" "),
            title,
            setting,
        };
        // A cell that contains a delimiter is probably a whole row that was split at the wrong delimiter.
        if cell.contains(DELIMITERS) && !column.is_chosen_by_operator() {
            column.setting = None;
        }
        column
    }

    pub(super) fn rank(&self) -> Option<Rank> {
        self.setting.map(|(_, rank)| rank)
    }

    pub(super) fn is_chosen_by_operator(&self) -> bool {
        self.rank() == Some(Rank::Chosen)
    }
}

/// A table's header.
pub(super) struct Header<'a> {
    pub(super) line: usize,
    pub(super) columns: Vec<Column>,
    /// The position of the first row.
    pub(super) rows: Records<'a>,
}

impl<'a> Header<'a> {
    /// Finds the header. It tries each of the first lines with each delimiter. Among the candidates that have an
    /// address column, the one with the most recognized columns wins.
    pub(super) fn find(text: &'a str, choices: &Choices<'_>) -> Option<Self> {
        let head = head_of(text);
        let mut best = None;
        let mut best_count = 0;
        let mut line_start = 0;
        for (line, row) in (1..).zip(head.split('\n')).take(PREAMBLE_LINES_MAX) {
            for delimiter in DELIMITERS {
                let mut rows = Records {
                    rest: text.get(line_start..)?,
                    line,
                    delimiter,
                    is_padded: row.contains(&format!("{delimiter} ")),
                };
                let Some(record) = read_record_within(&mut rows, head.len() - line_start) else {
                    continue;
                };
                let header = Header::new(&record, rows, choices);
                let count = header.known_column_count();
                if count > best_count && header.is_plausible(&record, row) {
                    best = Some(header);
                    best_count = count;
                }
            }
            line_start += row.len() + "\n".len();
        }
        best
    }

    /// Whether the line `row`, which was split into `record`, can be a header rather than data or a comment.
    fn is_plausible(&self, record: &Record<'_>, row: &str) -> bool {
        // A comment such as `# BMC` in a list of addresses is no header.
        let known_min = if row.starts_with('#') { 2 } else { 1 };
        let has_address_column = self.columns_of("ip").next().is_some();
        let is_data = record.cells.iter().any(|cell| is_ip_address(cell));
        self.known_column_count() >= known_min && has_address_column && !is_data
    }

    fn new(record: &Record<'_>, rows: Records<'a>, choices: &Choices<'_>) -> Self {
        let uses_power_columns = choices.uses_power_columns(record);
        let columns = record
            .cells
            .iter()
            .enumerate()
            .map(|(index, cell)| {
                Column::new(index, cell.trim_matches(' '), choices, uses_power_columns)
            })
            .collect();
        Header {
            line: record.line,
            columns,
            rows,
        }
    }

    /// The number of columns that may hold a setting.
    fn known_column_count(&self) -> usize {
        self.columns
            .iter()
            .filter(|column| column.setting.is_some())
            .count()
    }

    /// Whether the line is certainly a table's header, and not a line of YAML or JSON, which has colons.
    pub(super) fn is_certain(&self) -> bool {
        self.known_column_count() > 1
            && !self.columns.iter().any(|column| column.name.contains(':'))
    }

    /// The columns that may hold this setting.
    pub(super) fn columns_of(&self, setting: &str) -> impl Iterator<Item = &Column> {
        self.columns
            .iter()
            .filter(move |column| column.setting.is_some_and(|(name, _)| name == setting))
    }

    /// Checks that the table has every column that the operator has chosen.
    pub(super) fn check_choices(&self, choices: &Choices<'_>) -> Result<(), String> {
        for (setting, Choice { name, .. }) in &choices.0 {
            if !name.is_empty() && self.columns_of(setting).next().is_none() {
                let column_list =
                    describe_columns(self.columns.iter().map(|column| column.name.as_str()));
                return Err(format!(
                    "the header has no column {name:?} for {setting}{column_list}"
                ));
            }
        }
        Ok(())
    }
}

/// The part of the text that is searched for a header.
fn head_of(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(HEADER_BYTES_MAX)).0
}

/// Reads the next record, if it is valid and ends within `bytes_max` bytes. `rows` advances only in that case.
fn read_record_within<'a>(rows: &mut Records<'a>, bytes_max: usize) -> Option<Record<'a>> {
    let text = rows.rest;
    let mut limited = rows.clone();
    limited.rest = text.get(..bytes_max)?;
    // The number of columns is not known yet, so the record may have any width.
    let record = limited.read(usize::MAX).ok()?;
    let may_be_cut_off = limited.is_at_end() && bytes_max < text.len();
    if may_be_cut_off {
        return None;
    }
    let bytes_read = bytes_max - limited.rest.len();
    rows.rest = text.get(bytes_read..)?;
    rows.line = limited.line;
    Some(record)
}

/// The key with which `--column KEY=TITLE` chooses the column of this setting, if it has one.
pub(super) fn column_flag_key(setting: &str) -> Option<&'static str> {
    let (key, _) = COLUMN_FLAG_KEYS
        .iter()
        .find(|(_, selected)| *selected == setting)?;
    Some(*key)
}

/// Lists the columns of a table that has no column of addresses, as the end of an error message.
///
/// A row could hold a password, so only a line with a title such as `host` is quoted.
pub(super) fn describe_found_columns(text: &str) -> String {
    let Some(line) = head_of(text).lines().find(|line| line.contains(DELIMITERS)) else {
        return String::new();
    };
    let cells = line.split(DELIMITERS);
    let names: Vec<&str> = cells.map(|cell| cell.trim().trim_matches('"')).collect();
    let is_host_title = |name: &&str| {
        let has_digits = name.contains(|character: char| character.is_ascii_digit());
        matches!(Title::new(name).setting(), Some(("host", _))) && !has_digits
    };
    if !names.iter().any(is_host_title) || names.iter().any(|name| is_ip_address(name)) {
        return String::new();
    }
    describe_columns(names.into_iter())
}

/// Formats column names as the end of an error message, such as `; found the columns "host", "rack"`.
fn describe_columns<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = names.filter(|name| !name.is_empty()).take(LISTED_MAX);
    let quote = |name: &str| {
        let truncated: String = name.chars().take(LISTED_MAX).collect();
        format!("{truncated:?}")
    };
    let quoted: Vec<String> = names.map(quote).collect();
    format!("; found the columns {}", quoted.join(", "))
}

/// Removes the decimals that a spreadsheet adds to a whole number, as in `17.0` or `623,00`.
pub(super) fn without_decimals(cell: &str) -> &str {
    let Some((whole, decimals)) = cell.split_once(['.', ',']) else {
        return cell;
    };
    // `1,000` is left alone, because three zeros could mean a thousand.
    if matches!(decimals, "0" | "00") {
        whole
    } else {
        cell
    }
}

/// Whether the cell is an IP address, with or without a prefix length.
pub(super) fn is_ip_address(cell: &str) -> bool {
    let address = cell.trim().split('/').next();
    address.is_some_and(|address| address.parse::<IpAddr>().is_ok())
}
