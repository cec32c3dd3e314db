//! Tests reporters and identity conflicts, reading ages, instance rounds, host removal and the change cursor.

use std::sync::{Arc, LazyLock};

use ha_db::Database;
use ha_model::{Received, UtcTime};
use ha_support::clock;

use crate::support::store::{OBSERVED, Scratch, about, by_path, on_each_engine, query, reading_of};

const SECOND: i64 = 1_000_000;

/// Sets a reading's arrival to `seconds_ago` before the test began, regardless of its timestamp.
fn arrived(seconds_ago: i64, reading: Received) -> Received {
    static BEGAN: LazyLock<UtcTime> = LazyLock::new(clock::utc);
    let at = BEGAN.unix_micros() - seconds_ago * SECOND;
    Received {
        arrived_at: Some(UtcTime::from_unix_micros(at)),
        ..reading
    }
}

mod identity {
    use super::*;

    on_each_engine! {
        async fn an_older_epoch_causes_a_conflict_only_if_it_keeps_reporting(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[arrived(39, reading_of("n", 1, 1))]).await.unwrap();
            db.store(&[arrived(30, reading_of("n", 2, 1))]).await.unwrap();
            let late = [
                arrived(38, reading_of("n", 1, 2)),
                arrived(31, reading_of("n", 1, 3)),
                arrived(29, reading_of("n", 1, 4)),
            ];
            let report = db.store(&late).await.unwrap();
            assert_eq!((report.stored, report.conflicts), (3, vec![]));
            assert_eq!(db.fleet().await.unwrap().reporters[0].rival, None);

            for (seq, seconds_ago) in [(5, 3), (6, 2)] {
                // The second iteration uses the cache.
                let rival = arrived(seconds_ago, reading_of("n", 1, seq));
                let report = db.store(std::slice::from_ref(&rival)).await.unwrap();
                assert_eq!((report.stored, report.late), (1, 1), "it is history");
                let [conflict] = &report.conflicts[..] else {
                    panic!("{report:?}");
                };
                assert_eq!(conflict.reporter, "n");
                assert_eq!((conflict.epoch, conflict.rival_epoch), (2, 1));
                // A duplicate does not report the conflict again.
                let again = db.store(&[by_path("other", rival)]).await.unwrap();
                assert_eq!(again.conflicts, []);
            }
            let fleet = db.fleet().await.unwrap();
            let [reporter] = &fleet.reporters[..] else {
                panic!("{fleet:?}");
            };
            assert_eq!((reporter.epoch, reporter.seq), (2, 1));
            let rival = reporter.rival.unwrap();
            assert_eq!(rival.epoch, 1);
            assert!((2.0..60.0).contains(&rival.age_seconds), "{rival:?}");
            let verdicts = "SELECT verdict, reason FROM ha_present";
            assert_eq!(scratch.query_lines(verdicts).await, ["unknown|identity_conflict"]);

            // A reading of the newest epoch does not end the conflict.
            db.store(&[arrived(0, reading_of("n", 2, 2))]).await.unwrap();
            assert!(db.fleet().await.unwrap().reporters[0].rival.is_some());
            let other = Database::open(&scratch.url).await.unwrap();
            let report = other
                .store(&[arrived(1, reading_of("n", 1, 7))])
                .await
                .unwrap();
            assert_eq!(report.conflicts.len(), 1);
            scratch.change("UPDATE ha_observer_stored SET rival_at = rival_at - 60000000").await;
            assert_eq!(scratch.query_lines(verdicts).await, ["up|NULL"]);
        }
    }

    on_each_engine! {
        async fn conflict_detection_ignores_agent_clocks(scratch: Scratch) {
            let db = scratch.open().await;
            let made = |hours: i64, reading: Received| Received {
                timestamp: Some(UtcTime::from_unix_micros(OBSERVED + hours * 3600 * SECOND)),
                ..reading
            };
            // A reading was in flight while the clock was set back by an hour and the agent restarted.
            db.store(&[made(0, arrived(9, reading_of("set-back", 2, 1)))]).await.unwrap();
            let report = db
                .store(&[made(1, arrived(8, reading_of("set-back", 1, 9)))])
                .await
                .unwrap();
            assert_eq!(report.conflicts, []);
            // A second agent uses the same name and its clock is an hour ahead. The real agent keeps reporting.
            db.store(&[made(1, arrived(9, reading_of("muted", 2, 1)))]).await.unwrap();
            let report = db
                .store(&[made(0, arrived(1, reading_of("muted", 1, 9)))])
                .await
                .unwrap();
            assert_eq!(report.conflicts.len(), 1);
        }
    }

    on_each_engine! {
        async fn clock_skew_is_taken_from_the_newest_reading(scratch: Scratch) {
            let db = scratch.open().await;
            let now = db.fleet().await.unwrap().now.unix_micros();
            for (seq, seconds_ago) in [(2, -90), (3, 40), (1, 7)] {
                let reading = Received {
                    timestamp: Some(UtcTime::from_unix_micros(now - seconds_ago * SECOND)),
                    ..reading_of("n", 1, seq)
                };
                db.store(&[reading]).await.unwrap();
            }
            let reporters = db.fleet().await.unwrap().reporters;
            assert_eq!(reporters[0].seq, 3);
            let behind = reporters[0].clock_behind_seconds;
            assert!((40.0..55.0).contains(&behind), "{behind}");
        }
    }
}

mod age {
    use std::sync::Arc;

    use super::*;

    on_each_engine! {
        async fn reading_age_is_measured_from_arrival_rather_than_from_storage(scratch: Scratch) {
            let db = scratch.open().await;
            let shown = Arc::new(arrived(50, reading_of("ahead", 1, 1)));
            db.store_states(&[shown]).await.unwrap();
            db.store(&[
                arrived(40, reading_of("n", 1, 1)),
                arrived(-40, reading_of("from-the-future", 1, 1)),
            ])
            .await
            .unwrap();
            let fleet = db.fleet().await.unwrap();
            let ages: Vec<f64> = fleet.states.iter().map(|state| state.age_seconds).collect();
            for (age, expected) in ages.iter().zip([50.0, 0.0, 40.0]) {
                assert!((expected - 0.01..expected + 9.0).contains(age), "{ages:?}");
            }
            let paths: Vec<f64> = fleet.paths.iter().map(|path| path.age_seconds).collect();
            for (age, expected) in paths.iter().zip([50.0, 0.0, 40.0]) {
                assert!((expected - 0.01..expected + 9.0).contains(age), "{paths:?}");
            }
        }
    }

    on_each_engine! {
        async fn value_duration_is_correct_when_state_is_stored_before_history(scratch: Scratch) {
            let db = scratch.open().await;
            let reading = |seq: u64, volume: f64| {
                let seconds_ago = 20 - i64::try_from(seq).unwrap();
                arrived(seconds_ago, about("storage_connectivity", "n", volume, reading_of("n", 1, seq)))
            };
            let sent: Vec<_> = (1..=9)
                .map(|seq| reading(seq, if seq < 4 { 1.0 } else { 0.0 }))
                .map(Arc::new)
                .collect();
            let held = async || {
                let fleet = db.fleet().await.unwrap();
                let state = &fleet.states[0];
                (fleet.now.seconds_since(state.since) - state.age_seconds, state.rounds)
            };
            db.store(&[reading(1, 1.0)]).await.unwrap();
            db.store_states(&sent).await.unwrap();
            for _ in 0..2 {
                // The second iteration checks again after the history was stored.
                let (seconds, rounds) = held().await;
                assert_eq!((seconds.round(), rounds), (5.0, 6));
                let history: Vec<Received> = sent.iter().map(|one| Received::clone(one)).collect();
                db.store(&history).await.unwrap();
            }
            // A reading that was lost on one path arrives late on another, with a different value.
            db.store(&[reading(11, 0.0)]).await.unwrap();
            assert_eq!(held().await.1, 7);
            db.store(&[reading(10, 1.0)]).await.unwrap();
            assert_eq!(held().await.1, 1);
            let other = Database::open(&scratch.url).await.unwrap();
            other.store(&[reading(12, 0.0)]).await.unwrap();
            assert_eq!(held().await.1, 2);
        }
    }
}

mod rounds {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;
    use tokio::runtime::Handle;

    use super::*;

    fn instance(host: &str, epoch: u64, seq: u64, uuid: &str) -> Received {
        about("instance.state", uuid, 1.0, reading_of(host, epoch, seq))
    }

    #[allow(clippy::cast_precision_loss)] // the counts are small
    fn round(host: &str, epoch: u64, seq: u64, instances: usize) -> Received {
        let reading = reading_of(host, epoch, seq);
        about("instance.round", host, instances as f64, reading)
    }

    const ROUNDS: &str = "SELECT observer, epoch, seq, instances, missing FROM ha_instance_round \
                          ORDER BY observer, epoch, seq";
    const CONFIRMED: &str = "SELECT observer, resource_id, epoch, seq FROM ha_state \
                             WHERE meter = 'instance.state' AND confirmed_at IS NOT NULL \
                             ORDER BY observer, resource_id";

    on_each_engine! {
        async fn a_round_completes_when_any_collector_stores_its_last_reading(scratch: Scratch) {
            let one = scratch.open().await;
            let two = Database::open(&scratch.url).await.unwrap();
            one.store(&[instance("n", 1, 1, "a"), round("n", 1, 3, 2)])
                .await
                .unwrap();
            assert_eq!(scratch.query_lines(ROUNDS).await, ["n|1|3|2|1"]);
            assert_eq!(scratch.query_lines(CONFIRMED).await, [""; 0]);

            two.store(&[instance("n", 1, 2, "b")]).await.unwrap();
            assert_eq!(scratch.query_lines(ROUNDS).await, ["n|1|3|2|0"]);
            assert_eq!(scratch.query_lines(CONFIRMED).await, ["n|a|1|1", "n|b|1|2"]);
            let fleet = one.fleet().await.unwrap();
            let complete = &fleet.rounds[0];
            assert_eq!((complete.seq, complete.missing), (3, 0));
            assert_eq!(
                fleet.states.iter().filter_map(|s| s.confirmed_age_seconds).count(),
                2
            );

            // Sequence numbers of another host or epoch do not complete a round.
            two.store(&[
                round("m", 1, 3, 2),
                instance("m", 2, 1, "c"),
                instance("m", 2, 2, "d"),
            ])
            .await
            .unwrap();
            assert_eq!(scratch.query_lines(ROUNDS).await, ["m|1|3|2|2", "n|1|3|2|0"]);
        }
    }

    on_each_engine! {
        async fn a_removed_instance_keeps_its_last_confirmation_time(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[
                instance("n", 1, 1, "a"),
                instance("n", 1, 2, "b"),
                round("n", 1, 3, 2),
            ])
            .await
            .unwrap();
            scratch
                .change("UPDATE ha_state_stored SET confirmed_at = 1000000 WHERE confirmed_at IS NOT NULL")
                .await;
            // Instance b is gone. A reading about it from outside the round updates its row, but does not confirm that
            // it exists.
            db.store(&[
                instance("n", 1, 4, "b"),
                instance("n", 1, 5, "a"),
                round("n", 1, 6, 1),
            ])
            .await
            .unwrap();
            assert_eq!(
                scratch
                    .query_lines(
                        "SELECT resource_id, seq, confirmed_at > 1000000 FROM ha_state \
                         WHERE meter = 'instance.state' ORDER BY resource_id"
                    )
                    .await,
                ["a|5|1", "b|4|0"]
            );
            assert_eq!(scratch.query_lines(ROUNDS).await, ["n|1|6|1|0"], "older rounds are deleted");
        }
    }

    on_each_engine! {
        async fn only_the_newest_incomplete_rounds_are_kept(scratch: Scratch) {
            let db = scratch.open().await;
            for seq in (2..=16).step_by(2) {
                db.store(&[round("n", 1, seq, 1)]).await.unwrap();
            }
            assert_eq!(
                scratch.query_lines(ROUNDS).await,
                ["n|1|10|1|1", "n|1|12|1|1", "n|1|14|1|1", "n|1|16|1|1"]
            );
            db.store(&[instance("n", 1, 15, "a"), round("n", 1, 17, 99)])
                .await
                .unwrap();
            let kept = scratch.query_lines(ROUNDS).await;
            assert_eq!(
                kept[3], "n|1|16|1|0",
                "no round of 99 can end with 17: {kept:?}"
            );
        }
    }

    /// For each of up to two hosts, the set of instances found in each round. The third round starts a second epoch.
    type Seen = Vec<Vec<BTreeSet<u8>>>;

    /// Returns the hosts' messages in order, with the expected newest rounds and confirmed instances.
    fn sent(seen: &Seen) -> (Vec<Received>, Vec<String>, BTreeSet<String>) {
        let (mut messages, mut newest, mut confirmed) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (host, rounds) in seen.iter().enumerate() {
            let host = format!("n{host}");
            let (mut epoch, mut seq, mut last) = (1, 0, None);
            for (nth, instances) in rounds.iter().enumerate() {
                if nth == 2 {
                    (epoch, seq) = (2, 0);
                }
                for uuid in instances {
                    seq += 1;
                    messages.push(instance(&host, epoch, seq, &uuid.to_string()));
                    confirmed.insert((host.clone(), uuid.to_string()), (epoch, seq));
                }
                seq += 1;
                messages.push(round(&host, epoch, seq, instances.len()));
                last = Some(format!("{host}|{epoch}|{seq}|{}|0", instances.len()));
            }
            newest.extend(last);
        }
        let confirmed = confirmed
            .into_iter()
            .map(|((host, uuid), (epoch, seq))| format!("{host}|{uuid}|{epoch}|{seq}"));
        (messages, newest, confirmed.collect())
    }

    fn order(message: &Received) -> (u64, u64) {
        let identity = message.identity.as_ref().unwrap();
        (identity.epoch, identity.seq)
    }

    /// Checks the `place` of each instance, treating undelivered readings as lost. An instance may be `there` only if
    /// it is in the newest round or was reported after that round. It may be `gone` only if neither is true.
    async fn assert_places_match_arrivals(
        scratch: &Scratch,
        sent: &[Received],
        arrived: &[Received],
    ) {
        let places =
            "SELECT observer, resource, place FROM ha_present WHERE meter = 'instance.state'";
        for row in scratch.cells(places).await {
            let [host, uuid, place] = [0, 1, 2].map(|cell: usize| row[cell].clone().unwrap());
            let is_of = |message: &&Received| message.identity.as_ref().unwrap().reporter == host;
            let rounds = arrived.iter().filter(is_of);
            let rounds = rounds.filter(|message| message.resource_id == host);
            let Some(round) = rounds.max_by_key(|message| order(message)) else {
                assert_eq!(place, "there");
                continue;
            };
            let ((epoch, end), saw) = (order(round), round.volume.unwrap());
            let is_in_round = |message: &&Received| {
                let (of, seq) = order(message);
                of == epoch && seq < end && f64::from(u32::try_from(end - seq).unwrap()) <= saw
            };
            let is_instance = |message: &&Received| message.resource_id == uuid;
            let mut since = arrived.iter().filter(is_of).filter(is_instance);
            let may_be_there = sent
                .iter()
                .filter(is_of)
                .filter(is_instance)
                .any(|one| is_in_round(&one))
                || since.any(|message| order(message) > order(round));
            assert!(place != "gone" || !may_be_there, "{host} {uuid}");
            assert!(place != "there" || may_be_there, "{host} {uuid}");
        }
    }

    async fn run(
        scratch: &Scratch,
        dbs: &[Database; 2],
        seen: Seen,
        order: Vec<usize>,
        cuts: Vec<(usize, bool)>,
    ) {
        scratch.empty().await;
        let (messages, newest, confirmed) = sent(&seen);
        // Deliver every message at least once, shuffled and with some duplicates.
        let mut arriving: Vec<Received> = Vec::new();
        let mut rest = messages.clone();
        for pick in order {
            if pick % 4 == 0 && !arriving.is_empty() {
                arriving.push(arriving[pick % arriving.len()].clone());
            } else if !rest.is_empty() {
                arriving.push(rest.swap_remove(pick % rest.len()));
            }
        }
        arriving.extend(rest);
        let mut rest = &arriving[..];
        for (size, second) in cuts.into_iter().chain([(usize::MAX, false)]) {
            let (batch, later) = rest.split_at(size.min(rest.len()));
            rest = later;
            dbs[usize::from(second)].store(batch).await.unwrap();
            let arrived = &arriving[..arriving.len() - rest.len()];
            assert_places_match_arrivals(scratch, &messages, arrived).await;
        }
        assert_eq!(scratch.query_lines(ROUNDS).await, newest);
        let found: BTreeSet<String> = scratch.query_lines(CONFIRMED).await.into_iter().collect();
        assert_eq!(found, confirmed);
        let reporters = dbs[0].fleet().await.unwrap().reporters.into_iter();
        let greatest = reporters.map(|row| (row.reporter, row.epoch, row.seq));
        let mut expected: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for identity in messages.into_iter().filter_map(|message| message.identity) {
            let order = expected.entry(identity.reporter).or_default();
            *order = (*order).max((identity.epoch, identity.seq));
        }
        let expected = expected
            .into_iter()
            .map(|(reporter, (epoch, seq))| (reporter, epoch, seq));
        assert!(greatest.eq(expected));
    }

    fn runs() -> impl Strategy<Value = (Seen, Vec<usize>, Vec<(usize, bool)>)> {
        let instances = prop::collection::btree_set(0..5_u8, 0..4);
        let rounds = prop::collection::vec(instances, 0..=4);
        (
            prop::collection::vec(rounds, 1..=2),
            prop::collection::vec(0..1000_usize, 0..60),
            prop::collection::vec((0..9usize, any::<bool>()), 0..12),
        )
    }

    on_each_engine! {
        async fn instance_confirmation_is_independent_of_order_duplicates_and_batching(
            scratch: Scratch
        ) {
            let dbs = [
                scratch.open().await,
                Database::open(&scratch.url).await.unwrap(),
            ];
            let config = ProptestConfig { cases: 48, ..ProptestConfig::default() };
            // The test cases block on work that runs on this same runtime.
            tokio::task::block_in_place(|| {
                TestRunner::new(config)
                    .run(&runs(), |(seen, order, cuts)| {
                        Handle::current().block_on(run(&scratch, &dbs, seen, order, cuts));
                        Ok(())
                    })
                    .unwrap();
            });
        }
    }
}

mod forget {
    use ha_db::{ForgetOptions, Forgetting, Forgotten, StoreError};

    use super::*;

    const OPTIONS: ForgetOptions = ForgetOptions {
        force: false,
        dry_run: false,
    };
    const FORCE: ForgetOptions = ForgetOptions {
        force: true,
        dry_run: false,
    };

    /// Selects the current-state rows of all reporters.
    const CURRENT_STATE: &str = "SELECT observer, meter, resource_id FROM ha_state \
        UNION ALL SELECT observer, 'path', path FROM ha_path \
        UNION ALL SELECT observer, 'round', '' FROM ha_instance_round \
        UNION ALL SELECT observer, 'observer', '' FROM ha_observer ORDER BY 1, 2, 3";

    fn own(host: &str) -> Vec<Received> {
        let numbered = |seq| reading_of(host, 1, seq);
        vec![
            numbered(1),
            about("instance.state", "a", 1.0, numbered(2)),
            about("instance.round", host, 1.0, numbered(3)),
            by_path("management", numbered(1)),
        ]
    }

    fn probes(host: &str, first: u64) -> Vec<Received> {
        let numbered = |nth| reading_of("controller", 1, first + nth);
        let place = format!("{host}/net");
        let failed = format!("controller/host_network/{host}/net");
        vec![
            about("host.connectivity", host, 1.0, numbered(0)),
            about("host.power", host, 1.0, numbered(1)),
            about("host_network.status", &place, 0.0, numbered(2)),
            about("pollster.failed", &failed, 1.0, numbered(3)),
        ]
    }

    async fn fleet_of_two(scratch: &Scratch, db: &Database) {
        for messages in [own("n-1"), own("n-10"), probes("n-1", 1), probes("n-10", 5)] {
            db.store(&messages).await.unwrap();
        }
        age(scratch, 61).await;
    }

    async fn age(scratch: &Scratch, seconds: i64) {
        for table in ["ha_state_stored", "ha_path_stored", "ha_observer_stored"] {
            let micros = seconds * SECOND;
            scratch
                .change(&format!(
                    "UPDATE {table} SET received_at = received_at - {micros}"
                ))
                .await;
        }
    }

    on_each_engine! {
        async fn forgetting_a_silent_host_records_its_silence(scratch: Scratch) {
            let db = scratch.open().await;
            for host in ["n-1", "n-2"] {
                let beat = about("compute.heartbeat", host, 1.0, reading_of(host, 1, 1));
                db.store(&[beat]).await.unwrap();
            }
            for table in ["ha_state_stored", "ha_path_stored", "ha_observer_stored"] {
                let micros = 600 * SECOND;
                let age = format!(
                    "UPDATE {table} SET received_at = received_at - {micros} WHERE observer = 'n-1'"
                );
                scratch.change(&age).await;
            }
            for host in ["n-1", "n-2"] {
                db.forget(host, FORCE).await.unwrap();
            }
            let silences = "SELECT observer, round((since - before_until) / 60e6) FROM ha_change \
                            WHERE meter = 'compute.heartbeat' AND before_until IS NOT NULL";
            assert_eq!(scratch.query_lines(silences).await, ["n-1|10.0"]);
        }
    }

    on_each_engine! {
        async fn forget_removes_only_current_state_and_replays_do_not_restore_it(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let kept: Vec<String> = scratch
                .query_lines(CURRENT_STATE)
                .await
                .into_iter()
                .filter(|row| row.contains("n-10") || row.starts_with("controller|observer"))
                .chain(["controller|path|storage".to_owned()])
                .collect();
            let samples = scratch.query_lines("SELECT count(*) FROM sample").await;
            let seen = scratch
                .query_lines("SELECT observer, hex(runs) FROM ha_seen")
                .await;

            // Another process removes the host while the collector still has it cached.
            let operator = Database::open(&scratch.url).await.unwrap();
            let Forgetting::Forgotten(forgotten) = operator.forget("n-1", OPTIONS).await.unwrap()
            else {
                panic!("the host was last seen a minute ago");
            };
            assert!((60.0..90.0).contains(&forgotten.last_heard_seconds));
            let expected = Forgotten {
                states: 3,
                states_of_others: 4,
                paths: 2,
                rounds: 1,
                reporters: 1,
                last_heard_seconds: forgotten.last_heard_seconds,
            };
            assert_eq!(forgotten, expected);
            let mut kept = kept;
            kept.sort();
            assert_eq!(scratch.query_lines(CURRENT_STATE).await, kept);
            assert_eq!(scratch.query_lines("SELECT count(*) FROM sample").await, samples);
            assert_eq!(
                scratch
                    .query_lines("SELECT observer, hex(runs) FROM ha_seen")
                    .await,
                seen
            );

            let copies: Vec<Received> = own("n-1")
                .into_iter()
                .map(|message| by_path("third", message))
                .collect();
            let ahead: Vec<Arc<Received>> = copies.iter().cloned().map(Arc::new).collect();
            assert_eq!(db.store_states(&ahead).await.unwrap(), 0);
            assert_eq!(scratch.query_lines(CURRENT_STATE).await, kept);
            let report = db.store(&copies).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (0, 4));
            assert_eq!(
                scratch.query_lines(CURRENT_STATE).await,
                kept,
                "seen before, and so nothing new"
            );

            let report = db.store(&[reading_of("n-1", 1, 4)]).await.unwrap();
            assert_eq!((report.stored, report.moved), (1, 1));
            let back: Vec<String> = scratch.query_lines(CURRENT_STATE).await;
            let back: Vec<&String> = back.iter().filter(|row| row.starts_with("n-1|")).collect();
            assert_eq!(
                back,
                [
                    "n-1|observer|",
                    "n-1|path|storage",
                    "n-1|storage_connectivity|n-1"
                ]
            );
        }
    }

    on_each_engine! {
        async fn forget_keeps_a_recently_seen_host_unless_forced(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let before = scratch.query_lines(CURRENT_STATE).await;
            // The recent reading comes from an external probe, and then from the host itself.
            for (message, by) in [
                (probes("n-1", 9).remove(0), "controller"),
                (reading_of("n-1", 1, 9), "n-1"),
            ] {
                db.store(&[message]).await.unwrap();
                let outcome = db.forget("n-1", OPTIONS).await.unwrap();
                let Forgetting::HeardLately {
                    reporter,
                    age_seconds,
                } = outcome
                else {
                    panic!("{outcome:?}");
                };
                assert_eq!(reporter, by);
                assert!((0.0..60.0).contains(&age_seconds));
                assert_eq!(scratch.query_lines(CURRENT_STATE).await, before);
            }
            let dry = ForgetOptions {
                dry_run: true,
                ..FORCE
            };
            let would = db.forget("n-1", dry).await.unwrap();
            assert_eq!(scratch.query_lines(CURRENT_STATE).await, before, "nothing is changed");
            let Forgetting::Forgotten(would) = would else {
                panic!("{would:?}");
            };
            let Forgetting::Forgotten(did) = db.forget("n-1", FORCE).await.unwrap() else {
                panic!("it was forced");
            };
            assert_eq!((would.states, would.states_of_others), (3, 4));
            assert_eq!((did.states, did.states_of_others), (3, 4));
            assert!(scratch.query_lines(CURRENT_STATE).await.len() < before.len());
        }
    }

    on_each_engine! {
        async fn an_unknown_host_is_reported_with_similar_names(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            db.store(&probes("only-seen", 20)).await.unwrap();
            for (name, expected) in [
                ("n-2", vec!["n-1"]),
                ("n_10", vec!["n-10"]),
                ("only-sen", vec!["only-seen"]),
                ("something-else", vec![]),
                ("", vec![]),
                ("n-1/net", vec![]),
            ] {
                let outcome = db.forget(name, FORCE).await.unwrap();
                let Forgetting::Unknown { nearest } = outcome else {
                    panic!("{name}: {outcome:?}");
                };
                assert_eq!(nearest, expected, "{name}");
            }
        }
    }

    on_each_engine! {
        async fn forget_is_atomic(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let before = scratch.query_lines(CURRENT_STATE).await;
            scratch.refuse("DELETE", "ha_observer_stored", "1 = 1").await;
            db.forget("n-1", OPTIONS).await.unwrap_err();
            assert_eq!(scratch.query_lines(CURRENT_STATE).await, before);
            let reader = Database::open_read_only(&scratch.url).await.unwrap();
            let error = reader.forget("n-1", OPTIONS).await.unwrap_err();
            assert!(matches!(error, StoreError::ReadOnly));
        }
    }
}

mod contract {
    use super::*;

    on_each_engine! {
        async fn current_state_queries_report_unknown_during_an_identity_conflict(scratch: Scratch) {
            let db = scratch.open().await;
            for (host, rival_seconds) in [("free", None), ("live", Some(30)), ("over", Some(90))] {
                let numbered = |seq| reading_of(host, 2, seq);
                db.store(&[
                    Received {
                        volume: Some(0.0),
                        ..numbered(1)
                    },
                    about("instance.state", "a", 1.0, numbered(2)),
                    about("instance.round", host, 1.0, numbered(3)),
                ])
                .await
                .unwrap();
                if let Some(seconds) = rival_seconds {
                    let at = db.fleet().await.unwrap().now.unix_micros() - seconds * SECOND;
                    scratch
                        .run(&format!(
                            "UPDATE ha_observer_stored SET rival_epoch = 1, rival_at = {at} \
                             WHERE observer = '{host}'"
                        ))
                        .await;
                }
            }
            let verdicts = format!("SELECT host, verdict FROM ({}) AS page ORDER BY host", query(&scratch, "present"));
            assert_eq!(
                scratch.query_lines(&verdicts).await,
                ["free|down", "live|unknown", "over|down"]
            );
            let instances = format!("SELECT host, verdict FROM ({}) AS page ORDER BY host", query(&scratch, "instances"));
            assert_eq!(
                scratch.query_lines(&instances).await,
                ["free|known", "live|unknown", "over|known"]
            );
        }
    }
}
