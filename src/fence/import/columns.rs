//! Finds a table's header, and decides which column holds which setting.
//!
//! A setting is one value of a device, such as `ip`, `username` or `host`. A title is a column's name in normalized
//! form. Several columns may fit one setting, as `IP` and `iLO IP` do. Each then gets a [`Rank`], and the highest rank
//! wins. The operator can override the choice with `--column`.
//!
//! [`Header::find`] locates the header. [`Header::layout`] then assigns the columns, and refuses a table in which a
//! column might belong to something other than the BMC.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::ledger::Ledger;
use super::records::{Record, Records};
use super::titles::{Rank, Title};
use crate::problem::Problem;

/// Maximum number of lines before the header, such as a title. A later header is not found.
const PREAMBLE_LINES_MAX: usize = 20;

/// Maximum size of the header and the lines before it. A spreadsheet's 16,384 empty columns fit.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// The lowest port on which a BMC is likely to listen, which is HTTP's. A column `port` with lower numbers probably
/// holds the numbers of NICs, PDU outlets or switch ports.
const SERVICE_PORT_MIN: u16 = 80;

/// Maximum number of columns that an error lists, and of characters in each name.
const LISTED_MAX: usize = 40;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// The keys that `--column KEY=TITLE` accepts. Each pair is the key as the manual spells it, and the setting that it
/// selects.
const CHOOSABLE: [(&str, &str); 7] = [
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
            let known = CHOOSABLE
                .iter()
                .find(|(documented, setting)| documented == key || setting == key);
            let Some(&(_, setting)) = known else {
                let keys = CHOOSABLE.map(|(documented, _)| documented).join(", ");
                return Err(Problem::of_file(format!("--column takes {keys}")));
            };
            let title = Title::new(name);
            choices.insert(setting, Choice { name, title });
        }
        Ok(Choices(choices))
    }

    /// The setting that a column with this title holds.
    fn setting_for_title(
        &self,
        title: &Title,
        has_power_columns: bool,
    ) -> Option<(&'static str, Rank)> {
        if let Some((setting, _)) = self.0.iter().find(|(_, choice)| choice.title.is(title)) {
            return Some((setting, Rank::Chosen));
        }
        let (setting, rank) = match title.power_setting() {
            Some(setting) if has_power_columns => (setting, Rank::OfBmc),
            _ => title.setting()?,
        };
        // The operator has chosen another column for this setting, or none.
        if self.0.contains_key(setting) {
            return None;
        }
        Some((setting, rank))
    }

    /// Whether the devices' addresses are in a column such as `power_address`, in which case the related columns, such
    /// as `power_user`, are used too. If the table also has an address column that names the BMC, such as `bmc_ip`,
    /// that one is preferred and the result is false.
    fn has_power_columns(&self, record: &Record<'_>) -> bool {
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
    /// The name as the table has it.
    pub(super) name: String,
    pub(super) title: Title,
    /// The setting that the column may hold, and how certain that is.
    setting: Option<(&'static str, Rank)>,
}

impl Column {
    fn new(cell: &str, choices: &Choices<'_>, has_power_columns: bool) -> Self {
        let title = Title::new(cell);
        let mut setting = if cell.is_empty() {
            None
        } else {
            choices.setting_for_title(&title, has_power_columns)
        };
        // A cell that contains a delimiter is probably a whole row that was split at the wrong delimiter. It holds a
        // setting only if the operator chose it.
        let is_row = cell.contains(DELIMITERS);
        let is_chosen = matches!(setting, Some((_, Rank::Chosen)));
        if is_row && !is_chosen {
            setting = None;
        }
        let words: Vec<&str> = cell.split_whitespace().collect();
        Column {
            name: words.join(" "),
            setting,
            title,
        }
    }
}

/// A column that may hold a certain setting.
struct Candidate<'a> {
    rank: Rank,
    index: usize,
    column: &'a Column,
}

/// A table's header.
pub(super) struct Header<'a> {
    pub(super) line: usize,
    pub(super) columns: Vec<Column>,
    /// The position of the first row.
    pub(super) rows: Records<'a>,
}

/// The index of the column that holds each setting.
pub(super) type Layout = BTreeMap<&'static str, usize>;

impl<'a> Header<'a> {
    /// Finds the header. It tries each of the first lines with each delimiter. Among the candidates that have an
    /// address column, the one with the most recognized columns wins.
    pub(super) fn find(text: &'a str, choices: &Choices<'_>) -> Option<Self> {
        let head = text.split_at(text.floor_char_boundary(HEADER_BYTES_MAX)).0;
        let mut best = None;
        let mut best_count = 0;
        let mut start = 0;
        for (line, row) in (1..).zip(head.split('\n')).take(PREAMBLE_LINES_MAX) {
            for delimiter in DELIMITERS {
                let mut rows = Records {
                    rest: head.get(start..)?,
                    line,
                    delimiter,
                    is_padded: row.contains(&format!("{delimiter} ")),
                };
                // The number of columns is not known yet, so the record may have any width.
                let Ok(record) = rows.read(usize::MAX) else {
                    continue;
                };
                let may_be_cut_off = rows.rest.is_empty() && head.len() < text.len();
                if may_be_cut_off {
                    continue;
                }
                // The header was read from `head`. Continue at the same position in the whole text, to include all
                // rows.
                rows.rest = text.get(head.len() - rows.rest.len()..)?;

                let header = Header::new(&record, rows, choices);
                let count = header.known_column_count();
                if count > best_count && header.is_plausible(&record, row) {
                    best = Some(header);
                    best_count = count;
                }
            }
            start += row.len() + 1;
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
        let has_power_columns = choices.has_power_columns(record);
        let columns = record
            .cells
            .iter()
            .map(|cell| Column::new(cell.trim_matches(' '), choices, has_power_columns))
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

    /// Whether the line is certainly a table's header, and not part of a YAML or JSON file.
    pub(super) fn is_certain(&self) -> bool {
        self.known_column_count() > 1
            && !self.columns.iter().any(|column| column.name.contains(':'))
    }

    fn columns_of(&self, setting: &str) -> impl Iterator<Item = Candidate<'_>> {
        let columns = self.columns.iter().enumerate();
        columns.filter_map(move |(index, column)| {
            let (name, rank) = column.setting?;
            (name == setting).then_some(Candidate {
                rank,
                index,
                column,
            })
        })
    }

    /// Chooses the columns, and records those that are ignored. Fails if the table can be read in two ways.
    pub(super) fn layout(
        &self,
        choices: &Choices<'_>,
        ledger: &mut Ledger,
    ) -> Result<Layout, Problem> {
        let problem = |message| Problem::at(self.line, message);
        self.check_choices(choices).map_err(problem)?;
        let layout = self.best_columns().map_err(problem)?;

        let ignored: Vec<(usize, &Column)> = self
            .columns
            .iter()
            .enumerate()
            .filter(|(index, _)| !layout.values().any(|used| used == index))
            .collect();
        self.check_address_owner(&layout, &ignored)
            .map_err(problem)?;
        self.check_port_owner(&layout, &ignored).map_err(problem)?;
        self.check_port_values(&layout).map_err(problem)?;

        for (_, column) in ignored {
            if column.title.bears_on_fencing() {
                ledger.note(format!("ignored the column {}", column.name));
            }
        }
        Ok(layout)
    }

    /// Checks that the table has every column that the operator has chosen.
    fn check_choices(&self, choices: &Choices<'_>) -> Result<(), String> {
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

    /// Takes the column with the highest rank for each setting. Fails if two columns share that rank.
    fn best_columns(&self) -> Result<Layout, String> {
        let mut layout = Layout::new();
        for (setting, _) in self.columns.iter().filter_map(|column| column.setting) {
            if layout.contains_key(setting) {
                continue;
            }
            let best_rank = self
                .columns_of(setting)
                .map(|candidate| candidate.rank)
                .max();
            let mut best = self
                .columns_of(setting)
                .filter(|candidate| Some(candidate.rank) == best_rank);
            let Some(first) = best.next() else { continue };
            if let Some(second) = best.next() {
                return Err(ambiguity_message(setting, first.column, second.column));
            }
            layout.insert(setting, first.index);
        }
        Ok(layout)
    }

    /// Returns the index and column that were chosen for a setting, if that choice is uncertain. It is certain, and the
    /// result is None, if the title names the BMC or the operator chose the column.
    fn doubtful_column(&self, layout: &Layout, setting: &str) -> Option<(usize, &Column)> {
        let index = *layout.get(setting)?;
        let column = self.columns.get(index)?;
        let (_, rank) = column.setting?;
        (rank < Rank::OfBmc).then_some((index, column))
    }

    /// Reads the table's first rows, so that a column can also be judged by its values.
    fn first_rows(&self) -> Vec<Record<'a>> {
        let mut rows = self.rows.clone();
        let mut sample = Vec::new();
        while sample.len() < PREAMBLE_LINES_MAX && rows.skip_empty() {
            let Ok(record) = rows.read(self.columns.len()) else {
                break;
            };
            sample.push(record);
        }
        sample
    }

    /// Refuses a column of ports whose values are too low for a service, unless the operator chose it.
    fn check_port_values(&self, layout: &Layout) -> Result<(), String> {
        let mut columns = self.columns_of("ipport");
        let taken = columns.find(|candidate| layout.get("ipport") == Some(&candidate.index));
        let Some(taken) = taken else {
            return Ok(());
        };
        if taken.rank == Rank::Chosen {
            return Ok(());
        }

        let column = taken.column;
        let sample = self.first_rows();
        let cells = sample.iter().filter_map(|row| row.cells.get(taken.index));
        let ports = cells.filter_map(|cell| without_decimals(cell.trim()).parse::<u16>().ok());
        match ports.min() {
            Some(port) if port < SERVICE_PORT_MIN => Err(format!(
                "the column {} has the value {port}, which is unlikely for a BMC's TCP or UDP port; use it with {}, or \
                 ignore it with --column port=",
                column.name,
                column_flag("port", column)
            )),
            _ => Ok(()),
        }
    }

    /// Refuses an address column with a generic name, such as `ip`, if it may hold the hosts' own addresses instead of
    /// their BMCs'. That is suspected if an ignored column could hold the BMCs' addresses as well, or if the values
    /// have prefix lengths.
    fn check_address_owner(
        &self,
        layout: &Layout,
        ignored: &[(usize, &Column)],
    ) -> Result<(), String> {
        let Some((index, taken)) = self.doubtful_column(layout, "ip") else {
            return Ok(());
        };
        if taken.title.mentions_bmc() {
            return Ok(());
        }

        let sample = self.first_rows();
        let cells = |index: usize| sample.iter().filter_map(move |row| row.cells.get(index));
        let is_rival = |(index, column): &&(usize, &Column)| {
            let has_addresses =
                column.title.is_address() || cells(*index).any(|cell| is_ip_address(cell));
            has_addresses && !column.title.is_of_other_device()
        };
        if let Some((_, rival)) = ignored.iter().find(is_rival) {
            return Err(ambiguity_message("ip", taken, rival));
        }
        // NetBox's default export has only the primary address, in the column `IP Address`.
        if taken.title.mentions("ip")
            && cells(index).any(|cell| is_ip_address(cell) && cell.contains('/'))
        {
            return Err(format!(
                "the column {} has prefix lengths, as the hosts' own addresses in NetBox do; export the column OOB IP, \
                 or confirm that these are BMCs with {}",
                taken.name,
                column_flag("address", taken)
            ));
        }
        Ok(())
    }

    /// Refuses a column `port` that comes directly after an ignored column about another device. In the header
    /// `bmc_ip,pdu,port`, for example, the port is probably the PDU's outlet and not the BMC's TCP port.
    fn check_port_owner(
        &self,
        layout: &Layout,
        ignored: &[(usize, &Column)],
    ) -> Result<(), String> {
        let Some((index, port)) = self.doubtful_column(layout, "ipport") else {
            return Ok(());
        };
        match ignored.iter().find(|(position, _)| position + 1 == index) {
            Some((_, other)) if other.title.is_address() || other.title.mentions("pdu switch") => {
                Err(format!(
                    "the column {} may belong to the BMC or to {}; use it with {}, or ignore it with --column port=",
                    port.name,
                    other.name,
                    column_flag("port", port)
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Lists the columns of a table that has no column of addresses, as the end of an error message.
///
/// A row could hold a password, so only a line with a title such as `host` is quoted.
pub(super) fn found_columns(text: &str) -> String {
    let head = text.split_at(text.floor_char_boundary(HEADER_BYTES_MAX)).0;
    let Some(line) = head.lines().find(|line| line.contains(DELIMITERS)) else {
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
    let quote = |name: &str| format!("{:?}", format!("{name:.LISTED_MAX$}"));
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

/// The error message for two columns that could both hold a setting.
fn ambiguity_message(setting: &str, first: &Column, second: &Column) -> String {
    let name = CHOOSABLE
        .iter()
        .find(|(_, choosable)| *choosable == setting)
        .map(|(name, _)| *name);
    // `--column` selects by title, so it cannot tell equal titles apart.
    let can_choose = !first.title.is(&second.title) && !second.name.is_empty();
    let remedy = match name {
        Some(name) if can_choose => format!(
            "choose with {} or {}",
            column_flag(name, first),
            column_flag(name, second)
        ),
        _ => "rename or remove one".to_owned(),
    };
    let name = name.unwrap_or(setting);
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

fn is_ip_address(cell: &str) -> bool {
    let address = cell.trim().split('/').next();
    address.is_some_and(|address| address.parse::<IpAddr>().is_ok())
}
