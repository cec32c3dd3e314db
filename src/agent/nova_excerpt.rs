//! Implements `ceilometer-polling-ha --write-nova-excerpt`, which the agent's unit runs as root before each start.

use ha_app::{ConfigArgs, DaemonError, load_settings};
use ha_config::Scope;
use ha_support::files;

use crate::pollsters::libvirt::disks::nova_files::{NovaConfigError, NovaFiles};

/// The agent's user must read the excerpt, which holds no secret.
const MODE: u32 = 0o444;

/// Copies the options that the agent needs from Nova's configuration to the agent's runtime directory.
pub fn write(args: &ConfigArgs) -> Result<(), DaemonError> {
    let settings = load_settings(args, Scope::Agent)?.settings;
    let nova_files = NovaFiles::new(&settings.compute.nova_config_files);
    let text = match nova_files.make_excerpt() {
        Ok(text) => text,
        // The same unit runs on controllers, which need no excerpt. On a compute node, `--check` reports this.
        Err(NovaConfigError::NotFound) => return Ok(()),
        Err(error) => return Err(DaemonError::failed("reading Nova's configuration", error)),
    };
    let path = &nova_files.excerpt;
    files::replace(path, &text, MODE, None)
        .map_err(|error| DaemonError::failed(format!("writing {}", path.display()), error))
}
