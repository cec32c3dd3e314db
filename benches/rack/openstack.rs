//! Serves the demo's Nova on loopback, adds Neutron and Cinder, and counts and delays every request.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::get;
use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud, nova_routes};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

/// How long each request takes.
const LATENCY: Duration = Duration::from_millis(50);

/// The type and path of each service that this module adds.
const SERVICES: [(&str, &str); 2] = [("network", "network"), ("volumev3", "volume/v3")];

type Filters = Query<BTreeMap<String, String>>;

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
        let requests = Arc::<AtomicU64>::default();
        let counting = middleware::from_fn_with_state(Arc::clone(&requests), count_and_delay);
        let routes = Router::new()
            .route("/network/v2.0/ports", get(ports))
            .route(
                "/volume/v3/volumes",
                get(async || json!({"volumes": []}).to_string()),
            )
            .route("/volume/v3/volumes/{id}", get(volume))
            .route("/volume/v3/attachments", get(attachments))
            .with_state(cloud.clone())
            .merge(nova_routes(cloud.clone(), &SERVICES))
            .layer(counting);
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

async fn ports(
    State(cloud): State<SharedCloud>,
    Query(filters): Filters,
) -> Result<String, StatusCode> {
    let cloud = cloud.lock();
    let guest = find_guest(&cloud, |guest| guest.id == filters["device_id"])?;
    let port = json!({
        "id": guest.port,
        "device_id": guest.id,
        "binding:host_id": guest.host,
        "binding:vif_type": "ovs",
        "binding:vnic_type": "normal",
    });
    Ok(json!({"ports": [port]}).to_string())
}

async fn volume(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, StatusCode> {
    let cloud = cloud.lock();
    let guest = find_guest(&cloud, |guest| guest.volume.as_ref() == Some(&id))?;
    let attachment = json!({"attachment_id": guest.attachment_id(), "host_name": guest.host});
    let volume = json!({"id": id, "status": "in-use", "attachments": [attachment]});
    Ok(json!({"volume": volume}).to_string())
}

async fn attachments(
    State(cloud): State<SharedCloud>,
    Query(filters): Filters,
) -> Result<String, StatusCode> {
    let cloud = cloud.lock();
    let guest = find_guest(&cloud, |guest| guest.id == filters["instance_id"])?;
    let attachment = |volume| {
        json!({
            "id": guest.attachment_id(),
            "volume_id": volume,
            "instance": guest.id,
            "status": "attached",
        })
    };
    let attachments: Vec<Value> = guest.volume.iter().map(attachment).collect();
    Ok(json!({"attachments": attachments}).to_string())
}

fn find_guest(
    cloud: &Cloud,
    is_wanted: impl Fn(&&Instance) -> bool,
) -> Result<&Instance, StatusCode> {
    cloud
        .instances
        .iter()
        .find(is_wanted)
        .ok_or(StatusCode::NOT_FOUND)
}
