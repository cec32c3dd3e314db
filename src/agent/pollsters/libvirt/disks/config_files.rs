//! Reads the configuration files of Nova and Ceph, and locates the excerpts that the agent's unit makes of them.
//!
//! The agent's user is often not allowed to read those files. Its systemd unit therefore copies the options that the
//! agent needs into its runtime directory. Such a copy is an *excerpt*.

use std::io;
use std::path::{Path, PathBuf};
use std::{env, fs};

use ha_support::files::read_whole;

/// Maximum size of one file. Nova's sample configuration has 200 kB. A larger file is refused.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The runtime directory of the agent's unit, for commands that run outside it.
const RUNTIME_DIRECTORY: &str = "/run/ceilometer-polling-ha";

/// Returns the path of a file's excerpt.
pub(super) fn excerpt(name: &str) -> PathBuf {
    let directory = env::var_os("RUNTIME_DIRECTORY").unwrap_or_else(|| RUNTIME_DIRECTORY.into());
    Path::new(&directory).join(name)
}

pub(in crate::pollsters::libvirt) fn read_file(path: &Path) -> io::Result<String> {
    let bytes = read_whole(fs::File::open(path)?, FILE_BYTES_MAX)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns a file's text, or `None` if there is no such file.
pub(in crate::pollsters::libvirt) fn read_optional(path: &Path) -> io::Result<Option<String>> {
    if is_absent(path) {
        return Ok(None);
    }
    read_file(path).map(Some)
}

/// Whether there is certainly nothing at `path`. A dangling link may lead to a file that only this process cannot see.
pub(super) fn is_absent(path: &Path) -> bool {
    matches!(existing(fs::symlink_metadata(path)), Ok(None))
}

/// Returns the sorted paths of `*.conf` in a directory, which may be missing. As in a shell, that omits hidden files.
pub(in crate::pollsters::libvirt) fn conf_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = existing(fs::read_dir(directory))? else {
        return Ok(Vec::new());
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == "conf")
    });
    paths.sort();
    Ok(paths)
}

/// Turns the error of a missing file into `None`.
pub(in crate::pollsters::libvirt) fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
