//! `compute-ha status`: shows current problems and the state of every host.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};
use std::time::Duration;

use ha_app::format::{self, Format};
use ha_app::signals::ShutdownSignals;
use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::Database;
use ha_decider::journal::{Journal, JournalError, RunningDecider};
use ha_decider_core::{GuestAccount, Incident, Pause};
use ha_model::Secret;
use ha_status::FleetView;
use ha_status::i18n::Language;
use ha_status::table::{render_overview, render_problems, render_status};
use ha_support::log::Chain;
use ha_support::printer::{Printer, TableOptions, Tone};
use ha_support::text::sanitize;
use serde::Serialize;
use serde_json::{Value, json};

use super::failover::pause;
use super::host_name::resolve_among;
use super::with_database;
use crate::fleet_status;
use crate::guest_account::{self, GuestAccountView};
use crate::incident_summary::{FleetWithIncidents, needs_operator_urgently, summarize};

/// The arguments of `compute-ha status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// List only these hosts, with their details
    #[arg(value_name = "HOST", conflicts_with = "problems")]
    hosts: Vec<String>,

    /// Show every host's details
    #[arg(long, conflicts_with = "problems")]
    details: bool,

    /// Show only problems; exit 3 if any is urgent or failover is paused, 0 otherwise, and 1 if the status cannot be read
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
        let view = fleet_for(connection, args).await?;
        let journal_status = JournalStatus::read(connection).await?;
        output::write(&render_output(&view, &journal_status, args)?)?;
        let is_urgent = view.problems.iter().any(|problem| problem.urgent)
            || journal_status
                .open_incidents
                .iter()
                .any(needs_operator_urgently)
            || journal_status.is_failover_paused();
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
        let text =
            match tokio::try_join!(fleet_for(connection, args), JournalStatus::read(connection)) {
                Ok((view, journal_status)) => render_output(&view, &journal_status, args)?,
                Err(error) => format!("{}\n", Chain(&error)),
            };
        if io::stdout().is_terminal() && args.format == Format::Table {
            output::stream(&on_clear_screen(&text))?;
        } else {
            output::stream(&text)?;
        }
    }
}

/// Reads the fleet's status, and leaves only the named hosts in its lists. The problems stay those of the whole fleet.
async fn fleet_for(connection: &Secret, args: &StatusArgs) -> Result<FleetView, DaemonError> {
    let mut view = read_for_format(connection, args).await?;
    if args.hosts.is_empty() {
        return Ok(view);
    }
    let hosts = view.hosts.iter().map(|host| host.host.as_str());
    let known = hosts.chain(
        view.observers
            .iter()
            .map(|observer| observer.observer.as_str()),
    );
    let named: Result<Vec<String>, _> = args
        .hosts
        .iter()
        .map(|name| resolve_among(known.clone(), name, "unknown host"))
        .collect();
    let named = named.map_err(|why| DaemonError::failed("reading host status", why))?;
    view.hosts.retain(|host| named.contains(&host.host));
    view.observers
        .retain(|observer| named.contains(&observer.observer));
    view.instances
        .retain(|instance| named.contains(&instance.host));
    Ok(view)
}

/// Reads as much of the fleet's status as the output shows. Only the whole status as JSON lists every instance.
async fn read_for_format(connection: &Secret, args: &StatusArgs) -> Result<FleetView, DaemonError> {
    if args.problems || args.format == Format::Table {
        return fleet(connection).await;
    }
    let database = Database::open_read_only(connection);
    with_database(
        "reading host status",
        database,
        fleet_status::read_with_instances,
    )
    .await
}

/// Reads the fleet's current status from the database, for [`render_status`].
pub async fn fleet(connection: &Secret) -> Result<FleetView, DaemonError> {
    let database = Database::open_read_only(connection);
    let what = "reading host status";
    with_database(what, database, async |database| {
        fleet_status::read(database).await
    })
    .await
}

/// The part of the status that comes from the journal.
struct JournalStatus {
    /// The open incidents. Those that require operator action come first.
    open_incidents: Vec<Incident>,
    /// The deciders that are paused because their stop file exists. If the leader is among them, it comes first.
    paused_deciders: Vec<RunningDecider>,
    /// The pause that `compute-ha pause` has set.
    pause: Option<Pause>,
    /// What the leader's latest audit has found.
    guests: Option<GuestAccount>,
}

impl JournalStatus {
    /// Reads the open incidents and the paused deciders. A database without the decider's tables has none.
    async fn read(connection: &Secret) -> Result<JournalStatus, DaemonError> {
        let read = async {
            let journal = Journal::new(connection)?;
            let found = async {
                Ok((
                    journal.open_incidents().await?,
                    journal.deciders().await?,
                    journal.pause().await?,
                ))
            }
            .await;
            journal.close().await;
            found
        };
        let (mut open_incidents, deciders, pause) = match read.await {
            Ok(found) => found,
            Err(JournalError::NotMigrated) => Default::default(),
            Err(error) => return Err(DaemonError::failed("reading the incidents", error)),
        };
        open_incidents.sort_by_key(|incident| {
            let needs_operator = !incident.needs.is_empty();
            Reverse(needs_operator)
        });
        let leader = deciders.iter().find(|decider| decider.is_leader);
        Ok(JournalStatus {
            guests: leader.and_then(|leader| leader.status.as_ref()?.guests.clone()),
            open_incidents,
            paused_deciders: deciders.into_iter().filter(is_paused).collect(),
            pause,
        })
    }

    fn is_failover_paused(&self) -> bool {
        let is_leader_stopped = self.paused_deciders.iter().any(|decider| decider.is_leader);
        is_leader_stopped || self.pause.is_some()
    }

    fn paused_hosts(&self) -> Vec<&str> {
        self.paused_deciders
            .iter()
            .map(|decider| decider.host.as_str())
            .collect()
    }

    /// Returns a paragraph each that warns of the pause and of stop files, or an empty string if there is neither.
    fn pause_warning(&self, options: &TableOptions) -> String {
        let pause = self
            .pause
            .as_ref()
            .map(|pause| format!("PAUSED: {}", sanitize(&pause.describe())));
        let mut printer = Printer::new(options);
        for warning in pause.into_iter().chain(self.stop_file_warning()) {
            printer.paragraph("", &warning, Some(Tone::Doubtful));
            printer.line("");
        }
        printer.text
    }

    /// Returns the paragraph about the latest audit, or an empty string if there is none.
    fn guest_account(&self, options: &TableOptions) -> String {
        let mut printer = Printer::new(options);
        if let Some(account) = &self.guests {
            let text = guest_account::describe(account, Language::English);
            printer.line("");
            printer.paragraph("", &text, (account.down > 0).then_some(Tone::Doubtful));
        }
        printer.text
    }

    fn stop_file_warning(&self) -> Option<String> {
        let hosts = sanitize(&self.paused_hosts().join(", "));
        Some(if self.paused_deciders.first()?.is_leader {
            format!("Failover is PAUSED by the stop file on {hosts}.")
        } else {
            format!(
                "Failover will pause if the decider on {hosts} takes over, because of its stop file."
            )
        })
    }
}

fn is_paused(decider: &RunningDecider) -> bool {
    let status = decider.status.as_ref();
    status.is_some_and(|status| status.is_stopped)
}

/// The JSON output: the fields of `status`, the hosts of the deciders with a stop file, and the pause.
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
}

/// Formats the status, or only the problems with `--problems`, in the requested format.
fn render_output(
    fleet: &FleetView,
    journal_status: &JournalStatus,
    args: &StatusArgs,
) -> Result<String, DaemonError> {
    if args.problems {
        render_only_problems(fleet, journal_status, args.format)
    } else {
        render_full_status(fleet, journal_status, args)
    }
}

fn render_only_problems(
    fleet: &FleetView,
    journal_status: &JournalStatus,
    output_format: Format,
) -> Result<String, DaemonError> {
    let incidents = &summarize(&journal_status.open_incidents, &fleet.problems);
    let json_output = JsonOutput {
        status: json!({
            "now": fleet.now.to_string(),
            "problems": fleet.problems,
            "incidents": incidents,
        }),
        stopped_deciders: journal_status.paused_hosts(),
        pause: journal_status.pause.as_ref().map(pause::to_json),
        guests: journal_status.guests.as_ref().map(GuestAccountView::new),
    };
    let render_table = |options: &TableOptions| {
        let problems = render_problems(fleet, incidents, options);
        journal_status.pause_warning(options) + &problems
    };
    format::text(output_format, &json_output, render_table)
}

fn render_full_status(
    fleet: &FleetView,
    journal_status: &JournalStatus,
    args: &StatusArgs,
) -> Result<String, DaemonError> {
    let incidents = &summarize(&journal_status.open_incidents, &fleet.problems);
    let json_output = JsonOutput {
        status: FleetWithIncidents { fleet, incidents },
        stopped_deciders: journal_status.paused_hosts(),
        pause: journal_status.pause.as_ref().map(pause::to_json),
        guests: journal_status.guests.as_ref().map(GuestAccountView::new),
    };
    let render_table = |options: &TableOptions| {
        let table = if args.details || !args.hosts.is_empty() {
            render_status(fleet, incidents, options)
        } else {
            render_overview(fleet, incidents, options)
        };
        journal_status.pause_warning(options) + &table + &journal_status.guest_account(options)
    };
    format::text(args.format, &json_output, render_table)
}

/// Prefixes the text with the escape sequence that clears the terminal.
pub fn on_clear_screen(text: &str) -> String {
    format!("\x1b[H\x1b[2J{text}")
}
