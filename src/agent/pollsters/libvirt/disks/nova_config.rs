//! Reads nova-compute's configuration to find where Nova stores instance disks other than Cinder volumes.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::config::ini::{self, Entry};

/// Maximum bytes read from one file. Nova's sample configuration has 200 kB.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) const CEPH_CONF: &str = "/etc/ceph/ceph.conf";

/// The runtime directory of the agent's unit, for commands that run outside it.
const RUNTIME_DIRECTORY: &str = "/run/ceilometer-polling-ha";

/// The settings that matter to an evacuation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::agent::pollsters::libvirt) struct NovaConfig {
    pub(super) backend: ImageBackend,
    /// The ID of the Ceph cluster that has the RBD pool.
    pub(super) ceph_fsid: Option<String>,
    /// The `ceph.conf` that Nova uses.
    pub(super) ceph_conf: PathBuf,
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
    pub(in crate::agent::pollsters::libvirt) fn read() -> Option<Self> {
        Self::read_from(Path::new("/etc/nova"), Some(&excerpt("nova.conf")))
    }

    pub(super) fn read_from(directory: &Path, excerpt: Option<&Path>) -> Option<Self> {
        let own = read_all(directory).ok().filter(|text| !text.is_empty());
        let text = own.or_else(|| read_file(excerpt?).ok());
        Some(Self::parse(&text.filter(|text| !text.is_empty())?))
    }

    fn parse(text: &str) -> Self {
        let entries = ini::read(text).entries;
        let get = |section, key, default| value(&entries, section, key).unwrap_or(default);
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
        let ceph_conf = get("libvirt", "images_rbd_ceph_conf", CEPH_CONF);
        let is_rbd = matches!(backend, ImageBackend::Rbd { .. });
        NovaConfig {
            ceph_fsid: is_rbd.then(|| fsid(Path::new(ceph_conf))).flatten(),
            ceph_conf: ceph_conf.into(),
            backend,
        }
    }
}

/// Returns an option's value. The last assignment wins.
fn value<'a>(entries: &'a [Entry], section: &str, key: &str) -> Option<&'a str> {
    let is_match = |it: &&Entry| it.section.eq_ignore_ascii_case(section) && it.key == key;
    let value = entries.iter().rfind(is_match).map(|entry| &*entry.value);
    value.filter(|value| !value.is_empty())
}

/// Concatenates the configuration files in the order in which nova-compute reads them. Fails if any file is unreadable,
/// because it might override the other files.
fn read_all(directory: &Path) -> io::Result<String> {
    let mut further = Vec::new();
    for entry in existing(fs::read_dir(directory.join("nova.conf.d")))?
        .into_iter()
        .flatten()
    {
        further.push(entry?.path());
    }
    further.retain(|path| path.extension().is_some_and(|it| it == "conf"));
    further.sort();
    let main = ["nova.conf", "nova-compute.conf"].map(|name| directory.join(name));
    let mut texts = Vec::new();
    for path in main.iter().chain(&further) {
        texts.extend(existing(read_file(path))?);
    }
    Ok(texts.join("\n\n"))
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn read_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let file = fs::File::open(path)?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the path of a file's excerpt, which the systemd unit creates.
fn excerpt(name: &str) -> PathBuf {
    let directory = env::var_os("RUNTIME_DIRECTORY").unwrap_or_else(|| RUNTIME_DIRECTORY.into());
    Path::new(&directory).join(name)
}

fn fsid(ceph_conf: &Path) -> Option<String> {
    let id = uuid::Uuid::try_parse(&ceph_option(ceph_conf, "fsid")?);
    id.ok().map(|id| id.to_string())
}

/// Reads a client's option from `ceph.conf` or, if that is unreadable or inside a container, from its excerpt.
pub(super) fn ceph_option(ceph_conf: &Path, key: &str) -> Option<String> {
    let text = read_file(ceph_conf).or_else(|_| read_file(&excerpt("ceph.conf")));
    parse_ceph_option(&text.ok()?, key)
}

/// Ceph allows indentation, which Nova's INI syntax treats as a continuation. It also allows comments after a value,
/// lines that a backslash continues, and spaces or hyphens for the underscores in a key.
pub(super) fn parse_ceph_option(text: &str, key: &str) -> Option<String> {
    let text = text.replace("\r\n", "\n").replace("\\\n", " ");
    let is_quoted = |line: &str| line.contains('"');
    let lines = text.lines().map(|line| {
        line.split(|c| c == '#' || c == ';' && !is_quoted(line))
            .next()
    });
    let lines = Vec::from_iter(lines.map(|line| line.unwrap_or_default().trim()));
    let mut entries = ini::read(&lines.join("\n")).entries;
    for entry in &mut entries {
        entry.key = entry.key.replace([' ', '-'], "_");
    }
    value(&entries, "client", key)
        .or(value(&entries, "global", key))
        .map(str::to_owned)
}
