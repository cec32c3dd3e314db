//! Reads nova-compute's configuration to find where Nova stores instance disks other than Cinder volumes, and
//! whether it starts guests at boot.

use std::io;
use std::path::{Path, PathBuf};

use ha_config::ini::{self, Entry};

use super::ceph_cluster::CephClient;
use super::config_files::{conf_files, excerpt, existing, read_file};

/// The values that oslo.config reads as true, in any letter case.
const TRUE_VALUES: [&str; 4] = ["true", "1", "on", "yes"];

/// The settings that matter to an evacuation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NovaConfig {
    pub(super) backend: ImageBackend,
    pub(super) ceph: CephClient,
    pub(in crate::pollsters::libvirt) resumes_guests: bool,
}

/// Nova's `images_type`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ImageBackend {
    Rbd {
        pool: String,
    },
    Lvm,
    /// Files below this directory.
    Files(PathBuf),
}

impl NovaConfig {
    /// Reads Nova's configuration files. The agent's user may lack the permission, so this falls back to an excerpt of
    /// them that the systemd unit creates.
    pub(crate) fn read() -> Option<Self> {
        Self::read_from(Path::new("/etc/nova"), Some(&excerpt("nova.conf")))
    }

    /// Returns the instances directory, if Nova keeps disks in it.
    pub(in crate::pollsters::libvirt) fn directory(&self) -> Option<&Path> {
        match &self.backend {
            ImageBackend::Files(directory) => Some(directory),
            ImageBackend::Rbd { .. } | ImageBackend::Lvm => None,
        }
    }

    /// Reads Nova's files in `directory`, or the file `excerpt` if they are missing or unreadable.
    pub(super) fn read_from(directory: &Path, excerpt: Option<&Path>) -> Option<Self> {
        let text = match read_config_files(directory) {
            Ok(text) if !text.is_empty() => text,
            _ => read_file(excerpt?).ok()?,
        };
        if text.is_empty() {
            return None;
        }
        Some(Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let entries = ini::read(text).entries;
        NovaConfig {
            backend: image_backend(&entries),
            ceph: ceph_client(&entries),
            resumes_guests: resumes_guests(&entries),
        }
    }
}

/// Returns the configured backend. An option that is not set has Nova's default.
fn image_backend(entries: &[Entry]) -> ImageBackend {
    match option_value(entries, "libvirt", "images_type") {
        Some("rbd") => {
            let pool = option_value(entries, "libvirt", "images_rbd_pool").unwrap_or("rbd");
            ImageBackend::Rbd {
                pool: pool.to_owned(),
            }
        }
        Some("lvm") => ImageBackend::Lvm,
        _ => ImageBackend::Files(instances_path(entries)),
    }
}

/// Returns Nova's `instances_path`, with references to `state_path` expanded.
fn instances_path(entries: &[Entry]) -> PathBuf {
    let state_path = option_value(entries, "DEFAULT", "state_path").unwrap_or("/var/lib/nova");
    let template =
        option_value(entries, "DEFAULT", "instances_path").unwrap_or("$state_path/instances");
    template
        .replace("${state_path}", state_path)
        .replace("$state_path", state_path)
        .into()
}

/// Returns the `ceph.conf` and the user with which Nova connects to Ceph.
fn ceph_client(entries: &[Entry]) -> CephClient {
    let mut client = CephClient::default();
    if let Some(conf) = option_value(entries, "libvirt", "images_rbd_ceph_conf") {
        client.conf = conf.into();
    }
    if let Some(user) = option_value(entries, "libvirt", "rbd_user") {
        client.user = user.to_owned();
    }
    client
}

fn resumes_guests(entries: &[Entry]) -> bool {
    option_value(entries, "DEFAULT", "resume_guests_state_on_host_boot")
        .is_some_and(|value| TRUE_VALUES.contains(&value.to_ascii_lowercase().as_str()))
}

/// Returns an option's value. The last assignment wins, and an empty value counts as not set.
fn option_value<'a>(entries: &'a [Entry], section: &str, key: &str) -> Option<&'a str> {
    let is_match = |entry: &&Entry| entry.section.eq_ignore_ascii_case(section) && entry.key == key;
    let value = entries.iter().rfind(is_match).map(|entry| &*entry.value);
    value.filter(|value| !value.is_empty())
}

/// Concatenates the configuration files in the order in which nova-compute reads them. Fails if any file is unreadable,
/// because it might override the other files.
fn read_config_files(directory: &Path) -> io::Result<String> {
    let drop_ins = conf_files(&directory.join("nova.conf.d"))?;
    let main = ["nova.conf", "nova-compute.conf"].map(|name| directory.join(name));
    let mut texts = Vec::new();
    for path in main.iter().chain(&drop_ins) {
        // `existing` turns "file not found" into `None`.
        if let Some(text) = existing(read_file(path))? {
            texts.push(text);
        }
    }
    Ok(texts.join("\n\n"))
}
