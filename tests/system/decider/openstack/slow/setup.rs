//! Tests `compute-ha setup` against a real Keystone and Nova. The checks share one lab.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value as Json, json};

use crate::decider::openstack::client;
use crate::support::openstack::{OpenStack, Response};
use crate::support::{LIMIT, program, run_unchecked, write_private};

/// Runs the command with this administrator's file, and checks its outcome and output.
#[track_caller]
fn setup(directory: &Path, admin: &str, arguments: &str, expected: Result<&str, &str>) -> String {
    write_private(&directory.join("admin"), admin);
    write_private(&directory.join("conf"), "");
    let mut command = Command::new(program("compute-ha"));
    command.current_dir(directory).env("PATH", directory).args([
        "setup",
        "admin",
        "--config-file",
        "conf",
    ]);
    let output = run_unchecked(command.args(arguments.split_whitespace()));
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let (Ok(text) | Err(text)) = expected;
    assert!(
        output.status.success() == expected.is_ok() && printed.contains(text),
        "{arguments}: {printed}"
    );
    printed
}

fn listed(lab: &OpenStack, path: &str, key: &str) -> Vec<Json> {
    let (_, found) = lab.request("admin", "keystone", &format!("GET {path}"), &Json::Null);
    found[key].as_array().unwrap().clone()
}

fn credentials(lab: &OpenStack) -> Vec<Json> {
    let user = &listed(lab, "/users?name=compute-ha", "users")[0]["id"];
    let key = "application_credentials";
    listed(
        lab,
        &format!("/users/{}/{key}", user.as_str().unwrap()),
        key,
    )
}

#[tokio::test]
async fn setup_creates_rotates_and_prunes_a_restricted_credential() {
    let lab = OpenStack::start("[keystone_authtoken]\nservice_type = compute\n");
    let directory = tempfile::tempdir().unwrap();
    let (directory, admin) = (directory.path(), lab.clouds_yaml("admin", ""));
    let file = directory.join("decider/clouds.yaml");
    let written = || fs::read_to_string(&file).unwrap();
    let [instance] = lab.create_servers("small", ["node-1"]);

    for (login, arguments, cause) in [
        (
            admin.replace("password: ", "password: x"),
            "",
            "check the credentials",
        ),
        (lab.clouds_yaml("demo", ""), "", "os-services:list"),
        (
            lab.clouds_yaml("admin", "region_name: Two"),
            "",
            "region_name",
        ),
        (admin.clone(), "--domain other", "Could not find domain"),
        (admin.clone(), "--user demo", "was not created by setup"),
        (admin.clone(), "--output admin", "move the file away"),
        (admin.clone(), "--output conf/clouds.yaml", "cannot write"),
        (admin.clone(), "--prune", "without --prune first"),
    ] {
        setup(directory, &login, arguments, Err(cause));
    }
    setup(
        directory,
        &admin,
        "--dry-run",
        Ok("would create the user compute-ha"),
    );
    assert!(listed(&lab, "/projects?name=compute-ha", "projects").is_empty() && !file.exists());

    let printed = setup(directory, &admin, "", Ok("  may evacuate\n"));
    for service in ["Nova", "Neutron", "Glance", "Placement"] {
        assert!(
            printed.contains(&format!("accepted by {service}")),
            "{printed}"
        );
    }
    let first = written();
    let secret = first.rsplit('"').nth(1).unwrap();
    assert!(
        secret.len() > 40 && !printed.contains(secret) && !first.contains("admin"),
        "{printed}"
    );
    assert_eq!(client(&first, LIMIT).services().await.unwrap().len(), 3);
    let rules = credentials(&lab)[0]["access_rules"].to_string();
    assert!(rules.contains("/v2.1/servers/*/action"), "{rules}");
    let openrc = format!(
        "export OS_AUTH_URL={}\nexport OS_USERNAME=admin\nexport OS_PASSWORD=admin\nexport OS_PROJECT_NAME=admin\n",
        lab.url("keystone")
    );
    setup(directory, &openrc, "", Ok("unchanged"));
    assert_eq!((written(), credentials(&lab).len()), (first.clone(), 1));

    assert_clusters(&lab, directory);
    assert_hidden_image_keeps_its_mark(&lab, &first, &instance).await;
    assert_failures_behind_nova_are_fatal(&lab, directory);
    assert_ceph_login_is_tried(directory, &admin);

    let policy = fs::read_to_string(lab.path("etc/nova-policy.yaml")).unwrap();
    fs::write(
        lab.path("etc/nova-policy.yaml"),
        "\"os_compute_api:os-evacuate\": \"!\"\n",
    )
    .unwrap();
    setup(directory, &admin, "--rotate", Err("may not evacuate"));
    assert_eq!((written(), credentials(&lab).len()), (first.clone(), 1));
    fs::write(lab.path("etc/nova-policy.yaml"), policy).unwrap();

    setup(directory, &admin, "--rotate", Ok("changed: copy"));
    assert_ne!(written(), first);
    setup(directory, &admin, "--prune --dry-run", Ok("would delete"));
    client(&first, LIMIT).services().await.unwrap();
    setup(directory, &admin, "--prune", Ok("deleted the credential"));
    client(&first, LIMIT).services().await.unwrap_err();
    client(&written(), LIMIT).services().await.unwrap();

    let granted = "will grant it the role service";
    setup(directory, &admin, "--service-role", Ok(granted));
    setup(directory, &admin, "--service-role", Ok("unchanged"));
    setup(directory, &admin, "--prune", Ok("deleted the credential"));
    let roles = credentials(&lab)[0]["roles"].to_string();
    assert!(roles.contains("\"service\""), "{roles}");

    assert_rejected_rules_need_a_choice(&lab, directory);
}

/// Registers Placement as Cinder and as Barbican, whose keystonemiddleware thus has the wrong `service_type`.
fn assert_rejected_rules_need_a_choice(lab: &OpenStack, directory: &Path) {
    let admin = lab.clouds_yaml("admin", "");
    let written = || fs::read_to_string(directory.join("decider/clouds.yaml")).unwrap();
    let register = |kind: &str| {
        let service = json!({"service": {"type": kind, "name": kind}});
        let (_, created) = lab.request("admin", "keystone", "POST /services", &service);
        let id = created["service"]["id"].as_str().unwrap().to_owned();
        let endpoint = json!({"endpoint": {
            "service_id": id, "interface": "public", "region_id": "RegionOne", "url": lab.url("placement"),
        }});
        lab.request("admin", "keystone", "POST /endpoints", &endpoint);
        id
    };
    let assert_rejected = |arguments: &str, kind: &str| {
        let before = (written(), credentials(lab).len());
        let printed = setup(
            directory,
            &admin,
            arguments,
            Err("Cinder rejects its access rules"),
        );
        for text in [
            &format!("`[keystone_authtoken] service_type = {kind}` for Cinder"),
            "/etc/kolla/config/cinder.conf",
            "service_type = key-manager` for Barbican",
            "--no-access-rules",
            "ceilometer_ha_access_rules: false",
        ] {
            assert!(printed.contains(text), "{text}: {printed}");
        }
        assert_eq!((written(), credentials(lab).len()), before);
    };
    let [cinder, _] = ["block-storage", "key-manager"].map(register);
    assert_rejected("", "block-storage");

    let restricted = written();
    setup(
        directory,
        &admin,
        "--no-access-rules",
        Ok("with 0 access rules"),
    );
    let unrestricted = written();
    assert_ne!(unrestricted, restricted);
    setup(directory, &admin, "--no-access-rules", Ok("unchanged"));
    setup(directory, &admin, "--prune", Ok("it has no access rules"));
    assert_eq!((written(), credentials(lab).len()), (unrestricted, 1));

    let renamed = json!({"service": {"type": "volumev3"}});
    lab.request(
        "admin",
        "keystone",
        &format!("PATCH /services/{cinder}"),
        &renamed,
    );
    assert_rejected("--rotate", "volumev3");
}

/// Nova answers 500 both if another service rejects the token and if that service is down.
fn assert_failures_behind_nova_are_fatal(lab: &OpenStack, directory: &Path) {
    let error = || Response::json(500, "", &Json::Null);
    let is_first = AtomicBool::new(true);
    let rejecting = lab.proxy(move |request, forward| {
        // The administrator's request comes second.
        if request.head.contains("os-floating-ip-pools") && is_first.swap(false, Ordering::Relaxed)
        {
            error()
        } else {
            forward(request)
        }
    });
    let mut servers = lab.nova("GET /servers/detail", &Json::Null);
    servers["servers"][0]["addresses"] = json!({"net": [{"addr": "192.0.2.1"}]});
    let down = lab.proxy(move |request, forward| match &request.head {
        head if head.contains("os-floating-ip-pools") || head.contains("os-interface") => error(),
        head if head.contains("servers/detail") => Response::json(200, "", &servers),
        _ => forward(request),
    });
    for (proxy, cause) in [
        (rejecting, "service_type = network` for Neutron"),
        (down, "the right to read ports is unverified"),
    ] {
        let admin = lab.clouds_yaml(
            "admin",
            &format!("compute_endpoint_override: {}", proxy.url),
        );
        setup(directory, &admin, "--rotate", Err(cause));
    }
}

/// Uses a `ceph` program that reads the administrator's key, but is too old for the new one.
fn assert_ceph_login_is_tried(directory: &Path, admin: &str) {
    let script = r#"#!/bin/sh
case "$CEPH_ARGS $*" in
--key=new-key*) echo 'Malformed input' >&2; exit 1 ;;
*get-or-create-key*) echo new-key ;;
*'mon dump'*) echo '{"mons": [{"name": "a", "public_addrs": {"addrvec": [{"type": "v2", "addr": "127.0.0.1:3300"}]}}]}' ;;
esac
"#;
    let (ceph, login) = (
        directory.join("ceph"),
        directory.join("decider/ceph_login.conf"),
    );
    fs::write(&ceph, script).unwrap();
    fs::set_permissions(&ceph, fs::Permissions::from_mode(0o755)).unwrap();
    let printed = setup(
        directory,
        admin,
        "--rotate --ceph-conf conf",
        Err("Malformed input"),
    );
    assert!(
        printed.contains("ceph-common") && !login.exists(),
        "{printed}"
    );

    fs::write(&ceph, script.replace("exit 1", "exit 0")).unwrap();
    setup(directory, admin, "--ceph-conf conf", Ok("ceph_login.conf"));
    assert!(fs::read_to_string(login).unwrap().contains("key = new-key"));
}

async fn assert_hidden_image_keeps_its_mark(lab: &OpenStack, clouds_yaml: &str, instance: &str) {
    let image = lab.server(instance)["image"]["id"].take();
    let line = format!("PATCH /v2/images/{}", image.as_str().unwrap());
    for is_hidden in [true, false] {
        let changes = json!([
            {"op": "replace", "path": "/tags", "value": ["evacuable"]},
            {"op": "replace", "path": "/os_hidden", "value": is_hidden},
        ]);
        assert_eq!(lab.request("admin", "glance", &line, &changes).0, 200);
        let cloud = client(clouds_yaml, LIMIT).cloud().await.unwrap();
        assert_eq!(cloud.workloads[0].server.marks.len(), 1, "{is_hidden}");
    }
}

/// Derives clusters with the credential that `setup` has written.
fn assert_clusters(lab: &OpenStack, directory: &Path) {
    for (name, metadata, hosts) in [
        (
            "east",
            json!({"availability_zone": "az-1", "storage": "ceph-a"}),
            &["node-2", "node-3"][..],
        ),
        ("gpu", json!({"gpu": "true"}), &["node-2"]),
    ] {
        let created = lab.nova("POST /os-aggregates", &json!({"aggregate": {"name": name}}));
        let action = format!("POST /os-aggregates/{}/action", created["aggregate"]["id"]);
        lab.nova(&action, &json!({"set_metadata": {"metadata": metadata}}));
        for host in hosts {
            lab.nova(&action, &json!({"add_host": {"host": host}}));
        }
    }
    for (arguments, is_success, expected) in [
        (
            "--from zone",
            true,
            "node-1  nova\nnode-2  az-1\nnode-3  az-1\n",
        ),
        (
            "--from aggregate --key storage",
            true,
            "node-2  ceph-a\nnode-3  ceph-a\n",
        ),
        ("--from aggregate", false, "\"node-2\" would be in both"),
    ] {
        let mut command = Command::new(program("compute-ha"));
        command
            .current_dir(directory)
            .args(["clusters", "--config-file", "conf"]);
        let output = run_unchecked(command.args(arguments.split(' ')));
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.success() == is_success && printed.contains(expected),
            "{arguments}: {printed}"
        );
    }
}
