//! The command-line options that all programs share.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use clap::CommandFactory;
use clap::parser::ValueSource;

use crate::defaults;

/// The file that is read when `--config-file` is not given.
pub(crate) const SYSTEM_CONFIG: &str = "/etc/ceilometer/ceilometer_ha.conf";

/// The options that every program shares.
#[derive(Debug, Clone, clap::Args)]
pub struct ConfigArgs {
    /// Configuration file; repeatable, later files override earlier ones
    #[arg(
        long = "config-file",
        value_name = "FILE",
        global = true,
        default_value = SYSTEM_CONFIG
    )]
    pub config_file: Vec<PathBuf>,

    /// Directory of additional *.conf files, read in name order
    #[arg(long = "config-dir", value_name = "DIR", global = true)]
    pub config_dir: Vec<PathBuf>,

    /// Treat unknown options and example secrets as errors
    #[arg(long, global = true)]
    pub strict: bool,

    /// Validate the configuration, print the effective settings, and exit (0 if valid, 2 if not)
    #[arg(long, global = true)]
    pub check_config: bool,
}

impl ConfigArgs {
    /// Replaces the system-wide configuration file with the built-in defaults. Files named on the command line still
    /// override the defaults. `Program` is the clap parser that produced these options.
    pub fn use_defaults<Program: CommandFactory>(&mut self) {
        if !has_config_file_argument::<Program>() {
            // The list holds only clap's default value, the system-wide file.
            self.config_file.clear();
        }
        self.config_file.insert(0, defaults::CONFIG_NAME.into());
    }

    /// Whether the command line names no file and the system-wide file does not exist. An unreadable file or a
    /// dangling link is a broken configuration, not a missing one.
    pub fn is_unconfigured<Program: CommandFactory>() -> bool {
        let is_system_config_missing = fs::symlink_metadata(SYSTEM_CONFIG)
            .is_err_and(|error| error.kind() == ErrorKind::NotFound);
        is_system_config_missing && !has_config_file_argument::<Program>()
    }
}

/// Whether `--config-file` was given. Parses the command line again, because parsed values do not show whether they are
/// defaults.
fn has_config_file_argument<Program: CommandFactory>() -> bool {
    let matches = Program::command().try_get_matches();
    matches
        .is_ok_and(|matches| matches.value_source("config_file") == Some(ValueSource::CommandLine))
}
