//! `compute-ha key`: issues, rotates, retires and lists the keys that authenticate hosts.
//!
//! The collectors' keys file usually holds master keys, from which each host's key is derived, but may also list
//! individual keys of single hosts. To rotate the keys, the operator adds a master key, issues new host keys, and
//! finally retires the old number.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use ha_app::format::{Format, print_result};
use ha_app::{ConfigArgs, DaemonError, key_files, keys, output, secret};
use ha_config::Settings;
use ha_db::{Database, HostKeyUse, StoreError, key_users};
use ha_model::{HostNames, is_host_name};
use ha_status::FleetView;
use ha_support::log::Chain;
use ha_support::text::{age, printable};
use ha_wire::keys::{KeyRing, master_line, retired_line};
use serde::Serialize;

use super::host_name::resolve_among;
use super::maintenance::reason;
use super::{journal_change, log, with_database};

/// Passed to `KeyRing::is_retired` in place of a host name, asks whether a number is retired for all hosts.
const ALL_HOSTS: &str = "";

/// The subcommands of `compute-ha key`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print a host's key, to be stored in its [publisher] host_key_file
    Issue {
        /// Host name, as set in its [DEFAULT] host option
        host: String,

        /// Write the key to this new file, with mode 0600
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,

        /// Accept a name that is another spelling of a known host's, as for a host that is being renamed
        #[arg(long)]
        exact: bool,
    },
    /// Add a master key from which new host keys are derived; older keys stay valid
    Rotate {
        /// Why; recorded in the journal with your user name
        #[arg(long, value_parser = reason)]
        reason: Option<String>,
    },
    /// Stop accepting the keys with the given number
    Retire {
        /// Key number, as shown by `compute-ha key list`
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        number: u32,

        /// Retire only this host's key
        #[arg(long, value_name = "HOST")]
        host: Option<String>,

        /// Take --host as typed, without asking the database, as for a host that was removed
        #[arg(long, requires = "host")]
        exact: bool,

        /// Retire it even if a host may still need it, as for a stolen key; that host's readings are then rejected
        #[arg(long)]
        force: bool,

        /// Why; recorded in the journal with your user name
        #[arg(long, value_parser = reason)]
        reason: Option<String>,
    },
    /// List key numbers and when each host last used them
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },
}

/// Runs a `compute-ha key` subcommand.
pub fn run(config: &ConfigArgs, command: &Command) -> Result<(), DaemonError> {
    super::run(config, async |settings| {
        let Some(path) = settings.collector.trust.host_keys_file.as_deref() else {
            let why = "[collector] host_keys_file is not set; set it on the collector host";
            return Err(DaemonError::failed("locating the host keys file", why));
        };
        match command {
            Command::Issue {
                host,
                output,
                exact,
            } => {
                if !exact {
                    refuse_other_spelling(settings, host).await?;
                }
                issue_key(path, host, output.as_deref())
            }
            Command::Rotate { reason } => {
                add_master_key(settings, path)?;
                journal_change(settings, "", "added a master key", reason.as_deref()).await;
                Ok(())
            }
            Command::Retire {
                number,
                host,
                exact,
                force,
                reason,
            } => {
                let host = match host {
                    Some(name) if !exact => Some(resolve_key_owner(settings, path, name).await?),
                    as_typed => as_typed.clone(),
                };
                let need = describe_need(settings, *number, host.as_deref()).await;
                let objection = if *force { None } else { need.as_deref() };
                retire_key(settings, path, *number, host.as_deref(), objection)?;
                let change = format!("retired key {number}");
                let host = host.as_deref().unwrap_or(ALL_HOSTS);
                journal_change(settings, host, &change, reason.as_deref()).await;
                match need {
                    Some(need) => output::print_line!(
                        "{need}; issue new keys before you reload the collectors"
                    ),
                    None => Ok(()),
                }
            }
            Command::List { format } => {
                let ring = keys::ring(path)?;
                let listing = KeyListing::new(&ring, &read_key_uses(settings).await?);
                print_result(*format, &listing, |_| listing.table())
            }
        }
    })
}

/// Fails if `name` is another spelling of a known host. A key is bound to one spelling, so that host could not use it.
/// The name is not resolved either, because it may be that of a new host, which must not get another host's key.
async fn refuse_other_spelling(settings: &Settings, name: &str) -> Result<(), DaemonError> {
    // The first keys may be issued before the database exists.
    let hosts = read_known_hosts(settings).await.unwrap_or_default();
    let names: HostNames<'_> = hosts.iter().map(String::as_str).collect();
    let similar = names.similar(name);
    if similar.is_empty() || similar.contains(&name) {
        return Ok(());
    }
    let what = format!("issuing a key for {}", printable(name));
    let why = format!(
        "a key needs the host's exact name; use {}, or add --exact for a new or renamed host",
        printable(&similar.join(" or "))
    );
    Err(DaemonError::failed(what, why))
}

/// Resolves any spelling of a host's name to the one to which its keys are bound.
async fn resolve_key_owner(
    settings: &Settings,
    path: &Path,
    name: &str,
) -> Result<String, DaemonError> {
    let refused = |why: String| {
        let what = format!("retiring a key of {}", printable(name));
        DaemonError::failed(what, format!("{why} (--exact takes the name as typed)"))
    };
    let ring = keys::ring(path)?;
    let mut hosts = read_known_hosts(settings)
        .await
        .map_err(|error| refused(Chain(&error).to_string()))?;
    hosts.extend(ring.keys().map(|(owner, _number)| owner.to_owned()));
    resolve_among(hosts.iter().map(String::as_str), name, "unknown host")
        .map_err(|why| refused(why.to_string()))
}

/// Reads the names under which hosts have reported or used a key.
async fn read_known_hosts(settings: &Settings) -> Result<BTreeSet<String>, DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    with_database("listing the hosts", database, async |database| {
        let fleet = FleetView::new(
            &database.fleet_in_brief().await?,
            ha_model::LivenessRows::new(),
        );
        let mut hosts: BTreeSet<String> = fleet.host_details.into_keys().collect();
        let uses = database.host_key_uses().await?;
        hosts.extend(uses.into_iter().map(|used| used.host));
        Ok::<_, StoreError>(hosts)
    })
    .await
}

/// Whether the keys file can hold this name. Its fields are separated by spaces, and `#` starts a comment.
fn fits_keys_file(host: &str) -> bool {
    is_host_name(host) && !host.starts_with('#') && !host.contains(' ')
}

/// Says why a key may still be needed, by `only_host` or else by any host; None if it is not.
async fn describe_need(
    settings: &Settings,
    number: u32,
    only_host: Option<&str>,
) -> Option<String> {
    let uses = match read_key_uses(settings).await {
        Ok(uses) => uses,
        Err(error) => {
            return Some(format!(
                "it is unknown which hosts use it ({})",
                Chain(&error)
            ));
        }
    };
    let mut hosts = key_users(uses).remove(&number)?;
    hosts.retain(|host| only_host.is_none_or(|only| host == only));
    (!hosts.is_empty()).then(|| format!("it is the newest key of {}", hosts.join(", ")))
}

/// Reads from the database which keys each host has used.
async fn read_key_uses(settings: &Settings) -> Result<Vec<HostKeyUse>, DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    let read = async |database: &Database| database.host_key_uses().await;
    with_database("reading key usage", database, read).await
}

/// Prints the host's newest key, or writes it to `output_file`.
fn issue_key(path: &Path, host: &str, output_file: Option<&Path>) -> Result<(), DaemonError> {
    let failed = |why| DaemonError::failed(format!("issuing a key for {}", printable(host)), why);
    if !fits_keys_file(host) {
        return Err(failed("invalid host name"));
    }
    let ring = keys::ring(path)?;
    let no_master = "the keys file has no active master key; add one with `compute-ha key rotate`";
    let key = ring.newest(host).ok_or_else(|| failed(no_master))?;
    let Some(file) = output_file else {
        return output::write(&key.issued());
    };
    key_files::write_host_key(file, &key).map_err(|error| write_error(file, error))?;
    let number = key.number();
    let host = printable(host);
    let file = file.display();
    output::print_line!("wrote key {number} for {host} to {file}")
}

/// Appends a random master key to the keys file, which need not exist yet.
fn add_master_key(settings: &Settings, path: &Path) -> Result<(), DaemonError> {
    let ring = if path.exists() {
        keys::ring(path)?
    } else {
        KeyRing::default()
    };
    let none_left = || DaemonError::failed("adding a master key", "key numbers are exhausted");
    let number = ring.next_number().ok_or_else(none_left)?;
    let secret =
        secret::random().map_err(|error| DaemonError::failed("reading random bytes", error))?;
    key_files::append(path, &master_line(number, &secret))
        .map_err(|error| write_error(path, error))?;
    log(settings, || {
        tracing::warn!("host keys changed: master key {number} added");
    })?;
    output::print_line!(
        "added master key {number}; reload every collector, then issue a new key to each host"
    )
}

/// Marks a key number as retired in the keys file, for `host` or else for all hosts. An `objection` prevents that.
fn retire_key(
    settings: &Settings,
    path: &Path,
    number: u32,
    host: Option<&str>,
    objection: Option<&str>,
) -> Result<(), DaemonError> {
    let of_host = match host {
        Some(host) => format!(" of {}", printable(host)),
        None => String::new(),
    };
    let ring = keys::ring(path)?;
    let what = format!("retiring key {number}{of_host}");
    check_can_retire(&ring, number, host).map_err(|why| DaemonError::failed(&what, why))?;
    if let Some(objection) = objection {
        let why = format!("{objection}; issue new keys first, or add --force");
        return Err(DaemonError::failed(what, why));
    }
    key_files::append(path, &retired_line(number, host))
        .map_err(|error| write_error(path, error))?;
    log(settings, || {
        tracing::warn!("host keys changed: key {number}{of_host} retired");
    })?;
    output::print_line!(
        "retired key {number}{of_host}; it stays valid until every collector has reloaded"
    )
}

/// Checks that a key number can be retired, for `host` or else for all hosts. The error is the reason why not.
fn check_can_retire(ring: &KeyRing, number: u32, host: Option<&str>) -> Result<(), &'static str> {
    if host.is_some_and(|host| !fits_keys_file(host)) {
        return Err("invalid host name");
    }
    let is_master = ring.masters().any(|(master, _is_retired)| master == number);
    let is_individual = match host {
        Some(host) => ring
            .keys()
            .any(|(owner, key)| key == number && owner == host),
        None => ring.keys().any(|(_owner, key)| key == number),
    };
    if !is_master && !is_individual {
        return Err("the keys file has no key with that number");
    }
    if ring.is_retired(host.unwrap_or(ALL_HOSTS), number) {
        return Err("it is already retired");
    }
    let is_for_all_hosts = host.is_none();
    if is_for_all_hosts && would_leave_no_active_master(ring, number) {
        return Err(
            "it is the only active master key; first add another with `compute-ha key rotate`",
        );
    }
    Ok(())
}

/// Whether retiring `number` would leave no master key from which new host keys can be derived. A keys file that has
/// only individual keys needs none.
fn would_leave_no_active_master(ring: &KeyRing, number: u32) -> bool {
    let uses_masters = ring.masters().next().is_some();
    let has_other_active_master = ring
        .masters()
        .any(|(master, is_retired)| master != number && !is_retired);
    uses_masters && !has_other_active_master
}

fn write_error(path: &Path, error: io::Error) -> DaemonError {
    DaemonError::failed(format!("writing {}", path.display()), error)
}

/// The output of `compute-ha key list`, without key material. The JSON field names are a stable interface.
#[derive(Debug, Serialize)]
struct KeyListing {
    keys: Vec<ListedKey>,
    hosts: Vec<ListedUse>,
}

/// A key number in the keys file.
#[derive(Debug, Serialize)]
struct ListedKey {
    number: u32,
    is_master: bool,
    is_retired: bool,
    /// Hosts with an individual key of this number in the keys file.
    hosts: BTreeSet<String>,
}

/// A host's use of one key.
#[derive(Debug, Serialize)]
struct ListedUse {
    host: String,
    number: u32,
    is_retired: bool,
    first_used_seconds_ago: f64,
    last_used_seconds_ago: f64,
}

impl KeyListing {
    fn new(ring: &KeyRing, uses: &[HostKeyUse]) -> Self {
        let mut keys: BTreeMap<u32, ListedKey> = BTreeMap::new();
        for (number, is_retired) in ring.masters() {
            keys.entry(number).or_insert_with(|| ListedKey {
                number,
                is_master: true,
                is_retired,
                hosts: BTreeSet::new(),
            });
        }
        for (host, number) in ring.keys() {
            let key = keys.entry(number).or_insert_with(|| ListedKey {
                number,
                is_master: false,
                is_retired: ring.is_retired(ALL_HOSTS, number),
                hosts: BTreeSet::new(),
            });
            key.hosts.insert(host.to_owned());
        }
        let uses = uses.iter().map(|used| ListedUse {
            host: used.host.clone(),
            number: used.number,
            is_retired: ring.is_retired(&used.host, used.number),
            first_used_seconds_ago: used.first_seconds_ago,
            last_used_seconds_ago: used.last_seconds_ago,
        });
        KeyListing {
            hosts: uses.collect(),
            keys: keys.into_values().collect(),
        }
    }

    fn table(&self) -> String {
        let mut text = String::new();
        for key in &self.keys {
            let kind = if key.is_master {
                "master"
            } else {
                "individual keys"
            };
            let retired = if key.is_retired { ", retired" } else { "" };
            text += &format!("{:>4}  {kind}{retired}", key.number);
            if !key.hosts.is_empty() {
                let hosts: Vec<_> = key.hosts.iter().map(|host| printable(host)).collect();
                text += &format!("  hosts: {}", hosts.join(", "));
            }
            text += "\n";
        }
        if self.hosts.is_empty() {
            text += "no host has authenticated with a key yet\n";
        }
        for used in &self.hosts {
            let host = printable(&used.host);
            let number = used.number;
            let age = age(used.last_used_seconds_ago);
            let retired = if used.is_retired { "  (retired)" } else { "" };
            text += &format!("{host}  key {number}  last used {age} ago{retired}\n");
        }
        text
    }
}
