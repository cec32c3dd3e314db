//! Tests the reading of `clouds.yaml` and `secure.yaml` by inspecting the resulting login request.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ha_decider::nova::Nova;
use serde_json::{Value as Json, json};

use crate::support::openstack::{HttpServer, Response, clouds_yaml};
use crate::support::{LIMIT, write_private};

/// Returns the `auth` object of the login request that these files produce. In `clouds`, the placeholder `URL` is
/// replaced with Keystone's URL.
async fn login(clouds: &str, secure: Option<&str>, name: Option<&str>) -> Json {
    let keystone = HttpServer::start(None, |_| Response::json(401, "", &Json::Null));
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("clouds.yaml");
    let parts = clouds
        .split("_URL")
        .map(|it| it.replace("URL", &keystone.url));
    write_private(&path, Vec::from_iter(parts).join("_URL"));
    if let Some(secure) = secure {
        write_private(&directory.path().join("secure.yaml"), secure);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    }
    let nova = Nova::from_clouds_yaml(&path, name, LIMIT).unwrap();
    nova.services().await.unwrap_err();
    let request = &keystone.requests("POST /v3/auth/tokens ")[0];
    serde_json::from_str::<Json>(&request.body).unwrap()["auth"].take()
}

fn error(path: &Path, name: Option<&str>) -> String {
    let result = Nova::from_clouds_yaml(path, name, LIMIT);
    result.err().expect("an error").to_string()
}

#[tokio::test]
async fn clouds_yaml_from_horizon_is_merged_with_the_password_in_secure_yaml() {
    let clouds = "\u{feff}# Downloaded\r\ncache: {expiration_time: 5}\r\nclouds:\r\n  other:\r\n    regions: [a, {name: b}]\r\n  \
        openstack:\r\n    auth:\r\n      auth_url: URL/v3/\r\n      username: \"ha\"\r\n      project_id: 12e4\r\n      \
        project_name: \"service\"\r\n      user_domain_name: \"Default\"\r\n    cacert: ''\r\n    verify: true\r\n    \
        identity_api_version: 3\r\n";
    let secure = "clouds:\n  openstack:\n    auth:\n      password: 007\n";
    let user = json!({"name": "ha", "domain": {"name": "Default"}, "password": "007"});
    let identity = json!({"methods": ["password"], "password": {"user": user}});
    assert_eq!(
        login(clouds, Some(secure), Some("openstack")).await,
        json!({"identity": identity, "scope": {"project": {"id": "12e4"}}})
    );
}

#[tokio::test]
async fn yaml_anchors_hyphenated_keys_and_shared_domains_are_parsed() {
    let clouds = "base: &base {auth-url: 'URL', domain_name: corp, password: true}\n\
        clouds:\n  a:\n    project_name: p\n    auth:\n      <<: *base\n      user_id: u\n";
    let auth = login(clouds, None, None).await;
    let project = json!({"name": "p", "domain": {"name": "corp"}});
    assert_eq!(auth["scope"]["project"], project);
    let user = json!({"id": "u", "password": "true"});
    assert_eq!(auth["identity"]["password"]["user"], user);
}

#[test]
fn errors_name_the_cause_and_never_the_password() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("clouds.yaml");
    assert!(error(&path, None).contains("clouds.yaml: cannot read the file"));
    write_private(
        &directory.path().join("large.pem"),
        "\n".repeat((1 << 20) + 1),
    );
    let with = |line| clouds_yaml("http://127.0.0.1:1", "hunter2", line);
    let changed = |from, to| with("").replace(from, to);
    for (text, expected) in [
        (String::new(), "no cloud is defined"),
        (with("") + "  more: {}", "name one of [\"lab\", \"more\"]"),
        (changed("password: ", "password: *"), "at line 6"),
        (
            changed("password: hunter2", "password: [hunter2]"),
            "line 6",
        ),
        (changed("password", "pasword"), "auth.password is missing"),
        (changed("project_name", "system_scope"), "a project scope"),
        (changed("http://", ""), "auth_url is not an HTTP"),
        (changed("//", "//u:hunter2@"), "auth_url is not an HTTP"),
        (changed("lab", "l\0"), "not UTF-8"),
        (with("auth_type: token"), "\"token\" is not supported"),
        (with("auth_type: v3applicationcredential"), "_secret is"),
        (with("verify: False"), "set cacert instead"),
        (with("cacert: ca.pem"), "/ca.pem: No such file"),
        (with("cacert: clouds.yaml"), "no PEM certificate"),
        (
            with("cacert: large.pem"),
            "large.pem: the file exceeds 1 MiB",
        ),
        (with("compute_endpoint_override: nova"), "override is not"),
        (with("") + &" ".repeat(1 << 20), "exceeds 1 MiB"),
    ] {
        write_private(&path, text);
        let error = error(&path, None);
        assert!(error.contains(expected), "{expected}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
    write_private(&path, with(""));
    assert!(error(&path, Some("prod")).contains("\"prod\" is not defined; the file has [\"lab\"]"));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    assert!(Nova::from_clouds_yaml(&path, None, LIMIT).is_ok());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(error(&path, None).contains("all users can read it"));
}

#[tokio::test]
async fn openrc_file_is_parsed_without_being_executed() {
    let directory = tempfile::tempdir().unwrap();
    let trace = directory.path().join("ran");
    let script = format!(
        "\u{feff}#!/usr/bin/env bash\r\ntouch {}\r\n\
         for key in $( set | awk '{{FS=\"=\"}} /^OS_/ {{print $1}}' ); do unset $key ; done\n\
         base=URL\nexport OS_AUTH_URL=${{base}}/v3 # Keystone's\n\
         export OS_USERNAME=ha OS_USER_DOMAIN_NAME=\"Our Domain\"; export OS_TENANT_ID=old\n\
         if [ -z \"$OS_USER_DOMAIN_NAME\" ]; then unset OS_USER_DOMAIN_NAME; fi\n\
         unset OS_TENANT_ID\nOS_PROJECT_NAME=${{PROJECT:-service}}\n\
         declare -x OS_PASSWORD='a$b#'\\''c '\"\\$d\"\nexport PS1=\"$(whoami)\"\n",
        trace.display()
    );
    let auth = login(&script, None, Some("any")).await;
    let user = json!({"name": "ha", "domain": {"name": "Our Domain"}, "password": "a$b#'c $d"});
    assert_eq!(auth["identity"]["password"]["user"], user);
    assert_eq!(auth["scope"]["project"]["name"], "service");
    assert!(!trace.exists());
}

#[test]
fn openrc_values_that_need_execution_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("openrc");
    let uncertain = "line 3: OS_PASSWORD depends on";
    for (lines, expected) in [
        ("read -sr INPUT\nexport OS_PASSWORD=$INPUT", uncertain),
        ("\nread -s OS_PASSWORD", uncertain),
        ("\nexport OS_PASSWORD=$(cat hunter2)", uncertain),
        ("\nexport OS_PASSWORD=`cat hunter2`", uncertain),
        ("\nexport OS_PASSWORD=\"pa$$hunter2\"", uncertain),
        ("if true; then\nexport OS_PASSWORD=hunter2\nfi", uncertain),
        ("true &&\nexport OS_PASSWORD=hunter2", uncertain),
        ("login() {\nexport OS_PASSWORD=hunter2\n}", uncertain),
        (
            "export OS_PASSWORD=my hunter2",
            "line 2: write NAME='value'",
        ),
        ("export OS_PASSWORD = hunter2", "line 2: write NAME='value'"),
        (
            "export OS_PASSWORD='hunter2",
            "line 2: a quote or bracket is not closed",
        ),
    ] {
        write_private(&path, format!("export OS_USERNAME=ha\n{lines}\n"));
        let error = error(&path, None);
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{lines}: {error}"
        );
    }
}

#[test]
fn errors_in_an_openrc_file_name_its_variables() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("openrc");
    let login = "export OS_AUTH_URL=http://127.0.0.1:1 OS_USERNAME=ha OS_PASSWORD=p\n";
    for (line, expected) in [
        ("", "OS_PROJECT_NAME is missing"),
        (
            "OS_PROJCT_NAME=x",
            "\"OS_PROJCT_NAME\"; did you mean OS_PROJECT_NAME?",
        ),
        ("OS_AUTH_URL=keystone", "OS_AUTH_URL is not an HTTP"),
        (
            "OS_AUTH_TYPE=token",
            "OS_AUTH_TYPE \"token\" is not supported",
        ),
        (
            "OS_PROJECT_NAME=x OS_INSECURE=true",
            "set OS_CACERT instead",
        ),
    ] {
        write_private(&path, format!("{login}{line}\n"));
        let error = error(&path, None);
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[tokio::test]
async fn settings_of_the_first_region_apply_by_default() {
    let clouds = "clouds:\n  a:\n    auth: {auth_url: 'http://127.0.0.1:1', username: u, password: p, project_name: x}\n    \
        regions:\n    - {name: east, values: {auth: {auth_url: 'URL', project_name: eastern}}}\n    - west\n";
    assert_eq!(
        login(clouds, None, None).await["scope"]["project"]["name"],
        "eastern"
    );
}

#[test]
fn unknown_keys_are_reported_and_sibling_files_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| write_private(&directory.path().join(name), text);
    write(
        "clouds-public.yaml",
        "public-clouds: {vendor: {auth: {auth_url: 'http://127.0.0.1:1'}}}",
    );
    write("secure.yml", "clouds: {a: {auth: {password: p}}}");
    write(
        "clouds.yaml",
        "clouds: {a: {profile: vendor, regoin_name: r, volume_api_version: 3, image_interface: public, \
         auth: {username: u, project_name: x, user_domian_name: d}}}",
    );
    let nova = Nova::from_clouds_yaml(&directory.path().join("clouds.yaml"), None, LIMIT).unwrap();
    let meant = nova
        .warnings()
        .iter()
        .map(|it| it.rsplit(' ').next().unwrap());
    assert_eq!(Vec::from_iter(meant), ["region_name?", "user_domain_name?"]);
}

#[test]
fn copy_paste_artifacts_in_clouds_yaml_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("clouds.yaml");
    for (text, expected) in [
        (
            "```yaml\nclouds: {}\n```\n",
            "line 1 has a Markdown code fence",
        ),
        (
            "clouds:\n  a:\n    x:\u{a0}1\n    y: 2\n",
            "line 3 has a no-break space",
        ),
        (
            "# Old Mac\rexport OS_USERNAME=u\r",
            "OS_AUTH_URL is missing",
        ),
    ] {
        write_private(&path, text);
        assert!(
            error(&path, None).contains(expected),
            "{}",
            error(&path, None)
        );
    }
}
