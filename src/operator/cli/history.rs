//! `compute-ha samples`, `meters`, `resources` and `statistics`: history queries in the style of the Ceilometer client.
//!
//! The database returns the rows in pages, and a cursor holds the position of the next page. Each command defines
//! `next_page`, which reads one page or returns `None` at the end, and passes it to `Question::print_rows`. Pages are
//! printed as they arrive, so a large result is never held in memory.

use std::io::{self, IsTerminal};
use std::time::Duration;

use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::{Database, Resources, Samples, StoreError};
use ha_model::query::{Comparison, Condition, Field, Filter, QueryError, Row, group};
use ha_status::query::{self, Answer, Column, Format};
use ha_support::clock;

/// The operation named in error messages.
const OPERATION: &str = "reading history";

/// One page of rows, or `None` after the last page.
type PageResult = Result<Option<Vec<Row>>, StoreError>;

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
    let mut cursor = Samples::newest(args.limit);
    let next_page = async |database: &Database| -> PageResult {
        let rows = database.samples(&question.query, &mut cursor).await?;
        // Unlike the other queries, this one signals the end with an empty page.
        Ok(if rows.is_empty() { None } else { Some(rows) })
    };
    question.print_rows(config, query::SAMPLES, Some(args.limit), next_page)
}

/// Shows the meters of resources.
pub fn meters(config: &ConfigArgs, args: &ListArgs) -> Result<(), DaemonError> {
    let question = &args.question;
    let mut cursor = Resources::default();
    let next_page = async |database: &Database| database.meters(&question.query, &mut cursor).await;
    question.print_rows(config, query::METERS, args.limit, next_page)
}

/// Shows resources.
pub fn resources(config: &ConfigArgs, args: &ListArgs) -> Result<(), DaemonError> {
    let question = &args.question;
    let mut cursor = Resources::default();
    let next_page =
        async |database: &Database| database.resources(&question.query, &mut cursor).await;
    question.print_rows(config, query::RESOURCES, args.limit, next_page)
}

/// Shows statistics of a meter.
pub fn statistics(config: &ConfigArgs, args: StatisticsArgs) -> Result<(), DaemonError> {
    let question = args.question.for_meter(Some(args.meter));
    let period = match args.period {
        0 => None,
        seconds => Some(Duration::from_secs(seconds.into())),
    };
    // Statistics come in a single page.
    let mut is_page_read = false;
    let next_page = async |database: &Database| -> PageResult {
        if is_page_read {
            return Ok(None);
        }
        is_page_read = true;
        let rows = database
            .statistics(&question.query, period, &args.groupby)
            .await?;
        Ok(Some(rows))
    };
    question.print_rows(config, query::STATISTICS, None, next_page)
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
    fn print_rows(
        &self,
        config: &ConfigArgs,
        columns: &'static [Column],
        limit: Option<u64>,
        next_page: impl AsyncFnMut(&Database) -> PageResult,
    ) -> Result<(), DaemonError> {
        super::run(config, async |settings| {
            let formatter = Answer::new(self.format, columns, io::stdout().is_terminal());
            let database = Database::open_read_only(&settings.database.connection)
                .await
                .map_err(database_error)?;
            let printed = print_pages(&database, formatter, limit, next_page).await;
            database.close().await;
            printed
        })
    }
}

async fn print_pages(
    database: &Database,
    mut formatter: Answer,
    limit: Option<u64>,
    mut next_page: impl AsyncFnMut(&Database) -> PageResult,
) -> Result<(), DaemonError> {
    let mut rows_left = match limit {
        Some(limit) => usize::try_from(limit).unwrap_or(usize::MAX),
        None => usize::MAX,
    };
    while rows_left > 0 {
        let Some(mut rows) = next_page(database).await.map_err(database_error)? else {
            break;
        };
        rows.truncate(rows_left);
        rows_left -= rows.len();
        output::stream(&formatter.rows(&rows))?;
    }
    output::write(&formatter.end())
}

fn database_error(error: StoreError) -> DaemonError {
    DaemonError::failed(OPERATION, error)
}
