//! Reloads the configuration on SIGHUP or when the pipeline file changes, and applies it to the running daemons.
//!
//! One thread, the `Reloader`, performs all reloads in turn:
//!
//! 1. It waits for SIGHUP, and meanwhile checks the pipeline file for changes, if that is enabled.
//! 2. It reads and validates the files in a further thread with a timeout, so a hung disk cannot block it.
//! 3. It passes the new configuration to each [`Part`] of the process, such as the agent or the collector.
//! 4. It reports the outcome to the log, the metrics and systemd. After a failure, `/readyz` reports "not ready" until
//!    a reload succeeds.
//!
//! The pipeline file lists what an agent polls and where it publishes the readings.

use std::error::Error;
use std::future::Future;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ha_config::Change;
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::metrics::metrics;
use parking_lot::Mutex;

use super::systemd::Service;
use crate::DaemonError;
pub use crate::configuration::Reader;
use crate::configuration::{Configuration, PipelineDigest, pipeline_digest};
use crate::health::Health;
use crate::logging::LogGuard;
use crate::signals::Hangups;
use crate::workers::{Workers, within};

/// Timeout for reading the files; a healthy disk takes milliseconds. On timeout the reload is reported as failed, and
/// is retried once the read completes.
const READ_LIMIT: Duration = Duration::from_secs(10);

/// Maximum number of threads blocked reading files. At the limit, a reload fails without starting another thread.
const BLOCKED_READS_MAX: usize = 4;

/// Maximum number of problems logged for one rejected configuration, which could have thousands. `--check-config` shows
/// the rest.
const PROBLEMS_LOGGED_MAX: usize = 100;

/// A component that accepts a new configuration while running.
pub trait Part: Send + Sync + 'static {
    /// Applies the configuration. On failure, the component keeps running with the previous one.
    fn reload(&self, configuration: &Configuration, secret: &Secret) -> Result<(), DaemonError>;
}

metrics! {
    /// Reload metrics. The log names changed options but omits their values, which may be secrets.
    METRICS:
    RELOADS = Counter::new("ceilometer_ha_config_reloads_total", &["result"],
        "Configuration reloads by result: applied, unchanged (no reloadable setting changed) or refused")
        .last_label_is(|| vec!["applied", "unchanged", "refused"]);
    LAST_SUCCESS = Gauge::new("ceilometer_ha_config_last_reload_success_timestamp_seconds", &[],
        "Unix time of the last successful configuration load, including the one at startup");
    IS_SUCCESSFUL = Gauge::new("ceilometer_ha_config_last_reload_successful", &[],
        "1 if the last reload succeeded, 0 if the previous configuration is still in use");
    PENDING = Gauge::new("ceilometer_ha_config_restart_pending", &[],
        "Number of changed settings that need a restart to take effect");
}

/// A handle to the reload thread.
pub struct Reloads {
    requests: SyncSender<Request>,
    failure: Arc<Mutex<Option<FailedReload>>>,
}

/// The trigger of a reload.
#[derive(Debug, Clone, Copy)]
enum Request {
    /// The process received SIGHUP.
    Hangup,
    /// A file read that had timed out has completed.
    SlowReadFinished,
}

/// The most recent reload failure, kept until a reload succeeds.
struct FailedReload {
    since: Instant,
    /// The number of problems found.
    problem_count: usize,
    /// The message of the first problem.
    first_problem: String,
}

impl Reloads {
    /// Starts the reload thread, which is never joined.
    pub fn start(
        reader: Reader,
        configuration: Configuration,
        log: &Arc<LogGuard>,
        service: &Arc<Service>,
        parts: Vec<Arc<dyn Part>>,
    ) -> Result<Self, DaemonError> {
        let pending_restarts = 0;
        record_successful_load(pending_restarts);
        let failure = Arc::default();
        // With a capacity of one, all requests that arrive during a reload are coalesced into one additional reload.
        let (requests, queue) = sync_channel(1);
        let reloader = Reloader {
            queue,
            read_threads: ReadThreads::new(requests.clone()),
            last_seen_digest: configuration.pipeline_digest,
            reader,
            configuration,
            log: Arc::downgrade(log),
            service: Arc::clone(service),
            parts,
            failure: Arc::clone(&failure),
        };
        Workers::default().spawn("reload".into(), move || reloader.run())?;
        Ok(Reloads { requests, failure })
    }

    /// Returns a future that requests a reload on each SIGHUP.
    pub fn at(&self, mut hangups: Hangups) -> impl Future<Output = ()> + Send + use<> {
        let requests = self.requests.clone();
        async move {
            while hangups.next().await {
                // A full channel means that a reload is already pending.
                let _ = requests.try_send(Request::Hangup);
            }
        }
    }

    /// Wraps a daemon's health so that the daemon also reports "not ready" after a failed reload.
    pub fn watch(&self, daemon: Arc<dyn Health>) -> Arc<dyn Health> {
        Arc::new(HealthWithReloads {
            daemon,
            failure: Arc::clone(&self.failure),
        })
    }
}

/// The state of the reload thread.
struct Reloader {
    queue: Receiver<Request>,
    read_threads: ReadThreads,
    reader: Reader,
    /// The configuration in effect.
    configuration: Configuration,
    /// The digest of the pipeline file at the last reload, even if that reload was rejected. An invalid file is
    /// therefore not loaded again until it changes.
    last_seen_digest: PipelineDigest,
    /// The log guard. The reference is weak because the log is flushed at exit, when the daemon drops the last strong
    /// reference.
    log: Weak<LogGuard>,
    service: Arc<Service>,
    parts: Vec<Arc<dyn Part>>,
    failure: Arc<Mutex<Option<FailedReload>>>,
}

/// A valid configuration that has been read but not yet applied.
struct NewConfiguration {
    configuration: Configuration,
    /// How it differs from the configuration in effect.
    change: Change,
    secret: Secret,
}

/// The result of reading the configuration files, and the digest that the pipeline file had at the time.
struct ReadOutcome {
    result: Result<NewConfiguration, DaemonError>,
    pipeline_digest: PipelineDigest,
}

impl Reloader {
    fn run(mut self) {
        while let Some(because) = self.wait_for_trigger() {
            self.announce_start(because);
            match self.reload() {
                Ok(change) => self.report_success(&change),
                Err(error) => self.report_failure(&error),
            }
        }
    }

    /// Reads the configuration files with a timeout, and applies them if they are valid.
    fn reload(&mut self) -> Result<Change, DaemonError> {
        let reader = self.reader.clone();
        let running = self.configuration.clone();
        let read = move || read_files(&reader, &running);
        let outcome = match self.read_threads.run_with_timeout(read) {
            Ok(outcome) => outcome,
            Err(error) => ReadOutcome {
                result: Err(error),
                pipeline_digest: None,
            },
        };
        self.last_seen_digest = outcome.pipeline_digest;
        self.apply(outcome.result?)
    }

    /// Blocks until a reload is needed, and returns the reason.
    fn wait_for_trigger(&self) -> Option<&'static str> {
        loop {
            let request = match self.configuration.settings.pipeline_refresh() {
                Some(period) => self.queue.recv_timeout(period),
                None => self.queue.recv().map_err(RecvTimeoutError::from),
            };
            match request {
                Ok(Request::Hangup) => return Some("SIGHUP"),
                Ok(Request::SlowReadFinished) => {
                    return Some("configuration files are readable again");
                }
                Err(RecvTimeoutError::Timeout) if self.pipeline_changed() => {
                    return Some("pipeline file changed");
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    fn announce_start(&self, because: &str) {
        self.service.reloading();
        tracing::info!(because, "reloading the configuration");
    }

    /// Reports a successful reload to `/readyz`, systemd, the metrics and the log.
    fn report_success(&self, change: &Change) {
        *self.failure.lock() = None;
        self.service.reloaded("running");
        count_and_log_changes(&change.live, &change.pending);
    }

    /// Reports a failed reload to the metrics, `/readyz`, the log and systemd.
    fn report_failure(&self, error: &DaemonError) {
        let problems = problems_of(error);
        IS_SUCCESSFUL.set(&[], false);
        let failure = FailedReload {
            since: clock::now(),
            problem_count: problems.len(),
            first_problem: problems.first().cloned().unwrap_or_default(),
        };
        let message = failure.message();
        // Record the failure before announcing it, because a client that waits for the reload then queries /readyz for
        // the outcome.
        *self.failure.lock() = Some(failure);
        RELOADS.inc(&["refused"]);
        for problem in problems.iter().take(PROBLEMS_LOGGED_MAX) {
            tracing::error!("configuration rejected: {problem}");
        }
        tracing::error!(
            problems = problems.len(),
            "reload failed; keeping the previous configuration"
        );
        self.service.reloaded(&message);
    }

    /// Passes a new configuration to each component, sets the log level, and logs any new warnings.
    fn apply(&mut self, new: NewConfiguration) -> Result<Change, DaemonError> {
        let NewConfiguration {
            configuration,
            change,
            secret,
        } = new;
        for part in &self.parts {
            part.reload(&configuration, &secret)?;
        }
        if let Some(log) = self.log.upgrade() {
            log.set_level(&configuration.settings.log);
        }
        for problem in &configuration.warnings {
            if !self.configuration.warnings.contains(problem) {
                tracing::warn!("configuration: {problem}");
            }
        }
        self.configuration = configuration;
        Ok(change)
    }

    /// Whether the pipeline file has changed since the last load, judged by its SHA-256 digest. A read that fails or
    /// times out gives no digest, so a file that becomes unreadable or readable again also counts as changed.
    fn pipeline_changed(&self) -> bool {
        let running = self.configuration.clone();
        let read_digest = move || pipeline_digest(&running.settings);
        let current_digest = self
            .read_threads
            .run_with_timeout(read_digest)
            .unwrap_or(None);
        current_digest != self.last_seen_digest
    }
}

/// Runs each file read in a thread of its own. A thread that hangs on a dead disk cannot be stopped, so their number
/// is limited.
struct ReadThreads {
    /// Each thread holds a clone of this token while it reads, so the reference count shows how many are reading.
    token: Arc<()>,
    /// The channel on which a thread requests another reload if it finishes after the timeout.
    requests: SyncSender<Request>,
}

impl ReadThreads {
    fn new(requests: SyncSender<Request>) -> Self {
        ReadThreads {
            token: Arc::default(),
            requests,
        }
    }

    /// The number of earlier reads that have not finished. One reference to the token is our own.
    fn blocked_count(&self) -> usize {
        Arc::strong_count(&self.token) - 1
    }

    /// Runs `read` in a thread and waits at most `READ_LIMIT` for the result.
    fn run_with_timeout<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DaemonError> {
        if self.blocked_count() >= BLOCKED_READS_MAX {
            return Err(unreadable_error(format!(
                "{BLOCKED_READS_MAX} earlier attempts are still blocked"
            )));
        }
        let requests = self.requests.clone();
        let token = Arc::clone(&self.token);
        let deadline = clock::now() + READ_LIMIT;
        let result = within("config-load", READ_LIMIT, move || {
            let value = read();
            // Drop the token before returning the value, so that this thread is not counted as blocked while it exits.
            drop(token);
            if clock::now() >= deadline {
                // The caller has stopped waiting, but the disk responds again, so a new reload may succeed.
                let _ = requests.try_send(Request::SlowReadFinished);
            }
            value
        });
        result.map_err(unreadable_error)
    }
}

fn read_files(reader: &Reader, running: &Configuration) -> ReadOutcome {
    // Take the digest before reading, so that the next check detects any later change.
    let digest_before = pipeline_digest(&running.settings);
    let result = read_new_configuration(reader, running);
    let digest = match &result {
        // A valid configuration has its own digest, which is for the pipeline file that it names.
        Ok(new) => new.configuration.pipeline_digest,
        Err(_) => digest_before,
    };
    ReadOutcome {
        result,
        pipeline_digest: digest,
    }
}

fn read_new_configuration(
    reader: &Reader,
    running: &Configuration,
) -> Result<NewConfiguration, DaemonError> {
    let (configuration, change) = reader.read_for_reload(running)?;
    let secret = reader.secret(&configuration.settings)?;
    Ok(NewConfiguration {
        configuration,
        change,
        secret,
    })
}

/// Logs and counts a successful reload. `changes` lists the applied changes to options and the pipeline, and `pending`
/// the options that need a restart.
fn count_and_log_changes(changes: &[String], pending: &[String]) {
    let result = if changes.is_empty() {
        "unchanged"
    } else {
        "applied"
    };
    RELOADS.inc(&[result]);
    record_successful_load(pending.len());
    for what in changes {
        tracing::info!(what, "configuration changed");
    }
    for option in pending {
        tracing::warn!(option, "changed option requires a restart");
    }
    tracing::info!(
        changes = changes.len(),
        restart_pending = pending.len(),
        "configuration reloaded"
    );
}

fn record_successful_load(pending_restarts: usize) {
    LAST_SUCCESS.set(&[], clock::wall().as_secs());
    IS_SUCCESSFUL.set(&[], true);
    PENDING.set(&[], pending_restarts);
}

fn unreadable_error(why: impl Into<Box<dyn Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("reading the configuration files", why)
}

fn problems_of(error: &DaemonError) -> Vec<String> {
    match error {
        DaemonError::Config(problems) => problems.errors().map(ToString::to_string).collect(),
        other => vec![Chain(other).to_string()],
    }
}

/// A daemon's health combined with the outcome of the last reload.
struct HealthWithReloads {
    daemon: Arc<dyn Health>,
    failure: Arc<Mutex<Option<FailedReload>>>,
}

impl Health for HealthWithReloads {
    fn stuck(&self) -> Vec<String> {
        self.daemon.stuck()
    }

    fn not_ready(&self) -> Vec<String> {
        let mut problems = self.daemon.not_ready();
        problems.extend(self.failure.lock().as_ref().map(FailedReload::message));
        problems
    }

    fn metrics(&self, is_ready: bool) -> String {
        self.daemon.metrics(is_ready)
    }
}

impl FailedReload {
    fn message(&self) -> String {
        let FailedReload {
            since,
            problem_count,
            first_problem,
        } = self;
        let seconds = clock::now().saturating_duration_since(*since).as_secs();
        format!(
            "reload failed {seconds} s ago, still using the previous configuration; \
             problems: {problem_count}, first: {first_problem}"
        )
    }
}
