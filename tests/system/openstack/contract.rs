//! The client and the shipped policy against a real Keystone and Nova. The checks share one lab.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ceilometer_ha::decider::FailureKind::{NotSent, Refused, Unknown};
use ceilometer_ha::decider::Service;
use ceilometer_ha::openstack::Nova;
use serde_json::{Value as Json, json};

use super::{UNUSED_ID, assert_fails, client};
use crate::support::openstack::{OpenStack, Request};
use crate::support::{LIMIT, wait_for};

const POLICY: &str = include_str!("../../../packaging/nova-policy.yaml");

#[tokio::test]
async fn the_evacuator_role_can_fail_over_and_nothing_else() {
    // Three instances need two pages, and a killed service stays up.
    let lab = OpenStack::start("[api]\nmax_limit = 2\n[DEFAULT]\nservice_down_time = 600\n");
    let nova = client(&lab.clouds_yaml("evacuator", ""), LIMIT);
    let [a, b, c, other] = lab.create_servers("small", ["node-1", "node-1", "node-1", "node-2"]);
    let instances = [a, b, c];
    lists_instances(&nova, &instances, &other).await;
    logs_in(&lab).await;
    renews_a_rejected_token(&lab).await;
    starts_an_instance(&lab, &nova, &other).await;
    the_role_has_no_other_rights(&lab, &other);
    takes_a_host_out_of_service(&lab, &nova, &instances[0]).await;
    evacuates(&lab, &nova, &instances).await;
    reports_missing_rights(&lab, &nova, &other).await;

    lab.control("kill", "keystone");
    assert_fails(nova.services().await, NotSent, lab.url("keystone"));
}

async fn service(nova: &Nova, host: &str) -> Service {
    let mut services = nova.services().await.unwrap().into_iter();
    services.find(|service| service.host == host).unwrap()
}

async fn lists_instances(nova: &Nova, instances: &[String], other: &str) {
    assert_eq!(nova.services().await.unwrap().len(), 3);
    let further = [other, UNUSED_ID, "detail", &instances[0]].map(str::to_owned);
    let inventory = nova.inventory("node-1", &further, instances).await.unwrap();
    assert_eq!(inventory.servers.len(), 4);
    assert_eq!(inventory.migrations, []);
    for server in inventory.servers {
        let is_local = instances.contains(&server.id);
        let host = if is_local { "node-1" } else { "node-2" };
        assert_eq!(server.host.as_deref(), Some(host));
        assert_eq!(server.name, format!("from {host}"));
        assert_eq!(server.metadata["born"], host);
        assert_eq!((&*server.vm_state, server.task_state), ("active", None));
        assert_eq!(server.evacuation_started_at, None);
    }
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
    static SPOIL: AtomicBool = AtomicBool::new(false);
    let proxy = lab.proxy(|request, forward| {
        let mut head = request.head.clone();
        if SPOIL.swap(false, Ordering::SeqCst) {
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
    SPOIL.store(true, Ordering::SeqCst);
    nova.services().await.unwrap();
    let token = |request: &Request| {
        let mut lines = request.head.lines();
        lines.find_map(|line| Some(line.strip_prefix("x-auth-token")?.to_owned()))
    };
    let tokens = Vec::from_iter(proxy.requests("").iter().map(token));
    assert!(tokens.len() == 3 && tokens[0] == tokens[1] && tokens[1] != tokens[2]);
}

async fn starts_an_instance(lab: &OpenStack, nova: &Nova, id: &str) {
    assert_fails(nova.start(id).await, Refused, "409");
    let action = format!("POST /servers/{id}/action");
    lab.nova(&action, &json!({"os-stop": null}));
    lab.wait_for_server(id, "to stop", |server| server["status"] == "SHUTOFF");
    nova.start(id).await.unwrap();
    lab.wait_for_server(id, "to start", |server| server["status"] == "ACTIVE");
}

fn the_role_has_no_other_rights(lab: &OpenStack, id: &str) {
    let image = &lab.server(id)["image"]["id"];
    let service = lab.service("node-3");
    let actions = [
        json!({"os-stop": null}),
        json!({"reboot": {"type": "HARD"}}),
        json!({"forceDelete": null}),
        json!({"os-resetState": {"state": "error"}}),
        json!({"migrate": null}),
        json!({"os-migrateLive": {"host": null, "block_migration": "auto"}}),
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
        ("GET /os-aggregates", Json::Null),
    ];
    let actions = actions.map(|action| ("POST /servers/ID/action", action));
    for (line, body) in actions.into_iter().chain(others) {
        let line = line.replace("SERVICE", service["id"].as_str().unwrap());
        let (status, answer) = lab.request("evacuator", "nova", &line.replace("ID", id), &body);
        assert_eq!(status, 403, "{line} {body}: {answer}");
    }
}

async fn takes_a_host_out_of_service(lab: &OpenStack, nova: &Nova, instance: &str) {
    let id = service(nova, "node-1").await.id;
    nova.disable(&id, &"\u{e9}".repeat(300)).await.unwrap();
    let disabled = service(nova, "node-1").await;
    assert_eq!(disabled.disabled_reason, Some("\u{e9}".repeat(255)));
    nova.enable(&id).await.unwrap();
    let healthy = service(nova, "node-1").await;
    assert!(healthy.is_enabled && healthy.is_up && !healthy.is_forced_down);
    assert!(healthy.updated_at.is_some());

    lab.control("kill", "nova-compute@node-1");
    assert_fails(nova.evacuate(instance).await, Refused, "still in use");
    // Nova stores the change, and then waits for the dead host.
    let impatient = client(&lab.clouds_yaml("evacuator", ""), Duration::from_secs(4));
    assert_fails(impatient.disable(&id, "dead").await, Unknown, "timed out");
    nova.force_down(&id, true).await.unwrap();
    let dead = service(nova, "node-1").await;
    assert!(!dead.is_enabled && !dead.is_up && dead.is_forced_down);
    assert_eq!(dead.disabled_reason.as_deref(), Some("dead"));
}

async fn evacuates(lab: &OpenStack, nova: &Nova, instances: &[String]) {
    for id in instances {
        nova.evacuate(id).await.unwrap();
    }
    for id in instances {
        lab.wait_for_server(id, "to move", |it| it["OS-EXT-SRV-ATTR:host"] != "node-1");
        wait_for("its migration", || {
            (lab.migrations(id) == ["done"]).then_some(())
        });
    }
    let inventory = nova.inventory("node-1", instances, &instances[..1]).await;
    let inventory = inventory.unwrap();
    assert_eq!(
        (inventory.servers.len(), inventory.migrations.len()),
        (3, 3)
    );
    for server in inventory.servers {
        let mut migrations = inventory.migrations.iter();
        let migration = migrations.find(|it| it.instance == server.id).unwrap();
        assert_eq!(
            (&*migration.kind, &*migration.status),
            ("evacuation", "done")
        );
        assert_eq!(migration.source.as_deref(), Some("node-1"));
        assert_eq!(migration.destination, server.host);
        assert_eq!(server.vm_state, "active");
        let is_traced = server.id == instances[0];
        assert_eq!(server.evacuation_started_at.is_some(), is_traced);
    }
    let id = service(nova, "node-1").await.id;
    assert_fails(nova.force_down(&id, false).await, Refused, "400");
}

/// Nova reloads its policy file when it changes.
async fn reports_missing_rights(lab: &OpenStack, nova: &Nova, instance: &str) {
    let traced = [instance.to_owned()];
    for rule in [
        "context_is_admin",
        "servers:detail:get_all_tenants",
        "servers:allow_all_filters",
        "os-extended-server-attributes",
        "os-migrations:index:host",
        "os-instance-actions:list",
    ] {
        let revoke = |line: &str| match line.contains(&format!("{rule}\":")) {
            true => line.replace("evacuator", "other") + "\n",
            false => format!("{line}\n"),
        };
        let policy = String::from_iter(POLICY.lines().map(revoke));
        fs::write(lab.path("etc/nova-policy.yaml"), policy).unwrap();
        let result = match rule {
            "context_is_admin" => nova.start(instance).await,
            _ => nova.inventory("node-1", &[], &traced).await.map(drop),
        };
        assert!(result.is_err(), "{rule} is not needed");
        assert_fails(result, Refused, rule);
    }
}
