//! The standalone program: agent, collector, decider and dashboard in one process.

use std::net::SocketAddr;
use std::process::ExitCode;

use ceilometer_ha::standalone;
use ceilometer_ha::standalone::demo;
use clap::Parser;
use ha_app::ConfigArgs;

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
pub(crate) struct Args {
    #[command(flatten)]
    config: ConfigArgs,

    /// Use the built-in defaults even if /etc/ceilometer/ceilometer_ha.conf exists
    #[arg(long)]
    defaults: bool,

    /// Show a failover among six simulated hosts, with the dashboard at this loopback address; reads no configuration
    /// and keeps nothing
    #[arg(
        long,
        value_name = "ADDRESS",
        num_args = 0..=1,
        default_missing_value = "127.0.0.1:8780",
        value_parser = parse_loopback_address,
        exclusive = true
    )]
    demo: Option<SocketAddr>,
}

fn main() -> ExitCode {
    ha_agent::run_helper_if_requested();
    let mut args: Args = ha_app::arguments();
    if let Some(listen) = args.demo {
        return ha_app::exit(demo::run(listen));
    }
    if args.defaults || ConfigArgs::is_unconfigured::<Args>() {
        args.config.use_defaults::<Args>();
    }
    ha_app::exit(standalone::run(&args.config))
}

fn parse_loopback_address(text: &str) -> Result<SocketAddr, &'static str> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() && address.port() != 0 => Ok(address),
        _ => Err("expected a loopback address and a port, such as 127.0.0.1:8780"),
    }
}
