//! The `compute-ha` program: parses and dispatches the operator commands.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ha_app::{ConfigArgs, Format};
use ha_decider::daemon;
use ha_operator::cli::{
    clusters, events, failover, forget, history, import_devices, init, key, listen, maintenance,
    migrate_from_original, quarantine, reset_identity, send_sample, setup, setup_database,
    simulate_fleet, status,
};
use ha_operator::{dashboard, doctor};

/// Monitor compute nodes, fence failed ones and evacuate their instances.
///
/// Exit codes: 0 success, 1 failure, 2 usage or configuration error, 3 urgent problem found by `status --problems`.
#[derive(Parser)]
#[command(name = "compute-ha", version, help_template = help_template())]
pub(crate) struct Args {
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

    /// Create the decider's OpenStack user and credential, and test its rights; safe to repeat
    Setup(setup::SetupArgs),

    /// Create or update the database, its tables, and the separate accounts of collector, decider and dashboard that
    /// the configuration names; safe to repeat
    SetupDatabase(setup_database::SetupDatabaseArgs),

    /// Show each host's [compute] cluster as Nova's availability zones or aggregates define it. Read-only
    Clusters(clusters::ClustersArgs),

    /// Write the fence devices file from another tool's list of BMCs, or from their addresses; switches nothing
    ImportDevices(import_devices::ImportArgs),

    /// Show current problems and one line for each host, with details for the named hosts and those in trouble
    Status(status::StatusArgs),

    /// Show past events, such as storage outages and silent hosts, with times and durations
    Events(events::EventsArgs),

    /// Serve the web dashboard and JSON API on [dashboard] http_listen
    Serve,

    /// Check the database, schema, collector, message broker, clocks, keys, hosts, transports and failover, and suggest
    /// fixes; exit 1 if a check fails. With failover enabled, it also fails if it cannot confirm that a failover would
    /// work. It changes nothing, but queries OpenStack and the fence devices, and asks the decider for a new coverage
    /// report
    Doctor {
        /// Output format
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },

    /// Put hosts into maintenance, which turns off their failover, mutes their alerts and keeps them from being reported as
    /// dead; end or list maintenance
    Maintenance(maintenance::MaintenanceArgs),

    /// Run the decider, which fences failed hosts and evacuates their instances; in the default observe mode it only
    /// records what it would do
    Decide,

    /// Send a test notification to each mail recipient and the webhook of [decider]; exit 1 if one fails. Run it as
    /// the decider's user
    TestNotification,

    /// Show which hosts and instances would be recovered if their host died now, and how to close each gap
    Coverage(failover::CoverageArgs),

    /// Show why a host is or is not fenced: the verdict, its evidence and every gate
    Explain(failover::ExplainArgs),

    /// List the running deciders and the open and recent host failures, or show one failure's timeline. Read-only
    Incidents(failover::IncidentsArgs),

    /// List the periods in which guests were down, whatever the cause, with totals by project. Read-only
    Outages(failover::OutagesArgs),

    /// Begin no fence without approval until a given time, for example during network work; end or show that pause
    Pause(failover::PauseArgs),

    /// Allow the decider to fence or drain the hosts of these incidents; for a fenced host, retry the evacuations that
    /// were refused, found no room, failed or are stuck
    Approve(failover::ApproveArgs),

    /// State that an incident's host is powered off, so that its instances are evacuated. If the host is in fact
    /// running, this can corrupt their disks
    ConfirmOff(failover::JustifiedArgs),

    /// Power an evacuated host on and return it to service
    Recover(failover::RecoverArgs),

    /// Close an incident without changing its host or Nova
    Abandon(failover::JustifiedArgs),

    /// State that a host's configured fence devices control that host and no other
    ConfirmIdentity(failover::ConfirmIdentityArgs),

    /// Rehearse a failover: power a healthy host off, evacuate the named instances, and bring the host back
    Drill(failover::DrillArgs),

    /// Live-migrate a host's instances and put it into maintenance, or return it to service
    Drain(failover::DrainArgs),

    /// Remove a decommissioned host's current state; its history is kept
    Forget(forget::ForgetArgs),

    /// Accept a host's latest agent run as current although its epoch (start time) is lower than an earlier one. That
    /// happens if the host loses its state directory while its clock is behind. Without --yes, this is a dry run
    ResetIdentity(reset_identity::ResetArgs),

    /// Manage the per-host keys that authenticate readings
    #[command(subcommand)]
    Key(key::Command),

    /// List, show or delete messages that could not be stored
    #[command(subcommand)]
    Quarantine(quarantine::Command),

    /// List samples, newest first
    Samples(history::SamplesArgs),

    /// List the meters of each resource
    Meters(history::ListArgs),

    /// List resources with their latest metadata
    Resources(history::ListArgs),

    /// Send test readings through one publisher, under the reserved name send-sample@HOST
    SendSample(send_sample::SendArgs),

    /// Load-test a collector with simulated hosts and verify what it stored
    SimulateFleet(simulate_fleet::FleetArgs),

    /// Print messages from a UDP port or broker topic, and whether a collector would accept them
    Listen(listen::ListenArgs),

    /// Show the count, minimum, maximum, mean and sum of a meter's samples
    Statistics(history::StatisticsArgs),

    /// Convert the configuration and pipeline of the patched Ceilometer that this project replaces, and check its
    /// database; the original files are not modified
    MigrateFromOriginal(migrate_from_original::MigrateArgs),
}

/// The subcommands, grouped by task for the `--help` output. A test checks that no subcommand is missing.
const TASKS: [(&str, &[&str]); 7] = [
    (
        "Set up",
        &[
            "init",
            "setup",
            "setup-database",
            "import-devices",
            "clusters",
            "key",
            "doctor",
            "migrate-from-original",
        ],
    ),
    ("Run a service", &["decide", "serve"]),
    (
        "Monitor",
        &["status", "events", "outages", "coverage", "explain"],
    ),
    (
        "Handle an incident",
        &["incidents", "approve", "confirm-off", "recover", "abandon"],
    ),
    (
        "Maintain",
        &[
            "pause",
            "drain",
            "maintenance",
            "confirm-identity",
            "forget",
            "reset-identity",
            "quarantine",
        ],
    ),
    (
        "Query the history",
        &["samples", "statistics", "meters", "resources"],
    ),
    (
        "Test",
        &[
            "drill",
            "test-notification",
            "send-sample",
            "listen",
            "simulate-fleet",
        ],
    ),
];

/// Builds the `--help` template, with one heading per task.
fn help_template() -> String {
    let all_commands = Command::augment_subcommands(clap::Command::new(""));
    let tasks = TASKS
        .map(|(heading, names)| render_task_help(&all_commands, heading, names))
        .concat();
    // `{style}` starts the style of a heading, and `{style:#}` ends it. Doubled braces are placeholders for clap.
    let style = all_commands.get_styles().get_header();
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{tasks}{style}Options:{style:#}\n{{options}}"
    )
}

/// Renders a heading and the named subcommands. clap supports only one heading for subcommands, so this renders the
/// help of a temporary command that has no others.
fn render_task_help(all_commands: &clap::Command, heading: &'static str, names: &[&str]) -> String {
    let subcommands = names
        .iter()
        .filter_map(|name| all_commands.find_subcommand(name))
        // Forget the position in `Command`, so that the order of `names` applies.
        .map(|command| command.clone().display_order(None));
    let mut task = clap::Command::new("")
        .subcommands(subcommands)
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template("{all-args}");
    format!("{}\n", task.render_help().ansi())
}

fn main() -> ExitCode {
    let Args {
        mut config,
        standalone,
        command,
    } = ha_app::arguments();
    if standalone {
        config.use_defaults::<Args>();
    }
    ha_app::exit(match command {
        Command::Init(args) => init::run(&config, &args),
        Command::Setup(args) => setup::run(&config, &args),
        Command::SetupDatabase(args) => setup_database::run(&config, &args),
        Command::Clusters(args) => clusters::run(&config, &args),
        Command::ImportDevices(args) => import_devices::run(&config, &args),
        Command::Status(args) => status::run(&config, &args),
        Command::Events(args) => events::run(&config, &args),
        Command::Serve => dashboard::run(&config),
        Command::Doctor { format } => doctor::run(&config, format),
        Command::Maintenance(args) => maintenance::run(&config, &args),
        Command::Decide => daemon::run(&config),
        Command::TestNotification => daemon::test_notification(&config),
        Command::Coverage(args) => failover::coverage(&config, &args),
        Command::Explain(args) => failover::explain(&config, &args),
        Command::Incidents(args) => failover::incidents(&config, &args),
        Command::Outages(args) => failover::outages(&config, &args),
        Command::Pause(args) => failover::pause(&config, &args),
        Command::Approve(args) => failover::approve(&config, &args),
        Command::ConfirmOff(args) => failover::confirm_off(&config, &args),
        Command::Recover(args) => failover::recover(&config, &args),
        Command::Abandon(args) => failover::abandon(&config, &args),
        Command::Drain(args) => failover::drain(&config, &args),
        Command::Drill(args) => failover::drill(&config, &args),
        Command::ConfirmIdentity(args) => failover::confirm_identity(&config, &args),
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn help_lists_every_command_once_under_its_task() {
        let mut program = Args::command();
        let mut names: Vec<String> = program
            .get_subcommands()
            .map(|command| command.get_name().to_owned())
            .collect();
        let help = program.render_help().to_string();
        let mut listed: Vec<&str> = help
            .lines()
            .take_while(|line| *line != "Options:")
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !name.is_empty())
            .collect();
        assert!(
            help.contains("\nHandle an incident:\n  incidents "),
            "{help}"
        );
        names.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, names);
    }
}
