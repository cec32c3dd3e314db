//! The agent program: probes this node's storage gateways and publishes signed readings.

use std::process::ExitCode;

use clap::Parser;
use ha_agent::{doctor, nova_excerpt, once};
use ha_app::{ConfigArgs, Format};

/// Probe this node's storage gateways and publish signed readings.
///
/// Requires CAP_NET_RAW or a group in the sysctl net.ipv4.ping_group_range. SIGHUP reloads the configuration.
/// On SIGTERM it sends queued readings and exits. Exit codes: 0 success, 1 failure, 2 usage or configuration error.
#[derive(Parser)]
#[command(name = "ceilometer-polling-ha", version)]
pub(crate) struct Args {
    #[command(flatten)]
    config: ConfigArgs,

    /// Run each pollster once and print its samples, without publishing or writing anything; exit 1 if a pollster fails
    #[arg(long, group = "one_shot")]
    once: bool,

    /// Check this node's gateways, routes, MTU, libvirt, publishers, clock, keys and disk, and suggest fixes; exit 1
    /// if a check fails. Read-only, and safe while the agent is running
    #[arg(long, group = "one_shot")]
    check: bool,

    /// Copy the options that the agent needs from Nova's configuration to its runtime directory. The systemd unit runs
    /// this as root
    #[arg(long, conflicts_with_all = ["one_shot", "check_config"])]
    write_nova_excerpt: bool,

    /// With --once: also publish the samples. This counts as a new agent run, so the agent must be stopped
    #[arg(long, requires = "once")]
    publish: bool,

    /// Output format for --once and --check
    #[arg(long, value_enum, default_value_t = Format::Table, requires = "one_shot")]
    format: Format,
}

fn main() -> ExitCode {
    ha_agent::run_helper_if_requested();
    let args: Args = ha_app::arguments();
    ha_app::exit(if args.once {
        once::run(&args.config, args.publish, args.format)
    } else if args.check {
        doctor::run(&args.config, args.format)
    } else if args.write_nova_excerpt {
        nova_excerpt::write(&args.config)
    } else {
        ha_agent::run(&args.config)
    })
}
