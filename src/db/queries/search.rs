//! Queries samples and their statistics with the semantics of Ceilometer's v2 API.
//!
//! Results are paged to bound memory. User input reaches SQL only as bound parameters.

use std::time::Duration;

use ha_model::UtcTime;
use ha_model::query::{Comparison, Condition, Field, Filter, GROUPS, Literal, Row};
use serde_json::Value;
use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::session::{DbSession, Engine, FromRow, SqlRow, SqlValue, values};

/// The maximum number of samples per page.
const SAMPLES_MAX: u64 = 1000;

/// The same if each page sorts all matching samples.
const SORTED_SAMPLES_MAX: u64 = 10_000;

/// Joins samples with their meters and resources. It ends in `WHERE 1 = 1`, so that callers can append any number of
/// conditions that each begin with `AND`.
const FROM_SAMPLES: &str = "FROM sample JOIN meter ON meter.id = sample.meter_id \
     JOIN resource ON resource.internal_id = sample.resource_id WHERE 1 = 1";

/// Like [`FROM_SAMPLES`]. SQLite keeps the order of a `CROSS JOIN`.
const FROM_SAMPLES_FIRST: &str = "FROM sample CROSS JOIN meter ON meter.id = sample.meter_id \
     CROSS JOIN resource ON resource.internal_id = sample.resource_id WHERE 1 = 1";

/// How a page of samples is found.
#[derive(Debug, Clone, Copy)]
enum Plan {
    /// Go through all samples from the newest. This is cheap if many match.
    Walk,
    /// Look up all samples of the matching meters and resources, and sort them. This is cheap if few match.
    Sort,
}

/// A pagination cursor for samples.
#[derive(Debug, Clone)]
pub struct Samples {
    /// How many more samples may be returned.
    left: u64,
    position: Position,
    /// None before the first page.
    plan: Option<Plan>,
}

/// Where the next page of samples begins.
#[derive(Debug, Clone)]
enum Position {
    /// Before the newest sample.
    Newest,
    /// After the sample with this timestamp, in the table's format, and this ID. Samples are listed newest first, so
    /// the next page has older ones.
    After(String, i64),
    /// Among the samples without a timestamp, which come last. The next page has the IDs below this one.
    Undated(i64),
    /// After the last sample.
    End,
}

impl Position {
    /// The SQL condition that selects the samples from this position on, with its parameters. None at the end.
    fn condition(&self) -> Option<(&'static str, Vec<SqlValue>)> {
        match self {
            Position::Newest => Some(("sample.timestamp IS NOT NULL", Vec::new())),
            Position::After(timestamp, id) => Some((
                "sample.timestamp <= ? AND (sample.timestamp < ? OR sample.id < ?)",
                values![timestamp, timestamp, *id],
            )),
            Position::Undated(id) => {
                Some(("sample.timestamp IS NULL AND sample.id < ?", values![*id]))
            }
            Position::End => None,
        }
    }

    /// The position after a page that was not full, and so was the last of its kind. The samples without a timestamp
    /// follow those with one.
    fn after_short_page(&self) -> Position {
        match self {
            Position::Newest | Position::After(..) => Position::Undated(i64::MAX),
            Position::Undated(_) | Position::End => Position::End,
        }
    }
}

impl Samples {
    /// Creates a cursor that yields up to `limit` samples, newest first.
    pub fn newest(limit: u64) -> Self {
        Samples {
            left: limit,
            position: Position::Newest,
            plan: None,
        }
    }
}

/// Reads the next page of samples.
pub(crate) async fn samples(
    session: &mut DbSession,
    filter: &Filter,
    page: &mut Samples,
) -> Result<Vec<Row>, StoreError> {
    let plan = match page.plan {
        Some(plan) => plan,
        None => *page.plan.insert(choose_plan(session, filter).await?),
    };
    let (select, from_samples, size_max) = match plan {
        Plan::Walk => (
            session.engine().select_samples_first(),
            FROM_SAMPLES_FIRST,
            SAMPLES_MAX,
        ),
        Plan::Sort => ("SELECT", FROM_SAMPLES, SORTED_SAMPLES_MAX),
    };
    // The loop repeats only if no sample with a timestamp is left, in order to continue with those that have none.
    while page.left > 0
        && let Some((from_position, position_values)) = page.position.condition()
    {
        let (conditions, mut values) = filter_to_sql(filter, session.engine());
        values.extend(position_values);
        let size = page.left.min(size_max);
        values.push(i64::try_from(size).unwrap_or(i64::MAX).into());
        let text = format!(
            "{select} sample.id, sample.timestamp, resource.resource_id, meter.name, meter.type, \
             sample.volume, meter.unit, sample.timestamp, sample.recorded_at, resource.user_id, \
             resource.project_id, resource.source_id, sample.message_id, resource.resource_metadata \
             {from_samples}{conditions} AND {from_position} ORDER BY sample.timestamp DESC, sample.id DESC LIMIT ?"
        );
        let sample_rows: Vec<SampleRow> = session
            .fetch_all("failed to query samples", AssertSqlSafe(text), values)
            .await?;
        let count = u64::try_from(sample_rows.len()).unwrap_or(u64::MAX);
        page.left -= count.min(page.left);
        page.position = match sample_rows.last() {
            Some(last) if count == size => last.position(),
            _ => page.position.after_short_page(),
        };
        if !sample_rows.is_empty() {
            return Ok(sample_rows.into_iter().map(|sample| sample.cells).collect());
        }
    }
    Ok(Vec::new())
}

/// Chooses the cheaper way to find the newest samples that match.
async fn choose_plan(session: &mut DbSession, filter: &Filter) -> Result<Plan, StoreError> {
    let mut selective = filter.clone();
    selective
        .conditions
        .retain(|condition| !matches!(condition, Condition::Taken(..)));
    if selective.conditions.is_empty() {
        return Ok(Plan::Walk);
    }
    let is_broad = |condition: &Condition| match condition {
        Condition::Text(field, comparison, _) => {
            *comparison == Comparison::Unequal || matches!(field, Field::Meter | Field::Source)
        }
        Condition::Taken(..) | Condition::Metadata(..) => false,
    };
    if !selective.conditions.iter().all(is_broad) {
        return Ok(Plan::Sort);
    }
    // A meter may be rare, or have no samples at all.
    let (conditions, values) = filter_to_sql(&selective, session.engine());
    let text = format!(
        "SELECT count(*) FROM (SELECT 1 {FROM_SAMPLES}{conditions} LIMIT {SORTED_SAMPLES_MAX}) AS matching"
    );
    let count: i64 = session
        .fetch_one("failed to query samples", AssertSqlSafe(text), values)
        .await?;
    if count.unsigned_abs() < SORTED_SAMPLES_MAX {
        Ok(Plan::Sort)
    } else {
        Ok(Plan::Walk)
    }
}

struct SampleRow {
    id: i64,
    /// The timestamp in the table's format, for the cursor. The query selects it a second time for the cells.
    timestamp: Option<String>,
    /// The cells, in the order of `ha_status::query::SAMPLES`.
    cells: Vec<Value>,
}

impl SampleRow {
    /// The position of a cursor that has just returned this sample.
    fn position(&self) -> Position {
        match &self.timestamp {
            Some(timestamp) => Position::After(timestamp.clone(), self.id),
            None => Position::Undated(self.id),
        }
    }
}

impl FromRow for SampleRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let id = row.read()?;
        let timestamp = row.read()?;
        let TextRow([resource, meter, meter_type]) = TextRow::from_row(row)?;
        let volume: Option<f64> = row.read()?;
        let unit = read_text(row)?;
        let taken_at = row.read_timestamp()?;
        let recorded_at = row.read_timestamp()?;
        let TextRow([user, project, source, message_id, metadata]) = TextRow::from_row(row)?;
        let cells = vec![
            resource,
            meter,
            meter_type,
            volume.into(),
            unit,
            taken_at.into(),
            recorded_at.into(),
            user,
            project,
            source,
            message_id,
            metadata,
        ];
        Ok(SampleRow {
            id,
            timestamp,
            cells,
        })
    }
}

fn read_text(row: &mut SqlRow<'_>) -> Result<Value, StoreError> {
    row.read::<Option<String>>().map(Value::from)
}

/// A row of text columns.
pub(super) struct TextRow<const N: usize>(pub(super) [Value; N]);

impl<const N: usize> FromRow for TextRow<N> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let mut cells = [const { Value::Null }; N];
        for cell in &mut cells {
            *cell = read_text(row)?;
        }
        Ok(TextRow(cells))
    }
}

/// Consecutive periods of equal length, in Unix microseconds.
#[derive(Clone, Copy)]
struct Periods {
    start: i64,
    length: i64,
}

/// Reads the statistics of the matching samples by period, unit and group.
pub(crate) async fn statistics(
    session: &mut DbSession,
    filter: &Filter,
    period: Option<Duration>,
    groups: &[Field],
) -> Result<Vec<Row>, StoreError> {
    let mut periods = None;
    if let Some(length) = period {
        let length = i64::try_from(length.as_micros()).unwrap_or(i64::MAX).max(1);
        let Some(start) = first_period_start(session, filter).await? else {
            return Ok(Vec::new());
        };
        periods = Some(Periods {
            start: start.unix_micros(),
            length,
        });
    }
    let (text, values) = statistics_query(session.engine(), filter, periods, groups);
    let found: Vec<GroupStatistics> = session
        .fetch_all(
            "failed to query sample statistics",
            AssertSqlSafe(text),
            values,
        )
        .await?;
    let rows = found.into_iter().map(|group| group.cells(periods, groups));
    Ok(rows.collect())
}

/// Builds the query whose rows are [`GroupStatistics`], and its parameters.
fn statistics_query(
    engine: Engine,
    filter: &Filter,
    periods: Option<Periods>,
    groups: &[Field],
) -> (String, Vec<SqlValue>) {
    let (conditions, filter_values) = filter_to_sql(filter, engine);
    // Without periods, all samples are in period 0, even those that have no timestamp.
    let mut period_number = "0";
    let mut only_dated = "";
    let mut values = Vec::new();
    if let Some(Periods { start, length }) = periods {
        period_number = period_number_sql(engine);
        only_dated = " AND sample.timestamp IS NOT NULL";
        values = values![start, length];
    }
    values.extend(filter_values);
    // A field that is not grouped by is selected as a constant, so that the columns are always the same.
    let [resource, user, project, source] = GROUPS.map(|(_, field)| {
        if groups.contains(&field) {
            column_name(field)
        } else {
            "''"
        }
    });
    // Groups without any volume are omitted.
    let text = format!(
        "SELECT {period_number} AS nth, meter.unit AS unit, {resource} AS by_resource, {user} AS by_user, \
         {project} AS by_project, {source} AS by_source, \
         max(sample.volume), min(sample.volume), avg(sample.volume), sum(sample.volume), \
         count(sample.volume), min(sample.timestamp), max(sample.timestamp) {FROM_SAMPLES}{conditions}{only_dated} \
         GROUP BY nth, unit, by_resource, by_user, by_project, by_source \
         HAVING count(sample.volume) > 0 \
         ORDER BY nth, by_resource, by_user, by_project, by_source, unit"
    );
    (text, values)
}

/// The SQL for the number of a sample's period: (timestamp - start) / length. Its two parameters are the start and the
/// length, in microseconds.
fn period_number_sql(engine: Engine) -> &'static str {
    match engine {
        // Timestamps are text, so add the six digits of the fraction to the whole seconds. `julianday()` could round a
        // timestamp into the wrong period.
        Engine::Sqlite => {
            "(CAST(strftime('%s', substr(sample.timestamp, 1, 19)) AS INTEGER) * 1000000 \
             + CAST(substr(sample.timestamp || '000000', 21, 6) AS INTEGER) - ?) / ?"
        }
        // Timestamps are decimal seconds.
        Engine::Mysql => "(CAST(sample.timestamp * 1000000 AS SIGNED) - ?) DIV ?",
    }
}

/// The start of the first period: the filter's lower time bound, or else the first sample's timestamp.
async fn first_period_start(
    session: &mut DbSession,
    filter: &Filter,
) -> Result<Option<UtcTime>, StoreError> {
    let from = filter
        .conditions
        .iter()
        .filter_map(|condition| match condition {
            Condition::Taken(Comparison::More | Comparison::MoreOrEqual, at) => Some(*at),
            _ => None,
        });
    if let Some(from) = from.max() {
        return Ok(Some(from));
    }
    let engine = session.engine();
    let (conditions, values) = filter_to_sql(filter, engine);
    let text = format!("SELECT min(sample.timestamp) {FROM_SAMPLES}{conditions}");
    let first: Option<String> = session
        .fetch_one(
            "failed to query sample statistics",
            AssertSqlSafe(text),
            values,
        )
        .await?;
    Ok(first.and_then(|first| engine.read_timestamp(&first)))
}

/// Statistics of a group in a period.
struct GroupStatistics {
    /// The period's number, from 0.
    period_number: i64,
    unit: Value,
    /// The resource, user, project and source; empty for a field that is not grouped by.
    group_values: [Value; 4],
    /// The maximum, minimum, average and sum of the volumes.
    volumes: [Option<f64>; 4],
    count: i64,
    first: Option<UtcTime>,
    last: Option<UtcTime>,
}

impl FromRow for GroupStatistics {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(GroupStatistics {
            period_number: row.read()?,
            unit: read_text(row)?,
            group_values: TextRow::from_row(row)?.0,
            volumes: [row.read()?, row.read()?, row.read()?, row.read()?],
            count: row.read()?,
            first: row.read_timestamp()?,
            last: row.read_timestamp()?,
        })
    }
}

impl GroupStatistics {
    /// Returns the cells in the order of `ha_status::query::STATISTICS`.
    fn cells(self, periods: Option<Periods>, groups: &[Field]) -> Row {
        let GroupStatistics { first, last, .. } = self;
        let (period_seconds, start, end) = match periods {
            Some(Periods { start, length }) => {
                let start = start.saturating_add(self.period_number.saturating_mul(length));
                let end = start.saturating_add(length);
                (
                    length / 1_000_000,
                    Some(UtcTime::from_unix_micros(start)),
                    Some(UtcTime::from_unix_micros(end)),
                )
            }
            // Without periods, one row spans all samples.
            None => (0, first, last),
        };
        let mut group = serde_json::Map::new();
        for ((name, field), value) in GROUPS.into_iter().zip(self.group_values) {
            if groups.contains(&field) {
                group.insert(name.to_owned(), value);
            }
        }
        let group = if group.is_empty() {
            Value::Null
        } else {
            Value::Object(group)
        };
        let duration = match (first, last) {
            (Some(first), Some(last)) => Some(last.seconds_since(first)),
            _ => None,
        };

        let mut cells = vec![
            period_seconds.into(),
            start.into(),
            end.into(),
            group,
            self.unit,
        ];
        cells.extend(self.volumes.map(Value::from));
        cells.extend([
            self.count.into(),
            duration.into(),
            first.into(),
            last.into(),
        ]);
        cells
    }
}

/// Translates a filter into SQL conditions on `sample`, `meter` and `resource`, each beginning with `AND`, and their
/// parameters.
pub(super) fn filter_to_sql(filter: &Filter, engine: Engine) -> (String, Vec<SqlValue>) {
    let mut text = String::new();
    let mut values = Vec::new();
    for condition in &filter.conditions {
        text.push_str(" AND ");
        match condition {
            Condition::Text(field, comparison, sought) => {
                text.push_str(&format!(
                    "{} {} ?",
                    column_name(*field),
                    sql_operator(*comparison)
                ));
                values.push(engine.text(sought).into());
            }
            Condition::Taken(comparison, at) => {
                text.push_str(&format!("sample.timestamp {} ?", sql_operator(*comparison)));
                values.push(engine.format_time(*at).into());
            }
            Condition::Metadata(key, comparison, value) => {
                let (sql, parameter) = metadata_condition(*comparison, value, engine);
                text.push_str(&sql);
                values.push(engine.text(key).into());
                values.extend(parameter);
            }
        }
    }
    (text, values)
}

/// The SQL condition that compares a metadata key with a literal. Its first parameter is the key. The second is the
/// returned value; there is none for a comparison with null.
fn metadata_condition(
    comparison: Comparison,
    literal: &Literal,
    engine: Engine,
) -> (String, Option<SqlValue>) {
    // Ceilometer has one metadata table for each type.
    let (table, value): (_, Option<SqlValue>) = match literal {
        Literal::None => ("metadata_text", None),
        Literal::Text(text) => ("metadata_text", Some(engine.text(text).into())),
        Literal::Truth(truth) => ("metadata_bool", Some((*truth).into())),
        Literal::Int(number) => ("metadata_int", Some((*number).into())),
        Literal::Float(number) => ("metadata_float", Some((*number).into())),
    };
    let test = match (&value, comparison) {
        (Some(_), _) => format!("{} ?", sql_operator(comparison)),
        (None, Comparison::Equal) => "IS NULL".to_owned(),
        (None, _) => "IS NOT NULL".to_owned(),
    };
    let sql = format!(
        "EXISTS (SELECT 1 FROM {table} WHERE {table}.id = resource.internal_id \
         AND {table}.meta_key = ? AND {table}.value {test})"
    );
    (sql, value)
}

fn column_name(field: Field) -> &'static str {
    match field {
        Field::Resource => "resource.resource_id",
        Field::User => "resource.user_id",
        Field::Project => "resource.project_id",
        Field::Source => "resource.source_id",
        Field::Message => "sample.message_id",
        Field::Meter => "meter.name",
    }
}

fn sql_operator(comparison: Comparison) -> &'static str {
    match comparison {
        Comparison::Equal => "=",
        Comparison::Unequal => "<>",
        Comparison::Less => "<",
        Comparison::LessOrEqual => "<=",
        Comparison::More => ">",
        Comparison::MoreOrEqual => ">=",
    }
}
