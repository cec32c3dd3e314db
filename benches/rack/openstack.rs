//! Serves the demo's Nova on loopback, adds Neutron and Cinder, and records and delays every request.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud, nova_routes};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

/// How long a request takes.
pub(crate) const LATENCY: Duration = Duration::from_millis(50);

/// When each instance has last changed.
pub(crate) const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// The type and path of each service that this module adds.
const SERVICES: [(&str, &str); 2] = [("network", "network"), ("volumev3", "volume/v3")];

type Filters = Query<BTreeMap<String, String>>;

/// A request that has arrived.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) at: Instant,
    /// The path and the query.
    pub(crate) target: String,
}

type Calls = Arc<Mutex<Vec<Call>>>;

impl Call {
    /// Whether it asks for a page of the listing of all instances.
    pub(crate) fn is_page(&self) -> bool {
        self.target.contains("/servers/detail?all_tenants=1&limit=")
    }
}

/// The running APIs, which end on drop.
pub(crate) struct OpenStack {
    url: String,
    calls: Calls,
    _runtime: Runtime,
}

impl OpenStack {
    /// A page of the listing of all instances takes `page_latency`.
    pub(crate) fn start(cloud: &SharedCloud, page_latency: Duration) -> OpenStack {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let binding = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let listener = runtime.block_on(binding).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let calls = Calls::default();
        let recording =
            middleware::from_fn_with_state((Arc::clone(&calls), page_latency), record_and_delay);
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
            .layer(middleware::from_fn_with_state(cloud.clone(), show_stops))
            .layer(recording);
        runtime.spawn(axum::serve(listener, routes).into_future());
        OpenStack {
            url,
            calls,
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
        self.calls.lock().unwrap().len() as u64
    }

    /// The requests that have arrived after this time.
    pub(crate) fn calls_after(&self, time: Instant) -> Vec<Call> {
        let calls = self.calls.lock().unwrap();
        calls[calls.partition_point(|call| call.at <= time)..].to_vec()
    }
}

async fn record_and_delay(
    State((calls, page_latency)): State<(Calls, Duration)>,
    request: Request,
    next: Next,
) -> Response {
    let call = Call {
        at: Instant::now(),
        target: request.uri().to_string(),
    };
    let latency = if call.is_page() {
        page_latency
    } else {
        LATENCY
    };
    calls.lock().unwrap().push(call);
    tokio::time::sleep(latency).await;
    next.run(request).await
}

/// Answers a request for the action history of a stopped instance with its owner's stop.
async fn show_stops(State(cloud): State<SharedCloud>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_stopped = |guest: &&Instance| guest.vm_state == "stopped" && path.contains(&guest.id);
    if !path.ends_with("/os-instance-actions") || find_guest(&cloud.lock(), is_stopped).is_err() {
        return next.run(request).await;
    }
    let stop = json!({"action": "stop", "user_id": "owner", "start_time": LONG_AGO});
    json!({"instanceActions": [stop]})
        .to_string()
        .into_response()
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
