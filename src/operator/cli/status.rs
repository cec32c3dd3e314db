//! `compute-ha status`: shows current problems and the state of every host.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ha_app::format::{self, Format};
use ha_app::signals::ShutdownSignals;
use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::Database;
use ha_decider::journal::{Journal, RunningDecider};
use ha_decider_core::Incident;
use ha_model::Secret;
use ha_status::FleetStatus;
use ha_status::table::{render_problems_with, render_status};
use ha_support::log::Chain;
use ha_support::printer::{Printer, TableOptions, Tone};
use ha_support::text::sanitize;
use serde::Serialize;
use serde_json::json;

use super::with_database;
use crate::fleet_status;
use crate::incident_summary::{FleetWithIncidents, summarize};

/// The arguments of `compute-ha status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Show only problems; exit 3 if any is urgent, 0 if none is, and 1 if the status cannot be read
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
/// gives exit code 3.
pub fn run(config: &ConfigArgs, args: &StatusArgs) -> Result<(), DaemonError> {
    super::run(config, async |settings| {
        let connection = &settings.database.connection;
        if let Some(seconds) = args.watch {
            let shutdown = ShutdownSignals::here()?;
            return tokio::select! {
                () = shutdown.wait() => Ok(()),
                failed = watch(connection, args, seconds) => failed,
            };
        }
        let view = fleet(connection).await?;
        let failover = Failover::read(connection).await;
        output::write(&render_output(&view, &failover, args)?)?;
        let is_urgent = view.problems.iter().any(|problem| problem.urgent);
        if args.problems && is_urgent {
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
        let text = match fleet(connection).await {
            Ok(view) => render_output(&view, &Failover::read(connection).await, args)?,
            Err(error) => format!("{}\n", Chain(&error)),
        };
        if io::stdout().is_terminal() && args.format == Format::Table {
            output::write(&on_clear_screen(&text))?;
        } else {
            output::write(&text)?;
        }
    }
}

/// Reads the fleet's current status from the database.
pub async fn fleet(connection: &Secret) -> Result<FleetStatus, DaemonError> {
    let database = Database::open_read_only(connection);
    let what = "reading host status";
    with_database(what, database, async |database| {
        fleet_status::read(database).await
    })
    .await
}

/// The part of the status that comes from the deciders' journal.
#[derive(Default)]
struct Failover {
    /// The open incidents. Those that require operator action come first.
    open: Vec<Incident>,
    /// The deciders that are paused because their stop file exists. If the leader is among them, it comes first.
    stopped: Vec<RunningDecider>,
}

impl Failover {
    /// Reads the open incidents and the paused deciders. The result is empty if the journal cannot be read.
    async fn read(connection: &Secret) -> Failover {
        let Ok(journal) = Journal::new(connection) else {
            return Failover::default();
        };
        let mut open = journal.open_incidents().await.unwrap_or_default();
        let mut stopped = journal.deciders().await.unwrap_or_default();
        journal.close().await;
        open.sort_by_key(|incident| incident.needs.is_empty());
        stopped.retain(|decider| {
            decider
                .status
                .as_ref()
                .is_some_and(|status| status.is_stopped)
        });
        Failover { open, stopped }
    }

    fn stopped_hosts(&self) -> Vec<&str> {
        self.stopped
            .iter()
            .map(|decider| decider.host.as_str())
            .collect()
    }

    /// Returns a paragraph that warns about paused deciders, or an empty string if there are none.
    fn pause_text(&self, options: &TableOptions) -> String {
        let Some(first) = self.stopped.first() else {
            return String::new();
        };
        let hosts = sanitize(&self.stopped_hosts().join(", "));
        let words = if first.is_leader {
            format!("Failover is PAUSED by the stop file on {hosts}.")
        } else {
            format!(
                "Failover will pause if the decider on {hosts} takes over, because of its stop file."
            )
        };
        let mut printer = Printer::new(options);
        printer.paragraph("", &words, Some(Tone::Doubtful));
        printer.line("");
        printer.text
    }
}

/// The JSON output.
#[derive(Serialize)]
struct Output<'a, T> {
    #[serde(flatten)]
    status: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stopped_deciders: Vec<&'a str>,
}

/// Formats the status, or only the problems with `--problems`, in the requested format.
fn render_output(
    fleet: &FleetStatus,
    failover: &Failover,
    args: &StatusArgs,
) -> Result<String, DaemonError> {
    let incidents = &summarize(&failover.open, &fleet.problems);
    let stopped_deciders = failover.stopped_hosts();
    if args.problems {
        let status = json!({
            "now": fleet.now.to_string(),
            "problems": fleet.problems,
            "incidents": incidents,
        });
        let output = Output {
            status,
            stopped_deciders,
        };
        format::text(args.format, &output, |options| {
            let problems = render_problems_with(
                fleet,
                &fleet.problems,
                &fleet.host_details,
                incidents,
                options,
            );
            failover.pause_text(options) + &problems
        })
    } else {
        let status = FleetWithIncidents {
            fleet: fleet.json(),
            incidents,
        };
        let output = Output {
            status,
            stopped_deciders,
        };
        format::text(args.format, &output, |options| {
            failover.pause_text(options) + &render_status(fleet, incidents, options)
        })
    }
}

/// Prefixes the text with the escape sequence that clears the terminal.
pub fn on_clear_screen(text: &str) -> String {
    format!("\x1b[H\x1b[2J{text}")
}
