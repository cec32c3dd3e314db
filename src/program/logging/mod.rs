//! Routes log records to standard error, a file, syslog or the journal.
//!
//! Each destination has its own bounded queue and thread. A stalled destination drops and counts lines instead of
//! blocking the caller.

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

use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;

pub(crate) use self::capture::listen;
use self::file::LogFile;
pub(crate) use self::queue::METRICS;
use self::queue::Queue;
use self::record::{Form, Record};
use self::stderr::Stderr;
use self::syslog::Syslog;
use super::workers::within;
use super::{DaemonError, output};
use crate::clock;
use crate::config::LogSettings;

/// How long a start waits for the disk to open the log file; then it goes on, and the file is
/// opened whenever the disk answers.
const OPEN_LIMIT: Duration = Duration::from_secs(1);
/// What the end of a process leaves all destinations together to write what waits.
const DRAIN_LIMIT: Duration = Duration::from_secs(1);

/// Keeps the log going; what still waits is written when it is dropped, for a second at most.
// A command's log ends before anything in it could change; a daemon's doesn't.
pub(crate) struct LogGuard {
    queues: Vec<Arc<Queue>>,
    level: reload::Handle<LevelFilter, Registry>,
}

/// Starts logging as configured. `instead_of_stderr` takes what would go to a terminal that is
/// needed for something else.
pub(super) fn start(
    settings: &LogSettings,
    instead_of_stderr: Option<&Path>,
) -> Result<LogGuard, DaemonError> {
    let mut queues = Vec::new();
    let file = settings.file.as_deref().or(instead_of_stderr);
    let mut to_stderr =
        instead_of_stderr.is_none() && add_daemons(&mut queues, settings, file.is_some())?;
    let form = if settings.use_json {
        Form::Json
    } else {
        Form::Text
    };
    let no_file = file.and_then(why_not_open);
    if let Some(path) = file {
        let mut file = LogFile::new(path, form);
        add(&mut queues, "file", move |record| file.write(record))?;
    }
    // A log that goes nowhere would help nobody.
    to_stderr |= no_file.is_some() && instead_of_stderr.is_none();
    if to_stderr {
        let mut stderr = Stderr::new(form);
        add(&mut queues, "stderr", move |record| stderr.write(record))?;
    }
    let (filter, level) = reload::Layer::new(level_of(settings));
    let recorder = Recorder {
        queues: queues.clone(),
    };
    let subscriber = Registry::default().with(filter).with(recorder);
    tracing::subscriber::set_global_default(subscriber)
        .map_err(|error| DaemonError::failed("initializing logging", error))?;
    if let (Some(path), Some(why)) = (file, no_file) {
        tell_no_file(path, &why, to_stderr);
    }
    end_on_panic(queues.clone(), to_stderr);
    Ok(LogGuard { queues, level })
}

/// Starts logging for a command on somebody's terminal, where it tells what it did by itself: only to
/// where a log is kept.
pub(crate) fn start_beside_a_terminal(
    settings: &LogSettings,
) -> Result<Option<LogGuard>, DaemonError> {
    let settings = LogSettings {
        use_stderr: false,
        use_journal: settings.use_journal && journal::is_there(),
        ..settings.clone()
    };
    let is_kept =
        settings.file.is_some() || settings.syslog_facility.is_some() || settings.use_journal;
    is_kept.then(|| start(&settings, None)).transpose()
}

impl LogGuard {
    /// Logs as much as these settings say from now on.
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

/// Starts those destinations that are daemons of others; returns whether standard error is wanted beside them
/// and a file. A log that goes nowhere would help nobody.
fn add_daemons(
    queues: &mut Vec<Arc<Queue>>,
    settings: &LogSettings,
    has_file: bool,
) -> Result<bool, DaemonError> {
    if let Some(facility) = &settings.syslog_facility {
        let syslog = Syslog::new(facility);
        add(queues, "syslog", move |record| syslog.write(record))?;
    }
    let has_journal = settings.use_journal && journal::is_there();
    if has_journal {
        add(queues, "journal", journal::write)?;
    } else if settings.use_journal {
        output::complain(format_args!(
            "warning: [DEFAULT] use_journal: journald is not listening on {}; logging to standard error",
            journal::SOCKET
        ));
    }
    let has_other = has_file || has_journal || settings.syslog_facility.is_some();
    let is_asked_for = settings.use_stderr || settings.use_journal;
    Ok(!has_journal && (is_asked_for || !has_other))
}

fn add(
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

/// How the events of the message broker's client begin.
const BROKER_CLIENT: &str = "lapin";

/// Makes a record of each event and hands it to every destination.
struct Recorder {
    queues: Vec<Arc<Queue>>,
}

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // What lapin has to say of a connection it also gives back, and we say it once; of a message that
        // came back it would log every byte.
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
    match (settings.debug, settings.verbose) {
        (true, _) => LevelFilter::DEBUG,
        (false, true) => LevelFilter::INFO,
        (false, false) => LevelFilter::WARN,
    }
}

/// Why the file can't be opened, if it can't. A node is watched with or without a log; its thread goes on trying, and
/// what is logged waits for it as long as there is room.
fn why_not_open(path: &Path) -> Option<String> {
    let path = path.to_owned();
    let opened = within("log file", OPEN_LIMIT, move || file::open(&path));
    opened.flatten().err().map(|error| error.to_string())
}

fn tell_no_file(path: &Path, why: &str, has_stderr: bool) {
    let path = path.display();
    tracing::error!("failed to open log file {path}: {why}; retrying");
    if !has_stderr {
        output::complain(format_args!(
            "error: failed to open log file {path}: {why}; retrying"
        ));
    }
}

/// A thread that panicked would leave a daemon that lives and does half its job. Ending at once is
/// seen, and the service manager starts it again. The last words get a moment, and no more: printing
/// them could block for ever.
fn end_on_panic(queues: Vec<Arc<Queue>>, has_stderr: bool) {
    std::panic::set_hook(Box::new(move |info| {
        let name = std::thread::current().name().unwrap_or("?").to_owned();
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!("thread {name} panicked, exiting: {info}");
        tracing::debug!("{backtrace}");
        if !has_stderr {
            output::complain(format_args!("thread {name} panicked: {info}"));
        }
        flush(&queues);
        std::process::abort();
    }));
}

/// Waits until what was logged is written, for a moment at most.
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
    fn the_level_is_what_was_last_said() {
        let mut settings = LogSettings::default();
        let queue = Arc::new(Queue::default());
        let (filter, level) = reload::Layer::new(level_of(&settings));
        let queues = vec![Arc::clone(&queue)];
        let recorder = Recorder {
            queues: queues.clone(),
        };
        let log = LogGuard { queues, level };
        tracing::subscriber::with_default(Registry::default().with(filter).with(recorder), || {
            let heard = || {
                tracing::debug!("round");
                queue.next(clock::now()).is_some()
            };
            assert!(!heard());
            settings.debug = true;
            log.set_level(&settings);
            assert!(heard());
            settings.debug = false;
            log.set_level(&settings);
            assert!(!heard());
        });
    }
}
