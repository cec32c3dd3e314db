//! Tests a real three-node Galera cluster with several collectors and with nodes that are isolated, killed and
//! restarted.

use std::process::Command;
use std::time::Duration;

use ha_db::{Database, StoreError, StoreErrorKind};
use ha_model::{Received, Secret};
use ha_support::clock;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::{ConnectOptions as _, Executor as _};

use crate::support::loopback::{self, Daemon, Loopback};
use crate::support::mariadb::{Cluster, Server};
use crate::support::store::*;
use crate::support::{program, run_unchecked};

/// Stores a batch, retrying transient errors as a collector does. Returns the number of failed attempts.
async fn store(db: &Database, batch: &[Received]) -> u32 {
    let deadline = clock::now() + Duration::from_secs(60);
    let mut failures = 0;
    while let Err(error) = db.store(batch).await {
        assert_eq!(error.kind(), StoreErrorKind::Passing, "{error:?}");
        assert!(clock::now() < deadline, "{error:?}");
        failures += 1;
    }
    failures
}

fn wait_for_samples(cluster: &Cluster, node: usize, samples: u64) {
    crate::support::wait_until("a node to have all samples", || {
        let found = cluster.nodes[node].number("SELECT count(*) FROM sample");
        (found == samples).then_some(()).ok_or(found.to_string())
    });
}

#[tokio::test]
async fn only_persistent_conflicts_count_as_store_errors() {
    let (server, site) = (Server::start(), Loopback::new());
    Database::dbsync(&Secret::new(server.url())).await.unwrap();
    // A rollback does not restore a MyISAM table.
    server.sql(
        "CREATE TABLE conflicts ENGINE = MyISAM SELECT 0 AS remaining;\nDELIMITER //\n\
         CREATE TRIGGER conflict BEFORE INSERT ON sample FOR EACH ROW \
         IF (SELECT remaining FROM conflicts) > 0 THEN UPDATE conflicts SET remaining = remaining - 1; \
         SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END IF//",
    );
    let _collector = site.collector_with(&format!("[database]\nconnection = {}", server.url()));
    for (seq, conflicts, errors) in [(1, 4, 0), (2, 5, 1)] {
        server.sql(&format!("UPDATE conflicts SET remaining = {conflicts}"));
        site.send(&loopback::signed(&loopback::reading("node-1", seq)));
        crate::support::wait_for_value("the sample", &seq, || {
            server.number("SELECT count(*) FROM sample")
        });
        assert_eq!(site.metric(Daemon::Collector, "store_errors_total"), errors);
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn collectors_on_two_nodes_store_each_reading_once() {
        const ROUNDS: u64 = 200;
        let cluster = Cluster::start();
        let urls = [[0, 1, 2], [1, 2, 0]].map(|nodes| Secret::new(cluster.url(&nodes)));
        Database::dbsync(&urls[0]).await.unwrap();
        let feed = |url: Secret| async move {
            let mut failures = 0;
            for round in 1..=ROUNDS {
                // A new connection prepares its statements again. Galera may then roll back without an error.
                let db = Database::open(&url).await.unwrap();
                let hosts = (0..10).map(|host| reading_of(&format!("node-{host}"), EPOCH, round));
                failures += store(&db, &hosts.collect::<Vec<Received>>()).await;
            }
            failures
        };
        // Opening a reader waits until its node has replicated the tables.
        Database::open_read_only(&urls[1]).await.unwrap();
        // Each host reports to both collectors.
        let [one, two] = urls.map(|url| tokio::spawn(feed(url)));
        let conflicts = one.await.unwrap() + two.await.unwrap();
        assert!(conflicts > 0, "the collectors never conflicted");
        for node in 0..3 {
            wait_for_samples(&cluster, node, 10 * ROUNDS);
            assert_eq!(
                cluster.nodes[node].number("SELECT count(*) FROM resource"),
                10
            );
            let url = Secret::new(cluster.url(&[node]));
            let reader = Database::open_read_only(&url).await.unwrap();
            let states = reader.fleet().await.unwrap().states;
            assert!(states.len() == 10 && states.iter().all(|state| state.seq == ROUNDS));
        }
    }

    #[tokio::test]
    async fn writes_fail_over_from_an_isolated_or_killed_node() {
        let mut cluster = Cluster::start();
        let url = Secret::new(cluster.url(&[0, 1, 2]));
        Database::dbsync(&url).await.unwrap();
        let db = Database::open(&url).await.unwrap();
        store(&db, &[reading(1)]).await;

        cluster.nodes[0].isolate(true);
        let alone = Secret::new(cluster.url(&[0]));
        let error = Database::open(&alone).await.unwrap_err();
        assert!(matches!(error, StoreError::OutsideCluster(_)), "{error}");
        assert_eq!(error.kind(), StoreErrorKind::Passing);
        store(&db, &[reading(2)]).await;
        let reader = Database::open_read_only(&url).await.unwrap();
        assert_eq!(reader.fleet().await.unwrap().states[0].seq, 2);
        cluster.nodes[0].isolate(false);
        wait_for_samples(&cluster, 0, 2);

        cluster.nodes[1].kill();
        store(&db, &[reading(3)]).await;
        cluster.nodes[1].start_again();
        cluster.nodes[1].wait_until_ready(true);
        (0..3).for_each(|node| wait_for_samples(&cluster, node, 3));

        // A restarted collector begins on the first node, and the conflicts bring the other one back to it.
        let commits_elsewhere =
            || [1, 2].map(|node| cluster.nodes[node].sql("SHOW STATUS LIKE 'wsrep_local_commits'"));
        let restarted = Database::open(&url).await.unwrap();
        for seq in 4.. {
            let (before, batch) = (commits_elsewhere(), [reading(seq)]);
            tokio::join!(store(&restarted, &batch), store(&db, &batch));
            if commits_elsewhere() == before {
                break;
            }
            assert!(seq < 100, "the collectors still write to different nodes");
        }
    }

    #[tokio::test]
    async fn a_donor_is_used_only_as_a_last_resort() {
        let cluster = Cluster::start();
        let url = Secret::new(cluster.url(&[0, 1, 2]));
        Database::dbsync(&url).await.unwrap();
        let db = Database::open(&url).await.unwrap();
        store(&db, &[reading(1)]).await;

        // A state transfer with rsync takes the same lock.
        let donor = &cluster.nodes[0];
        let root = MySqlConnectOptions::new().socket(donor.socket());
        let mut transfer = root.connect().await.unwrap();
        transfer
            .execute("FLUSH TABLES WITH READ LOCK")
            .await
            .unwrap();
        store(&db, &[reading(2)]).await;
        let reader = Database::open_read_only(&url).await.unwrap();
        assert_eq!(reader.fleet().await.unwrap().states[0].seq, 2);
        transfer.execute("UNLOCK TABLES").await.unwrap();

        // One with mariabackup leaves the donor usable.
        wait_for_samples(&cluster, 0, 2);
        donor.sql("SET GLOBAL wsrep_desync = ON");
        let state = donor.sql("SHOW STATUS LIKE 'wsrep_local_state_comment'");
        assert_eq!(state, ["wsrep_local_state_comment\tDonor/Desynced"]);
        let alone = Database::open(&Secret::new(cluster.url(&[0])))
            .await
            .unwrap();
        store(&alone, &[reading(3)]).await;
        wait_for_samples(&cluster, 1, 3);
    }

    #[test]
    fn widening_needs_force_on_a_cluster() {
        let (cluster, site) = (Cluster::start(), Loopback::new());
        let config =
            site.collector_config(&format!("[database]\nconnection = {}", cluster.url(&[0])));
        let dbsync = |options: &[&str]| {
            run_unchecked(
                Command::new(program("ceilometer-collector-ha"))
                    .arg("--config-file")
                    .arg(&config)
                    .arg("dbsync")
                    .args(options),
            )
        };
        let id_type = || {
            cluster.nodes[0].sql("SELECT data_type FROM information_schema.columns WHERE table_name = 'sample' AND column_name = 'id'")
        };
        assert!(
            dbsync(&["--widen"]).status.success(),
            "nothing needs copying"
        );
        cluster.nodes[0].sql("ALTER TABLE sample MODIFY id INT NOT NULL AUTO_INCREMENT");
        let refusal = String::from_utf8(dbsync(&["--widen"]).stderr).unwrap();
        assert!(refusal.contains("stops all writes"), "{refusal}");
        assert_eq!(id_type(), ["int"]);
        assert!(dbsync(&["--widen", "--force"]).status.success());
        assert_eq!(id_type(), ["bigint"]);
    }
}
