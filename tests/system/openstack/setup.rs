//! Tests `compute-ha setup` against a real Keystone and Nova. The checks share one lab.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};

use super::client;
use crate::support::openstack::OpenStack;
use crate::support::{LIMIT, program, run_unchecked, write_private};

/// Runs the command with this administrator's file, and checks its outcome and output.
#[track_caller]
fn setup(directory: &Path, admin: &str, arguments: &str, expected: Result<&str, &str>) -> String {
    write_private(&directory.join("admin"), admin);
    write_private(&directory.join("conf"), "");
    let mut command = Command::new(program("compute-ha"));
    command
        .current_dir(directory)
        .args(["setup", "admin", "--config-file", "conf"]);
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
    lab.create_servers("small", ["node-1"]);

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

    setup(
        directory,
        &admin,
        "--no-access-rules",
        Ok("with 0 access rules"),
    );
    setup(directory, &admin, "--no-access-rules", Ok("unchanged"));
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
