//! Reads the guests' outages in a period, with their totals, for `compute-ha outages`, its page and its route.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider::journal::{Journal, JournalError, OutageFilter, ProjectNames};
use ha_decider_core::outages::Outage;
use ha_model::{Direction, Name, UtcTime, as_text, parse_time, parse_time_range};
use ha_status::query::{Answer, Column, Format};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::durations;

/// The most outages in one report. A larger selection is refused, so that no total is ever incomplete.
const OUTAGES_MAX: u32 = 100_000;

/// The columns of a table or a CSV file. Their names are fields of [`OutageView`].
const COLUMNS: &[Column] = &[
    Column::new("name", "Instance"),
    Column::not_in_tables("instance"),
    Column::new("project", "Project"),
    Column::new("host", "Host"),
    Column::new("cause", "Cause"),
    Column::new("started_at", "Began (UTC)"),
    Column::not_in_tables("ended_at"),
    Column::new("seconds", "Down for"),
    Column::new("seconds_in_period", "In period"),
    Column::new("state", "State"),
    Column::new("resumed_on", "On"),
    Column::new("incident", "Incident"),
    Column::not_in_tables("remaining"),
    Column::not_in_tables("project_name"),
];

/// Selects outages.
#[derive(Debug, Default, Deserialize, clap::Args, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(crate) struct OutageQuery {
    /// Start of the period: a time such as "2026-03-01 02:00" (UTC unless it has an offset), or an age such as 7d
    /// [default: 30d]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) since: Option<String>,

    /// End of the period, in the same format [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) until: Option<String>,

    /// A calendar month in UTC, such as 2027-01, instead of --since and --until
    #[arg(long, value_name = "YYYY-MM", conflicts_with_all = ["since", "until"])]
    pub(crate) month: Option<String>,

    /// Only the instance with this UUID or its first eight characters, or those with this name
    #[arg(long)]
    pub(crate) instance: Option<String>,

    /// Only the project with this name or ID
    #[arg(long)]
    pub(crate) project: Option<String>,
}

/// Why a report could not be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error("{0}")]
    InvalidQuery(String),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// The outages that overlap a period. All times are by the database clock (ISO 8601, UTC, no zone suffix).
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OutageReport {
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    pub(crate) since: UtcTime,
    /// Never in the future.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    pub(crate) until: UtcTime,
    pub(crate) total: OutageTotal,
    /// The totals by project ID, which is empty if it is unknown.
    pub(crate) projects: BTreeMap<String, OutageTotal>,
    /// The names of those projects by ID, as far as they are known.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) project_names: ProjectNames,
    /// Newest first.
    pub(crate) outages: Vec<OutageView>,
}

/// The sum of some outages.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OutageTotal {
    pub(crate) outages: usize,
    pub(crate) instances: usize,
    /// The downtime within the period.
    pub(crate) seconds: f64,
}

/// One period in which one guest should have worked, and did not.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OutageView {
    /// Instance UUID.
    pub(crate) instance: String,
    pub(crate) name: String,
    /// The project's ID; empty if it is unknown.
    pub(crate) project: String,
    /// Null if it is unknown.
    pub(crate) project_name: Option<String>,
    /// The host on which the guest stopped working.
    pub(crate) host: String,
    /// `host_failed`, `host_rebooted`, `storage_lost`, `fenced`, `drill`, `guest_crashed` or `not_running`.
    pub(crate) cause: &'static str,
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    pub(crate) started_at: UtcTime,
    /// Null while the guest is down.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = Option<String>)]
    pub(crate) ended_at: Option<UtcTime>,
    /// The whole duration so far, without the guest's own boot.
    pub(crate) seconds: f64,
    /// The part of the duration that lies in the period.
    pub(crate) seconds_in_period: f64,
    /// `down`, `ran_again`, `stopped` by its owner, or `deleted`.
    pub(crate) state: &'static str,
    /// The host on which the guest ran again.
    pub(crate) resumed_on: Option<String>,
    pub(crate) incident: Option<u64>,
    /// What is left to do while the guest is down. The wording may change.
    pub(crate) remaining: String,
}

impl OutageQuery {
    fn period(&self, now: UtcTime) -> Result<(UtcTime, UtcTime), String> {
        let since = given(self.since.as_ref());
        let until = given(self.until.as_ref());
        let Some(month) = given(self.month.as_ref()) else {
            return parse_time_range(since.unwrap_or("30d"), until.unwrap_or("0s"), now)
                .map_err(|error| error.to_string());
        };
        if since.or(until).is_some() {
            return Err("give either a month, or since and until".to_owned());
        }
        let invalid = |_| format!("invalid month {}: expected YYYY-MM", Name(month));
        let start = parse_time(&format!("{month}-01"), now, Direction::Past).map_err(invalid)?;
        if start > now {
            return Err(format!("the month {} has not begun", Name(month)));
        }
        let end = parse_time("+1 month", start, Direction::Future).map_err(invalid)?;
        Ok((start, end))
    }

    pub(crate) async fn read(&self, journal: &Journal) -> Result<OutageReport, ReportError> {
        let now = journal.now().await?;
        let (since, until) = self.period(now).map_err(ReportError::InvalidQuery)?;
        let projects = journal.project_names().await?;
        let project = given(self.project.as_ref()).map(|text| project_id(&projects, text));
        let filter = OutageFilter {
            since,
            until: until.min(now),
            instance: given(self.instance.as_ref()),
            project: project.transpose()?,
            host: None,
            limit: OUTAGES_MAX + 1,
        };
        let outages = journal.outages(filter).await?;
        if outages.is_empty() {
            refuse_unknown_names(journal, filter, &projects).await?;
        }
        if outages.len() > OUTAGES_MAX as usize {
            return Err(ReportError::InvalidQuery(format!(
                "more than {OUTAGES_MAX} outages match; choose a shorter period or one project"
            )));
        }
        Ok(OutageReport::new(
            outages,
            &projects,
            since,
            filter.until,
            now,
        ))
    }
}

/// Returns the ID of the project that has this ID or name. An unknown text is taken for an ID.
fn project_id<'a>(projects: &'a ProjectNames, text: &'a str) -> Result<&'a str, ReportError> {
    match projects.ids_of(text).as_slice() {
        _ if projects.name(text).is_some() => Ok(text),
        [] => Ok(text),
        [id] => Ok(id),
        ids => Err(ReportError::InvalidQuery(format!(
            "several projects are or were named {}; give one of the IDs {}",
            Name(text),
            ids.join(", ")
        ))),
    }
}

/// Fails if the filter names something unknown, so that a typing error does not look like a guest that never failed.
async fn refuse_unknown_names(
    journal: &Journal,
    filter: OutageFilter<'_>,
    projects: &ProjectNames,
) -> Result<(), ReportError> {
    let why = if let Some(instance) = filter.instance
        && !journal.knows_instance(instance).await?
    {
        format!("unknown instance {}; give its name or UUID", Name(instance))
    } else if let Some(project) = filter.project
        && projects.name(project).is_none()
        && !journal.knows_project(project).await?
    {
        format!("unknown project {}; give its name or ID", Name(project))
    } else {
        return Ok(());
    };
    Err(ReportError::InvalidQuery(why))
}

/// A parameter's value, unless it is blank, as a form's empty field is.
fn given(parameter: Option<&String>) -> Option<&str> {
    Some(parameter?.trim()).filter(|text| !text.is_empty())
}

impl OutageReport {
    fn new(
        outages: Vec<Outage>,
        names: &ProjectNames,
        since: UtcTime,
        until: UtcTime,
        now: UtcTime,
    ) -> OutageReport {
        let project_names = names.of(&outages);
        let outages: Vec<OutageView> = outages
            .into_iter()
            .map(|outage| OutageView::new(outage, names, since, until, now))
            .collect();
        let mut by_project: BTreeMap<&str, Vec<&OutageView>> = BTreeMap::new();
        for outage in &outages {
            by_project.entry(&outage.project).or_default().push(outage);
        }
        let projects = by_project
            .into_iter()
            .map(|(project, outages)| (project.to_owned(), OutageTotal::of(&outages)))
            .collect();
        OutageReport {
            since,
            until,
            total: OutageTotal::of(&outages.iter().collect::<Vec<_>>()),
            projects,
            project_names,
            outages,
        }
    }

    /// Renders the outages as a table or as CSV, without the totals.
    pub(crate) fn render(&self, format: Format, is_terminal: bool) -> String {
        let mut answer = Answer::new(format, COLUMNS, is_terminal);
        let rows: Vec<_> = self
            .outages
            .iter()
            .map(|outage| outage.row(format))
            .collect();
        answer.rows(&rows) + &answer.end()
    }
}

impl OutageTotal {
    fn of(outages: &[&OutageView]) -> OutageTotal {
        let instances: BTreeSet<&String> = outages.iter().map(|outage| &outage.instance).collect();
        let seconds = outages.iter().map(|outage| outage.seconds_in_period);
        OutageTotal {
            outages: outages.len(),
            instances: instances.len(),
            // `sum` would give -0.0 for no outage.
            seconds: to_tenths(seconds.fold(0.0, |sum, seconds| sum + seconds)),
        }
    }
}

impl OutageView {
    fn new(
        outage: Outage,
        names: &ProjectNames,
        since: UtcTime,
        until: UtcTime,
        now: UtcTime,
    ) -> OutageView {
        OutageView {
            project_name: names.name(&outage.project).map(str::to_owned),
            seconds: to_tenths(outage.seconds(now)),
            seconds_in_period: to_tenths(outage.seconds_between(since, until)),
            instance: outage.instance,
            name: outage.name,
            project: outage.project,
            host: outage.host,
            cause: outage.cause.as_str(),
            started_at: outage.started_at,
            ended_at: outage.ended_at,
            state: outage.state.as_str(),
            resumed_on: outage.resumed_on,
            incident: outage.incident,
            remaining: outage.remaining,
        }
    }

    pub(crate) fn project_label(&self) -> &str {
        self.project_name.as_ref().unwrap_or(&self.project)
    }

    /// The values of [`COLUMNS`].
    fn row(&self, format: Format) -> Vec<Value> {
        let mut fields = serde_json::to_value(self).unwrap_or_default();
        let cell = |column: &Column| match fields.get_mut(column.name).map(Value::take) {
            _ if format == Format::Table && column.name == "started_at" => {
                self.started_at.to_second_text().into()
            }
            _ if format == Format::Table && column.name == "project" => self.project_label().into(),
            Some(Value::Number(number))
                if format == Format::Table && column.name.starts_with("seconds") =>
            {
                durations::exact(number.as_f64().unwrap_or_default()).into()
            }
            Some(Value::Null) if format == Format::Table => "".into(),
            value => value.unwrap_or_default(),
        };
        COLUMNS.iter().map(cell).collect()
    }
}

/// Rounds a duration to the precision that its readings have at best.
pub(crate) fn to_tenths(seconds: f64) -> f64 {
    (seconds * 10.0).round() / 10.0
}
