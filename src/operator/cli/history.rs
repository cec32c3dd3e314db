//! `compute-ha samples`, `meters`, `resources` and `statistics`: history queries in the style of the Ceilometer client.
//!
//! Each command passes `Question::show` a function that reads the next page of rows, or returns `None` at the end.
//! Pages are printed as they arrive, so a large result is never held in memory.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::{Database, Resources, Samples, StoreError};
use ha_model::query::{Comparison, Condition, Field, Filter, QueryError, Row, group};
use ha_status::query::{self, Answer, Column, Format};
use ha_support::clock;

/// The operation named in error messages.
const OPERATION: &str = "reading history";

/// The arguments common to all history queries.
#[derive(Debug, clap::Args)]
pub struct Question {
    /// Filter of the form FIELD OP VALUE; separate conditions with semicolons, and all must match. Fields:
    /// resource_id, user_id, project_id, source, message_id, meter (= and !=), timestamp (<, <=, >, >=) and
    /// metadata.KEY (any operator for numbers). A value may have a type prefix, as in metadata.vcpus=integer::8;
    /// otherwise its type is inferred as for a Python literal
    #[arg(short, long, default_value = "", hide_default_value = true, value_parser = parse_filter)]
    query: Filter,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

fn parse_filter(text: &str) -> Result<Filter, QueryError> {
    Filter::parse_at(text, Some(clock::utc()))
}

/// The arguments of `compute-ha samples`.
#[derive(Debug, clap::Args)]
pub struct SamplesArgs {
    #[command(flatten)]
    question: Question,

    /// Show only samples of this meter
    #[arg(short, long)]
    meter: Option<String>,

    /// Maximum number of samples, newest first
    #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
}

/// The arguments of `compute-ha meters` and `compute-ha resources`.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    question: Question,

    /// Maximum number of rows [default: all]
    #[arg(short, long, value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

/// The arguments of `compute-ha statistics`.
#[derive(Debug, clap::Args)]
pub struct StatisticsArgs {
    #[command(flatten)]
    question: Question,

    /// Meter name
    #[arg(short, long)]
    meter: String,

    /// Length of each aggregation period; 0 aggregates all samples together
    #[arg(short, long, value_name = "SECONDS", default_value_t = 0)]
    period: u32,

    /// Group by resource_id, user_id, project_id or source; repeatable
    #[arg(short, long, value_name = "FIELD", value_parser = group)]
    groupby: Vec<Field>,
}

/// Shows samples.
pub fn samples(config: &ConfigArgs, args: SamplesArgs) -> Result<(), DaemonError> {
    let question = args.question.for_meter(args.meter);
    let mut page = Samples::newest(args.limit);
    question.show(config, query::SAMPLES, Some(args.limit), async |database| {
        let rows = database.samples(&question.query, &mut page).await?;
        Ok(if rows.is_empty() { None } else { Some(rows) })
    })
}

/// Shows the meters of resources.
pub fn meters(config: &ConfigArgs, args: &ListArgs) -> Result<(), DaemonError> {
    let question = &args.question;
    let mut page = Resources::default();
    question.show(config, query::METERS, args.limit, async |database| {
        database.meters(&question.query, &mut page).await
    })
}

/// Shows resources.
pub fn resources(config: &ConfigArgs, args: &ListArgs) -> Result<(), DaemonError> {
    let question = &args.question;
    let mut page = Resources::default();
    question.show(config, query::RESOURCES, args.limit, async |database| {
        database.resources(&question.query, &mut page).await
    })
}

/// Shows statistics of a meter.
pub fn statistics(config: &ConfigArgs, args: StatisticsArgs) -> Result<(), DaemonError> {
    let question = args.question.for_meter(Some(args.meter));
    let period = (args.period > 0).then(|| Duration::from_secs(args.period.into()));
    let mut is_done = false;
    question.show(config, query::STATISTICS, None, async |database| {
        // Statistics come in a single page.
        if is_done {
            return Ok(None);
        }
        is_done = true;
        let rows = database
            .statistics(&question.query, period, &args.groupby)
            .await?;
        Ok(Some(rows))
    })
}

impl Question {
    /// Restricts the query to `meter`, if one is given.
    fn for_meter(mut self, meter: Option<String>) -> Self {
        if let Some(meter) = meter {
            let condition = Condition::Text(Field::Meter, Comparison::Equal, meter);
            self.query.conditions.push(condition);
        }
        self
    }

    /// Prints result pages to stdout until they are exhausted or `limit` rows are printed.
    fn show(
        &self,
        config: &ConfigArgs,
        columns: &'static [Column],
        limit: Option<u64>,
        next_page: impl AsyncFnMut(&Database) -> Result<Option<Vec<Row>>, StoreError>,
    ) -> Result<(), DaemonError> {
        super::run(config, async |settings| {
            let answer = Answer::new(self.format, columns, io::stdout().is_terminal());
            let database = Database::open_read_only(&settings.database.connection)
                .await
                .map_err(database_error)?;
            let printed = print_pages(&database, answer, limit, next_page).await;
            database.close().await;
            printed
        })
    }
}

async fn print_pages(
    database: &Database,
    mut answer: Answer,
    limit: Option<u64>,
    mut next_page: impl AsyncFnMut(&Database) -> Result<Option<Vec<Row>>, StoreError>,
) -> Result<(), DaemonError> {
    let mut rows_left = usize::try_from(limit.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    while rows_left > 0 {
        let Some(mut rows) = next_page(database).await.map_err(database_error)? else {
            break;
        };
        rows.truncate(rows_left);
        rows_left -= rows.len();
        output::write(&answer.rows(&rows))?;
    }
    output::write(&answer.end())
}

fn database_error(error: StoreError) -> DaemonError {
    DaemonError::failed(OPERATION, error)
}
