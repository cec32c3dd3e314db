//! `compute-ha coverage`: shows which instances would be recovered if their host died now.
//!
//! The leading decider computes the report and stores it in the database. This command asks for a new one, waits for
//! it, and prints what is stored. The report consists of *findings* on hosts and instances. Each has a *reason*, which
//! is a stable code such as `local_disk`, and an *effect* on the protection. Findings are printed grouped by reason, as
//! *gaps*.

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
use ha_model::UtcTime;
use ha_status::i18n::some_of;
use ha_support::clock;
use ha_support::text::{columns, counted, pad_right, printable, sanitize};
use serde::Serialize;

use super::leader::{self, NO_REASON, NoAnswer, Reply};
use super::page::{Page, between, utc};
use super::{Failure, resolve_among, run};
use crate::cli::maintenance::operator;
use crate::coverage_text::{UNCHECKED, describe_headroom, describe_outcome, failure_name};

/// How long to wait for a fresh report. Nova can take minutes to list a large cloud.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of messages shown per reason, and of names shown per message. `--all` and `--host` remove the limit.
const SHOWN_MAX: usize = 5;

/// The column in which the outcome of a failure starts.
const OUTCOME_INDENT: usize = 26;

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
            request_new_report(settings, journal).await?
        };
        read_report(journal, args.host.as_deref(), warning).await
    };
    let is_full = args.all || args.host.is_some();
    run(config, "reporting coverage", command, |_, report| {
        format::print_result(args.format, &report, |options| {
            report.render(is_full, options.width)
        })
    })
}

/// Asks the leader for a new report and waits for it. Returns a warning if none was produced.
async fn request_new_report(
    settings: &Settings,
    journal: &Journal,
) -> Result<Option<String>, Failure> {
    let asked_at = journal.now().await?;
    let shutdown = ShutdownSignals::here()?;
    // If the leader refuses or does not answer, the stored report is shown with a warning. Only an interruption ends
    // the command.
    let order = Order::RefreshCoverage;
    match leader::send(journal, &operator(settings), NO_REASON, order).await? {
        Reply::Answered(Response::Refused(why)) => return Ok(Some(why)),
        Reply::Answered(_) => {}
        Reply::Unanswered(NoAnswer::Interrupted) => return Err(NoAnswer::Interrupted.into()),
        Reply::Unanswered(why) => return Ok(Some(why.to_string())),
    }
    tokio::select! {
        warning = await_attempt(journal, asked_at) => warning,
        () = shutdown.wait() => Err(NoAnswer::Interrupted.into()),
    }
}

/// Waits until the decider has attempted a report since `asked_at`. Returns a warning if it has not.
async fn await_attempt(journal: &Journal, asked_at: UtcTime) -> Result<Option<String>, Failure> {
    let deadline = clock::now() + REFRESH_TIMEOUT;
    while clock::now() < deadline {
        if let Some(latest) = read_latest_attempt(journal).await?
            && latest.attempted_at >= asked_at
        {
            return Ok(None);
        }
        if journal.deciders().await?.is_empty() {
            return Ok(Some(NoAnswer::NoDecider.to_string()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let seconds = REFRESH_TIMEOUT.as_secs();
    Ok(Some(format!("no new report arrived within {seconds} s")))
}

/// Reads the leader's latest attempt to make a report. Returns `None` if there has been none.
async fn read_latest_attempt(journal: &Journal) -> Result<Option<Latest>, Failure> {
    let published = journal.published_one(LATEST_KIND, LATEST_NAME).await?;
    Ok(published.map(|(_, latest)| latest))
}

/// Reads the stored report, for all hosts or only for `host`. `warning` explains why no new report was made.
async fn read_report(
    journal: &Journal,
    host: Option<&str>,
    warning: Option<String>,
) -> Result<Report, Failure> {
    let (error, summary) = match read_latest_attempt(journal).await? {
        Some(latest) => (latest.error, latest.summary),
        None => (None, None),
    };
    let warning = warning.or(error.map(|error| format!("the latest attempt failed: {error}")));
    let Some(mut summary) = summary else {
        let why = warning.as_deref().unwrap_or("run it without --cached");
        return Err(format!("there is no report yet; {}", sanitize(why)).into());
    };
    let rows = journal.published(HOST_KIND).await?.into_iter();
    let mut hosts: Vec<HostRow> = rows.map(|(_, _, row)| row).collect();
    add_incidents(&mut summary, &mut hosts, &journal.open_incidents().await?);
    if let Some(name) = host {
        let name = resolve_in_report(&hosts, name)?;
        hosts.retain(|row| row.host == name);
    }
    // The least protected hosts come first. Among equally protected hosts, those with findings come first.
    hosts.sort_by_cached_key(|row| (Reverse(row.worst()), row.reasons().is_empty()));
    let now = journal.now().await?;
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

/// Resolves a host name against the report, which also includes hosts without an agent.
fn resolve_in_report(hosts: &[HostRow], name: &str) -> Result<String, Failure> {
    let names = hosts.iter().map(|row| row.host.as_str());
    resolve_among(names, name, "the report has no compute host")
}

impl Report {
    /// Renders the report as text. Unless `is_full`, lists only the hosts with findings, and shortens long lists.
    fn render(&self, is_full: bool, width: usize) -> String {
        let mut page = Page::new(width);
        let shown: Vec<_> = self
            .hosts
            .iter()
            .filter(|row| is_full || !row.reasons().is_empty())
            .collect();
        render_host_table(&mut page, &shown);
        let limit = if is_full { usize::MAX } else { SHOWN_MAX };
        render_gaps(&mut page, &shown, limit);
        if is_full {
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
            utc(*at),
            between(*at, self.now)
        ));
        if let Some(why) = &self.warning {
            page.field("Warning", &format!("{why}; this may be out of date"));
        }
        for finding in findings {
            page.field("Note", &finding.message);
            page.field("", &format!("To fix: {}", finding.remedy));
        }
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
            // The name starts in column 56, after the protection and the UUID.
            page.item(&label, 56, &printable(&instance.name));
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
    let names = rows.iter().map(|row| columns(&printable(&row.host)));
    let Some(width) = names.max().map(|width| width.max("HOST".len())) else {
        return;
    };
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
struct Gap<'a> {
    /// The first of the findings, which supplies the effect and the remedy.
    first: &'a Finding,
    /// For each message, the hosts and instances that it applies to.
    subjects: BTreeMap<&'a str, BTreeSet<String>>,
}

/// Groups the findings of the hosts and their instances by reason.
fn collect_gaps<'a>(rows: &[&'a HostRow]) -> BTreeMap<Reason, Gap<'a>> {
    let mut gaps: BTreeMap<Reason, Gap<'a>> = BTreeMap::new();
    let mut add = |finding: &'a Finding, subject: String| {
        let gap = gaps.entry(finding.reason).or_insert(Gap {
            first: finding,
            subjects: BTreeMap::new(),
        });
        gap.subjects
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
    gaps
}

/// Describes each reason once, with the hosts and instances that it affects.
fn render_gaps(page: &mut Page, rows: &[&HostRow], limit: usize) {
    for (reason, Gap { first, subjects }) in collect_gaps(rows) {
        let effect = match first.effect {
            Protection::Protected => "warning",
            Protection::Unverified => "unverified",
            Protection::NeedsApproval => "needs approval",
            Protection::Unprotected => "unprotected",
        };
        page.heading(&format!("{reason} ({effect})"));
        for (message, names) in subjects.iter().take(limit) {
            // Lists the first `limit` names and counts the rest. The 1 means that each name stands for one item.
            let names = some_of(names.iter().map(|name| (name.clone(), 1)), limit);
            page.item("", 2, &format!("{names}: {message}"));
        }
        if subjects.len() > limit {
            page.item(
                "",
                2,
                &format!("and {} more; see --all", subjects.len() - limit),
            );
        }
        page.item("  To fix:", 10, &first.remedy);
    }
}

/// Labels an instance with its name and, since names are not unique, a prefix of its ID.
fn instance_label(instance: &InstanceRow, row: &HostRow) -> String {
    let name = printable(&instance.name);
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
