//! Routes log records to standard error, a file, syslog or the journal.
//!
//! Each destination has its own bounded queue and thread. A stalled destination drops and counts lines instead of
//! blocking the caller.
//!
//! `start` starts those threads and installs a `tracing` subscriber, whose `Recorder` pushes each event to every queue.

mod capture;
mod file;
mod journal;
mod queue;
mod record;
mod socket;
mod stderr;
mod stream;
mod syslog;
mod writer;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ha_config::LogSettings;
use ha_support::clock;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;

pub use self::capture::capture_logs;
use self::file::LogFile;
pub use self::queue::METRICS;
use self::queue::Queue;
use self::record::{Form, Record};
use self::stderr::Stderr;
use self::syslog::Syslog;
use super::workers::within;
use super::{DaemonError, output};

/// Timeout for opening the log file at startup. On timeout, startup continues and the file is opened once the disk
/// responds.
const OPEN_LIMIT: Duration = Duration::from_secs(1);
/// Total time allowed at exit for all destinations to write their queued lines.
const DRAIN_LIMIT: Duration = Duration::from_secs(1);

/// A handle to the running log. Dropping it flushes queued lines, for at most a second.
pub struct LogGuard {
    queues: Vec<Arc<Queue>>,
    /// Changes the log level, which a daemon does on reload.
    level: reload::Handle<LevelFilter, Registry>,
}

/// Starts logging as configured. A program that needs the terminal for other output passes a file as
/// `instead_of_stderr`. It then logs only to the configured log file, or else to that one.
pub(super) fn start(
    settings: &LogSettings,
    instead_of_stderr: Option<&Path>,
) -> Result<LogGuard, DaemonError> {
    let Destinations {
        queues,
        has_stderr,
        open_failure,
    } = match instead_of_stderr {
        Some(default_file) => Destinations::start_file_only(settings, default_file)?,
        None => Destinations::start_configured(settings)?,
    };

    let (filter, level) = reload::Layer::new(level_of(settings));
    let recorder = Recorder {
        queues: queues.clone(),
    };
    let subscriber = Registry::default().with(filter).with(recorder);
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|error| DaemonError::failed("initializing logging", error))?;
    // The failure can be logged only now that the subscriber is installed.
    if let Some(failure) = open_failure {
        report_open_failure(&failure, has_stderr);
    }
    abort_on_panic(queues.clone(), has_stderr);
    Ok(LogGuard { queues, level })
}

/// Starts logging for an interactive command, which prints its own output. Logs only to a configured file, syslog or
/// journal.
pub fn start_for_command(settings: &LogSettings) -> Result<Option<LogGuard>, DaemonError> {
    let settings = LogSettings {
        use_stderr: false,
        use_journal: settings.use_journal && journal::is_available(),
        ..settings.clone()
    };
    let has_destination =
        settings.file.is_some() || settings.syslog_facility.is_some() || settings.use_journal;
    if !has_destination {
        return Ok(None);
    }
    start(&settings, None).map(Some)
}

impl LogGuard {
    /// Applies the log level from these settings.
    pub(super) fn set_level(&self, settings: &LogSettings) {
        if let Err(error) = self.level.reload(level_of(settings)) {
            tracing::error!(%error, "failed to change the log level");
        }
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        flush(&self.queues);
    }
}

/// The log destinations whose writer threads have been started.
#[derive(Default)]
struct Destinations {
    queues: Vec<Arc<Queue>>,
    has_stderr: bool,
    /// Set if the log file could not be opened. This is not fatal: its writer thread keeps retrying, and lines are
    /// queued while there is room.
    open_failure: Option<OpenFailure>,
}

struct OpenFailure {
    path: PathBuf,
    error: io::Error,
}

impl Destinations {
    /// Starts every destination that the settings select.
    fn start_configured(settings: &LogSettings) -> Result<Self, DaemonError> {
        let mut destinations = Destinations::default();
        if let Some(facility) = &settings.syslog_facility {
            let syslog = Syslog::new(facility);
            destinations.add("syslog", move |record| syslog.write(record))?;
        }

        let has_journal = settings.use_journal && journal::is_available();
        if has_journal {
            destinations.add("journal", journal::write)?;
        } else if settings.use_journal {
            output::print_to_stderr(format_args!(
                "warning: [DEFAULT] use_journal: journald is not listening on {}; logging to standard error",
                journal::SOCKET
            ));
        }

        if let Some(path) = &settings.file {
            destinations.add_file(path, line_form(settings))?;
        }

        // Stderr is also the fallback for a log file that cannot be opened.
        if destinations.open_failure.is_some() || is_stderr_selected(settings, has_journal) {
            let mut stderr = Stderr::new(line_form(settings));
            destinations.add("stderr", move |record| stderr.write(record))?;
            destinations.has_stderr = true;
        }
        Ok(destinations)
    }

    /// Starts only the configured log file, or `default_file` if none is configured.
    fn start_file_only(settings: &LogSettings, default_file: &Path) -> Result<Self, DaemonError> {
        let path = settings.file.as_deref().unwrap_or(default_file);
        let mut destinations = Destinations::default();
        destinations.add_file(path, line_form(settings))?;
        Ok(destinations)
    }

    /// Checks that the log file can be opened, and starts its writer thread in either case.
    fn add_file(&mut self, path: &Path, form: Form) -> Result<(), DaemonError> {
        if let Err(error) = open_with_timeout(path) {
            let path = path.to_owned();
            self.open_failure = Some(OpenFailure { path, error });
        }
        let mut file = LogFile::new(path, form);
        self.add("file", move |record| file.write(record))
    }

    /// Creates a queue, and starts the thread that passes its records to `write`.
    fn add(
        &mut self,
        name: &'static str,
        write: impl FnMut(&Record) -> io::Result<()> + Send + 'static,
    ) -> Result<(), DaemonError> {
        let queue = Arc::new(Queue::new(name));
        writer::start(name, write, Arc::clone(&queue)).map_err(|error| {
            DaemonError::failed(format!("starting the {name} log writer"), error)
        })?;
        self.queues.push(queue);
        Ok(())
    }
}

fn line_form(settings: &LogSettings) -> Form {
    if settings.use_json {
        Form::Json
    } else {
        Form::Text
    }
}

/// Whether the settings select stderr: on request, in place of an unavailable journal, or for lack of any other
/// destination. A working journal always replaces stderr.
fn is_stderr_selected(settings: &LogSettings, has_journal: bool) -> bool {
    if has_journal {
        return false;
    }
    let is_journal_unavailable = settings.use_journal;
    let has_other_destination = settings.file.is_some() || settings.syslog_facility.is_some();
    settings.use_stderr || is_journal_unavailable || !has_other_destination
}

/// The target prefix of log events from the AMQP client library.
const BROKER_CLIENT: &str = "lapin";

/// Converts each event to a record and queues it for every destination.
struct Recorder {
    queues: Vec<Arc<Queue>>,
}

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // Drop the events of lapin, the AMQP client. Its connection errors are also returned to the caller, which logs
        // them once. In addition, lapin would log the entire body of any message that the broker returns.
        if event.metadata().target().starts_with(BROKER_CLIENT) {
            return;
        }
        let record = Arc::new(Record::from_event(event, clock::utc()));
        for queue in &self.queues {
            queue.push(Arc::clone(&record));
        }
    }
}

fn level_of(settings: &LogSettings) -> LevelFilter {
    if settings.debug {
        LevelFilter::DEBUG
    } else if settings.verbose {
        LevelFilter::INFO
    } else {
        LevelFilter::WARN
    }
}

fn open_with_timeout(path: &Path) -> io::Result<File> {
    let path = path.to_owned();
    within("log file", OPEN_LIMIT, move || file::open(&path)).flatten()
}

/// Logs that the log file cannot be opened. Also prints this to stderr, unless stderr is a log destination.
fn report_open_failure(failure: &OpenFailure, has_stderr: bool) {
    let path = failure.path.display();
    let why = &failure.error;
    tracing::error!("failed to open log file {path}: {why}; retrying");
    if !has_stderr {
        output::print_to_stderr(format_args!(
            "error: failed to open log file {path}: {why}; retrying"
        ));
    }
}

/// Installs a panic hook that aborts the process, so that the service manager restarts it. Otherwise a panicked thread
/// would leave the daemon running but partly broken. The final flush has a timeout, because writing could block
/// forever.
fn abort_on_panic(queues: Vec<Arc<Queue>>, has_stderr: bool) {
    std::panic::set_hook(Box::new(move |info| {
        let name = std::thread::current().name().unwrap_or("?").to_owned();
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!("thread {name} panicked, exiting: {info}");
        tracing::debug!("{backtrace}");
        if !has_stderr {
            output::print_to_stderr(format_args!("thread {name} panicked: {info}"));
        }
        flush(&queues);
        std::process::abort();
    }));
}

/// Waits until the queued lines are written, for at most `DRAIN_LIMIT`.
fn flush(queues: &[Arc<Queue>]) {
    let deadline = clock::now() + DRAIN_LIMIT;
    for queue in queues {
        queue.flush(deadline);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_level_can_be_changed_at_runtime() {
        let mut settings = LogSettings::default();
        let queue = Arc::new(Queue::default());
        let (filter, level) = reload::Layer::new(level_of(&settings));
        let queues = vec![Arc::clone(&queue)];
        let recorder = Recorder {
            queues: queues.clone(),
        };
        let log = LogGuard { queues, level };
        tracing::subscriber::with_default(Registry::default().with(filter).with(recorder), || {
            let logs_debug = || {
                tracing::debug!("round");
                queue.take_next(clock::now()).is_some()
            };
            assert!(!logs_debug());
            settings.debug = true;
            log.set_level(&settings);
            assert!(logs_debug());
            settings.debug = false;
            log.set_level(&settings);
            assert!(!logs_debug());
        });
    }
}
