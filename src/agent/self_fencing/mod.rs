//! Optional self-fencing: resets a node that has lost both its storage and every collector and broker.
//!
//! The watchdog stays closed until the node has been isolated for `reset_after`; then it is started and not fed. An agent
//! crash before that point cannot reset the node, and one after it cannot prevent the reset.
//!
//! [`judge`] decides when, [`destinations`] pings the collectors and brokers, [`reach`] interprets the results and
//! [`device`] controls the watchdog.

mod destinations;
mod device;
mod judge;
mod reach;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;

use self::destinations::{ReportDestination, ReportHosts, destinations};
use self::judge::{Judge, Observation, Step};
use self::reach::HostReach;
use super::Common;
use super::health::AgentHealth;
use crate::clock;
use crate::config::{SelfFencingSettings, Settings, effective_timeout};
use crate::log::now_and_then;
use crate::metrics::metrics;
use crate::model::{Sample, Shared, Volume, meters};
use crate::pipeline::Pipeline;
use crate::pollsters::PollsterEntry;
use crate::pollsters::pollsters_of;
use crate::pollsters::storage::VERDICT;
use crate::program::DaemonError;
use crate::program::stop::Woken;
use crate::program::workers::Workers;

/// How often the destinations are looked at while the storage is there: often enough to know who answers.
const SELDOM: Duration = Duration::from_secs(30);
/// How often while the storage is there and a destination can't be judged: a single lost look, as at the start of a
/// busy machine, doesn't keep the reset from being ready for long.
const IN_DOUBT: Duration = Duration::from_secs(5);
/// How often while it is lost.
const OFTEN: Duration = Duration::from_secs(1);
/// How long a look at the destinations counts: it takes 0.7 s where nobody answers, and one may be late.
const LOOK_GOOD_FOR: Duration = Duration::from_secs(3);
/// The longest interval at which the storage may be polled for this. Between two rounds nobody knows whether
/// it is back; a source with a longer one never lets the node reset itself.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

metrics! {
    /// What there is where this is asked for.
    METRICS:
    READY = Gauge::new("ceilometer_ha_self_fencing_ready", &[],
        "1 if self-fencing is ready, 0 if something prevents it; absent if it is not configured");
    STAGE = Gauge::new("ceilometer_ha_self_fencing_stage", &[],
        "Self-fencing stage: 0 idle, 1 node isolated and waiting for reset_after, 2 watchdog counting down");
}

/// What lets a node reset itself.
pub(super) struct SelfFencing {
    device: PathBuf,
    /// From the loss to the reset.
    pub(super) total: Duration,
    reset_after: Duration,
    judge: Mutex<Judge>,
    watchdog: Mutex<Watchdog>,
    destinations: Shared<Vec<ReportDestination>>,
    /// Wakes who looks at the destinations.
    rung: AtomicBool,
    /// Whether nothing of the configuration keeps the reset from happening, and whether every way can be judged.
    conditions: Mutex<(bool, bool)>,
    common: Arc<Common>,
}

/// The watchdog's device. Opening it starts it. Closed without a word it goes on, and resets the machine when its time
/// is over; closed after a `V` it stops, unless its driver was told `nowayout`.
#[derive(Debug)]
enum Watchdog {
    Closed,
    Open(File),
    /// The agent ends: it is never opened again.
    Done,
}

impl SelfFencing {
    /// Begins to watch, if that is asked for and can be had.
    pub(super) fn start(
        settings: &SelfFencingSettings,
        common: &Arc<Common>,
    ) -> Result<Option<Arc<Self>>, DaemonError> {
        let Some(device) = &settings.watchdog_device else {
            return Ok(None);
        };
        let about = match device::usable(device) {
            Ok(about) => about,
            Err(why) => {
                unusable(why, &common.health);
                return Ok(None);
            }
        };
        if about.has_reset {
            tracing::warn!("the last reboot of this node was caused by the watchdog");
        }
        let total = settings.reset_after + about.timeout;
        STAGE.set(&[], 0_u32);
        let (name, seconds) = (device.display(), total.as_secs());
        tracing::info!(device = %name, seconds, "self-fencing enabled: this node resets after {seconds} s without storage and without any reachable collector or broker");
        if !about.can_be_stopped {
            tracing::warn!(device = %name, "the watchdog cannot be stopped once started (nowayout); a recovery during its countdown will not cancel the reset");
        }
        let fencing = Arc::new(SelfFencing {
            device: device.clone(),
            total,
            reset_after: settings.reset_after,
            judge: Mutex::new(Judge::new(settings.reset_after)),
            watchdog: Mutex::new(Watchdog::Closed),
            destinations: Shared::new(Vec::new()),
            rung: AtomicBool::new(false),
            conditions: Mutex::default(),
            common: Arc::clone(common),
        });
        let watching = Arc::clone(&fencing);
        // Nobody waits for its end: it may be resolving a name.
        Workers::default().spawn("self-fencing".into(), move || {
            watching.common.realtime.begin();
            watching.watch();
        })?;
        Ok(Some(fencing))
    }

    /// The node is watched and reports by this configuration from now on.
    pub(super) fn arrange(&self, pipeline: &Pipeline, settings: &Settings) {
        let obstacle = obstacle(pipeline, settings);
        self.learn(|conditions| conditions.0 = obstacle.is_none());
        match obstacle {
            Some(why) => unusable(why, &self.common.health),
            None => self.common.health.readiness().self_fencing(None),
        }
        let destinations = destinations(pipeline, settings);
        if *self.destinations.get() != destinations {
            self.destinations.set(destinations);
            self.common.stop.ring(&self.rung);
        }
    }

    /// A round of the storage's probes ended, which come at this interval.
    pub(super) fn storage(&self, samples: &[Sample], interval: Duration) {
        let (finding, now) = (finding(samples), clock::now());
        let mut judge = self.judge.lock();
        let was_alarmed = judge.is_alarmed(now);
        // A round may end as late as the next one has to.
        judge.storage(finding, now, interval.min(INTERVAL_MAX) * 2);
        let is_news = judge.is_alarmed(now) != was_alarmed;
        drop(judge);
        if is_news {
            self.common.stop.ring(&self.rung);
        }
    }

    /// A round that was due never began.
    pub(super) fn storage_missed(&self) {
        self.storage(&[], Duration::ZERO);
    }

    /// Something else is probed from now on.
    pub(super) fn storage_is_another(&self) {
        self.judge.lock().storage_is_another();
        self.common.stop.ring(&self.rung);
    }

    /// The agent ends in good order, which is no reason for a reset.
    pub(super) fn end(&self) {
        self.close(Watchdog::Done);
    }

    fn watch(&self) {
        let (mut hosts, mut doubts) = (ReportHosts::default(), None::<Vec<String>>);
        loop {
            // First, because what comes next may take its time.
            self.act();
            let now = clock::now();
            let is_alarmed = self.judge.lock().is_alarmed(now);
            let destinations = self.destinations.get();
            if !is_alarmed {
                hosts.prepare(&destinations);
            }
            let is_away = |path: &str| self.common.health.readiness().is_away(path);
            let reaches = hosts.check(&destinations, is_away);
            // Nobody knows anything where all is told to this very machine.
            let finding = reach::any_of(&reaches).unwrap_or(Observation::Unknown);
            self.judge
                .lock()
                .publishers(finding, clock::now(), LOOK_GOOD_FOR);
            if !is_alarmed {
                self.tell_doubts(&destinations, &reaches, &mut doubts);
            }
            self.act();
            let has_doubts = doubts.as_ref().is_some_and(|doubts| !doubts.is_empty());
            let next = now
                + match is_alarmed {
                    true => OFTEN,
                    false if has_doubts => IN_DOUBT,
                    false => SELDOM,
                };
            if self.common.stop.wait_until_or(next, &self.rung) == Woken::Stop {
                return;
            }
        }
    }

    /// Does what the judge says.
    fn act(&self) {
        let step = self.judge.lock().decide(clock::now());
        match step {
            None => {}
            Some(Step::Count) => {
                STAGE.set(&[], 1_u32);
                tracing::warn!(
                    seconds = self.reset_after.as_secs(),
                    "self-fencing pending: storage and all publisher destinations are unreachable; the \
                     watchdog starts after reset_after"
                );
            }
            Some(Step::Open) => self.open(),
            Some(Step::CallOff { was_open }) => {
                STAGE.set(&[], 0_u32);
                tracing::warn!(
                    was_open,
                    "self-fencing cancelled: connectivity is restored or its loss is no longer certain"
                );
                self.close(Watchdog::Closed);
            }
        }
    }

    fn open(&self) {
        let mut watchdog = self.watchdog.lock();
        if !matches!(*watchdog, Watchdog::Closed) {
            return;
        }
        match device::start(&self.device) {
            Ok(device) => {
                *watchdog = Watchdog::Open(device);
                STAGE.set(&[], 2_u32);
                tracing::error!(
                    seconds = (self.total - self.reset_after).as_secs(),
                    "self-fencing triggered: storage and all publisher destinations are still unreachable; \
                     the watchdog will reset this node"
                );
            }
            Err(error) => {
                // It is tried every second.
                self.judge.lock().not_opened();
                STAGE.set(&[], 1_u32);
                if let Some(kept_back) = now_and_then("watchdog", "", clock::now()) {
                    tracing::error!(%error, kept_back, "failed to start the watchdog for self-fencing; retrying");
                }
            }
        }
    }

    /// Stops it if it was opened; `next` holds from now on, unless the agent ends.
    fn close(&self, next: Watchdog) {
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

    /// Says which publishers keep the node alive whatever happens, when that has changed.
    fn tell_doubts(
        &self,
        destinations: &[ReportDestination],
        reaches: &[HostReach],
        told: &mut Option<Vec<String>>,
    ) {
        let is_known =
            |reach: &HostReach| matches!(reach, Some(Observation::There | Observation::Lost));
        let has_any = reaches.iter().any(is_known);
        let is_doubtful = |reach: &HostReach| !is_known(reach) && (!has_any || reach.is_some());
        let doubts: Vec<String> = destinations
            .iter()
            .zip(reaches)
            .filter(|(_, reach)| is_doubtful(reach))
            .map(|(to, _)| to.path.clone())
            .collect();
        if told.as_ref() != Some(&doubts) && !destinations.is_empty() {
            self.learn(|conditions| conditions.1 = doubts.is_empty());
            if doubts.is_empty() {
                tracing::info!("self-fencing can monitor all publisher destinations");
            } else {
                tracing::warn!(
                    ways = doubts.join(", "),
                    "self-fencing is inactive: these publisher destinations are local or do not answer pings"
                );
            }
            *told = Some(doubts);
        }
    }

    fn learn(&self, change: impl FnOnce(&mut (bool, bool))) {
        let mut conditions = self.conditions.lock();
        change(&mut conditions);
        READY.set(&[], conditions.0 && conditions.1);
    }
}

/// This node can't reset itself, although it is asked to.
fn unusable(why: String, health: &AgentHealth) {
    READY.set(&[], false);
    tracing::error!("self-fencing is unavailable: {why}");
    health.readiness().self_fencing(Some(why));
}

/// Why a node with this configuration would never reset itself, whatever it loses.
fn obstacle(pipeline: &Pipeline, settings: &Settings) -> Option<String> {
    let is_polled = pipeline.sources.iter().any(|source| {
        let is_storage = |listed: PollsterEntry<'_>| listed.name() == VERDICT;
        let compute = &settings.compute;
        let sending = compute.ping_interval * u32::from(compute.ping_count.saturating_sub(1));
        let round = sending + effective_timeout(source.interval, compute);
        (round..=INTERVAL_MAX).contains(&source.interval)
            && pollsters_of(source, settings).any(is_storage)
    });
    if !is_polled {
        return Some(format!(
            "no source polls {VERDICT} at an interval that is long enough for all probes and at most {} s",
            INTERVAL_MAX.as_secs()
        ));
    }
    destinations(pipeline, settings)
        .iter()
        .all(ReportDestination::is_loopback)
        .then(|| "all publishers send to the local host".to_owned())
}

/// When the node would be reset, or why it wouldn't; None where nobody asks for it.
pub(crate) fn plan(pipeline: &Pipeline, settings: &Settings) -> Option<Result<String, String>> {
    let SelfFencingSettings {
        watchdog_device,
        reset_after,
    } = &settings.self_fencing;
    let device = watchdog_device.as_ref()?;
    let about = match device::usable(device) {
        Ok(about) => about,
        Err(why) => return Some(Err(format!("self-fencing is unavailable: {why}"))),
    };
    if let Some(why) = obstacle(pipeline, settings) {
        return Some(Err(format!("self-fencing would never trigger: {why}")));
    }
    let total = *reset_after + about.timeout;
    let stopped = match about.can_be_stopped {
        true => "",
        false => ", which cannot be stopped once started",
    };
    Some(Ok(format!(
        "self-fencing resets this node {total:?} after it loses storage and all publisher destinations: \
         {reset_after:?} of reset_after plus the {:?} timeout of {} ({}){stopped}",
        about.timeout,
        device.display(),
        about.driver
    )))
}

/// What a round of the storage's probes says.
fn finding(samples: &[Sample]) -> Observation {
    let verdict = samples
        .iter()
        .find(|sample| sample.meter == meters::STORAGE_CONNECTIVITY);
    match verdict.map(|verdict| verdict.volume) {
        Some(Volume::Int(0)) => Observation::Lost,
        Some(Volume::Int(1)) => Observation::There,
        _ => Observation::Unknown,
    }
}
