//! Simulates a healthy fleet of any size. It provides the agents' readings and a mock of Keystone, Nova and Placement.
//!
//! The mock provides fleet sizes and faults that the real lab cannot produce. Its instances have all of Nova's fields.

use std::sync::{Arc, Mutex};

use ha_db::Database;
use ha_model::{Received, Value};
use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::support::openstack::{HttpServer, Request, Response, clouds_yaml};
use crate::support::store::{about, by_path, reading_of};

const GATEWAY: &str = "10.1.255.254";

#[derive(Clone, Copy)]
pub(crate) struct Fleet {
    pub(crate) hosts: usize,
    pub(crate) instances_per_host: usize,
}

pub(crate) struct Api {
    pub(crate) server: HttpServer,
    pub(crate) contents: Arc<Mutex<Contents>>,
}

pub(crate) struct Contents {
    pub(crate) hosts: Vec<String>,
    /// The JSON of each instance, indexed by the number in its ID.
    pub(crate) servers: Vec<String>,
    /// An injected fault, as (text, status). Requests whose URL contains the text receive that HTTP status.
    pub(crate) fault: Option<(&'static str, u16)>,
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
                "project": "6f70656e737461636b20342065766572", "disks": ["rbd:vms", "rbd:volumes"],
                "nova_storage": ["rbd:vms"],
            });
            readings.push(("instance.state", instance_id(number), 1.0, metadata));
        }
        let node = json!({"nova_storage": ["rbd:vms"], "prevents_autostart": true});
        readings.push(("instance.round", name, count as f64, node));
        readings
    }

    pub(crate) fn serve(self) -> Api {
        let numbers = 0..self.hosts * self.instances_per_host;
        let server = |number| server(number, &host_name(number / self.instances_per_host));
        let contents = Arc::new(Mutex::new(Contents {
            hosts: (0..self.hosts).map(host_name).collect(),
            servers: numbers.map(|number| server(number).to_string()).collect(),
            fault: None,
        }));
        let shared = Arc::clone(&contents);
        let server = HttpServer::start(None, move |request| shared.lock().unwrap().answer(request));
        Api { server, contents }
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
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let hosts = || self.hosts.iter();
        let body = match path {
            "/v3/auth/tokens" => return token(request),
            "/v2.1/servers/detail" => return self.page(query),
            "/v3" => json!({}),
            "/v2.1/os-services" => json!({"services": Vec::from_iter(hosts().map(|host| json!({
                "id": "0", "host": host, "status": "enabled", "state": "up", "forced_down": false,
            })))}),
            "/v2.1/os-migrations" => json!({"migrations": []}),
            "/placement/resource_providers" => {
                let provider = |host| json!({"uuid": host, "name": format!("{host}.example.org")});
                json!({"resource_providers": Vec::from_iter(hosts().map(provider))})
            }
            "/placement/allocation_candidates" => {
                let summary = json!({"resources": {
                    "VCPU": {"capacity": 512, "used": 200}, "MEMORY_MB": {"capacity": 1_048_576, "used": 409_600},
                }});
                let summaries =
                    Json::from_iter(hosts().map(|host| (host.clone(), summary.clone())));
                json!({"allocation_requests": [], "provider_summaries": summaries})
            }
            "/v2.1/os-aggregates" => json!({"aggregates": []}),
            "/v2.1/os-server-groups" => json!({"server_groups": []}),
            _ => return self.probe(path, &request.body),
        };
        Response::json(200, "", &body)
    }

    /// Answers the decider's permission checks as Nova does when all permissions are granted.
    fn probe(&self, path: &str, body: &str) -> Response {
        let (status, body) = match Vec::from_iter(path.split('/').skip(2))[..] {
            ["servers", id] => {
                let server = &self.servers[id[24..].parse::<usize>().unwrap()];
                (200, json!({"server": server.parse::<Json>().unwrap()}))
            }
            ["servers", _, "action"] if body.contains("evacuate") => (400, Json::Null),
            ["servers", _, "action"] => (409, Json::Null),
            ["servers", _, "os-interface"] => (200, json!({"interfaceAttachments": [{}]})),
            ["servers", _, "os-instance-actions"] | ["os-volumes", _] => (200, json!({})),
            _ => (404, Json::Null),
        };
        Response::json(status, "", &body)
    }

    fn page(&self, query: &str) -> Response {
        let value = |name| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let limit: usize = value("limit=").unwrap().parse().unwrap();
        let start = value("marker=").map_or(0, |id| id[24..].parse::<usize>().unwrap() + 1);
        let page = &self.servers[start..self.servers.len().min(start + limit)];
        let next = format!(
            "http://nova/servers/detail?marker={}",
            instance_id(start + limit - 1)
        );
        let links =
            Vec::from_iter((page.len() == limit).then(|| json!({"rel": "next", "href": next})));
        let body = format!(
            r#"{{"servers":[{}],"servers_links":{}}}"#,
            page.join(","),
            json!(links)
        );
        let length = body.len();
        Response::Raw(
            format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}").into_bytes(),
        )
    }
}

/// Meter, resource, value and metadata.
type Reading = (&'static str, String, f64, Json);

fn numbered(agent: &str, readings: Vec<Reading>) -> Vec<Received> {
    let received = |(seq, (meter, resource, volume, mut metadata)): (u64, Reading)| {
        metadata["interval"] = json!(3600.0);
        let mut reading = reading_of(agent, 1, seq);
        (reading.timestamp, reading.metadata) = (Some(clock::utc()), value(&metadata).into());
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

fn token(request: &Request) -> Response {
    let mut lines = request.head.lines();
    let address = lines.find_map(|line| line.strip_prefix("host: ")).unwrap();
    let service = |kind, path| {
        let url = format!("http://{address}/{path}");
        json!({"type": kind, "endpoints": [{"interface": "public", "url": url}]})
    };
    let catalog = [
        service("compute", "v2.1"),
        service("placement", "placement"),
    ];
    let body = json!({"token": {"catalog": catalog}});
    Response::json(201, "x-subject-token: token\r\n", &body)
}

/// Builds an instance's JSON as Nova returns it to an administrator at microversion 2.59. It has 600 bytes of user
/// data.
pub(crate) fn server(number: usize, host: &str) -> Json {
    let (id, time) = (instance_id(number), "2030-01-01T00:00:00.000000");
    let link = |rel| json!({"rel": rel, "href": format!("https://nova.example.org:8774/v2.1/servers/{id}")});
    let address = |kind| json!({"version": 4, "addr": "192.0.2.1", "OS-EXT-IPS:type": kind, "OS-EXT-IPS-MAC:mac_addr": "fa:16:3e:00:00:01"});
    let attributes = json!({
        "OS-EXT-SRV-ATTR:host": host, "OS-EXT-SRV-ATTR:hypervisor_hostname": format!("{host}.example.org"),
        "OS-EXT-SRV-ATTR:instance_name": format!("instance-{number:08x}"), "OS-EXT-SRV-ATTR:hostname": "web",
        "OS-EXT-SRV-ATTR:reservation_id": "r-abcdefgh", "OS-EXT-SRV-ATTR:launch_index": 0,
        "OS-EXT-SRV-ATTR:kernel_id": "", "OS-EXT-SRV-ATTR:ramdisk_id": "",
        "OS-EXT-SRV-ATTR:root_device_name": "/dev/vda", "OS-EXT-SRV-ATTR:user_data": "I2Nsb3Vk".repeat(75),
        "OS-EXT-STS:vm_state": "active", "OS-EXT-STS:task_state": null, "OS-EXT-STS:power_state": 1,
        "OS-SRV-USG:launched_at": time, "OS-SRV-USG:terminated_at": null, "OS-DCF:diskConfig": "MANUAL",
        "OS-EXT-AZ:availability_zone": "nova",
        "os-extended-volumes:volumes_attached": [{"id": id, "delete_on_termination": false}],
    });
    let mut server = json!({
        "id": id, "name": format!("web-{number}"), "status": "ACTIVE", "created": time, "updated": time,
        "tenant_id": "6f70656e737461636b20342065766572", "user_id": "6f70656e737461636b20342065766572",
        "metadata": {"role": "web", "ha_priority": "1"}, "hostId": "0123456789abcd".repeat(4),
        "image": {"id": id, "links": [link("bookmark")]}, "links": [link("self"), link("bookmark")],
        "flavor": {"vcpus": 4, "ram": 8192, "disk": 40, "ephemeral": 0, "swap": 0, "original_name": "medium",
            "extra_specs": {"hw_rng:allowed": "true"}},
        "addresses": {"private": [address("fixed"), address("floating")]}, "accessIPv4": "", "accessIPv6": "",
        "progress": 0, "config_drive": "", "key_name": "deploy", "locked": false, "description": null, "tags": [],
        "security_groups": [{"name": "default"}],
    });
    let fields = server.as_object_mut().unwrap();
    fields.extend(attributes.as_object().unwrap().clone());
    server
}
