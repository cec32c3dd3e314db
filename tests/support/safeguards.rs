//! Gives an agent a node's safeguards without changing this machine's files.

use std::fs;
use std::path::{Path, PathBuf};

/// The rule that the node's package installs.
const RULES: &str = include_str!("../../packaging/tmpfiles.d/ceilometer-polling-ha.conf");

/// Replacements for `/etc/tmpfiles.d` and `/etc/systemd/system`.
pub struct SafeguardFiles(PathBuf);

impl SafeguardFiles {
    /// Uses the files in `folder`. A new folder has no safeguard.
    pub fn in_folder(folder: PathBuf) -> Self {
        fs::create_dir_all(folder.join("tmpfiles.d")).unwrap();
        fs::create_dir_all(folder.join("system")).unwrap();
        SafeguardFiles(folder)
    }

    pub fn prevent_autostart(&self) {
        fs::write(self.0.join("tmpfiles.d/ceilometer-polling-ha.conf"), RULES).unwrap();
    }

    pub fn require_mount(&self, path: &Path) {
        let directory = self.0.join("system/nova-compute.service.d");
        fs::create_dir_all(&directory).unwrap();
        let drop_in = format!("[Unit]\nRequiresMountsFor={}\n", path.display());
        fs::write(directory.join("mount.conf"), drop_in).unwrap();
    }

    /// Returns shell commands that put the files in place. Run them only in a mount namespace of the agent's own.
    pub fn mount_commands(&self) -> String {
        let folder = self.0.display();
        format!(
            "mount --bind {folder}/tmpfiles.d /etc/tmpfiles.d; mount --bind {folder}/system /etc/systemd/system"
        )
    }
}
