//! Benchmarks storing a fleet's readings in steady state, with the real indexes, on each database engine:
//!
//! - Baseline: the engine's native bulk load of every row that the collector writes. Triggers log the rows of a real
//!   run, and the engine reloads them, once in a single transaction and once with one transaction per batch.
//! - [`Database::store`] with the shipped batch size and with a small one.
//! - End to end: signed datagrams sent to a collector process as fast as it can store them without loss.
//! - One commit per sample.
//! - The latency from a datagram until another connection reads the state, at 10 and 50 % of the collector's capacity.
//!
//! Every commit is synced to disk. The variants alternate, because the machine's load changes from minute to minute.
//! The argument `sqlite` or `mariadb` selects a single engine.

// A benchmark reads the clock, sleeps to pace its work and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    missing_docs
)]

#[path = "../../tests/support/mod.rs"]
mod support;

mod fleet;
mod mariadb;
mod sqlite;
mod wire;

use std::time::{Duration, Instant};

use fleet::{FULL, HOSTS, received, rounds};
use ha_db::Database;
use ha_model::{Received, Secret};
use wire::Wire;

/// Samples per batch: the shipped `batch_size`.
const BATCH: usize = 5000;
/// A smaller batch size for comparison.
const BATCH_SMALL: usize = 1000;
/// Number of measured polling rounds per run.
const ROUNDS: u64 = 40;
/// The warm-up rounds. The first has all meters, and the second has only the meters that are polled every second. If
/// the previous reading is too old, the first round may start new runs of equal values.
const WARM_UP_ROUNDS: std::ops::Range<u64> = FULL - 1..FULL + 1;
/// Alternating runs per variant; the median is reported.
const RUNS: usize = 5;
/// Number of samples for the one-commit-per-sample variant, which is too slow for the full load.
const UNBATCHED_SAMPLES: usize = 500;
const BULK_SHARE: f64 = 0.5;
const LAG_LIMIT: Duration = Duration::from_millis(300);

/// A table that is written in steady state.
#[derive(Clone, Copy)]
struct Table {
    name: &'static str,
    /// The primary key for upserts, or `None` for an append-only table.
    key: Option<&'static str>,
}

const WRITTEN: [Table; 7] = [
    Table {
        name: "sample",
        key: None,
    },
    Table {
        name: "ha_state",
        key: Some("observer, meter, resource_id"),
    },
    Table {
        name: "ha_round",
        key: Some("observer, round"),
    },
    Table {
        name: "ha_observer",
        key: Some("observer"),
    },
    Table {
        name: "ha_path",
        key: Some("observer, path"),
    },
    Table {
        name: "ha_instance_round",
        key: Some("observer, epoch, seq"),
    },
    Table {
        name: "ha_seen",
        key: Some("observer, epoch"),
    },
];

/// The transaction granularity of a bulk load.
#[derive(Clone, Copy)]
enum Bulk {
    /// A single transaction with one load per table.
    SingleTransaction,
    /// One transaction for each of the collector's batches.
    PerBatch,
}

/// The engine-specific operations that the benchmark needs besides [`Database`].
trait Engine {
    const NAME: &'static str;

    fn url(&self) -> Secret;
    /// Saves a snapshot of the database, from which each run starts.
    async fn save_snapshot(&mut self);
    /// Restores the snapshot.
    async fn reset(&mut self);
    /// Starts logging written rows. Rows logged before the first `next_batch` are ignored.
    async fn begin_log(&mut self);
    /// Increments the batch number under which rows are logged.
    async fn next_batch(&mut self);
    /// Converts the log into bulk load input. Returns the row count of each table.
    async fn end_log(&mut self) -> Vec<u64>;
    /// Bulk-loads the logged rows. Returns the elapsed seconds.
    async fn bulk(&mut self, how: Bulk) -> f64;
}

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let arguments: Vec<String> = std::env::args().collect();
    let is_selected = |name: &str| {
        let others = ["sqlite", "mariadb"].map(str::to_owned);
        !arguments.iter().any(|one| others.contains(one)) || arguments.contains(&name.to_owned())
    };
    if is_selected("sqlite") {
        let wire = runtime.block_on(Wire::on_sqlite());
        runtime.block_on(measure(sqlite::Sqlite::new(), wire));
    }
    if is_selected("mariadb") {
        let wire = runtime.block_on(Wire::on_mariadb());
        runtime.block_on(measure(mariadb::Mariadb::new(), wire));
    }
}

/// The readings to store: `before` warms up the writer's caches, and `batches` is timed.
struct Load {
    before: Vec<Received>,
    batches: Vec<Received>,
}

async fn measure<E: Engine>(mut engine: E, mut wire: Wire) {
    Database::dbsync(&engine.url()).await.unwrap();
    let database = Database::open(&engine.url()).await.unwrap();
    store(&database, &received(&rounds(0..FULL - 1)), BATCH).await;
    database.close().await;
    engine.save_snapshot().await;
    let load = Load {
        before: received(&rounds(WARM_UP_ROUNDS)),
        batches: received(&rounds(WARM_UP_ROUNDS.end..WARM_UP_ROUNDS.end + ROUNDS)),
    };
    println!(
        "{}: {} samples of {HOSTS} hosts, {} states, medians of {RUNS} alternating runs",
        E::NAME,
        load.batches.len(),
        received(&rounds(0..1)).len()
    );
    let rate = compare_variants(&mut engine, &load, BATCH, Some(&mut wire)).await;
    compare_variants(&mut engine, &load, BATCH_SMALL, None).await;
    let singly = Load {
        batches: load.batches[..UNBATCHED_SAMPLES].to_vec(),
        ..load
    };
    let rate_singly = UNBATCHED_SAMPLES as f64 / time_store(&mut engine, &singly, 1).await;
    println!("  one commit a sample:                {rate_singly:>9.0} samples/s");
    show_lags(&mut wire, rate);
}

/// Compares the variants at one batch size. Returns the end-to-end rate in samples per second.
async fn compare_variants<E: Engine>(
    engine: &mut E,
    load: &Load,
    size: usize,
    mut wire: Option<&mut Wire>,
) -> f64 {
    log_rows(engine, load, size).await;
    let samples = load.batches.len() as f64;
    let (mut rates, mut shares): ([Vec<f64>; 4], [Vec<f64>; 4]) = Default::default();
    for _ in 0..RUNS {
        engine.reset().await;
        let single = samples / engine.bulk(Bulk::SingleTransaction).await;
        engine.reset().await;
        let per_batch = samples / engine.bulk(Bulk::PerBatch).await;
        let stored = samples / time_store(engine, load, size).await;
        let from_the_wire = wire.as_mut().map_or(f64::NAN, |wire| wire.rate(ROUNDS));
        for (rates, rate) in rates
            .iter_mut()
            .zip([single, per_batch, stored, from_the_wire])
        {
            rates.push(rate);
        }
        let pairs = [
            stored / single,
            stored / per_batch,
            from_the_wire / single,
            from_the_wire / per_batch,
        ];
        for (shares, share) in shares.iter_mut().zip(pairs) {
            shares.push(share);
        }
    }
    let [single, per_batch, stored, from_the_wire] = rates.map(median);
    println!("  bulk load, one transaction:         {single:>9.0} samples/s");
    println!("  bulk load, transactions of {size:>6}:  {per_batch:>9.0} samples/s");
    let [of_single, of_per_batch, wire_of_single, wire_of_per_batch] = shares.map(spread);
    println!(
        "  ours, batches of {size:>6}:            {stored:>9.0} samples/s, of the bulk load in one transaction {of_single}, in ours {of_per_batch} (wanted {BULK_SHARE})"
    );
    if let Some(wire) = wire {
        println!(
            "  ours, from the wire:                {from_the_wire:>9.0} samples/s, of the bulk load in one transaction {wire_of_single}, in ours {wire_of_per_batch} (wanted {BULK_SHARE}), {} lost",
            wire.losses()
        );
    }
    from_the_wire
}

/// Stores the load once while logging every written row.
async fn log_rows<E: Engine>(engine: &mut E, load: &Load, size: usize) {
    engine.reset().await;
    engine.begin_log().await;
    let database = Database::open(&engine.url()).await.unwrap();
    store(&database, &load.before, BATCH).await;
    for batch in load.batches.chunks(size) {
        engine.next_batch().await;
        store(&database, batch, size).await;
    }
    database.close().await;
    let counts = engine.end_log().await;
    let counts: Vec<String> = WRITTEN
        .iter()
        .zip(counts)
        .map(|(table, count)| format!("{count} to {}", table.name))
        .collect();
    println!(" in batches of {size}, rows written: {}", counts.join(", "));
}

/// Stores the load, starting from the snapshot. Returns the elapsed seconds.
async fn time_store<E: Engine>(engine: &mut E, load: &Load, size: usize) -> f64 {
    engine.reset().await;
    let database = Database::open(&engine.url()).await.unwrap();
    store(&database, &load.before, BATCH).await;
    let start = Instant::now();
    store(&database, &load.batches, size).await;
    let took = start.elapsed().as_secs_f64();
    database.close().await;
    took
}

async fn store(database: &Database, readings: &[Received], size: usize) {
    for batch in readings.chunks(size) {
        let report = database.store(batch).await.unwrap();
        assert_eq!(report.stored, batch.len());
    }
}

fn show_lags(wire: &mut Wire, rate: f64) {
    for percent in [10, 50] {
        let lags = wire.lags(rate * f64::from(percent) / 100.0);
        let at = |percent: usize| lags[(lags.len() * percent).div_ceil(100) - 1];
        println!(
            "  datagram -> state at {percent} %: p50 {:.0?}, p99 {:.0?}, worst {:.0?} of {} (wanted {LAG_LIMIT:.0?} at 50 %), {} lost",
            at(50),
            at(99),
            at(100),
            lags.len(),
            wire.losses()
        );
    }
}

fn median(mut took: Vec<f64>) -> f64 {
    took.sort_by(f64::total_cmp);
    took[took.len() / 2]
}

/// Formats the median, minimum and maximum of the ratios.
fn spread(mut ratios: Vec<f64>) -> String {
    ratios.sort_by(f64::total_cmp);
    let [min, max] = [ratios[0], ratios[ratios.len() - 1]];
    format!("{:.2} ({min:.2}-{max:.2})", median(ratios))
}
