//! `compute-ha send-sample`: publishes test readings under a name that no real host can have.

use std::time::{Duration, Instant};

use ha_app::sender::{CommandPublishers, Sent};
use ha_app::{ConfigArgs, DaemonError, Stop, output};
use ha_config::Settings;
use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Meter, MeterType, Sample, Volume};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;

/// Prefix of the sender's name. Host names cannot contain `@`, so a test reading is never mistaken for a reading from a
/// real node.
const SENDER_PREFIX: &str = "send-sample@";
/// Maximum number of readings per batch. Any remaining readings are sent in later batches, so none is lost.
const BATCH_MAX: u64 = 64;
/// Interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum `--rate`, in readings per second. In practice, the agent's sending code reaches about a third of this rate.
const RATE_MAX: f64 = 1e6;

/// The arguments of `compute-ha send-sample`.
#[derive(Debug, Clone, clap::Args)]
pub struct SendArgs {
    /// Publisher URL, as in pipeline_ha.yaml: udp://HOST:PORT or notifier://[?topic=TOPIC]. Default: the
    /// UDP port of [collector] on this machine
    #[arg(long, value_name = "URL")]
    publisher: Option<String>,
    /// Number of readings to send
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Maximum readings per second
    #[arg(long, value_name = "N", default_value_t = 100.0, value_parser = parse_rate)]
    rate: f64,
    /// Meter name
    #[arg(long, value_name = "NAME", default_value = "test.sample")]
    meter: String,
    /// Meter type
    #[arg(long = "type", value_enum, default_value_t = MeterType::Gauge)]
    kind: MeterType,
    /// Meter unit
    #[arg(long, default_value = "")]
    unit: String,
    /// Sample value
    #[arg(long, value_name = "NUMBER", default_value = "1", allow_hyphen_values = true, value_parser = parse_volume)]
    volume: Volume,
    /// Resource ID. Default: send-sample@HOST
    #[arg(long, value_name = "ID")]
    resource: Option<String>,
    /// Resource metadata entry; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_metadata_entry)]
    metadata: Vec<(String, String)>,
}

/// Sends the readings and prints a summary. Succeeds if all readings were sent and, if a broker is used, confirmed.
pub fn run(args: &ConfigArgs, send: &SendArgs) -> Result<(), DaemonError> {
    let local_url_options = "";
    super::run_sender(
        args,
        send.publisher.as_slice(),
        local_url_options,
        |settings, _signing, publishers, stop| Ok(send_all(send, settings, publishers, stop)),
    )
}

/// Sends the readings and waits for their delivery. Returns a summary line and the delivery statistics.
fn send_all(
    args: &SendArgs,
    settings: &Settings,
    mut publishers: CommandPublishers,
    stop: &Stop,
) -> (String, Sent) {
    let sender_name = format!("{SENDER_PREFIX}{}", settings.host);
    // The epoch identifies this run to the collector.
    let epoch = clock::utc().unix_millis();
    let emitter = Emitter::new(&sender_name, epoch, Metadata::new());

    let started = clock::now();
    let submitted = submit_at_rate(args, started, stop, |batch_size| {
        let batch = build_batch(args, &sender_name, &emitter, batch_size);
        publishers.send(&batch, stop);
    });
    let path = publishers.path().to_owned();
    let statistics = publishers.finish();
    let elapsed = clock::now() - started;

    // The lower bound avoids a division by zero.
    let rate = statistics.sent as f64 / elapsed.as_secs_f64().max(1e-6);
    let delivery = if path.starts_with("udp") {
        "sent (UDP does not confirm delivery)"
    } else {
        "confirmed by the broker"
    };
    let Sent {
        sent,
        messages,
        bytes,
        ..
    } = statistics;
    let summary = format!(
        "{sent} of {submitted} readings of {} by {sender_name}, epoch {}, to {path}: {delivery}; {messages} \
         messages, {bytes} bytes, {rate:.0} readings per second",
        args.meter,
        emitter.epoch()
    );
    (summary, statistics)
}

/// Calls `submit_batch` with the size of each batch as it becomes due, until `--count` is reached or the command is
/// interrupted. Returns the number of readings submitted.
fn submit_at_rate(
    args: &SendArgs,
    started: Instant,
    stop: &Stop,
    mut submit_batch: impl FnMut(u64),
) -> u64 {
    let mut submitted = 0;
    let mut last_progress = started;
    while submitted < args.count {
        let due = readings_due(args.rate, clock::now() - started).min(args.count);
        let batch_size = due.saturating_sub(submitted).min(BATCH_MAX);
        if batch_size > 0 {
            submit_batch(batch_size);
            submitted += batch_size;
        }
        if clock::now() - last_progress >= PROGRESS_INTERVAL {
            last_progress = clock::now();
            output::progress(&format!("{submitted} of {} readings", args.count));
        }
        let is_interrupted = stop.wait_until(started + next_due(args.rate, submitted));
        if is_interrupted {
            break;
        }
    }
    // An empty text clears the progress line.
    output::progress("");
    submitted
}

/// Builds `count` readings, which are samples with the sender's name and consecutive sequence numbers.
fn build_batch(args: &SendArgs, sender_name: &str, emitter: &Emitter, count: u64) -> Batch {
    let interval = Duration::from_secs_f64(1.0 / args.rate);
    let samples = (0..count).map(|_| build_sample(args, sender_name));
    super::emit_batch(emitter, interval, samples.collect())
}

fn build_sample(args: &SendArgs, sender_name: &str) -> Sample {
    let meter = Meter {
        name: args.meter.clone().into(),
        kind: args.kind,
        unit: args.unit.clone().into(),
    };
    let resource = args.resource.as_deref().unwrap_or(sender_name);
    let metadata = args
        .metadata
        .iter()
        .map(|(key, value)| (key.clone(), value.clone().into()))
        .collect();
    Sample::new(meter, args.volume, resource, clock::utc(), metadata)
}

/// Returns how many readings are due after `elapsed`. The first is due immediately.
fn readings_due(rate: f64, elapsed: Duration) -> u64 {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The cast saturates.
    let due = (elapsed.as_secs_f64() * rate) as u64;
    due.saturating_add(1)
}

/// Returns when the next reading is due, relative to the start, after `submitted` readings were submitted.
fn next_due(rate: f64, submitted: u64) -> Duration {
    // `Duration::MAX` itself would overflow when it is added to the start time.
    let practically_never = Duration::MAX / 4;
    Duration::try_from_secs_f64(submitted as f64 / rate).unwrap_or(practically_never)
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate: Option<f64> = text.parse().ok();
    rate.filter(|rate| (1e-3..=RATE_MAX).contains(rate))
        .ok_or_else(|| format!("expected 0.001 to {RATE_MAX} readings per second"))
}

fn parse_volume(text: &str) -> Result<Volume, String> {
    if let Ok(whole) = text.parse() {
        return Ok(Volume::Int(whole));
    }
    let number = text.parse().ok().and_then(Volume::measured);
    number.ok_or_else(|| "expected a number".to_owned())
}

fn parse_metadata_entry(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_are_due_at_the_requested_rate() {
        let ms = Duration::from_millis;
        for (rate, elapsed, expected) in [
            (10.0, ms(0), 1),
            (10.0, ms(99), 1),
            (10.0, ms(100), 2),
            (0.5, ms(1999), 1),
            (0.5, ms(2000), 2),
            (RATE_MAX, ms(1000), 1_000_001),
        ] {
            assert_eq!(readings_due(rate, elapsed), expected, "{rate} {elapsed:?}");
            let next = next_due(rate, expected);
            assert!(next > elapsed, "{rate} {elapsed:?}");
            assert!(
                readings_due(rate, next + ms(1)) > expected,
                "{rate} {elapsed:?}"
            );
        }
    }

    #[test]
    fn volume_rate_and_metadata_arguments_are_validated() {
        assert_eq!(parse_volume("-3"), Ok(Volume::Int(-3)));
        assert_eq!(parse_volume("0.1234567"), Ok(Volume::Float(0.123_457)));
        assert!(
            parse_volume("NaN").is_err()
                && parse_volume("inf").is_err()
                && parse_volume("x").is_err()
        );
        assert!(
            parse_rate("0").is_err() && parse_rate("1e7").is_err() && parse_rate("0.5") == Ok(0.5)
        );
        assert_eq!(
            parse_metadata_entry("a=b=c"),
            Ok(("a".to_owned(), "b=c".to_owned()))
        );
        assert!(parse_metadata_entry("=b").is_err() && parse_metadata_entry("a").is_err());
    }
}
