//! Reads the two safeguards that make a node safe to boot after its guests were evacuated.
//!
//! Nothing may start a guest at boot, since it may run elsewhere by then. And nova-compute must not start without the
//! mount of a shared instances directory, or the host from which a guest came deletes its disks.
//!
//! Only small files below `/etc` and `/usr` are read, which any user may do. What cannot be read or understood never
//! counts in favour of a safeguard.

mod autostart;
mod required_mounts;

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) use self::autostart::Autostart;
pub(crate) use self::required_mounts::is_mount_required;

/// The directory of the administrator's systemd units, relative to the root.
const UNITS: &str = "etc/systemd/system";

/// Returns the entries of [`UNITS`] whose name is wanted.
fn unit_directories(root: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(root.join(UNITS))? {
        let entry = entry?;
        if is_wanted(&entry.file_name().to_string_lossy()) {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

/// Creates a root directory with these files.
#[cfg(test)]
fn root_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}
