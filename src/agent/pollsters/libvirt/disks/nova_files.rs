//! Finds and reads nova-compute's configuration files, and makes the excerpt of them that the agent's user may read.
//!
//! Any file can override the others, so the configuration is known only if all of them are read and parsed.

use std::io;
use std::path::{Path, PathBuf};

use ha_config::ini::{self, Entry};
use ha_support::files::read_text;

use super::config_files::{conf_files, excerpt, is_absent};

/// The name of the excerpt in the agent's runtime directory.
const EXCERPT: &str = "nova.conf";

/// Where packages, DevStack and kolla-ansible keep the files, in the order in which they override each other.
const USUAL_PATHS: [&str; 5] = [
    "etc/nova/nova.conf",
    "etc/nova/nova-compute.conf",
    "etc/nova/nova-cpu.conf",
    "etc/nova/nova.conf.d",
    "etc/kolla/nova-compute/nova.conf",
];

/// The options that the agent uses. The excerpt has no others, because they may be secrets.
const EXCERPT_OPTIONS: [&str; 8] = [
    "images_rbd_ceph_conf",
    "images_rbd_pool",
    "images_type",
    "instances_path",
    "rbd_user",
    "report_interval",
    "resume_guests_state_on_host_boot",
    "state_path",
];

/// Why Nova's configuration is unknown. No message quotes a line, which may hold a secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NovaConfigError {
    #[error("found no configuration file in /etc/nova or /etc/kolla/nova-compute")]
    NotFound,
    #[error("failed to read {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{path}:{line}: expected a section header, or `option = value` below one")]
    Syntax { path: PathBuf, line: usize },
    #[error("found no section, such as [DEFAULT], in Nova's configuration files")]
    Empty,
    #[error("resume_guests_state_on_host_boot is neither true nor false")]
    InvalidResume,
    #[error("images_type is none of default, flat, lvm, ploop, qcow2, raw and rbd")]
    InvalidImagesType,
}

/// The places in which Nova's configuration is looked for.
pub(crate) struct NovaFiles<'a> {
    /// The option `nova_config_files`.
    pub(super) named: &'a [PathBuf],
    /// The directory below which the usual paths are used, if no file is named.
    pub(super) root: &'a Path,
    pub(crate) excerpt: PathBuf,
}

impl<'a> NovaFiles<'a> {
    pub(crate) fn new(named: &'a [PathBuf]) -> Self {
        NovaFiles {
            named,
            root: Path::new("/"),
            excerpt: excerpt(EXCERPT),
        }
    }

    /// Returns the assignments of all files in order, or those of the excerpt if this process cannot see the files.
    pub(super) fn entries(&self) -> Result<Vec<Entry>, NovaConfigError> {
        match self.original_entries() {
            Err(error @ (NovaConfigError::NotFound | NovaConfigError::Unreadable { .. })) => {
                self.excerpt_entries().ok_or(error)
            }
            result => result,
        }
    }

    /// Returns the text of an excerpt of the files.
    pub(crate) fn make_excerpt(&self) -> Result<String, NovaConfigError> {
        let mut entries = self.original_entries()?;
        entries.retain(|entry| EXCERPT_OPTIONS.contains(&entry.key.as_str()));
        // The heading shows that the files were read, also if they leave every option at its default.
        let mut text = self.excerpt_header() + "[DEFAULT]\n";
        for entry in entries {
            let value = entry.value.replace('\n', "\n ");
            text.push_str(&format!("[{}]\n{} = {value}\n", entry.section, entry.key));
        }
        Ok(text)
    }

    fn original_entries(&self) -> Result<Vec<Entry>, NovaConfigError> {
        let mut has_sections = false;
        let mut entries = Vec::new();
        for path in self.paths()? {
            let text = read_text(&path).map_err(|source| unreadable(&path, source))?;
            let document = ini::read(&text);
            if let Some(line) = document.first_invalid_line() {
                return Err(NovaConfigError::Syntax { path, line });
            }
            has_sections |= document.has_sections();
            entries.extend(document.entries);
        }
        if !has_sections {
            return Err(NovaConfigError::Empty);
        }
        Ok(entries)
    }

    /// Returns the files, with each directory replaced by its `*.conf`. Only the usual ones may be absent.
    fn paths(&self) -> Result<Vec<PathBuf>, NovaConfigError> {
        let mut places = self.named.to_vec();
        if places.is_empty() {
            places.extend(USUAL_PATHS.map(|path| self.root.join(path)));
            places.retain(|path| !is_absent(path));
        }
        let mut paths = Vec::new();
        for place in places {
            if place.is_dir() {
                paths.extend(conf_files(&place).map_err(|source| unreadable(&place, source))?);
            } else {
                paths.push(place);
            }
        }
        if paths.is_empty() && self.named.is_empty() {
            return Err(NovaConfigError::NotFound);
        }
        Ok(paths)
    }

    fn excerpt_entries(&self) -> Option<Vec<Entry>> {
        let text = read_text(&self.excerpt).ok()?;
        let document = ini::read(text.strip_prefix(&self.excerpt_header())?);
        let is_valid = document.has_sections() && document.first_invalid_line().is_none();
        is_valid.then_some(document.entries)
    }

    /// Returns comments that list the named files, so that an excerpt of other files does not stand in for them.
    fn excerpt_header(&self) -> String {
        self.named
            .iter()
            .map(|path| format!("# {}\n", path.display()))
            .collect()
    }
}

fn unreadable(path: &Path, source: io::Error) -> NovaConfigError {
    NovaConfigError::Unreadable {
        path: path.to_owned(),
        source,
    }
}
