//! How much history a database gets: in the rhythm that Ceilometer's deciders count by, with every change beside it.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::support::store::{Scratch, about, on_each_engine, query, reading_of};
use ceilometer_ha::clock;
use ceilometer_ha::config::HistorySettings;
use ceilometer_ha::model::{Received, ReceivedMeter, Standing, UtcTime, Value};
use ceilometer_ha::storage::{Database, StoreReport};
use proptest::prelude::*;

const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3600;
const EPOCH: u64 = 7;

/// The defaults: what nobody has said anything about.
const USUAL: HistorySettings = HistorySettings {
    interval: None,
    keep: None,
};

/// One moment for a whole test: how long storing takes must not set its readings apart.
static NOW: LazyLock<i64> = LazyLock::new(|| clock::utc().unix_micros());

/// Reading `seq` of a source of one second, the last one of which is taken now.
fn reading(seq: u64, of: u64, volume: f64) -> Received {
    let ago = i64::try_from(of - seq).unwrap();
    let at = UtcTime::from_unix_micros(*NOW - ago * SECOND);
    let metadata = [("node", Value::from("n")), ("interval", Value::from(1.0))];
    Received {
        volume: Some(volume),
        timestamp: Some(at),
        arrived_at: Some(at),
        metadata: Value::Map(metadata.map(|(key, value)| (key.to_owned(), value)).into()).into(),
        ..reading_of("n", EPOCH, seq)
    }
}

/// The same of an instance. Its host's clock is the same in each run, so that no ten minutes end by chance.
fn of_instance(seq: u64, of: u64, volume: f64) -> Received {
    let at = (1_790_000_000 + i64::try_from(seq).unwrap()) * SECOND;
    Received {
        timestamp: Some(UtcTime::from_unix_micros(at)),
        ..about("instance.state", "a", volume, reading(seq, of, 1.0))
    }
}

async fn open(scratch: &Scratch) -> Database {
    let database = scratch.open().await;
    database.set_history(USUAL);
    database
}

/// The numbers of the readings that history has, of which so many were stored.
async fn history(scratch: &Scratch) -> Vec<u64> {
    let ids = scratch.look("SELECT message_id FROM sample").await;
    let seq = |id: &String| id.rsplit('-').next().unwrap().parse().unwrap();
    let mut numbers: Vec<u64> = ids.iter().map(seq).collect();
    numbers.sort_unstable();
    numbers
}

on_each_engine! {
    /// A decider that counts six readings sees three minutes of a source of one second, and no more of its bad moments than
    /// of its good ones.
    async fn the_last_six_mean_what_they_meant(scratch: Scratch) {
        let db = open(&scratch).await;
        let store = async |volumes: &[f64]| {
            scratch.empty().await;
            // Its clock, so that each engine reads the times as its own.
            let of = u64::try_from(volumes.len()).unwrap();
            let all: Vec<Received> =
                (1..=of).zip(volumes).map(|(seq, volume)| reading(seq, of, *volume)).collect();
            for batch in all.chunks(17) {
                db.store(batch).await.unwrap();
            }
            scratch.look(query(&scratch, "last_six")).await
        };
        let mut volumes = vec![1.0; 240];
        let said = store(&volumes).await;
        assert_eq!(said, ["n|6|1.0|up"]);
        assert!((8..=9).contains(&history(&scratch).await.len()));
        // A hiccup of ten seconds is one reading at most.
        volumes[200..210].fill(0.0);
        let said = store(&volumes).await;
        assert!(said == ["n|6|1.0|up"] || said[0].ends_with("mixed"), "{said:?}");
        volumes[40..].fill(0.0);
        assert_eq!(store(&volumes).await, ["n|6|0.0|down"]);
        // The present knows better.
        volumes[230..].fill(1.0);
        store(&volumes).await;
        let shown = "SELECT value, rounds FROM ha_present WHERE meter = 'storage_connectivity'";
        assert_eq!(scratch.look(shown).await, ["1.0|10"]);
    }
}

on_each_engine! {
    async fn a_state_that_is_stored_ahead_has_its_place_in_history(scratch: Scratch) {
        let db = open(&scratch).await;
        let all: Vec<Received> = (1..=95).map(|seq| reading(seq, 95, 1.0)).collect();
        db.store(&all[..5]).await.unwrap();
        let newest = Arc::new(all[94].clone());
        assert_eq!(db.store_states(&[newest]).await.unwrap(), 1);
        let report = db.store(&all[5..]).await.unwrap();
        assert_eq!(report.stored, 90);
        let taken = history(&scratch).await;
        assert!((4..=5).contains(&taken.len()), "{taken:?}");
        assert!(taken.contains(&1), "{taken:?}");
        // They are known all the same, and come no second time.
        let report = db.store(&all).await.unwrap();
        assert_eq!((report.stored, report.duplicates), (0, 95));
        assert_eq!(history(&scratch).await, taken);
    }
}

on_each_engine! {
    async fn what_history_never_gets_takes_no_place_in_it(scratch: Scratch) {
        let db = open(&scratch).await;
        let alone = async |one: Received| {
            assert_eq!(db.store_states(&[Arc::new(one)]).await.unwrap(), 1);
        };
        alone(reading(1, 4, 1.0)).await;
        db.store(&[reading(2, 4, 1.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [2], "the next one goes");

        scratch.empty().await;
        alone(reading(4, 4, 1.0)).await;
        db.store(&[reading(3, 4, 1.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [3], "or one that waited");

        scratch.empty().await;
        let instance = |seq, volume| of_instance(seq, 4, volume);
        db.store(&[instance(1, 1.0)]).await.unwrap();
        alone(instance(2, 0.0)).await;
        db.store(&[instance(3, 0.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 3], "a change is made up for");

        scratch.empty().await;
        db.store(&[instance(1, 1.0)]).await.unwrap();
        alone(instance(3, 0.0)).await;
        db.store(&[instance(2, 1.0)]).await.unwrap();
        db.store(&[instance(4, 0.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 4], "also after one from before it");
    }
}

on_each_engine! {
    /// Of states that wait only the newest is stored, so the present may miss a moment that history brings later.
    async fn a_loss_has_not_lasted_where_history_from_a_broker_says_otherwise(scratch: Scratch) {
        let db = open(&scratch).await;
        let said = |seq| reading(seq, 6, if [1, 4].contains(&seq) { 1.0 } else { 0.0 });
        for seq in [2, 3, 5, 6] {
            db.store_states(&[Arc::new(said(seq))]).await.unwrap();
        }
        let after = async |seq| {
            let mut waited = said(seq);
            waited.evidence.standing = Standing::Backlog;
            db.store(&[waited]).await.unwrap();
            scratch.look("SELECT value, seq, rounds FROM ha_present").await
        };
        assert_eq!(after(1).await, ["0.0|6|4"], "from before the loss");
        assert_eq!(after(3).await, ["0.0|6|4"], "it says the same");
        assert_eq!(after(4).await, ["0.0|6|1"], "only the newest is certain");
    }
}

on_each_engine! {
    async fn what_comes_by_a_broker_is_as_much_history(scratch: Scratch) {
        let by_broker = |mut one: Received| {
            one.evidence.standing = Standing::Backlog;
            one
        };
        // Every other reading by each way: whichever is the first in its stretch, the next one doesn't go as well.
        let all: Vec<Received> = (1..=95).map(|seq| reading(seq, 95, 1.0)).collect();
        for of_broker in [0, 1] {
            let db = open(&scratch).await;
            scratch.empty().await;
            for (seq, one) in (1..).zip(all.clone()) {
                let is_by_broker = seq % 2 == of_broker;
                let one = if is_by_broker { by_broker(one) } else { one };
                db.store(&[one]).await.unwrap();
                // Another collector writes, too.
                scratch.change("DELETE FROM ha_quarantine").await;
            }
            let taken = history(&scratch).await;
            assert!((4..=5).contains(&taken.len()), "{taken:?}");
        }

        let db = open(&scratch).await;
        scratch.empty().await;
        let instance = |seq, volume| of_instance(seq, 9, volume);
        for (seq, volume) in [(1, 1.0), (2, 1.0), (3, 0.0)] {
            // Its state comes first, by a way of its own.
            db.store_states(&[Arc::new(instance(seq, volume))]).await.unwrap();
            db.store(&[by_broker(instance(seq, volume))]).await.unwrap();
        }
        assert_eq!(history(&scratch).await, [1, 3]);
        // While the broker was away, nobody heard of a change and its end. After the silence it begins anew, with 4.
        db.store_states(&[Arc::new(instance(8, 0.0))]).await.unwrap();
        let waited = [0.0, 1.0, 1.0, 0.0, 0.0].into_iter();
        let waited: Vec<Received> =
            (4..).zip(waited).map(|(seq, volume)| by_broker(instance(seq, volume))).collect();
        db.store(&waited).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 3, 4, 5, 7]);

        // What is older than history goes whole: it has to show when the instance stopped, and when it ran again.
        scratch.empty().await;
        db.store(&[instance(9, 1.0)]).await.unwrap();
        let waited = [1.0, 0.0, 0.0, 1.0].into_iter();
        let waited: Vec<Received> =
            (1..).zip(waited).map(|(seq, volume)| by_broker(instance(seq, volume))).collect();
        db.store(&waited).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 2, 3, 4, 9]);
    }
}

on_each_engine! {
    async fn an_instance_begins_anew_when_it_comes_back_or_its_clock_is_set_back(scratch: Scratch) {
        let db = open(&scratch).await;
        let instance = |seq, volume| of_instance(seq, 99, volume);
        for seq in [1, 2, 90, 91] {
            db.store(&[instance(seq, 1.0)]).await.unwrap();
        }
        assert_eq!(history(&scratch).await, [1, 90]);

        scratch.empty().await;
        for (seq, volume, set_back) in [(90, 1.0, 0), (91, 0.0, 80), (92, 0.0, 80), (93, 1.0, 80)] {
            let mut one = instance(seq, volume);
            let taken = one.timestamp.unwrap().unix_micros() - set_back * SECOND;
            one.timestamp = Some(UtcTime::from_unix_micros(taken));
            db.store(&[one]).await.unwrap();
        }
        assert_eq!(history(&scratch).await, [90, 91, 93]);
    }
}

on_each_engine! {
    async fn of_a_large_new_fleet_the_present_comes_first_and_history_with_later_rounds(scratch: Scratch) {
        const INSTANCES: u64 = 600;
        let db = open(&scratch).await;
        let round = async |hosts: u64, round: u64, volume: f64| {
            let instance = |number: u64| {
                let host = format!("n-{}", number % hosts);
                let one = Received {
                    identity: reading_of(&host, EPOCH, round * INSTANCES + number).identity,
                    ..reading(round, 9, 1.0)
                };
                about("instance.state", &number.to_string(), volume, one)
            };
            let all: Vec<Received> = (1..=INSTANCES).map(instance).collect();
            db.store(&all).await.unwrap();
            let sampled = format!("SELECT count(DISTINCT resource_id) FROM sample WHERE volume = {volume}");
            scratch.look(&sampled).await[0].parse::<u64>().unwrap()
        };
        assert_eq!(round(10, 0, 1.0).await, INSTANCES, "a small one doesn't wait");

        scratch.empty().await;
        assert!(round(600, 0, 1.0).await < INSTANCES);
        for table in ["ha_present", "ha_change"] {
            assert_eq!(scratch.look(&format!("SELECT count(*) FROM {table}")).await, ["600"]);
        }
        // However busy the writer is, each round adds some.
        let mut sampled = 0;
        for number in 1..=3 {
            let before = std::mem::replace(&mut sampled, round(600, number, 1.0).await);
            assert!(sampled > before || sampled == INSTANCES, "{before} and {sampled}");
        }

        scratch.empty().await;
        round(600, 0, 1.0).await;
        assert_eq!(round(600, 1, 0.0).await, INSTANCES, "a change waits for nobody");
    }
}

on_each_engine! {
    async fn every_change_is_noted_with_what_held_before(scratch: Scratch) {
        let db = open(&scratch).await;
        let volumes = [1.0, 1.0, 0.0, 0.0, 1.0];
        let all: Vec<Received> =
            (1..).zip(volumes).map(|(seq, volume)| reading(seq, 60, volume)).collect();
        db.store(&all[..2]).await.unwrap();
        db.store(&all[2..]).await.unwrap();
        // Nobody knew it for a while.
        db.store(&[reading(40, 60, 1.0)]).await.unwrap();
        db.store(&all).await.unwrap();
        let noted = "SELECT seq, volume, before_volume, \
             CAST(round((since - before_until) / 1000000.0) AS SIGNED) FROM ha_change ORDER BY id";
        let noted = match scratch.is_sqlite() {
            true => noted.replace("SIGNED", "INTEGER"),
            false => noted.to_owned(),
        };
        assert_eq!(
            scratch.look(&noted).await,
            ["1|1.0|NULL|NULL", "3|0.0|1.0|1", "5|1.0|0.0|1", "40|1.0|1.0|35"]
        );
    }
}

#[tokio::test]
async fn a_database_that_was_taken_over_loses_nothing_until_somebody_says_so() {
    let scratch = Scratch::sqlite();
    scratch
        .run(include_str!(
            "../../../src/storage/sql/ceilometer_sqlite.sql"
        ))
        .await;
    scratch
        .run("INSERT INTO migrate_version VALUES ('ceilometer', '', 45)")
        .await;
    let db = open(&scratch).await;
    assert!(db.is_taken_over().await.unwrap());
    let all: Vec<Received> = (1..=60).map(|seq| reading(seq, 60, 1.0)).collect();
    let report = db.store(&all[..30]).await.unwrap();
    assert_eq!((report.stored, report.thinned), (30, 0));
    db.set_history(HistorySettings {
        interval: Some(Duration::from_secs(3600)),
        keep: None,
    });
    let StoreReport { thinned, .. } = db.store(&all[30..]).await.unwrap();
    // One is the first of its hour, and where the hour ends meanwhile, two.
    assert!(thinned >= 28, "{thinned}");
    assert!(
        !Scratch::sqlite()
            .open()
            .await
            .is_taken_over()
            .await
            .unwrap()
    );
}

/// What a quiet host says in one second of the shipped pipeline, with two gateways and ten instances.
fn second(second: i64, seq: &mut u64) -> Vec<Received> {
    let at = clock::utc().unix_micros() - 2 * HOUR * SECOND + second * SECOND;
    let mut readings = Vec::new();
    let mut say = |look: i64, meter: &str, resource: &str, volume: i64, interval: f64| {
        *seq += 1;
        let at = UtcTime::from_unix_micros(at + look);
        let metadata = [
            ("node", Value::from("compute-1")),
            ("about", resource.into()),
            ("interval", interval.into()),
        ];
        readings.push(Received {
            meter: ReceivedMeter {
                name: meter.to_owned(),
                kind: Some("gauge".to_owned()),
                unit: Some(String::new()),
            },
            resource_id: resource.to_owned(),
            volume: Some(volume as f64),
            timestamp: Some(at),
            arrived_at: Some(at),
            metadata: Value::Map(metadata.map(|(key, value)| (key.to_owned(), value)).into())
                .into(),
            ..reading_of("compute-1", EPOCH, *seq)
        });
    };
    say(0, "storage_connectivity", "compute-1", 1, 1.0);
    for gateway in ["compute-1/192.0.2.1", "compute-1/192.0.2.2"] {
        say(0, "storage_gateway.status", gateway, 0, 1.0);
        say(0, "storage_gateway.loss_ratio", gateway, 0, 1.0);
        say(
            0,
            "storage_gateway.rtt",
            gateway,
            150 + second * 31 % 97,
            1.0,
        );
    }
    say(1, "compute.heartbeat", "compute-1", second, 1.0);
    say(2, "hypervisor.connectivity", "compute-1", 1, 1.0);
    if second % 30 == 0 {
        for instance in 0..10 {
            let id = format!("00000000-0000-4000-8000-00000000000{instance}");
            say(3, "instance.state", &id, 1, 30.0);
        }
        say(3, "instance.round", "compute-1", 10, 30.0);
    }
    readings
}

#[tokio::test]
async fn a_quiet_host_fills_nine_megabytes_a_day() {
    let scratch = Scratch::sqlite();
    let db = open(&scratch).await;
    let mut seq = 0;
    let mut sizes = Vec::new();
    for hour in 0..2 {
        for minute in 0..60 {
            let first = hour * HOUR + minute * 60;
            let readings = (first..first + 60).flat_map(|at| second(at, &mut seq));
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        }
        let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        sizes.push(scratch.look(size).await[0].parse::<i64>().unwrap());
    }
    let day = (sizes[1] - sizes[0]) * 24;
    assert!(day < 9_000_000, "{day} bytes a day");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// What `ha_change` has up to a moment is what the present showed then, however the readings came.
    #[test]
    fn the_changes_lead_to_the_present_of_every_moment(
        volumes in prop::collection::vec(0..2_u8, 2..30),
        order in prop::collection::vec(any::<prop::sample::Index>(), 30),
        batch in 1..6_usize,
    ) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let of = u64::try_from(volumes.len()).unwrap();
        let mut all: Vec<Received> =
            (1..=of).zip(&volumes).map(|(seq, volume)| reading(seq, of, f64::from(*volume))).collect();
        // Neighbours change places, as on two networks.
        for (at, pick) in (1..all.len()).zip(&order) {
            if pick.index(3) == 0 {
                all.swap(at - 1, at);
            }
        }
        runtime.block_on(async {
            let scratch = Scratch::sqlite();
            let db = open(&scratch).await;
            for batch in all.chunks(batch) {
                db.store(batch).await.unwrap();
                let shown = scratch.look("SELECT volume FROM ha_state").await;
                let noted = "SELECT volume FROM ha_change ORDER BY id DESC LIMIT 1";
                assert_eq!(scratch.look(noted).await, shown);
            }
        });
    }
}
