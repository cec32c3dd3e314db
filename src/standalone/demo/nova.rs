//! Serves the parts of Keystone, Nova and Placement that the decider uses, from the simulated cloud.
//!
//! The checks in `tests/system/decider/openstack/failover.rs` run against both this simulation and a real Nova. The
//! simulation accepts any login. Tests and benchmarks use it too, and add their faults and delays in front of it.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use ha_model::UtcTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::net::TcpListener;

use super::cloud::{Cloud, Host, Instance, Migration, MigrationKind, MigrationStatus, Refusal};
use super::shared::SharedCloud;

/// The size of each instance.
const VCPUS: usize = 4;
const MEMORY_MB: usize = 8192;

/// Nova's default `max_limit`.
const PAGE_SIZE_MAX: usize = 1000;

/// The type and path of each service that this module serves.
const SERVICES: [(&str, &str); 2] = [("compute", "v2.1"), ("placement", "placement")];

/// How long Nova waits for a nova-compute that does not answer: the default `rpc_response_timeout`.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

type Filters = Query<BTreeMap<String, String>>;

/// A response with a JSON body.
struct Json<T = Value>(T);

/// An instance's record. It borrows the fields that all instances share, since a listing would copy them for each.
#[derive(Serialize)]
struct Server<'a> {
    #[serde(flatten)]
    modelled: Value,
    #[serde(flatten)]
    further: &'a Map<String, Value>,
}

#[derive(Serialize)]
struct ServerPage<'a> {
    servers: Vec<Server<'a>>,
    servers_links: Value,
}

#[derive(Deserialize)]
struct ServiceUpdate {
    status: Option<String>,
    disabled_reason: Option<String>,
    forced_down: Option<bool>,
}

/// Serves the APIs on a free loopback port until the runtime ends. Returns a `clouds.yaml` for them.
pub async fn serve(cloud: SharedCloud) -> io::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes(cloud, &[])).into_future());
    Ok(format!(
        "clouds:\n  demo:\n    auth: {{auth_url: '{url}/v3', username: demo, password: demo, project_name: demo}}\n"
    ))
}

/// The routes of the APIs. Keystone's catalog also lists `further_services`, by type and path, which the caller serves.
pub fn routes(cloud: SharedCloud, further_services: &[(&'static str, &'static str)]) -> Router {
    let services = [&SERVICES, further_services].concat();
    let log_in = async move |headers: HeaderMap| {
        (
            [("x-subject-token", "demo")],
            Json(token_body(&headers, &services)),
        )
    };
    Router::new()
        .route("/v3", get(async || Json(json!({"version": {"id": "v3"}}))))
        .route("/v3/auth/tokens", post(log_in))
        .route("/v2.1/os-services", get(list_services))
        .route(
            "/v2.1/os-aggregates",
            get(async || json!({"aggregates": []}).to_string()),
        )
        .route("/v2.1/os-services/{id}", put(update_service))
        .route("/v2.1/os-migrations", get(list_migrations))
        .route(
            "/v2.1/os-server-groups",
            get(async || Json(json!({"server_groups": []}))),
        )
        .route("/v2.1/servers/detail", get(list_servers))
        .route("/v2.1/servers/{id}", get(show_server))
        .route("/v2.1/servers/{id}/action", post(run_server_action))
        .route(
            "/v2.1/servers/{id}/os-instance-actions",
            get(list_instance_actions),
        )
        .route("/v2.1/servers/{id}/os-interface", get(list_interfaces))
        .route(
            "/v2.1/servers/{id}/os-volume_attachments",
            get(list_attachments),
        )
        .route("/v2.1/os-volumes/{id}", get(show_volume))
        .route("/placement/resource_providers", get(list_providers))
        .route(
            "/placement/allocation_candidates",
            get(list_allocation_candidates),
        )
        .with_state(cloud)
}

/// Lists the services at the address that the client has used, so that it stays with a proxy.
fn token_body(headers: &HeaderMap, services: &[(&str, &str)]) -> Value {
    let address = headers.get(HOST).and_then(|host| host.to_str().ok());
    let address = address.unwrap_or_default();
    let service = |(kind, path): &(&str, &str)| {
        let endpoint = json!({"interface": "public", "url": format!("http://{address}/{path}")});
        json!({"type": kind, "endpoints": [endpoint]})
    };
    let catalog: Vec<Value> = services.iter().map(service).collect();
    json!({"token": {"catalog": catalog, "roles": [{"name": "admin"}, {"name": "service"}]}})
}

async fn list_services(State(cloud): State<SharedCloud>) -> Json {
    let cloud = cloud.lock();
    let service = |host: &Host| {
        let service = &host.service;
        json!({
            "id": service.id,
            "host": host.name,
            "zone": "nova",
            "status": if service.is_enabled { "enabled" } else { "disabled" },
            "state": if cloud.is_service_up(service) { "up" } else { "down" },
            "disabled_reason": service.disabled_reason,
            "forced_down": service.is_forced_down,
            "updated_at": format_time(service.updated_at),
        })
    };
    let services: Vec<Value> = cloud.hosts.iter().map(service).collect();
    Json(json!({"services": services}))
}

async fn update_service(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<Json, Refusal> {
    let delay = {
        let mut cloud = cloud.lock();
        let update: ServiceUpdate = parse_body(&body)?;
        let delay = response_delay(&cloud, &id, &update);
        apply_service_update(&mut cloud, &id, &update)?;
        delay
    };
    if let Some(delay) = delay {
        tokio::time::sleep(delay).await;
    }
    Ok(Json(json!({"service": {"id": id}})))
}

/// Returns how long a real Nova would block on this update, if at all. To enable or disable a service that it considers
/// up, Nova calls its nova-compute. If the host has just died, that call times out.
fn response_delay(cloud: &Cloud, id: &str, update: &ServiceUpdate) -> Option<Duration> {
    let host = cloud.hosts.iter().find(|host| host.service.id == id)?;
    let calls_nova_compute = update.status.is_some() && cloud.is_service_up(&host.service);
    (calls_nova_compute && !host.is_running()).then_some(RPC_TIMEOUT)
}

fn apply_service_update(
    cloud: &mut Cloud,
    id: &str,
    update: &ServiceUpdate,
) -> Result<(), Refusal> {
    let Some(host) = cloud.hosts.iter_mut().find(|host| host.service.id == id) else {
        return Err(Refusal::NotFound(format!("Service {id} not found.")));
    };
    // Nova keeps a host forced down until it has cleaned up the guests that were evacuated from it.
    let needs_cleanup = cloud.migrations.iter().any(|migration| {
        migration.source == host.name && migration.status == MigrationStatus::Done
    });
    if update.forced_down == Some(false) && needs_cleanup {
        let message = "Unable to force up the host as `done` evacuation migration records remain.";
        return Err(Refusal::BadRequest(message.to_owned()));
    }
    if let Some(status) = &update.status {
        host.service.is_enabled = status == "enabled";
        host.service.disabled_reason = update.disabled_reason.clone();
    }
    if let Some(is_forced_down) = update.forced_down {
        host.service.is_forced_down = is_forced_down;
    }
    Ok(())
}

async fn list_migrations(State(cloud): State<SharedCloud>, Query(filters): Filters) -> Json {
    let cloud = cloud.lock();
    let mut rows = Vec::new();
    for (id, migration) in (1_u64..).zip(&cloud.migrations) {
        if !matches_filters(migration, &filters) {
            continue;
        }
        let migration_type = match migration.kind {
            MigrationKind::Evacuation => "evacuation",
            MigrationKind::Live => "live-migration",
        };
        rows.push(json!({
            "id": id,
            "uuid": format!("00000000-0000-4000-8000-{id:012}"),
            "instance_uuid": migration.instance,
            "migration_type": migration_type,
            "status": migration.status.as_str(),
            "source_compute": migration.source,
            "source_node": migration.source,
            "dest_compute": migration.destination,
            "dest_node": migration.destination,
            "dest_host": null,
            "old_instance_type_id": null,
            "new_instance_type_id": null,
            "created_at": format_time(migration.started_at),
            "updated_at": format_time(migration.updated_at),
        }));
    }
    Json(json!({"migrations": rows}))
}

/// Whether a migration passes those of the filters `host`, `instance_uuid` and `status` that are given.
fn matches_filters(migration: &Migration, filters: &BTreeMap<String, String>) -> bool {
    let involves_host = filters.get("host").is_none_or(|host| {
        *host == migration.source || Some(host) == migration.destination.as_ref()
    });
    let has_instance = filters
        .get("instance_uuid")
        .is_none_or(|id| *id == migration.instance);
    let has_status = filters
        .get("status")
        .is_none_or(|status| status == migration.status.as_str());
    involves_host && has_instance && has_status
}

async fn list_servers(
    State(cloud): State<SharedCloud>,
    Query(filters): Filters,
) -> Result<Response, Refusal> {
    let cloud = cloud.lock();
    let limit = filters.get("limit").and_then(|limit| limit.parse().ok());
    let limit = limit.unwrap_or(PAGE_SIZE_MAX).min(PAGE_SIZE_MAX);
    let mut instances = cloud.instances.iter();
    if let Some(marker) = filters.get("marker") {
        // This skips everything up to and including the marker.
        instances
            .find(|instance| instance.id == *marker)
            .ok_or_else(|| Refusal::BadRequest(format!("marker [{marker}] not found")))?;
    }
    let host = filters.get("host");
    let page: Vec<&Instance> = instances
        .filter(|instance| host.is_none_or(|host| *host == instance.host))
        .take(limit)
        .collect();
    // Nova links to a further page whenever this one is full.
    let servers_links = match page.last() {
        Some(last) if page.len() == limit => {
            json!([{"rel": "next", "href": format!("http://localhost/?marker={}", last.id)}])
        }
        _ => json!([]),
    };
    let servers = page
        .into_iter()
        .map(|instance| describe_server(&cloud, instance))
        .collect();
    Ok(Json(ServerPage {
        servers,
        servers_links,
    })
    .into_response())
}

async fn show_server(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<Json, Refusal> {
    let cloud = cloud.lock();
    let server = describe_server(&cloud, cloud.instance(&id)?);
    Ok(Json(json!({"server": server})))
}

fn describe_server<'a>(cloud: &'a Cloud, instance: &Instance) -> Server<'a> {
    let volume = |id| json!({"id": id, "delete_on_termination": false});
    let volumes: Vec<Value> = instance.volume.iter().map(volume).collect();
    let addresses = if instance.port.is_some() {
        json!({"private": [{"version": 4, "addr": "203.0.113.1", "OS-EXT-IPS:type": "fixed"}]})
    } else {
        json!({})
    };
    let modelled = json!({
        "id": instance.id,
        "name": instance.name,
        "tenant_id": instance.project,
        "metadata": instance.metadata,
        "flavor": {
            "original_name": "medium",
            "vcpus": VCPUS,
            "ram": MEMORY_MB,
            "disk": 40,
            "ephemeral": 0,
            "swap": 0,
            "extra_specs": instance.extra_specs,
        },
        "addresses": addresses,
        "os-extended-volumes:volumes_attached": volumes,
        "OS-EXT-SRV-ATTR:host": instance.host,
        "OS-EXT-STS:vm_state": instance.vm_state,
        "OS-EXT-STS:task_state": instance.task_state,
        "OS-SRV-USG:launched_at": format_time(cloud.created_at),
    });
    Server {
        modelled,
        further: &cloud.further_server_fields,
    }
}

async fn run_server_action(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<StatusCode, Refusal> {
    let action: Value = parse_body(&body)?;
    let mut cloud = cloud.lock();
    let evacuation = action.get("evacuate");
    let live_migration = action.get("os-migrateLive");
    let options = evacuation.or(live_migration);
    if options.is_some_and(|options| options.get("force").is_some()) {
        let message = "Can't force to a non-provided destination";
        return Err(Refusal::BadRequest(message.to_owned()));
    }

    let target = options.and_then(|options| options.get("host")?.as_str());
    if live_migration.is_some() {
        cloud.live_migrate(&id, target)?;
        Ok(StatusCode::ACCEPTED)
    } else if evacuation.is_some() {
        cloud.evacuate(&id, target)?;
        Ok(StatusCode::OK)
    } else if action.get("os-start").is_some() {
        cloud.start_instance(&id)?;
        Ok(StatusCode::ACCEPTED)
    } else {
        Err(Refusal::BadRequest("Unsupported action.".to_owned()))
    }
}

async fn list_instance_actions(State(cloud): State<SharedCloud>, Path(id): Path<String>) -> Json {
    let actions: Vec<Value> = cloud
        .lock()
        .migrations_of(&id)
        .filter(|migration| migration.kind == MigrationKind::Evacuation)
        .map(|evacuation| json!({"action": "evacuate", "start_time": format_time(evacuation.started_at)}))
        .collect();
    Json(json!({"instanceActions": actions}))
}

async fn list_interfaces(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<Json, Refusal> {
    let cloud = cloud.lock();
    let ports = cloud.instance(&id)?.port.iter();
    let interfaces: Vec<Value> = ports.map(|port| json!({"port_id": port})).collect();
    Ok(Json(json!({"interfaceAttachments": interfaces})))
}

async fn list_attachments(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<Json, Refusal> {
    let cloud = cloud.lock();
    let instance = cloud.instance(&id)?;
    let attachment =
        |volume| json!({"volumeId": volume, "attachment_id": instance.attachment_id()});
    let attachments: Vec<Value> = instance.volume.iter().map(attachment).collect();
    Ok(Json(json!({"volumeAttachments": attachments})))
}

async fn show_volume(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<Json, Refusal> {
    let is_owner = |instance: &Instance| instance.volume.as_ref() == Some(&id);
    if !cloud.lock().instances.iter().any(is_owner) {
        return Err(Refusal::NotFound(format!(
            "Volume {id} could not be found."
        )));
    }
    Ok(Json(json!({"volume": {"id": id, "status": "in-use"}})))
}

async fn list_providers(State(cloud): State<SharedCloud>) -> Json {
    let provider = |host: &Host| json!({"uuid": host.service.id, "name": host.node});
    let providers: Vec<Value> = cloud.lock().hosts.iter().map(provider).collect();
    Json(json!({"resource_providers": providers}))
}

async fn list_allocation_candidates(State(cloud): State<SharedCloud>) -> Json {
    let cloud = cloud.lock();
    let allocations = cloud.allocations();
    let capacity = cloud.instances_per_host_max;
    let summary = |host: &Host| {
        let count = allocations.get(host.name.as_str()).unwrap_or(&0);
        let usage = |size| json!({"capacity": size * capacity, "used": size * count});
        let resources = json!({"VCPU": usage(VCPUS), "MEMORY_MB": usage(MEMORY_MB)});
        (host.service.id.clone(), json!({"resources": resources}))
    };
    let summaries: BTreeMap<String, Value> = cloud.hosts.iter().map(summary).collect();
    Json(json!({"provider_summaries": summaries}))
}

fn parse_body<'a, T: Deserialize<'a>>(body: &'a str) -> Result<T, Refusal> {
    serde_json::from_str(body).map_err(|error| Refusal::BadRequest(error.to_string()))
}

/// Formats a time as Nova does, with whole seconds and no zone.
fn format_time(at: UtcTime) -> String {
    format!("{}.000000", at.to_second_text().replace(' ', "T"))
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_string(&self.0) {
            Ok(text) => ([(CONTENT_TYPE, "application/json")], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, kind, message) = match self {
            Refusal::BadRequest(message) => (StatusCode::BAD_REQUEST, "badRequest", message),
            Refusal::NotFound(message) => (StatusCode::NOT_FOUND, "itemNotFound", message),
            Refusal::Conflict(message) => (StatusCode::CONFLICT, "conflictingRequest", message),
        };
        let body = json!({kind: {"code": status.as_u16(), "message": message}});
        (status, Json(body)).into_response()
    }
}
