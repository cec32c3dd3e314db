//! Reads a CSV file with a header, or a list with one address per line.
//!
//! Pure: no I/O and no clock.

use super::entry::Entry;
use crate::failover::fence::problem::Problem;

/// The option that each column name stands for, after [`column`] has normalized it. Other columns are ignored.
const COLUMNS: [(&str, &[&str]); 7] = [
    ("host", &["host", "hostname", "host_name", "name", "node"]),
    (
        "ip",
        &["address", "ip", "ipaddr", "ip_address", "bmc", "oob_ip"],
    ),
    ("ipport", &["port", "ipport"]),
    ("username", &["username", "user_name", "user", "login"]),
    ("password", &["password", "passwd"]),
    ("agent", &["agent", "protocol"]),
    ("cipher", &["cipher", "cipher_suite"]),
];

/// Maximum number of lines before the header, such as a title. A later header is not found.
const PREAMBLE_LINES_MAX: usize = 20;

/// How a table separates its cells.
#[derive(Clone, Copy)]
struct Separator {
    delimiter: u8,
    /// Whether the header has a space after each delimiter. Such a space is then not part of a value.
    is_padded: bool,
}

pub(super) fn read(text: &str) -> Result<Vec<Entry>, Problem> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (1..).zip(text.lines());
    for (line, header) in lines.clone().take(PREAMBLE_LINES_MAX) {
        for delimiter in [b',', b';', b'\t', b'|'] {
            let is_padded = header
                .as_bytes()
                .windows(2)
                .any(|it| it == [delimiter, b' ']);
            let separator = Separator {
                delimiter,
                is_padded,
            };
            let columns = Vec::from_iter(separator.split(header).iter().map(column));
            if columns.contains(&Some("ip")) {
                lines.nth(line - 1);
                return rows(lines, line, separator, &columns);
            }
        }
    }
    addresses(&text)
}

impl Separator {
    /// The cells of one line. No valid value has a line break.
    fn split(self, line: &str) -> csv::StringRecord {
        let delimiter = char::from(self.delimiter).to_string();
        // The even parts are outside quotes.
        let parts = line.split('"').enumerate().map(|(index, part)| {
            match self.is_padded && index % 2 == 0 {
                true => part.replace(&format!("{delimiter} "), &delimiter),
                false => part.to_owned(),
            }
        });
        let line = Vec::from_iter(parts).join("\"");
        let mut builder = csv::ReaderBuilder::new();
        let reader = builder
            .has_headers(false)
            .delimiter(self.delimiter)
            .from_reader(line.as_bytes());
        reader
            .into_records()
            .next()
            .and_then(Result::ok)
            .unwrap_or_default()
    }
}

/// The option of a column, whatever the name's letter case, separators and `bmc` or `ipmi` prefix.
fn column(title: &str) -> Option<&'static str> {
    let title = title
        .trim()
        .trim_matches('"')
        .to_ascii_lowercase()
        .replace([' ', '-', '\u{a0}'], "_");
    let unprefixed = ["bmc_", "ipmi_"]
        .iter()
        .find_map(|it| title.strip_prefix(it));
    let found = COLUMNS
        .iter()
        .find(|(_, names)| names.contains(&unprefixed.unwrap_or(&title)));
    // A column such as `bmc_host` names the BMC, not the compute host.
    found.map(|it| {
        if unprefixed.is_some() && it.0 == "host" {
            "ip"
        } else {
            it.0
        }
    })
}

fn rows<'a>(
    lines: impl Iterator<Item = (usize, &'a str)>,
    header_line: usize,
    separator: Separator,
    columns: &[Option<&str>],
) -> Result<Vec<Entry>, Problem> {
    let count = |name: &str| columns.iter().filter(|it| **it == Some(name)).count();
    if let Some((name, _)) = COLUMNS.iter().find(|(name, _)| count(name) > 1) {
        return Err(Problem::at(
            header_line,
            format!("several columns give {name}; keep one"),
        ));
    }
    let mut entries = Vec::new();
    for (line, row) in lines {
        let record = separator.split(row);
        let is_comment = (row.starts_with('#') || row.starts_with("```"))
            && columns.first() != Some(&Some("password"));
        if is_comment || record.iter().all(|cell| cell.trim().is_empty()) {
            continue;
        }
        // The reader would accept an open quote, and drop it from the password.
        if row.matches('"').count() % 2 == 1 {
            return Err(Problem::at(
                line,
                "a quote is not closed; inside a quoted value, write it twice",
            ));
        }
        // A delimiter in an unquoted password would otherwise cut the password short.
        if record
            .iter()
            .skip(columns.len())
            .any(|cell| !cell.trim().is_empty())
        {
            return Err(Problem::at(
                line,
                "more cells than the header has; quote values that contain the delimiter",
            ));
        }
        let mut entry = Entry {
            line,
            host: None,
            options: Vec::new(),
            is_lanplus: true,
        };
        for (name, cell) in columns
            .iter()
            .zip(&record)
            .filter_map(|(name, cell)| Some(((*name)?, cell)))
        {
            match name {
                "host" => entry.host = Some(cell.trim().to_owned()).filter(|it| !it.is_empty()),
                "password" if cell.trim() != cell => {
                    return Err(Problem::at(
                        line,
                        "the password begins or ends with a space; remove the space",
                    ));
                }
                _ => entry
                    .options
                    .push((name.to_owned(), cell.trim().to_owned())),
            }
        }
        entries.push(entry);
    }
    Ok(entries)
}

fn addresses(text: &str) -> Result<Vec<Entry>, Problem> {
    let lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines = (1..).zip(lines).filter(|(_, text)| !text.is_empty());
    let entry = |(line, address): (usize, &str)| {
        if address.contains([' ', '\t', ',', ';', '=']) {
            let message = "expected one BMC address; a table needs a header with the column address, \
                           and an INI inventory must go through ansible-inventory --list";
            return Err(Problem::at(line, message));
        }
        let options = vec![("ip".to_owned(), address.to_owned())];
        Ok(Entry {
            line,
            host: None,
            options,
            is_lanplus: true,
        })
    };
    lines.map(entry).collect()
}
