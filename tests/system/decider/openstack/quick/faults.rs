//! Tests how the client handles server faults that a real Nova cannot be made to produce.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ha_decider_core::FailureKind::{NotSent, Refused, Unknown};
use ha_support::clock;
use rustls_connector::rustls::crypto::ring;
use rustls_connector::rustls::server::WebPkiClientVerifier;
use rustls_connector::rustls::{RootCertStore, ServerConfig};
use rustls_connector::rustls_pki_types::pem::PemObject;
use rustls_connector::rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value as Json, json};

use crate::decider::openstack::{UNUSED_ID, assert_fails, client};
use crate::support::openstack::{HttpServer, Request, Response, clouds_yaml};
use crate::support::{LIMIT, run};

const LOGIN: &str = "POST /v3/auth/tokens";

/// Starts a server that issues tokens valid for `seconds`, and passes all other requests to `respond`.
pub(crate) fn server(
    tls: Option<ServerConfig>,
    seconds: u8,
    respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
) -> HttpServer {
    HttpServer::start(tls, move |request| {
        let expires_at = format!("2001-01-01T00:00:{seconds:02}Z");
        let token = json!({"issued_at": "2001-01-01T00:00:00Z", "expires_at": expires_at});
        if request.head.starts_with(LOGIN) {
            Response::json(201, "x-subject-token: t\r\n", &json!({"token": token}))
        } else {
            respond(request)
        }
    })
}

/// A `clouds.yaml` with the server as both Keystone and Nova.
pub(crate) fn cloud(server: &HttpServer) -> String {
    let nova = format!("compute_endpoint_override: {}", server.url);
    clouds_yaml(&server.url, "hunter2", &nova)
}

pub(crate) fn status(code: u16) -> Response {
    Response::json(code, "", &json!({"fault": {"message": "no\u{1b}\nway"}}))
}

#[tokio::test]
async fn an_evacuation_is_sent_once_and_its_failure_is_classified() {
    type Respond = fn(&Request) -> Response;
    fn raw(text: &str) -> Response {
        Response::Raw(text.into())
    }
    let cases: [(Respond, _, _); 8] = [
        (|_| status(409), Refused, "409 Conflict: no\u{fffd} way"),
        (|_| status(401), Refused, "401"),
        (|_| status(503), Refused, "503"),
        (|_| status(504), Unknown, "504"),
        (|_| raw(""), Unknown, "no complete response"),
        (|_| Response::Hang, Unknown, "timed out"),
        (
            |_| raw("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{"),
            Unknown,
            "no complete response",
        ),
        (
            |_| Response::json(307, "location: /v2.1/elsewhere\r\n", &Json::Null),
            Unknown,
            "307",
        ),
    ];
    for (respond, kind, text) in cases {
        let server = server(None, 59, respond);
        let nova = client(&cloud(&server), Duration::from_secs(3));
        assert_fails(nova.evacuate(UNUSED_ID, None).await, kind, text);
        assert_eq!(server.requests("evacuate").len(), 1, "{text}");
    }
}

#[tokio::test]
async fn failure_before_the_request_is_classified_as_not_sent() {
    let timeout = Duration::from_secs(3);
    let hung = HttpServer::start(None, |_| Response::Hang);
    let started_at = clock::now();
    let result = client(&cloud(&hung), timeout)
        .evacuate(UNUSED_ID, None)
        .await;
    assert_fails(result, NotSent, "Keystone login failed: timed out");
    assert!(clock::now() - started_at < LIMIT);

    let echo = HttpServer::start(None, |it| Response::json(400, "", &json!(it.body)));
    let failure = client(&cloud(&echo), LIMIT).start(UNUSED_ID).await;
    assert!(!format!("{failure:?}").contains("hunter2"), "{failure:?}");
    assert_fails(failure, NotSent, "400 Bad Request");

    // This listener never completes a TLS handshake.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let keystone = server(None, 59, |_| status(200));
    let address = silent.local_addr().unwrap();
    let further = format!("compute_endpoint_override: https://{address}");
    let nova = client(&clouds_yaml(&keystone.url, "u", &further), timeout);
    assert_fails(
        nova.evacuate(UNUSED_ID, None).await,
        NotSent,
        "cannot connect",
    );
    assert_fails(
        nova.evacuate("../flavors", None).await,
        NotSent,
        "not a UUID",
    );

    let nova = client(&clouds_yaml(&keystone.url, "u", ""), LIMIT);
    assert_fails(
        nova.evacuate(UNUSED_ID, None).await,
        NotSent,
        "no compute service",
    );
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the stand-in has to be slow")]
async fn listing_timeout_is_extended_after_a_timeout_to_allow_for_a_hung_cell() {
    let timeout = Duration::from_secs(3);
    let server = server(None, 59, move |request| {
        if request.head.contains("/os-services") {
            std::thread::sleep(timeout + Duration::from_secs(1));
        }
        Response::json(200, "", &json!({"services": []}))
    });
    let nova = client(&cloud(&server), timeout);
    assert_fails(nova.services().await, Unknown, "timed out");
    assert_eq!(nova.services().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_token_is_shared_until_it_is_about_to_expire() {
    for (seconds, logins) in [(59, 1), (0, 3)] {
        let server = server(None, seconds, |_| status(202));
        let nova = client(&cloud(&server), LIMIT);
        let start = || nova.start(UNUSED_ID);
        tokio::try_join!(start(), start(), start()).unwrap();
        assert_eq!(server.requests(LOGIN).len(), logins);
    }
}

#[tokio::test]
async fn listings_are_bounded_and_must_be_complete() {
    let inventory = async |page: Json| {
        let server = server(None, 59, move |_| Response::json(200, "", &page));
        let nova = client(&cloud(&server), LIMIT);
        (nova.inventory("a&b c", &[], &[]).await, server)
    };
    let elsewhere = HttpServer::start(None, |_| status(200));
    let next = json!([{"rel": "next", "href": format!("{}/?marker=m", elsewhere.url)}]);
    let (endless, server) = inventory(json!({"servers": [], "servers_links": next})).await;
    assert_fails(endless, Unknown, "the pages of servers do not end");
    let later_pages = server.requests("host=a%26b+c&limit=100&marker=m ");
    assert_eq!((later_pages.len(), elsewhere.requests("").len()), (1, 0));

    let (huge, _) = inventory(json!("x".repeat(16 << 20))).await;
    assert_fails(huge, Unknown, "is too large");
    let (other, _) = inventory(json!({"versions": []})).await;
    assert_fails(other, Unknown, "no list \"servers\"");
}

#[tokio::test]
async fn a_404_from_a_proxy_does_not_mean_that_the_instance_was_deleted() {
    let server = server(None, 59, |request| {
        if request.head.contains(UNUSED_ID) {
            status(404)
        } else {
            Response::json(200, "", &json!({"servers": [], "migrations": []}))
        }
    });
    let nova = client(&cloud(&server), LIMIT);
    let result = nova.inventory("a", &[UNUSED_ID.to_owned()], &[]).await;
    assert_fails(result, Refused, "404");
}

/// Creates `ca.pem`, `leaf.pem` and `leaf.key`. Both the server and the client use the leaf certificate.
fn mutual_tls(directory: &Path) -> ServerConfig {
    let openssl = |arguments: &str| {
        let common = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";
        let arguments = common.split(' ').chain(arguments.split_whitespace());
        run(Command::new("openssl")
            .current_dir(directory)
            .args(arguments));
    };
    openssl("-subj /CN=ca -keyout ca.key -out ca.pem");
    openssl(
        "-subj /CN=leaf -keyout leaf.key -out leaf.pem -CA ca.pem -CAkey ca.key \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    );
    let certificate = |name| CertificateDer::from_pem_file(directory.join(name)).unwrap();
    let key = PrivateKeyDer::from_pem_file(directory.join("leaf.key")).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca.pem")).unwrap();
    #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
    let provider = Arc::new(ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_client_cert_verifier(verifier.build().unwrap());
    let chain = vec![certificate("leaf.pem")];
    builder.with_single_cert(chain, key).unwrap()
}

#[tokio::test]
async fn https_client_verifies_the_server_and_presents_its_own_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let server = server(Some(mutual_tls(directory.path())), 59, |_| status(202));
    let start = async |files: &[(&str, &str)]| {
        let mut text = cloud(&server);
        for (key, name) in files {
            text += &format!("    {key}: {}\n", directory.path().join(name).display());
        }
        client(&text, LIMIT).start(UNUSED_ID).await
    };
    let files = [
        ("cacert", "ca.pem"),
        ("cert", "leaf.pem"),
        ("key", "leaf.key"),
    ];
    assert_fails(start(&files[1..]).await, NotSent, "UnknownIssuer");
    assert_fails(start(&files[..1]).await, NotSent, "login failed");
    assert!(server.requests("").is_empty());
    start(&files).await.unwrap();
}
