//! Simulates a healthy fleet of any size. It provides the agents' readings, and the demo's Nova behind a proxy that
//! records requests and injects faults.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread;

use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud, nova_routes};
use ha_db::Database;
use ha_model::{Proof, Received, Value};
use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::support::openstack::{HttpServer, Request, Response, clouds_yaml};
use crate::support::store::{about, by_path, reading_of};

const GATEWAY: &str = "10.1.255.254";
const PROJECT: &str = "6f70656e737461636b20342065766572";

/// The other fields of an instance, as Nova returns them to an administrator at microversion 2.59.
const SERVER_FIELDS: &str = include_str!("../../../support/server_fields.json");

#[derive(Clone, Copy)]
pub(crate) struct Fleet {
    pub(crate) hosts: usize,
    pub(crate) instances_per_host: usize,
}

pub(crate) struct Api {
    pub(crate) server: HttpServer,
    pub(crate) contents: Arc<Mutex<Contents>>,
}

/// What the proxy answers from. Requests wait while it is locked.
pub(crate) struct Contents {
    pub(crate) cloud: SharedCloud,
    /// An injected fault, as (text, status). Requests whose URL contains the text receive that HTTP status.
    pub(crate) fault: Option<(&'static str, u16)>,
    /// Whether the first instance of each listing lacks its host, as it does for a user without the right to see it.
    pub(crate) hides_a_host: bool,
    nova_address: String,
}

pub(crate) fn host_name(number: usize) -> String {
    format!("node-{number}")
}

pub(crate) fn instance_id(number: usize) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

impl Fleet {
    /// Stores one poll's readings for every agent and for two observers. The readings stay valid for an hour.
    pub(crate) async fn report(self, database: &Database) {
        for host in 0..self.hosts {
            let readings = numbered(&host_name(host), self.readings_of(host));
            database.store(&readings).await.unwrap();
        }
        for observer in ["ctl-1", "ctl-2"] {
            let heartbeat = json!({"role": "observer"});
            let mut readings = vec![("compute.heartbeat", observer.to_owned(), 0.0, heartbeat)];
            for host in 0..self.hosts {
                let name = host_name(host);
                readings.extend(addresses(host).map(|address| {
                    let (resource, metadata) =
                        (format!("{name}/{address}"), json!({"address": address}));
                    ("host_network.connectivity", resource, 1.0, metadata)
                }));
                readings.push(("host.connectivity", name, 1.0, json!({})));
            }
            database.store(&numbered(observer, readings)).await.unwrap();
        }
    }

    fn readings_of(self, host: usize) -> Vec<Reading> {
        let name = host_name(host);
        let info = json!({"addresses": addresses(host).map(|address| address + "/16")});
        let (gateway, about_gateway) = (format!("{name}/{GATEWAY}"), json!({"gateway": GATEWAY}));
        let mut readings = vec![
            ("compute.heartbeat", name.clone(), 0.0, json!({})),
            ("compute.host", name.clone(), 1.0, info),
            ("storage_connectivity", name.clone(), 1.0, json!({})),
            ("storage_gateway.status", gateway, 0.0, about_gateway),
        ];
        let count = self.instances_per_host;
        for number in host * count..(host + 1) * count {
            let metadata = json!({
                "host": name, "name": format!("instance-{number:08x}"), "reason": "booted",
                "project": PROJECT, "disks": ["rbd:vms", "rbd:volumes"],
                "nova_storage": ["rbd:vms"],
            });
            readings.push(("instance.state", instance_id(number), 1.0, metadata));
        }
        let node = json!({"nova_storage": ["rbd:vms"], "prevents_autostart": true});
        readings.push(("instance.round", name, count as f64, node));
        readings
    }

    pub(crate) fn serve(self) -> Api {
        let cloud = SharedCloud::new(self.cloud());
        let contents = Arc::new(Mutex::new(Contents {
            nova_address: start_nova(cloud.clone()),
            cloud,
            fault: None,
            hides_a_host: false,
        }));
        let shared = Arc::clone(&contents);
        let server = HttpServer::start(None, move |request| shared.lock().unwrap().answer(request));
        Api { server, contents }
    }

    /// Each instance has a port, a volume and 600 bytes of user data.
    fn cloud(self) -> Cloud {
        let instance = |number| Instance {
            id: instance_id(number),
            project: PROJECT.to_owned(),
            metadata: [("role", "web"), ("ha_priority", "1")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            extra_specs: [("hw_rng:allowed".to_owned(), "true".to_owned())].into(),
            port: Some(instance_id(number)),
            volume: Some(instance_id(number)),
            ..Instance::new(
                &format!("web-{number}"),
                &host_name(number / self.instances_per_host),
            )
        };
        let instances = (0..self.hosts * self.instances_per_host).map(instance);
        let hosts: Vec<String> = (0..self.hosts).map(host_name).collect();
        let mut cloud = Cloud::new(&hosts, instances.collect(), clock::utc());
        for host in &mut cloud.hosts {
            host.node.push_str(".example.org");
        }
        cloud.instances_per_host_max = 128;
        cloud.further_server_fields = serde_json::from_str(SERVER_FIELDS).unwrap();
        cloud.further_server_fields["OS-EXT-SRV-ATTR:user_data"] = json!("I2Nsb3Vk".repeat(75));
        cloud
    }
}

impl Api {
    pub(crate) fn clouds_yaml(&self) -> String {
        clouds_yaml(&self.server.url, "evacuator", "")
    }
}

impl Contents {
    pub(crate) fn answer(&self, request: &Request) -> Response {
        let target = request.head.split(' ').nth(1).unwrap();
        if let Some((_, status)) = self.fault.filter(|(text, _)| target.contains(text)) {
            return Response::json(status, "", &json!({"fault": {"message": "planted"}}));
        }
        if target.contains("/volumes?") {
            return Response::json(200, "", &json!({"volumes": []}));
        }
        match request.forward(&self.nova_address) {
            Response::Raw(bytes) if self.hides_a_host && target.contains("/servers/detail") => {
                without_first_host(&bytes)
            }
            response => response,
        }
    }
}

/// Serves the demo's Nova until the process ends, and returns its address.
fn start_nova(cloud: SharedCloud) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap().block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            axum::serve(listener, nova_routes(cloud, &[("volumev3", "volume/v3")])).await
        })
    });
    address
}

fn without_first_host(response: &[u8]) -> Response {
    let (_head, body) = str::from_utf8(response)
        .unwrap()
        .split_once("\r\n\r\n")
        .unwrap();
    let mut page: Json = body.parse().unwrap();
    let first = page["servers"][0].as_object_mut().unwrap();
    first.remove("OS-EXT-SRV-ATTR:host").unwrap();
    Response::json(200, "", &page)
}

/// Meter, resource, value and metadata.
type Reading = (&'static str, String, f64, Json);

fn numbered(agent: &str, readings: Vec<Reading>) -> Vec<Received> {
    let received = |(seq, (meter, resource, volume, mut metadata)): (u64, Reading)| {
        metadata["interval"] = json!(3600.0);
        let mut reading = reading_of(agent, 1, seq);
        (reading.timestamp, reading.metadata) = (Some(clock::utc()), value(&metadata).into());
        reading.evidence.proof = Proof::HostKey(1);
        by_path("udp://ctl", about(meter, &resource, volume, reading))
    };
    (1..).zip(readings).map(received).collect()
}

fn value(json: &Json) -> Value {
    match json {
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Array(items) => Value::List(items.iter().map(value).collect()),
        Json::Object(map) => Value::Map(map.iter().map(|(k, v)| (k.clone(), value(v))).collect()),
        Json::Number(number) => number.as_f64().unwrap().into(),
        other => other.as_str().unwrap().into(),
    }
}

/// Returns a host's addresses on the storage and management networks.
fn addresses(host: usize) -> [String; 2] {
    [1, 2].map(|network| format!("10.{network}.{}.{}", host / 200, host % 200 + 1))
}
