//! Implements the JSON API under `/v1` and generates its OpenAPI description.
//!
//! The handlers start from the cached snapshot. It leaves out the instances' details, so a handler reads those from the
//! database for the hosts that it returns. A hash of the snapshot serves as the ETag, and if the client already has it,
//! nothing is read. The handlers' doc comments are the text of the OpenAPI description.
//!
//! Large responses are serialized in `block_in_place`, so that they do not hold up other requests on the same thread.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, LazyLock};

use axum::extract::{Path, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response, Sse, sse};
use futures_util::Stream;
use ha_model::{UtcTime, parse_time_range};
use ha_status::i18n::Language;
use ha_status::{
    Event, FleetView, HostDetails, HostView, InstancePage, PlacedInstanceView, Problem, is_id_of,
};
use ha_support::text::printable;
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;
use utoipa::openapi::Ref;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::{Modify, OpenApi, ToSchema};

use super::api_response::{ApiError, Pagination, json};
use super::events::EventQuery;
use super::fleet::Filter;
use super::live;
use super::snapshot::{FleetSnapshot, SnapshotCache};
use crate::event_list::{EventFilter, parse_kind, retain_kind};
use crate::incident_summary::{FleetWithIncidents, summarize};

/// Read-only API for the data shown by `compute-ha status`, `events`, `incidents`, `outages` and `coverage`.
#[derive(OpenApi)]
#[openapi(
    paths(fleet, hosts, host, instances, events, follow_events, agents,
        super::failover::api::deciders, super::failover::api::incidents, super::failover::api::incident,
        super::outages::outages, super::coverage::api::coverage),
    info(title = "compute-ha"),
    security((), ("token" = [])),
    modifiers(&BearerScheme, &SchemaAliases)
)]
struct Api;

/// Adds the bearer security scheme for `[dashboard] token` to the OpenAPI description.
struct BearerScheme;

impl Modify for BearerScheme {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        let components = api.components.get_or_insert_default();
        components.add_security_scheme("token", token);
    }
}

/// Adds the second name under which generated clients know problems and events.
struct SchemaAliases;

impl Modify for SchemaAliases {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let schemas = &mut api.components.get_or_insert_default().schemas;
        for (alias, name) in [("Problem", Problem::name()), ("Event", Event::name())] {
            schemas.insert(alias.to_owned(), Ref::from_schema_name(name).into());
        }
    }
}

/// The OpenAPI description as JSON, generated once.
static DESCRIPTION: LazyLock<String> =
    LazyLock::new(|| Api::openapi().to_json().unwrap_or_default());

/// Get a snapshot of the fleet, as `compute-ha status --format json` prints it.
#[utoipa::path(
    get,
    path = "/v1/fleet",
    responses(
        (status = 200, body = FleetWithIncidents),
        (status = 304, description = "Not modified, apart from ages, since the ETag in If-None-Match"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn fleet(
    State(cache): State<Arc<SnapshotCache>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (snapshot, failover) = tokio::join!(cache.latest(), cache.failover.latest());
    let snapshot = snapshot?;
    let unresolved = &failover?.open;
    let build_response = async {
        let fleet = &cache.fleet(&snapshot).await?;
        let incidents = &summarize(unresolved, &fleet.problems);
        block_in_place(|| json(&FleetWithIncidents { fleet, incidents }))
    };
    // The response includes the open incidents, so the ETag must change with them too.
    let mut hasher = DefaultHasher::new();
    (snapshot.full_fingerprint, unresolved).hash(&mut hasher);
    with_etag(hasher.finish(), &headers, build_response).await
}

/// A host with its details.
#[derive(Debug, Serialize, ToSchema)]
struct DetailedHost<'a> {
    #[serde(flatten)]
    host: &'a HostView,
    /// Null for a host without an agent.
    details: Option<&'a HostDetails>,
}

impl<'a> DetailedHost<'a> {
    fn new(status: &'a FleetView, host: &'a HostView) -> Self {
        let details = status.host_details.get(&host.host);
        DetailedHost { host, details }
    }
}

/// List hosts, sorted by name.
#[utoipa::path(
    get,
    path = "/v1/hosts",
    params(Filter, Pagination),
    responses(
        (status = 200, body = Vec<DetailedHost>),
        (status = 304, description = "Not modified, apart from ages, since the ETag in If-None-Match"),
        (status = 400, description = "Invalid state or problem, or duplicate parameter"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn hosts(
    State(cache): State<Arc<SnapshotCache>>,
    Query(filter): Query<Filter>,
    Query(page): Query<Pagination>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    if let Some(error) = filter.validation_error() {
        return Err(ApiError::new(StatusCode::BAD_REQUEST, &error));
    }
    let snapshot = cache.latest().await?;
    let build_response = async {
        // Select the page first, so that only its hosts are read from the database.
        let matching = filter.hosts(&snapshot.view, &snapshot.index);
        let mut all_names: Vec<_> = matching.iter().map(|host| host.host.as_str()).collect();
        all_names.sort_unstable();
        let page_names = page.select(&all_names, |name| name);
        let page_names = page_names.iter().copied().collect();

        let status = cache.hosts(&snapshot, &page_names).await?;
        let mut hosts: Vec<_> = status
            .hosts
            .iter()
            .map(|host| DetailedHost::new(&status, host))
            .collect();
        hosts.sort_unstable_by_key(|detailed| &detailed.host.host);
        block_in_place(|| json(&hosts))
    };
    with_etag(snapshot.full_fingerprint, &headers, build_response).await
}

/// Get one host.
#[utoipa::path(
    get,
    path = "/v1/hosts/{host}",
    params(("host" = String, Path, description = "The host's name")),
    responses(
        (status = 200, body = DetailedHost),
        (status = 400, description = "The name is not valid UTF-8"),
        (status = 404, description = "Host not found, or the name fits several", body = ApiError, content_type = "application/problem+json"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn host(
    State(cache): State<Arc<SnapshotCache>>,
    Path(host): Path<String>,
) -> Result<Response, ApiError> {
    let snapshot = cache.latest().await?;
    let not_found = || ApiError::new(StatusCode::NOT_FOUND, "host not found");
    // The path may have another spelling of the name than the one that the host's agent reports.
    let resolved_name = snapshot
        .view
        .host_name(&host)
        .map_err(|why| ApiError::new(StatusCode::NOT_FOUND, &why.to_string()))?;
    let known_host = snapshot.host(resolved_name).ok_or_else(not_found)?;
    let names = BTreeSet::from([known_host.host.as_str()]);
    let status = cache.hosts(&snapshot, &names).await?;
    let host = status.hosts.first().ok_or_else(not_found)?;
    json(&DetailedHost::new(&status, host))
}

/// Instance filters.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct InstanceFilter {
    /// Only instances that are or were on this host.
    host: Option<String>,
    /// Only the instance with this UUID, or with a UUID that begins with these eight characters.
    uuid: Option<String>,
    /// If true, only instances that depend on failed storage. If false, only instances that do not.
    affected: Option<bool>,
}

impl InstanceFilter {
    /// Chooses the page's instances by the snapshot, so that only they are read.
    fn candidates<'a>(
        &self,
        snapshot: &'a FleetSnapshot,
        page: &Pagination,
    ) -> Result<InstancePage<'a>, ApiError> {
        let mut hosts = None;
        if let Some(name) = &self.host {
            let host = snapshot.view.host_name(name);
            let host =
                host.map_err(|why| ApiError::new(StatusCode::BAD_REQUEST, &why.to_string()))?;
            hosts = Some(BTreeSet::from([host]));
        } else if self.affected == Some(true) {
            hosts = Some(hosts_with_affected_instances(snapshot));
        }
        let is_wanted = |host: &str, uuid: &str| {
            hosts.as_ref().is_none_or(|hosts| hosts.contains(host))
                && self
                    .uuid
                    .as_deref()
                    .is_none_or(|wanted| is_id_of(wanted, uuid))
                && self
                    .affected
                    .is_none_or(|wanted| is_affected(snapshot, host, uuid) == wanted)
        };
        let limit = page.limit.and_then(|limit| usize::try_from(limit).ok());
        Ok(snapshot
            .index
            .page(&page.after, limit.unwrap_or(usize::MAX), is_wanted))
    }
}

fn is_affected(snapshot: &FleetSnapshot, host: &str, uuid: &str) -> bool {
    let details = snapshot.view.host_details.get(host);
    details.is_some_and(|details| details.is_affected(uuid))
}

/// Returns the hosts that have an instance on failed storage.
fn hosts_with_affected_instances(snapshot: &FleetSnapshot) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for (name, details) in &snapshot.view.host_details {
        if !details.impact.affected_instances.is_empty() {
            names.insert(name.as_str());
        }
    }
    names
}

/// An instance on one host, with the state of its storage.
#[derive(Debug, Serialize, ToSchema)]
struct DetailedInstance<'a> {
    #[serde(flatten)]
    instance: &'a PlacedInstanceView,
    /// Whether the instance depends on failed storage. If so, it is also listed in the host's `affected_instances`.
    affected: bool,
}

/// List instances and the hosts that report them, sorted by UUID.
#[utoipa::path(
    get,
    path = "/v1/instances",
    params(InstanceFilter, Pagination),
    responses(
        (status = 200, body = Vec<DetailedInstance>),
        (status = 304, description = "Not modified, apart from ages, since the ETag in If-None-Match"),
        (status = 400, description = "Invalid limit or affected, ambiguous host name or duplicate parameter"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn instances(
    State(cache): State<Arc<SnapshotCache>>,
    Query(filter): Query<InstanceFilter>,
    Query(page): Query<Pagination>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let snapshot = cache.latest().await?;
    let build_response = async {
        let candidates = filter.candidates(&snapshot, &page)?;
        let instances = cache.instances(&snapshot, &candidates).await?;
        let matching: Vec<_> = instances
            .iter()
            .map(|instance| DetailedInstance {
                instance,
                affected: is_affected(&snapshot, &instance.host, &instance.uuid),
            })
            .filter(|detailed| {
                filter
                    .affected
                    .is_none_or(|wanted| detailed.affected == wanted)
            })
            .collect();
        block_in_place(|| json(&matching))
    };
    with_etag(snapshot.full_fingerprint, &headers, build_response).await
}

/// The time parameters of [`EventQuery`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TimeRange {
    since: String,
    until: String,
}

/// List events, newest first, as `compute-ha events --format json` does.
#[utoipa::path(
    get,
    path = "/v1/events",
    params(EventQuery),
    responses(
        (status = 200, body = Vec<Event>),
        (status = 400, description = "Invalid time or kind, unknown or ambiguous host name, or duplicate parameter"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn events(
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<EventQuery>,
    Query(TimeRange { since, until }): Query<TimeRange>,
) -> Result<Response, ApiError> {
    let snapshot = cache.latest().await?;
    let times = parse_time_range(&since, &until, snapshot.view.now);
    let times =
        times.map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, &error.to_string()))?;
    let host = query
        .stored_host(&snapshot.view)
        .map_err(|why| ApiError::new(StatusCode::BAD_REQUEST, &why.to_string()))?;
    let filter = EventFilter { range: times, host };
    let kind =
        parse_kind(&query.kind).map_err(|why| ApiError::new(StatusCode::BAD_REQUEST, &why))?;
    let mut events = cache.events(Language::English, &snapshot, filter).await?;
    if let Some(host) = filter.unknown_host(&snapshot.view, &events) {
        return Err(unknown_host(host));
    }
    retain_kind(&mut events, kind);
    json(&events)
}

fn unknown_host(name: &str) -> ApiError {
    let why = format!("unknown host {}", printable(name));
    ApiError::new(StatusCode::BAD_REQUEST, &why)
}

/// Stream new events as server-sent events, in the format of `/v1/events`.
///
/// An event is sent again when it ends. Reconnect with `Last-Event-ID` to receive missed events.
#[utoipa::path(
    get,
    path = "/v1/events/stream",
    responses(
        (status = 200, body = String, content_type = "text/event-stream"),
        (status = 503, description = "Too many open event streams", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn follow_events(
    State(cache): State<Arc<SnapshotCache>>,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<sse::Event, Infallible>>>, ApiError> {
    let too_many_streams = |_| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many open event streams; retry later",
        )
    };
    // An event's ID is the time at which it was sent, in Unix microseconds.
    let last_event_at = headers
        .get("last-event-id")
        .and_then(|id| id.to_str().ok())
        .and_then(|id| id.parse().ok())
        .map(UtcTime::from_unix_micros);
    live::events(cache, last_event_at)
        .await
        .map_err(too_many_streams)
}

/// An agent's metrics endpoint, in the format of Prometheus' `http_sd_configs`.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AgentTargets {
    /// The endpoint as `host:port`.
    targets: [String; 1],
    /// The labels `host` and, if the host belongs to a cluster, `cluster`.
    labels: BTreeMap<&'static str, String>,
}

/// The query parameter for the agents' metrics port.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct AgentPort {
    /// The port of the agents' `[agent] http_listen`. Default: 9180.
    port: u16,
}

impl Default for AgentPort {
    fn default() -> Self {
        AgentPort { port: 9180 }
    }
}

/// List agents as Prometheus scrape targets.
#[utoipa::path(
    get,
    path = "/v1/agents",
    params(AgentPort),
    responses(
        (status = 200, body = Vec<AgentTargets>),
        (status = 400, description = "Invalid or duplicate port"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(super) async fn agents(
    State(cache): State<Arc<SnapshotCache>>,
    Query(AgentPort { port }): Query<AgentPort>,
) -> Result<Response, ApiError> {
    let snapshot = cache.latest().await?;
    let mut agents = Vec::new();
    for host in &snapshot.view.hosts {
        // A host without readings of its own has no agent to scrape.
        if host.heard_seconds.is_none() {
            continue;
        }
        let mut labels = BTreeMap::from([("host", host.host.clone())]);
        if let Some(cluster) = &host.cluster {
            labels.insert("cluster", cluster.clone());
        }
        agents.push(AgentTargets {
            targets: [format!("{}:{port}", host.host)],
            labels,
        });
    }
    agents.sort_unstable_by(|a, b| a.targets.cmp(&b.targets));
    json(&agents)
}

/// Serves the OpenAPI description.
pub(super) async fn description() -> Response {
    ([(CONTENT_TYPE, "application/json")], DESCRIPTION.as_str()).into_response()
}

/// Returns the response with `hash` as a weak ETag. If `If-None-Match` matches that ETag, nothing has changed except
/// the age fields. The answer is then 304, and `build_response` is never run.
async fn with_etag(
    hash: u64,
    headers: &HeaderMap,
    build_response: impl Future<Output = Result<Response, ApiError>>,
) -> Result<Response, ApiError> {
    let etag = format!("W/\"{hash:016x}\"");
    let client_etags = headers
        .get(IF_NONE_MATCH)
        .and_then(|header| header.to_str().ok());
    let is_unchanged = client_etags
        .is_some_and(|client_etags| client_etags.split(',').any(|tag| tag.trim() == etag));
    let response = if is_unchanged {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        build_response.await?
    };
    // `no-cache` lets a browser keep the response and revalidate it. With the dashboard's default, `no-store`, it would
    // keep nothing and never send `If-None-Match`.
    let cache_headers = [(ETAG, etag.as_str()), (CACHE_CONTROL, "no-cache")];
    Ok((cache_headers, response).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_keep_the_names_that_generated_clients_use() {
        let api: serde_json::Value = serde_json::from_str(&DESCRIPTION).unwrap();
        let schemas = &api["components"]["schemas"];
        assert!(schemas["FleetStatus"]["properties"]["host_details"].is_object());
        assert!(schemas["CodedProblem"]["properties"]["code"].is_object());
        assert!(schemas["DetailedEvent"]["properties"]["affected_instances"].is_object());
        assert_eq!(
            schemas["Problem"]["$ref"],
            "#/components/schemas/CodedProblem"
        );
        assert_eq!(
            schemas["Event"]["$ref"],
            "#/components/schemas/DetailedEvent"
        );
    }
}
