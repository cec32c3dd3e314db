//! Converts other tools' lists of BMCs into a devices file, and matches BMCs without a host name by system UUID.
//!
//! Only IPMI and Redfish devices are imported. A BMC cuts a whole host's power, whereas a PDU outlet is safe only in
//! one level with the host's other power supplies, which the sources do not reliably show.
//!
//! The source is the file that is imported. An import has three steps:
//!
//! 1. [`Import::parse`] recognizes the source's format. Each format's reader adds its devices to an
//!    [`ImportBuilder`], which validates them and summarizes what was used and what was ignored.
//! 2. [`Import::match_hosts`] finds the host of each BMC that the source does not name.
//! 3. [`Import::finish`] renders the devices file.

mod address;
mod bmc;
mod builder;
mod cib;
pub(super) mod cipher;
mod columns;
mod document;
mod driver_info;
mod entry;
mod fencing_config;
mod groups;
mod inventory;
mod layout;
mod pacemaker;
mod records;
mod render;
mod table;
mod titles;
mod topology;
mod tree;
mod xml;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ha_decider_core::is_same_uuid;
use ha_support::files::decode_text;
use ha_support::text::paste_hint;

use self::bmc::Bmc;
use self::builder::ImportBuilder;
use self::columns::{Choices, Header, describe_found_columns};
use super::file::DevicesFile;
use super::problem::Problem;
use super::process::Deadline;
use super::{options, system_uuid};

/// Maximum number of BMCs that are queried at once. The others wait.
const QUERIES_MAX: usize = 16;

/// The timeout for one BMC. Without `cipher`, ipmitool can take 10 s to choose one.
const QUERY_TIMEOUT: Duration = Duration::from_secs(25);

/// The BMCs of a source file.
pub struct Import {
    bmcs: Vec<Bmc>,
    skipped: Vec<Problem>,
    /// How the source was read, for the operator.
    summary: Vec<String>,
    has_ceph_level: bool,
}

/// The result of an import.
pub struct Imported {
    /// The devices file, which contains the passwords.
    pub text: String,
    /// One line for each imported device.
    pub devices: Vec<String>,
    /// The devices that were left out, each with the reason.
    pub skipped: Vec<Problem>,
}

impl Import {
    /// Recognizes the format and validates every entry. `defaults` are options for entries that lack them, and
    /// `columns` has the operator's choice of a table's columns.
    pub fn parse(
        bytes: Vec<u8>,
        defaults: &[(String, String)],
        columns: &[(String, String)],
    ) -> Result<Import, Vec<Problem>> {
        let text = decode_text(&bytes);
        drop(bytes);
        let mut builder = ImportBuilder::new(defaults);
        read_source(&text, columns, &mut builder).map_err(|problem| vec![problem])?;
        let summary = builder.summary();
        if builder.entry_count() == 0 {
            let message = format!("found 0 devices; {}", summary.join("; "));
            return Err(vec![Problem::of_file(message)]);
        }
        if builder.problems.is_empty() {
            Ok(Import {
                bmcs: builder.bmcs,
                skipped: builder.skipped,
                summary,
                has_ceph_level: false,
            })
        } else {
            Err(builder.problems)
        }
    }

    /// The lines that report the source's format, what gave each option, and what was ignored.
    pub fn account(&self) -> &[String] {
        &self.summary
    }

    /// Whether every entry was left out.
    pub fn is_empty(&self) -> bool {
        self.bmcs.is_empty()
    }

    /// Whether an option holds a secret.
    pub fn is_secret(name: &str) -> bool {
        options::is_secret(&name.to_ascii_lowercase())
    }

    /// Gives every host the blocklist of the login file's Ceph cluster as its last level.
    pub fn add_ceph_level(&mut self) {
        self.has_ceph_level = true;
    }

    /// Asks each IPMI BMC without a cipher suite for one, which switches nothing, and returns a line about each.
    /// `earlier` is the devices file that the import replaces.
    pub async fn find_ciphers(&mut self, earlier: Option<&DevicesFile>) -> Vec<String> {
        let devices = self.bmcs.iter_mut().map(|bmc| &mut bmc.device);
        let searches = devices
            .filter(|device| cipher::is_missing(device))
            .map(|device| cipher::add(device, earlier));
        stream::iter(searches).buffered(QUERIES_MAX).collect().await
    }

    /// Whether any BMC has no host name.
    pub fn needs_matching(&self) -> bool {
        self.bmcs.iter().any(|bmc| bmc.host.is_none())
    }

    /// Asks each BMC without a host name for its system UUID, which switches nothing. `uuids` has each host's UUID.
    pub async fn match_hosts(&mut self, uuids: &BTreeMap<String, String>) {
        let (unnamed, named): (Vec<_>, _) = self.bmcs.drain(..).partition(|bmc| bmc.host.is_none());
        self.bmcs = named;
        let queries = unnamed.into_iter().map(async |bmc| {
            let uuid = system_uuid::try_read(&bmc.device, Deadline::after(QUERY_TIMEOUT)).await;
            (bmc, uuid.and_then(|uuid| host_with_uuid(&uuid, uuids)))
        });
        let answers: Vec<(Bmc, Result<String, String>)> =
            stream::iter(queries).buffered(QUERIES_MAX).collect().await;

        // A host may have one BMC address for each protocol. With more, it is unknown which of them is right.
        let mut address_counts: BTreeMap<HostProtocol, usize> = BTreeMap::new();
        for (bmc, host) in &answers {
            if let Ok(host) = host {
                *address_counts
                    .entry(HostProtocol::new(host, bmc))
                    .or_default() += 1;
            }
        }
        let has_several_addresses = |host: &str, bmc: &Bmc| {
            address_counts
                .get(&HostProtocol::new(host, bmc))
                .is_some_and(|count| *count > 1)
        };

        for (mut bmc, host) in answers {
            match host {
                Ok(host) if has_several_addresses(&host, &bmc) => {
                    let reason = format!("another address also reports the system UUID of {host}");
                    self.skip(&bmc, &reason);
                }
                Ok(host) => {
                    bmc.host = Some(host);
                    self.bmcs.push(bmc);
                }
                Err(reason) => self.skip(&bmc, &reason),
            }
        }
    }

    /// Records why a BMC is left out.
    fn skip(&mut self, bmc: &Bmc, reason: &str) {
        let message = format!("{}: {reason}", bmc.device.describe());
        self.skipped.push(Problem::at(bmc.device.line, message));
    }

    /// Renders the BMCs that have a host. Fails if a host or device is listed twice.
    pub fn finish(mut self) -> Result<Imported, Vec<Problem>> {
        let (text, devices) = render::devices_file(self.bmcs, self.has_ceph_level)?;
        self.skipped.sort();
        Ok(Imported {
            text,
            devices,
            skipped: self.skipped,
        })
    }
}

/// A host, and whether its BMC is reached over IPMI or over Redfish.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct HostProtocol {
    host: String,
    is_ipmi: bool,
}

impl HostProtocol {
    fn new(host: &str, bmc: &Bmc) -> Self {
        HostProtocol {
            host: host.to_owned(),
            is_ipmi: bmc.device.is_ipmi(),
        }
    }
}

/// The kinds of source.
enum Format<'a> {
    /// A CSV file or a similar table, with its header.
    Table(Header<'a>),
    /// Pacemaker's configuration.
    Xml,
    /// YAML or JSON.
    Document,
    /// One address per line.
    AddressList,
}

/// Recognizes the format, and adds the source's entries to the builder.
fn read_source(
    text: &str,
    columns: &[(String, String)],
    builder: &mut ImportBuilder,
) -> Result<(), Problem> {
    check_is_plain_text(text)?;
    let choices = Choices::new(columns)?;
    let format = detect_format(text, &choices);
    let is_table = matches!(format, Format::Table(_));
    if !columns.is_empty() && !is_table {
        let message = "--column needs a table whose header has the column of the addresses";
        let column_list = describe_found_columns(text);
        return Err(Problem::of_file(format!("{message}{column_list}")));
    }
    let result = match format {
        Format::Table(header) => return table::read(&header, &choices, builder),
        Format::Xml => cib::read(text, builder),
        Format::Document => document::read(text, builder),
        Format::AddressList => table::read_addresses(text, builder),
    };
    // Point out any traces of copying from a web page, such as a Markdown code fence.
    result.map_err(|mut problem| {
        problem.message += &paste_hint(text);
        problem
    })
}

/// Refuses a source that is empty, binary or encrypted.
fn check_is_plain_text(text: &str) -> Result<(), Problem> {
    if text.trim().is_empty() {
        return Err(Problem::of_file("found 0 devices; the file is empty"));
    }
    // The YAML parser would take a NUL for the end of the file.
    if let Some((before, _)) = text.split_once('\0') {
        let message = "a NUL byte is not text; remove it, or save a workbook as CSV";
        return Err(Problem::at(before.matches('\n').count() + 1, message));
    }
    if text.starts_with("$ANSIBLE_VAULT;") {
        return Err(Problem::of_file(
            "the file is encrypted; decrypt a copy with ansible-vault",
        ));
    }
    Ok(())
}

fn detect_format<'a>(text: &'a str, choices: &Choices<'_>) -> Format<'a> {
    if text.trim_start().starts_with('<') || text.contains("<primitive ") {
        return Format::Xml;
    }
    let header = Header::find(text, choices);
    // A line of YAML can look like a header, so only a certain header rules out YAML.
    let is_certainly_table = header.as_ref().is_some_and(Header::is_certain);
    if !is_certainly_table && document::is_document(text) {
        return Format::Document;
    }
    match header {
        Some(header) => Format::Table(header),
        None => Format::AddressList,
    }
}

/// The only host with this system UUID.
fn host_with_uuid(uuid: &str, uuids: &BTreeMap<String, String>) -> Result<String, String> {
    let mut owners = uuids
        .iter()
        .filter(|(_, own)| is_same_uuid(uuid, own) == Some(true));
    let Some((host, _)) = owners.next() else {
        return Err(format!("no agent has reported its system UUID {uuid}"));
    };
    if let Some((other, _)) = owners.next() {
        return Err(format!("{host} and {other} both have its system UUID"));
    }
    Ok(host.clone())
}
