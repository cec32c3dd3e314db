//! Tests the devices file, and fencing with the real fence agents against simulated BMCs.

mod agents;
mod bmc_log;
mod bmcs;
mod ceph;
mod ceph_contract;
mod ceph_file;
mod doctor;
mod file;
mod import;
mod import_formats;
mod kdump;
mod power;
mod secrets;

use std::path::PathBuf;
use std::time::Duration;

use ha_fence::{DevicesFile, Fencer, LoadError};
use tempfile::TempDir;

use crate::support::fence_devices::write_script;
use crate::support::{LIMIT, write_private};

/// A directory with a devices file.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        Site(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn load(&self, text: &str) -> Result<DevicesFile, LoadError> {
        write_private(&self.path("fence_devices.yaml"), text);
        DevicesFile::load(&self.path("fence_devices.yaml"))
    }

    /// Returns a fencer for the host `n` with these fence levels, and the IDs of the levels.
    fn fencer_within(&self, timeout: Duration, levels: &str) -> (Fencer, Vec<String>) {
        let file = self.load(&format!("hosts: {{n: {{levels: [{levels}]}}}}"));
        let fencer = Fencer::new(&file.unwrap(), ["n"], timeout);
        let ids = fencer.devices()["n"].levels.clone();
        (fencer, ids)
    }

    fn fencer(&self, levels: &str) -> (Fencer, Vec<String>) {
        self.fencer_within(LIMIT, levels)
    }

    /// Writes a shell script that runs in this directory, and returns its path.
    fn script(&self, name: &str, body: &str) -> String {
        let text = format!("#!/bin/sh\ncd {}\n{body}\n", self.0.path().display());
        write_script(&self.path(name), &text);
        self.path(name).display().to_string()
    }
}
