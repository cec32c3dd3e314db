//! `compute-ha incidents`: lists incidents, or shows one with its timeline.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::{
    DeciderStatus, Entry, IncidentFilter, Journal, ProjectNames, RunningDecider,
};
use ha_decider_core::outages::Outage;
use ha_decider_core::{Incident, Pause};
use ha_model::{Direction, UtcTime, parse_time};
use ha_status::i18n::Language;
use ha_support::text::printable;
use serde_json::{Value, json};

use super::incident_name::IncidentName;
use super::page::{Page, format_utc};
use super::{Failure, incident, markdown, pause, resolve_host, run_with_journal, validate_time};
use crate::incident_story;

/// Maximum number of closed incidents listed. The output notes when older ones are omitted.
const CLOSED_MAX: u16 = 1000;

/// The arguments of `compute-ha incidents`.
#[derive(Debug, clap::Args)]
pub struct IncidentsArgs {
    /// Show this incident with its timeline and instances. A host's name stands for its open incident, or else its
    /// latest one
    #[arg(value_name = "ID|HOST", value_parser = IncidentName::parse, conflicts_with_all = ["since", "host"])]
    incident: Option<IncidentName>,

    /// Also list the incidents closed since this time, such as "2026-03-01 02:00" (UTC unless it has an offset), or
    /// within this age
    #[arg(long, value_name = "TIME", default_value = "7d", allow_hyphen_values = true, value_parser = validate_time)]
    since: String,

    /// List only this host's incidents
    #[arg(long)]
    host: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = IncidentFormat::Table, requires_if("markdown", "incident"))]
    format: IncidentFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum IncidentFormat {
    /// Human-readable text.
    Table,
    /// One JSON document.
    Json,
    /// One incident, for a post-mortem.
    Markdown,
}

impl From<IncidentFormat> for Format {
    fn from(format: IncidentFormat) -> Format {
        match format {
            IncidentFormat::Json => Format::Json,
            IncidentFormat::Table | IncidentFormat::Markdown => Format::Table,
        }
    }
}

/// The output of `compute-ha incidents` without an ID.
struct List {
    now: UtcTime,
    since: UtcTime,
    deciders: Vec<RunningDecider>,
    /// The host that the list is limited to.
    host: Option<String>,
    pause: Option<Pause>,
    incidents: Vec<Incident>,
    outages: Vec<Outage>,
    /// Whether older closed incidents were left out because of `CLOSED_MAX`.
    is_truncated: bool,
}

/// The output of `compute-ha incidents ID`.
struct Details {
    now: UtcTime,
    incident: Incident,
    outages: Vec<Outage>,
    projects: ProjectNames,
    timeline: Vec<Entry>,
    context: Vec<Entry>,
}

/// Runs `compute-ha incidents`.
pub fn incidents(config: &ConfigArgs, args: &IncidentsArgs) -> Result<(), DaemonError> {
    match &args.incident {
        None => list_incidents(config, args),
        Some(name) => show_incident(config, name, args.format),
    }
}

fn list_incidents(config: &ConfigArgs, args: &IncidentsArgs) -> Result<(), DaemonError> {
    let read = async |_: &Settings, journal: &Journal| List::read(journal, args).await;
    run_with_journal(config, "listing incidents", read, |_, list| {
        format::print_result(args.format.into(), &list.to_json(), |options| {
            list.render(options.width)
        })
    })
}

fn show_incident(
    config: &ConfigArgs,
    name: &IncidentName,
    format: IncidentFormat,
) -> Result<(), DaemonError> {
    let what = format!("reading {name}");
    let read = async |_: &Settings, journal: &Journal| {
        Details::read(journal, name.latest(journal).await?).await
    };
    run_with_journal(config, &what, read, |_, details| {
        format::print_result(format.into(), &details.to_json(), |options| {
            let story = incident_story::merge(&details.timeline, &details.context);
            if format == IncidentFormat::Markdown {
                markdown::render(
                    &details.incident,
                    &details.outages,
                    &details.projects,
                    &story,
                )
            } else {
                details.render(&story, options.width)
            }
        })
    })
}

impl List {
    async fn read(journal: &Journal, args: &IncidentsArgs) -> Result<List, Failure> {
        let now = journal.now().await?;
        let since = parse_time(&args.since, now, Direction::Past)?;
        if since > now {
            return Err(format!("--since {} is in the future", format_utc(since)).into());
        }
        let host = match &args.host {
            Some(name) => Some(resolve_host(journal, name).await?),
            None => None,
        };
        // Read one more than the limit to detect truncation. The extra one is the oldest, and comes last.
        let filter = IncidentFilter {
            host: host.as_deref(),
            closed_since: since,
            closed_max: u32::from(CLOSED_MAX) + 1,
        };
        let mut incidents = journal.incidents(filter).await?;
        let closed = incidents
            .iter()
            .filter(|incident| incident.closed.is_some())
            .count();
        let is_truncated = closed > CLOSED_MAX.into();
        if is_truncated {
            incidents.pop();
        }
        let ids: Vec<u64> = incidents.iter().map(|incident| incident.id).collect();
        Ok(List {
            host,
            pause: journal.pause().await?,
            outages: journal.outages_of_incidents(&ids).await?,
            now,
            since,
            deciders: journal.deciders().await?,
            incidents,
            is_truncated,
        })
    }

    /// Returns the outages of one incident.
    fn outages_of(&self, incident: &Incident) -> &[Outage] {
        let id = Some(incident.id);
        let first = self.outages.partition_point(|outage| outage.incident < id);
        let end = self.outages.partition_point(|outage| outage.incident <= id);
        self.outages.get(first..end).unwrap_or_default()
    }

    fn to_json(&self) -> Value {
        let incidents: Vec<_> = self
            .incidents
            .iter()
            .map(|incident| incident::to_json(incident, self.outages_of(incident)))
            .collect();
        json!({
            "now": Value::from(self.now),
            "deciders": self.deciders,
            "pause": self.pause.as_ref().map(pause::to_json),
            "incidents": incidents,
            "is_truncated": self.is_truncated,
        })
    }

    fn render(&self, width: usize) -> String {
        let mut page = Page::new(width);
        render_deciders(&mut page, &self.deciders);
        if let Some(pause) = &self.pause {
            page.field("PAUSED", &pause.describe());
        }
        for incident in &self.incidents {
            incident::render_summary(&mut page, incident, self.outages_of(incident), self.now);
        }
        if self.incidents.is_empty() {
            let since = format_utc(self.since);
            let place = self
                .host
                .as_ref()
                .map(|host| format!(" on {}", printable(host)));
            let place = place.unwrap_or_default();
            page.heading(&format!(
                "No incident is open{place}, and none was closed since {since}."
            ));
        }
        if self.is_truncated {
            page.heading(&format!(
                "Only the newest {CLOSED_MAX} closed incidents are shown; select others with --host."
            ));
        }
        page.finish()
    }
}

fn render_deciders(page: &mut Page, deciders: &[RunningDecider]) {
    if deciders.is_empty() {
        page.line("No decider is running, so no failed host is handled.");
    } else if !deciders.iter().any(|decider| decider.is_leader) {
        page.field("Leader", "none at the moment");
    }
    for decider in deciders {
        let label = if decider.is_leader {
            "Leader"
        } else {
            "Standby"
        };
        let host = printable(&decider.host);
        let Some(status) = &decider.status else {
            page.field(label, &format!("{host}, version {}", decider.version));
            continue;
        };
        page.field(label, &format!("{host}, {}", status_text(status)));
        // `missing` lists what the decider is not configured with, such as OpenStack credentials or fence devices.
        if decider.is_leader && !status.missing.is_empty() {
            page.field("Missing", &status.missing.join("; "));
        }
    }
}

fn status_text(status: &DeciderStatus) -> String {
    let mut text = format!("mode {}", status.mode);
    for (cluster, mode) in &status.cluster_modes {
        text += &format!(", {mode} in cluster {}", printable(cluster));
    }
    if status.is_stopped {
        text += "; STOPPED by its stop file";
    }
    text
}

impl Details {
    async fn read(journal: &Journal, id: u64) -> Result<Details, Failure> {
        let incident = journal.incident(id).await?.ok_or("no such incident")?;
        let outages = journal.outages_of_incidents(&[id]).await?;
        let now = journal.now().await?;
        Ok(Details {
            projects: journal.project_names().await?,
            timeline: journal.timeline(id).await?,
            context: incident_story::read_context(
                journal,
                &incident,
                &outages,
                now,
                Language::English,
            )
            .await?,
            incident,
            outages,
            now,
        })
    }

    fn to_json(&self) -> Value {
        json!({
            "now": Value::from(self.now),
            "incident": incident::to_json(&self.incident, &self.outages),
            "timeline": self.timeline,
            "context": self.context,
            "project_names": self.projects.of(&self.outages),
        })
    }

    fn render(&self, story: &[&Entry], width: usize) -> String {
        let mut page = Page::new(width);
        incident::render_summary(&mut page, &self.incident, &self.outages, self.now);
        incident::render_instances(&mut page, &self.incident, &self.outages, &self.projects);
        render_timeline(&mut page, story);
        page.finish()
    }
}

/// Adds each entry with its time of day, below a heading for its date.
fn render_timeline(page: &mut Page, timeline: &[&Entry]) {
    let mut date_of_heading = String::new();
    for entry in timeline {
        // For example, `2026-03-01 02:00:00`.
        let timestamp = entry.at.to_second_text();
        let (date, time) = timestamp.split_once(' ').unwrap_or((&timestamp, ""));
        if date != date_of_heading {
            page.heading(&format!("Timeline on {date} (UTC)"));
            date.clone_into(&mut date_of_heading);
        }
        page.field(&format!("  {time}"), &entry.message);
    }
}
