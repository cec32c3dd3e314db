//! Tests that collectors which keep their caches beside each other store what one writer without a cache stores.

use ha_db::Database;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};

use crate::support::store::{Scratch, about, by_path, reading_of};

const QUERIES: [&str; 3] = [
    "SELECT observer, meter, value, rounds, seq, paths FROM ha_present ORDER BY 1, 2",
    "SELECT observer, meter, seq, volume, before_volume FROM ha_change ORDER BY 1, 2, 3",
    "SELECT observer, hex(runs) FROM ha_seen ORDER BY 1",
];

#[tokio::test]
async fn collectors_see_each_others_writes_despite_their_caches_on_mariadb() {
    let scratch = Scratch::mariadb();
    let reference = scratch.another();
    let uncached = reference.open().await;
    // Besides two collectors, there is one with the name of the first, and a program that is no collector.
    let mut writers: Vec<Database> = Vec::new();
    for name in ["a", "b", "a", ""] {
        writers.push(scratch.open().await.of_collector(name));
    }
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[1; 32]);
    let mut hosts = [("node-1", 0, 1.0), ("node-2", 0, 1.0), ("node-3", 0, 1.0)];
    for step in 0..200 {
        let writer = [0, 0, 0, 0, 1, 1, 1, 1, 2, 3][random.random_range(0..10)];
        let (host, seq, volume) = &mut hosts[random.random_range(0..3)];
        // Otherwise the last reading arrives again, perhaps at another collector.
        if *seq == 0 || random.random_bool(0.6) {
            *seq += 1;
            if random.random_bool(0.2) {
                *volume = 1.0 - *volume;
            }
        }
        let reading = about(
            "storage_connectivity",
            host,
            *volume,
            reading_of(host, 1, *seq),
        );
        // A copy has the same path, since a collector adds none to a reading that another has stored.
        let batch = [by_path(&format!("udp://{}", *seq % 3), reading)];
        let report = writers[writer].store(&batch).await.unwrap();
        uncached.close().await;
        let expected = uncached.store(&batch).await.unwrap();
        assert_eq!(report.stored, expected.stored, "step {step}");
        for query in QUERIES.iter().filter(|_| step % 4 == 3) {
            assert_eq!(
                scratch.cells(query).await,
                reference.cells(query).await,
                "step {step}"
            );
        }
    }
}
