//! Tests the lease and the list of running deciders.

use ha_decider::journal::{DeciderStatus, LEASE_DURATION};
use ha_decider_core::Mode;

use super::*;
use crate::support::store::on_each_engine;

/// The seconds until a new leader may act, rounded.
fn wait_of(tenure: Tenure) -> f64 {
    tenure.lease.settled_at.seconds_since(clock::utc()).round()
}

#[track_caller]
fn assert_waits(tenure: Tenure, seconds: f64) {
    let wait = wait_of(tenure);
    assert!((seconds - 3.0..=seconds).contains(&wait), "{wait} s");
}

on_each_engine! {
    async fn only_one_candidate_leads_at_a_time(scratch: Scratch) {
        Database::dbsync(&scratch.url).await.unwrap();
        contend(&[(); 4].map(|()| journal(&scratch.url)), 20).await;
    }

    async fn leader_cannot_commit_after_lease_expiry_and_its_successor_waits(scratch: Scratch) {
        let old = leader(&scratch.url).await;
        assert_eq!(acquire(&journal(&scratch.url)).await, None);
        old.renew(1, 2 * EFFECT).await.unwrap();
        old.renew(1, EFFECT).await.unwrap();
        age_lease(&scratch, 30).await;
        assert_deposed(old.commit(1, &entry("expired")).await);
        assert_deposed(old.renew(1, EFFECT).await);

        let new = journal(&scratch.url);
        let tenure = acquire(&new).await.unwrap();
        assert_eq!(tenure.lease.token, 2);
        assert_waits(tenure, 10.0 + 120.0 - 30.0);
        assert_eq!(new.renew(2, EFFECT).await.unwrap().lease, tenure.lease);
        for token in [1, 2] {
            assert_deposed(old.commit(token, &entry("deposed")).await);
            assert_deposed(old.load(token).await);
            assert_deposed(old.release(token, true).await);
        }
        assert_eq!(scratch.query_lines("SELECT count(*) FROM ha_journal").await, ["0"]);
    }

    async fn next_leader_after_a_release_waits_only_for_actions_still_in_flight(scratch: Scratch) {
        leader(&scratch.url).await.release(1, true).await.unwrap();
        let [second, third, fourth] = [(); 3].map(|()| journal(&scratch.url));
        assert_waits(acquire(&second).await.unwrap(), 0.0);
        second.release(2, false).await.unwrap();
        assert_waits(acquire(&third).await.unwrap(), 60.0);
        third.release(3, true).await.unwrap();
        assert_deposed(third.renew(3, EFFECT).await);
        assert_waits(acquire(&fourth).await.unwrap(), 60.0);
    }

    async fn running_deciders_are_listed_with_the_leader_first(scratch: Scratch) {
        let (leader, standby) = (leader(&scratch.url).await, journal(&scratch.url));
        let status = DeciderStatus {
            mode: Mode::Observe,
            cluster_modes: [("west".to_owned(), Mode::Auto)].into(),
            is_stopped: true,
            missing: vec!["Nova".to_owned()],
hosts_in_shared_outage: 0,
guests: None,
left_disabled: Vec::new(),
lost_standbys: Vec::new(),
is_coverage_outdated: false,
blockers: Vec::new(),
        };
        leader.announce("ctl-2", &status).await.unwrap();
        standby.announce("ctl-1", &status).await.unwrap();
        let listed = async || {
            let deciders = standby.deciders().await.unwrap();
            Vec::from_iter(deciders.iter().map(|it| format!("{} {}", it.host, it.is_leader)))
        };
        assert_eq!(listed().await, ["ctl-2 true", "ctl-1 false"]);
        assert_eq!(standby.deciders().await.unwrap()[0].status.as_ref(), Some(&status));
        assert_eq!(leader.standbys().await.unwrap(), ["ctl-1"]);

        age_lease(&scratch, 11).await;
        assert_eq!(listed().await, ["ctl-1 false", "ctl-2 false"]);
        for shift in ["- 11000000", "+ 3600000000"] {
            scratch.run(&format!("UPDATE ha_decider SET seen_at = seen_at {shift}")).await;
            standby.announce("ctl-1", &status).await.unwrap();
            assert_eq!(listed().await, ["ctl-1 false"], "{shift}");
        }
        standby.retire().await.unwrap();
        assert!(listed().await.is_empty());
    }
}

#[tokio::test]
async fn journal_commit_is_not_blocked_by_a_collectors_lock_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    let leader = leader(&scratch.url).await;
    // A prepared XA transaction keeps its lock after the client disconnects.
    scratch
        .server()
        .sql("XA START 'a'; UPDATE ha_writer SET writer = 'stuck'; XA END 'a'; XA PREPARE 'a'");
    leader.commit(1, &entry("beside")).await.unwrap();
    assert_eq!(leader.timeline(1).await.unwrap().len(), 1);
}

/// Tests that wait for a full lease duration.
mod long {
    use super::*;

    on_each_engine! {
        async fn backward_clock_jump_delays_the_takeover_by_one_lease_duration(scratch: Scratch) {
            leader(&scratch.url).await;
            age_lease(&scratch, -3600).await;
            let (standby, start) = (journal(&scratch.url), clock::now());
            let tenure = wait_for("the takeover", async || acquire(&standby).await);
            assert!(clock::now() - start >= LEASE_DURATION);
            assert_waits(tenure, 60.0);
        }

        async fn forward_clock_jump_does_not_cause_an_early_takeover(scratch: Scratch) {
            let (leader, standby) = (leader(&scratch.url).await, journal(&scratch.url));
            assert_eq!(acquire(&standby).await, None);
            let old = leader.renew(1, EFFECT).await.unwrap();
            age_lease(&scratch, 3600).await;
            let tenure = wait_for("the takeover", async || acquire(&standby).await);
            assert!(clock::uptime() >= old.valid_until);
            assert_waits(tenure, 60.0);
        }
    }
}
