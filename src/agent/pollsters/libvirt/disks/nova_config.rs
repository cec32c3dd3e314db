//! Reads nova-compute's configuration to find where Nova stores instance disks other than Cinder volumes,
//! whether it starts guests at boot, and how often it reports.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use ha_config::ini::Entry;

use super::ceph_cluster::CephClient;
use super::nova_files::{NovaConfigError, NovaFiles};

/// The settings that matter to an evacuation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NovaConfig {
    pub(super) backend: ImageBackend,
    pub(super) ceph: CephClient,
    pub(in crate::pollsters::libvirt) resumes_guests: bool,
    /// Nova's `report_interval` in seconds; None if it is not a positive number, such as a reference to another option.
    pub(in crate::pollsters::libvirt) report_interval: Option<NonZeroU32>,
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
    /// Reads the files that the option `nova_config_files` names, or else the usual ones.
    pub(crate) fn read(named_files: &[PathBuf]) -> Result<Self, NovaConfigError> {
        Self::read_from(&NovaFiles::new(named_files))
    }

    pub(super) fn read_from(files: &NovaFiles<'_>) -> Result<Self, NovaConfigError> {
        let entries = files.entries()?;
        Ok(NovaConfig {
            backend: image_backend(&entries)?,
            ceph: ceph_client(&entries),
            resumes_guests: resumes_guests(&entries)?,
            report_interval: report_interval(&entries),
        })
    }

    /// Returns the instances directory, if Nova keeps disks in it.
    pub(in crate::pollsters::libvirt) fn directory(&self) -> Option<&Path> {
        match &self.backend {
            ImageBackend::Files(directory) => Some(directory),
            ImageBackend::Rbd { .. } | ImageBackend::Lvm => None,
        }
    }
}

/// Returns the configured backend. An option that is not set has Nova's default.
fn image_backend(entries: &[Entry]) -> Result<ImageBackend, NovaConfigError> {
    match option_value(entries, "libvirt", "images_type").unwrap_or("default") {
        "rbd" => {
            let pool = option_value(entries, "libvirt", "images_rbd_pool").unwrap_or("rbd");
            Ok(ImageBackend::Rbd {
                pool: pool.to_owned(),
            })
        }
        "lvm" => Ok(ImageBackend::Lvm),
        "default" | "flat" | "ploop" | "qcow2" | "raw" => {
            Ok(ImageBackend::Files(instances_path(entries)))
        }
        _ => Err(NovaConfigError::InvalidImagesType),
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

fn resumes_guests(entries: &[Entry]) -> Result<bool, NovaConfigError> {
    let value = option_value(entries, "DEFAULT", "resume_guests_state_on_host_boot");
    // These are the values that oslo.config accepts.
    match value.unwrap_or("false").to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" => Ok(true),
        "false" | "0" | "off" | "no" => Ok(false),
        _ => Err(NovaConfigError::InvalidResume),
    }
}

fn report_interval(entries: &[Entry]) -> Option<NonZeroU32> {
    let value = option_value(entries, "DEFAULT", "report_interval");
    value.unwrap_or("10").parse().ok()
}

/// Returns an option's value. The last assignment wins, and an empty value counts as not set.
fn option_value<'a>(entries: &'a [Entry], section: &str, key: &str) -> Option<&'a str> {
    let is_match =
        |entry: &&Entry| normalise_section(&entry.section) == section && entry.key == key;
    let value = entries.iter().rfind(is_match).map(|entry| &*entry.value);
    value.filter(|value| !value.is_empty())
}

/// oslo.config ignores the letter case of a section's name, but `[default]` is not `[DEFAULT]`.
fn normalise_section(name: &str) -> String {
    if name == "DEFAULT" {
        name.to_owned()
    } else {
        name.to_ascii_lowercase()
    }
}
