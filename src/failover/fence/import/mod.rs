//! Converts other tools' lists of BMCs into a devices file, and matches BMCs without a host name by system UUID.
//!
//! Only IPMI and Redfish devices are imported. A BMC cuts a whole host's power, whereas a PDU outlet is safe only in
//! one level with the host's other power supplies, which the sources do not reliably show.

mod cib;
mod entry;
mod inventory;
mod table;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::json;

use self::entry::{Bmc, Rejection};
use super::device::{Device, HostEntry, Level};
use super::problem::Problem;
use super::process::Deadline;
use super::{conflicts, options, system_uuid};
use crate::failover::core::is_same_uuid;
use crate::support::text::paste_hint;

/// Maximum number of devices in a source. A larger source is refused.
const DEVICES_MAX: usize = 20_000;

/// Maximum number of BMCs that are queried at once. The others wait.
const QUERIES_MAX: usize = 16;

/// The timeout for one BMC. Without `cipher`, ipmitool can take 10 s to choose one.
const QUERY_TIMEOUT: Duration = Duration::from_secs(25);

/// The BMCs of a source file.
pub struct Import {
    bmcs: Vec<Bmc>,
    skipped: Vec<Problem>,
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
    /// Recognizes the format and validates every entry. `defaults` are options for entries that lack them.
    pub fn parse(text: &str, defaults: &[(String, String)]) -> Result<Import, Vec<Problem>> {
        let entries = match text.trim_start() {
            start if start.starts_with('<') => cib::read(start),
            _ if inventory::is_inventory(text) => inventory::read(text).map_err(|mut problem| {
                problem.message += &paste_hint(text);
                problem
            }),
            _ => table::read(text),
        };
        let entries = entries.map_err(|problem| vec![problem])?;
        if !(1..=DEVICES_MAX).contains(&entries.len()) {
            let message = format!(
                "found {} devices, expected 1 to {DEVICES_MAX}",
                entries.len()
            );
            return Err(vec![Problem::of_file(message)]);
        }
        let (mut bmcs, mut skipped, mut problems) = (Vec::new(), Vec::new(), Vec::new());
        for entry in entries {
            let (line, host) = (entry.line, entry.valid_host());
            let problem = |message| Problem {
                host,
                ..Problem::at(line, message)
            };
            match entry.into_bmc(defaults) {
                Ok(bmc) => bmcs.push(bmc),
                Err(Rejection::Unsupported(reason)) => skipped.push(problem(reason)),
                Err(Rejection::Invalid(reason)) => problems.push(problem(reason)),
            }
        }
        match problems.is_empty() {
            true => Ok(Import { bmcs, skipped }),
            false => Err(problems),
        }
    }

    /// Whether an option holds a secret.
    pub fn is_secret(name: &str) -> bool {
        options::is_secret(&name.to_ascii_lowercase())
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
            (bmc.device, uuid.and_then(|uuid| owner(&uuid, uuids)))
        });
        let answers: Vec<_> = stream::iter(queries).buffered(QUERIES_MAX).collect().await;
        let mut claims: BTreeMap<_, usize> = BTreeMap::new();
        for (device, host) in &answers {
            *claims.entry((host.clone(), device.is_ipmi())).or_default() += 1;
        }
        for (device, host) in answers {
            let is_contested = claims.get(&(host.clone(), device.is_ipmi())) > Some(&1);
            let reason = match host {
                Ok(host) if is_contested => {
                    format!("another address also reports the system UUID of {host}")
                }
                Ok(host) => {
                    self.bmcs.push(Bmc {
                        host: Some(host),
                        device,
                    });
                    continue;
                }
                Err(reason) => reason,
            };
            let message = format!("{}: {reason}", device.describe());
            self.skipped.push(Problem::at(device.line, message));
        }
    }

    /// Renders the BMCs that have a host, each as a level of its own. Fails if a host or device is listed twice.
    pub fn finish(mut self) -> Result<Imported, Vec<Problem>> {
        let mut hosts: BTreeMap<String, HostEntry> = BTreeMap::new();
        for Bmc { host, device } in self.bmcs {
            let Some(name) = host else { continue };
            let entry = hosts.entry(name.clone()).or_insert(HostEntry {
                name,
                line: device.line,
                levels: Vec::new(),
                storage: None,
                kdump: Vec::new(),
            });
            entry.levels.push(Level::new(vec![device]));
        }
        let hosts = Vec::from_iter(hosts.into_values());
        let problems = conflicts::find(&hosts);
        if !problems.is_empty() {
            return Err(problems);
        }
        let (mut text, mut devices) = (
            "# Written by `compute-ha import-devices`.\nhosts:\n".to_owned(),
            Vec::new(),
        );
        for host in &hosts {
            let _ = writeln!(text, "  {}:\n    levels:", json!(host.name));
            for device in host.levels.iter().flat_map(|level| &level.devices) {
                text += &render(device);
                devices.push(format!("{}: {}", host.name, device.describe()));
            }
        }
        self.skipped.sort();
        Ok(Imported {
            text,
            devices,
            skipped: self.skipped,
        })
    }
}

/// The only host with this system UUID.
fn owner(uuid: &str, uuids: &BTreeMap<String, String>) -> Result<String, String> {
    let mut owners = uuids
        .iter()
        .filter(|(_, own)| is_same_uuid(uuid, own) == Some(true));
    match (owners.next(), owners.next()) {
        (Some((host, _)), None) => Ok(host.clone()),
        (Some((one, _)), Some((other, _))) => {
            Err(format!("{one} and {other} both have its system UUID"))
        }
        (None, _) => Err(format!("no agent has reported its system UUID {uuid}")),
    }
}

/// One level of the devices file. A JSON string is also a YAML string.
fn render(device: &Device) -> String {
    let options = device.options.iter();
    let options =
        options.map(|(name, value)| format!("        {name}: {}\n", json!(value.expose())));
    format!(
        "      - agent: {}\n{}",
        device.agent,
        String::from_iter(options)
    )
}
