//! Loads the devices file, in which the operator lists how each host can be fenced.
//!
//! A host has one or more levels. A level is either a set of power devices, each controlled by a program called a fence
//! agent, or the blocklist of a Ceph cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_decider_core::Failure;
use ha_model::Secret;
use ha_support::text::{paste_hint, printable};

use super::catalog::{Effect, effect_of};
use super::ceph::{self, Cluster};
use super::ceph_clients::{self, CephClient};
use super::device::{Device, HostEntry};
use super::problem::{LoadError, Problem};
use super::process::Deadline;
use super::{agent, ceph_login, conflicts, parse, process, secret_file, yaml};

/// A validated devices file, including the secrets read from its password files and keyrings. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DevicesFile {
    pub(super) hosts: Arc<[HostEntry]>,
    pub(super) clusters: Arc<[Arc<Cluster>]>,
    pub(super) kdump_listen: SocketAddr,
}

impl DevicesFile {
    /// Reads and validates the file. It contacts no device.
    pub fn load(path: &Path) -> Result<Self, LoadError> {
        let contents = secret_file::read(path).map_err(|source| LoadError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
        let mut problems = Vec::new();
        // The file may hold passwords, so other users must have no access to it.
        if let Some(exposure) = contents.exposure {
            problems.push(Problem::of_file(exposure));
        }
        let root = match yaml::read(&contents.text) {
            Ok(root) => root,
            Err(mut problem) => {
                problem.message += &paste_hint(&contents.text);
                problems.push(problem);
                return Err(invalid_file(path, problems));
            }
        };

        let parsed = parse_with_secrets(&root, path);
        problems.extend(parsed.problems);
        problems.extend(conflicts::find(&parsed.hosts));
        if !problems.is_empty() {
            return Err(invalid_file(path, problems));
        }
        Ok(DevicesFile {
            hosts: parsed.hosts.into(),
            clusters: parsed.clusters.into(),
            kdump_listen: parsed.kdump_listen,
        })
    }

    /// Returns the host names exactly as written in the file.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().map(|host| host.name.as_str())
    }

    /// Whether any host has a Ceph level.
    pub fn has_ceph_level(&self) -> bool {
        self.hosts.iter().any(|host| host.storage.is_some())
    }

    /// Returns a problem for each device that passes validation but cannot fence. `timeout` is the time limit for one
    /// fence request.
    pub fn defects(&self, timeout: Duration) -> Vec<Problem> {
        let mut defects = Vec::new();
        for (host, device) in self.devices() {
            let defect = device
                .why_cannot_cut_power()
                .or_else(|| device.excessive_delay(timeout));
            if let Some(message) = defect {
                defects.push(Problem {
                    host: Some(host.name.clone()),
                    ..Problem::at(device.line, message)
                });
            }
        }
        defects
    }

    /// One warning for each agent that is not known to cut the power.
    pub fn unknown_agents(&self) -> BTreeSet<String> {
        let agents = self.devices().map(|(_, device)| device.agent_name());
        let agents: BTreeSet<&str> = agents.collect();
        agents
            .into_iter()
            .filter(|agent| effect_of(agent) == Effect::Unknown)
            .map(|agent| {
                format!("{agent} is not known to cut the power; verify its level only if it does")
            })
            .collect()
    }

    pub(super) fn devices(&self) -> impl Iterator<Item = (&HostEntry, &Device)> {
        self.hosts.iter().flat_map(|host| {
            let devices = host.levels.iter().flat_map(|level| &level.devices);
            devices.map(move |device| (host, device))
        })
    }

    /// Lists the connected clients of each Ceph cluster, by the cluster's name.
    pub async fn ceph_clients(&self) -> BTreeMap<&str, Result<Vec<CephClient>, Failure>> {
        let mut clients = BTreeMap::new();
        for cluster in self.clusters.iter() {
            let list = ceph_clients::list(cluster, Deadline::after(ceph_clients::LISTING_TIMEOUT));
            clients.insert(cluster.name.as_str(), list.await);
        }
        clients
    }

    /// Finds programs that are not installed, and options that an agent does not declare in its metadata.
    pub async fn installation_problems(&self) -> Vec<String> {
        let mut by_agent: BTreeMap<&str, Vec<&Device>> = BTreeMap::new();
        for (_, device) in self.devices() {
            by_agent.entry(&device.agent).or_default().push(device);
        }
        let mut problems = BTreeSet::new();
        for (name, devices) in by_agent {
            problems.extend(agent::installation_problems(name, &devices).await);
        }
        if !self.clusters.is_empty() && process::locate(ceph::PROGRAM).is_none() {
            problems.insert(format!("{}: not installed", ceph::PROGRAM));
        }
        problems.into_iter().collect()
    }
}

fn invalid_file(path: &Path, mut problems: Vec<Problem>) -> LoadError {
    problems.sort();
    problems.dedup();
    LoadError::Invalid {
        path: path.to_owned(),
        problems,
    }
}

/// Parses the devices file at `path`, and reads the secret files that it refers to.
fn parse_with_secrets(root: &yaml::Node, path: &Path) -> parse::Parsed {
    // The Ceph login file is optional, and lies beside the devices file.
    let login_path = path.with_file_name(ceph_login::FILE_NAME);
    let login = if login_path.exists() {
        Some(read_secret("the file", &login_path))
    } else {
        None
    };

    // Many devices may share a password file, so each file is read only once.
    let mut secrets_by_path = BTreeMap::new();
    let directory = path.parent().unwrap_or(path);
    let mut read_cached = |option: &str, file_name: &str| {
        secrets_by_path
            .entry(directory.join(file_name))
            .or_insert_with_key(|file| read_secret(option, file))
            .clone()
    };
    parse::parse(root, login, &mut read_cached)
}

/// Reads a password file or a keyring. `label`, such as `password_file`, names it if it cannot be read.
fn read_secret(label: &str, path: &Path) -> Result<Secret, String> {
    // Do not include the file name in this error, because the user may have written a password in its place.
    let contents =
        secret_file::read(path).map_err(|error| format!("cannot read {label}: {error}"))?;
    let shown = printable(&path.to_string_lossy());
    if let Some(exposure) = contents.exposure {
        return Err(format!("{shown}: {exposure}"));
    }
    match secret_file::secret_in(&contents.text).as_str() {
        "" => Err(format!("{shown} is empty")),
        password => Ok(Secret::new(password)),
    }
}
