//! Checks that plain samples dated in the future cannot displace a host's own readings in the documented "last six"
//! query.

use std::sync::Arc;

use ha_model::{Received, UtcTime};
use ha_support::clock;

use crate::support::store::{as_plain_sample, on_each_engine, query, reading_of};

/// Six samples numbered from `first`, the earliest dated `seconds` after `now`.
fn six(host: &str, first: u64, volume: f64, (now, seconds): (UtcTime, i64)) -> Vec<Received> {
    let sample = |(seq, index): (u64, i64)| Received {
        volume: Some(volume),
        timestamp: Some(UtcTime::from_unix_micros(
            now.unix_micros() + seconds * 1_000_000 + index,
        )),
        ..reading_of(host, 5, seq)
    };
    (first..).zip(0..6).map(sample).collect()
}

on_each_engine! {
    async fn last_six_query_prefers_authenticated_readings_to_postdated_samples(scratch: Scratch) {
        let db = scratch.open().await;
        let now = clock::utc();
        let plain = |host, volume, seconds| Vec::from_iter(six(host, 100, volume, (now, seconds)).into_iter().map(as_plain_sample));
        for (host, volume, seconds) in [("a", 0.0, 50), ("b", 0.0, 50), ("lost", 1.0, 50), ("slow", 0.0, 0), ("other", 0.0, 50), ("past", 0.0, -30)] {
            db.store(&plain(host, volume, seconds)).await.unwrap();
        }
        db.store(&six("a", 1, 1.0, (now, 0))).await.unwrap();
        // Current state is stored ahead of history.
        let readings = six("b", 1, 1.0, (now, 0));
        db.store_states(&[Arc::new(readings[0].clone())]).await.unwrap();
        db.store(&readings).await.unwrap();
        db.store(&[six("batch", 1, 1.0, (now, 0)), plain("batch", 0.0, 50)].concat()).await.unwrap();
        db.store(&six("lost", 1, 0.0, (now, 0))).await.unwrap();
        db.store(&six("slow", 1, 1.0, (now, -100))).await.unwrap();
        db.store(&six("past", 1, 1.0, (now, 0))).await.unwrap();

        let verdicts = format!("SELECT host, verdict FROM ({}) AS hosts ORDER BY host", query(&scratch, "last_six"));
        let verdicts = scratch.query_lines(&verdicts).await.join(" ").replace(['|', ','], " ");
        assert_eq!(
            Vec::from_iter(verdicts.split_whitespace()).join(" "),
            "a up b up batch up lost down other down past up slow up"
        );
        assert_eq!(scratch.query_lines("SELECT count(*) FROM sample").await, ["78"]);
        // Only the five groups that would have displaced a host's readings were moved. Each group now has a single
        // timestamp.
        let distinct = "SELECT count(*) FROM (SELECT DISTINCT resource_id, timestamp FROM sample) AS times";
        assert_eq!(scratch.query_lines(distinct).await, [(78 - 5 * 5).to_string()]);
    }
}
