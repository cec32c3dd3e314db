//! Tests history downsampling, which keeps the sample rate that Ceilometer's consumers expect, and the log of state
//! changes.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ha_config::HistorySettings;
use ha_db::{Database, StoreReport};
use ha_model::{Received, ReceivedMeter, Standing, UtcTime, Value};
use ha_support::clock;
use proptest::prelude::*;

use crate::support::store::{Scratch, about, on_each_engine, query, reading_of};

const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3600;
const EPOCH: u64 = 7;

/// The default settings.
const DEFAULTS: HistorySettings = HistorySettings {
    interval: None,
    keep: None,
};

/// A fixed time for the whole test, so that slow storage does not spread the readings apart.
static NOW: LazyLock<i64> = LazyLock::new(|| clock::utc().unix_micros());

/// Builds reading number `seq` of a source that polls every second. `of` is the number of the last reading, which is
/// taken now.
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

/// Like [`reading`], for an instance. The timestamps are fixed, so that no test crosses a ten-minute period by chance.
fn of_instance(seq: u64, of: u64, volume: f64) -> Received {
    let at = (1_790_000_000 + i64::try_from(seq).unwrap()) * SECOND;
    Received {
        timestamp: Some(UtcTime::from_unix_micros(at)),
        ..about("instance.state", "a", volume, reading(seq, of, 1.0))
    }
}

async fn open(scratch: &Scratch) -> Database {
    let database = scratch.open().await;
    database.set_history(DEFAULTS);
    database
}

/// The sorted sequence numbers of the readings in history.
async fn history(scratch: &Scratch) -> Vec<u64> {
    let ids = scratch.query_lines("SELECT message_id FROM sample").await;
    let seq = |id: &String| id.rsplit('-').next().unwrap().parse().unwrap();
    let mut numbers: Vec<u64> = ids.iter().map(seq).collect();
    numbers.sort_unstable();
    numbers
}

on_each_engine! {
    async fn sparse_history_rewrites_no_unchanged_power_state_from_the_live_queue(scratch: Scratch) {
        let db = open(&scratch).await;
        db.set_sparse_history(true);
        for (seq, volume, stored_seq) in [(1, 1.0, "1"), (2, 1.0, "1"), (3, 5.0, "3")] {
            let state = about("power.state", "a", volume, reading(seq, 3, 1.0));
            db.store_states(&[Arc::new(state)]).await.unwrap();
            assert_eq!(scratch.query_lines("SELECT seq FROM ha_state").await, [stored_seq]);
        }
    }

    /// Six samples of a 1 s source span three minutes, and failures are not overrepresented among them.
    async fn downsampling_preserves_the_results_of_the_last_six_query(scratch: Scratch) {
        let db = open(&scratch).await;
        let store = async |volumes: &[f64]| {
            scratch.empty().await;
            // The last reading is taken now, so that all of them are recent for the query.
            let of = u64::try_from(volumes.len()).unwrap();
            let all: Vec<Received> =
                (1..=of).zip(volumes).map(|(seq, volume)| reading(seq, of, *volume)).collect();
            for batch in all.chunks(17) {
                db.store(batch).await.unwrap();
            }
            scratch.query_lines(query(&scratch, "last_six")).await
        };
        let mut volumes = vec![1.0; 240];
        let verdicts = store(&volumes).await;
        assert_eq!(verdicts, ["n|6|1.0|up"]);
        assert!((8..=9).contains(&history(&scratch).await.len()));
        // A ten-second outage yields at most one sample.
        volumes[200..210].fill(0.0);
        let verdicts = store(&volumes).await;
        assert!(verdicts == ["n|6|1.0|up"] || verdicts[0].ends_with("mixed"), "{verdicts:?}");
        volumes[40..].fill(0.0);
        assert_eq!(store(&volumes).await, ["n|6|0.0|down"]);
        // Current state shows the recovery at once.
        volumes[230..].fill(1.0);
        store(&volumes).await;
        let shown = "SELECT value, rounds FROM ha_present WHERE meter = 'storage_connectivity'";
        assert_eq!(scratch.query_lines(shown).await, ["1.0|10"]);
    }
}

on_each_engine! {
    async fn history_is_downsampled_normally_when_state_was_stored_first(scratch: Scratch) {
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
        // Readings omitted from history are still deduplicated.
        let report = db.store(&all).await.unwrap();
        assert_eq!((report.stored, report.duplicates), (0, 95));
        assert_eq!(history(&scratch).await, taken);
    }
}

on_each_engine! {
    async fn a_reading_stored_only_as_state_does_not_count_as_a_history_sample(scratch: Scratch) {
        let db = open(&scratch).await;
        let store_state = async |one: Received| {
            assert_eq!(db.store_states(&[Arc::new(one)]).await.unwrap(), 1);
        };
        store_state(reading(1, 4, 1.0)).await;
        db.store(&[reading(2, 4, 1.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [2], "the next reading is sampled");

        scratch.empty().await;
        store_state(reading(4, 4, 1.0)).await;
        db.store(&[reading(3, 4, 1.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [3], "a delayed reading is sampled");

        scratch.empty().await;
        let instance = |seq, volume| of_instance(seq, 4, volume);
        db.store(&[instance(1, 1.0)]).await.unwrap();
        store_state(instance(2, 0.0)).await;
        db.store(&[instance(3, 0.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 3], "the missed change is sampled later");

        scratch.empty().await;
        db.store(&[instance(1, 1.0)]).await.unwrap();
        store_state(instance(3, 0.0)).await;
        db.store(&[instance(2, 1.0)]).await.unwrap();
        db.store(&[instance(4, 0.0)]).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 4], "also after an older reading");
    }
}

on_each_engine! {
    /// Only the newest queued reading updates current state. The state can therefore miss an intermediate value, which
    /// arrives later with the history.
    async fn a_backlog_reading_with_another_value_shortens_the_recorded_storage_loss(scratch: Scratch) {
        let db = open(&scratch).await;
        let numbered = |seq| reading(seq, 6, if [1, 4].contains(&seq) { 1.0 } else { 0.0 });
        for seq in [2, 3, 5, 6] {
            db.store_states(&[Arc::new(numbered(seq))]).await.unwrap();
        }
        let after = async |seq| {
            let mut delayed = numbered(seq);
            delayed.evidence.standing = Standing::Backlog;
            db.store(&[delayed]).await.unwrap();
            scratch.query_lines("SELECT value, seq, rounds FROM ha_present").await
        };
        assert_eq!(after(1).await, ["0.0|6|4"], "from before the loss");
        assert_eq!(after(3).await, ["0.0|6|4"], "the same value");
        assert_eq!(after(4).await, ["0.0|6|1"], "only the newest is certain");
    }
}

on_each_engine! {
    async fn backlog_readings_are_downsampled_like_live_ones(scratch: Scratch) {
        let by_broker = |mut one: Received| {
            one.evidence.standing = Standing::Backlog;
            one
        };
        // Readings alternate between the two transports. Whichever transport delivers the first reading of a period,
        // the next reading must not be stored as well.
        let all: Vec<Received> = (1..=95).map(|seq| reading(seq, 95, 1.0)).collect();
        for of_broker in [0, 1] {
            let db = open(&scratch).await;
            scratch.empty().await;
            for (seq, one) in (1..).zip(all.clone()) {
                let is_by_broker = seq % 2 == of_broker;
                let one = if is_by_broker { by_broker(one) } else { one };
                db.store(&[one]).await.unwrap();
                // Simulate a write by another collector.
                scratch.change("DELETE FROM ha_quarantine").await;
            }
            let taken = history(&scratch).await;
            assert!((4..=5).contains(&taken.len()), "{taken:?}");
        }

        let db = open(&scratch).await;
        scratch.empty().await;
        let instance = |seq, volume| of_instance(seq, 9, volume);
        for (seq, volume) in [(1, 1.0), (2, 1.0), (3, 0.0)] {
            // The state arrives first, over a separate transport.
            db.store_states(&[Arc::new(instance(seq, volume))]).await.unwrap();
            db.store(&[by_broker(instance(seq, volume))]).await.unwrap();
        }
        assert_eq!(history(&scratch).await, [1, 3]);
        // A change and its reversal were missed while the broker was unavailable. After the gap, history restarts with
        // reading 4.
        db.store_states(&[Arc::new(instance(8, 0.0))]).await.unwrap();
        let delayed = [0.0, 1.0, 1.0, 0.0, 0.0].into_iter();
        let delayed: Vec<Received> =
            (4..).zip(delayed).map(|(seq, volume)| by_broker(instance(seq, volume))).collect();
        db.store(&delayed).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 3, 4, 5, 7]);

        // Instance readings older than the newest sample are all stored, to show when the instance stopped and
        // restarted.
        scratch.empty().await;
        db.store(&[instance(9, 1.0)]).await.unwrap();
        let delayed = [1.0, 0.0, 0.0, 1.0].into_iter();
        let delayed: Vec<Received> =
            (1..).zip(delayed).map(|(seq, volume)| by_broker(instance(seq, volume))).collect();
        db.store(&delayed).await.unwrap();
        assert_eq!(history(&scratch).await, [1, 2, 3, 4, 9]);
    }
}

on_each_engine! {
    async fn instance_sampling_restarts_after_a_gap_or_when_the_clock_is_set_back(scratch: Scratch) {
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
    async fn a_large_new_fleet_is_stored_in_state_at_once_and_in_history_gradually(scratch: Scratch) {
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
            scratch.query_lines(&sampled).await[0].parse::<u64>().unwrap()
        };
        assert_eq!(round(10, 0, 1.0).await, INSTANCES, "a small fleet is not limited");

        scratch.empty().await;
        assert!(round(600, 0, 1.0).await < INSTANCES);
        for table in ["ha_present", "ha_change"] {
            assert_eq!(scratch.query_lines(&format!("SELECT count(*) FROM {table}")).await, ["600"]);
        }
        // Each poll adds some first samples, however busy the writer is.
        let mut sampled = 0;
        for number in 1..=3 {
            let before = std::mem::replace(&mut sampled, round(600, number, 1.0).await);
            assert!(sampled > before || sampled == INSTANCES, "{before} and {sampled}");
        }

        scratch.empty().await;
        round(600, 0, 1.0).await;
        assert_eq!(round(600, 1, 0.0).await, INSTANCES, "changes are never deferred");
    }
}

on_each_engine! {
    async fn every_change_is_recorded_with_its_previous_value(scratch: Scratch) {
        let db = open(&scratch).await;
        let volumes = [1.0, 1.0, 0.0, 0.0, 1.0];
        let all: Vec<Received> =
            (1..).zip(volumes).map(|(seq, volume)| reading(seq, 60, volume)).collect();
        db.store(&all[..2]).await.unwrap();
        db.store(&all[2..]).await.unwrap();
        // The previous value expires before this reading arrives.
        db.store(&[reading(40, 60, 1.0)]).await.unwrap();
        db.store(&all).await.unwrap();
        let recorded = "SELECT seq, volume, before_volume, \
             CAST(round((since - before_until) / 1000000.0) AS SIGNED) FROM ha_change ORDER BY id";
        let recorded = if scratch.is_sqlite() {
recorded.replace("SIGNED", "INTEGER")
} else {
recorded.to_owned()
};
        assert_eq!(
            scratch.query_lines(&recorded).await,
            ["1|1.0|NULL|NULL", "3|0.0|1.0|1", "5|1.0|0.0|1", "40|1.0|1.0|35"]
        );
    }
}

#[tokio::test]
async fn an_adopted_database_is_not_downsampled_by_default() {
    let scratch = Scratch::sqlite();
    scratch
        .run(include_str!("../../../src/db/sql/ceilometer_sqlite.sql"))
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
    // The hour's first reading is kept, plus another if a new hour starts during the test.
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

/// Builds the readings that a healthy host sends in one second with the default pipeline. The host has two gateways and
/// ten instances.
fn second(second: i64, seq: &mut u64) -> Vec<Received> {
    let at = clock::utc().unix_micros() - 2 * HOUR * SECOND + second * SECOND;
    let mut readings = Vec::new();
    let mut emit = |offset: i64, meter: &str, resource: &str, volume: i64, interval: f64| {
        *seq += 1;
        let at = UtcTime::from_unix_micros(at + offset);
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
    emit(0, "storage_connectivity", "compute-1", 1, 1.0);
    for gateway in ["compute-1/192.0.2.1", "compute-1/192.0.2.2"] {
        emit(0, "storage_gateway.status", gateway, 0, 1.0);
        emit(0, "storage_gateway.loss_ratio", gateway, 0, 1.0);
        emit(
            0,
            "storage_gateway.rtt",
            gateway,
            150 + second * 31 % 97,
            1.0,
        );
    }
    emit(1, "compute.heartbeat", "compute-1", second, 1.0);
    emit(2, "hypervisor.connectivity", "compute-1", 1, 1.0);
    if second % 30 == 0 {
        for instance in 0..10 {
            let id = format!("00000000-0000-4000-8000-00000000000{instance}");
            emit(3, "instance.state", &id, 1, 30.0);
        }
        emit(3, "instance.round", "compute-1", 10, 30.0);
    }
    readings
}

#[tokio::test]
async fn a_healthy_host_stores_under_nine_megabytes_a_day() {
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
        sizes.push(scratch.query_lines(size).await[0].parse::<i64>().unwrap());
    }
    let day = (sizes[1] - sizes[0]) * 24;
    assert!(day < 9_000_000, "{day} bytes a day");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// After every batch, the latest row of `ha_change` matches current state, in any delivery order.
    #[test]
    fn the_latest_recorded_change_matches_current_state(
        volumes in prop::collection::vec(0..2_u8, 2..30),
        order in prop::collection::vec(any::<prop::sample::Index>(), 30),
        batch in 1..6_usize,
    ) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let of = u64::try_from(volumes.len()).unwrap();
        let mut all: Vec<Received> =
            (1..=of).zip(&volumes).map(|(seq, volume)| reading(seq, of, f64::from(*volume))).collect();
        // Swap adjacent readings, as happens with two networks.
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
                let shown = scratch.query_lines("SELECT volume FROM ha_state").await;
                let recorded = "SELECT volume FROM ha_change ORDER BY id DESC LIMIT 1";
                assert_eq!(scratch.query_lines(recorded).await, shown);
            }
        });
    }
}
