//! Serves the parts of Keystone, Nova and Placement that the decider uses, from the simulated cloud.
//!
//! The checks in `tests/system/openstack/failover.rs` run against both this simulation and a real Nova. The simulation
//! accepts any login.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use ha_model::UtcTime;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::SharedCloud;
use super::cloud::{Cloud, Host, Instance, Migration, Refusal};

/// The size of each instance, and the number of instances that fit on a host.
const VCPUS: usize = 4;
const MEMORY_MB: usize = 8192;
const INSTANCES_PER_HOST: usize = 16;

/// How long Nova waits for a nova-compute that does not answer: the default `rpc_response_timeout`.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

type Filters = Query<BTreeMap<String, String>>;

/// A response with a JSON body.
struct Json(Value);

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
    let token = token(&url);
    let log_in = async move || ([("x-subject-token", "demo")], Json(token));
    let routes = Router::new()
        .route("/v3", get(async || Json(json!({"version": {"id": "v3"}}))))
        .route("/v3/auth/tokens", post(log_in))
        .route("/v2.1/os-services", get(services))
        .route(
            "/v2.1/os-aggregates",
            get(async || json!({"aggregates": []}).to_string()),
        )
        .route("/v2.1/os-services/{id}", put(update_service))
        .route("/v2.1/os-migrations", get(migrations))
        .route(
            "/v2.1/os-server-groups",
            get(async || Json(json!({"server_groups": []}))),
        )
        .route("/v2.1/servers/detail", get(servers))
        .route("/v2.1/servers/{id}", get(server))
        .route("/v2.1/servers/{id}/action", post(act))
        .route("/v2.1/servers/{id}/os-instance-actions", get(actions))
        .route(
            "/v2.1/servers/{id}/os-volume_attachments",
            get(async || Json(json!({"volumeAttachments": []}))),
        )
        .route("/placement/resource_providers", get(providers))
        .route("/placement/allocation_candidates", get(candidates))
        .with_state(cloud);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(format!(
        "clouds:\n  demo:\n    auth: {{auth_url: '{url}/v3', username: demo, password: demo, project_name: demo}}\n"
    ))
}

fn token(url: &str) -> Value {
    let service = |kind: &str, path: &str| json!({"type": kind, "endpoints": [{"interface": "public", "url": format!("{url}/{path}")}]});
    let catalog = [
        service("compute", "v2.1"),
        service("placement", "placement"),
    ];
    json!({"token": {"catalog": catalog, "roles": [{"name": "admin"}, {"name": "service"}]}})
}

async fn services(State(cloud): State<SharedCloud>) -> Json {
    let cloud = cloud.lock();
    let service = |host: &Host| {
        let service = &host.service;
        json!({
            "id": service.id,
            "host": host.name,
            "status": if service.is_enabled { "enabled" } else { "disabled" },
            "state": if cloud.is_up(service) { "up" } else { "down" },
            "disabled_reason": service.disabled_reason,
            "forced_down": service.is_forced_down,
            "updated_at": time(service.updated_at),
        })
    };
    Json(json!({"services": Vec::from_iter(cloud.hosts.iter().map(service))}))
}

async fn update_service(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<Json, Refusal> {
    let is_unanswered = apply(&mut cloud.lock(), &id, &parse(&body)?)?;
    if is_unanswered {
        tokio::time::sleep(RPC_TIMEOUT).await;
    }
    Ok(Json(json!({"service": {"id": id}})))
}

/// Applies a service update. Returns whether a real Nova would block on this request, which happens if nova-compute is
/// dead but still considered up.
fn apply(cloud: &mut Cloud, id: &str, update: &ServiceUpdate) -> Result<bool, Refusal> {
    let host = cloud.hosts.iter().find(|host| host.service.id == id);
    let host = host.ok_or_else(|| Refusal::NotFound(format!("Service {id} not found.")))?;
    let is_unanswered = update.status.is_some() && !host.is_running() && cloud.is_up(&host.service);
    let mut evacuations = cloud.migrations.iter().filter(|it| it.source == host.name);
    if update.forced_down == Some(false) && evacuations.any(|it| it.status == "done") {
        let message = "Unable to force up the host as `done` evacuation migration records remain.";
        return Err(Refusal::BadRequest(message.to_owned()));
    }
    let services = cloud.hosts.iter_mut().map(|host| &mut host.service);
    for service in services.filter(|service| service.id == id) {
        if let Some(status) = &update.status {
            service.is_enabled = status == "enabled";
            service.disabled_reason = update.disabled_reason.clone();
        }
        service.is_forced_down = update.forced_down.unwrap_or(service.is_forced_down);
    }
    Ok(is_unanswered)
}

async fn migrations(State(cloud): State<SharedCloud>, Query(filters): Filters) -> Json {
    let cloud = cloud.lock();
    let matches = |(_, row): &(u64, &Migration)| {
        let involves =
            |host: &String| *host == row.source || Some(host) == row.destination.as_ref();
        filters.get("host").is_none_or(involves)
            && filters
                .get("instance_uuid")
                .is_none_or(|it| *it == row.instance)
            && filters.get("status").is_none_or(|it| it == row.status)
    };
    let rows = (1..).zip(&cloud.migrations).filter(matches);
    let rows = rows.map(|(id, row)| {
        json!({
            "id": id,
            "instance_uuid": row.instance,
            "migration_type": if row.is_live { "live-migration" } else { "evacuation" },
            "status": row.status,
            "source_compute": row.source,
            "dest_compute": row.destination,
        })
    });
    Json(json!({"migrations": Vec::from_iter(rows)}))
}

async fn servers(State(cloud): State<SharedCloud>, Query(filters): Filters) -> Json {
    let cloud = cloud.lock();
    let instances = cloud.instances.iter();
    let instances = instances.filter(|it| filters.get("host").is_none_or(|host| *host == it.host));
    Json(json!({"servers": Vec::from_iter(instances.map(|it| describe(&cloud, it)))}))
}

async fn server(State(cloud): State<SharedCloud>, Path(id): Path<String>) -> Result<Json, Refusal> {
    let cloud = cloud.lock();
    Ok(Json(
        json!({"server": describe(&cloud, cloud.instance(&id)?)}),
    ))
}

fn describe(cloud: &Cloud, instance: &Instance) -> Value {
    let moving = cloud.migrations_of(&instance.id).find(|it| it.is_open());
    json!({
        "id": instance.id,
        "name": instance.name,
        "metadata": instance.metadata,
        "flavor": {"vcpus": VCPUS, "ram": MEMORY_MB, "extra_specs": {}},
        "OS-EXT-SRV-ATTR:host": instance.host,
        "OS-EXT-STS:vm_state": instance.vm_state,
        "OS-EXT-STS:task_state": moving.map(|it| if it.is_live { "migrating" } else { "rebuilding" }),
        "OS-SRV-USG:launched_at": cloud.host(&instance.host).map(|host| time(host.booted_at)),
    })
}

async fn act(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<StatusCode, Refusal> {
    let (action, mut cloud) = (parse::<Value>(&body)?, cloud.lock());
    let migration = action.get("os-migrateLive");
    match (action.get("evacuate").or(migration), action.get("os-start")) {
        (Some(options), _) if options.get("force").is_some() => Err(Refusal::BadRequest(
            "Can't force to a non-provided destination".to_owned(),
        )),
        _ if migration.is_some() => cloud.migrate(&id).map(|()| StatusCode::ACCEPTED),
        (Some(evacuation), _) => {
            let target = evacuation.get("host").and_then(Value::as_str);
            cloud.evacuate(&id, target).map(|()| StatusCode::OK)
        }
        (None, Some(_)) => cloud.start(&id).map(|()| StatusCode::ACCEPTED),
        (None, None) => Err(Refusal::BadRequest("Unsupported action.".to_owned())),
    }
}

async fn actions(State(cloud): State<SharedCloud>, Path(id): Path<String>) -> Json {
    let action = |it: &Migration| json!({"action": "evacuate", "start_time": time(it.started_at)});
    let actions = Vec::from_iter(
        cloud
            .lock()
            .migrations_of(&id)
            .filter(|it| !it.is_live)
            .map(action),
    );
    Json(json!({"instanceActions": actions}))
}

async fn providers(State(cloud): State<SharedCloud>) -> Json {
    let provider = |host: &Host| json!({"uuid": host.service.id, "name": host.name});
    let providers = Vec::from_iter(cloud.lock().hosts.iter().map(provider));
    Json(json!({"resource_providers": providers}))
}

async fn candidates(State(cloud): State<SharedCloud>) -> Json {
    let cloud = cloud.lock();
    let summary = |host: &Host| {
        let count = cloud.instances_on(host).count();
        let usage = |size| json!({"capacity": size * INSTANCES_PER_HOST, "used": size * count});
        let resources = json!({"VCPU": usage(VCPUS), "MEMORY_MB": usage(MEMORY_MB)});
        (host.service.id.clone(), json!({"resources": resources}))
    };
    let summaries = BTreeMap::from_iter(cloud.hosts.iter().map(summary));
    Json(json!({"provider_summaries": summaries}))
}

fn parse<'a, T: Deserialize<'a>>(body: &'a str) -> Result<T, Refusal> {
    serde_json::from_str(body).map_err(|error| Refusal::BadRequest(error.to_string()))
}

/// Formats a time as Nova does, with whole seconds and no zone.
fn time(at: UtcTime) -> String {
    format!("{}.000000", at.to_second_text().replace(' ', "T"))
}

impl IntoResponse for Json {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, "application/json")], self.0.to_string()).into_response()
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
