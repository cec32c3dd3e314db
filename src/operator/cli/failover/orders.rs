//! The commands that change something: `approve`, `confirm-off`, `recover`, `abandon` and `confirm-identity`.
//!
//! Each of them queues an order in the database. The leading decider executes it and responds, and the command prints
//! that response.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider_core::{NeedCode, Order, Response};
use ha_model::{Direction, UtcTime, parse_time};
use ha_support::text::{printable, sanitize};
use serde_json::{Value, json};

use super::incident_name::IncidentName;
use super::leader::{self, NoAnswer, Reply};
use super::page::{Page, format_utc};
use super::{Failure, resolve_host, run_with_journal, validate_time};
use crate::cli::log;
use crate::cli::maintenance::{operator, reason};

/// Maximum validity of an approval, in hours. The limit prevents a forgotten approval from permitting a fence days
/// later.
const APPROVAL_HOURS_MAX: u32 = 24;

/// The options of a command whose reason is optional.
#[derive(Debug, clap::Args)]
struct ReasonAndFormat {
    /// Why; recorded in the journal with your user name
    #[arg(long, value_parser = reason)]
    reason: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The arguments of `compute-ha approve`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("which").args(["incidents", "all"]).required(true))]
pub struct ApproveArgs {
    /// Incident IDs, as listed by `compute-ha incidents`, or their hosts
    #[arg(value_name = "ID|HOST", value_parser = IncidentName::parse)]
    incidents: Vec<IncidentName>,

    /// Approve the incidents that need approval now, but no later ones
    #[arg(long)]
    all: bool,

    /// When the approval expires, within 24 hours: a duration such as 30min, or a time such as "2026-03-01 06:00" (UTC
    /// unless it has an offset)
    #[arg(long, value_name = "TIME", default_value = "1h", allow_hyphen_values = true, value_parser = validate_time)]
    until: String,

    #[command(flatten)]
    options: ReasonAndFormat,
}

/// The arguments of `compute-ha confirm-off` and `compute-ha abandon`.
#[derive(Debug, clap::Args)]
pub struct JustifiedArgs {
    /// Incident ID, as listed by `compute-ha incidents`, or its host
    #[arg(value_name = "ID|HOST", value_parser = IncidentName::parse)]
    incident: IncidentName,

    /// Why; recorded in the journal with your user name
    #[arg(long, value_parser = reason)]
    reason: String,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The arguments of `compute-ha recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// Incident ID, as listed by `compute-ha incidents`, or its host
    #[arg(value_name = "ID|HOST", value_parser = IncidentName::parse)]
    incident: IncidentName,

    /// Recover the host even if an evacuation has replaced an instance's disk, or may have. The host then deletes the
    /// original disk
    #[arg(long)]
    accept_disks: bool,

    /// State that you have purged the host's queue on Nova's broker, as the escalation `queued_request` asks
    #[arg(long)]
    queue_purged: bool,

    #[command(flatten)]
    options: ReasonAndFormat,
}

/// The arguments of `compute-ha confirm-identity`.
#[derive(Debug, clap::Args)]
pub struct ConfirmIdentityArgs {
    /// Host name
    host: String,

    #[command(flatten)]
    options: ReasonAndFormat,
}

/// The result of a command.
pub(super) struct Outcome {
    /// The executed order, or `None` if there was nothing to do.
    order: Option<Order>,
    /// One line for each host concerned.
    message: String,
}

/// Runs `compute-ha approve`, which permits the decider to fence the hosts of some incidents.
pub fn approve(config: &ConfigArgs, args: &ApproveArgs) -> Result<(), DaemonError> {
    let command = async |settings: &Settings, journal: &Journal| {
        let until = parse_expiry(&args.until, journal.now().await?, APPROVAL_HOURS_MAX)?;
        let mut incidents = Vec::new();
        if args.all {
            incidents = incidents_awaiting_approval(journal).await?;
        }
        for name in &args.incidents {
            incidents.push(name.open(journal).await?);
        }
        incidents.sort_unstable();
        incidents.dedup();
        if incidents.is_empty() {
            let message = "no incident needs approval".to_owned();
            return Ok(Outcome {
                order: None,
                message,
            });
        }
        let order = Order::Approve { incidents, until };
        execute_order(settings, journal, args.options.reason(), order).await
    };
    run_with_journal(config, "approval", command, |settings, outcome| {
        report_outcome(settings, &outcome, args.options.format)
    })
}

/// Runs `compute-ha confirm-off`, with which the operator states that an incident's host is powered off.
pub fn confirm_off(config: &ConfigArgs, args: &JustifiedArgs) -> Result<(), DaemonError> {
    let what = format!("confirming the power-off in {}", args.incident);
    let order = |incident| Order::ConfirmOff { incident };
    run_incident_order(
        config,
        &what,
        &args.incident,
        order,
        &args.reason,
        args.format,
    )
}

/// Runs `compute-ha abandon`.
pub fn abandon(config: &ConfigArgs, args: &JustifiedArgs) -> Result<(), DaemonError> {
    let what = format!("abandoning {}", args.incident);
    let order = |incident| Order::Abandon { incident };
    run_incident_order(
        config,
        &what,
        &args.incident,
        order,
        &args.reason,
        args.format,
    )
}

/// Runs `compute-ha recover`.
pub fn recover(config: &ConfigArgs, args: &RecoverArgs) -> Result<(), DaemonError> {
    let options = &args.options;
    let what = format!("recovering the host of {}", args.incident);
    let order = |incident| Order::Recover {
        incident,
        accepts_disks: args.accept_disks,
        is_queue_purged: args.queue_purged,
    };
    run_incident_order(
        config,
        &what,
        &args.incident,
        order,
        options.reason(),
        options.format,
    )
}

/// Runs `compute-ha confirm-identity`.
pub fn confirm_identity(
    config: &ConfigArgs,
    args: &ConfirmIdentityArgs,
) -> Result<(), DaemonError> {
    let what = format!("confirming the identity of {}", printable(&args.host));
    let command = async |settings: &Settings, journal: &Journal| {
        let host = resolve_host(journal, &args.host).await?;
        let order = Order::ConfirmIdentity { host };
        execute_order(settings, journal, args.options.reason(), order).await
    };
    run_with_journal(config, &what, command, |settings, outcome| {
        report_outcome(settings, &outcome, args.options.format)
    })
}

/// Runs `compute-ha drain HOST --end`.
pub(super) fn end_drain(
    config: &ConfigArgs,
    host: &str,
    reason: &str,
    format: Format,
) -> Result<(), DaemonError> {
    let what = format!("ending the drain of {}", printable(host));
    let command = async |settings: &Settings, journal: &Journal| {
        let host = resolve_host(journal, host).await?;
        execute_order(settings, journal, reason, Order::EndDrain { host }).await
    };
    run_with_journal(config, &what, command, |settings, outcome| {
        report_outcome(settings, &outcome, format)
    })
}

impl ReasonAndFormat {
    fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or_default()
    }
}

/// Runs a command that consists of sending one order about an open incident, and printing the answer.
fn run_incident_order(
    config: &ConfigArgs,
    what: &str,
    incident: &IncidentName,
    order: impl FnOnce(u64) -> Order,
    reason: &str,
    format: Format,
) -> Result<(), DaemonError> {
    let command = async |settings: &Settings, journal: &Journal| {
        let order = order(incident.open(journal).await?);
        execute_order(settings, journal, reason, order).await
    };
    run_with_journal(config, what, command, |settings, outcome| {
        report_outcome(settings, &outcome, format)
    })
}

/// Sends an order to the leader. Any answer other than `Done` is an error.
pub(super) async fn execute_order(
    settings: &Settings,
    journal: &Journal,
    reason: &str,
    order: Order,
) -> Result<Outcome, Failure> {
    match leader::send(journal, &operator(settings), reason, order.clone()).await? {
        Reply::Answered(Response::Done(message)) => Ok(Outcome {
            order: Some(order),
            message,
        }),
        Reply::Answered(Response::Refused(why)) => Err(sanitize(&why).into()),
        Reply::Answered(_) => Err("the decider sent an unexpected answer".into()),
        Reply::Unanswered(why @ NoAnswer::OutcomeUnknown(_)) => {
            Err(format!("{why}; it may have taken effect, so check compute-ha incidents").into())
        }
        Reply::Unanswered(why) => Err(format!("{why}; nothing was changed").into()),
    }
}

/// Parses `--until`, which must be in the future and at most `hours_max` away.
pub(super) fn parse_expiry(text: &str, now: UtcTime, hours_max: u32) -> Result<UtcTime, Failure> {
    let until = parse_time(text, now, Direction::Future)?;
    let hours = until.seconds_since(now) / 3600.0;
    let shown = format_utc(until);
    if hours <= 0.0 {
        return Err(format!("--until {shown} is not in the future").into());
    }
    if hours > f64::from(hours_max) {
        return Err(format!("--until {shown} is more than {hours_max} hours away").into());
    }
    Ok(until)
}

async fn incidents_awaiting_approval(journal: &Journal) -> Result<Vec<u64>, Failure> {
    let mut incidents = journal.open_incidents().await?;
    incidents.retain(|incident| {
        incident
            .needs
            .iter()
            .any(|need| need.code == NeedCode::Approval)
    });
    Ok(incidents.iter().map(|incident| incident.id).collect())
}

/// Logs an executed order. Errors are ignored, because the journal already records the command, which must not appear to
/// fail because the log is unwritable.
pub(super) fn log_outcome(settings: &Settings, outcome: &Outcome) {
    let _ = log(settings, || {
        for line in outcome.message.lines() {
            tracing::warn!(user = operator(settings), "{}", sanitize(line));
        }
    });
}

/// Logs an executed order, and prints the outcome.
fn report_outcome(
    settings: &Settings,
    outcome: &Outcome,
    format: Format,
) -> Result<(), DaemonError> {
    if outcome.order.is_some() {
        log_outcome(settings, outcome);
    }
    format::print_result(format, &to_json(outcome), |options| {
        let mut page = Page::new(options.width);
        for line in outcome.message.lines() {
            page.line(line);
        }
        page.finish()
    })
}

fn to_json(outcome: &Outcome) -> Value {
    // Each field is empty unless the order has it.
    let ids = match &outcome.order {
        Some(Order::Approve { incidents, .. }) => incidents.clone(),
        Some(
            Order::ConfirmOff { incident }
            | Order::Recover { incident, .. }
            | Order::Abandon { incident },
        ) => vec![*incident],
        _ => Vec::new(),
    };
    let host = match &outcome.order {
        Some(
            Order::ConfirmIdentity { host } | Order::Explain { host } | Order::EndDrain { host },
        ) => Some(host),
        _ => None,
    };
    let until = match &outcome.order {
        Some(Order::Approve { until, .. }) => Some(*until),
        _ => None,
    };
    json!({
        "message": outcome.message,
        "incidents": ids,
        "host": host,
        "until": Value::from(until),
    })
}
