//! Holds the reloadable settings, and prints them for `--check-config`.

use std::path::PathBuf;
use std::time::Duration;

use ha_app::{Configuration, DaemonError, output};
use ha_config::NotifySettings;
use ha_decider_core::Policy;

use super::policy::policy;
use crate::daemon::DeciderFiles;
use crate::evidence::Topology;

/// One version of the decider's configuration.
pub(super) struct Setup {
    pub(super) policy: Policy,
    pub(super) topology: Topology,
    pub(super) files: DeciderFiles,
    pub(super) notifications: NotifySettings,
    pub(super) stop_file: PathBuf,
    /// The retention period of journal entries; None keeps them forever.
    pub(super) journal_time_to_live: Option<Duration>,
}

impl Setup {
    pub(super) fn new(configuration: &Configuration) -> Self {
        let settings = &configuration.settings.decider;
        Setup {
            policy: policy(settings),
            topology: Topology::from(settings),
            files: DeciderFiles::of(configuration),
            notifications: configuration.settings.notify.clone(),
            stop_file: settings.stop_file.clone(),
            journal_time_to_live: settings.journal_time_to_live,
        }
    }

    /// Lists which of the OpenStack credentials and the fence devices are not configured.
    pub(super) fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.files.nova.is_none() {
            missing.push("OpenStack credentials".to_owned());
        }
        if self.files.devices.is_none() {
            missing.push("fence devices".to_owned());
        }
        missing
    }
}

/// Prints what the decider would do with this configuration.
pub fn print_plan(configuration: &Configuration) -> Result<(), DaemonError> {
    let settings = &configuration.settings.decider;
    let files = DeciderFiles::of(configuration);
    output::print_line!("decider in {} mode", settings.mode)?;
    for entry in &settings.cluster_modes {
        output::print_line!("  cluster {:?} in {} mode", entry.cluster, entry.mode)?;
    }
    if files.nova.is_some()
        && let Some(path) = &settings.clouds_file
    {
        output::print_line!("  OpenStack credentials from {}", path.display())?;
    } else {
        output::print_line!("  no OpenStack credentials")?;
    }
    if let Some(devices) = &files.devices
        && let Some(path) = &settings.fence_devices_file
    {
        let path = path.display();
        let hosts = devices.host_names().count();
        output::print_line!("  fence devices from {path}; hosts: {hosts}")?;
    } else {
        output::print_line!("  no fence devices")?;
    }
    for broker in files.brokers.ids() {
        output::print_line!("  Nova's queues on {broker}")?;
    }
    for channel in &files.channels {
        output::print_line!("  notifications to {}", channel.name())?;
    }
    output::print_line!("  stop file {}", settings.stop_file.display())
}
