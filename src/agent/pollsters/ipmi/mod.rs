//! Polls the local BMC for chassis power and sensors with ipmitool.
//!
//! ipmitool keeps the agent's privileges, because the IPMI device belongs to root; the other limits of
//! [`exec`](super::exec) apply. A node without a BMC or its driver produces no samples and no failure.

mod read;

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use ha_config::IpmiSettings;
use ha_model::{FailReason, Sample, UtcTime, metadata, meters};
use ha_support::clock;

use self::read::Sensor;
use super::exec::{self, CommandEnd, CommandLimits, CommandOrder, CommandReport, log};
use super::{Context, Pollster, failed};

/// The pollster's name, also used in `pollster.failed`.
pub const NAME: &str = "hardware.ipmi";

/// Maximum output of one ipmitool run; beyond it, ipmitool is killed. A thousand sensors produce 60 KB.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Address space limit for ipmitool, which needs about 10 MB and fails if it hits the limit.
const MEMORY_BYTES_MAX: u64 = 256 << 20;

/// The device paths at which ipmitool looks for the kernel driver.
const DEVICES: [&str; 3] = ["/dev/ipmi0", "/dev/ipmi/0", "/dev/ipmidev/0"];
/// ipmitool's error message when it cannot open any of [`DEVICES`].
const NO_DEVICE: &str = "Could not open device";

/// Polls the local BMC.
pub struct Ipmi {
    host: String,
    settings: IpmiSettings,
    /// The time limit for both ipmitool runs of a round together.
    timeout: Duration,
    /// Set when the agent shuts down.
    ending: Arc<AtomicBool>,
    /// The previous round's failure, so that each failure is logged only once.
    last_failure: Option<FailReason>,
}

/// An ipmitool run that gave no usable output.
struct IpmiFailure {
    /// `None` if ipmitool was killed because the agent is shutting down.
    reason: Option<FailReason>,
    stderr: String,
}

impl Ipmi {
    /// Creates a pollster for this node's BMC.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.ipmi;
        Ipmi {
            host: context.settings.host.clone(),
            settings: settings.clone(),
            timeout: settings.timeout.min(context.interval),
            ending: Arc::clone(&context.ending),
            last_failure: None,
        }
    }

    /// Queries chassis power and then the sensors, under one shared deadline. Samples collected before a failure are
    /// kept.
    fn query(&mut self, deadline: Instant, samples: &mut Vec<Sample>) -> Result<(), IpmiFailure> {
        let power_output = self.run_ipmitool(&["chassis", "power", "status"], deadline);
        let is_on = parse_report(&power_output, read::power)?;
        let now = clock::utc();
        let meter = meters::IPMI_CHASSIS_POWER;
        samples.push(Sample::of_host(meter, is_on.into(), &self.host, now));

        let sensor_output = self.run_ipmitool(&["sdr", "elist", "full"], deadline);
        let sensors = parse_report(&sensor_output, read::sensors)?;
        let now = clock::utc();
        let measured = sensors.measured.into_iter();
        samples.extend(measured.map(|sensor| self.sensor_sample(sensor, now)));
        tracing::debug!(left_out = ?sensors.left_out, "read the BMC sensors");
        Ok(())
    }

    fn run_ipmitool(&self, arguments: &[&str], deadline: Instant) -> CommandReport {
        let order = CommandOrder {
            command: &self.settings.command,
            more: arguments,
            user: None,
            limits: CommandLimits {
                time: deadline.saturating_duration_since(clock::now()),
                output_bytes: OUTPUT_BYTES_MAX,
                memory_bytes: MEMORY_BYTES_MAX,
            },
        };
        exec::run(&order, &self.ending)
    }

    fn sensor_sample(&self, sensor: Sensor, timestamp: UtcTime) -> Sample {
        let resource = format!("{}-{}", self.host, sensor.id);
        let metadata = metadata([
            ("node", self.host.as_str().into()),
            ("sensor", sensor.name.into()),
        ]);
        Sample::new(sensor.meter, sensor.volume, resource, timestamp, metadata)
    }
}

impl Pollster for Ipmi {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let mut samples = Vec::new();
        let result = self.query(clock::now() + self.timeout, &mut samples);
        let (failure, errors) = match result {
            Ok(()) => (None, String::new()),
            Err(IpmiFailure { reason, stderr }) => (reason, stderr),
        };
        if is_device_absent(&errors) {
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| {
                tracing::info!(
                    errors,
                    "no BMC found on this node; IPMI meters are not reported"
                );
            });
            return samples;
        }
        log::log_stderr(NAME, &errors, failure, self.last_failure);
        self.last_failure = failure;
        if let Some(reason) = failure {
            samples.push(failed(&self.host, NAME, reason, clock::utc()));
        }
        samples
    }
}

/// Parses the output of an ipmitool run. Valid output is accepted despite a non-zero exit status, because many BMCs
/// fail on an occasional sensor.
fn parse_report<T>(
    report: &CommandReport,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, IpmiFailure> {
    let failure = |reason| IpmiFailure {
        reason: Some(reason),
        stderr: report.errors.clone(),
    };
    let status = match report.end {
        CommandEnd::Exited(status) => status,
        CommandEnd::TimedOut => return Err(failure(FailReason::BmcSilent)),
        other => {
            return Err(IpmiFailure {
                reason: other.failure(),
                stderr: report.errors.clone(),
            });
        }
    };

    let has_failed = status != 0;
    // Empty output is a valid sensor list, but not if ipmitool has failed.
    if has_failed && report.output.is_empty() {
        return Err(failure(FailReason::BmcSilent));
    }
    match parse(&String::from_utf8_lossy(&report.output)) {
        Some(parsed) => Ok(parsed),
        None if has_failed => Err(failure(FailReason::BmcSilent)),
        None => Err(failure(FailReason::PluginGarbage)),
    }
}

/// Whether the node has no IPMI device. A device that exists but cannot be opened is a failure instead.
fn is_device_absent(errors: &str) -> bool {
    errors.contains(NO_DEVICE) && !DEVICES.iter().any(|device| Path::new(device).exists())
}
