//! Checks that what was stored while the database's clock was ahead does not distort later verdicts.

use std::time::Duration;

use ha_db::{CollectorHeartbeat, Database, ListeningCollector};
use ha_model::ClockOff;

use super::silence::{SECOND, START_MICROS, collector_heartbeat, heartbeat};
use crate::support::store::{Scratch, on_each_engine, reading_of};

const ALL: &[usize] = &[0, 1, 2];
const OTHERS: &[usize] = &[1, 2];

/// One collector and three hosts on a database whose clock starts an hour ahead.
struct Fleet {
    scratch: Scratch,
    database: Database,
    collector: ListeningCollector,
    second: i64,
    ahead: i64,
}

impl Fleet {
    async fn start(scratch: Scratch) -> Self {
        scratch.use_test_clock().await;
        let database = Database::open(&scratch.url).await.unwrap();
        let mut fleet = Fleet {
            scratch,
            database: database.of_collector("ctl"),
            collector: ListeningCollector::new("ctl", "ctl"),
            second: 0,
            ahead: 3600,
        };
        fleet.run(3, ALL).await;
        fleet
    }

    async fn run(&mut self, seconds: i64, reporting: &[usize]) {
        for _ in 0..seconds {
            self.second += 1;
            let now = START_MICROS + (self.second + self.ahead) * 1_000_000;
            let set_clock = format!("UPDATE test_clock SET now = {now}");
            self.scratch.run(&set_clock).await;
            self.store(reporting, 0).await;
            self.prove(collector_heartbeat(false)).await;
        }
    }

    async fn store(&self, hosts: &[usize], delay_seconds: i64) {
        let now = self.second * SECOND;
        let reading = |host: &usize| heartbeat(*host, now - delay_seconds * SECOND, now, "ctl");
        let batch = Vec::from_iter(hosts.iter().map(reading));
        self.database.store(&batch).await.unwrap();
    }

    async fn prove(&mut self, heartbeat: CollectorHeartbeat) {
        let proved = self
            .database
            .prove_listening(&mut self.collector, heartbeat);
        proved.await.unwrap();
    }

    async fn correct_clock(&mut self) {
        self.ahead = 0;
        self.run(8, ALL).await;
    }

    /// Returns columns of host 0 in `ha_host`.
    async fn host(&self, columns: &str) -> String {
        let text = format!("SELECT {columns} FROM ha_host WHERE host = '0'");
        self.scratch.query_lines(&text).await.concat()
    }

    async fn assert_silence_is_detected(&mut self) {
        self.run(2, OTHERS).await;
        assert_eq!(self.host("state").await, "up");
        self.run(3, OTHERS).await;
        assert_eq!(self.host("reason").await, "silent");
    }
}

on_each_engine! {
    async fn delayed_reading_does_not_hide_a_later_silence(scratch: Scratch) {
        let mut fleet = Fleet::start(scratch).await;
        fleet.run(5, OTHERS).await;
        fleet.store(&[0], 4).await;
        fleet.run(1, OTHERS).await;
        assert_eq!(fleet.host("unusable").await, "delayed");
        fleet.correct_clock().await;
        fleet.assert_silence_is_detected().await;
    }
}

on_each_engine! {
    async fn clock_skew_does_not_hide_a_silence_after_a_collector_restart(scratch: Scratch) {
        let mut fleet = Fleet::start(scratch).await;
        let clocks_off = vec![ClockOff { reporter: "0".to_owned(), epoch: 1, age: Duration::ZERO }];
        fleet.prove(CollectorHeartbeat { clocks_off, ..collector_heartbeat(false) }).await;
        fleet.collector = ListeningCollector::new("ctl", "ctl");
        fleet.correct_clock().await;
        fleet.assert_silence_is_detected().await;
    }
}

on_each_engine! {
    async fn host_is_still_known_to_ignore_pings(scratch: Scratch) {
        let mut fleet = Fleet::start(scratch).await;
        fleet.scratch.run("INSERT INTO ha_liveness (observer, ping_failed_at) SELECT '0', now FROM ha_clock").await;
        fleet.correct_clock().await;
        assert_eq!(fleet.host("ignores_pings").await, "1");
    }
}

on_each_engine! {
    async fn second_agent_is_a_conflict_but_a_restart_is_not(scratch: Scratch) {
        let mut fleet = Fleet::start(scratch).await;
        fleet.correct_clock().await;
        for (host, epoch, conflicts) in [("0", 0, 1), ("1", 2, 0)] {
            let report = fleet.database.store(&[reading_of(host, epoch, 1)]).await.unwrap();
            assert_eq!(report.conflicts.len(), conflicts, "host {host}");
        }
    }
}
