//! States that come together share the row of their round. What the present shows must not depend on it.

use std::sync::LazyLock;

use crate::support::store::{Scratch, by_path, on_each_engine, reading_of};
use ceilometer_ha::clock;
use ceilometer_ha::model::{Received, ReceivedMeter, UtcTime, Value};
use ceilometer_ha::storage::Database;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tokio::runtime::Handle;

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
/// What the present says of a host, but for its name and when each reading was taken.
const SHOWN: &str = "SELECT meter, value, since, rounds, epoch, seq, cluster, metadata, paths, \
     verdict, \
     round((SELECT now FROM ha_clock) - age * 1e6) FROM ha_present WHERE observer =";

/// One look of a host, a reading for each meter.
#[derive(Debug, Clone)]
struct Look {
    readings: Vec<Looked>,
    /// Whether the collector is another one from here on, that remembers nothing.
    is_restarted: bool,
    /// Whether the batch goes on with the next look, as where the collector is behind.
    goes_on: bool,
}

/// A reading that comes, and says what it said before.
const USUAL: Looked = Looked {
    volume: Some(1),
    is_lost: false,
    comes_twice: false,
    is_moved_to_another_cluster: false,
    is_last: false,
};

/// What becomes of one reading of a look.
#[derive(Debug, Clone, Copy)]
struct Looked {
    /// None: it wasn't made at all.
    volume: Option<u8>,
    is_lost: bool,
    /// Whether another path brings it as well, at once.
    comes_twice: bool,
    is_moved_to_another_cluster: bool,
    /// Whether the batch ends with it.
    is_last: bool,
}

fn looks() -> impl Strategy<Value = Vec<Look>> {
    let rarely = || prop::bool::weighted(0.04);
    let volume = prop_oneof![1 => Just(None), 12 => Just(Some(1)), 2 => (0..3_u8).prop_map(Some)];
    let looked = (volume, rarely(), rarely(), rarely(), rarely());
    let looked = looked.prop_map(|(volume, is_lost, comes_twice, moved, is_last)| Looked {
        volume,
        is_lost,
        comes_twice,
        is_moved_to_another_cluster: moved,
        is_last,
    });
    let readings = prop::collection::vec(looked, METERS.len());
    let look = (readings, rarely(), prop::bool::weighted(0.3));
    let look = look.prop_map(|(readings, is_restarted, goes_on)| Look {
        readings,
        is_restarted,
        goes_on,
    });
    prop::collection::vec(look, 1..14)
}

/// The reading of a host, taken some microseconds apart from the others of its look where nothing is to be shared.
fn reading(host: &str, look: i64, place: usize, seq: u64, looked: Looked) -> Received {
    static BEGAN: LazyLock<i64> = LazyLock::new(|| clock::utc().unix_micros());
    let at = *BEGAN - 60 * SECOND + look * SECOND;
    let apart = match host {
        "apart" => i64::try_from(place).unwrap() + 1,
        _ => 0,
    };
    let cluster = ["west", "east"][usize::from(looked.is_moved_to_another_cluster)];
    let metadata = [
        ("cluster", Value::from(cluster)),
        ("interval", Value::from(1.0)),
    ];
    let volume = looked.volume.map(f64::from);
    Received {
        meter: ReceivedMeter {
            name: METERS[place].to_owned(),
            kind: None,
            unit: None,
        },
        // What is measured is hardly ever the same twice.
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

async fn check(scratch: &Scratch, looks: Vec<Look>) {
    scratch.empty().await;
    let mut db = Database::open(&scratch.url).await.unwrap();
    let (mut seq, mut batch) = (0, Vec::new());
    for (number, look) in (0..).zip(looks) {
        if look.is_restarted {
            store(&db, &mut batch).await;
            db = Database::open(&scratch.url).await.unwrap();
        }
        for (place, looked) in look.readings.into_iter().enumerate() {
            if looked.volume.is_none() {
                continue;
            }
            seq += 1;
            for host in ["apart", "together"] {
                let reading = reading(host, number, place, seq, looked);
                if looked.comes_twice {
                    batch.push(by_path("other", reading.clone()));
                }
                if !looked.is_lost {
                    batch.push(reading);
                }
            }
            if looked.is_last {
                store(&db, &mut batch).await;
            }
        }
        if look.goes_on {
            continue;
        }
        store(&db, &mut batch).await;
        let [apart, together] =
            ["apart", "together"].map(|host| format!("{SHOWN} '{host}' ORDER BY meter"));
        assert_eq!(scratch.look(&together).await, scratch.look(&apart).await);
    }
}

on_each_engine! {
    async fn the_present_is_the_same_whoever_shares_a_row(scratch: Scratch) {
        scratch.open().await;
        let config = ProptestConfig { cases: 60, ..ProptestConfig::default() };
        tokio::task::block_in_place(|| {
            TestRunner::new(config)
                .run(&looks(), |looks| {
                    Handle::current().block_on(check(&scratch, looks));
                    Ok(())
                })
                .unwrap();
        });
    }
}

on_each_engine! {
    async fn a_round_without_a_change_is_one_row(scratch: Scratch) {
        let db = scratch.open().await;
        let store = async |looks: std::ops::Range<i64>| {
            let readings = looks.flat_map(|look| {
                let numbers = (1..).zip([0, 1, 2, 3, 5]);
                let first = 5 * u64::try_from(look).unwrap();
                numbers.map(move |(n, place)| reading("n", look, place, first + n, USUAL))
            });
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        };
        for look in 0..3 {
            store(look..look + 1).await;
        }
        let own = "SELECT meter, seq FROM ha_state ORDER BY seq";
        let written = scratch.look(own).await;
        // Several rounds come with one batch where the database is slow.
        for looks in [3..4, 4..6, 6..9] {
            store(looks).await;
        }
        assert_eq!(scratch.look(own).await, written, "only the round's row was");
        assert_eq!(
            scratch.look("SELECT meter, rounds, seq FROM ha_present ORDER BY seq").await,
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
    async fn what_is_measured_is_shown_also_if_it_came_into_a_round_that_began_without_it(scratch: Scratch) {
        let db = scratch.open().await;
        for (look, places) in [(0, &[5][..]), (1, &[3, 5]), (2, &[3, 5])] {
            let numbers = (1 + 10 * u64::try_from(look).unwrap()..).zip(places);
            let readings = numbers.map(|(seq, place)| reading("n", look, *place, seq, USUAL));
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        }
        let measured = "SELECT value, seq FROM ha_present WHERE meter = 'storage_gateway.rtt'";
        assert_eq!(scratch.look(measured).await, ["0.0|21"]);
    }
}

on_each_engine! {
    async fn readings_numbered_far_apart_are_shown_and_harm_nobody(scratch: Scratch) {
        let db = scratch.open().await;
        let most = i64::MAX.unsigned_abs();
        for look in 0..4 {
            let numbers = [(0, 1), (1, most - 49), (5, most - 48)];
            let readings = numbers.map(|(place, first)| {
                let seq = first + 10 * u64::try_from(look).unwrap();
                reading("n", look, place, seq, USUAL)
            });
            db.store(&readings).await.unwrap();
        }
        let shown = scratch.look("SELECT meter, rounds, seq FROM ha_present ORDER BY seq").await;
        let expected = [
            "storage_connectivity|4|31".to_owned(),
            format!("storage_gateway.status|4|{}", most - 19),
            format!("room.temperature|4|{}", most - 18),
        ];
        assert_eq!(shown, expected);
    }
}

on_each_engine! {
    async fn a_host_that_is_not_reached_in_time_costs_no_row_of_the_others_looked_at(scratch: Scratch) {
        let db = scratch.open().await;
        let store = async |look: i64, hosts: &[&str]| {
            let readings = (1..).zip(hosts).map(|(n, host)| Received {
                resource_id: (*host).to_owned(),
                meter: ReceivedMeter {
                    name: "host.connectivity".to_owned(),
                    kind: None,
                    unit: None,
                },
                ..reading("n", look, 0, 10 * u64::try_from(look).unwrap() + n, USUAL)
            });
            db.store(&readings.collect::<Vec<_>>()).await.unwrap();
        };
        for look in 0..3 {
            store(look, &["a", "b", "c"]).await;
        }
        let own = "SELECT resource_id, seq FROM ha_state ORDER BY resource_id";
        let written = scratch.look(own).await;
        store(3, &["a", "c"]).await;
        store(4, &["a", "b", "c"]).await;
        assert_eq!(scratch.look(own).await, written);
        assert_eq!(
            scratch.look("SELECT resource, rounds, seq FROM ha_present ORDER BY resource").await,
            ["a|5|41", "b|4|42", "c|5|43"]
        );
    }
}
