//! Serves the simulated cloud's APIs on loopback. Keystone, Neutron, Cinder and Placement are here, and `nova` has the
//! rest.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::{Map, Value, json};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::cloud::{Host, Refusal};
use crate::{SharedCloud, nova};

/// How long each request takes.
const LATENCY: Duration = Duration::from_millis(50);

/// The size of each guest, and how many fit on a host.
const VCPUS: usize = 2;
const MEMORY_MB: usize = 4096;
const GUESTS_PER_HOST_MAX: usize = 200;

pub(crate) type Filters = Query<BTreeMap<String, String>>;

/// The running APIs, which end on drop.
pub(crate) struct OpenStack {
    url: String,
    requests: Arc<AtomicU64>,
    _runtime: Runtime,
}

impl OpenStack {
    pub(crate) fn start(cloud: &SharedCloud) -> OpenStack {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let binding = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let listener = runtime.block_on(binding).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let token = token(&url).to_string();
        let log_in = async move || ([("x-subject-token", "simulated")], token);
        let requests = Arc::<AtomicU64>::default();
        let counting = middleware::from_fn_with_state(Arc::clone(&requests), count_and_delay);
        let routes = Router::new()
            .route("/v3", get(r#"{"version": {"id": "v3"}}"#))
            .route("/v3/auth/tokens", post(log_in))
            .nest("/compute/v2.1", nova::routes())
            .route("/network/v2.0/ports", get(ports))
            .route("/volume/v3/volumes/{id}", get(volume))
            .route("/volume/v3/attachments", get(attachments))
            .route("/placement/resource_providers", get(providers))
            .route("/placement/allocation_candidates", get(candidates))
            .layer(counting)
            .with_state(SharedCloud::clone(cloud));
        runtime.spawn(axum::serve(listener, routes).into_future());
        OpenStack {
            url,
            requests,
            _runtime: runtime,
        }
    }

    pub(crate) fn clouds_yaml(&self) -> String {
        let login = "username: evacuator, password: simulated, project_name: service";
        let url = &self.url;
        format!("clouds:\n  simulated:\n    auth: {{auth_url: '{url}/v3', {login}}}\n")
    }

    /// The number of requests so far.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

async fn count_and_delay(
    State(requests): State<Arc<AtomicU64>>,
    request: Request,
    next: Next,
) -> Response {
    requests.fetch_add(1, Ordering::Relaxed);
    tokio::time::sleep(LATENCY).await;
    next.run(request).await
}

fn token(url: &str) -> Value {
    let services = [
        ("compute", "compute/v2.1"),
        ("network", "network"),
        ("volumev3", "volume/v3"),
        ("placement", "placement"),
    ];
    let catalog = services.map(|(kind, path)| {
        let endpoint = json!({"interface": "public", "url": format!("{url}/{path}")});
        json!({"type": kind, "endpoints": [endpoint]})
    });
    json!({"token": {"catalog": catalog, "roles": [{"name": "admin"}, {"name": "service"}]}})
}

async fn ports(
    State(cloud): State<SharedCloud>,
    Query(filters): Filters,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let guest = cloud.guest(&filters["device_id"])?;
    let port = json!({
        "id": guest.port,
        "device_id": guest.id,
        "binding:host_id": cloud.hosts[guest.host].name,
        "binding:vif_type": "ovs",
        "binding:vnic_type": "normal",
    });
    Ok(json!({"ports": [port]}).to_string())
}

/// Serves Cinder's record of a volume, and Nova's proxy for it.
pub(crate) async fn volume(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let owner = cloud.volume_owners.get(&id).ok_or(Refusal::NotFound)?;
    let guest = cloud.guest(owner)?;
    let host = &cloud.hosts[guest.host].name;
    let attachment = json!({"attachment_id": guest.attachment(), "host_name": host});
    let volume = json!({"id": id, "status": "in-use", "attachments": [attachment]});
    Ok(json!({"volume": volume}).to_string())
}

async fn attachments(
    State(cloud): State<SharedCloud>,
    Query(filters): Filters,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let guest = cloud.guest(&filters["instance_id"])?;
    let attachment = |volume| {
        json!({
            "id": guest.attachment(),
            "volume_id": volume,
            "instance": guest.id,
            "status": "attached",
        })
    };
    let attachments: Vec<Value> = guest.volume.iter().map(attachment).collect();
    Ok(json!({"attachments": attachments}).to_string())
}

async fn providers(State(cloud): State<SharedCloud>) -> String {
    let provider = |host: &Host| json!({"uuid": host.service_id, "name": host.name});
    let providers: Vec<Value> = cloud.lock().hosts.iter().map(provider).collect();
    json!({"resource_providers": providers}).to_string()
}

async fn candidates(State(cloud): State<SharedCloud>) -> String {
    let mut summaries = Map::new();
    for host in &cloud.lock().hosts {
        let usage =
            |size| json!({"capacity": size * GUESTS_PER_HOST_MAX, "used": size * host.allocations});
        let resources = json!({"VCPU": usage(VCPUS), "MEMORY_MB": usage(MEMORY_MB)});
        summaries.insert(host.service_id.clone(), json!({"resources": resources}));
    }
    json!({"provider_summaries": summaries}).to_string()
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, kind, message) = match self {
            Refusal::BadRequest(message) => (StatusCode::BAD_REQUEST, "badRequest", message),
            Refusal::NotFound => (StatusCode::NOT_FOUND, "itemNotFound", "Not found."),
            Refusal::Conflict => (StatusCode::CONFLICT, "conflictingRequest", "Wrong state."),
        };
        let body = json!({kind: {"code": status.as_u16(), "message": message}});
        (status, body.to_string()).into_response()
    }
}
