//! `compute-ha incidents`: lists incidents, or shows one with its timeline.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError};
use ha_decider::journal::{DeciderStatus, Entry, IncidentFilter, Journal, RunningDecider};
use ha_decider_core::Incident;
use ha_model::{Direction, UtcTime, parse_time};
use ha_support::text::printable;
use serde_json::{Value, json};

use super::page::{Page, utc};
use super::{Failure, incident, incident_id, resolve, run, time};

/// Maximum number of closed incidents listed. The output notes when older ones are omitted.
const CLOSED_MAX: u16 = 1000;

/// The arguments of `compute-ha incidents`.
#[derive(Debug, clap::Args)]
pub struct IncidentsArgs {
    /// Show this incident with its timeline and instances
    #[arg(value_parser = incident_id, conflicts_with_all = ["since", "host"])]
    id: Option<u64>,

    /// Also list the incidents closed since this time, such as "2026-03-01 02:00" (UTC unless it has an offset), or
    /// within this age
    #[arg(long, value_name = "TIME", default_value = "7d", allow_hyphen_values = true, value_parser = time)]
    since: String,

    /// List only this host's incidents
    #[arg(long)]
    host: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The output of `compute-ha incidents` without an ID.
struct List {
    now: UtcTime,
    since: UtcTime,
    deciders: Vec<RunningDecider>,
    incidents: Vec<Incident>,
    /// Whether older closed incidents were left out because of `CLOSED_MAX`.
    is_truncated: bool,
}

/// The output of `compute-ha incidents ID`.
struct Details {
    now: UtcTime,
    incident: Incident,
    timeline: Vec<Entry>,
}

/// Runs `compute-ha incidents`.
pub fn incidents(config: &ConfigArgs, args: &IncidentsArgs) -> Result<(), DaemonError> {
    match args.id {
        None => run(
            config,
            "listing incidents",
            async |_, journal| List::read(journal, args).await,
            |_, list| {
                format::print_result(args.format, &list.to_json(), |options| {
                    list.render(options.width)
                })
            },
        ),
        Some(id) => run(
            config,
            &format!("reading incident {id}"),
            async |_, journal| Details::read(journal, id).await,
            |_, details| {
                format::print_result(args.format, &details.to_json(), |options| {
                    details.render(options.width)
                })
            },
        ),
    }
}

impl List {
    async fn read(journal: &Journal, args: &IncidentsArgs) -> Result<List, Failure> {
        let now = journal.now().await?;
        let since = parse_time(&args.since, now, Direction::Past)?;
        if since > now {
            return Err(format!("--since {} is in the future", utc(since)).into());
        }
        let host = match &args.host {
            Some(name) => Some(resolve(journal, name).await?),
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
        Ok(List {
            now,
            since,
            deciders: journal.deciders().await?,
            incidents,
            is_truncated,
        })
    }

    fn to_json(&self) -> Value {
        let incidents: Vec<_> = self.incidents.iter().map(incident::to_json).collect();
        json!({
            "now": Value::from(self.now),
            "deciders": self.deciders,
            "incidents": incidents,
            "is_truncated": self.is_truncated,
        })
    }

    fn render(&self, width: usize) -> String {
        let mut page = Page::new(width);
        render_deciders(&mut page, &self.deciders);
        for incident in &self.incidents {
            incident::summary(&mut page, incident, self.now);
        }
        if self.incidents.is_empty() {
            let since = utc(self.since);
            page.heading(&format!(
                "No incident is open, and none was closed since {since}."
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
        let incident = journal.incident(id).await?;
        Ok(Details {
            incident: incident.ok_or("no such incident")?,
            timeline: journal.timeline(id).await?,
            now: journal.now().await?,
        })
    }

    fn to_json(&self) -> Value {
        json!({
            "now": Value::from(self.now),
            "incident": incident::to_json(&self.incident),
            "timeline": self.timeline,
        })
    }

    fn render(&self, width: usize) -> String {
        let mut page = Page::new(width);
        incident::summary(&mut page, &self.incident, self.now);
        incident::instances(&mut page, &self.incident);
        let mut day = String::new();
        for entry in &self.timeline {
            let at = entry.at.to_second_text();
            let (date, time) = at.split_once(' ').unwrap_or((&at, ""));
            if date != day {
                page.heading(&format!("Timeline on {date} (UTC)"));
                date.clone_into(&mut day);
            }
            page.field(&format!("  {time}"), &entry.message);
        }
        page.finish()
    }
}
