//! Reloads the configuration on SIGHUP or when the pipeline file changes, and applies it to the running daemons.
//!
//! Files are read in a separate thread, so a hung disk cannot delay polling, signals or shutdown.
//!
//! ```text
//! SIGHUP (coalesced) ─┐                                  ┌─ rejected: log, metric, /readyz
//!                     ├─► reload ─► config-load ─► check ┤
//! pipeline changed ───┘   one at a time, 10 s            └─ applied: daemons, secret, log level
//! ```

use std::error::Error;
use std::future::Future;
use std::iter;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::systemd::Service;
use crate::clock;
use crate::config::{Change, Problem};
use crate::log::Chain;
use crate::metrics::metrics;
use crate::model::Secret;
use crate::program::DaemonError;
pub(crate) use crate::program::configuration::Reader;
use crate::program::configuration::{Configuration, Seen, look};
use crate::program::logging::LogGuard;
use crate::program::signals::Hangups;
use crate::program::workers::{Workers, within};
use crate::web::Health;

/// How long files are waited for. A healthy disk takes milliseconds; later it is worth saying that the
/// configuration can't be read. It is loaded when it can, at last.
const LOAD_LIMIT: Duration = Duration::from_secs(10);

/// The most threads that hang in reading files. Beyond it a reload is refused without a further one.
const LOADERS_MAX: usize = 4;

/// What takes a new configuration while it runs.
pub(crate) trait Part: Send + Sync + 'static {
    /// Makes it hold. Where that fails, what runs goes on.
    fn reload(&self, configuration: &Configuration, secret: &Secret) -> Result<(), DaemonError>;
}

/// Lines that one refused configuration may put into the log. It may have a problem in each of its
/// thousands of lines; the rest shows `--check-config`.
const PROBLEMS_TOLD_MAX: usize = 100;

metrics! {
    /// What reloads have. Options are named in the log; their values, of which some are secrets, are not.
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

/// The way to the thread that reloads.
pub(crate) struct Reloads {
    requests: SyncSender<Request>,
    refusal: Arc<Mutex<Option<Refusal>>>,
}

/// Why to reload.
#[derive(Debug, Clone, Copy)]
enum Request {
    /// Somebody asked.
    Hangup,
    /// Files that had been given up were read after all.
    Late,
}

/// A configuration that was refused and not followed by a good one.
struct Refusal {
    since: Instant,
    problems: usize,
    first: String,
}

impl Reloads {
    /// Starts the thread. Nobody waits for its end.
    pub(crate) fn start(
        reader: Reader,
        configuration: Configuration,
        (log, service): (&Arc<LogGuard>, &Arc<Service>),
        parts: Vec<Arc<dyn Part>>,
    ) -> Result<Self, DaemonError> {
        accepted(0);
        let refusal = Arc::default();
        // One place: what comes while a reload runs asks for one more, however often it comes.
        let (requests, queue) = sync_channel(1);
        let reloader = Reloader {
            requests: requests.clone(),
            alive: Arc::default(),
            queue,
            seen: configuration.seen,
            reader,
            configuration,
            log: Arc::downgrade(log),
            service: Arc::clone(service),
            parts,
            refusal: Arc::clone(&refusal),
        };
        Workers::default().spawn("reload".into(), move || reloader.run())?;
        Ok(Reloads { requests, refusal })
    }

    /// Reloads whenever SIGHUP comes.
    pub(crate) fn at(&self, mut hangups: Hangups) -> impl Future<Output = ()> + Send + use<> {
        let requests = self.requests.clone();
        async move {
            while hangups.next().await {
                // A full place means that a reload is to come anyway.
                let _ = requests.try_send(Request::Hangup);
            }
        }
    }

    /// A daemon's health together with that of its configuration.
    pub(crate) fn watch(&self, daemon: Arc<dyn Health>) -> Arc<dyn Health> {
        Arc::new(Watched {
            daemon,
            refusal: Arc::clone(&self.refusal),
        })
    }
}

/// The thread's own part.
struct Reloader {
    queue: Receiver<Request>,
    requests: SyncSender<Request>,
    /// One count for each thread that reads files, and one for the reloader.
    alive: Arc<()>,
    reader: Reader,
    configuration: Configuration,
    /// The pipeline's file as it was when it was last looked at.
    seen: Seen,
    /// Weak, because what is left in the log is written when the daemon drops it at its end.
    log: Weak<LogGuard>,
    service: Arc<Service>,
    parts: Vec<Arc<dyn Part>>,
    refusal: Arc<Mutex<Option<Refusal>>>,
}

/// What was read.
type Loaded = (Configuration, Change, Secret);

impl Reloader {
    fn run(mut self) {
        while let Some(because) = self.next() {
            self.begin(because);
            let loaded = self.load();
            let outcome = loaded.and_then(|loaded| self.put_in_force(loaded));
            self.end(outcome);
        }
    }

    /// Waits for a reason to reload.
    fn next(&self) -> Option<&'static str> {
        loop {
            let request = match self.configuration.settings.pipeline_refresh() {
                Some(period) => self.queue.recv_timeout(period),
                None => self.queue.recv().map_err(RecvTimeoutError::from),
            };
            match request {
                Ok(Request::Hangup) => return Some("SIGHUP"),
                Ok(Request::Late) => return Some("configuration files are readable again"),
                Err(RecvTimeoutError::Timeout) if self.pipeline_changed() => {
                    return Some("pipeline file changed");
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    fn begin(&self, because: &str) {
        self.service.reloading();
        tracing::info!(because, "reloading the configuration");
    }

    fn end(&self, outcome: Result<Change, DaemonError>) {
        match outcome {
            Ok(Change { live, pending }) => {
                *self.refusal.lock() = None;
                self.service.reloaded("running");
                tell(&live, &pending);
            }
            Err(error) => {
                let problems = problems_of(&error);
                IS_SUCCESSFUL.set(&[], false);
                let refusal = Refusal {
                    since: clock::now(),
                    problems: problems.len(),
                    first: problems.first().cloned().unwrap_or_default(),
                };
                let words = refusal.words();
                // Before anybody is told: who waits for the end of a reload then asks /readyz how it ended.
                *self.refusal.lock() = Some(refusal);
                RELOADS.inc(&["refused"]);
                for problem in problems.iter().take(PROBLEMS_TOLD_MAX) {
                    tracing::error!("configuration rejected: {problem}");
                }
                tracing::error!(
                    problems = problems.len(),
                    "reload failed; keeping the previous configuration"
                );
                self.service.reloaded(&words);
            }
        }
    }

    fn load(&mut self) -> Result<Loaded, DaemonError> {
        let (reader, running) = (self.reader.clone(), self.configuration.clone());
        self.seen = None;
        let (seen, loaded) = self.within_limit(move || {
            // First, so that the next look finds what changes after it.
            let seen = look(&running.settings);
            let loaded = reader.read_again(&running).and_then(|(new, change)| {
                let secret = reader.secret(&new.settings)?;
                Ok((new, change, secret))
            });
            (seen, loaded)
        })?;
        self.seen = loaded.as_ref().map_or(seen, |(new, _, _)| new.seen);
        loaded
    }

    fn put_in_force(&mut self, loaded: Loaded) -> Result<Change, DaemonError> {
        let (configuration, change, secret) = loaded;
        for part in &self.parts {
            part.reload(&configuration, &secret)?;
        }
        if let Some(log) = self.log.upgrade() {
            log.set_level(&configuration.settings.log);
        }
        let told = &self.configuration.warnings;
        let is_news = |problem: &&Problem| !told.contains(problem);
        for problem in configuration.warnings.iter().filter(is_news) {
            tracing::warn!("configuration: {problem}");
        }
        self.configuration = configuration;
        Ok(change)
    }

    /// Whether the pipeline's file holds something else than when it was last looked at. One that can't
    /// be read, or not in time, holds nothing; when it can be at last, a reload is asked for.
    fn pipeline_changed(&self) -> bool {
        let running = self.configuration.clone();
        let seen = self.within_limit(move || look(&running.settings));
        seen.ok().flatten() != self.seen
    }

    /// Does the work in a thread and waits for it, but no longer than the limit. Work that is over later
    /// asks for a reload.
    fn within_limit<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DaemonError> {
        if Arc::strong_count(&self.alive) > LOADERS_MAX {
            return Err(unreadable(format!(
                "{LOADERS_MAX} earlier attempts are still blocked"
            )));
        }
        let (requests, alive) = (self.requests.clone(), Arc::clone(&self.alive));
        let begun = clock::now();
        let answer = within("config-load", LOAD_LIMIT, move || {
            let done = work();
            // Before anybody learns of it: a thread that is through hangs no more, however long it
            // takes to end.
            drop(alive);
            if clock::now() - begun >= LOAD_LIMIT {
                let _ = requests.try_send(Request::Late);
            }
            done
        });
        answer.map_err(unreadable)
    }
}

/// A configuration was accepted: these options and parts of the pipeline changed, these options wait for a
/// restart.
fn tell(changes: &[String], pending: &[String]) {
    let is_unchanged = changes.is_empty();
    RELOADS.inc(&[if is_unchanged { "unchanged" } else { "applied" }]);
    accepted(pending.len());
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

fn accepted(pending: usize) {
    LAST_SUCCESS.set(&[], clock::wall().as_secs());
    IS_SUCCESSFUL.set(&[], true);
    PENDING.set(&[], pending);
}

fn unreadable(why: impl Into<Box<dyn Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("reading the configuration files", why)
}

fn problems_of(error: &DaemonError) -> Vec<String> {
    match error {
        DaemonError::Config(problems) => problems.errors().map(ToString::to_string).collect(),
        other => iter::once(Chain(other).to_string()).collect(),
    }
}

/// A daemon's health and its configuration's.
struct Watched {
    daemon: Arc<dyn Health>,
    refusal: Arc<Mutex<Option<Refusal>>>,
}

impl Health for Watched {
    fn stuck(&self) -> Vec<String> {
        self.daemon.stuck()
    }

    fn not_ready(&self) -> Vec<String> {
        let mut all = self.daemon.not_ready();
        all.extend(self.refusal.lock().as_ref().map(Refusal::words));
        all
    }

    fn metrics(&self, is_ready: bool) -> String {
        self.daemon.metrics(is_ready)
    }
}

impl Refusal {
    fn words(&self) -> String {
        let Refusal {
            since,
            problems,
            first,
        } = self;
        let seconds = clock::now().saturating_duration_since(*since).as_secs();
        format!(
            "reload failed {seconds} s ago, still using the previous configuration; problems: {problems}, first: {first}"
        )
    }
}
