//! Implements `ceilometer-polling-ha --once`: runs every pollster once, prints the samples and optionally publishes them.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde::Serialize;

use super::privileges::RawSockets;
use super::state;
use super::task::wants;
use super::{context, plan, signing, wanted};
use crate::clock;
use crate::config::{Purpose, Settings};
use crate::model::{Sample, Value, meters};
use crate::pipeline::{Emitter, tags};
use crate::pollsters::storage::{SharedMemory, StoragePollster, VERDICT, names};
use crate::program::format::{Format, answer};
use crate::program::reload::Reader;
use crate::program::sender::Sending;
use crate::program::workers::{begin, within};
use crate::program::{
    ConfigArgs, Configuration, DaemonError, Stop, instance_lock, logging, process, secret, signals,
};
use crate::publisher::queue::Batch;

/// The longest that a round is waited for, however long its interval is; one that takes longer is shown as
/// unfinished.
const ROUND_LIMIT: Duration = Duration::from_secs(60);
/// The shortest: what a slow machine may need for a round of a fast source.
const ROUND_LEAST: Duration = Duration::from_secs(10);
/// How long names of gateways may take to be resolved before the round.
const NAMES_LIMIT: Duration = Duration::from_secs(5);
/// How often it is looked whether somebody ended it.
const LOOK: Duration = Duration::from_millis(100);

/// What came of it all.
#[derive(Debug, Serialize)]
struct Report {
    host: String,
    rounds: Vec<RoundReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    published: Vec<Published>,
}

/// One round of one pollster.
#[derive(Debug, Default, Serialize)]
struct RoundReport {
    source: String,
    pollster: String,
    outcome: Outcome,
    seconds: Option<f64>,
    readings: Vec<Shown>,
    /// What an agent would have logged meanwhile, such as why it could not look.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log: Vec<String>,
    #[serde(skip)]
    interval: Duration,
    #[serde(skip)]
    samples: Vec<Sample>,
}

/// What a round came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// It has readings.
    Read,
    /// It could look and has nothing to say yet, or there is nothing to look at.
    Nothing,
    /// It could not look.
    Failed,
    /// It didn't come back in time.
    #[default]
    Unfinished,
}

/// One reading.
#[derive(Debug, Serialize)]
struct Shown {
    meter: String,
    resource_id: String,
    volume: f64,
    unit: String,
    /// Why there is no other reading, of a `pollster.failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// Why a service or path probe failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// What became of the readings on one path.
#[derive(Debug, Serialize)]
struct Published {
    path: String,
    sent: usize,
    failed: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<String>,
}

/// Looks once.
pub fn run(args: &ConfigArgs, publishes: bool, format: Format) -> Result<(), DaemonError> {
    // As an agent does, so that a round here can do what one there can, and no more. There is no log.
    RawSockets::give_up();
    let configuration = Reader::new(args, Purpose::Agent).read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return plan::print(&settings, &configuration.pipeline, &configuration.options);
    }
    process::keep_files_private();
    let (epoch, memory) = match publishes {
        true => {
            // An agent's life, which raises the epoch; nobody else may live it.
            instance_lock::claim(&settings.state_path, instance_lock::Role::Agent)?;
            let tolerance = settings.collector.trust.clock_tolerance;
            let start = state::start(&settings.state_path, tolerance);
            (start.epoch, start.memory)
        }
        // Beside an agent that runs nothing is written.
        false => (
            clock::utc().unix_millis(),
            state::peek(&settings.state_path),
        ),
    };
    let runtime = signals::runtime()?;
    let stop = signals::stop_at_end(&runtime)?;
    resolve(&settings, &memory);
    let rounds = look(&configuration, &memory, &stop)?;
    let mut report = Report {
        host: settings.host.clone(),
        rounds,
        published: Vec::new(),
    };
    if publishes {
        report.published = publish(&configuration, epoch, &report.rounds, &stop)?;
    }
    runtime.shutdown_background();
    answer(format, &report, |_| report.table())?;
    report.verdict()
}

/// Gateways that are configured by name need an address before the round.
pub(crate) fn resolve(settings: &Settings, memory: &SharedMemory) {
    let names = names::names_in(&settings.compute.storage_server_address);
    let memory = memory.clone();
    // A name that isn't resolved by then has none, which the round says.
    let _ = within("names", NAMES_LIMIT, move || {
        names::refresh(&names, &memory)
    });
}

/// Every pollster of every source at once, as in an agent.
fn look(
    configuration: &Configuration,
    memory: &SharedMemory,
    stop: &Stop,
) -> Result<Vec<RoundReport>, DaemonError> {
    let (mut asked, mut limit) = (Vec::new(), ROUND_LEAST);
    for (source, pollster) in wanted(configuration) {
        limit = limit.max(source.interval);
        let context = context(configuration, source, memory, stop);
        let mut built = match pollster.name() {
            VERDICT => {
                let probes = &configuration.storage_probes;
                Box::new(StoragePollster::with_probes(&context, probes).one_shot())
            }
            _ => pollster.build(&context),
        };
        let meters = source.meters.clone();
        let answer = begin("poll", move || {
            let begun = clock::now();
            let (mut samples, log) = logging::listen(|| built.poll(begun));
            let took = clock::now() - begun;
            samples.retain(|sample| wants(&meters, sample));
            RoundReport::of(samples, took, log)
        });
        let failed = |error| DaemonError::failed("starting a polling thread", error);
        asked.push((source, pollster, answer.map_err(failed)?));
    }
    let deadline = clock::now() + limit.min(ROUND_LIMIT);
    let looked = asked
        .into_iter()
        .map(|(source, pollster, answer)| RoundReport {
            source: source.name.clone(),
            pollster: pollster.name().to_owned(),
            interval: pollster.interval(source),
            ..wait(&answer, deadline, stop).unwrap_or_default()
        });
    Ok(looked.collect())
}

fn wait(answer: &Receiver<RoundReport>, deadline: Instant, stop: &Stop) -> Option<RoundReport> {
    loop {
        match answer.recv_timeout(LOOK) {
            Err(RecvTimeoutError::Timeout) if !stop.is_set() && clock::now() < deadline => {}
            answer => return answer.ok(),
        }
    }
}

impl RoundReport {
    fn of(samples: Vec<Sample>, took: Duration, log: Vec<String>) -> Self {
        let has_failed = |sample: &Sample| sample.meter == meters::POLLSTER_FAILED;
        RoundReport {
            outcome: match (samples.is_empty(), samples.iter().any(has_failed)) {
                (true, _) => Outcome::Nothing,
                (false, true) => Outcome::Failed,
                (false, false) => Outcome::Read,
            },
            seconds: Some(took.as_secs_f64()),
            readings: samples.iter().map(Shown::of).collect(),
            log,
            samples,
            ..RoundReport::default()
        }
    }

    fn words(&self) -> &'static str {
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

impl Shown {
    fn of(sample: &Sample) -> Self {
        let reason = (sample.meter == meters::POLLSTER_FAILED)
            .then(|| sample.metadata.get("reason").and_then(Value::as_str))
            .flatten();
        let error = sample.metadata.get("error").and_then(Value::as_str);
        Shown {
            meter: sample.meter.name.to_string(),
            resource_id: sample.resource_id.clone(),
            volume: sample.volume.as_f64(),
            unit: sample.meter.unit.to_string(),
            reason: reason.map(str::to_owned),
            error: error.map(str::to_owned),
        }
    }
}

/// Sends what was read, numbered as an agent numbers it, to every publisher that its sources name.
fn publish(
    configuration: &Configuration,
    epoch: u64,
    rounds: &[RoundReport],
    stop: &Stop,
) -> Result<Vec<Published>, DaemonError> {
    let settings = &configuration.settings;
    let secret = secret::telemetry_secret(settings)?;
    let emitter = Emitter::new(&settings.host, epoch, tags(&settings.compute));
    let mut ways: Vec<(&String, Sending)> = Vec::new();
    for sink in &configuration.pipeline.sinks {
        for publisher in &sink.publishers {
            let sending = Sending::start(
                std::slice::from_ref(publisher),
                settings,
                signing(configuration, &secret),
            )?;
            ways.push((&sink.name, sending));
        }
    }
    let sources = &configuration.pipeline.sources;
    for round in rounds.iter().filter(|round| !round.samples.is_empty()) {
        let Some(source) = sources.iter().find(|source| source.name == round.source) else {
            continue;
        };
        let is_its = |way: &&mut (&String, Sending)| source.sinks.contains(way.0);
        emitter.emit(round.interval, round.samples.clone(), |readings| {
            let batch = Batch::from(readings);
            for (_, way) in ways.iter_mut().filter(is_its) {
                way.send(&batch, stop);
            }
        });
    }
    let finished = ways.into_iter().map(|(_, way)| {
        let path = way.path().to_owned();
        let sent = way.finish();
        Published {
            path,
            sent: sent.sent,
            failed: sent.failed(),
            trouble: sent.trouble,
        }
    });
    Ok(finished.collect())
}

impl Report {
    fn table(&self) -> String {
        let mut text = String::new();
        for round in &self.rounds {
            let took = round
                .seconds
                .map_or("-".to_owned(), |took| format!("{took:.3} s"));
            let (source, pollster) = (&round.source, &round.pollster);
            let line = format!("{source} / {pollster}  {took}  {}", round.words());
            let _ = writeln!(text, "{}", line.trim_end());
            for shown in &round.readings {
                let volume = format!("{} {}", shown.volume, shown.unit);
                let (meter, volume) = (&shown.meter, volume.trim_end());
                let reason = [&shown.reason, &shown.error].into_iter().flatten();
                let reason = Vec::from_iter(reason.map(String::as_str)).join(": ");
                let line = format!("{meter} = {volume}  {}  {reason}", shown.resource_id);
                let _ = writeln!(text, "    {}", line.trim_end());
            }
            for line in &round.log {
                let _ = writeln!(text, "    log: {line}");
            }
        }
        for way in &self.published {
            let (path, sent, failed) = (&way.path, way.sent, way.failed);
            let trouble = way.trouble.iter().map(|trouble| format!(": {trouble}"));
            let trouble: String = trouble.collect();
            let _ = writeln!(text, "{path}: {sent} sent, {failed} failed{trouble}");
        }
        text
    }

    /// An error if somebody could not look, or something wasn't sent.
    fn verdict(&self) -> Result<(), DaemonError> {
        let is_bad =
            |round: &&RoundReport| matches!(round.outcome, Outcome::Failed | Outcome::Unfinished);
        let bad = self.rounds.iter().filter(is_bad);
        let bad = Vec::from_iter(bad.map(|round| round.pollster.as_str())).join(", ");
        if !bad.is_empty() {
            let why = format!("these pollsters failed or timed out: {bad}");
            return Err(DaemonError::failed("polling", why));
        }
        match self.published.iter().map(|way| way.failed).sum() {
            0_usize => Ok(()),
            unsent => {
                let why = format!("{unsent} readings were not sent");
                Err(DaemonError::failed("publishing", why))
            }
        }
    }
}
