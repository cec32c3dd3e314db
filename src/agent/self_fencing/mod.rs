//! Optional self-fencing: resets a node that has lost both its storage and every collector and broker.
//!
//! The watchdog stays closed until the node has been isolated for `reset_after`. The agent then starts the watchdog and
//! never feeds it. An agent crash before that point therefore cannot reset the node, and a crash after that point
//! cannot prevent the reset.
//!
//! [`judge`] decides when to start and stop the watchdog, [`destinations`] pings the collectors and brokers,
//! [`reachability`] interprets the results and [`device`] controls the watchdog.
//!
//! The node is *isolated* while its storage and all destinations are lost. The storage pollster reports on the storage,
//! and a thread of this module probes the destinations.

mod destinations;
mod device;
mod judge;
mod reachability;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ha_app::DaemonError;
use ha_app::stop::Woken;
use ha_app::workers::Workers;
use ha_config::pipeline::{Pipeline, Source};
use ha_config::{SelfFencingSettings, Settings, effective_timeout};
use ha_model::{Sample, Shared, Volume, meters};
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;
use parking_lot::Mutex;

use self::destinations::{Destination, DestinationMonitor, destinations};
use self::judge::{Judge, Observation, Step};
use self::reachability::Reach;
use super::Common;
use super::health::AgentHealth;
use crate::pollsters::pollsters_of;
use crate::pollsters::storage::VERDICT;

/// Interval between destination probes while storage is reachable: enough to track which hosts answer.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between destination probes while storage is reachable but a destination's state is unknown. The interval is
/// short, so that one failed probe (for example on a busy machine at boot) does not disable self-fencing for long.
const UNCERTAIN_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between destination probes while storage is lost.
const STORAGE_LOST_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the result of a destination probe stays valid. This allows for a probe that gets no replies, which
/// takes 0.7 s, and for one late probe.
const PROBE_VALID_FOR: Duration = Duration::from_secs(3);
/// Maximum storage polling interval for self-fencing. A recovery goes unnoticed between rounds, so a source with a
/// longer interval never triggers a reset.
const STORAGE_POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

metrics! {
    /// Metrics that exist only if self-fencing is configured.
    METRICS:
    READY = Gauge::new("ceilometer_ha_self_fencing_ready", &[],
        "1 if self-fencing is ready, 0 if something prevents it; absent if it is not configured");
    STAGE = Gauge::new("ceilometer_ha_self_fencing_stage", &[],
        "Self-fencing stage: 0 idle, 1 node isolated and waiting for reset_after, 2 watchdog counting down");
}

// The values of the `STAGE` gauge.
const STAGE_IDLE: u32 = 0;
const STAGE_WAITING: u32 = 1;
const STAGE_COUNTING_DOWN: u32 = 2;

/// Runtime state of self-fencing.
pub(super) struct SelfFencing {
    device: PathBuf,
    /// Time from isolation until the reset: `reset_after` plus the watchdog's own timeout.
    pub(super) time_to_reset: Duration,
    reset_after: Duration,
    /// The state machine that decides when to start and stop the watchdog.
    judge: Mutex<Judge>,
    watchdog: Mutex<Watchdog>,
    destinations: Shared<Vec<Destination>>,
    /// Wakes the thread that probes the destinations.
    wake_flag: AtomicBool,
    conditions: Mutex<ReadyConditions>,
    common: Arc<Common>,
}

/// Self-fencing is ready if both conditions hold.
#[derive(Default)]
struct ReadyConditions {
    /// Whether [`find_obstacle`] found nothing in the configuration that rules out a reset.
    configuration_permits_reset: bool,
    /// Whether the probes can tell, for every destination that matters, if it is reachable or lost.
    monitors_all_destinations: bool,
}

/// State of the watchdog device. Opening it starts the countdown, which resets the machine. Closing it stops the
/// countdown only if `V` was written first and the driver does not have `nowayout`.
#[derive(Debug)]
enum Watchdog {
    Closed,
    Open(File),
    /// The agent is shutting down, so the device is never opened again.
    Disarmed,
}

impl SelfFencing {
    /// Starts the self-fencing thread if a watchdog is configured and usable.
    pub(super) fn start(
        settings: &SelfFencingSettings,
        common: &Arc<Common>,
    ) -> Result<Option<Arc<Self>>, DaemonError> {
        let Some(device) = &settings.watchdog_device else {
            return Ok(None);
        };
        let watchdog_info = match device::check_usable(device) {
            Ok(watchdog_info) => watchdog_info,
            Err(why) => {
                report_unavailable(why, &common.health);
                return Ok(None);
            }
        };
        if watchdog_info.caused_last_reboot {
            tracing::warn!("the last reboot of this node was caused by the watchdog");
        }
        let time_to_reset = settings.reset_after + watchdog_info.timeout;
        STAGE.set(&[], STAGE_IDLE);
        let name = device.display();
        let seconds = time_to_reset.as_secs();
        tracing::info!(device = %name, seconds, "self-fencing enabled: this node resets after {seconds} s without storage and without any reachable collector or broker");
        if !watchdog_info.can_be_stopped {
            tracing::warn!(device = %name, "the watchdog cannot be stopped once started (nowayout); a recovery during its countdown will not cancel the reset");
        }
        let fencing = Arc::new(SelfFencing {
            device: device.clone(),
            time_to_reset,
            reset_after: settings.reset_after,
            judge: Mutex::new(Judge::new(settings.reset_after)),
            watchdog: Mutex::new(Watchdog::Closed),
            destinations: Shared::new(Vec::new()),
            wake_flag: AtomicBool::new(false),
            conditions: Mutex::default(),
            common: Arc::clone(common),
        });
        let watching = Arc::clone(&fencing);
        // Shutdown does not join this thread, because it may be blocked in the resolver.
        Workers::default().spawn("self-fencing".into(), move || {
            watching.common.realtime.apply_to_current_thread();
            watching.watch();
        })?;
        Ok(Some(fencing))
    }

    /// Applies a new configuration.
    pub(super) fn reconcile(&self, pipeline: &Pipeline, settings: &Settings) {
        let obstacle = find_obstacle(pipeline, settings);
        self.update_conditions(|conditions| {
            conditions.configuration_permits_reset = obstacle.is_none();
        });
        match obstacle {
            Some(why) => report_unavailable(why, &self.common.health),
            None => self.common.health.readiness().self_fencing(None),
        }
        let destinations = destinations(pipeline, settings);
        if *self.destinations.get() != destinations {
            self.destinations.set(destinations);
            self.wake_thread();
        }
    }

    /// Records a completed round of the storage pollster, which runs every `interval`.
    pub(super) fn record_storage_round(&self, samples: &[Sample], interval: Duration) {
        // The next round starts after one interval, and may take another.
        let valid_for = interval.min(STORAGE_POLL_INTERVAL_MAX) * 2;
        self.record_storage(storage_observation(samples), valid_for);
    }

    /// Records a skipped storage round. It counts as inconclusive, and so cancels a pending reset.
    pub(super) fn record_missed_storage_round(&self) {
        self.record_storage(Observation::Unknown, Duration::ZERO);
    }

    fn record_storage(&self, observation: Observation, valid_for: Duration) {
        let now = clock::now();
        let mut judge = self.judge.lock();
        let was_lost = judge.has_lost_storage(now);
        judge.record_storage(observation, now, valid_for);
        let is_lost = judge.has_lost_storage(now);
        drop(judge);
        if is_lost != was_lost {
            self.wake_thread();
        }
    }

    /// Records that the storage probe targets have changed.
    pub(super) fn storage_targets_changed(&self) {
        self.judge.lock().storage_targets_changed();
        self.wake_thread();
    }

    /// Disarms the watchdog for an orderly shutdown, which must not reset the node.
    pub(super) fn disarm_for_shutdown(&self) {
        self.stop_watchdog(Watchdog::Disarmed);
    }

    /// Probes the destinations and acts on the results until the agent stops.
    fn watch(&self) {
        let mut monitor = DestinationMonitor::default();
        // The destinations that cannot be monitored, as last reported. `None` before the first report.
        let mut unmonitored: Option<Vec<String>> = None;
        loop {
            // Run the pending action first, because resolving and probing can block.
            self.run_next_step();
            let now = clock::now();
            let has_lost_storage = self.judge.lock().has_lost_storage(now);
            let destinations = self.destinations.get();
            if has_lost_storage {
                // Use the addresses and replies from before the outage, because the resolver may hang now.
                self.probe_destinations(&mut monitor, &destinations);
            } else {
                monitor.resolve_hosts(&destinations);
                monitor.expire_old_replies();
                let reaches = self.probe_destinations(&mut monitor, &destinations);

                let current = unmonitored_paths(&destinations, &reaches);
                let has_changed = unmonitored.as_ref() != Some(&current);
                if has_changed && !destinations.is_empty() {
                    self.report_unmonitored(&current);
                    unmonitored = Some(current);
                }
            }
            self.run_next_step();

            let interval = if has_lost_storage {
                STORAGE_LOST_INTERVAL
            } else if unmonitored.as_ref().is_some_and(|paths| !paths.is_empty()) {
                UNCERTAIN_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            let stop = &self.common.stop;
            if stop.wait_until_or(now + interval, &self.wake_flag) == Woken::Stop {
                return;
            }
        }
    }

    /// Probes the destinations, and passes the combined result to the state machine. Returns each one's own result.
    fn probe_destinations(
        &self,
        monitor: &mut DestinationMonitor,
        destinations: &[Destination],
    ) -> Vec<Reach> {
        let is_disconnected = |path: &str| self.common.health.readiness().is_away(path);
        let reaches = monitor.check(destinations, is_disconnected);
        let observation = match reachability::any_of(&reaches) {
            Reach::Remote(observation) => observation,
            // All publishers send to this node, which says nothing about isolation.
            Reach::Local => Observation::Unknown,
        };
        self.judge
            .lock()
            .record_publishers(observation, clock::now(), PROBE_VALID_FOR);
        reaches
    }

    /// Makes the thread in [`Self::watch`] probe and decide now, instead of at the end of its interval.
    fn wake_thread(&self) {
        self.common.stop.ring(&self.wake_flag);
    }

    /// Executes the state machine's next action, if any.
    fn run_next_step(&self) {
        let step = self.judge.lock().decide(clock::now());
        match step {
            None => {}
            Some(Step::StartTimer) => {
                STAGE.set(&[], STAGE_WAITING);
                tracing::warn!(
                    seconds = self.reset_after.as_secs(),
                    "self-fencing pending: storage and all publisher destinations are unreachable; the \
                     watchdog starts after reset_after"
                );
            }
            Some(Step::StartWatchdog) => self.start_watchdog(),
            Some(Step::Cancel { was_open }) => {
                STAGE.set(&[], STAGE_IDLE);
                tracing::warn!(
                    was_open,
                    "self-fencing cancelled: connectivity is restored or its loss is no longer certain"
                );
                self.stop_watchdog(Watchdog::Closed);
            }
        }
    }

    /// Starts the watchdog, unless it is already running or the agent is shutting down.
    fn start_watchdog(&self) {
        let mut watchdog = self.watchdog.lock();
        if !matches!(*watchdog, Watchdog::Closed) {
            return;
        }
        match device::start(&self.device) {
            Ok(device) => {
                *watchdog = Watchdog::Open(device);
                STAGE.set(&[], STAGE_COUNTING_DOWN);
                tracing::error!(
                    seconds = (self.time_to_reset - self.reset_after).as_secs(),
                    "self-fencing triggered: storage and all publisher destinations are still unreachable; \
                     the watchdog will reset this node"
                );
            }
            Err(error) => {
                // Make the next decision retry opening the watchdog. This happens every second.
                self.judge.lock().record_watchdog_start_failure();
                STAGE.set(&[], STAGE_WAITING);
                // Rate-limit the message. There is only one watchdog, so the limiter's subject is empty.
                if let Some(suppressed) = now_and_then("watchdog", "", clock::now()) {
                    tracing::error!(
                        %error, kept_back = suppressed,
                        "failed to start the watchdog for self-fencing; retrying"
                    );
                }
            }
        }
    }

    /// Stops the watchdog if it is open, and moves to state `next`. Does nothing after shutdown has begun.
    fn stop_watchdog(&self, next: Watchdog) {
        let mut watchdog = self.watchdog.lock();
        if let Watchdog::Disarmed = *watchdog {
            return;
        }
        let Watchdog::Open(file) = std::mem::replace(&mut *watchdog, next) else {
            return;
        };
        if !device::stop(file, &self.device) {
            tracing::error!("failed to stop the watchdog; this node will still be reset");
        }
    }

    /// Logs the destinations that cannot be monitored, and updates the readiness metric. While there is such a
    /// destination, the node cannot be sure that it is isolated, and does not reset itself.
    fn report_unmonitored(&self, unmonitored: &[String]) {
        self.update_conditions(|conditions| {
            conditions.monitors_all_destinations = unmonitored.is_empty();
        });
        if unmonitored.is_empty() {
            tracing::info!("self-fencing can monitor all publisher destinations");
        } else {
            tracing::warn!(
                ways = unmonitored.join(", "),
                "self-fencing is inactive: these publisher destinations are local or do not answer pings"
            );
        }
    }

    /// Applies `change` to the conditions, and updates the metric that reports whether self-fencing is ready.
    fn update_conditions(&self, change: impl FnOnce(&mut ReadyConditions)) {
        let mut conditions = self.conditions.lock();
        change(&mut conditions);
        let is_ready =
            conditions.configuration_permits_reset && conditions.monitors_all_destinations;
        READY.set(&[], is_ready);
    }
}

/// Returns the paths of the destinations whose state the probes cannot determine, such as a collector that never
/// answers pings. `reaches` has one probe result per destination.
fn unmonitored_paths(destinations: &[Destination], reaches: &[Reach]) -> Vec<String> {
    let monitors_any_remote = reaches.contains(&Reach::Remote(Observation::Reachable))
        || reaches.contains(&Reach::Remote(Observation::Lost));
    let mut paths = Vec::new();
    for (destination, reach) in destinations.iter().zip(reaches) {
        let is_unmonitored = match reach {
            Reach::Remote(observation) => *observation == Observation::Unknown,
            // A local destination is ignored as long as a remote one can be monitored.
            Reach::Local => !monitors_any_remote,
        };
        if is_unmonitored {
            paths.push(destination.path.clone());
        }
    }
    paths
}

/// Reports that self-fencing is configured but unavailable.
fn report_unavailable(why: String, health: &AgentHealth) {
    READY.set(&[], false);
    tracing::error!("self-fencing is unavailable: {why}");
    health.readiness().self_fencing(Some(why));
}

/// Returns the reason why this configuration could never trigger a reset, if there is one.
fn find_obstacle(pipeline: &Pipeline, settings: &Settings) -> Option<String> {
    let is_polled = pipeline
        .sources
        .iter()
        .any(|source| polls_storage_in_time(source, settings));
    if !is_polled {
        return Some(format!(
            "no source polls {VERDICT} at an interval that is long enough for all probes and at most {} s",
            STORAGE_POLL_INTERVAL_MAX.as_secs()
        ));
    }
    let is_all_local = destinations(pipeline, settings)
        .iter()
        .all(Destination::is_loopback);
    if is_all_local {
        return Some("all publishers send to the local host".to_owned());
    }
    None
}

/// Whether the source runs the storage pollster at a suitable interval: long enough for a round in which every ping
/// times out, and short enough to notice a recovery in time.
fn polls_storage_in_time(source: &Source, settings: &Settings) -> bool {
    let compute = &settings.compute;
    let sending_time = compute.ping_interval * u32::from(compute.ping_count.saturating_sub(1));
    let round_duration = sending_time + effective_timeout(source.interval, compute);
    let has_suitable_interval =
        (round_duration..=STORAGE_POLL_INTERVAL_MAX).contains(&source.interval);
    has_suitable_interval
        && pollsters_of(source, settings).any(|pollster| pollster.name() == VERDICT)
}

/// Describes self-fencing for the operator: `Ok` with when the node would reset itself, or `Err` with why it would not.
/// Returns `None` if self-fencing is not configured.
pub(crate) fn plan(pipeline: &Pipeline, settings: &Settings) -> Option<Result<String, String>> {
    let SelfFencingSettings {
        watchdog_device,
        reset_after,
    } = &settings.self_fencing;
    let device = watchdog_device.as_ref()?;
    let watchdog_info = match device::check_usable(device) {
        Ok(watchdog_info) => watchdog_info,
        Err(why) => return Some(Err(format!("self-fencing is unavailable: {why}"))),
    };
    if let Some(why) = find_obstacle(pipeline, settings) {
        return Some(Err(format!("self-fencing would never trigger: {why}")));
    }
    let total = *reset_after + watchdog_info.timeout;
    let nowayout_note = if watchdog_info.can_be_stopped {
        ""
    } else {
        ", which cannot be stopped once started"
    };
    Some(Ok(format!(
        "self-fencing resets this node {total:?} after it loses storage and all publisher destinations: \
         {reset_after:?} of reset_after plus the {:?} timeout of {} ({}){nowayout_note}",
        watchdog_info.timeout,
        device.display(),
        watchdog_info.driver
    )))
}

/// Extracts the storage verdict from a round's samples.
fn storage_observation(samples: &[Sample]) -> Observation {
    let verdict = samples
        .iter()
        .find(|sample| sample.meter == meters::STORAGE_CONNECTIVITY);
    match verdict.map(|verdict| verdict.volume) {
        Some(Volume::Int(0)) => Observation::Lost,
        Some(Volume::Int(1)) => Observation::Reachable,
        _ => Observation::Unknown,
    }
}
