//! Sends seeded timelines to real collectors, and compares what they store with what was sent.
//!
//! Each host has a timeline of its own, so one run tries many. `CHANGES_SEED` selects another run, and
//! `CHANGES_HOSTS` its size.

mod agents;
mod run;

use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::Signal;

use self::agents::Agent;
use self::run::{Run, SPARE, collectors};
use super::watermarks::{command, rows, wait_for_row};
use crate::support::loopback::{Lock, Loopback};
use crate::support::mariadb::Cluster;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{self, wait_for_value};

on_each_engine! {
    slow on MariaDB:
    async fn every_change_and_no_gap_is_recorded_through_a_stall(scratch: Scratch) {
        let mut scratch = scratch;
        let mut run = Run::start(scratch.url.expose()).await;
        if scratch.is_sqlite() {
            let lock = Lock::hold(scratch.file());
            run.continue_for(4, 13).await;
            lock.release();
        } else {
            scratch.server().signal(Signal::SIGSTOP);
            run.continue_for(4, 13).await;
            scratch.server().signal(Signal::SIGCONT);
        }
        run.assert_recorded(&scratch).await;
    }
}

mod quick {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_host_whose_clock_was_set_back_is_live_after_the_collector_restarts() {
        let (scratch, sites) = (Scratch::sqlite(), [Loopback::new()]);
        let mut first = collectors(&sites, scratch.url.expose());
        let mut agent = Agent::new("node-1");
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        for second in 0..9 {
            ticks.tick().await;
            agent.clock_offset_seconds = if second < 7 { 0 } else { -60 };
            agent.poll(false, &sites);
        }
        first.remove(0).terminate();
        let _second = collectors(&sites, scratch.url.expose());
        wait_for_row(
            &scratch,
            "SELECT 1 FROM ha_observer, ha_clock WHERE received_at < now - 3000000",
        );
        let sent_at = clock::utc().unix_micros();
        agent.poll(true, &sites);
        let since = wait_for_row(
            &scratch,
            "SELECT since FROM ha_change WHERE meter = 'storage_connectivity' AND volume = 0",
        );
        assert!(
            since.parse::<i64>().unwrap() > sent_at - 10_000_000,
            "the loss was taken for a replay"
        );
    }
}

mod slow {
    use super::*;

    on_each_engine! {
        async fn every_change_is_recorded_around_a_restart(scratch: Scratch) {
            let mut run = Run::start(scratch.url.expose()).await;
            run.restart_collectors().await;
            run.assert_recorded(&scratch).await;
        }

        async fn every_change_is_recorded_around_the_removal_of_a_probed_host(scratch: Scratch) {
            let run = Run::start(scratch.url.expose()).await;
            support::run(&mut command("compute-ha", &run.sites[0], &format!("forget {SPARE} --force")));
            run.assert_recorded(&scratch).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_change_is_recorded_while_the_writer_is_killed_on_galera() {
        let mut cluster = Cluster::start();
        let mut run = Run::start(&cluster.url(&[0, 1, 2])).await;
        cluster.nodes[0].kill();
        run.continue_for(4, 13).await;
        cluster.rejoin(0, 2);
        run.assert_recorded(&Scratch::of(cluster.nodes.pop().unwrap()))
            .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_silent_host_stays_silent_while_a_collector_is_frozen_in_a_transaction_on_mariadb() {
        let (mut scratch, sites) = (Scratch::mariadb(), [Loopback::new(), Loopback::new()]);
        let collectors = collectors(&sites, scratch.url.expose());
        // This trigger holds up the first collector while it has the write lock, once the table has a row.
        scratch.server().sql(
            "CREATE TABLE delays (seconds DOUBLE); CREATE TRIGGER delay BEFORE INSERT ON ha_collector FOR EACH ROW \
             SET @slept = (SELECT sleep(seconds) FROM delays WHERE NEW.collector LIKE 'ctl-0:%')");
        let _sender = tokio::spawn(async move {
            let mut agents = ["dead", "node-1", "node-2"].map(Agent::new);
            let mut ticks = tokio::time::interval(Duration::from_secs(1));
            for second in 0..i32::MAX {
                ticks.tick().await;
                for agent in &mut agents[usize::from(second > 2)..] {
                    agent.poll(false, &sites);
                }
            }
        });
        let silence =
            "SELECT silent_since FROM ha_liveness WHERE observer = 'dead' AND silent_until >";
        let since = wait_for_row(&scratch, &format!("{silence} 0"));
        scratch.run("INSERT INTO delays VALUES (0.2)").await;
        let sleepers =
            "SELECT count(*) FROM information_schema.processlist WHERE state = 'User sleep'";
        wait_for_value("the delay", &1, || scratch.server().number(sleepers));
        collectors[0].signal(Signal::SIGSTOP);
        let frozen_at = rows(&scratch, "SELECT now FROM ha_clock").remove(0);
        assert_eq!(
            wait_for_row(&scratch, &format!("{silence} {frozen_at} + 12000000")),
            since
        );
    }
}
