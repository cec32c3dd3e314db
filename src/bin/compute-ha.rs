//! The operator's commands.

use std::process::ExitCode;

use ceilometer_ha::commands::{
    events, forget, history, init, key, listen, migrate_from_original, quarantine, reset_identity,
    send_sample, simulate_fleet, status,
};
use ceilometer_ha::dashboard;
use ceilometer_ha::doctor::controller;
use ceilometer_ha::program::{self, ConfigArgs, Format};
use clap::{Parser, Subcommand};

/// Shows what is known about the compute nodes, and what was.
///
/// Exit codes: 0 done, 1 failed, 2 wrong use or configuration; of `status --problems`, 3 if something urgent is wrong.
#[derive(Parser)]
#[command(name = "compute-ha", version)]
struct Args {
    #[command(flatten)]
    config: ConfigArgs,

    /// Use the built-in defaults and per-user database of ceilometer-ha-standalone
    #[arg(long, global = true)]
    standalone: bool,

    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Write starter ceilometer_ha.conf and pipeline_ha.yaml files with a new secret; never overwrites
    Init(init::InitArgs),

    /// Show what is wrong and since when, and then every host: its storage, each gateway, and what could not be
    /// found out and why
    Status(status::StatusArgs),

    /// Show what happened: which hosts lost their storage or were not heard, when and for how long
    Events(events::EventsArgs),

    /// Show the same in a browser, and to programs as JSON, at [dashboard] http_listen, until SIGTERM
    Serve,

    /// Look for what is wrong with this controller and with the fleet that its database knows: database, schema,
    /// collector, message broker, clocks, keys, silent hosts and ways. Show each with what to do about it; 0 if
    /// nothing failed, 1 otherwise. It only reads
    Doctor {
        /// A table for people or JSON for programs
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },

    /// Remove what is said about the present of a host that is no more; its history stays
    Forget(forget::ForgetArgs),

    /// Let the life of a host that was heard last be its present, where it lost its state directory while
    /// its clock was behind; without --yes, say what that would change
    ResetIdentity(reset_identity::ResetArgs),

    /// Make, hand out, retire or list the keys by which hosts prove what they say
    #[command(subcommand)]
    Key(key::Command),

    /// List, show or drop the messages that could not be stored
    #[command(subcommand)]
    Quarantine(quarantine::Command),

    /// Show samples, the newest first
    Samples(history::SamplesArgs),

    /// Show which meters each resource has
    Meters(history::ListArgs),

    /// Show resources as their newest samples describe them
    Resources(history::ListArgs),

    /// Send test readings over one path, as the observer send-sample@HOST, which no node can be
    SendSample(send_sample::SendArgs),

    /// Send what a fleet of made-up hosts would say, and check that the database then shows it: how many hosts does this
    /// controller carry?
    SimulateFleet(simulate_fleet::FleetArgs),

    /// Show what arrives by one way, and whether a collector would take it
    Listen(listen::ListenArgs),

    /// Show count, least, greatest, mean and sum of a meter's volumes
    Statistics(history::StatisticsArgs),

    /// Say what becomes of the original's configuration, pipeline and database, and write files that mean the same. The
    /// original is the patched Ceilometer in whose place this program comes; its files are only read
    MigrateFromOriginal(migrate_from_original::MigrateArgs),
}

fn main() -> ExitCode {
    let Args {
        mut config,
        standalone,
        command,
    } = program::arguments();
    if standalone {
        config.use_defaults::<Args>();
    }
    program::exit(match command {
        Command::Init(args) => init::run(&config, &args),
        Command::Status(args) => status::run(&config, &args),
        Command::Events(args) => events::run(&config, &args),
        Command::Serve => dashboard::run(&config),
        Command::Doctor { format } => controller::run(&config, format),
        Command::Forget(args) => forget::run(&config, &args),
        Command::ResetIdentity(args) => reset_identity::run(&config, &args),
        Command::Key(command) => key::run(&config, &command),
        Command::Quarantine(command) => quarantine::run(&config, &command),
        Command::Samples(args) => history::samples(&config, args),
        Command::Meters(args) => history::meters(&config, &args),
        Command::Resources(args) => history::resources(&config, &args),
        Command::SendSample(args) => send_sample::run(&config, &args),
        Command::SimulateFleet(args) => simulate_fleet::run(&config, &args),
        Command::Listen(args) => listen::run(&config, &args),
        Command::Statistics(args) => history::statistics(&config, args),
        Command::MigrateFromOriginal(args) => migrate_from_original::run(&config, &args),
    })
}
