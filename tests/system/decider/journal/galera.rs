//! Tests deciders and operators that use different nodes of a Galera cluster.

use super::*;
use crate::support::mariadb::Cluster;

/// Creates the tables, waits until every node has them, and returns the nodes' URLs.
async fn migrated(cluster: &Cluster) -> [Secret; 3] {
    let urls = [0, 1, 2].map(|node| Secret::new(cluster.url(&[node])));
    Database::dbsync(&urls[0]).await.unwrap();
    for url in &urls {
        journal(url).deciders().await.unwrap();
    }
    urls
}

/// Each commit uses a new connection, on which Galera may roll back without an error while a statement is prepared.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_commits_are_stored_exactly_if_they_succeed() {
    let cluster = Cluster::start();
    let [first, second, third] = migrated(&cluster).await;
    let leader = leader(&first).await;
    let commit_often = async |url: &Secret| {
        let mut succeeded = 0;
        for _ in 0..300 {
            let journal = leader.sibling(url).unwrap();
            match journal.commit(1, &entry("decision")).await {
                Ok(_) => succeeded += 1,
                Err(error) => assert!(error.is_transient(), "{error:?}"),
            }
        }
        succeeded
    };
    let (one, two) = tokio::join!(commit_often(&first), commit_often(&second));
    assert!(one > 0 && two > 0, "{one}, {two}");
    assert_eq!(journal(&third).timeline(1).await.unwrap().len(), one + two);
}

/// The test performs the takeover with direct SQL. This simulates a decider that takes over early because the clock of
/// its database node is ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_on_another_node_blocks_the_old_leaders_commits() {
    let cluster = Cluster::start();
    let urls = migrated(&cluster).await;
    for token in (1..40).step_by(2) {
        let old = journal(&urls[0]);
        wait_for("the lease", async || acquire(&old).await);
        let commits = tokio::spawn(async move {
            loop {
                match old.commit(token, &entry("old")).await {
                    Err(error) if !error.is_transient() => return error,
                    _ => {}
                }
            }
        });
        let takeover = format!(
            "SET wsrep_sync_wait = 7; USE ceilometer; \
             UPDATE ha_lease SET token = {token} + 1, revision = revision + 1, renewed_at = 0, expires_at = 0, settled_at = 0; \
             SET wsrep_sync_wait = 0; SELECT count(*) FROM ha_journal"
        );
        let seen = crate::support::wait_for("the takeover", || {
            let output = cluster.nodes[1].client().args(["-e", &takeover]).output();
            let count = String::from_utf8(output.unwrap().stdout).unwrap();
            count.trim().parse::<usize>().ok()
        });
        assert!(matches!(commits.await.unwrap(), JournalError::Deposed));
        let timeline = journal(&urls[2]).timeline(1).await.unwrap();
        assert_eq!(timeline.len(), seen, "an entry followed the takeover");
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_one_candidate_leads_across_three_galera_nodes() {
        let cluster = Cluster::start();
        let urls = migrated(&cluster).await;
        contend(&urls.each_ref().map(journal), 50).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn command_is_either_answered_or_withdrawn_across_galera_nodes() {
        let cluster = Cluster::start();
        let urls = migrated(&cluster).await;
        race_withdrawals(&leader(&urls[0]).await, &journal(&urls[1])).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_on_an_isolated_node_is_replaced() {
        let cluster = Cluster::start();
        let urls = migrated(&cluster).await;
        let (old, new) = (leader(&urls[0]).await, journal(&urls[1]));
        old.commit(1, &entry("before")).await.unwrap();
        cluster.nodes[0].isolate(true);
        let isolated = old.commit(1, &entry("isolated")).await;
        assert!(isolated.unwrap_err().is_transient());
        let tenure = wait_for("the takeover", async || {
            new.acquire("ctl-2", EFFECT).await.ok()?
        });
        assert_eq!(tenure.lease.token, 2);
        cluster.nodes[0].isolate(false);
        assert_deposed(old.commit(1, &entry("after")).await);
        assert_eq!(new.timeline(1).await.unwrap().len(), 1);
    }
}
