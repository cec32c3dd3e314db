//! `compute-ha drill`: asks the leading decider to test failover and recovery on a healthy host, and shows the
//! progress.
//!
//! A drill really cuts the host's power and evacuates its instances. The order is therefore sent twice: first as a dry
//! run, in which the leader only checks the preconditions, and then for real once the operator has confirmed.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use ha_app::format::{self, Format};
use ha_app::signals::ShutdownSignals;
use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_decider::journal::{Entry, Journal};
use ha_decider_core::{
    DrillOrder, DrillReport, Ending, EventKind, Incident, InstanceState, Order, Response,
};
use ha_model::Name;
use ha_support::text::{printable, sanitize};
use serde_json::{Value, json};

use super::page::Page;
use super::progress::{Operation, Progress, Requester};
use super::{Failure, incident, progress, resolve_host, run_with_journal};
use crate::cli::maintenance::{operator, reason};

/// The column in which the result of a check is explained.
const CHECK_DETAIL_COLUMN: usize = 25;

/// The arguments of `compute-ha drill`.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Host to power off
    host: String,

    /// Name or UUID of an instance that may be interrupted; repeat it for every instance on the host
    #[arg(long = "instance", value_name = "INSTANCE")]
    instances: Vec<String>,

    /// Number of the fence level to use; a Ceph level is the last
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
    progress: Option<Progress>,
}

/// Runs `compute-ha drill`.
pub fn drill(config: &ConfigArgs, args: &DrillArgs) -> Result<(), DaemonError> {
    let what = format!("drill of {}", printable(&args.host));
    let command =
        async |settings: &Settings, journal: &Journal| run_drill(settings, journal, args).await;
    run_with_journal(config, &what, command, |_, outcome| {
        print_outcome(&outcome, &what, args.format)
    })
}

/// Repeats each distinct failure of an action, which a real failover might not get past.
fn warnings(timeline: &[Entry]) -> String {
    let failures = timeline
        .iter()
        .filter(|entry| entry.kind == EventKind::ActionFailed.as_str());
    let lines = failures.map(|entry| format!("Warning: {}\n", sanitize(&entry.message)));
    lines.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Prints the final result. A problem becomes the command's error.
fn print_outcome(outcome: &Outcome, what: &str, format: Format) -> Result<(), DaemonError> {
    let problem = outcome.problem();
    let closing_line = match &outcome.progress {
        _ if problem.is_some() => String::new(),
        Some(progress) => format!("\nThe drill passed.\n{}", warnings(&progress.timeline)),
        // Only a dry run succeeds without starting the drill.
        None => "\nAll checks passed. Nothing was changed.\n".to_owned(),
    };
    format::print_result(format, &outcome.to_json(), |options| {
        let Some(progress) = outcome
            .progress
            .as_ref()
            .filter(|progress| !progress.outages.is_empty())
        else {
            return closing_line;
        };
        let mut page = Page::new(options.width);
        incident::render_instances(
            &mut page,
            &progress.incident,
            &progress.outages,
            &progress.projects,
        );
        format!("\n{}{closing_line}", page.finish())
    })?;
    match problem {
        Some(problem) => Err(DaemonError::failed(what, problem)),
        None => Ok(()),
    }
}

/// Runs the checks, asks for confirmation, starts the drill, and follows it until its incident is closed.
async fn run_drill(
    settings: &Settings,
    journal: &Journal,
    args: &DrillArgs,
) -> Result<Outcome, Failure> {
    let shows_progress = args.format == Format::Table;
    let needs_confirmation = !args.dry_run && !args.yes;
    let can_ask = shows_progress && io::stdin().is_terminal();
    if needs_confirmation && !can_ask {
        return Err("cannot ask for confirmation here; give --yes or --dry-run".into());
    }

    // Begin with a dry run, so that the operator sees the checks and the instances before anything changes.
    let dry_order = DrillOrder {
        host: resolve_host(journal, &args.host).await?,
        instances: args.instances.clone(),
        level: args.level.into(),
        is_dry_run: true,
    };
    let requester = Requester {
        user: operator(settings),
        reason: args.reason.as_deref().unwrap_or_default(),
    };
    let preview = send_drill_order(journal, &requester, &dry_order).await?;
    if shows_progress {
        output::write(&render_checks(&preview))?;
    }
    if args.dry_run || !preview.has_passed() {
        return Ok(Outcome::not_started(preview));
    }
    if needs_confirmation {
        ask_for_confirmation(&preview).await?;
    }

    // The leader repeats all checks, this time for exactly the instances that were shown to the operator.
    let real_order = DrillOrder {
        instances: preview
            .instances
            .iter()
            .map(|instance| instance.id.clone())
            .collect(),
        is_dry_run: false,
        ..dry_order
    };
    let report = send_drill_order(journal, &requester, &real_order).await?;
    let Some(incident_id) = report.incident else {
        // The drill did not start. Show the repeated checks, which give the reason.
        if shows_progress {
            output::write(&render_checks(&report))?;
        }
        return Ok(Outcome::not_started(report));
    };
    let progress = progress::follow(journal, incident_id, Operation::Drill, shows_progress).await?;
    Ok(Outcome {
        report,
        progress: Some(progress),
    })
}

/// Sends the order, and waits for the results of the leader's checks.
async fn send_drill_order(
    journal: &Journal,
    requester: &Requester<'_>,
    order: &DrillOrder,
) -> Result<DrillReport, Failure> {
    match progress::await_checks(journal, requester, Order::Drill(order.clone())).await? {
        Response::Drill(report) => Ok(*report),
        _ => Err("the decider sent an unexpected answer".into()),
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
        page.item(
            &format!("  {mark:<7}{}", check.name),
            CHECK_DETAIL_COLUMN,
            &check.detail,
        );
    }
    page.finish()
}

/// Describes what the drill will interrupt. Fails unless the operator then types the host's name.
async fn ask_for_confirmation(report: &DrillReport) -> Result<(), Failure> {
    let mut page = Page::new(format::table_options().width);
    let host = printable(&report.host);
    let level = report.level.as_deref().unwrap_or_default();
    let warning = if report.is_storage_level {
        format!(
            "The drill blocklists {host} on {level} while it runs, evacuates it, and then cuts its power."
        )
    } else {
        format!(
            "The drill cuts the power of {host} through {level}, without shutting anything down."
        )
    };
    page.line(&warning);
    for instance in &report.instances {
        page.field(
            "  Restarts",
            &format!("{} ({})", Name(&instance.name), instance.id),
        );
    }
    output::write(&format!(
        "\n{}\nType the host's name to start: ",
        page.finish()
    ))?;
    match read_typed_line().await? {
        Some(typed) if typed.trim() == report.host => Ok(()),
        _ => Err("not confirmed; nothing was changed".into()),
    }
}

/// Reads one line from stdin. Returns `None` at the end of the input, on a read error, or if the user interrupts.
async fn read_typed_line() -> Result<Option<String>, Failure> {
    // Read on a plain thread: a Tokio blocking task would delay process exit until a line is entered.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(io::stdin().lines().next()));
    let typed = tokio::select! {
        received = receiver => match received {
            Ok(Some(Ok(line))) => Some(line),
            _ => None,
        },
        () = ShutdownSignals::here()?.wait() => None,
    };
    Ok(typed)
}

impl Outcome {
    fn not_started(report: DrillReport) -> Self {
        Outcome {
            report,
            progress: None,
        }
    }

    /// Returns why the drill failed, or `None` if it passed.
    fn problem(&self) -> Option<String> {
        match &self.progress {
            Some(progress) => self.incident_problem(&progress.incident),
            None if self.report.has_passed() => None,
            None => Some("a check failed; nothing was changed".to_owned()),
        }
    }

    /// Returns why a drill that has run failed, or `None` if it passed.
    fn incident_problem(&self, incident: &Incident) -> Option<String> {
        // Always present, because `run_drill` waits until the incident is closed.
        let closure = incident.closed.as_ref()?;
        if closure.ending != Ending::Recovered {
            return Some(format!(
                "{}: {}",
                closure.ending,
                sanitize(&closure.message)
            ));
        }
        // The incident is no longer marked as a drill if a real failure has taken over.
        let Some(drill) = &incident.drill else {
            return Some("the host really failed during the drill".to_owned());
        };
        for instance in &self.report.instances {
            let state = incident
                .instances
                .get(&instance.id)
                .map(|record| record.state);
            if state != Some(InstanceState::Recovered) {
                return Some(format!("{} was not recovered", Name(&instance.name)));
            }
        }
        drill.failure.as_deref().map(sanitize)
    }

    fn to_json(&self) -> Value {
        let progress = self.progress.as_ref();
        json!({
            "host": self.report.host,
            "level": self.report.level,
            "passed": self.problem().is_none(),
            "checks": self.report.checks,
            "incident": progress.map(|progress| incident::to_json(&progress.incident, &progress.outages)),
            "timeline": progress.map(|progress| &progress.timeline),
        })
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn a_failed_action_is_repeated_once_as_a_warning() {
        let entry = |kind: EventKind, message: &str| Entry {
            id: 1,
            at: UtcTime::from_unix_micros(0),
            host: "node-1".to_owned(),
            incident: Some(1),
            kind: kind.as_str().to_owned(),
            message: message.to_owned(),
        };
        let timeline = [
            entry(EventKind::Action, "evicting the host's Ceph clients"),
            entry(EventKind::ActionFailed, "evict_ceph_clients failed"),
            entry(EventKind::ActionFailed, "evict_ceph_clients failed"),
        ];
        assert_eq!(warnings(&timeline), "Warning: evict_ceph_clients failed\n");
    }
}
