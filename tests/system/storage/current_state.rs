//! The present beside the states: who observes, which rounds of instances are complete, and what is
//! left of a host that was forgotten.

use std::sync::{Arc, LazyLock};

use crate::support::store::{OBSERVED, Scratch, about, by_path, on_each_engine, query, reading_of};
use ceilometer_ha::clock;
use ceilometer_ha::model::{Received, UtcTime};
use ceilometer_ha::storage::Database;

const SECOND: i64 = 1_000_000;

/// A reading that arrived so many seconds before the test began, whatever its observer's clock says.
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
        async fn an_earlier_life_that_goes_on_is_a_conflict_and_one_that_came_before_is_none(scratch: Scratch) {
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
            assert_eq!(db.fleet().await.unwrap().observers[0].rival, None);

            for (seq, seconds_ago) in [(5, 3), (6, 2)] {
                // The second time from memory.
                let rival = arrived(seconds_ago, reading_of("n", 1, seq));
                let report = db.store(std::slice::from_ref(&rival)).await.unwrap();
                assert_eq!((report.stored, report.late), (1, 1), "it is history");
                let [conflict] = &report.conflicts[..] else {
                    panic!("{report:?}");
                };
                assert_eq!(conflict.observer, "n");
                assert_eq!((conflict.epoch, conflict.rival_epoch), (2, 1));
                // A second copy is no second sign.
                let again = db.store(&[by_path("other", rival)]).await.unwrap();
                assert_eq!(again.conflicts, []);
            }
            let fleet = db.fleet().await.unwrap();
            let [observer] = &fleet.observers[..] else {
                panic!("{fleet:?}");
            };
            assert_eq!((observer.epoch, observer.seq), (2, 1));
            let rival = observer.rival.unwrap();
            assert_eq!(rival.epoch, 1);
            assert!((2.0..60.0).contains(&rival.age_seconds), "{rival:?}");
            let said = "SELECT verdict, reason FROM ha_present";
            assert_eq!(scratch.look(said).await, ["unknown|identity_conflict"]);

            // The newest life says nothing about the other's end.
            db.store(&[arrived(0, reading_of("n", 2, 2))]).await.unwrap();
            assert!(db.fleet().await.unwrap().observers[0].rival.is_some());
            let other = Database::open(&scratch.url).await.unwrap();
            let report = other
                .store(&[arrived(1, reading_of("n", 1, 7))])
                .await
                .unwrap();
            assert_eq!(report.conflicts.len(), 1);
            scratch.change("UPDATE ha_observer SET rival_at = rival_at - 60000000").await;
            assert_eq!(scratch.look(said).await, ["up|NULL"]);
        }
    }

    on_each_engine! {
        async fn no_clock_makes_a_rival_and_none_hides_one(scratch: Scratch) {
            let db = scratch.open().await;
            let made = |hours: i64, reading: Received| Received {
                timestamp: Some(UtcTime::from_unix_micros(OBSERVED + hours * 3600 * SECOND)),
                ..reading
            };
            // What was on its way when the clock was set back by an hour, and the host started anew.
            db.store(&[made(0, arrived(9, reading_of("set-back", 2, 1)))]).await.unwrap();
            let report = db
                .store(&[made(1, arrived(8, reading_of("set-back", 1, 9)))])
                .await
                .unwrap();
            assert_eq!(report.conflicts, []);
            // A life whose clock is an hour ahead, and the host itself, which goes on.
            db.store(&[made(1, arrived(9, reading_of("muted", 2, 1)))]).await.unwrap();
            let report = db
                .store(&[made(0, arrived(1, reading_of("muted", 1, 9)))])
                .await
                .unwrap();
            assert_eq!(report.conflicts.len(), 1);
        }
    }

    on_each_engine! {
        async fn the_newest_reading_gives_the_clock_s_offset(scratch: Scratch) {
            let db = scratch.open().await;
            let now = db.fleet().await.unwrap().now.unix_micros();
            for (seq, seconds_ago) in [(2, -90), (3, 40), (1, 7)] {
                let reading = Received {
                    timestamp: Some(UtcTime::from_unix_micros(now - seconds_ago * SECOND)),
                    ..reading_of("n", 1, seq)
                };
                db.store(&[reading]).await.unwrap();
            }
            let observers = db.fleet().await.unwrap().observers;
            assert_eq!(observers[0].seq, 3);
            let behind = observers[0].clock_behind_seconds;
            assert!((40.0..55.0).contains(&behind), "{behind}");
        }
    }
}

mod age {
    use super::*;
    use std::sync::Arc;

    on_each_engine! {
        async fn a_reading_is_as_old_as_its_arrival_whenever_it_is_stored(scratch: Scratch) {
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
        async fn a_value_holds_since_it_was_first_heard_also_if_its_state_came_ahead(scratch: Scratch) {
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
                // Once more after their history has come.
                let (seconds, rounds) = held().await;
                assert_eq!((seconds.round(), rounds), (5.0, 6));
                let history: Vec<Received> = sent.iter().map(|one| Received::clone(one)).collect();
                db.store(&history).await.unwrap();
            }
            // What was lost on one way comes late by another, and says otherwise.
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
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;
    use std::collections::{BTreeMap, BTreeSet};
    use tokio::runtime::Handle;

    fn instance(host: &str, epoch: u64, seq: u64, uuid: &str) -> Received {
        about("instance.state", uuid, 1.0, reading_of(host, epoch, seq))
    }

    #[allow(clippy::cast_precision_loss)] // a handful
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
        async fn a_round_confirms_once_every_reading_is_there_whoever_stores_the_last(scratch: Scratch) {
            let one = scratch.open().await;
            let two = Database::open(&scratch.url).await.unwrap();
            one.store(&[instance("n", 1, 1, "a"), round("n", 1, 3, 2)])
                .await
                .unwrap();
            assert_eq!(scratch.look(ROUNDS).await, ["n|1|3|2|1"]);
            assert_eq!(scratch.look(CONFIRMED).await, [""; 0]);

            two.store(&[instance("n", 1, 2, "b")]).await.unwrap();
            assert_eq!(scratch.look(ROUNDS).await, ["n|1|3|2|0"]);
            assert_eq!(scratch.look(CONFIRMED).await, ["n|a|1|1", "n|b|1|2"]);
            let fleet = one.fleet().await.unwrap();
            let complete = &fleet.rounds[0];
            assert_eq!((complete.seq, complete.missing), (3, 0));
            assert_eq!(
                fleet.states.iter().filter_map(|s| s.confirmed_age_seconds).count(),
                2
            );

            // Another host's numbers, and those of another life, complete nothing.
            two.store(&[
                round("m", 1, 3, 2),
                instance("m", 2, 1, "c"),
                instance("m", 2, 2, "d"),
            ])
            .await
            .unwrap();
            assert_eq!(scratch.look(ROUNDS).await, ["m|1|3|2|2", "n|1|3|2|0"]);
        }
    }

    on_each_engine! {
        async fn one_that_is_gone_keeps_when_a_complete_round_last_saw_it(scratch: Scratch) {
            let db = scratch.open().await;
            db.store(&[
                instance("n", 1, 1, "a"),
                instance("n", 1, 2, "b"),
                round("n", 1, 3, 2),
            ])
            .await
            .unwrap();
            scratch
                .change("UPDATE ha_state SET confirmed_at = 1000000 WHERE confirmed_at IS NOT NULL")
                .await;
            // b is gone; the reading of the event about it moves its row and confirms nothing.
            db.store(&[
                instance("n", 1, 4, "b"),
                instance("n", 1, 5, "a"),
                round("n", 1, 6, 1),
            ])
            .await
            .unwrap();
            assert_eq!(
                scratch
                    .look(
                        "SELECT resource_id, seq, confirmed_at > 1000000 FROM ha_state \
                         WHERE meter = 'instance.state' ORDER BY resource_id"
                    )
                    .await,
                ["a|5|1", "b|4|0"]
            );
            assert_eq!(scratch.look(ROUNDS).await, ["n|1|6|1|0"], "older ones go");
        }
    }

    on_each_engine! {
        async fn rounds_that_wait_are_few_and_end_with_the_newest(scratch: Scratch) {
            let db = scratch.open().await;
            for seq in (2..=16).step_by(2) {
                db.store(&[round("n", 1, seq, 1)]).await.unwrap();
            }
            assert_eq!(
                scratch.look(ROUNDS).await,
                ["n|1|10|1|1", "n|1|12|1|1", "n|1|14|1|1", "n|1|16|1|1"]
            );
            db.store(&[instance("n", 1, 15, "a"), round("n", 1, 17, 99)])
                .await
                .unwrap();
            let kept = scratch.look(ROUNDS).await;
            assert_eq!(
                kept[3], "n|1|16|1|0",
                "no round of 99 can end with 17: {kept:?}"
            );
        }
    }

    /// Two hosts' rounds, each a set of instances, two lives each.
    type Seen = Vec<Vec<BTreeSet<u8>>>;

    /// All that the hosts send, in their order, and what must come of it.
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
        let who = message.identity.as_ref().unwrap();
        (who.epoch, who.seq)
    }

    /// Whatever hasn't arrived is lost so far: none is called gone whom the newest round saw or who was heard of
    /// since, and none there who is in neither.
    async fn assert_nobody_gone_who_may_be_there(
        scratch: &Scratch,
        sent: &[Received],
        arrived: &[Received],
    ) {
        let places =
            "SELECT observer, resource, place FROM ha_present WHERE meter = 'instance.state'";
        for row in scratch.cells(places).await {
            let [host, uuid, place] = [0, 1, 2].map(|cell: usize| row[cell].clone().unwrap());
            let is_of = |message: &&Received| message.identity.as_ref().unwrap().observer == host;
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
            let is_it = |message: &&Received| message.resource_id == uuid;
            let mut since = arrived.iter().filter(is_of).filter(is_it);
            let may_be_there = sent
                .iter()
                .filter(is_of)
                .filter(is_it)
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
        // A permutation with some of them twice, and everything at least once.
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
            assert_nobody_gone_who_may_be_there(scratch, &messages, arrived).await;
        }
        assert_eq!(scratch.look(ROUNDS).await, newest);
        let found: BTreeSet<String> = scratch.look(CONFIRMED).await.into_iter().collect();
        assert_eq!(found, confirmed);
        let observers = dbs[0].fleet().await.unwrap().observers.into_iter();
        let greatest = observers.map(|row| (row.observer, row.epoch, row.seq));
        let mut expected: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for who in messages.into_iter().filter_map(|message| message.identity) {
            let order = expected.entry(who.observer).or_default();
            *order = (*order).max((who.epoch, who.seq));
        }
        let expected = expected
            .into_iter()
            .map(|(observer, (epoch, seq))| (observer, epoch, seq));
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
        async fn no_order_no_duplicate_and_no_batching_changes_what_is_confirmed(
            scratch: Scratch
        ) {
            let dbs = [
                scratch.open().await,
                Database::open(&scratch.url).await.unwrap(),
            ];
            let config = ProptestConfig { cases: 48, ..ProptestConfig::default() };
            // The cases are blocking calls, each of which waits for work on this very runtime.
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
    use super::*;
    use ceilometer_ha::storage::{ForgetOptions, Forgetting, Forgotten, StoreError};

    const OPTIONS: ForgetOptions = ForgetOptions {
        force: false,
        dry_run: false,
    };
    const FORCE: ForgetOptions = ForgetOptions {
        force: true,
        dry_run: false,
    };

    /// Everything of ours that names an observer or a resource.
    const PRESENT: &str = "SELECT observer, meter, resource_id FROM ha_state \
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

    fn looks(host: &str, first: u64) -> Vec<Received> {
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
        for messages in [own("n-1"), own("n-10"), looks("n-1", 1), looks("n-10", 5)] {
            db.store(&messages).await.unwrap();
        }
        age(scratch, 61).await;
    }

    async fn age(scratch: &Scratch, seconds: i64) {
        for table in ["ha_state", "ha_path", "ha_observer"] {
            let micros = seconds * SECOND;
            scratch
                .change(&format!(
                    "UPDATE {table} SET received_at = received_at - {micros}"
                ))
                .await;
        }
    }

    on_each_engine! {
        async fn that_it_was_silent_stays_known(scratch: Scratch) {
            let db = scratch.open().await;
            for host in ["n-1", "n-2"] {
                let beat = about("compute.heartbeat", host, 1.0, reading_of(host, 1, 1));
                db.store(&[beat]).await.unwrap();
            }
            for table in ["ha_state", "ha_path", "ha_observer", "ha_round"] {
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
            assert_eq!(scratch.look(silences).await, ["n-1|10.0"]);
        }
    }

    on_each_engine! {
        async fn its_present_goes_and_nothing_else_and_no_copy_brings_it_back(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let kept: Vec<String> = scratch
                .look(PRESENT)
                .await
                .into_iter()
                .filter(|row| row.contains("n-10") || row.starts_with("controller|observer"))
                .chain(["controller|path|storage".to_owned()])
                .collect();
            let samples = scratch.look("SELECT count(*) FROM sample").await;
            let seen = scratch
                .look("SELECT observer, hex(runs) FROM ha_seen")
                .await;

            // By another process, while the collector remembers all of it.
            let operator = Database::open(&scratch.url).await.unwrap();
            let Forgetting::Forgotten(forgotten) = operator.forget("n-1", OPTIONS).await.unwrap()
            else {
                panic!("it was heard a minute ago");
            };
            assert!((60.0..90.0).contains(&forgotten.last_heard_seconds));
            let expected = Forgotten {
                states: 3,
                states_of_others: 4,
                paths: 2,
                rounds: 1,
                observers: 1,
                last_heard_seconds: forgotten.last_heard_seconds,
            };
            assert_eq!(forgotten, expected);
            let mut kept = kept;
            kept.sort();
            assert_eq!(scratch.look(PRESENT).await, kept);
            assert_eq!(scratch.look("SELECT count(*) FROM sample").await, samples);
            assert_eq!(
                scratch
                    .look("SELECT observer, hex(runs) FROM ha_seen")
                    .await,
                seen
            );

            let copies: Vec<Received> = own("n-1")
                .into_iter()
                .map(|message| by_path("third", message))
                .collect();
            let ahead: Vec<Arc<Received>> = copies.iter().cloned().map(Arc::new).collect();
            assert_eq!(db.store_states(&ahead).await.unwrap(), 0);
            assert_eq!(scratch.look(PRESENT).await, kept);
            let report = db.store(&copies).await.unwrap();
            assert_eq!((report.stored, report.duplicates), (0, 4));
            assert_eq!(
                scratch.look(PRESENT).await,
                kept,
                "seen before, and so nothing new"
            );

            let report = db.store(&[reading_of("n-1", 1, 4)]).await.unwrap();
            assert_eq!((report.stored, report.moved), (1, 1));
            let back: Vec<String> = scratch.look(PRESENT).await;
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
        async fn who_was_heard_just_now_is_kept_unless_forced(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let before = scratch.look(PRESENT).await;
            // By itself, or by somebody who looks at it.
            for (message, by) in [
                (looks("n-1", 9).remove(0), "controller"),
                (reading_of("n-1", 1, 9), "n-1"),
            ] {
                db.store(&[message]).await.unwrap();
                let outcome = db.forget("n-1", OPTIONS).await.unwrap();
                let Forgetting::HeardLately {
                    observer,
                    age_seconds,
                } = outcome
                else {
                    panic!("{outcome:?}");
                };
                assert_eq!(observer, by);
                assert!((0.0..60.0).contains(&age_seconds));
                assert_eq!(scratch.look(PRESENT).await, before);
            }
            let dry = ForgetOptions {
                dry_run: true,
                ..FORCE
            };
            let would = db.forget("n-1", dry).await.unwrap();
            assert_eq!(scratch.look(PRESENT).await, before, "nothing is changed");
            let Forgetting::Forgotten(would) = would else {
                panic!("{would:?}");
            };
            let Forgetting::Forgotten(did) = db.forget("n-1", FORCE).await.unwrap() else {
                panic!("it was forced");
            };
            assert_eq!((would.states, would.states_of_others), (3, 4));
            assert_eq!((did.states, did.states_of_others), (3, 4));
            assert!(scratch.look(PRESENT).await.len() < before.len());
        }
    }

    on_each_engine! {
        async fn who_is_unknown_is_told_with_the_nearest_names(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            db.store(&looks("only-seen", 20)).await.unwrap();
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
        async fn it_is_all_or_nothing(scratch: Scratch) {
            let db = scratch.open().await;
            fleet_of_two(&scratch, &db).await;
            let before = scratch.look(PRESENT).await;
            scratch.refuse("DELETE", "ha_observer", "1 = 1").await;
            db.forget("n-1", OPTIONS).await.unwrap_err();
            assert_eq!(scratch.look(PRESENT).await, before);
            let reader = Database::open_read_only(&scratch.url).await.unwrap();
            let error = reader.forget("n-1", OPTIONS).await.unwrap_err();
            assert!(matches!(error, StoreError::ReadOnly));
        }
    }
}

mod contract {
    use super::*;

    on_each_engine! {
        async fn two_agents_of_one_name_are_unknown_in_every_query_of_the_present(scratch: Scratch) {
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
                            "UPDATE ha_observer SET rival_epoch = 1, rival_at = {at} \
                             WHERE observer = '{host}'"
                        ))
                        .await;
                }
            }
            let verdicts = format!("SELECT host, verdict FROM ({}) AS page ORDER BY host", query(&scratch, "present"));
            assert_eq!(
                scratch.look(&verdicts).await,
                ["free|down", "live|unknown", "over|down"]
            );
            let instances = format!("SELECT host, verdict FROM ({}) AS page ORDER BY host", query(&scratch, "instances"));
            assert_eq!(
                scratch.look(&instances).await,
                ["free|known", "live|unknown", "over|known"]
            );
        }
    }
}

mod news {
    use super::*;
    use std::collections::BTreeSet;

    use ceilometer_ha::model::Fleet;
    use ceilometer_ha::status::{FleetView, Verdict, renewed, view};

    on_each_engine! {
        async fn those_who_have_news_are_read_by_themselves_and_renew_a_view(scratch: Scratch) {
            let db = scratch.open().await;
            let batch = ["k", "m", "n"].map(|host| arrived(5, reading_of(host, 1, 1)));
            db.store(&batch).await.unwrap();
            let mark = db.news_mark().await.unwrap();
            let before = view(&db.fleet().await.unwrap());
            assert_eq!(db.news(mark, 9).await.unwrap().fleet.states, []);

            let lost = |host| about("storage_connectivity", host, 0.0, reading_of(host, 1, 2));
            db.store(&[arrived(1, reading_of("k", 1, 2)), lost("m"), lost("n")]).await.unwrap();
            // One at a time, and each once.
            let first = db.news(mark, 1).await.unwrap();
            let second = db.news(first.mark, 1).await.unwrap();
            let last = db.news(second.mark, 1).await.unwrap();
            let who = |fleet: &Fleet| BTreeSet::from_iter(fleet.states.iter().map(|row| row.observer.clone()));
            let those = [&first, &second, &last].map(|news| Vec::from_iter(who(&news.fleet)));
            assert_eq!(those, [vec!["m"], vec!["n"], vec![]]);
            let view = renewed(&renewed(&before, &first.fleet), &second.fleet);
            let shown = view.hosts.iter();
            let shown = shown.map(|host| (host.host.as_str(), host.storage.verdict));
            let expected = [("m", Verdict::Lost), ("n", Verdict::Lost), ("k", Verdict::Reachable)];
            assert_eq!(Vec::from_iter(shown), expected);
            assert_eq!(view.problems.len(), 2);
            let heard = |view: &FleetView| view.hosts.iter().find(|host| host.host == "k").unwrap().heard_seconds.unwrap();
            let grown = heard(&view) - heard(&before);
            let passed = view.now.seconds_since(before.now);
            assert!((grown - passed).abs() < 1e-3, "{grown} in {passed} s");
        }
    }
}
