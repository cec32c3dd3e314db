//! Tests `compute-ha setup` against a real Keystone and Nova. The checks share one lab.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};

use crate::decider::openstack::client;
use crate::support::openstack::{OpenStack, Response};
use crate::support::releases::fixture;
use crate::support::{LIMIT, program, run_unchecked, write_private};

/// The user that `setup` creates by default.
const USER: &str = "compute-ha";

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

/// The ID of the record with this name in one of Keystone's collections, such as `users`.
fn id_of(lab: &OpenStack, collection: &str, name: &str) -> String {
    let found = listed(lab, &format!("/{collection}?name={name}"), collection);
    found[0]["id"].as_str().unwrap().to_owned()
}

/// Sends Keystone an administrator's request, which must succeed.
#[track_caller]
fn change(lab: &OpenStack, line: &str, body: &Json) {
    let (status, response) = lab.request("admin", "keystone", line, body);
    assert!(status < 300, "{line}: {response}");
}

fn credentials(lab: &OpenStack, user: &str) -> Vec<Json> {
    let user = id_of(lab, "users", user);
    let key = "application_credentials";
    listed(lab, &format!("/users/{user}/{key}"), key)
}

#[tokio::test]
async fn setup_creates_rotates_and_prunes_a_credential() {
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
    rename_the_service_role(&lab);
    let plan = setup(
        directory,
        &admin,
        "--dry-run",
        Ok("would create the user compute-ha"),
    );
    assert!(plan.contains("would create the role service"), "{plan}");
    assert!(listed(&lab, "/roles?name=service", "roles").is_empty());
    assert!(listed(&lab, "/projects?name=compute-ha", "projects").is_empty() && !file.exists());

    let printed = setup(directory, &admin, "", Ok("  may evacuate\n"));
    let first = written();
    let secret = first.rsplit('"').nth(1).unwrap();
    assert!(
        secret.len() > 40 && !printed.contains(secret) && !first.contains("admin"),
        "{printed}"
    );
    assert_eq!(client(&first, LIMIT).services().await.unwrap().len(), 3);
    assert_only_credential_is_current(&lab, USER);
    let openrc = format!(
        "export OS_AUTH_URL={}\nexport OS_USERNAME=admin\nexport OS_PASSWORD=admin\nexport OS_PROJECT_NAME=admin\n",
        lab.url("keystone")
    );
    setup(directory, &openrc, "", Ok("unchanged"));
    let old_flags = "--service-role --no-access-rules";
    setup(directory, &admin, old_flags, Ok("unchanged"));
    assert_eq!(
        (written(), credentials(&lab, USER).len()),
        (first.clone(), 1)
    );

    assert_clusters(&lab, directory);
    assert_hidden_image_keeps_its_mark(&lab, &first, &instance).await;
    assert_an_outage_behind_nova_is_fatal(&lab, directory);
    assert_ceph_login_is_tried(directory, &admin);

    let policy = fs::read_to_string(lab.path("etc/nova-policy.yaml")).unwrap();
    fs::write(
        lab.path("etc/nova-policy.yaml"),
        "\"os_compute_api:os-evacuate\": \"!\"\n",
    )
    .unwrap();
    setup(directory, &admin, "--rotate", Err("may not evacuate"));
    assert_eq!(
        (written(), credentials(&lab, USER).len()),
        (first.clone(), 1)
    );
    fs::write(lab.path("etc/nova-policy.yaml"), policy).unwrap();

    setup(directory, &admin, "--rotate", Ok("changed: copy"));
    assert_ne!(written(), first);
    setup(directory, &admin, "--prune --dry-run", Ok("would delete"));
    client(&first, LIMIT).services().await.unwrap();
    setup(directory, &admin, "--prune", Ok("deleted the credential"));
    client(&first, LIMIT).services().await.unwrap_err();
    client(&written(), LIMIT).services().await.unwrap();

    for (user, roles, release) in [
        ("rules-0.6", &["admin"][..], Some("0.6")),
        ("rules-0.7", &["admin", "service"], Some("0.7")),
        ("admin-only", &["admin"], None),
    ] {
        let rules = release.map_or("[]".to_owned(), |release| {
            fixture(release, "access-rules.json")
        });
        let old = create_old_account(&lab, user, roles, &rules);
        assert_replaced(&lab, user, &old).await;
    }
}

/// Leaves Keystone without a role named `service`, as before 2023.2. Deleting it would revoke the services' tokens.
fn rename_the_service_role(lab: &OpenStack) {
    let line = format!("PATCH /roles/{}", id_of(lab, "roles", "service"));
    let unlock = json!({"role": {"options": {"immutable": false}}});
    change(lab, &line, &unlock);
    change(lab, &line, &json!({"role": {"name": "renamed"}}));
}

#[track_caller]
fn assert_only_credential_is_current(lab: &OpenStack, user: &str) {
    let found = credentials(lab, user);
    let [credential] = &found[..] else {
        panic!("expected one credential: {found:?}");
    };
    let roles = credential["roles"].as_array().unwrap();
    for name in ["admin", "service"] {
        assert!(roles.iter().any(|role| role["name"] == name), "{roles:?}");
    }
    let rules = credential["access_rules"].as_array();
    assert!(rules.is_none_or(Vec::is_empty), "{rules:?}");
}

/// A credential of an earlier release must work until `setup` has replaced and pruned it.
async fn assert_replaced(lab: &OpenStack, user: &str, old: &str) {
    let admin = lab.clouds_yaml("admin", "");
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let file = directory.join("old.yaml");
    write_private(&file, old);
    let arguments = format!("--user {user} --output old.yaml");

    setup(directory, &admin, &arguments, Ok("changed: copy"));
    client(old, LIMIT).services().await.unwrap();

    let prune = format!("{arguments} --prune");
    setup(directory, &admin, &prune, Ok("deleted the credential"));
    client(old, LIMIT).services().await.unwrap_err();
    assert_only_credential_is_current(lab, user);
    let new = fs::read_to_string(&file).unwrap();
    client(&new, LIMIT).services().await.unwrap();
}

/// Creates a project, a user and a credential as an earlier `setup` did on this host. Returns the `clouds.yaml`.
fn create_old_account(lab: &OpenStack, name: &str, roles: &[&str], rules: &str) -> String {
    change(lab, "POST /projects", &json!({"project": {"name": name}}));
    let user = json!({"name": name, "password": name, "managed_by": "compute-ha"});
    change(lab, "POST /users", &json!({"user": user}));
    let project = id_of(lab, "projects", name);
    let user = id_of(lab, "users", name);
    for role in roles {
        let role = id_of(lab, "roles", role);
        let grant = format!("PUT /projects/{project}/users/{user}/roles/{role}");
        change(lab, &grant, &Json::Null);
    }

    let host = credentials(lab, USER)[0]["description"].take();
    let rules: Json = serde_json::from_str(rules).unwrap();
    let fields = json!({"name": name, "description": host, "access_rules": rules});
    let line = format!("POST /users/{user}/application_credentials");
    let body = json!({"application_credential": fields});
    let (status, response) = lab.request(name, "keystone", &line, &body);
    assert_eq!(status, 201, "{response}");
    let created = &response["application_credential"];
    let auth = json!({
        "auth_url": lab.url("keystone"),
        "application_credential_id": created["id"],
        "application_credential_secret": created["secret"],
    });
    let cloud = json!({"auth_type": "v3applicationcredential", "auth": auth});
    json!({"clouds": {"compute-ha": cloud}}).to_string()
}

/// Neutron is down, so that Nova answers 500 for an instance's ports.
fn assert_an_outage_behind_nova_is_fatal(lab: &OpenStack, directory: &Path) {
    let mut servers = lab.nova("GET /servers/detail", &Json::Null);
    servers["servers"][0]["addresses"] = json!({"net": [{"addr": "192.0.2.1"}]});
    let proxy = lab.proxy(move |request, forward| match &request.head {
        head if head.contains("os-interface") => Response::json(500, "", &Json::Null),
        head if head.contains("servers/detail") => Response::json(200, "", &servers),
        _ => forward(request),
    });
    let endpoint = format!("compute_endpoint_override: {}", proxy.url);
    let admin = lab.clouds_yaml("admin", &endpoint);
    let cause = "the right to read ports is unverified";
    setup(directory, &admin, "--rotate", Err(cause));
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
        assert_eq!(cloud.servers[0].marks.len(), 1, "{is_hidden}");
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
