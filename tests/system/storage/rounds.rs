//! Checks that sharing a row of `ha_round` between states does not change what `ha_present` shows.

use std::sync::LazyLock;

use ha_db::Database;
use ha_model::{Received, ReceivedMeter, UtcTime, Value};
use ha_support::clock;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tokio::runtime::Handle;

use crate::support::store::{Scratch, by_path, on_each_engine, reading_of};

const SECOND: i64 = 1_000_000;
const METERS: [&str; 9] = [
    "storage_connectivity",
    "storage_gateway.status",
    "storage_gateway.loss_ratio",
    "storage_gateway.rtt",
    "pollster.failed",
    "room.temperature",
    "room.humidity",
    "room.noise",
    "room.light",
];
/// Selects a host's current state, without its name and the readings' timestamps.
const SHOWN: &str = "SELECT meter, value, since, rounds, epoch, seq, cluster, metadata, paths, \
     verdict, \
     round((SELECT now FROM ha_clock) - age * 1e6) FROM ha_present WHERE observer =";

/// One poll of a host, with a reading for each meter.
#[derive(Debug, Clone)]
struct Poll {
    readings: Vec<Delivery>,
    /// Whether the collector restarts with an empty cache before this poll.
    is_restarted: bool,
    /// Whether the batch also includes the next poll, as when the collector lags.
    shares_batch: bool,
}

/// A reading that is delivered normally with an unchanged value.
const USUAL: Delivery = Delivery {
    volume: Some(1),
    is_lost: false,
    comes_twice: false,
    is_moved_to_another_cluster: false,
    is_last: false,
};

/// The value and delivery of one reading of a poll.
#[derive(Debug, Clone, Copy)]
struct Delivery {
    /// None if the reading is not taken.
    volume: Option<u8>,
    is_lost: bool,
    /// Whether a duplicate arrives at the same time over another path.
    comes_twice: bool,
    is_moved_to_another_cluster: bool,
    /// Whether the batch ends with this reading.
    is_last: bool,
}

fn polls() -> impl Strategy<Value = Vec<Poll>> {
    let rarely = || prop::bool::weighted(0.04);
    let volume = prop_oneof![1 => Just(None), 12 => Just(Some(1)), 2 => (0..3_u8).prop_map(Some)];
    let delivery = (volume, rarely(), rarely(), rarely(), rarely());
    let delivery = delivery.prop_map(|(volume, is_lost, comes_twice, moved, is_last)| Delivery {
        volume,
        is_lost,
        comes_twice,
        is_moved_to_another_cluster: moved,
        is_last,
    });
    let readings = prop::collection::vec(delivery, METERS.len());
    let poll = (readings, rarely(), prop::bool::weighted(0.3));
    let poll = poll.prop_map(|(readings, is_restarted, shares_batch)| Poll {
        readings,
        is_restarted,
        shares_batch,
    });
    prop::collection::vec(poll, 1..14)
}

/// Builds a reading. For the host named `apart`, the timestamps within a poll differ by microseconds, so that its
/// states cannot share a row.
fn reading(host: &str, poll: i64, place: usize, seq: u64, delivery: Delivery) -> Received {
    static BEGAN: LazyLock<i64> = LazyLock::new(|| clock::utc().unix_micros());
    let at = *BEGAN - 60 * SECOND + poll * SECOND;
    let apart = match host {
        "apart" => i64::try_from(place).unwrap() + 1,
        _ => 0,
    };
    let cluster = ["west", "east"][usize::from(delivery.is_moved_to_another_cluster)];
    let metadata = [
        ("cluster", Value::from(cluster)),
        ("interval", Value::from(1.0)),
    ];
    let volume = delivery.volume.map(f64::from);
    Received {
        meter: ReceivedMeter {
            name: METERS[place].to_owned(),
            kind: None,
            unit: None,
        },
        // A measurement rarely repeats its value.
        volume: volume.map(|volume| match METERS[place] {
            "storage_gateway.rtt" => f64::from(u32::try_from(seq % 7).unwrap()),
            _ => volume,
        }),
        timestamp: Some(UtcTime::from_unix_micros(at + apart)),
        arrived_at: Some(UtcTime::from_unix_micros(at)),
        metadata: Value::Map(metadata.map(|(key, value)| (key.to_owned(), value)).into()).into(),
        resource_id: "it".to_owned(),
        ..reading_of(host, 7, seq)
    }
}

async fn store(db: &Database, batch: &mut Vec<Received>) {
    if !batch.is_empty() {
        db.store(&std::mem::take(batch)).await.unwrap();
    }
}

async fn check(scratch: &Scratch, polls: Vec<Poll>) {
    scratch.empty().await;
    let mut db = Database::open(&scratch.url).await.unwrap();
    let (mut seq, mut batch) = (0, Vec::new());
    for (number, poll) in (0..).zip(polls) {
        if poll.is_restarted {
            store(&db, &mut batch).await;
            db = Database::open(&scratch.url).await.unwrap();
        }
        for (place, delivery) in poll.readings.into_iter().enumerate() {
            if delivery.volume.is_none() {
                continue;
            }
            seq += 1;
            for host in ["apart", "together"] {
                let reading = reading(host, number, place, seq, delivery);
                if delivery.comes_twice {
                    batch.push(by_path("other", reading.clone()));
                }
                if !delivery.is_lost {
                    batch.push(reading);
                }
            }
            if delivery.is_last {
                store(&db, &mut batch).await;
            }
        }
        if poll.shares_batch {
            continue;
        }
        store(&db, &mut batch).await;
        let [apart, together] =
            ["apart", "together"].map(|host| format!("{SHOWN} '{host}' ORDER BY meter"));
        assert_eq!(
            scratch.query_lines(&together).await,
            scratch.query_lines(&apart).await
        );
    }
}

on_each_engine! {
    slow on MariaDB:
    async fn current_state_is_the_same_with_and_without_shared_rows(scratch: Scratch) {
        scratch.open().await;
        let config = ProptestConfig { cases: 60, ..ProptestConfig::default() };
        tokio::task::block_in_place(|| {
            TestRunner::new(config)
                .run(&polls(), |polls| {
                    Handle::current().block_on(check(&scratch, polls));
                    Ok(())
                })
                .unwrap();
        });
    }
}

on_each_engine! {
    async fn an_unchanged_poll_writes_only_the_shared_row(scratch: Scratch) {
        let db = scratch.open().await;
        let store = async |polls: std::ops::Range<i64>| {
            let readings = polls.flat_map(|poll| {
                let numbers = (1..).zip([0, 1, 2, 3, 5]);
                let first = 5 * u64::try_from(poll).unwrap();
                numbers.map(move |(n, place)| reading("n", poll, place, first + n, USUAL))
            });
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        };
        for poll in 0..3 {
            store(poll..poll + 1).await;
        }
        let own = "SELECT meter, seq FROM ha_state ORDER BY seq";
        let written = scratch.query_lines(own).await;
        // A batch holds several polls when the database is slow.
        for polls in [3..4, 4..6, 6..9] {
            store(polls).await;
        }
        assert_eq!(scratch.query_lines(own).await, written, "only the round's row was written");
        assert_eq!(
            scratch.query_lines("SELECT meter, rounds, seq FROM ha_present ORDER BY seq").await,
            [
                "storage_connectivity|9|41",
                "storage_gateway.status|9|42",
                "storage_gateway.loss_ratio|9|43",
                "storage_gateway.rtt|1|44",
                "room.temperature|9|45",
            ]
        );
    }
}

on_each_engine! {
    async fn a_measurement_added_to_an_existing_round_appears_in_current_state(scratch: Scratch) {
        let db = scratch.open().await;
        for (poll, places) in [(0, &[5][..]), (1, &[3, 5]), (2, &[3, 5])] {
            let numbers = (1 + 10 * u64::try_from(poll).unwrap()..).zip(places);
            let readings = numbers.map(|(seq, place)| reading("n", poll, *place, seq, USUAL));
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        }
        let measured = "SELECT value, seq FROM ha_present WHERE meter = 'storage_gateway.rtt'";
        assert_eq!(scratch.query_lines(measured).await, ["0.0|21"]);
    }
}

on_each_engine! {
    async fn readings_with_distant_sequence_numbers_are_shown_correctly(scratch: Scratch) {
        let db = scratch.open().await;
        let most = i64::MAX.unsigned_abs();
        for poll in 0..4 {
            let numbers = [(0, 1), (1, most - 49), (5, most - 48)];
            let readings = numbers.map(|(place, first)| {
                let seq = first + 10 * u64::try_from(poll).unwrap();
                reading("n", poll, place, seq, USUAL)
            });
            db.store(&readings).await.unwrap();
        }
        let shown = scratch.query_lines("SELECT meter, rounds, seq FROM ha_present ORDER BY seq").await;
        let expected = [
            "storage_connectivity|4|31".to_owned(),
            format!("storage_gateway.status|4|{}", most - 19),
            format!("room.temperature|4|{}", most - 18),
        ];
        assert_eq!(shown, expected);
    }
}

on_each_engine! {
    async fn a_late_probe_of_one_host_does_not_rewrite_the_rows_of_other_hosts(scratch: Scratch) {
        let db = scratch.open().await;
        let store = async |poll: i64, hosts: &[&str]| {
            let readings = (1..).zip(hosts).map(|(n, host)| Received {
                resource_id: (*host).to_owned(),
                meter: ReceivedMeter {
                    name: "host.connectivity".to_owned(),
                    kind: None,
                    unit: None,
                },
                ..reading("n", poll, 0, 10 * u64::try_from(poll).unwrap() + n, USUAL)
            });
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        };
        for poll in 0..3 {
            store(poll, &["a", "b", "c"]).await;
        }
        let own = "SELECT resource_id, seq FROM ha_state ORDER BY resource_id";
        let written = scratch.query_lines(own).await;
        store(3, &["a", "c"]).await;
        store(4, &["a", "b", "c"]).await;
        assert_eq!(scratch.query_lines(own).await, written);
        assert_eq!(
            scratch.query_lines("SELECT resource, rounds, seq FROM ha_present ORDER BY resource").await,
            ["a|5|41", "b|4|42", "c|5|43"]
        );
    }
}
