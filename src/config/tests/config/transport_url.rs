//! Differential tests of `transport_url` parsing against oslo.messaging, comparing every broker. URLs that only one
//! parser accepts are listed explicitly.

use std::time::Duration;

use ha_config::{BrokerSettings, ConfigText, Loaded, Problems, Scope, load};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value as Json, json};

/// Number of generated URLs. oslo.messaging parses all of them in one Python process.
const GENERATED: usize = 200;

const URLS: &[&str] = &[
    "rabbit://h",
    "rabbit://h/",
    "rabbit://h//",
    "rabbit://h/%2F",
    "RABBIT://h/V",
    "kombu://u:p@h/v",
    "rabbit://u:p@h:5673/v",
    "rabbit://u@h/v",
    "rabbit://u:@h/v",
    "rabbit://:p@h/v",
    "rabbit://u:p@/v",
    "rabbit://u:p@:5673/v",
    "rabbit://u:p@a:1,u2:p2@b:2,u3:p3@c/v",
    "rabbit://u:p@a:1,b:2/v",
    "rabbit://a,b,,c/v",
    "rabbit://u:p@[::1]:5673/v",
    "rabbit://u:p@[fd00::1],[fd00::2]:7/v",
    "rabbit://u:p@fd00::1/v",
    "rabbit://u%40x:p%3Aq%23%3F@h/a%2Fb%20c",
    "rabbit://us@er:pa:ss@h/v",
    "rabbit://u:p@ss@h/v",
    "rabbit://u:p%zz%4@h/v",
    "rabbit://u:p+q@h/a+b",
    "rabbit://żółw:hasło@h/wirtualny",
    "rabbit://h/v?ssl=1&ssl_ca_file=%2Fetc%2Fca.pem&ssl_ca_file=",
    "rabbit://h/v?heartbeat_timeout_threshold=7",
    "rabbit://h/v#fragment",
    // Rejected by both parsers.
    "h",
    "kafka://h",
    "rabbit://u:p@h:port/v",
    "rabbit://u:p@h:65536/v",
    "rabbit://u:p@[h]/v",
    "rabbit://u:p@h:/v",
    "rabbit://u:p/q@h:1/v",
    "rabbit://u:p?q@h:1/v",
    "rabbit://u:p#q@h:1/v",
    "rabbit://u:p,q@h:1/v",
];

/// URLs that oslo.messaging accepts but this project rejects, because they can never reach a broker.
const ACCEPTED_ONLY_BY_OSLO: &[&str] = &["rabbit://u:p@h:0/v", "rabbit://u:p@a b/v"];

/// A valid URL that only oslo.messaging fails on, because it does not re-escape the `/` in the password before passing
/// it to its RabbitMQ client.
const REJECTED_ONLY_BY_OSLO: &str = "rabbit://u:p%2Fq@h/v";

fn read(url: &str, more: &str) -> Result<Loaded, Problems> {
    let file = ConfigText {
        path: "/etc/ha/ha.conf".into(),
        text: format!(
            "[DEFAULT]\ntransport_url = {}\n{more}",
            url.replace('$', "$$")
        ),
    };
    load(Scope::Everything, &[file], &[], "node", false)
}

fn broker(url: &str) -> Option<BrokerSettings> {
    let broker = read(url, "").ok()?.settings.broker;
    broker.is_usable.then_some(broker)
}

fn shown(settings: &BrokerSettings) -> Json {
    let members = settings.members.iter().map(|member| {
        json!({
            "host": member.host.to_lowercase(), "port": member.port, "user": member.user,
            "password": member.password.expose(), "virtual_host": settings.virtual_host,
        })
    });
    Json::Array(members.collect())
}

fn oslo(urls: &[String]) -> Vec<Json> {
    let request = serde_json::to_string(urls).unwrap();
    let answer = crate::ceilometer::run_script("transport.py", &[], &request);
    serde_json::from_value(answer.unwrap_or_else(|problem| panic!("{problem}"))).unwrap()
}

#[test]
fn urls_resolve_to_the_same_brokers_as_in_oslo_messaging() {
    let name = "[a-zA-Z0-9&=$_.+!*()%-]{1,6}";
    let host = "(h[a-z0-9]{0,3}|10\\.0\\.0\\.[1-9]|\\[fd00::[1-9]\\])(:[1-9][0-9]{0,3})?";
    let member = format!("({name}:{name}@)?{host}");
    let generated = format!("rabbit://{member}(,{member}){{0,2}}(/{name})?");
    let strategy = proptest::string::string_regex(&generated).unwrap();
    let mut runner = TestRunner::deterministic();
    let urls: Vec<String> = URLS
        .iter()
        .chain(ACCEPTED_ONLY_BY_OSLO)
        .chain([&REJECTED_ONLY_BY_OSLO])
        .map(|url| (*url).to_owned())
        // Remove `%` from generated URLs, because oslo.messaging and kombu together percent-decode the virtual host one
        // time too many.
        .chain((0..GENERATED).map(|_| {
            strategy
                .new_tree(&mut runner)
                .unwrap()
                .current()
                .replace('%', "")
        }))
        .collect();
    for (url, oslo_result) in urls.iter().zip(oslo(&urls)) {
        let actual = broker(url);
        if ACCEPTED_ONLY_BY_OSLO.contains(&url.as_str()) {
            assert!(
                actual.is_none() && !oslo_result.is_null(),
                "{url}: {actual:?} {oslo_result}"
            );
            continue;
        }
        let actual = actual.as_ref().map_or(Json::Null, shown);
        if url == REJECTED_ONLY_BY_OSLO {
            assert!(
                actual[0]["password"] == "p/q" && oslo_result.is_null(),
                "{actual} {oslo_result}"
            );
            continue;
        }
        // Since the fix for CVE-2025-0938, Python refuses an IPv6 address in a list of hosts.
        if oslo_result.is_null() && url.contains('[') && url.contains(',') {
            assert!(actual.is_array(), "{url}");
            continue;
        }
        assert_eq!(actual, oslo_result["members"], "{url}");
    }
}

#[test]
fn query_parameters_override_file_options() {
    let files = "[oslo_messaging_rabbit]\nssl = false\nssl_ca_file = /other\nssl_cert_file = c.pem\n\
                 ssl_key_file = k.pem\nheartbeat_timeout_threshold = 9\n";
    let url = "rabbit://h/v?ssl=yes&ssl_ca_file=ca.pem&heartbeat_timeout_threshold=0&rabbit_quorum_queue=True";
    let oslo_result = &oslo(&[url.to_owned()])[0]["options"];
    assert_eq!(oslo_result["ssl_ca_file"], "ca.pem");
    let broker = read(url, files).unwrap().settings.broker;
    let tls = broker.tls.unwrap();
    assert_eq!(tls.ca.unwrap().to_str(), Some("/etc/ha/ca.pem"));
    assert_eq!(tls.identity.unwrap().1.to_str(), Some("/etc/ha/k.pem"));
    assert_eq!(broker.heartbeat, None);
    assert!(broker.declared.quorum && broker.declared.durable);
    let plain = read("rabbit://h/v", files).unwrap().settings.broker;
    assert_eq!(
        (plain.tls, plain.heartbeat),
        (None, Some(Duration::from_secs(9)))
    );
}

/// Each case gives a URL, whether it is usable, and part of the expected message.
#[test]
fn url_problems_are_reported_without_revealing_secrets() {
    for (url, is_usable, expected) in [
        ("rabbit://u:s3cret@a,b/v", true, "will use guest"),
        ("rabbit://u:s3cret@a/v#s3cret", true, "%23"),
        (
            "rabbit://u:s3cret@a/v?kombu_ssl_version=s3cret",
            true,
            "kombu_ssl_version is not supported",
        ),
        (
            "rabbit://u:s3cret@a/v?s3cret=1",
            true,
            "unknown URL parameter is ignored",
        ),
        (
            "rabbit://u:s3cret@a/v?ssl_ca_fil=s3cret",
            true,
            "looks like a misspelt",
        ),
        (
            "rabbit://u:s3cret@a/v?ssl=s3cret",
            false,
            "invalid URL parameter ssl, expected true or false",
        ),
        (
            "rabbit://u:s3cret@a/v?ssl=1&ssl_cert_file=/s3cret",
            false,
            "set ssl_key_file",
        ),
        (
            "rabbit://u:s3cret@a/v?ssl=1&ssl_key_file=/s3cret",
            false,
            "set ssl_cert_file",
        ),
        ("rabbit://u:s3cret@a:x/v", false, "invalid URL, expected"),
    ] {
        let messages = match read(url, "") {
            Ok(loaded) => {
                assert!(is_usable, "{url}");
                let lines = loaded.warnings.iter().map(ToString::to_string);
                lines.collect::<Vec<_>>().join("\n")
            }
            Err(problems) => {
                assert!(!is_usable, "{url}: {problems}");
                problems.to_string()
            }
        };
        assert!(messages.contains(expected), "{url}: {messages}");
        assert!(!messages.contains("s3cret"), "{url}: {messages}");
    }
}

/// Each case gives the expected brokers, or `None` for an error.
#[test]
fn rabbit_host_options_apply_when_the_url_has_no_host() {
    let section = |lines: &str| format!("[oslo_messaging_rabbit]\nrabbit_port = 99\n{lines}");
    let many = |count: usize| format!("rabbit_hosts = {}", vec!["h"; count].join(","));
    for (url, lines, expected) in [
        ("", "", Some("localhost:99")),
        ("", "rabbit_host = a", Some("a:99")),
        ("", "rabbit_host = [fd00::1]", Some("[fd00::1]:99")),
        ("", "rabbit_host = fd00::1", Some("[fd00::1]:99")),
        (
            "",
            "rabbit_hosts = a, b:7, [::1]:8",
            Some("a:99 b:7 [::1]:8"),
        ),
        ("rabbit://c/v", "rabbit_hosts = a", Some("c:5672")),
        ("rabbit:///v", "rabbit_hosts = a", Some("a:99")),
        ("", "rabbit_hosts =", None),
        ("", "rabbit_hosts = a:b", None),
        ("", "rabbit_host = a b", None),
        ("", &many(16), Some(&vec!["h:99"; 16].join(" "))),
        ("", &many(17), None),
    ] {
        let found = read(url, &section(lines)).ok();
        let found = found.map(|loaded| {
            let members = loaded
                .settings
                .broker
                .members
                .iter()
                .map(ToString::to_string);
            members.collect::<Vec<_>>().join(" ")
        });
        assert_eq!(found.as_deref(), expected, "{url} {lines}");
    }
}
