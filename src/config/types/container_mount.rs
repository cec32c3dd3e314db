//! Parses `container_mounts`, and translates a container's paths to the host's.
//!
//! Pure: no I/O and no clock.

use std::path::{Component, Path, PathBuf};

use crate::schema::spec::{InvalidValue, OptionSpec, OptionType, invalid};

/// A directory of the host that a container sees under another path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerMount {
    pub host: PathBuf,
    pub container: PathBuf,
}

impl ContainerMount {
    /// Returns the host's path for a path in the container. The innermost mount that contains the path applies. If two
    /// mounts have the same container directory, the later one applies.
    pub fn host_path(mounts: &[Self], path: &Path) -> PathBuf {
        // `min_by_key` returns the first of equal items, so the list is reversed.
        let innermost = mounts
            .iter()
            .rev()
            .filter_map(|mount| Some((mount, path.strip_prefix(&mount.container).ok()?)))
            .min_by_key(|(_, below)| below.components().count());
        match innermost {
            Some((mount, below)) => mount.host.iter().chain(below).collect(),
            None => path.to_owned(),
        }
    }
}

impl OptionType for ContainerMount {
    const TYPE_NAME: &'static str = "HOST_PATH:CONTAINER_PATH";

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        if let Some((host, container)) = text.split_once(':')
            && let Some(host) = plain_absolute_path(host)
            && let Some(container) = plain_absolute_path(container)
        {
            return Ok(ContainerMount { host, container });
        }
        Err(invalid(
            "comma-separated HOST_PATH:CONTAINER_PATH pairs of absolute paths",
        ))
    }

    fn text(&self) -> String {
        format!("{}:{}", self.host.display(), self.container.display())
    }
}

/// Parses an absolute path without colons, control characters or `..`.
fn plain_absolute_path(text: &str) -> Option<PathBuf> {
    let path = PathBuf::from(text.trim());
    let is_plain = !text.contains(|c: char| c == ':' || c.is_control())
        && !path.components().any(|part| part == Component::ParentDir);
    (path.is_absolute() && is_plain).then_some(path)
}
