//! `compute-ha status`: shows current problems and the state of every host.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ha_app::format::{self, Format};
use ha_app::signals::ShutdownSignals;
use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::Database;
use ha_model::Secret;
use ha_status::FleetView;
use ha_status::i18n::Language;
use ha_status::table::{render_overview, render_problems, render_status};
use ha_support::log::Chain;
use ha_support::printer::{Printer, TableOptions, Tone};
use serde::Serialize;
use serde_json::{Value, json};

use super::failover::pause;
use super::host_name::resolve_among;
use super::journal_status::JournalStatus;
use super::{Failure, with_database};
use crate::fleet_status;
use crate::guest_account::{self, GuestAccountView};
use crate::incident_summary::{FleetWithIncidents, summarize};

/// The arguments of `compute-ha status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Show only these hosts, with their details and problems
    #[arg(value_name = "HOST", conflicts_with = "problems")]
    hosts: Vec<String>,

    /// Show every host's details
    #[arg(long, conflicts_with = "problems")]
    details: bool,

    /// Show only problems; exit 3 if any is urgent, or failover is paused or has no leader, 0 otherwise, and 1 if the status cannot be read
    #[arg(long)]
    problems: bool,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,

    /// Refresh at this interval until Ctrl-C
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    watch: Option<u32>,
}

/// Prints the status once or, with `--watch`, repeatedly. With `--problems` and without `--watch`, an urgent problem
/// or escalation gives exit code 3.
pub fn run(config: &ConfigArgs, args: &StatusArgs) -> Result<(), DaemonError> {
    super::run(config, async |settings| {
        let connection = &settings.database.connection;
        if let Some(seconds) = args.watch {
            let shutdown = ShutdownSignals::here()?;
            return tokio::select! {
                () = shutdown.wait() => Ok(()),
                result = watch(connection, args, seconds) => result,
            };
        }
        let (view, journal_status) = read(connection, args).await?;
        print(&view, &journal_status, args)?;
        let is_urgent =
            view.problems.iter().any(|problem| problem.urgent) || journal_status.is_urgent();
        if args.problems && is_urgent {
            // This error sets exit code 3, and prints nothing.
            Err(DaemonError::Unwell)
        } else {
            Ok(())
        }
    })
}

async fn watch(connection: &Secret, args: &StatusArgs, seconds: u32) -> Result<(), DaemonError> {
    let mut ticks = tokio::time::interval(Duration::from_secs(seconds.into()));
    loop {
        ticks.tick().await;
        // Show a database error, for example during a restart, and retry at the next tick.
        let status = read(connection, args).await;
        if io::stdout().is_terminal() && args.format == Format::Table {
            output::stream(&on_clear_screen(""))?;
        }
        match status {
            Ok((view, journal_status)) => print(&view, &journal_status, args)?,
            Err(error) => output::stream(&format!("{}\n", Chain(&error)))?,
        }
    }
}

/// Reads the status of the fleet, or of the named hosts.
async fn read(
    connection: &Secret,
    args: &StatusArgs,
) -> Result<(FleetView, JournalStatus), DaemonError> {
    let mut journal_status = JournalStatus::read(connection).await?;
    let database = Database::open_read_only(connection);
    let mut view = with_database("reading host status", database, async |database| {
        read_view(database, &mut journal_status, args).await
    })
    .await?;
    view.warnings = journal_status.warnings(view.now);
    Ok((view, journal_status))
}

/// Reads only as much as the output shows. With named hosts, it also removes the others from `journal_status`.
async fn read_view(
    database: &Database,
    journal_status: &mut JournalStatus,
    args: &StatusArgs,
) -> Result<FleetView, Failure> {
    let view = if !args.hosts.is_empty() {
        let names = database.known_names().await?;
        let known = names.hosts();
        let resolve = |name: &String| resolve_among(known.iter().copied(), name, "unknown host");
        let hosts: Vec<String> = args.hosts.iter().map(resolve).collect::<Result<_, _>>()?;
        journal_status.retain_hosts(&hosts);
        fleet_status::read_hosts(database, &hosts, &names).await
    } else if args.format == Format::Json && !args.problems {
        fleet_status::read_with_instances(database).await
    } else if args.details {
        fleet_status::read(database).await
    } else {
        let incidents = journal_status.open_incidents.iter();
        let hosts: Vec<String> = incidents.map(|incident| incident.host.clone()).collect();
        fleet_status::read_notable(database, &hosts).await
    };
    Ok(view?)
}

/// Reads the fleet's current status from the database, for [`render_status`].
pub async fn fleet(connection: &Secret) -> Result<FleetView, DaemonError> {
    let database = Database::open_read_only(connection);
    with_database("reading host status", database, fleet_status::read).await
}

/// The JSON output: the fields of `status`, and what is known about the deciders.
#[derive(Serialize)]
struct JsonOutput<'a, T> {
    #[serde(flatten)]
    status: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stopped_deciders: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pause: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    guests: Option<GuestAccountView<'a>>,
    /// The sentences with which the table begins.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
}

impl<'a, T> JsonOutput<'a, T> {
    fn new(status: T, fleet: &'a FleetView, journal_status: &'a JournalStatus) -> Self {
        JsonOutput {
            status,
            stopped_deciders: journal_status.stopped_hosts(),
            pause: journal_status.pause.as_ref().map(pause::to_json),
            guests: journal_status.guests().map(GuestAccountView::new),
            warnings: &fleet.warnings,
        }
    }
}

/// Prints the status, or only the problems with `--problems`. While watching, a closed pipe ends the program.
fn print(
    fleet: &FleetView,
    journal_status: &JournalStatus,
    args: &StatusArgs,
) -> Result<(), DaemonError> {
    let incidents = &summarize(&journal_status.open_incidents, &fleet.problems);
    let render_table = |options: &TableOptions| {
        if args.problems {
            return render_problems(fleet, incidents, options);
        }
        let table = if args.details || !args.hosts.is_empty() {
            render_status(fleet, incidents, options)
        } else {
            render_overview(fleet, incidents, options)
        };
        table + &render_guests(fleet, journal_status, options)
    };
    if args.problems {
        let status = json!({
            "now": fleet.now.to_string(),
            "problems": fleet.problems,
            "incidents": incidents,
        });
        write(
            args,
            &JsonOutput::new(status, fleet, journal_status),
            render_table,
        )
    } else {
        let status = FleetWithIncidents { fleet, incidents };
        write(
            args,
            &JsonOutput::new(status, fleet, journal_status),
            render_table,
        )
    }
}

fn write(
    args: &StatusArgs,
    value: &impl Serialize,
    table: impl FnOnce(&TableOptions) -> String,
) -> Result<(), DaemonError> {
    if args.watch.is_some() {
        output::stream(&format::text(args.format, value, table)?)
    } else {
        format::print_result(args.format, value, table)
    }
}

/// Returns the paragraph about the latest audit, or an empty string if there is none or it is among the warnings.
fn render_guests(
    fleet: &FleetView,
    journal_status: &JournalStatus,
    options: &TableOptions,
) -> String {
    let mut printer = Printer::new(options);
    if let Some(account) = journal_status.guests()
        && !guest_account::is_stale(account, fleet.now)
    {
        let text = guest_account::describe(account, fleet.now, Language::English);
        printer.line("");
        printer.paragraph("", &text, (account.down > 0).then_some(Tone::Doubtful));
    }
    printer.text
}

/// Prefixes the text with the escape sequence that clears the terminal.
pub fn on_clear_screen(text: &str) -> String {
    format!("\x1b[H\x1b[2J{text}")
}
