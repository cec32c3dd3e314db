//! Tests the client and the packaged policy against a real Keystone and Nova. All checks share one OpenStack
//! installation.
//!
//! The demo's simulated Nova must also pass the checks in `failover`.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud, serve_nova};
use ha_decider_core::FailureKind::{NotSent, Refused};
use ha_support::clock;
use serde_json::{Value as Json, json};

use super::failover::Subject;
use super::{UNUSED_ID, assert_fails, client};
use crate::support::LIMIT;
use crate::support::openstack::{OpenStack, Request};

const PLACEMENT_POLICY: &str = include_str!("../../../../packaging/policies/placement-policy.yaml");

#[tokio::test]
async fn evacuator_role_allows_failover_and_nothing_else() {
    // With these settings, listing three instances takes two pages, and Nova still considers a killed service to be up.
    let lab = OpenStack::start("[api]\nmax_limit = 2\n[DEFAULT]\nservice_down_time = 600\n");
    let nova = client(&lab.clouds_yaml("evacuator", ""), LIMIT);
    let [a, b, c, other] = lab.create_servers("small", ["node-1", "node-1", "node-1", "node-2"]);
    logs_in(&lab).await;
    renews_a_rejected_token(&lab).await;
    the_role_has_no_other_rights(&lab, &other);
    lab.nova(
        &format!("POST /servers/{other}/action"),
        &json!({"os-stop": null}),
    );
    lab.wait_for_server(&other, "to stop", |server| server["status"] == "SHUTOFF");
    fs::write(lab.path("etc/policy.yaml"), PLACEMENT_POLICY).unwrap();
    let subject = Subject {
        clouds_yaml: lab.clouds_yaml("evacuator", ""),
        instances: [a, b, c],
        stopped: other,
        set_running: &|is_running| {
            lab.control(
                if is_running { "start" } else { "kill" },
                "nova-compute@node-1",
            );
        },
    };
    subject.check().await;
    for id in &subject.instances {
        assert_ne!(lab.server(id)["OS-EXT-SRV-ATTR:host"], "node-1");
        assert_eq!(lab.migrations(id), ["completed"]);
    }

    lab.control("kill", "keystone");
    assert_fails(nova.services().await, NotSent, lab.url("keystone"));
}

async fn logs_in(lab: &OpenStack) {
    let services = async |text: &str| client(text, LIMIT).services().await;
    let with = |line| lab.clouds_yaml("evacuator", line);
    let endpoint = "interface: internal\n    region_name: RegionOne";
    services(&with(endpoint)).await.unwrap();
    let elsewhere = services(&with("region_name: Two")).await;
    assert_fails(elsewhere, NotSent, "public in \"RegionOne\"");
    let wrong = services(&with("").replace("password: ", "password: x")).await;
    assert_fails(wrong, NotSent, "check the credentials");
    let customer = services(&lab.clouds_yaml("demo", "")).await;
    assert_fails(customer, Refused, "os-services:list");

    let (_, users) = lab.request(
        "admin",
        "keystone",
        "GET /users?name=evacuator",
        &Json::Null,
    );
    let user = users["users"][0]["id"].as_str().unwrap();
    let line = format!("POST /users/{user}/application_credentials");
    let body = json!({"application_credential": {"name": "decider", "secret": "s3"}});
    let (_, created) = lab.request("evacuator", "keystone", &line, &body);
    for credential in [
        format!("id: {}", created["application_credential"]["id"]),
        "name: decider, username: evacuator".to_owned(),
    ] {
        let text = format!(
            "clouds: {{a: {{auth_type: v3applicationcredential, auth: {{auth_url: '{}', \
             application_credential_secret: s3, application_credential_{credential}}}}}}}",
            lab.url("keystone")
        );
        assert_eq!(services(&text).await.unwrap().len(), 3);
    }
}

async fn renews_a_rejected_token(lab: &OpenStack) {
    static CORRUPT_TOKEN: AtomicBool = AtomicBool::new(false);
    let proxy = lab.proxy(|request, forward| {
        let mut head = request.head.clone();
        if CORRUPT_TOKEN.swap(false, Ordering::SeqCst) {
            head = head.replace("x-auth-token: ", "x-auth-token: x");
        }
        forward(&Request {
            head,
            ..request.clone()
        })
    });
    let further = format!("compute_endpoint_override: {}", proxy.url);
    let nova = client(&lab.clouds_yaml("evacuator", &further), LIMIT);
    nova.services().await.unwrap();
    CORRUPT_TOKEN.store(true, Ordering::SeqCst);
    nova.services().await.unwrap();
    let token = |request: &Request| {
        let mut lines = request.head.lines();
        lines.find_map(|line| Some(line.strip_prefix("x-auth-token")?.to_owned()))
    };
    let tokens = Vec::from_iter(proxy.requests("").iter().map(token));
    assert!(tokens.len() == 3 && tokens[0] == tokens[1] && tokens[1] != tokens[2]);
}

fn the_role_has_no_other_rights(lab: &OpenStack, id: &str) {
    let image = &lab.server(id)["image"]["id"];
    let service = lab.service("node-3");
    let actions = [
        json!({"reboot": {"type": "HARD"}}),
        json!({"forceDelete": null}),
        json!({"injectNetworkInfo": null}),
        json!({"resize": {"flavorRef": "small"}}),
        json!({"lock": null}),
        json!({"rebuild": {"imageRef": image}}),
        json!({"createImage": {"name": "copy"}}),
        json!({"changePassword": {"adminPass": "x"}}),
        json!({"os-getConsoleOutput": {}}),
    ];
    let server = json!({"name": "x", "imageRef": image, "flavorRef": "small", "networks": "none"});
    let flavor = json!({"name": "x", "ram": 1, "vcpus": 1, "disk": 1});
    let others = [
        ("DELETE /servers/ID", Json::Null),
        ("POST /servers/ID/metadata", json!({"metadata": {"a": "b"}})),
        ("POST /servers", json!({"server": server})),
        ("POST /flavors", json!({"flavor": flavor})),
        ("DELETE /os-services/SERVICE", Json::Null),
        ("GET /os-hypervisors", Json::Null),
        ("POST /os-aggregates", json!({"aggregate": {"name": "x"}})),
    ];
    let actions = actions.map(|action| ("POST /servers/ID/action", action));
    for (line, body) in actions.into_iter().chain(others) {
        let line = line.replace("SERVICE", service["id"].as_str().unwrap());
        let (status, answer) = lab.request("evacuator", "nova", &line.replace("ID", id), &body);
        assert_eq!(status, 403, "{line} {body}: {answer}");
    }
}

mod quick {
    use super::*;

    #[tokio::test]
    async fn demo_nova_meets_the_same_contract_as_real_nova() {
        let instance = |(host, id): (&str, u8)| Instance {
            id: format!("{}{id}", &UNUSED_ID[..35]),
            metadata: [("born".to_owned(), host.to_owned())].into(),
            vm_state: if host == "node-1" {
                "active"
            } else {
                "stopped"
            },
            ..Instance::new(&format!("from {host}"), host)
        };
        let instances = [("node-1", 1), ("node-1", 2), ("node-1", 3), ("node-2", 4)].map(instance);
        let [a, b, c, stopped] = instances.clone().map(|instance| instance.id);
        let hosts = ["node-1", "node-2", "node-3"];
        let cloud = SharedCloud::new(Cloud::new(&hosts, instances.into(), clock::utc()));
        let subject = Subject {
            clouds_yaml: serve_nova(cloud.clone()).await.unwrap(),
            instances: [a, b, c],
            stopped,
            set_running: &|is_running| cloud.lock().set_power("node-1", is_running),
        };
        subject.check().await;
    }
}
