//! The collector program: receives signed readings and stores them in its database.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ha_app::ConfigArgs;
use ha_collector::expire;

/// Receive signed readings over UDP and RabbitMQ and store them.
///
/// Without a subcommand it runs until SIGTERM, then stores queued readings and exits. SIGHUP reloads the
/// configuration. Exit codes: 0 success, 1 failure, 2 usage or configuration error.
#[derive(Parser)]
#[command(name = "ceilometer-collector-ha", version)]
pub(crate) struct Args {
    #[command(flatten)]
    config: ConfigArgs,

    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Create the database schema, or migrate that of an earlier release or of Ceilometer
    Dbsync {
        /// Widen sample IDs to 64 bits in a database taken over from Ceilometer; this copies the sample table and can
        /// take hours
        #[arg(long)]
        widen: bool,
        /// Widen on a Galera cluster too, although that stops the writes to all its databases meanwhile
        #[arg(long, requires = "widen")]
        force: bool,
    },
    /// Delete samples older than [database] metering_time_to_live, and rows that no sample refers to; a running
    /// collector also does this
    Expire {
        /// Report how much would be deleted, without deleting
        #[arg(long)]
        dry_run: bool,
    },
}

fn main() -> ExitCode {
    let args: Args = ha_app::arguments();
    ha_app::exit(match args.command {
        None => ha_collector::run(&args.config),
        Some(Command::Dbsync { widen, force }) => ha_collector::dbsync(&args.config, widen, force),
        Some(Command::Expire { dry_run }) => expire::run(&args.config, dry_run),
    })
}
