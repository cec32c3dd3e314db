//! `compute-ha init`: writes starter configuration and pipeline files with a new secret.

use std::path::PathBuf;

use ha_app::{ConfigArgs, DaemonError, defaults, output, secret};

use super::config_files::{self, CONFIGURATION, PIPELINE};

const SAMPLE: &str = include_str!("ceilometer_ha.conf");

/// Arguments of `init`.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// Directory to write the files to; created if missing
    #[arg(long, value_name = "DIR", default_value = "/etc/ceilometer")]
    output: PathBuf,
}

/// Writes both files, or neither if one already exists.
pub fn run(config: &ConfigArgs, args: &InitArgs) -> Result<(), DaemonError> {
    if config.check_config {
        let directory = args.output.display();
        return output::print_line!("would write {CONFIGURATION} and {PIPELINE} to {directory}");
    }
    let secret =
        secret::generate().map_err(|error| DaemonError::failed("generating a secret", error))?;
    let mut text = set_option(SAMPLE, "telemetry_secret", &secret);
    // Only root can create the default state directory in /var/lib.
    if !nix::unistd::geteuid().is_root() {
        let state_path = defaults::user_state_path()
            .map_err(|error| DaemonError::failed("choosing a state directory", error))?;
        text = set_option(&text, "state_path", &state_path);
    }
    let files = [
        (CONFIGURATION, text),
        (PIPELINE, defaults::PIPELINE.to_owned()),
    ];
    config_files::create(&args.output, &files)?;
    output::print_line!(
        "Next, set [compute] storage_server_address and [publisher] collectors, and use the same\n\
         telemetry_secret on every host. The files are readable only by their owner. To try them, run:\n  \
         ceilometer-ha-standalone --config-file {}",
        args.output.join(CONFIGURATION).display()
    )
}

/// Sets an option in the sample configuration by replacing the option's commented-out line.
fn set_option(sample: &str, name: &str, value: &str) -> String {
    let commented = format!("#{name} =");
    let lines = sample.lines().map(|line| {
        if line.starts_with(&commented) {
            format!("{name} = {value}\n")
        } else {
            format!("{line}\n")
        }
    });
    lines.collect()
}
