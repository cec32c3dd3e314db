//! Lists the resources and their meters with the semantics of Ceilometer's v2 API.
//!
//! Each page covers a range of resource IDs. Its queries fix the order of their joins, because a server with outdated
//! statistics would otherwise read all samples for every page.

use futures_util::future::try_join;
use ha_model::query::{Filter, Row};
use serde_json::Value;
use sqlx::AssertSqlSafe;

use super::search::{TextRow, filter_to_sql};
use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::{DbSession, Engine, values};

/// The maximum number of resources per query. Each may have several rows and dozens of meters.
const RESOURCES_MAX: i64 = 1024;

/// What a page lists.
#[derive(Debug, Clone, Copy)]
pub(super) enum Listing {
    Meters,
    Resources,
}

/// A pagination cursor for resources, in ID order.
#[derive(Debug, Default)]
pub struct Resources {
    /// The last resource ID of the previous page; None before the first page.
    after: Option<String>,
    /// The size of the previous range. Ranges grow, so that a short answer stays cheap.
    size: i64,
    /// The connection that reads every second range of a long answer.
    sibling: Option<Database>,
}

/// The resource IDs above `after`, up to and including `until`.
struct ResourceRange {
    after: String,
    until: String,
}

impl Database {
    /// Reads the next page. Returns None after the last.
    pub(super) async fn resource_page(
        &self,
        listing: Listing,
        filter: &Filter,
        page: &mut Resources,
    ) -> Result<Option<Vec<Row>>, StoreError> {
        let Some(range) = with_reader!(self, |session| next_range(session, page))? else {
            if let Some(sibling) = page.sibling.take() {
                sibling.close().await;
            }
            return Ok(None);
        };
        let first = self.list_range(listing, filter, range);
        if page.size == RESOURCES_MAX
            && let Some(range) = with_reader!(self, |session| next_range(session, page))?
        {
            let sibling = page.sibling.get_or_insert_with(|| self.sibling());
            let (mut rows, more) =
                try_join(first, sibling.list_range(listing, filter, range)).await?;
            rows.extend(more);
            return Ok(Some(rows));
        }
        first.await.map(Some)
    }

    async fn list_range(
        &self,
        listing: Listing,
        filter: &Filter,
        range: ResourceRange,
    ) -> Result<Vec<Row>, StoreError> {
        match listing {
            Listing::Meters => with_reader!(self, |session| meters(session, filter, range)),
            Listing::Resources => with_reader!(self, |session| resources(session, filter, range)),
        }
    }
}

/// The join that keeps its tables in the order in which they are written.
fn ordered_join(engine: Engine) -> &'static str {
    engine.choose("CROSS JOIN", "STRAIGHT_JOIN")
}

/// Reads the meters of the resources whose newest sample matches the filter.
async fn meters(
    session: &mut DbSession,
    filter: &Filter,
    ResourceRange { after, until }: ResourceRange,
) -> Result<Vec<Row>, StoreError> {
    let join = ordered_join(session.engine());
    let (conditions, filter_values) = filter_to_sql(filter, session.engine());
    // This finds the newest sample of a meter and a `resource` row with one index lookup. With max(), or with an
    // ORDER BY that omits the leading index columns, MySQL would read all of the pair's samples.
    let newest_sample_id = "SELECT sample.id FROM sample WHERE sample.meter_id = meter.id \
         AND sample.resource_id = resource.internal_id \
         ORDER BY sample.meter_id DESC, sample.resource_id DESC, sample.id DESC LIMIT 1";
    let pairs = format!(
        "SELECT meter.id AS meter_id, resource.resource_id AS resource_id, ({newest_sample_id}) AS newest \
         FROM resource {join} meter WHERE resource.resource_id > ? AND resource.resource_id <= ?"
    );
    // A resource has one row for each version of its metadata.
    let newest = format!(
        "SELECT max(newest) AS id FROM ({pairs}) AS pairs WHERE newest IS NOT NULL GROUP BY resource_id, meter_id"
    );
    let text = format!(
        "SELECT meter.name, meter.type, meter.unit, resource.resource_id, \
         resource.user_id, resource.project_id, resource.source_id FROM ({newest}) AS latest \
         {join} sample ON sample.id = latest.id {join} meter ON meter.id = sample.meter_id \
         {join} resource ON resource.internal_id = sample.resource_id WHERE 1 = 1{conditions} \
         ORDER BY resource.resource_id, meter.name, meter.id"
    );
    let values = [values![after, until], filter_values].concat();
    let found: Vec<TextRow<7>> = session
        .fetch_all("failed to query meters", AssertSqlSafe(text), values)
        .await?;
    Ok(found.into_iter().map(|row| row.0.into()).collect())
}

/// Reads the resources that have matching samples, with the times of the first and the last. The other columns are
/// those of the resource's newest sample at that last time.
async fn resources(
    session: &mut DbSession,
    filter: &Filter,
    ResourceRange { after, until }: ResourceRange,
) -> Result<Vec<Row>, StoreError> {
    let engine = session.engine();
    let join = ordered_join(engine);
    let (conditions, filter_values) = filter_to_sql(filter, engine);
    let spans = format!(
        "SELECT resource.resource_id AS id, min(sample.timestamp) AS first_at, max(sample.timestamp) AS last_at \
         FROM resource {join} sample ON sample.resource_id = resource.internal_id \
         {join} meter ON meter.id = sample.meter_id \
         WHERE resource.resource_id > ? AND resource.resource_id <= ?{conditions} GROUP BY resource.resource_id"
    );
    // The two expressions keep the engine from using the indexes on the timestamp and the ID.
    let newest_version = format!(
        "SELECT version.internal_id FROM resource AS version {join} sample ON sample.resource_id = version.internal_id \
         WHERE version.resource_id = span.id AND coalesce(sample.timestamp = span.last_at, span.last_at IS NULL) \
         ORDER BY sample.id + 0 DESC LIMIT 1"
    );
    let text = format!(
        "SELECT span.id, newest.source_id, newest.user_id, newest.project_id, span.first_at, span.last_at, \
         newest.resource_metadata FROM ({spans}) AS span \
         {join} resource AS newest ON newest.internal_id = ({newest_version}) ORDER BY span.id"
    );
    let values = [values![after, until], filter_values].concat();
    let found: Vec<TextRow<7>> = session
        .fetch_all("failed to query resources", AssertSqlSafe(text), values)
        .await?;
    let to_time = |cell: Value| {
        let time = cell.as_str().and_then(|text| engine.read_timestamp(text));
        Value::from(time)
    };
    let to_row = |TextRow([id, source, user, project, first, last, metadata])| {
        vec![
            id,
            source,
            user,
            project,
            to_time(first),
            to_time(last),
            metadata,
        ]
    };
    Ok(found.into_iter().map(to_row).collect())
}

/// Advances the cursor, and returns the next range. None after the last.
async fn next_range(
    session: &mut DbSession,
    page: &mut Resources,
) -> Result<Option<ResourceRange>, StoreError> {
    let after = page.after.clone().unwrap_or_default();
    let text = "SELECT max(resource_id) FROM (SELECT DISTINCT resource_id FROM resource \
         WHERE resource_id > ? ORDER BY resource_id LIMIT ?) AS span";
    page.size = (page.size * 4).clamp(4, RESOURCES_MAX);
    let values = values![&after, page.size];
    let until: Option<String> = session
        .fetch_one("failed to list resources", text, values)
        .await?;
    let Some(until) = until else {
        return Ok(None);
    };
    page.after = Some(until.clone());
    Ok(Some(ResourceRange { after, until }))
}
