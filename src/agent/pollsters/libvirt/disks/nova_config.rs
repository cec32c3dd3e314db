//! Reads nova-compute's configuration to find where Nova stores instance disks other than Cinder volumes.

use std::io;
use std::path::{Path, PathBuf};

use ha_config::ini::{self, Entry};

use super::ceph_cluster::CephClient;
use super::config_files::{conf_files, excerpt, existing, read_file};

/// The settings that matter to an evacuation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::pollsters::libvirt) struct NovaConfig {
    pub(super) backend: ImageBackend,
    pub(super) ceph: CephClient,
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
    /// Reads Nova's configuration files. Few users may read them, so this falls back to an excerpt that the systemd
    /// unit creates.
    pub(in crate::pollsters::libvirt) fn read() -> Option<Self> {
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
        let from_files = read_config_files(directory)
            .ok()
            .filter(|text| !text.is_empty());
        let text = match from_files {
            Some(text) => text,
            None => read_file(excerpt?).ok()?,
        };
        if text.is_empty() {
            return None;
        }
        Some(Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let entries = ini::read(text).entries;
        let get = |section, key, default| option_value(&entries, section, key).unwrap_or(default);
        let backend = match get("libvirt", "images_type", "default") {
            "rbd" => ImageBackend::Rbd {
                pool: get("libvirt", "images_rbd_pool", "rbd").to_owned(),
            },
            "lvm" => ImageBackend::Lvm,
            _ => {
                let state = get("DEFAULT", "state_path", "/var/lib/nova");
                let path = get("DEFAULT", "instances_path", "$state_path/instances");
                let path = path.replace("${state_path}", state);
                ImageBackend::Files(path.replace("$state_path", state).into())
            }
        };
        let CephClient { conf, user } = CephClient::default();
        let ceph = CephClient {
            conf: option_value(&entries, "libvirt", "images_rbd_ceph_conf")
                .map_or(conf, PathBuf::from),
            user: option_value(&entries, "libvirt", "rbd_user").map_or(user, str::to_owned),
        };
        NovaConfig { backend, ceph }
    }
}

/// Returns an option's value. The last assignment wins.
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
        texts.extend(existing(read_file(path))?);
    }
    Ok(texts.join("\n\n"))
}
