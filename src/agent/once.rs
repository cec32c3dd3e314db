//! Implements `ceilometer-polling-ha --once`: runs every pollster once, and prints or also publishes the samples.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ha_app::format::{Format, print_result};
use ha_app::sender::CommandPublishers;
use ha_app::workers::{begin as run_in_background, within as run_with_timeout};
use ha_app::{
    ConfigArgs, Configuration, DaemonError, Stop, instance_lock, logging, process, secret, signals,
};
use ha_config::Settings;
use ha_config::pipeline::{Emitter, Source, tags};
use ha_model::{Sample, Secret, Value, meters};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;
use serde::Serialize;

use super::privileges::RawSockets;
use super::state;
use super::task::wants;
use super::{context, plan, signing, wanted};
use crate::pollsters::PollsterEntry;
use crate::pollsters::storage::{StoragePollster, VERDICT as STORAGE_POLLSTER, names};
use crate::pollsters::storage_memory::SharedMemory;

/// Maximum time to wait for a polling round, regardless of the source's interval. A slower round is reported as
/// unfinished.
const ROUND_LIMIT: Duration = Duration::from_secs(60);
/// Minimum wait for a round: a slow machine may need this long even for a source with a short interval.
const ROUND_WAIT_MIN: Duration = Duration::from_secs(10);
/// Timeout for resolving gateway host names before the round.
const NAMES_LIMIT: Duration = Duration::from_secs(5);
/// Interval between checks for a termination signal.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a `--once` run.
#[derive(Debug, Serialize)]
struct Report {
    host: String,
    rounds: Vec<RoundReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    published: Vec<Published>,
}

/// The result of one round of one pollster.
#[derive(Debug, Default, Serialize)]
struct RoundReport {
    source: String,
    pollster: String,
    outcome: Outcome,
    seconds: Option<f64>,
    readings: Vec<ReadingReport>,
    /// Messages that the daemon would have logged during the round, such as the cause of a polling failure.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log: Vec<String>,
    #[serde(skip)]
    interval: Duration,
    #[serde(skip)]
    samples: Vec<Sample>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// The round produced readings.
    Read,
    /// Polling succeeded, but there are no samples yet or no resources to poll.
    Nothing,
    /// Polling failed.
    Failed,
    /// The round timed out.
    #[default]
    Unfinished,
}

/// One reading, as printed.
#[derive(Debug, Serialize)]
struct ReadingReport {
    meter: String,
    resource_id: String,
    volume: f64,
    unit: String,
    /// The failure reason of a `pollster.failed` sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// Why a service or path probe failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Delivery results of one publisher.
#[derive(Debug, Serialize)]
struct Published {
    path: String,
    sent: usize,
    failed: usize,
    /// The publisher's last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<String>,
}

/// Runs every pollster once and prints the results. With `publishes`, also publishes the readings.
pub fn run(args: &ConfigArgs, publishes: bool, format: Format) -> Result<(), DaemonError> {
    // Drop privileges as the daemon does, so that polling has the same permissions. The outcome is not logged.
    RawSockets::give_up();
    let configuration = super::discovery::with_current_services(&super::reader(args).read()?);
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return plan::print(&settings, &configuration.pipeline, &configuration.options);
    }
    process::keep_files_private();
    let (epoch, memory) = load_state(&settings, publishes)?;
    let runtime = signals::runtime()?;
    let stop = signals::stop_on_signal(&runtime)?;
    resolve_gateway_names(&settings, &memory);
    let rounds = poll_all(&configuration, &memory, &stop)?;
    let mut report = Report {
        host: settings.host.clone(),
        rounds,
        published: Vec::new(),
    };
    if publishes {
        report.published = publish(&configuration, epoch, &report.rounds, &stop)?;
    }
    runtime.shutdown_background();
    print_result(format, &report, |_| report.table())?;
    report.check_success()
}

/// Returns the epoch, which identifies one run of the agent in its readings, and the agent's saved state.
fn load_state(settings: &Settings, publishes: bool) -> Result<(u64, SharedMemory), DaemonError> {
    if !publishes {
        // An agent may be running, so only read its state file.
        let unused_epoch = clock::utc().unix_millis();
        return Ok((unused_epoch, state::peek(&settings.state_path)));
    }
    // Publishing counts as a run of the agent, so take the lock that keeps two agents from running at once.
    instance_lock::claim(&settings.state_path, instance_lock::Role::Agent)?;
    let tolerance = settings.collector.trust.clock_tolerance;
    let start = state::start(&settings.state_path, tolerance);
    Ok((start.epoch, start.memory))
}

/// Resolves the gateways that are configured by host name, which must be done before polling.
pub(crate) fn resolve_gateway_names(settings: &Settings, memory: &SharedMemory) {
    let names = names::names_in(&settings.compute.storage_server_address);
    let memory = memory.clone();
    // If resolving a name times out, the gateway has no address, and the polling round reports that failure.
    let _ = run_with_timeout("names", NAMES_LIMIT, move || {
        names::refresh(&names, &memory)
    });
}

/// Runs all pollsters of all sources concurrently, as the daemon does.
fn poll_all(
    configuration: &Configuration,
    memory: &SharedMemory,
    stop: &Stop,
) -> Result<Vec<RoundReport>, DaemonError> {
    let mut pending = Vec::new();
    let mut timeout = ROUND_WAIT_MIN;
    for (source, pollster) in wanted(configuration) {
        // A round may block for up to its source's interval, so wait as long as the longest interval.
        timeout = timeout.max(source.interval);
        let report_receiver = start_round(configuration, source, pollster, memory, stop)?;
        pending.push((source, pollster, report_receiver));
    }
    let deadline = clock::now() + timeout.min(ROUND_LIMIT);
    let mut reports = Vec::new();
    for (source, pollster, report_receiver) in pending {
        // The default report has the outcome `Unfinished`.
        let report = wait_for_report(&report_receiver, deadline, stop).unwrap_or_default();
        reports.push(RoundReport {
            source: source.name.clone(),
            pollster: pollster.name().to_owned(),
            interval: pollster.interval(source),
            ..report
        });
    }
    Ok(reports)
}

/// Builds a pollster and runs one round of it on a new thread. Returns the channel on which its report arrives.
fn start_round(
    configuration: &Configuration,
    source: &Source,
    entry: PollsterEntry<'_>,
    memory: &SharedMemory,
    stop: &Stop,
) -> Result<Receiver<RoundReport>, DaemonError> {
    let context = context(configuration, source, memory, stop);
    // A single round has no earlier probe results, so the storage pollster must wait for its services and paths.
    let mut pollster = match entry.name() {
        STORAGE_POLLSTER => Box::new(StoragePollster::new(&context).one_shot()),
        _ => entry.build(&context),
    };
    let selected_meters = source.meters.clone();
    let spawned = run_in_background("poll", move || {
        let started = clock::now();
        let (mut samples, log) = logging::capture_logs(|| pollster.poll(started));
        let took = clock::now() - started;
        samples.retain(|sample| wants(&selected_meters, sample));
        RoundReport::from_samples(samples, took, log)
    });
    spawned.map_err(|error| DaemonError::failed("starting a polling thread", error))
}

/// Waits for a round's report. Returns `None` at the deadline or after a termination signal.
fn wait_for_report(
    receiver: &Receiver<RoundReport>,
    deadline: Instant,
    stop: &Stop,
) -> Option<RoundReport> {
    loop {
        match receiver.recv_timeout(STOP_CHECK_INTERVAL) {
            Ok(report) => return Some(report),
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(RecvTimeoutError::Timeout) => {}
        }
        if stop.is_set() || clock::now() >= deadline {
            return None;
        }
    }
}

impl RoundReport {
    fn from_samples(samples: Vec<Sample>, took: Duration, log: Vec<String>) -> Self {
        let has_failed = |sample: &Sample| sample.meter == meters::POLLSTER_FAILED;
        let outcome = if samples.is_empty() {
            Outcome::Nothing
        } else if samples.iter().any(has_failed) {
            Outcome::Failed
        } else {
            Outcome::Read
        };
        RoundReport {
            outcome,
            seconds: Some(took.as_secs_f64()),
            readings: samples.iter().map(ReadingReport::from_sample).collect(),
            log,
            samples,
            ..RoundReport::default()
        }
    }

    fn status_text(&self) -> &'static str {
        match self.outcome {
            Outcome::Read => "",
            Outcome::Nothing => {
                "no samples yet: needs a second poll, is waiting for a reply, or has no resources"
            }
            Outcome::Failed => "polling failed",
            Outcome::Unfinished => "timed out",
        }
    }
}

impl ReadingReport {
    fn from_sample(sample: &Sample) -> Self {
        let reason = if sample.meter == meters::POLLSTER_FAILED {
            sample.metadata.get("reason").and_then(Value::as_str)
        } else {
            None
        };
        let error = sample.metadata.get("error").and_then(Value::as_str);
        ReadingReport {
            meter: sample.meter.name.to_string(),
            resource_id: sample.resource_id.clone(),
            volume: sample.volume.as_f64(),
            unit: sample.meter.unit.to_string(),
            reason: reason.map(str::to_owned),
            error: error.map(str::to_owned),
        }
    }

    /// Formats the reading as a line of the table.
    fn line(&self) -> String {
        let ReadingReport {
            meter, resource_id, ..
        } = self;
        let volume = format!("{} {}", self.volume, self.unit);
        let cause = match (&self.reason, &self.error) {
            (Some(reason), Some(error)) => format!("{reason}: {error}"),
            (Some(cause), None) | (None, Some(cause)) => cause.clone(),
            (None, None) => String::new(),
        };
        format!("{meter} = {}  {resource_id}  {cause}", volume.trim_end())
    }
}

/// Numbers the readings as the daemon does, and sends them to every publisher of their source.
fn publish(
    configuration: &Configuration,
    epoch: u64,
    rounds: &[RoundReport],
    stop: &Stop,
) -> Result<Vec<Published>, DaemonError> {
    let settings = &configuration.settings;
    let secret = secret::telemetry_secret(settings)?;
    let emitter = Emitter::new(&settings.host, epoch, tags(&settings.compute));
    let mut senders = start_senders(configuration, &secret)?;

    let sources = &configuration.pipeline.sources;
    for round in rounds.iter().filter(|round| !round.samples.is_empty()) {
        let Some(source) = sources.iter().find(|source| source.name == round.source) else {
            continue;
        };

        emitter.emit(round.interval, round.samples.clone(), |readings| {
            let batch = Batch::from(readings);
            for SinkSender { sink, sender } in &mut senders {
                if source.sinks.contains(sink) {
                    sender.send(&batch, stop);
                }
            }
        });
    }
    Ok(senders.into_iter().map(SinkSender::finish).collect())
}

/// Starts a sender for each publisher of each sink.
fn start_senders(
    configuration: &Configuration,
    secret: &Secret,
) -> Result<Vec<SinkSender>, DaemonError> {
    let mut senders = Vec::new();
    for sink in &configuration.pipeline.sinks {
        for publisher in &sink.publishers {
            let sender = CommandPublishers::start(
                std::slice::from_ref(publisher),
                &configuration.settings,
                signing(configuration, secret),
            )?;
            senders.push(SinkSender {
                sink: sink.name.clone(),
                sender,
            });
        }
    }
    Ok(senders)
}

/// One running publisher, and the name of its sink.
struct SinkSender {
    sink: String,
    sender: CommandPublishers,
}

impl SinkSender {
    /// Stops the publisher, and returns its delivery results.
    fn finish(self) -> Published {
        let path = self.sender.path().to_owned();
        let totals = self.sender.finish();
        Published {
            path,
            sent: totals.sent,
            failed: totals.failed(),
            trouble: totals.last_error,
        }
    }
}

impl Report {
    fn table(&self) -> String {
        let mut text = String::new();
        for round in &self.rounds {
            let took = round
                .seconds
                .map_or("-".to_owned(), |took| format!("{took:.3} s"));
            let RoundReport {
                source, pollster, ..
            } = round;
            let line = format!("{source} / {pollster}  {took}  {}", round.status_text());
            let _ = writeln!(text, "{}", line.trim_end());
            for reading in &round.readings {
                let _ = writeln!(text, "    {}", reading.line().trim_end());
            }
            for line in &round.log {
                let _ = writeln!(text, "    log: {line}");
            }
        }
        for Published {
            path,
            sent,
            failed,
            trouble,
        } in &self.published
        {
            let trouble = match trouble {
                Some(trouble) => format!(": {trouble}"),
                None => String::new(),
            };
            let _ = writeln!(text, "{path}: {sent} sent, {failed} failed{trouble}");
        }
        text
    }

    /// Returns an error if a pollster failed or timed out, or if a reading was not sent.
    fn check_success(&self) -> Result<(), DaemonError> {
        let failed_pollsters: Vec<&str> = self
            .rounds
            .iter()
            .filter(|round| matches!(round.outcome, Outcome::Failed | Outcome::Unfinished))
            .map(|round| round.pollster.as_str())
            .collect();
        if !failed_pollsters.is_empty() {
            let names = failed_pollsters.join(", ");
            let why = format!("these pollsters failed or timed out: {names}");
            return Err(DaemonError::failed("polling", why));
        }
        let unsent: usize = self.published.iter().map(|sender| sender.failed).sum();
        if unsent > 0 {
            let why = format!("{unsent} readings were not sent");
            return Err(DaemonError::failed("publishing", why));
        }
        Ok(())
    }
}
