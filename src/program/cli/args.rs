//! The command-line options that all programs share.

use std::path::PathBuf;

/// The options that every program shares.
#[derive(Debug, Clone, clap::Args)]
pub struct ConfigArgs {
    /// Configuration file; may be given several times, later ones win
    #[arg(
        long = "config-file",
        value_name = "FILE",
        global = true,
        default_value = "/etc/ceilometer/ceilometer_ha.conf"
    )]
    pub config_file: Vec<PathBuf>,

    /// Directory of further files, read in order of their names (*.conf)
    #[arg(long = "config-dir", value_name = "DIR", global = true)]
    pub config_dir: Vec<PathBuf>,

    /// Treat options that nobody knows as errors
    #[arg(long, global = true)]
    pub strict: bool,

    /// Check the configuration, print what would be in force, and exit with 0 or 2
    #[arg(long, global = true)]
    pub check_config: bool,
}
