//! Reading `clouds.yaml` and `secure.yaml`, judged by the login that results.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ceilometer_ha::openstack::Nova;
use serde_json::{Value as Json, json};

use crate::support::openstack::{HttpServer, Response, clouds_yaml};
use crate::support::{LIMIT, write_private};

/// The `auth` object that these files log in with. `URL` stands for Keystone's.
async fn login(clouds: &str, secure: Option<&str>, name: Option<&str>) -> Json {
    let keystone = HttpServer::start(None, |_| Response::json(401, "", &Json::Null));
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("clouds.yaml");
    write_private(&path, clouds.replace("URL", &keystone.url));
    if let Some(secure) = secure {
        write_private(&folder.path().join("secure.yaml"), secure);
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
async fn a_file_from_horizon_works_with_its_password_in_secure_yaml() {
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
async fn anchors_hyphens_and_shared_domains_are_understood() {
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
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("clouds.yaml");
    assert!(error(&path, None).contains("clouds.yaml: cannot read the file"));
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
