//! `compute-ha coverage`: shows which instances would be recovered if their host died now.
//!
//! The leading decider computes the report and stores it in the database. This command asks for a new one, waits for
//! it, and prints what is stored. Findings are printed grouped by reason.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_app::format::{self, Format};
use ha_app::signals::ShutdownSignals;
use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_decider_core::coverage::{
    Counts, DomainOutcome, FailureOutcome, Finding, HOST_KIND, HostRow, InstanceRow, LATEST_KIND,
    LATEST_NAME, Latest, Protection, Reason, Summary, add_incidents, outcomes,
};
use ha_decider_core::{Access, Order, Response};
use ha_doctor::some_of;
use ha_model::Name;
use ha_model::UtcTime;
use ha_status::i18n::Language;
use ha_support::clock;
use ha_support::text::{columns, counted, pad_right, printable, sanitize};
use serde::Serialize;

use super::leader::{self, NO_REASON, NoAnswer, Reply};
use super::page::{Page, format_interval, format_utc};
use super::{Failure, resolve_among, run_with_journal};
use crate::cli::maintenance::operator;
use crate::coverage_text::{UNCHECKED, describe_headroom, describe_outcome, failure_name};
use crate::coverage_update::{add_missing_decider, why_outdated};

/// How long to wait for a fresh report. Nova can take minutes to list a large cloud.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of messages shown per reason, and of names shown per message. `--all` and `--host` remove the limit.
const SHOWN_MAX: usize = 5;

/// The column in which the outcome of a failure starts.
const OUTCOME_INDENT: usize = 26;
/// The column in which an instance's name starts, after its protection and its UUID.
const INSTANCE_NAME_INDENT: usize = 56;
/// The column in which the messages below a reason start.
const MESSAGE_INDENT: usize = 2;
/// The column in which the remedy for a reason starts.
const REMEDY_INDENT: usize = 10;

/// The arguments of `compute-ha coverage`.
#[derive(Debug, clap::Args)]
pub struct CoverageArgs {
    /// Show only this host, with all its instances
    #[arg(long)]
    host: Option<String>,

    /// List every host and instance, not only the gaps
    #[arg(long)]
    all: bool,

    /// Show the latest report instead of asking the decider for a new one. Read-only
    #[arg(long)]
    cached: bool,

    /// Output format; JSON always has every instance
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The command's output.
#[derive(Serialize)]
struct Report {
    age_seconds: f64,
    /// Why the report may be out of date.
    warning: Option<String>,
    /// The summary of the whole cloud, even if `--host` selects a single host.
    summary: Summary,
    /// What a crash, a storage loss and a total power loss of the listed hosts would lead to.
    failures: [FailureOutcome; 3],
    /// The conditions that the report does not examine.
    unchecked: &'static [&'static str],
    /// Sorted with the least protected host first.
    hosts: Vec<HostRow>,
    #[serde(skip)]
    now: UtcTime,
}

/// Runs `compute-ha coverage`.
pub fn coverage(config: &ConfigArgs, args: &CoverageArgs) -> Result<(), DaemonError> {
    let command = async |settings: &Settings, journal: &Journal| {
        let warning = if args.cached {
            None
        } else {
            match request_new_report(settings, journal).await? {
                Refresh::Attempted => None,
                Refresh::Unavailable(why) => Some(why),
            }
        };
        read_report(journal, args.host.as_deref(), warning).await
    };
    let shows_all = args.all || args.host.is_some();
    run_with_journal(config, "reporting coverage", command, |_, report| {
        format::print_result(args.format, &report, |options| {
            report.render(shows_all, options.width)
        })
    })
}

/// What came of asking the leader for a new report.
enum Refresh {
    /// The leader has tried to compute a report, and has stored either the report or its error.
    Attempted,
    /// The leader refused, or did not respond in time. Holds the reason.
    Unavailable(String),
}

/// Asks the leader for a new report and waits for it. An unavailable leader is not an error, because the stored report
/// can still be shown.
async fn request_new_report(settings: &Settings, journal: &Journal) -> Result<Refresh, Failure> {
    let asked_at = journal.now().await?;
    let shutdown = ShutdownSignals::here()?;
    let order = Order::RefreshCoverage;
    match leader::send(journal, &operator(settings), NO_REASON, order).await? {
        Reply::Answered(Response::Refused(why)) => return Ok(Refresh::Unavailable(why)),
        Reply::Answered(_) => {}
        Reply::Unanswered(NoAnswer::Interrupted) => return Err(NoAnswer::Interrupted.into()),
        Reply::Unanswered(why) => return Ok(Refresh::Unavailable(why.to_string())),
    }
    tokio::select! {
        refresh = await_attempt(journal, asked_at) => refresh,
        () = shutdown.wait() => Err(NoAnswer::Interrupted.into()),
    }
}

/// Waits until the leader has attempted a report since `asked_at`.
async fn await_attempt(journal: &Journal, asked_at: UtcTime) -> Result<Refresh, Failure> {
    let deadline = clock::now() + REFRESH_TIMEOUT;
    while clock::now() < deadline {
        if let Some(latest) = read_latest_attempt(journal).await?
            && latest.attempted_at >= asked_at
        {
            return Ok(Refresh::Attempted);
        }
        if journal.deciders().await?.is_empty() {
            return Ok(Refresh::Unavailable(NoAnswer::NoDecider.to_string()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let seconds = REFRESH_TIMEOUT.as_secs();
    let why = format!("no new report arrived within {seconds} s");
    Ok(Refresh::Unavailable(why))
}

/// Reads the leader's latest attempt to make a report. Returns `None` if there has been none.
async fn read_latest_attempt(journal: &Journal) -> Result<Option<Latest>, Failure> {
    let published = journal.published_one(LATEST_KIND, LATEST_NAME).await?;
    Ok(published.map(|(_updated_at, latest)| latest))
}

/// Reads the stored report, for all hosts or only for `host`. `warning` explains why no new report was made.
async fn read_report(
    journal: &Journal,
    host: Option<&str>,
    mut warning: Option<String>,
) -> Result<Report, Failure> {
    let mut summary = None;
    if let Some(latest) = read_latest_attempt(journal).await? {
        // After a failed attempt, this is the summary of the last successful one.
        summary = latest.summary;
        if warning.is_none()
            && let Some(error) = latest.error
        {
            warning = Some(format!("the latest attempt failed: {error}"));
        }
    }
    let Some(mut summary) = summary else {
        let why = warning.as_deref().unwrap_or("run it without --cached");
        return Err(format!("there is no report yet; {}", sanitize(why)).into());
    };
    let names = journal.published_names(HOST_KIND).await?;
    // The report also includes hosts without an agent.
    let resolve = |name| {
        let names = names.iter().map(String::as_str);
        resolve_among(names, name, "the report has no compute host")
    };
    let host = host.map(resolve).transpose()?;
    let incidents = journal.open_incidents().await?;
    let deciders = journal.deciders().await?;
    let mut wanted: Vec<&str> = names.iter().map(String::as_str).collect();
    if let Some(host) = &host
        && !deciders.is_empty()
    {
        let with_incidents = incidents.iter().map(|incident| incident.host.as_str());
        let needed: BTreeSet<&str> = with_incidents.chain([host.as_str()]).collect();
        wanted.retain(|name| needed.contains(name));
    }
    let mut hosts: Vec<HostRow> = journal.published_some(HOST_KIND, &wanted).await?;
    hosts.sort_by(|a, b| a.host.cmp(&b.host));
    // The leader computes no new report during a failover, so the stored one may lack the open incidents.
    add_incidents(&mut summary, &mut hosts, &incidents);
    let leader = deciders.first().and_then(|leader| leader.status.as_ref());
    let now = journal.now().await?;
    warning = warning.or_else(|| why_outdated(&summary, leader, now, Language::English));
    if deciders.is_empty() {
        add_missing_decider(&mut summary, &mut hosts);
    }
    if let Some(name) = host {
        hosts.retain(|row| row.host == name);
    }
    // The least protected hosts come first. Among equally protected hosts, those with findings come first.
    hosts.sort_by_cached_key(|row| (Reverse(row.worst()), row.reasons().is_empty()));
    Ok(Report {
        age_seconds: now.seconds_since(summary.at).max(0.0),
        warning,
        summary,
        failures: outcomes(&hosts),
        unchecked: &UNCHECKED,
        hosts,
        now,
    })
}

impl Report {
    /// Renders the report as text. Unless `shows_all`, lists only the hosts with findings, and shortens long lists.
    fn render(&self, shows_all: bool, width: usize) -> String {
        let mut page = Page::new(width);
        let shown: Vec<_> = self
            .hosts
            .iter()
            .filter(|row| shows_all || !row.reasons().is_empty())
            .collect();
        render_host_table(&mut page, &shown);
        let limit = if shows_all { usize::MAX } else { SHOWN_MAX };
        render_reasons(&mut page, &shown, limit);
        if shows_all {
            render_instance_lists(&mut page, &shown);
        }
        self.render_summary(&mut page, limit);
        page.finish()
    }

    /// Adds the notes, outcomes and totals that follow the details of the hosts.
    fn render_summary(&self, page: &mut Page, limit: usize) {
        let Summary { at, findings, .. } = &self.summary;
        page.heading(&format!(
            "Assessed {}, {} ago",
            format_utc(*at),
            format_interval(*at, self.now)
        ));
        if let Some(why) = &self.warning {
            page.field("Warning", &format!("{why}; this may be out of date"));
        }
        for finding in findings {
            page.field("Note", &finding.message);
            page.field("", &format!("To fix: {}", finding.remedy));
        }
        // The decider tests each permission that some instance needs.
        let granted: Vec<_> = self
            .summary
            .rights
            .iter()
            .filter(|(_, access)| **access == Access::Granted)
            .map(|(right, _)| right.verb())
            .collect();
        if !granted.is_empty() {
            page.field("Allowed to", &granted.join(", "));
        }
        if !self.summary.absorbable_failures.is_empty() {
            let counts = describe_headroom(&self.summary);
            page.field(
                "Headroom",
                &format!("host failures that the others have room for: {counts}"),
            );
        }
        page.field("Not checked", &self.unchecked.join("; "));
        for outcome in &self.failures {
            let label = format!("After a {}", failure_name(outcome.failure));
            page.item(
                &label,
                OUTCOME_INDENT,
                &describe_outcome(outcome.recovered, &outcome.reasons),
            );
        }
        render_domains(page, &self.summary.domains, limit);
        let instances = self.hosts.iter().flat_map(|row| &row.instances);
        let counts: Counts = instances.map(|instance| instance.protection).collect();
        page.field("Summary", &describe_totals(counts, self.hosts.len()));
    }
}

/// Lists each host's instances with their protection.
fn render_instance_lists(page: &mut Page, rows: &[&HostRow]) {
    for row in rows.iter().filter(|row| !row.instances.is_empty()) {
        page.heading(&format!("Instances on {}", printable(&row.host)));
        for instance in &row.instances {
            let label = format!("  {:<16}{}", instance.protection, instance.id);
            page.item(
                &label,
                INSTANCE_NAME_INDENT,
                &Name(&instance.name).to_string(),
            );
        }
    }
}

/// Describes what losing each failure domain, such as a rack, would lead to. The domain with the most instances that
/// would wait for a person comes first.
fn render_domains(page: &mut Page, domains: &[DomainOutcome], limit: usize) {
    let mut domains: Vec<_> = domains.iter().collect();
    domains.sort_by_key(|outcome| Reverse(outcome.waiting));
    for outcome in domains.iter().take(limit) {
        let label = format!("After losing {} ", printable(&outcome.domain));
        page.item(
            &label,
            OUTCOME_INDENT,
            &describe_outcome(outcome.recovered, &outcome.reasons),
        );
    }
    if domains.len() > limit {
        page.item(
            "",
            OUTCOME_INDENT,
            &format!("and {} more; see --all", domains.len() - limit),
        );
    }
}

fn render_host_table(page: &mut Page, rows: &[&HostRow]) {
    if rows.is_empty() {
        return;
    }
    let mut width = "HOST".len();
    for row in rows {
        width = width.max(columns(&printable(&row.host)));
    }
    let mut line = |host: &str, protected: &str, reasons: &str| {
        let label = format!("{}  {protected:<12}", pad_right(host, width));
        page.item(&label, 0, reasons);
    };
    line("HOST", "PROTECTED", "REASONS");
    for row in rows {
        let protected = format!("{} of {}", row.counts().protected, row.instances.len());
        let reasons: Vec<_> = row.reasons().into_keys().map(Reason::as_str).collect();
        line(&printable(&row.host), &protected, &reasons.join(", "));
    }
}

/// All findings with the same reason.
struct FindingGroup<'a> {
    /// The first of the findings, which supplies the effect and the remedy.
    first: &'a Finding,
    /// For each message, the hosts and instances that it applies to.
    subjects: BTreeMap<&'a str, BTreeSet<String>>,
}

/// Groups the findings of the hosts and their instances by reason.
fn group_by_reason<'a>(rows: &[&'a HostRow]) -> BTreeMap<Reason, FindingGroup<'a>> {
    let mut groups: BTreeMap<Reason, FindingGroup<'a>> = BTreeMap::new();
    let mut add = |finding: &'a Finding, subject: String| {
        let group = groups.entry(finding.reason).or_insert(FindingGroup {
            first: finding,
            subjects: BTreeMap::new(),
        });
        group
            .subjects
            .entry(&finding.message)
            .or_default()
            .insert(subject);
    };
    for &row in rows {
        for finding in &row.findings {
            add(finding, printable(&row.host));
        }
        for instance in &row.instances {
            for finding in &instance.findings {
                add(finding, instance_label(instance, row));
            }
        }
    }
    groups
}

/// Describes each reason once, with the hosts and instances that it affects.
fn render_reasons(page: &mut Page, rows: &[&HostRow], limit: usize) {
    for (reason, FindingGroup { first, subjects }) in group_by_reason(rows) {
        let effect = match first.effect {
            Protection::Protected => "warning",
            Protection::Unverified => "unverified",
            Protection::NeedsApproval => "needs approval",
            Protection::Unprotected => "unprotected",
        };
        page.heading(&format!("{reason} ({effect})"));
        for (message, names) in subjects.iter().take(limit) {
            let names: Vec<String> = names.iter().cloned().collect();
            // `some_of` lists the first `limit` names and counts the rest.
            let names = some_of(&names, limit);
            page.item("", MESSAGE_INDENT, &format!("{names}: {message}"));
        }
        if subjects.len() > limit {
            page.item(
                "",
                MESSAGE_INDENT,
                &format!("and {} more; see --all", subjects.len() - limit),
            );
        }
        page.item("  To fix:", REMEDY_INDENT, &first.remedy);
    }
}

/// Labels an instance with its name and, since names are not unique, a prefix of its ID.
fn instance_label(instance: &InstanceRow, row: &HostRow) -> String {
    let name = Name(&instance.name);
    let host = printable(&row.host);
    format!("{name} ({:.8} on {host})", instance.id)
}

fn describe_totals(counts: Counts, hosts: usize) -> String {
    let Counts {
        protected,
        unverified,
        needs_approval,
        unprotected,
    } = counts;
    let unverified_text = match unverified {
        0 => String::new(),
        count => format!(" {count} unverified,"),
    };
    format!(
        "{} on {}: {protected} protected,{unverified_text} {needs_approval} after approval, {unprotected} unprotected",
        counted(
            protected + unverified + needs_approval + unprotected,
            "instance"
        ),
        counted(hosts, "host")
    )
}
