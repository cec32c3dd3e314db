//! Optional self-fencing: resets a node that has lost both its storage and every collector and broker.
//!
//! The watchdog stays closed until the node has been isolated for `reset_after`. The agent then starts the watchdog and
//! never feeds it. An agent crash before that point therefore cannot reset the node, and a crash after that point
//! cannot prevent the reset.
//!
//! [`judge`] decides when to start and stop the watchdog, [`destinations`] pings the collectors and brokers,
//! [`reachability`] interprets the results and [`device`] controls the watchdog.
//!
//! A *destination* is where one publisher sends its readings: a collector or a message broker. The node is *isolated*
//! while its storage and all destinations are lost. It is *alarmed* as soon as storage that was reachable before is
//! lost, and then probes the destinations more often.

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

use self::destinations::{ReportDestination, ReportHosts, destinations};
use self::judge::{Judge, Observation, Step};
use self::reachability::HostReach;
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
const ALARMED_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the result of a destination probe stays valid. This allows for a probe that gets no replies, which
/// takes 0.7 s, and for one late probe.
const PROBE_VALID_FOR: Duration = Duration::from_secs(3);
/// Maximum storage polling interval for self-fencing. A recovery goes unnoticed between rounds, so a source with a
/// longer interval never triggers a reset.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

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
    judge: Mutex<Judge>,
    watchdog: Mutex<Watchdog>,
    destinations: Shared<Vec<ReportDestination>>,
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
    Done,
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
        if watchdog_info.has_reset {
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
            watching.common.realtime.begin();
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
            self.common.stop.ring(&self.wake_flag);
        }
    }

    /// Records a completed round of the storage pollster, which runs every `interval`.
    pub(super) fn record_storage_round(&self, samples: &[Sample], interval: Duration) {
        let finding = storage_observation(samples);
        let now = clock::now();
        let mut judge = self.judge.lock();
        let was_alarmed = judge.is_alarmed(now);
        // Keep the result valid for two intervals, because the next round starts after one interval and may take
        // another.
        judge.record_storage(finding, now, interval.min(INTERVAL_MAX) * 2);
        let has_changed = judge.is_alarmed(now) != was_alarmed;
        drop(judge);
        if has_changed {
            self.common.stop.ring(&self.wake_flag);
        }
    }

    /// Records a skipped storage round.
    pub(super) fn record_missed_storage_round(&self) {
        // Record the round as one without samples, which counts as inconclusive and so cancels a pending reset. The
        // interval only determines how long a loss stays valid, so its value does not matter here.
        self.record_storage_round(&[], Duration::ZERO);
    }

    /// Records that the storage probe targets have changed.
    pub(super) fn storage_targets_changed(&self) {
        self.judge.lock().storage_targets_changed();
        self.common.stop.ring(&self.wake_flag);
    }

    /// Disarms the watchdog for an orderly shutdown, which must not reset the node.
    pub(super) fn disarm_for_shutdown(&self) {
        self.stop_watchdog(Watchdog::Done);
    }

    /// Probes the destinations and acts on the results until the agent stops.
    fn watch(&self) {
        let mut hosts = ReportHosts::default();
        // The last reported list of the destinations that cannot be monitored.
        let mut unmonitored: Option<Vec<String>> = None;
        loop {
            // Run the pending action first, because resolving and probing can block.
            self.run_next_step();
            let now = clock::now();
            let is_alarmed = self.judge.lock().is_alarmed(now);
            let destinations = self.destinations.get();
            if !is_alarmed {
                // This resolves host names, which can block, so it is skipped during a storage outage.
                hosts.prepare(&destinations);
            }
            let is_disconnected = |path: &str| self.common.health.readiness().is_away(path);
            // One result per destination: reachable, lost or unknown, or `None` for a destination on this host.
            let reaches = hosts.check(&destinations, is_disconnected);
            // The result is unknown if all publishers send to the local host.
            let finding = reachability::any_of(&reaches).unwrap_or(Observation::Unknown);
            self.judge
                .lock()
                .record_publishers(finding, clock::now(), PROBE_VALID_FOR);
            if !is_alarmed {
                let current = unmonitored_paths(&destinations, &reaches);
                let has_changed = unmonitored.as_ref() != Some(&current);
                if has_changed && !destinations.is_empty() {
                    self.report_unmonitored(&current);
                    unmonitored = Some(current);
                }
            }
            self.run_next_step();
            let has_unmonitored = unmonitored
                .as_ref()
                .is_some_and(|unmonitored| !unmonitored.is_empty());
            let interval = if is_alarmed {
                ALARMED_INTERVAL
            } else if has_unmonitored {
                UNCERTAIN_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            let woken = self
                .common
                .stop
                .wait_until_or(now + interval, &self.wake_flag);
            if woken == Woken::Stop {
                return;
            }
        }
    }

    /// Executes the state machine's next action, if any.
    fn run_next_step(&self) {
        let step = self.judge.lock().decide(clock::now());
        match step {
            None => {}
            Some(Step::Count) => {
                STAGE.set(&[], STAGE_WAITING);
                tracing::warn!(
                    seconds = self.reset_after.as_secs(),
                    "self-fencing pending: storage and all publisher destinations are unreachable; the \
                     watchdog starts after reset_after"
                );
            }
            Some(Step::Open) => self.start_watchdog(),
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
                self.judge.lock().not_opened();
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
        if let Watchdog::Done = *watchdog {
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
fn unmonitored_paths(destinations: &[ReportDestination], reaches: &[HostReach]) -> Vec<String> {
    let is_known =
        |reach: &HostReach| matches!(reach, Some(Observation::Reachable | Observation::Lost));
    let has_known = reaches.iter().any(is_known);
    let is_unmonitored = |reach: &HostReach| match reach {
        Some(Observation::Reachable | Observation::Lost) => false,
        Some(Observation::Unknown) => true,
        // A local destination is ignored as long as a remote one can be monitored.
        None => !has_known,
    };
    destinations
        .iter()
        .zip(reaches)
        .filter(|(_, reach)| is_unmonitored(reach))
        .map(|(destination, _)| destination.path.clone())
        .collect()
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
            INTERVAL_MAX.as_secs()
        ));
    }
    let is_all_local = destinations(pipeline, settings)
        .iter()
        .all(ReportDestination::is_loopback);
    if is_all_local {
        return Some("all publishers send to the local host".to_owned());
    }
    None
}

/// Whether the source runs the storage pollster at a suitable interval: long enough for a round in which every ping
/// times out, and short enough to notice a recovery in time.
fn polls_storage_in_time(source: &Source, settings: &Settings) -> bool {
    let compute = &settings.compute;
    let sending = compute.ping_interval * u32::from(compute.ping_count.saturating_sub(1));
    let round_duration = sending + effective_timeout(source.interval, compute);
    let has_suitable_interval = (round_duration..=INTERVAL_MAX).contains(&source.interval);
    has_suitable_interval
        && pollsters_of(source, settings).any(|pollster| pollster.name() == VERDICT)
}

/// Describes when the node would reset itself, or why it would not; `None` if self-fencing is not configured.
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
