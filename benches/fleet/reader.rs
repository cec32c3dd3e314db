//! Measures how long a reading takes to become visible.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ha_db::Database;
use ha_model::{Secret, meters};
use ha_support::clock;

/// The reader's polling interval per host. Measured latencies are too high by up to this much.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the current state of the first `hosts` hosts for `length`, and summarises the latency from a storage probe
/// until a reader sees its result. The collector's own histogram omits the time that a message waits unread.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn watch(
    connection: &Secret,
    hosts: u32,
    joining: Duration,
    length: Duration,
) -> String {
    let database = Database::open_read_only(connection).await.unwrap();
    let (joined, end) = (Instant::now() + joining, Instant::now() + length);
    let (mut last, mut lags, mut loss_lag) = (HashMap::new(), Vec::new(), 0_f64);
    let mut polls = tokio::time::interval(POLL_INTERVAL / hosts);
    polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for host in (1..=hosts).cycle().take_while(|_| Instant::now() < end) {
        polls.tick().await;
        // Skip this poll if the database is unavailable.
        let states = database.states_of(&format!("simulated-{host:05}")).await;
        let mut states = states.into_iter().flatten();
        let Some(state) = states.find(|it| it.meter == meters::STORAGE_CONNECTIVITY.name) else {
            continue;
        };
        let lag = clock::utc().seconds_since(state.observed_at);
        let (seq, volume) = last
            .insert(host, (state.seq, state.volume))
            .unwrap_or_default();
        if state.seq != seq {
            lags.push((lag, Instant::now() >= joined));
        }
        if state.volume < volume {
            loss_lag = loss_lag.max(lag);
        }
    }
    lags.sort_by(|a, b| a.0.total_cmp(&b.0));
    let summary = |lags: &[(f64, bool)]| {
        let [p50, p99] = [50, 99].map(|percent| lags[(lags.len() - 1) * percent / 100].0);
        format!(
            "{} readings after p50 {p50:.2} s, p99 {p99:.2} s",
            lags.len()
        )
    };
    let all = summary(&lags);
    lags.retain(|(_, has_joined)| *has_joined);
    format!(
        "a reader saw {all}; once all hosts had started, {}; the losses after {loss_lag:.2} s at most",
        summary(&lags)
    )
}
