//! The agent's spool with a real broker: broker outages, a killed agent, and full, frozen or read-only disks.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_support::clock;
use ha_transport::publisher::spool::disk::{DiskFolder, folder_of};
use ha_transport::publisher::spool::store::Store;
use lapin::options::BasicGetOptions;
use serde_json::Value as Json;

use crate::support::disk::Disk;
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{run, wait_until};

const QUEUE: &str = "metering_ha.sample";
const PATH: &str = "notifier://?topic=metering_ha";

/// A reading's epoch and sequence number.
type ReadingId = (u64, u64);

/// A message consumed from the queue.
struct Consumed {
    is_live: bool,
    ids: Vec<ReadingId>,
}

/// Configures an agent that publishes over UDP and to RabbitMQ, with a disk spool.
fn configure(site: &Loopback, server: &Server) -> PathBuf {
    let config = site.agent_config();
    let mut text = fs::read_to_string(&config).unwrap();
    write!(text, "[DEFAULT]\ntransport_url = {}\n", server.url()).unwrap();
    text.push_str("[oslo_messaging_rabbit]\namqp_durable_queues = true\n");
    fs::write(&config, text).unwrap();
    let publishers = format!("['{}', 'notifier://?policy=queue']", site.url());
    fs::write(
        site.path("pipeline_ha.yaml"),
        format!(
            "sources:\n    - {{name: ha_source, interval: 0.5, meters: [storage_connectivity, compute.heartbeat], sinks: [ha_sink]}}\nsinks:\n    - {{name: ha_sink, publishers: {publishers}}}\n"
        ),
    )
    .unwrap();
    config
}

fn start(site: &Loopback, config: &Path) -> Process {
    let mut command = Command::new(crate::support::program("ceilometer-polling-ha"));
    let agent = Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    );
    site.wait_for_health(Daemon::Agent);
    agent
}

fn of_path(site: &Loopback, name: &str) -> u64 {
    site.metric(Daemon::Agent, &format!("{name}{{publisher=\"{PATH}\"}}"))
}

fn lost(site: &Loopback, reason: &str) -> u64 {
    let series =
        format!("publisher_spool_lost_readings_total{{publisher=\"{PATH}\",reason=\"{reason}\"}}");
    site.metric(Daemon::Agent, &series)
}

/// Waits until a metric of the agent's RabbitMQ publisher satisfies `condition`.
fn wait_for_metric(site: &Loopback, name: &str, condition: impl Fn(u64) -> bool) -> u64 {
    wait_until(name, || match of_path(site, name) {
        value if condition(value) => Ok(value),
        value => Err(format!("{value}")),
    })
}

/// The readings in a stopped agent's spool, read from a copy.
fn spooled(site: &Loopback) -> Vec<ReadingId> {
    let dir = folder_of(&site.path("agent"), PATH);
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    let dir = DiskFolder::open(copy.path()).unwrap();
    let mut store = Store::open(dir, 64 << 20).unwrap();
    let mut ids = Vec::new();
    while store.has_unread() {
        for stored in store.read(10, clock::utc()).unwrap() {
            let identities = stored.readings.iter().map(|reading| &reading.identity);
            ids.extend(identities.map(|identity| (identity.epoch, identity.seq)));
        }
    }
    assert_eq!(store.losses().damaged, 0);
    ids
}

/// Consumes all messages in the queue, which exists only after an agent has connected.
fn consume(server: &Server) -> Vec<Consumed> {
    if server.queue_length(QUEUE).is_none() {
        return Vec::new();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let uri = server.url().replacen("rabbit://", "amqp://", 1);
        let connection = lapin::Connection::connect(&uri, Default::default())
            .await
            .unwrap();
        let channel = connection.create_channel().await.unwrap();
        let options = BasicGetOptions { no_ack: true };
        let mut all = Vec::new();
        while let Some(message) = channel.basic_get(QUEUE.into(), options).await.unwrap() {
            let outer: Json = serde_json::from_slice(&message.delivery.data).unwrap();
            let body: Json = serde_json::from_str(outer["oslo.message"].as_str().unwrap()).unwrap();
            let payload = body["payload"].as_array().unwrap().iter();
            let name = |it: &Json| {
                (
                    it["ha_epoch"].as_u64().unwrap(),
                    it["ha_seq"].as_u64().unwrap(),
                )
            };
            all.push(Consumed {
                is_live: message.delivery.exchange.as_str() == "ceilometer_ha",
                ids: payload.map(name).collect(),
            });
        }
        connection.close(200, "bye".into()).await.unwrap();
        all
    })
}

fn heartbeats(site: &Loopback) -> u64 {
    site.number("SELECT count(*) FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'compute.heartbeat'")
}

/// Waits until four more heartbeats have arrived over UDP.
fn wait_for_udp(site: &Loopback) {
    let before = heartbeats(site);
    wait_until("readings over UDP", || match heartbeats(site) - before {
        4.. => Ok(()),
        received => Err(format!("{received}")),
    });
}

fn wait_for_live(server: &Server) {
    wait_until("live readings in the queue", || {
        let live = consume(server)
            .iter()
            .filter(|message| message.is_live)
            .count();
        if live > 0 {
            Ok(())
        } else {
            Err("none".to_owned())
        }
    });
}

#[test]
fn shutdown_spools_pending_readings_without_waiting_for_the_broker() {
    let (site, mut server) = (Loopback::new(), Server::start());
    let config = configure(&site, &server);
    server.stop();
    let agent = start(&site, &config);
    wait_for_metric(&site, "publisher_spool_readings", |readings| readings > 3);
    let since = clock::now();
    assert!(agent.terminate().success());
    let took = since.elapsed();
    // This is well below the publisher's `DRAIN_LIMIT`.
    assert!(took.as_secs_f64() < 3.0, "{took:?}");
    let accepted = spooled(&site);
    let last = accepted.last().unwrap().1;
    let all: Vec<u64> = accepted.iter().map(|(_, seq)| *seq).collect();
    assert_eq!(all, (1..=last).collect::<Vec<_>>(), "also the last seconds");
}

#[test]
fn read_only_disk_is_logged_and_delays_no_live_readings() {
    let (site, server) = (Loopback::new(), Server::start());
    let disk = Disk::at(&site.path("agent"));
    let _collector = site.collector();
    let config = configure(&site, &server);
    let remount = |how: &str| {
        run(Command::new("mount")
            .args(["-o", &format!("remount,{how}")])
            .arg(site.path("agent")));
    };
    remount("ro");
    let agent = start(&site, &config);
    wait_for_udp(&site);
    wait_for_live(&server);
    assert_eq!(of_path(&site, "publisher_spool_usable"), 0);
    agent.wait_for_log("the disk spool is unavailable");
    remount("rw");
    wait_for_metric(&site, "publisher_spool_usable", |usable| usable == 1);
    assert!(agent.terminate().success());
    drop(disk);
}

mod slow {
    use super::*;

    #[test]
    fn spooled_readings_survive_kills_and_arrive_once_in_order() {
        let (site, mut server) = (Loopback::new(), Server::start());
        let _collector = site.collector();
        let config = configure(&site, &server);
        server.stop();
        let mut accepted: Vec<ReadingId> = Vec::new();
        for attempt in 0..3 {
            let agent = start(&site, &config);
            // Kill the agent at a random moment, between or during writes.
            let enough = 3 + RandomState::new().hash_one(attempt) % 9;
            let written =
                wait_for_metric(&site, "publisher_spool_written_readings_total", |written| {
                    written >= enough
                });
            agent.kill();
            let before = accepted.len();
            accepted = spooled(&site);
            let more = accepted.len() - before;
            assert!(more as u64 >= written, "{written} written, {more} there");
        }
        assert!(accepted.is_sorted(), "{accepted:?}");
        // There are no gaps within an epoch. Only the readings from the last seconds before a kill may be missing.
        for two in accepted.windows(2).filter(|two| two[0].0 == two[1].0) {
            assert_eq!(two[0].1 + 1, two[1].1);
        }
        server.start_again();
        let agent = start(&site, &config);
        let mut all = Vec::new();
        wait_until("the spool to be empty", || {
            all.extend(consume(&server));
            match of_path(&site, "publisher_spool_readings") {
                0 if of_path(&site, "publisher_connected") == 1 && !all.is_empty() => Ok(()),
                left => Err(format!("{left} left")),
            }
        });
        assert!(agent.terminate().success());
        all.extend(consume(&server));
        let ids: Vec<ReadingId> = all.iter().flat_map(|message| message.ids.clone()).collect();
        let once: BTreeSet<ReadingId> = ids.iter().copied().collect();
        assert_eq!(once.len(), ids.len(), "something came twice");
        let late: Vec<ReadingId> = all
            .iter()
            .filter(|message| !message.is_live)
            .flat_map(|message| message.ids.clone())
            .collect();
        assert_eq!(
            late[..accepted.len()],
            accepted,
            "in order, and nothing else before them"
        );
        assert!(spooled(&site).is_empty());
    }

    #[test]
    fn frozen_or_full_disk_does_not_delay_live_readings_and_the_spool_recovers() {
        let (site, mut server) = (Loopback::new(), Server::start());
        let mut disk = Disk::of(16 << 20, &site.path("agent"));
        let _collector = site.collector();
        let config = configure(&site, &server);
        let agent = start(&site, &config);
        wait_for_live(&server);
        disk.freeze();
        wait_for_live(&server);
        server.stop();
        wait_for_metric(&site, "publisher_backlog_rounds", |rounds| rounds > 3);
        wait_until("the hung disk to be logged", || {
            let log = agent.log();
            let is_logged =
                log.contains("the disk spool is unavailable") && log.contains("has been blocked");
            is_logged.then_some(()).ok_or(log)
        });
        assert_eq!(of_path(&site, "publisher_spool_usable"), 0);
        wait_for_udp(&site);
        let (code, _) = site.get(Daemon::Agent, "/healthz").unwrap();
        assert_eq!(code, 200, "a spool failure must not fail liveness");
        // The broker returns while the disk is still frozen. Live readings are delivered first, and then the backlog
        // that was kept in memory.
        server.start_again();
        wait_for_live(&server);
        disk.thaw();
        wait_for_metric(&site, "publisher_spool_usable", |usable| usable == 1);
        wait_for_metric(&site, "publisher_spool_readings", |left| left == 0);

        // Fill the disk with an unrelated file.
        let big = site.path("agent/big");
        let mut file = fs::File::create(&big).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
        drop(file);
        server.stop();
        wait_until("the full disk to be logged", || {
            let log = agent.log();
            let is_logged = log.matches("the disk spool is unavailable").count() >= 2;
            is_logged.then_some(()).ok_or(log)
        });
        wait_for_udp(&site);
        server.start_again();
        wait_for_live(&server);
        fs::remove_file(&big).unwrap();
        server.stop();
        wait_for_metric(&site, "publisher_spool_usable", |usable| usable == 1);
        wait_for_metric(&site, "publisher_spool_readings", |readings| readings > 0);
        assert_eq!(lost(&site, "disk"), 0);
        wait_until("each failure and recovery to be logged once", || {
            let log = agent.log();
            let counts = [
                "the disk spool is unavailable",
                "the disk spool is available again",
            ]
            .map(|line| log.matches(line).count());
            (counts == [2, 2]).then_some(()).ok_or(log)
        });
        assert!(agent.terminate().success());
    }
}
