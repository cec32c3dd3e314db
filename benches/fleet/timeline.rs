//! Prints the collectors' total load during a run. The load grows until every series has stored its first sample.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::loopback::{Daemon, Loopback, series_value};

const LINES: u32 = 6;

const SERIES: [&str; 5] = [
    "store_duration_seconds_sum",
    "readings_total{result=\"stored\"}",
    "readings_total{result=\"thinned\"}",
    "datagrams_dropped_total{transport=\"udp\"}",
    "messages_dropped_total{reason=\"queue_full\"}",
];

/// Prints rates per second at regular intervals, and returns after `length`. The run began `offset` ago.
pub(super) fn print(sites: &[Loopback], length: Duration, offset: Duration) {
    let began = Instant::now();
    let (mut before, mut before_at) = (counters(sites), began);
    for elapsed in (1..=LINES).map(|line| length * line / LINES) {
        sleep((began + elapsed).saturating_duration_since(Instant::now()));
        let (after, at) = (counters(sites), Instant::now());
        let [busy, stored, thinned, datagrams, unqueued] =
            std::array::from_fn(|it| (after[it] - before[it]) / (at - before_at).as_secs_f64());
        println!(
            "  {:4} s: writer busy {busy:.2}, {stored:.0} readings/s, {:.0} samples/s; dropped {datagrams:.0} datagrams/s, {unqueued:.0} readings/s",
            (offset + elapsed).as_secs(),
            stored - thinned
        );
        (before, before_at) = (after, at);
    }
}

fn counters(sites: &[Loopback]) -> [f64; SERIES.len()] {
    let texts = Vec::from_iter(sites.iter().map(|site| site.scrape(Daemon::Collector)));
    SERIES.map(|series| {
        texts
            .iter()
            .filter_map(|text| series_value::<f64>(text, series))
            .sum()
    })
}
