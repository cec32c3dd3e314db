//! Creates configuration files for `init` and `migrate-from-original`. Existing files are never overwritten.

use std::fs;
use std::io;
use std::path::Path;

use ha_app::{DaemonError, key_files, output};

pub(super) const CONFIGURATION: &str = "ceilometer_ha.conf";
pub(super) const PIPELINE: &str = "pipeline_ha.yaml";

/// Writes all files with mode 0600, or none if one already exists.
pub(super) fn create(directory: &Path, files: &[(&str, String)]) -> Result<(), DaemonError> {
    let failed =
        |path: &Path, why| DaemonError::failed(format!("creating {}", path.display()), why);
    fs::create_dir_all(directory).map_err(|error| failed(directory, error))?;
    let paths: Vec<_> = files
        .iter()
        .map(|(name, text)| (directory.join(name), text))
        .collect();
    // A dangling symbolic link counts as existing.
    let existing = paths
        .iter()
        .find(|(path, _)| path.symlink_metadata().is_ok());
    if let Some((path, _)) = existing {
        let why =
            "it already exists, so nothing was written; choose another directory with --output";
        return Err(failed(path, io::Error::other(why)));
    }
    for (path, text) in &paths {
        key_files::write_private_file(path, text).map_err(|error| failed(path, error))?;
    }
    // Print only after all files are written, so that a closed stdout cannot prevent a file from being written.
    for (path, _) in paths {
        output::print_line!("wrote {}", path.display())?;
    }
    Ok(())
}
