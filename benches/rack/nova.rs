//! Serves the parts of Nova's API that the decider uses in a failover.

use std::ops::Bound;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::routing::{get, post, put};
use ha_support::clock;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cloud::{Cloud, Evacuation, Guest, Refusal};
use crate::openstack::{self, Filters};
use crate::{SharedCloud, nova_records};

/// How long Nova waits for a nova-compute that does not answer: the default `rpc_response_timeout`.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct ServiceUpdate {
    status: Option<String>,
    disabled_reason: Option<String>,
    forced_down: Option<bool>,
}

pub(crate) fn routes() -> Router<SharedCloud> {
    Router::new()
        .route("/os-aggregates", get(r#"{"aggregates": []}"#))
        .route("/os-server-groups", get(r#"{"server_groups": []}"#))
        .route("/os-services", get(services))
        .route("/os-services/{id}", put(update_service))
        .route("/os-migrations", get(migrations))
        .route("/os-volumes/{id}", get(openstack::volume))
        .route("/servers/detail", get(servers))
        .route("/servers/{id}", get(server))
        .route("/servers/{id}/action", post(act))
        .route("/servers/{id}/os-instance-actions", get(actions))
        .route("/servers/{id}/os-interface", get(interfaces))
        .route("/servers/{id}/os-volume_attachments", get(attachments))
}

async fn services(State(cloud): State<SharedCloud>) -> String {
    let now = clock::utc();
    let cloud = cloud.lock();
    let hosts = cloud.hosts.iter();
    let services: Vec<Value> = hosts.map(|host| nova_records::service(host, now)).collect();
    json!({"services": services}).to_string()
}

async fn update_service(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<String, Refusal> {
    let update = serde_json::from_str(&body).unwrap();
    let awaits_dead_host = apply(&mut cloud.lock(), &id, update)?;
    if awaits_dead_host {
        tokio::time::sleep(RPC_TIMEOUT).await;
    }
    Ok(json!({"service": {"id": id}}).to_string())
}

/// Updates a service. Returns whether Nova then calls a nova-compute that is dead but still counts as up.
fn apply(cloud: &mut Cloud, id: &str, update: ServiceUpdate) -> Result<bool, Refusal> {
    let host = cloud.hosts.iter_mut().find(|host| host.service_id == id);
    let host = host.ok_or(Refusal::NotFound)?;
    if let Some(is_forced_down) = update.forced_down {
        host.is_forced_down = is_forced_down;
    }
    if update.status.is_none() {
        return Ok(false);
    }
    host.disabled_reason = update.disabled_reason;
    Ok(host.lost_power_at.is_some() && host.is_up(clock::utc()))
}

async fn migrations(State(cloud): State<SharedCloud>, Query(filters): Filters) -> String {
    let now = clock::utc();
    let cloud = cloud.lock();
    let host = filters.get("host").and_then(|name| cloud.host_named(name));
    let instance = filters.get("instance_uuid");
    let status = filters.get("status");
    let matches = |evacuation: &Evacuation| {
        host.is_none_or(|host| host == evacuation.source || host == evacuation.target)
            && instance.is_none_or(|id| *id == evacuation.guest)
            && status.is_none_or(|status| status == nova_records::status(evacuation, now))
    };
    let rows: Vec<String> = (1..)
        .zip(&cloud.evacuations)
        .filter(|(_, evacuation)| matches(evacuation))
        .map(|(id, evacuation)| nova_records::migration(&cloud, id, evacuation, now))
        .collect();
    format!(r#"{{"migrations": [{}]}}"#, rows.join(","))
}

async fn servers(State(cloud): State<SharedCloud>, Query(filters): Filters) -> String {
    let cloud = cloud.lock();
    let host = filters.get("host").and_then(|name| cloud.host_named(name));
    let limit = filters["limit"].parse().unwrap();
    let start = filters
        .get("marker")
        .map_or(Bound::Unbounded, Bound::Excluded);
    let page: Vec<&Guest> = cloud
        .guests
        .range::<String, _>((start, Bound::Unbounded))
        .map(|(_, guest)| guest)
        .filter(|guest| host.is_none_or(|host| host == guest.host))
        .take(limit)
        .collect();
    // Nova links to a further page whenever this one is full.
    let links = match page.last() {
        Some(last) if page.len() == limit => {
            json!([{"rel": "next", "href": format!("http://localhost/?marker={}", last.id)}])
        }
        _ => json!([]),
    };
    let records: Vec<String> = page
        .into_iter()
        .map(|guest| nova_records::server(&cloud, guest))
        .collect();
    let records = records.join(",");
    format!(r#"{{"servers": [{records}], "servers_links": {links}}}"#)
}

async fn server(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let record = nova_records::server(&cloud, cloud.guest(&id)?);
    Ok(format!(r#"{{"server": {record}}}"#))
}

/// Evacuates an instance. It refuses the requests with which the decider tests its rights, as Nova does.
async fn act(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
    body: String,
) -> Result<(), Refusal> {
    let action: Value = serde_json::from_str(&body).unwrap();
    let options = action.get("evacuate").ok_or(Refusal::Conflict)?;
    if options.get("force").is_some() {
        return Err(Refusal::BadRequest(
            "Can't force to a non-provided destination",
        ));
    }
    let target = options.get("host").and_then(Value::as_str);
    cloud.lock().evacuate(&id, target, clock::utc())
}

async fn actions(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let evacuations = cloud.evacuation_of(cloud.guest(&id)?).into_iter();
    let actions: Vec<Value> = evacuations.map(nova_records::action).collect();
    Ok(json!({"instanceActions": actions}).to_string())
}

async fn interfaces(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, Refusal> {
    let interface = json!({"port_id": cloud.lock().guest(&id)?.port});
    Ok(json!({"interfaceAttachments": [interface]}).to_string())
}

async fn attachments(
    State(cloud): State<SharedCloud>,
    Path(id): Path<String>,
) -> Result<String, Refusal> {
    let cloud = cloud.lock();
    let guest = cloud.guest(&id)?;
    let attachment = |volume| json!({"volumeId": volume, "attachment_id": guest.attachment()});
    let attachments: Vec<Value> = guest.volume.iter().map(attachment).collect();
    Ok(json!({"volumeAttachments": attachments}).to_string())
}
