//! Connections and declarations, tested against a private RabbitMQ for each test.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::{BrokerSettings, ConfigText, Scope, load};
use ha_support::clock;
use ha_support::log::Chain;
use ha_transport::broker::{Broker, BrokerError, CONNECT_LIMIT, Queue};
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, Confirmation};
use nix::sys::signal::Signal;

use crate::support::process::Process;
use crate::support::rabbitmq::{PASSWORD, REQUIRE_CLIENT_CERTIFICATE, Server};
use crate::support::{run, wait_for};

/// The extra time allowed beyond a timeout on a busy machine.
const SLACK: Duration = Duration::from_secs(10);

fn settings(url: &str, section: &str) -> BrokerSettings {
    let file = ConfigText {
        path: "/etc/ha/ha.conf".into(),
        text: format!("[DEFAULT]\ntransport_url = {url}\n[oslo_messaging_rabbit]\n{section}"),
    };
    let loaded = load(Scope::Everything, &[file], &[], "node", false);
    loaded
        .unwrap_or_else(|problems| panic!("{problems}"))
        .settings
        .broker
}

fn broker(url: &str, section: &str) -> Broker {
    Broker::new(Arc::new(settings(url, section)), "test")
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

/// Expects connecting to fail, and returns the error and its full message. Asserts that neither contains the password.
async fn refusal(broker: &Broker) -> (BrokerError, String) {
    let error = broker.connect().await.expect_err("connecting must fail");
    let message = format!("{}", Chain(&error));
    assert!(
        !format!("{message} {error:?}").contains(PASSWORD),
        "{message}"
    );
    (error, message)
}

/// A listener that accepts TCP connections and never responds.
fn silent_listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

#[test]
fn connection_errors_name_their_cause() {
    let server = Server::start();
    let url = server.url();
    runtime().block_on(async {
        let link = broker(&url, "").connect().await.unwrap();
        assert_eq!(link.member(), format!("127.0.0.1:{}", server.port()));
        link.channel().await.unwrap();
        link.close().await;

        let wrong_password = url.replace("p%40ss", "another");
        let (error, message) = refusal(&broker(&wrong_password, "")).await;
        assert!(matches!(error, BrokerError::Login { .. }), "{error:?}");
        assert!(
            message.contains("wrong password or unknown user ceilometer"),
            "{message}"
        );

        let (error, message) = refusal(&broker(&url.replace("/ha", "/nowhere"), "")).await;
        assert!(
            matches!(error, BrokerError::VirtualHost { .. }),
            "{error:?}"
        );
        assert!(
            message.contains("virtual host \"nowhere\" does not exist"),
            "{message}"
        );

        let (closed, port) = silent_listener();
        drop(closed);
        let (error, message) = refusal(&broker(&format!("rabbit://127.0.0.1:{port}"), "")).await;
        assert!(
            matches!(error, BrokerError::Unreachable { .. }),
            "{error:?}"
        );
        assert!(message.contains("refused"), "{message}");
        let (_, message) = refusal(&broker("rabbit://no-such-host.invalid/", "")).await;
        assert!(message.contains("no-such-host.invalid"), "{message}");
    });
}

#[test]
fn tls_accepts_only_certificates_of_the_configured_ca() {
    let server = Server::start_tls_with(&REQUIRE_CLIENT_CERTIFICATE);
    let tls = server.tls();
    let url = server.tls_url();
    let section = |ca: &Path, identity: Option<(&Path, &Path)>| {
        let identity = identity.map_or(String::new(), |(certificate, key)| {
            format!(
                "ssl_cert_file = {}\nssl_key_file = {}\n",
                certificate.display(),
                key.display()
            )
        });
        format!("ssl = true\nssl_ca_file = {}\n{identity}", ca.display())
    };
    let own = (tls.client_certificate.as_path(), tls.client_key.as_path());
    let good = section(&tls.ca, Some(own));
    let large = tls.ca.with_file_name("large.pem");
    fs::write(
        &large,
        fs::read_to_string(&tls.ca).unwrap() + &"\n".repeat(1 << 20),
    )
    .unwrap();
    runtime().block_on(async {
        broker(&url, &good).connect().await.unwrap().close().await;
        let by_name = url.replace("127.0.0.1", "localhost");
        broker(&by_name, &good)
            .connect()
            .await
            .unwrap()
            .close()
            .await;
        let mapped = url.replace("127.0.0.1", "[::ffff:127.0.0.1]");
        let other = (tls.other_certificate.as_path(), tls.other_key.as_path());
        let mixed = (tls.client_certificate.as_path(), tls.other_key.as_path());
        for (url, section, message) in [
            (
                &url,
                section(&tls.other_ca, Some(own)),
                "not signed by a trusted CA",
            ),
            (
                &url,
                format!(
                    "ssl = true\nssl_cert_file = {}\nssl_key_file = {}\n",
                    own.0.display(),
                    own.1.display()
                ),
                "not signed by a trusted CA",
            ),
            (
                &mapped,
                good.clone(),
                "certificate is not valid for ::ffff:127.0.0.1",
            ),
            (
                &url,
                section(&tls.ca, None),
                "client certificate is missing or was rejected",
            ),
            (
                &url,
                section(&tls.ca, Some(other)),
                "client certificate is missing or was rejected",
            ),
            (&url, section(&tls.ca, Some(mixed)), "client.pem"),
            (
                &url,
                section(Path::new("/no/such/file"), None),
                "failed to read /no/such/file",
            ),
            (
                &url,
                section(&tls.client_key, Some(own)),
                "contains no PEM certificate",
            ),
            (&url, section(&large, Some(own)), "exceeds 1 MiB"),
            (&server.url(), good.clone(), "does not use TLS on this port"),
        ] {
            let (error, actual) = refusal(&broker(url, &section)).await;
            assert!(actual.contains(message), "{message}: {actual}");
            assert!(
                matches!(error, BrokerError::Tls { .. } | BrokerError::File { .. }),
                "{error:?}"
            );
        }
        // A renewed certificate file applies from the next connection.
        let dir = tempfile::tempdir().unwrap();
        let renewed = dir.path().join("ca.pem");
        fs::copy(&tls.other_ca, &renewed).unwrap();
        let reconnecting = broker(&url, &section(&renewed, Some(own)));
        refusal(&reconnecting).await;
        fs::copy(&tls.ca, &renewed).unwrap();
        reconnecting.connect().await.unwrap().close().await;
    });
}

#[test]
fn expired_server_certificate_is_reported_as_expired() {
    let dir = tempfile::tempdir().unwrap();
    let openssl = |arguments: &str| {
        let arguments = arguments.split_whitespace();
        run(Command::new("openssl")
            .current_dir(dir.path())
            .args(arguments));
    };
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    openssl(&format!(
        "req -x509 {key} -days 2 -keyout ca.key -out ca.pem -subj /CN=ca"
    ));
    openssl(&format!(
        "req {key} -keyout old.key -out old.csr -subj /CN=old"
    ));
    fs::write(dir.path().join("names"), "subjectAltName=IP:127.0.0.1\n").unwrap();
    openssl("x509 -req -in old.csr -CA ca.pem -CAkey ca.key -days -1 -extfile names -out old.pem");
    let (listener, port) = silent_listener();
    drop(listener);
    let mut command = Command::new("openssl");
    command.current_dir(dir.path()).stdin(Stdio::null());
    command.args([
        "s_server", "-quiet", "-cert", "old.pem", "-key", "old.key", "-accept",
    ]);
    command.arg(format!("127.0.0.1:{port}"));
    let _server = Process::start(&mut command, &dir.path().join("log"));
    let section = format!(
        "ssl = true\nssl_ca_file = {}\n",
        dir.path().join("ca.pem").display()
    );
    let broker = broker(&format!("rabbit://127.0.0.1:{port}/"), &section);
    wait_for("the TLS server to listen", || {
        TcpStream::connect(("127.0.0.1", port)).ok()
    });
    let (_, message) = runtime().block_on(refusal(&broker));
    assert!(
        message.contains("server certificate has expired"),
        "{message}"
    );
}

/// Existing queues and exchanges with other properties are reported and used unchanged, and publishing works.
#[test]
fn conflicting_declarations_use_the_existing_queue_and_exchange() {
    let server = Server::start();
    let url = server.url();
    let deployments = [
        ("plain", ""),
        ("durable", "amqp_durable_queues = true\n"),
        ("quorum", "rabbit_quorum_queue = true\n"),
        ("gone", "amqp_auto_delete = true\n"),
        ("mirrored", "rabbit_ha_queues = true\n"),
    ];
    runtime().block_on(async {
        for (existing_kind, existing) in deployments {
            for (new_kind, configured) in deployments {
                let topic = format!("{existing_kind}_{new_kind}");
                let exchange = format!("control_exchange = {topic}\n");
                let with_exchange = |section: &str| {
                    let mut settings = settings(&url, section);
                    settings.declared.exchange = topic.clone();
                    settings
                };
                let (existing, configured) = (with_exchange(existing), with_exchange(configured));
                let queues = [Queue::of_topic(&topic)];
                let link = broker(&url, "").connect().await.unwrap();
                assert_eq!(
                    link.declare(&existing.declared, &queues).await.unwrap(),
                    [""; 0],
                    "{topic} {exchange}"
                );
                let differing = link.declare(&configured.declared, &queues).await.unwrap();
                let is_durable = |name: &str| matches!(name, "durable" | "quorum");
                let mut expected = Vec::new();
                if is_durable(existing_kind) != is_durable(new_kind)
                    || (existing_kind == "gone") != (new_kind == "gone")
                {
                    expected.push(topic.clone());
                }
                let kind = |name: &str| match name {
                    // RabbitMQ ignores this argument since version 3.0.
                    "mirrored" => "plain".to_owned(),
                    other => other.to_owned(),
                };
                if kind(existing_kind) != kind(new_kind) {
                    expected.push(format!("{topic}.sample"));
                }
                assert_eq!(differing, expected, "{topic}");

                let channel = link.channel().await.unwrap();
                channel
                    .confirm_select(ConfirmSelectOptions::default())
                    .await
                    .unwrap();
                let options = BasicPublishOptions {
                    mandatory: true,
                    ..BasicPublishOptions::default()
                };
                let key = format!("{topic}.sample");
                let confirm = channel
                    .basic_publish(
                        topic.as_str().into(),
                        key.as_str().into(),
                        options,
                        b"x",
                        BasicProperties::default(),
                    )
                    .await
                    .unwrap();
                assert_eq!(confirm.await.unwrap(), Confirmation::Ack(None), "{topic}");
                link.close().await;
            }
        }
    });
}

mod slow {
    use super::*;

    #[test]
    fn connect_fails_over_from_dead_and_hung_nodes() {
        let server = Server::start();
        let (_open, hung) = silent_listener();
        let (closed, dead) = silent_listener();
        drop(closed);
        let rest = server.url().replace("rabbit://", "");
        let login = rest.split('@').next().unwrap();
        let url = format!("rabbit://{login}@127.0.0.1:{dead},{login}@127.0.0.1:{hung},{rest}");
        runtime().block_on(async {
            let members = broker(&url, "heartbeat_timeout_threshold = 1\n");
            let (error, _) = refusal(&members).await;
            assert!(
                matches!(error, BrokerError::Unreachable { .. }),
                "{error:?}"
            );
            let begun = clock::now();
            let (error, message) = refusal(&members).await;
            assert_timed_out(begun, &message);
            assert!(message.contains("failed to log in"), "{message}");
            assert!(matches!(error, BrokerError::TooLate { .. }), "{error:?}");
            let link = members.connect().await.unwrap();
            assert_eq!(link.member(), format!("127.0.0.1:{}", server.port()));

            // The next attempt will use the working node again, so make that node hang.
            server.signal(Signal::SIGSTOP);
            let begun = clock::now();
            let (_, message) = refusal(&members).await;
            assert_timed_out(begun, &message);
            wait_for("a missed heartbeat", || {
                (!link.connection().status().connected()).then_some(())
            });
            server.signal(Signal::SIGCONT);
            refusal(&members).await;
            refusal(&members).await;
            members.connect().await.unwrap().close().await;
        });
    }

    fn assert_timed_out(begun: Instant, message: &str) {
        let took = clock::now() - begun;
        let tolerated = CONNECT_LIMIT - Duration::from_millis(100)..CONNECT_LIMIT + SLACK;
        assert!(tolerated.contains(&took), "{took:?}: {message}");
    }
}
