//! `compute-ha drill`: asks the leading decider to test failover and recovery on a healthy host, and shows the
//! progress.

use std::io::{self, IsTerminal};
use std::time::Duration;

use serde_json::{Value, json};

use super::leader::{self, NoAnswer};
use super::page::Page;
use super::{Failure, incident, resolve, run};
use crate::app::format::{self, Format};
use crate::app::signals::ShutdownSignals;
use crate::app::{ConfigArgs, DaemonError, output};
use crate::config::Settings;
use crate::failover::core::{
    DrillOrder, DrillReport, Ending, Incident, InstanceState, Order, Response,
};
use crate::failover::journal::{Entry, Journal, JournalError};
use crate::operator::cli::maintenance::{operator, reason};
use crate::support::log::Chain;
use crate::support::text::{printable, sanitize};

/// Interval for polling the result of the checks and the journal.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for the checks that precede a drill.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(110);

/// The arguments of `compute-ha drill`.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Host to power off
    host: String,

    /// Name or UUID of an instance that may be interrupted; repeat it for every instance on the host
    #[arg(long = "instance", value_name = "INSTANCE")]
    instances: Vec<String>,

    /// Fence level to use
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    level: u8,

    /// Only check credentials, rights, devices and instances
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,

    /// Why; recorded in the journal with your user name
    #[arg(long, value_parser = reason)]
    reason: Option<String>,

    /// Output format; json prints one document at the end
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The result of the checks and, if the drill started, its incident and timeline.
struct Outcome {
    report: DrillReport,
    run: Option<(Incident, Vec<Entry>)>,
}

/// Runs `compute-ha drill`.
pub fn drill(config: &ConfigArgs, args: &DrillArgs) -> Result<(), DaemonError> {
    let what = format!("drill of {}", printable(&args.host));
    let command =
        async |settings: &Settings, journal: &Journal| conduct(settings, journal, args).await;
    run(config, &what, command, |_, outcome| {
        let problem = outcome.problem();
        format::print_result(args.format, &outcome.to_json(), |_| {
            match (&problem, &outcome.run) {
                (Some(_), _) => String::new(),
                (None, None) => "\nAll checks passed. Nothing was changed.\n".to_owned(),
                (None, Some(_)) => "\nThe drill passed.\n".to_owned(),
            }
        })?;
        problem.map_or(Ok(()), |problem| Err(DaemonError::failed(&what, problem)))
    })
}

async fn conduct(
    settings: &Settings,
    journal: &Journal,
    args: &DrillArgs,
) -> Result<Outcome, Failure> {
    let is_shown = args.format == Format::Table;
    if !(args.dry_run || args.yes || is_shown && io::stdin().is_terminal()) {
        return Err("cannot ask for confirmation here; give --yes or --dry-run".into());
    }
    let mut order = DrillOrder {
        host: resolve(journal, &args.host).await?,
        instances: args.instances.clone(),
        level: args.level.into(),
        is_dry_run: true,
    };
    let sender = (
        operator(settings),
        args.reason.as_deref().unwrap_or_default(),
    );
    let show = |report: &DrillReport| match is_shown {
        true => output::write(&render_checks(report)),
        false => Ok(()),
    };
    let report = send(journal, &sender, &order).await?;
    show(&report)?;
    if args.dry_run || !report.has_passed() {
        return Ok(Outcome { report, run: None });
    }
    if !args.yes {
        confirm(&report).await?;
    }
    // The leader repeats all checks, this time for exactly the instances that were shown to the operator.
    order.instances = report.instances.iter().map(|one| one.id.clone()).collect();
    order.is_dry_run = false;
    let report = send(journal, &sender, &order).await?;
    let Some(id) = report.incident else {
        show(&report)?;
        return Ok(Outcome { report, run: None });
    };
    tokio::select! {
        run = follow(journal, id, is_shown) => Ok(Outcome { report, run: Some(run?) }),
        () = ShutdownSignals::here()?.wait() => {
            Err(format!("interrupted; the decider continues the drill, see compute-ha incidents {id}").into())
        }
    }
}

/// Sends the drill order repeatedly until the leader has finished the checks.
async fn send(
    journal: &Journal,
    (by, reason): &(String, &str),
    order: &DrillOrder,
) -> Result<DrillReport, Failure> {
    let deadline = crate::support::clock::now() + CHECKS_TIMEOUT;
    let end = ShutdownSignals::here()?.wait();
    tokio::pin!(end);
    loop {
        let why = match leader::send(journal, by, reason, Order::Drill(order.clone())).await? {
            Ok(Response::Drill(report)) => return Ok(*report),
            Ok(Response::Pending) if crate::support::clock::now() < deadline => tokio::select! {
                biased;
                () = &mut end => NoAnswer::Interrupted.to_string(),
                () = tokio::time::sleep(POLL_INTERVAL) => continue,
            },
            Ok(Response::Pending) => "the checks timed out".to_owned(),
            Ok(Response::Refused(why)) => sanitize(&why),
            Ok(_) => return Err("the decider sent an unexpected answer".into()),
            Err(why @ NoAnswer::OutcomeUnknown(_)) => {
                return Err(format!("{why}; check compute-ha incidents").into());
            }
            Err(why) => why.to_string(),
        };
        return Err(format!("{why}; nothing was changed").into());
    }
}

fn render_checks(report: &DrillReport) -> String {
    let mut page = Page::new(format::table_options().width);
    page.heading(&format!(
        "Checks for a drill of {}",
        printable(&report.host)
    ));
    for check in &report.checks {
        let mark = if check.is_ok { "ok" } else { "FAILED" };
        page.item(&format!("  {mark:<7}{}", check.name), 25, &check.detail);
    }
    page.finish()
}

async fn confirm(report: &DrillReport) -> Result<(), Failure> {
    let mut page = Page::new(format::table_options().width);
    let (host, level) = (
        printable(&report.host),
        report.level.as_deref().unwrap_or_default(),
    );
    page.line(&format!(
        "The drill cuts the power of {host} through {level}, without shutting anything down."
    ));
    for instance in &report.instances {
        page.field(
            "  Restarts",
            &format!("{} ({})", printable(&instance.name), instance.id),
        );
    }
    output::write(&format!(
        "\n{}\nType the host's name to start: ",
        page.finish()
    ))?;
    // Read on a plain thread: a Tokio blocking task would delay process exit until a line is entered.
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let typed = tokio::select! {
        line = line => line.ok().flatten().and_then(Result::ok),
        () = ShutdownSignals::here()?.wait() => None,
    };
    match typed.is_some_and(|typed| typed.trim() == report.host) {
        true => Ok(()),
        false => Err("not confirmed; nothing was changed".into()),
    }
}

/// Prints the incident's timeline until the incident is closed. Retries during a database outage.
async fn follow(
    journal: &Journal,
    id: u64,
    is_shown: bool,
) -> Result<(Incident, Vec<Entry>), Failure> {
    if is_shown {
        output::write(&format!(
            "\nIncident {id}. The drill continues if you interrupt this command.\n"
        ))?;
    }
    let (mut shown, mut is_failing) = (0, false);
    loop {
        // Read the incident first, so that the timeline of a closed incident is complete.
        let read = async {
            Ok::<_, JournalError>((journal.incident(id).await?, journal.timeline(id).await?))
        };
        match read.await {
            Ok((incident, timeline)) => {
                let incident = incident.ok_or("its incident has disappeared")?;
                if is_shown {
                    output::write(&render_entries(
                        &incident,
                        timeline.iter().filter(|entry| entry.id > shown),
                    ))?;
                }
                (shown, is_failing) = (timeline.last().map_or(shown, |entry| entry.id), false);
                if incident.closed.is_some() {
                    return Ok((incident, timeline));
                }
            }
            Err(error) if error.is_transient() => {
                if !std::mem::replace(&mut is_failing, true) {
                    output::print_to_stderr(format_args!("{}; retrying", Chain(&error)));
                }
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render_entries<'a>(incident: &Incident, entries: impl Iterator<Item = &'a Entry>) -> String {
    let mut page = Page::new(format::table_options().width);
    for entry in entries {
        let seconds = entry.at.seconds_since(incident.opened_at);
        page.field(&format!("{seconds:>8.1} s"), &entry.message);
    }
    page.finish()
}

impl Outcome {
    /// Returns why the drill failed, or `None` if it passed.
    fn problem(&self) -> Option<String> {
        let Some((incident, _)) = &self.run else {
            return (!self.report.has_passed())
                .then(|| "a check failed; nothing was changed".to_owned());
        };
        let closure = incident.closed.as_ref()?;
        let is_recovered = |id| {
            incident
                .instances
                .get(id)
                .is_some_and(|one| one.state == InstanceState::Recovered)
        };
        let left = self
            .report
            .instances
            .iter()
            .find(|one| !is_recovered(&one.id));
        if closure.ending != Ending::Recovered {
            Some(format!(
                "{}: {}",
                closure.ending,
                sanitize(&closure.message)
            ))
        } else if incident.drill.is_none() {
            Some("the host really failed during the drill".to_owned())
        } else if let Some(instance) = left {
            Some(format!("{} was not recovered", printable(&instance.name)))
        } else {
            incident.drill.as_ref()?.failure.as_deref().map(sanitize)
        }
    }

    fn to_json(&self) -> Value {
        let run = self.run.as_ref();
        json!({
            "host": self.report.host,
            "level": self.report.level,
            "passed": self.problem().is_none(),
            "checks": self.report.checks,
            "incident": run.map(|(incident, _)| incident::to_json(incident)),
            "timeline": run.map(|(_, timeline)| timeline),
        })
    }
}
