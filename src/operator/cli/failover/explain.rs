//! `compute-ha explain`: shows why a host is or is not fenced.
//!
//! The leading decider supplies the current assessment. Earlier ones come from the journal.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider::journal::ProjectNames;
use ha_decider_core::{Assessment, GateReport, Grace, HostReport, Mode, Order, Response};
use ha_model::{Direction, UtcTime, parse_time};
use ha_support::text::{age, printable, sanitize};
use serde_json::{Value, json};

use super::leader::{self, NO_REASON, NoAnswer, Reply};
use super::page::{Page, format_interval, format_utc, with_detail};
use super::{Failure, incident, resolve_host, run_with_journal, validate_time};
use crate::cli::maintenance::operator;

/// The arguments of `compute-ha explain`.
#[derive(Debug, clap::Args)]
pub struct ExplainArgs {
    /// Host name
    host: String,

    /// Show the journal's latest assessment at or before this time, such as "2026-03-01 02:00" (UTC unless it has an
    /// offset) or "2h ago", instead of asking the decider
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = validate_time)]
    at: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The command's output.
struct Explanation {
    now: UtcTime,
    report: HostReport,
    source: Source,
}

/// Where an assessment comes from.
enum Source {
    /// The leader's answer.
    Leader,
    /// The journal's latest entry, because the leader did not answer.
    Fallback { why_unanswered: String },
    /// The journal at the time given with `--at`. Of the host's incident at that time, only the ID is shown, because
    /// an incident's record holds only its current state.
    Past { incident_id: Option<u64> },
}

/// Runs `compute-ha explain`.
pub fn explain(config: &ConfigArgs, args: &ExplainArgs) -> Result<(), DaemonError> {
    let read = async |settings: &Settings, journal: &Journal| {
        let host = resolve_host(journal, &args.host).await?;
        let (report, source) = match &args.at {
            Some(at) => past_assessment(journal, host, at).await?,
            None => current_assessment(settings, journal, host).await?,
        };
        let now = journal.now().await?;
        Ok(Explanation {
            now,
            report,
            source,
        })
    };
    let what = format!("explaining {}", printable(&args.host));
    run_with_journal(config, &what, read, |_, explanation| {
        format::print_result(args.format, &explanation.to_json(), |options| {
            explanation.render(options.width)
        })
    })
}

/// Asks the leader for its assessment, and falls back to the journal if it does not answer.
async fn current_assessment(
    settings: &Settings,
    journal: &Journal,
    host: String,
) -> Result<(HostReport, Source), Failure> {
    let order = Order::Explain { host: host.clone() };
    match leader::send(journal, &operator(settings), NO_REASON, order).await? {
        Reply::Answered(Response::Explanation(report)) => Ok((*report, Source::Leader)),
        Reply::Answered(Response::Refused(why)) => Err(sanitize(&why).into()),
        Reply::Answered(_) => Err("the decider sent an unexpected answer".into()),
        Reply::Unanswered(NoAnswer::Interrupted) => Err(NoAnswer::Interrupted.into()),
        Reply::Unanswered(why) => fallback_assessment(journal, host, why.to_string()).await,
    }
}

/// Reads the journal's latest assessment. `why` explains why the leader did not answer.
async fn fallback_assessment(
    journal: &Journal,
    host: String,
    why: String,
) -> Result<(HostReport, Source), Failure> {
    let now = journal.now().await?;
    let Some(mut report) = read_journalled_assessment(journal, host, now).await? else {
        return Err(format!("{why}, and the journal has no assessment of this host").into());
    };
    if let Some(id) = journal.incident_at(&report.host, now).await? {
        report.incident = journal.incident(id).await?;
    }
    Ok((
        report,
        Source::Fallback {
            why_unanswered: why,
        },
    ))
}

/// Reads the assessment that applied at the time given with `--at`.
async fn past_assessment(
    journal: &Journal,
    host: String,
    at: &str,
) -> Result<(HostReport, Source), Failure> {
    let now = journal.now().await?;
    let at = parse_time(at, now, Direction::Past)?;
    if at > now {
        return Err(format!("--at {} is in the future", format_utc(at)).into());
    }
    let end = end_of_second(at);
    let incident_id = journal.incident_at(&host, end).await?;
    let Some(report) = read_journalled_assessment(journal, host, end).await? else {
        let why = format!(
            "the journal has no assessment of this host at or before {}; it records only changes",
            format_utc(at)
        );
        return Err(why.into());
    };
    Ok((report, Source::Past { incident_id }))
}

/// Moves a time without a fractional part to the last microsecond of that second. Timelines show whole seconds, so a
/// query for a time copied from a timeline must include all entries of that second.
fn end_of_second(time: UtcTime) -> UtcTime {
    const MICROS_PER_SECOND: i64 = 1_000_000;
    let micros = time.unix_micros();
    let is_whole_second = micros % MICROS_PER_SECOND == 0;
    if is_whole_second {
        UtcTime::from_unix_micros(micros + (MICROS_PER_SECOND - 1))
    } else {
        time
    }
}

/// Reads the host's latest assessment that the journal recorded at or before `at`.
async fn read_journalled_assessment(
    journal: &Journal,
    host: String,
    at: UtcTime,
) -> Result<Option<HostReport>, Failure> {
    let entry = journal.basis_at(&host, at).await?;
    Ok(entry.map(|entry| HostReport {
        host,
        at: entry.case.at,
        assessment: entry.assessment,
        incident: None,
    }))
}

impl Explanation {
    fn to_json(&self) -> Value {
        let report = &self.report;
        let source = match self.source {
            Source::Leader => "leader",
            Source::Fallback { .. } | Source::Past { .. } => "journal",
        };
        let warning = match &self.source {
            Source::Fallback { why_unanswered } => Some(why_unanswered),
            Source::Leader | Source::Past { .. } => None,
        };
        let incident_id = match self.source {
            Source::Past { incident_id } => incident_id,
            Source::Leader | Source::Fallback { .. } => {
                report.incident.as_ref().map(|incident| incident.id)
            }
        };
        json!({
            "host": report.host,
            "at": Value::from(report.at),
            "source": source,
            "warning": warning,
            "assessment": report.assessment,
            "incident_id": incident_id,
            "incident": report.incident.as_ref().map(|incident| incident::to_json(incident, &[])),
        })
    }

    fn render(&self, width: usize) -> String {
        let report = &self.report;
        let mut page = Page::new(width);
        if let Source::Fallback {
            why_unanswered: why,
        } = &self.source
        {
            page.field("Warning", &format!("{why}; this may be out of date"));
        }
        page.field("Host", &printable(&report.host));
        let mut assessed = format_utc(report.at);
        if !matches!(self.source, Source::Leader) {
            assessed += &format!(
                ", {} ago, from the journal",
                format_interval(report.at, self.now)
            );
        }
        page.field("Assessed", &assessed);
        if let Source::Past {
            incident_id: Some(id),
        } = self.source
        {
            page.field("Incident", &format!("{id}; see compute-ha incidents {id}"));
        }
        render_assessment(&mut page, &report.assessment);
        if let Some(open) = &report.incident {
            incident::render_summary(&mut page, open, &[], self.now);
            incident::render_instances(&mut page, open, &[], &ProjectNames::default());
        }
        page.finish()
    }
}

fn render_assessment(page: &mut Page, assessment: &Assessment) {
    let Assessment {
        mode,
        row,
        verdict,
        evidence,
        grace,
        gates,
        missing,
    } = assessment;
    let meaning = match mode {
        Mode::Observe => "changes nothing",
        Mode::Approve => "fences only after approval",
        Mode::Auto => "fences when all gates are open",
    };
    page.field("Mode", &format!("{mode} ({meaning})"));
    page.field(
        "Verdict",
        &format!("{verdict} (row {row} of the verdict table)"),
    );
    page.field("Evidence", evidence);
    if let Some(grace) = grace {
        page.field("Grace", &grace_text(grace));
    }
    // `missing` lists the kinds of evidence for which the decider has no source.
    if !missing.is_empty() {
        page.field("Missing", &missing.join("; "));
    }
    render_gates(page, gates, verdict.is_failure());
}

fn render_gates(page: &mut Page, gates: &[GateReport], has_host_failed: bool) {
    let closed = gates.iter().filter(|gate| !gate.is_open).count();
    let title = if has_host_failed {
        "Gates"
    } else {
        "Gates (they matter only after a failure)"
    };
    if closed == 0 {
        page.heading(&format!("{title}: all open"));
    } else {
        page.heading(&format!("{title}: {closed} of {} closed", gates.len()));
    }
    for gate in gates {
        render_gate(page, gate);
    }
}

fn grace_text(grace: &Grace) -> String {
    let period = age(grace.seconds as f64);
    let left = age(grace.remaining_seconds as f64);
    let text = if grace.seconds == 0 {
        "none".to_owned()
    } else if grace.remaining_seconds == 0 {
        format!("{period}, ended")
    } else {
        format!("{period}, {left} left")
    };
    with_detail(&text, &grace.detail)
}

fn render_gate(page: &mut Page, gate: &GateReport) {
    const INDENT: usize = 26;
    let state = if gate.is_open { "open" } else { "CLOSED" };
    page.item(&format!("  {:<16}{state}", gate.gate), INDENT, &gate.detail);
    if !gate.is_open && !gate.remedy.is_empty() {
        page.item("", INDENT, &format!("To open: {}", gate.remedy));
    }
}
