//! The standalone program: agent, collector, decider and dashboard in one process.

use std::process::ExitCode;

use ceilometer_ha::program::{self, ConfigArgs};
use ceilometer_ha::standalone;
use clap::Parser;

/// Run the agent, collector, decider and dashboard in one process and show live status.
///
/// Without a configuration file it uses built-in defaults: it listens on loopback only and keeps its state in
/// $XDG_STATE_HOME/ceilometer-ha (default ~/.local/state/ceilometer-ha). Query it with
/// `compute-ha status --standalone`.
///
/// On a terminal it logs to standalone.log in the state directory. Exit codes: 0 success, 1 failure, 2 usage or
/// configuration error.
#[derive(Parser)]
#[command(name = "ceilometer-ha-standalone", version)]
struct Args {
    #[command(flatten)]
    config: ConfigArgs,

    /// Use the built-in defaults even if /etc/ceilometer/ceilometer_ha.conf exists
    #[arg(long)]
    defaults: bool,
}

fn main() -> ExitCode {
    let mut args: Args = program::arguments();
    if args.defaults || ConfigArgs::is_unconfigured::<Args>() {
        args.config.use_defaults::<Args>();
    }
    program::exit(standalone::run(&args.config))
}
