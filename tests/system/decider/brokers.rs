//! Tests the search for a host's queues and their purge, on a real RabbitMQ with the narrow account.

use std::collections::BTreeMap;

use futures_util::StreamExt;
use ha_decider::brokers::{Brokers, FileError};
use ha_decider_core::QueueSearch::{Denied, Failed, Found, Missing};
use lapin::options::{BasicConsumeOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer};
use tokio::time::timeout;

use crate::support::rabbitmq::Server;
use crate::support::{LIMIT, write_private};

const QUEUES: &str = r"^compute(-alt)?\.";

fn load(contents: &str) -> Result<Brokers, FileError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("nova_transport_url");
    write_private(&path, contents);
    Brokers::load(&path, LIMIT)
}

/// Starts a server with Nova's virtual host and an empty one, and the account for both.
fn start_broker() -> Server {
    let server = Server::start();
    server.ctl(&["add_user", "fencer", "secret"]);
    server.ctl(&["add_user", "nova", "secret"]);
    for virtual_host in ["cell", "empty"] {
        server.ctl(&["add_vhost", virtual_host]);
        server.ctl(&[
            "set_permissions",
            "-p",
            virtual_host,
            "fencer",
            "^$",
            "^$",
            QUEUES,
        ]);
    }
    // These are the rights of release 0.8.
    server.ctl(&["add_user", "deleter", "secret"]);
    server.ctl(&[
        "set_permissions",
        "-p",
        "cell",
        "deleter",
        QUEUES,
        "^$",
        "^$",
    ]);
    server.ctl(&["set_permissions", "-p", "cell", "nova", ".*", ".*", ".*"]);
    server
}

/// Declares a queue as nova-compute does, and takes a request from it without acknowledging that.
async fn hold_a_request(channel: &Channel, queue: &str, kind: &str) -> Consumer {
    declare(channel, queue, kind).await;
    let options = BasicPublishOptions::default();
    let publishing = channel.basic_publish(
        "".into(),
        queue.into(),
        options,
        b"start",
        BasicProperties::default(),
    );
    publishing.await.unwrap();
    let options = BasicConsumeOptions::default();
    let consuming = channel.basic_consume(queue.into(), "".into(), options, FieldTable::default());
    let mut consumer = consuming.await.unwrap();
    consumer.next().await.unwrap().unwrap();
    consumer
}

/// Returns the number of messages in the queue.
async fn declare(channel: &Channel, queue: &str, kind: &str) -> u32 {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString(kind.into()));
    let declaring = channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments);
    declaring.await.unwrap().message_count()
}

async fn wait_for_messages(channel: &Channel, queues: &[(&str, &str)], count: u32) {
    for (queue, kind) in queues {
        let waiting = async { while declare(channel, queue, kind).await != count {} };
        timeout(LIMIT, waiting).await.expect(queue);
    }
}

#[tokio::test]
async fn a_queue_is_found_only_in_its_cell_and_a_purge_misses_what_a_consumer_holds() {
    let mut server = start_broker();
    let address = format!("127.0.0.1:{}", server.port());
    let url = format!("amqp://nova:secret@{address}/cell");
    let nova = Connection::connect(&url, ConnectionProperties::default());
    let nova = nova.await.unwrap();
    let channel = nova.create_channel().await.unwrap();
    let queues = [
        ("compute.n1.example.org", "quorum"),
        ("compute-alt.n1.example.org", "quorum"),
        ("compute.n2.example.org", "classic"),
    ];
    let mut consumers = Vec::new();
    for (queue, kind) in queues {
        consumers.push(hold_a_request(&channel, queue, kind).await);
    }
    declare(&channel, "compute.n3.example.org", "quorum").await;

    // Nothing listens at the first member.
    let members = format!("fencer:secret@127.0.0.1:1,fencer:secret@{address}");
    let brokers = load(&format!(
        "rabbit://{members}/empty\nrabbit://{members}/cell\n"
    ))
    .unwrap();
    let cell = format!("127.0.0.1:1,{address}/cell");
    let hosts: BTreeMap<String, String> = ["n1", "n2", "n3", "n4"]
        .map(|name| (name.to_owned(), format!("{name}.example.org")))
        .into();
    let found = brokers.find_queues(&hosts).await;
    assert_eq!(found["n1"], Found(cell.clone()));
    assert_eq!(found["n2"], Found(cell.clone()));
    assert!(matches!(&found["n3"], Failed(why) if why.contains("no consumer")));
    assert_eq!(found["n4"], Missing);

    let old_account = load(&format!("rabbit://deleter:secret@{address}/cell")).unwrap();
    let found = old_account.find_queues(&hosts).await;
    assert!(
        matches!(&found["n1"], Denied(why) if why.contains("set_permissions")),
        "{found:?}"
    );

    // n2 has no second queue, and n4 has none.
    let purge_all = async || {
        for host in ["n1", "n2", "n4"] {
            brokers.purge_queues(&cell, &hosts[host]).await.unwrap();
        }
    };
    purge_all().await;
    // Closing the channel returns what it holds to the queue, as the broker does some time after a host's death.
    channel.close(200, "".into()).await.unwrap();
    let channel = nova.create_channel().await.unwrap();
    wait_for_messages(&channel, &queues, 1).await;
    purge_all().await;
    let found = brokers.find_queues(&hosts).await;
    assert!(
        matches!(&found["n1"], Failed(why) if why.contains("no consumer")),
        "{found:?}"
    );
    wait_for_messages(&channel, &queues, 0).await;

    let wrong_password = load(&format!("rabbit://fencer:wrong@{address}/cell")).unwrap();
    let found = wrong_password.find_queues(&hosts).await;
    assert!(matches!(&found["n1"], Failed(why) if why.contains("wrong password")));
    server.kill();
    assert!(brokers.purge_queues(&cell, &hosts["n1"]).await.is_err());
}

mod quick {
    use super::load;

    #[test]
    fn the_file_may_have_comments_blank_lines_and_windows_line_ends() {
        let text = "\u{feff}# cell 1\r\n rabbit://u:p@b:5672,u:p@a:5672// \r\n\r\nrabbit://u:p@c/nova_cell2?ssl=true\r\n";
        assert_eq!(
            load(text).unwrap().ids(),
            ["a:5672,b:5672/", "c:5672/nova_cell2"]
        );
    }

    #[test]
    fn a_bad_url_is_refused_by_its_line_and_without_its_password() {
        for url in [
            "transport_url = rabbit://u:hunter2@a/",
            "rabbit://u:hunter2#x@a/",
            "rabbit://u:hunter2@a/?ssl=perhaps",
            "rabbit://",
        ] {
            let message = load(&format!("\n{url}")).unwrap_err().to_string();
            assert!(message.contains("line 2: expected"), "{message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }
}
