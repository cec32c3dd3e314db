//! `compute-ha drain`: asks the leading decider to empty a running host, and shows the progress.
//!
//! The decider answers the request with a plan, which says for each instance whether it moves. Unless this is a dry run
//! or the plan has a problem, it then migrates the instances and records the drain as an incident, whose timeline this
//! command prints.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider_core::{DrainOrder, DrainReport, Incident, InstanceState, Order, Phase, Response};
use ha_model::Name;
use ha_support::text::{printable, sanitize};
use serde_json::{Value, json};

use super::page::{Page, with_detail};
use super::progress::{Operation, Progress, Requester};
use super::{Failure, incident, orders, progress, resolve_host, run_with_journal};
use crate::cli::maintenance::{operator, reason};

/// The column in which the plan shows an instance's name.
const INSTANCE_NAME_COLUMN: usize = 15;

/// The arguments of `compute-ha drain`.
#[derive(Debug, clap::Args)]
pub struct DrainArgs {
    /// Host to empty
    host: String,

    /// Also move stopped instances, by cold migration
    #[arg(long)]
    stopped: bool,

    /// Only show what would move, and what cannot
    #[arg(long)]
    dry_run: bool,

    /// Cancel the drain, or return the drained host to service
    #[arg(long, conflicts_with_all = ["stopped", "dry_run"])]
    end: bool,

    /// Why; recorded in the journal with your user name
    #[arg(long, value_parser = reason)]
    reason: Option<String>,

    /// Output format; json prints one document at the end
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The plan and, if the drain started, its incident and timeline.
struct Outcome {
    plan: DrainReport,
    progress: Option<Progress>,
}

/// Runs `compute-ha drain`.
pub fn drain(config: &ConfigArgs, args: &DrainArgs) -> Result<(), DaemonError> {
    let reason = args.reason.as_deref().unwrap_or_default();
    if args.end {
        return orders::end_drain(config, &args.host, reason, args.format);
    }
    let what = format!("drain of {}", printable(&args.host));
    let command = async |settings: &Settings, journal: &Journal| {
        let user = operator(settings);
        run_drain(journal, &Requester { user, reason }, args).await
    };
    run_with_journal(config, &what, command, |_, outcome| {
        print_outcome(&outcome, &what, args.format)
    })
}

/// Prints the final result. A problem becomes the command's error.
fn print_outcome(outcome: &Outcome, what: &str, format: Format) -> Result<(), DaemonError> {
    let problem = outcome.problem();
    let closing_line = if problem.is_some() {
        ""
    } else if outcome.progress.is_some() {
        "\nThe host is drained.\n"
    } else {
        // Only a dry run succeeds without starting the drain.
        "\nNothing was changed.\n"
    };
    format::print_result(format, &outcome.to_json(), |_| closing_line.to_owned())?;
    match problem {
        Some(problem) => Err(DaemonError::failed(what, problem)),
        None => Ok(()),
    }
}

/// Sends the drain order and prints the plan. If the drain starts, follows it until it ends or needs an operator.
async fn run_drain(
    journal: &Journal,
    requester: &Requester<'_>,
    args: &DrainArgs,
) -> Result<Outcome, Failure> {
    let order = Order::Drain(DrainOrder {
        host: resolve_host(journal, &args.host).await?,
        moves_stopped: args.stopped,
        is_dry_run: args.dry_run,
    });
    let Response::Drain(plan) = progress::await_checks(journal, requester, order).await? else {
        return Err("the decider sent an unexpected answer".into());
    };
    let shows_progress = args.format == Format::Table;
    if shows_progress {
        output::write(&render_plan(&plan))?;
    }
    // The plan names an incident only if the drain has started.
    let progress = match plan.incident {
        Some(id) => Some(progress::follow(journal, id, Operation::Drain, shows_progress).await?),
        None => None,
    };
    Ok(Outcome {
        plan: *plan,
        progress,
    })
}

fn render_plan(plan: &DrainReport) -> String {
    let mut page = Page::new(format::table_options().width);
    page.heading(&format!(
        "Instances on {}: {}",
        printable(&plan.host),
        plan.instances.len()
    ));
    for instance in &plan.instances {
        let label = match instance.state {
            InstanceState::Planned => "  moves",
            InstanceState::OptedOut => "  stays",
            _ => "  CANNOT MOVE",
        };
        let name = format!("{} ({})", Name(&instance.name), printable(&instance.id));
        page.item(
            label,
            INSTANCE_NAME_COLUMN,
            &with_detail(&name, &instance.detail),
        );
    }
    if let Some(why) = &plan.unknown_capacity {
        page.field(
            "Note",
            &format!("the room on the other hosts is unknown: {why}"),
        );
    }
    if let Some(why) = &plan.warning {
        let effect = "if a host fails meanwhile, the guest that is moving may need an operator";
        page.field("Warning", &format!("{why}; {effect}"));
    }
    page.finish()
}

impl Outcome {
    /// Returns why the host is not drained, or in a dry run why it would not be.
    fn problem(&self) -> Option<String> {
        match &self.progress {
            Some(progress) => incident_problem(&progress.incident),
            None => plan_problem(&self.plan).map(|why| format!("{why}; nothing was changed")),
        }
    }

    fn to_json(&self) -> Value {
        let progress = self.progress.as_ref();
        json!({
            "host": self.plan.host,
            "problem": self.problem(),
            "unknown_capacity": self.plan.unknown_capacity,
            "warning": self.plan.warning,
            "plan": self.plan.instances,
            "incident": progress.map(|progress| incident::to_json(&progress.incident, &progress.outages)),
            "timeline": progress.map(|progress| &progress.timeline),
        })
    }
}

/// Returns why a drain that has started did not empty the host, or `None` if it did.
fn incident_problem(incident: &Incident) -> Option<String> {
    // The incident stays open for as long as the host is kept empty.
    let is_drained = incident.phase == Phase::Drained && incident.closed.is_none();
    if is_drained {
        return None;
    }
    let why = if !incident.is_drain() {
        // The incident has turned into a failover.
        "the host has failed".to_owned()
    } else if let Some(request_to_operator) = incident.needs.first() {
        sanitize(&request_to_operator.message)
    } else {
        "it was interrupted or ended".to_owned()
    };
    Some(format!("{why}; see compute-ha incidents {}", incident.id))
}

/// Returns why the plan cannot be carried out, or `None` if it can.
fn plan_problem(plan: &DrainReport) -> Option<String> {
    if let Some(problem) = &plan.problem {
        return Some(sanitize(problem));
    }
    let stuck = plan
        .instances
        .iter()
        .filter(|instance| !moves_or_may_stay(instance.state))
        .count();
    if stuck == 0 {
        return None;
    }
    Some(format!("instances that cannot move: {stuck}"))
}

fn moves_or_may_stay(state: InstanceState) -> bool {
    matches!(state, InstanceState::Planned | InstanceState::OptedOut)
}
