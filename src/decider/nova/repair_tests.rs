//! Tests the repairs of ports, attachments and allocations against canned responses.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ha_decider_core::{ConnectionQuery, Outcome, Port};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::nova::Nova;

const INSTANCE: &str = "00000000-0000-4000-8000-000000000001";
const PORT: &str = "00000000-0000-4000-8000-000000000002";
const FOREIGN_PORT: &str = "00000000-0000-4000-8000-000000000003";
const RESERVED: &str = "00000000-0000-4000-8000-000000000004";
const CONNECTED: &str = "00000000-0000-4000-8000-000000000005";
const USED: &str = "00000000-0000-4000-8000-000000000006";
const RESIZE: &str = "00000000-0000-4000-8000-000000000007";
const PROJECT: &str = "owner";

/// A cloud with one instance, which is on the host `n1` and has lost its allocation.
struct Cloud {
    server: Value,
    ports: Vec<Value>,
    bindings: Value,
    migrations: Value,
    /// None if Nova refuses to show it.
    topology: Option<Value>,
}

/// The requests that have changed something, each as `METHOD LAST_PATH_SEGMENT`.
type Changes = Arc<Mutex<Vec<String>>>;

impl Cloud {
    fn new() -> Self {
        Cloud {
            server: json!({
                "id": INSTANCE, "tenant_id": PROJECT, "user_id": "user", "metadata": {}, "image": "",
                "OS-EXT-SRV-ATTR:host": "n1", "OS-EXT-SRV-ATTR:hypervisor_hostname": "n1",
                "OS-EXT-STS:vm_state": "active", "addresses": {"private": []},
                "flavor": {"vcpus": 2, "ram": 512, "extra_specs": {}},
            }),
            ports: vec![port(PORT, PROJECT)],
            bindings: json!([]),
            migrations: json!([]),
            topology: Some(json!({"nodes": [{"cpu_pinning": {}}]})),
        }
    }

    fn serve(self) -> (Nova, Changes) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("clouds.yaml");
        let auth = json!({"auth_url": url, "username": "u", "password": "p", "project_name": "p"});
        fs::write(&path, json!({"clouds": {"c": {"auth": auth}}}).to_string()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let nova = Nova::from_clouds_yaml(&path, None, Duration::from_secs(30)).unwrap();

        let changes = Changes::default();
        let log = Arc::clone(&changes);
        thread::spawn(move || {
            for stream in listener.incoming() {
                self.answer(&stream.unwrap(), &url, &log);
            }
        });
        (nova, changes)
    }

    fn answer(&self, mut stream: &TcpStream, url: &str, changes: &Changes) {
        let Some(line) = read_request(stream) else {
            return;
        };
        let mut words = line.split(' ');
        let method = words.next().unwrap();
        let target = reqwest::Url::parse(&format!("{url}{}", words.next().unwrap())).unwrap();
        let resource = target.path().rsplit('/').next().unwrap();
        let body = if resource == "tokens" {
            Some(token(url))
        } else if method == "GET" {
            self.read(resource, &target)
        } else {
            changes.lock().push(format!("{method} {resource}"));
            Some(json!({}))
        };
        let status = if body.is_some() { 200 } else { 403 };
        let body = body.unwrap_or_default().to_string();
        let length = body.len();
        let head = "connection: close\r\nx-subject-token: token";
        let response =
            format!("HTTP/1.1 {status} X\r\n{head}\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.write_all(response.as_bytes()).unwrap();
    }

    fn read(&self, resource: &str, target: &reqwest::Url) -> Option<Value> {
        Some(match resource {
            INSTANCE if target.path().contains("allocations") => json!({"allocations": {}}),
            INSTANCE => json!({"server": self.server}),
            RESIZE => json!({"allocations": {"node": {"resources": {"MEMORY_MB": 512}}}}),
            "os-migrations" => json!({"migrations": self.migrations}),
            "topology" => self.topology.clone()?,
            "resource_providers" => json!({"resource_providers": [{"uuid": "node", "name": "n1"}]}),
            "ports" => {
                let filters: BTreeMap<_, _> = target.query_pairs().collect();
                let mut ports = self.ports.clone();
                ports.retain(|port| filters.iter().all(|(key, value)| port[&**key] == **value));
                json!({"ports": ports})
            }
            "bindings" => json!({"bindings": self.bindings}),
            "os-volume_attachments" => {
                json!({"volumeAttachments": [{"volumeId": "data", "attachment_id": USED}]})
            }
            "attachments" => json!({"attachments": [
                attachment(RESERVED, "reserved"), attachment(CONNECTED, "attached"), attachment(USED, "attaching"),
            ]}),
            "volumes" => volumes_page(target),
            _ => panic!("unexpected request for {target}"),
        })
    }

    async fn list_ports(self) -> Vec<Port> {
        let query = ConnectionQuery {
            instance: INSTANCE.to_owned(),
            project: PROJECT.to_owned(),
            has_ports: true,
            has_unfinished_live_migration: false,
            volumes: Vec::new(),
        };
        let (nova, _) = self.serve();
        nova.list_ports(&query).await.unwrap()
    }

    /// Returns the advice, or None if the allocation was written.
    async fn repair_allocation(self) -> Option<String> {
        let (nova, changes) = self.serve();
        let outcome = nova.repair_allocation(INSTANCE).await.unwrap();
        if let Outcome::Skipped(advice) = outcome {
            assert_eq!(*changes.lock(), [""; 0]);
            return Some(advice);
        }
        assert_eq!(*changes.lock(), [format!("PUT {INSTANCE}")]);
        None
    }
}

/// Consumes a request, and returns its first line.
fn read_request(stream: &TcpStream) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)]).ok()?;
    head.into_iter().next()
}

fn token(url: &str) -> Value {
    let endpoints = json!([{"interface": "public", "region_id": "region", "url": url}]);
    let catalog = ["compute", "network", "volumev3", "placement"]
        .map(|service| json!({"type": service, "endpoints": endpoints}));
    json!({"token": {"issued_at": "2001-01-01T00:00:00Z", "expires_at": "2001-01-01T01:00:00Z", "catalog": catalog}})
}

fn port(id: &str, project: &str) -> Value {
    json!({
        "id": id, "device_id": INSTANCE, "project_id": project, "status": "ACTIVE", "resource_request": null,
        "binding:host_id": "n1", "binding:vif_type": "ovs", "binding:vnic_type": "normal", "binding:profile": {},
    })
}

fn attachment(id: &str, status: &str) -> Value {
    json!({"id": id, "status": status, "volume_id": "data", "instance": INSTANCE})
}

/// Lists two volumes that are `detaching`, one on each page.
fn volumes_page(target: &reqwest::Url) -> Value {
    let query: BTreeMap<_, _> = target.query_pairs().collect();
    if query["status"] != "detaching" {
        return json!({"volumes": []});
    }
    if query.get("marker").is_some_and(|marker| marker == "first") {
        return json!({"volumes": [{"id": "second"}]});
    }
    let next = json!({"rel": "next", "href": format!("{target}&marker=first")});
    json!({"volumes": [{"id": "first"}], "volumes_links": [next]})
}

fn bandwidth_request() -> Value {
    json!({"request_groups": [{"resources": {"NET_BW_EGR_KILOBIT_PER_SEC": 1000}}]})
}

#[tokio::test]
async fn a_port_of_another_project_is_neither_listed_nor_bound() {
    let cloud = || Cloud {
        ports: vec![port(FOREIGN_PORT, "stranger"), port(PORT, PROJECT)],
        ..Cloud::new()
    };
    let (nova, changes) = cloud().serve();
    nova.bind_ports(INSTANCE, "n1").await.unwrap();
    assert_eq!(*changes.lock(), [format!("PUT {PORT}")]);
    assert_eq!(cloud().list_ports().await.len(), 1);
}

#[tokio::test]
async fn stuck_volumes_are_read_from_every_page() {
    let (nova, _) = Cloud::new().serve();
    let Ok(statuses) = nova.stuck_volumes().await else {
        panic!("the listing failed");
    };
    let ids: Vec<&String> = statuses.keys().collect();
    assert_eq!(ids, ["first", "second"]);
}

#[tokio::test]
async fn a_port_with_guaranteed_bandwidth_is_not_bound() {
    for (field, value) in [
        ("resource_request", bandwidth_request()),
        ("binding:profile", json!({"allocation": {"group": "n2"}})),
    ] {
        let mut cloud = Cloud::new();
        cloud.ports[0][field] = value;
        let (nova, changes) = cloud.serve();
        nova.bind_ports(INSTANCE, "n1").await.unwrap();
        assert_eq!(*changes.lock(), [""; 0], "{field}");
    }
}

#[tokio::test]
async fn a_port_that_is_not_on_its_instances_host_shows_its_inactive_binding() {
    for (host, vif_type, expected) in [
        ("n2", "ovs", Some("n1")),
        ("n1", "binding_failed", Some("n1")),
        ("n1", "ovs", None),
    ] {
        let mut cloud = Cloud::new();
        cloud.ports[0]["binding:host_id"] = host.into();
        cloud.ports[0]["binding:vif_type"] = vif_type.into();
        cloud.bindings =
            json!([{"host": "n1", "status": "INACTIVE"}, {"host": "n3", "status": "INACTIVE"}]);
        let ports = cloud.list_ports().await;
        assert_eq!(ports[0].inactive_binding.as_deref(), expected, "{vif_type}");
    }
}

#[tokio::test]
async fn only_a_rebuild_keeps_its_reservation_from_the_clean_up() {
    for (task, is_kept) in [
        (None, false),
        (Some("migrating"), false),
        (Some("rebuilding"), true),
        (Some("rebuild_block_device_mapping"), true),
    ] {
        let mut cloud = Cloud::new();
        cloud.server["OS-EXT-STS:task_state"] = task.into();
        let (nova, changes) = cloud.serve();
        nova.repair_attachments(INSTANCE).await.unwrap();

        let mut expected = vec![format!("DELETE {CONNECTED}"), "POST action".to_owned()];
        if !is_kept {
            expected.insert(0, format!("DELETE {RESERVED}"));
        }
        assert_eq!(*changes.lock(), expected, "{task:?}");
    }
}

#[tokio::test]
async fn an_ordinary_instance_gets_its_allocation_even_if_its_topology_is_hidden() {
    assert_eq!(Cloud::new().repair_allocation().await, None);
    let mut cloud = Cloud::new();
    cloud.topology = None;
    assert_eq!(cloud.repair_allocation().await, None);
}

#[tokio::test]
async fn only_an_unclaimed_resize_whose_task_is_gone_loses_its_allocation() {
    for (destination, task, consumers) in [
        (None, None, vec![RESIZE, INSTANCE]),
        (Some("n2"), None, vec![INSTANCE]),
        (None, Some("resize_prep"), vec![]),
    ] {
        let mut cloud = Cloud::new();
        cloud.server["OS-EXT-STS:task_state"] = json!(task);
        cloud.migrations = json!([{
            "id": 1, "uuid": RESIZE, "instance_uuid": INSTANCE, "migration_type": "resize",
            "status": "pre-migrating", "source_compute": "n1", "dest_compute": destination,
        }]);
        let (nova, changes) = cloud.serve();
        nova.repair_allocation(INSTANCE).await.unwrap();
        let expected: Vec<String> = consumers.iter().map(|id| format!("PUT {id}")).collect();
        assert_eq!(*changes.lock(), expected, "{destination:?} {task:?}");
    }
}

#[tokio::test]
async fn cpus_that_the_image_pins_are_not_claimed_as_shared_ones() {
    let mut cloud = Cloud::new();
    cloud.topology = Some(json!({"nodes": [{"cpu_pinning": {"0": 4, "1": 5}}]}));
    let advice = cloud.repair_allocation().await.unwrap();
    assert!(advice.contains("allocation set"), "{advice}");
}

#[tokio::test]
async fn an_allocation_is_not_written_without_the_bandwidth_of_its_ports() {
    let mut cloud = Cloud::new();
    cloud.ports[0]["resource_request"] = bandwidth_request();
    let advice = cloud.repair_allocation().await.unwrap();
    assert!(advice.contains("heal_allocations"), "{advice}");
}

#[tokio::test]
async fn heal_allocations_is_suggested_only_for_flavors_that_it_accepts() {
    for (spec, command) in [
        ("hw:cpu_policy", "heal_allocations"),
        ("resources:VGPU", "allocation set"),
        ("accel:device_profile", "allocation set"),
    ] {
        let mut cloud = Cloud::new();
        cloud.server["flavor"]["extra_specs"][spec] = "1".into();
        let advice = cloud.repair_allocation().await.unwrap();
        assert!(advice.contains(command), "{advice}");
    }
}
