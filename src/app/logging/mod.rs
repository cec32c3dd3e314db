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

use std::io;
use std::path::Path;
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

/// Starts logging as configured. `instead_of_stderr` is a file that replaces stderr when the terminal is needed for
/// other output.
pub(super) fn start(
    settings: &LogSettings,
    instead_of_stderr: Option<&Path>,
) -> Result<LogGuard, DaemonError> {
    let file = settings.file.as_deref().or(instead_of_stderr);
    let form = if settings.use_json {
        Form::Json
    } else {
        Form::Text
    };
    // A program that needs the terminal for other output logs only to the file.
    let is_file_only = instead_of_stderr.is_some();

    let mut queues = Vec::new();
    let has_journal = if is_file_only {
        false
    } else {
        add_syslog(&mut queues, settings)?;
        try_add_journal(&mut queues, settings)?
    };
    let open_error = file.and_then(log_file_open_error);
    if let Some(path) = file {
        let mut file = LogFile::new(path, form);
        add_destination(&mut queues, "file", move |record| file.write(record))?;
    }
    // Stderr is also the fallback for a log file that cannot be opened.
    let wants_stderr = open_error.is_some() || is_stderr_selected(settings, has_journal);
    let has_stderr = wants_stderr && !is_file_only;
    if has_stderr {
        let mut stderr = Stderr::new(form);
        add_destination(&mut queues, "stderr", move |record| stderr.write(record))?;
    }

    let (filter, level) = reload::Layer::new(level_of(settings));
    let recorder = Recorder {
        queues: queues.clone(),
    };
    let subscriber = Registry::default().with(filter).with(recorder);
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|error| DaemonError::failed("initializing logging", error))?;
    // The failure can be logged only now that the subscriber is installed.
    if let Some(path) = file
        && let Some(why) = open_error
    {
        report_open_failure(path, &why, has_stderr);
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

/// Starts the syslog destination, if it is configured.
fn add_syslog(queues: &mut Vec<Arc<Queue>>, settings: &LogSettings) -> Result<(), DaemonError> {
    let Some(facility) = &settings.syslog_facility else {
        return Ok(());
    };
    let syslog = Syslog::new(facility);
    add_destination(queues, "syslog", move |record| syslog.write(record))
}

/// Starts the journal destination, if it is configured and journald is listening. Returns whether it was started.
fn try_add_journal(
    queues: &mut Vec<Arc<Queue>>,
    settings: &LogSettings,
) -> Result<bool, DaemonError> {
    if !settings.use_journal {
        return Ok(false);
    }
    if !journal::is_available() {
        output::print_to_stderr(format_args!(
            "warning: [DEFAULT] use_journal: journald is not listening on {}; logging to standard error",
            journal::SOCKET
        ));
        return Ok(false);
    }
    add_destination(queues, "journal", journal::write)?;
    Ok(true)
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

/// Starts the writer thread of a destination, and adds its queue to `queues`.
fn add_destination(
    queues: &mut Vec<Arc<Queue>>,
    name: &'static str,
    write: impl FnMut(&Record) -> io::Result<()> + Send + 'static,
) -> Result<(), DaemonError> {
    let queue = Arc::new(Queue::new(name));
    writer::start(name, write, Arc::clone(&queue))
        .map_err(|error| DaemonError::failed(format!("starting the {name} log writer"), error))?;
    queues.push(queue);
    Ok(())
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
        let record = Arc::new(Record::of(event, clock::utc()));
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

/// Tries to open the log file, and returns the error if that fails. A failure is not fatal: the writer thread keeps
/// retrying, and lines are queued while there is room.
fn log_file_open_error(path: &Path) -> Option<String> {
    let path = path.to_owned();
    let opened = within("log file", OPEN_LIMIT, move || file::open(&path));
    opened.flatten().err().map(|error| error.to_string())
}

/// Logs that the log file cannot be opened. Also prints this to stderr, unless stderr is a log destination.
fn report_open_failure(path: &Path, why: &str, has_stderr: bool) {
    let path = path.display();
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
                queue.next(clock::now()).is_some()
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
