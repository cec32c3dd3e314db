//! `compute-ha drain`: asks the leading decider to empty a running host, and shows the progress.
//!
//! The decider is the daemon that handles failed hosts. It answers the request with a *plan*, which says for each
//! instance whether it moves. Unless this is a dry run or the plan has a problem, it then migrates the instances and
//! records that *run* as an *incident*, whose timeline this command prints.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider_core::{DrainOrder, DrainReport, Incident, InstanceState, Order, Phase, Response};
use ha_support::text::{printable, sanitize};
use serde_json::{Value, json};

use super::page::{Page, with_detail};
use super::progress::{Run, Sender};
use super::{Failure, incident, orders, progress, resolve, run};
use crate::cli::maintenance::{operator, reason};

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
    run: Option<Run>,
}

/// Runs `compute-ha drain`.
pub fn drain(config: &ConfigArgs, args: &DrainArgs) -> Result<(), DaemonError> {
    let reason = args.reason.as_deref().unwrap_or_default();
    if args.end {
        return orders::end_drain(config, &args.host, reason, args.format);
    }
    let what = format!("drain of {}", printable(&args.host));
    let command = async |settings: &Settings, journal: &Journal| {
        let by = operator(settings);
        run_drain(journal, &Sender { by, reason }, args).await
    };
    run(config, &what, command, |_, outcome| {
        let problem = outcome.problem();
        format::print_result(args.format, &outcome.to_json(), |_| {
            // A problem is printed as the command's error below. Without a run, this was a dry run.
            match (&problem, &outcome.run) {
                (Some(_), _) => String::new(),
                (None, None) => "\nNothing was changed.\n".to_owned(),
                (None, Some(_)) => "\nThe host is drained.\n".to_owned(),
            }
        })?;
        match problem {
            Some(problem) => Err(DaemonError::failed(&what, problem)),
            None => Ok(()),
        }
    })
}

/// Sends the drain order and prints the plan. If the drain starts, follows it until it ends or needs an operator.
async fn run_drain(
    journal: &Journal,
    sender: &Sender<'_>,
    args: &DrainArgs,
) -> Result<Outcome, Failure> {
    let order = Order::Drain(DrainOrder {
        host: resolve(journal, &args.host).await?,
        moves_stopped: args.stopped,
        is_dry_run: args.dry_run,
    });
    let Response::Drain(plan) = progress::await_checks(journal, sender, order).await? else {
        return Err("the decider sent an unexpected answer".into());
    };
    let shows_progress = args.format == Format::Table;
    if shows_progress {
        output::write(&render_plan(&plan))?;
    }
    // A drained host's incident stays open until the drain is ended, so do not wait for it to close.
    let is_over =
        |incident: &Incident| incident.phase != Phase::Draining || !incident.needs.is_empty();
    let run = match plan.incident {
        Some(id) => Some(progress::follow(journal, id, "drain", shows_progress, is_over).await?),
        None => None,
    };
    Ok(Outcome { plan: *plan, run })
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
        let name = format!(
            "{} ({})",
            printable(&instance.name),
            printable(&instance.id)
        );
        page.item(label, 15, &with_detail(&name, &instance.detail));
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
        let Some(Run { incident, .. }) = &self.run else {
            let why = self.plan_problem()?;
            return Some(format!("{why}; nothing was changed"));
        };
        if incident.phase == Phase::Drained && incident.closed.is_none() {
            return None;
        }
        let why = if !incident.is_drain() {
            "the host has failed".to_owned()
        } else if let Some(need) = incident.needs.first() {
            sanitize(&need.message)
        } else {
            "it was interrupted or ended".to_owned()
        };
        Some(format!("{why}; see compute-ha incidents {}", incident.id))
    }

    /// Returns why the plan cannot be carried out.
    fn plan_problem(&self) -> Option<String> {
        if let Some(problem) = &self.plan.problem {
            return Some(sanitize(problem));
        }
        let stuck = self
            .plan
            .instances
            .iter()
            .filter(|instance| {
                !matches!(
                    instance.state,
                    InstanceState::Planned | InstanceState::OptedOut
                )
            })
            .count();
        if stuck == 0 {
            return None;
        }
        Some(format!("instances that cannot move: {stuck}"))
    }

    fn to_json(&self) -> Value {
        let run = self.run.as_ref();
        json!({
            "host": self.plan.host,
            "problem": self.problem(),
            "unknown_capacity": self.plan.unknown_capacity,
            "warning": self.plan.warning,
            "plan": self.plan.instances,
            "incident": run.map(|run| incident::to_json(&run.incident)),
            "timeline": run.map(|run| &run.timeline),
        })
    }
}
