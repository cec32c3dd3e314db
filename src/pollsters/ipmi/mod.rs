//! Polls the local BMC for chassis power and sensors with ipmitool.
//!
//! ipmitool keeps the agent's privileges, because the IPMI device belongs to root; the other limits of
//! [`exec`](super::exec) apply. A node without a BMC or its driver produces no samples and no failure.

mod read;

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use self::read::Sensor;
use super::exec::{self, CommandEnd, CommandLimits, CommandOrder, CommandReport, log};
use super::{Context, Pollster, failed};
use crate::clock;
use crate::config::IpmiSettings;
use crate::model::{FailReason, Sample, UtcTime, metadata, meters};

/// The name under which it fails.
pub const NAME: &str = "hardware.ipmi";

/// What ipmitool may print in one run: a thousand sensors are 60 KB; with more it is killed.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// What ipmitool may allocate. It needs ten; with less than it wants it fails.
const MEMORY_BYTES_MAX: u64 = 256 << 20;

/// The devices at which ipmitool finds the kernel's driver.
const DEVICES: [&str; 3] = ["/dev/ipmi0", "/dev/ipmi/0", "/dev/ipmidev/0"];
/// What ipmitool says if it finds none of them.
const NO_DEVICE: &str = "Could not open device";

/// Asks one BMC.
pub struct Ipmi {
    host: String,
    settings: IpmiSettings,
    time: Duration,
    ending: Arc<AtomicBool>,
    /// How the last round failed, so that the log hears of each failure once.
    last: Option<FailReason>,
}

/// Why there is no answer, or None if the agent ends; and what ipmitool said to it.
type IpmiFailure = (Option<FailReason>, String);

impl Ipmi {
    /// A pollster of this node's BMC.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.ipmi;
        Ipmi {
            host: context.settings.host.clone(),
            settings: settings.clone(),
            time: settings.timeout.min(context.interval),
            ending: Arc::clone(&context.ending),
            last: None,
        }
    }

    /// Both questions; the second has what time the first left. What was found out before something
    /// failed is kept.
    fn ask(&mut self, deadline: Instant, samples: &mut Vec<Sample>) -> Result<(), IpmiFailure> {
        let power = self.ipmitool(&["chassis", "power", "status"], deadline);
        let is_on = answer(&power, read::power)?;
        let now = clock::utc();
        let meter = meters::IPMI_CHASSIS_POWER;
        samples.push(Sample::of_host(meter, is_on.into(), &self.host, now));
        let sensors = self.ipmitool(&["sdr", "elist", "full"], deadline);
        let list = answer(&sensors, read::sensors)?;
        let now = clock::utc();
        let measured = list.measured.into_iter();
        samples.extend(measured.map(|sensor| self.sensor(sensor, now)));
        tracing::debug!(left_out = ?list.left_out, "read the BMC sensors");
        Ok(())
    }

    fn ipmitool(&self, words: &[&str], deadline: Instant) -> CommandReport {
        let order = CommandOrder {
            command: &self.settings.command,
            more: words,
            user: None,
            limits: CommandLimits {
                time: deadline.saturating_duration_since(clock::now()),
                output_bytes: OUTPUT_BYTES_MAX,
                memory_bytes: MEMORY_BYTES_MAX,
            },
        };
        exec::run(&order, &self.ending)
    }

    fn sensor(&self, sensor: Sensor, timestamp: UtcTime) -> Sample {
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
        let asked = self.ask(clock::now() + self.time, &mut samples);
        let (failure, errors) = asked.err().unwrap_or_default();
        if is_absent(&errors) {
            static SAID: Once = Once::new();
            SAID.call_once(|| {
                tracing::info!(
                    errors,
                    "no BMC found on this node; IPMI meters are not reported"
                );
            });
            return samples;
        }
        log::said(NAME, &errors, failure, self.last);
        self.last = failure;
        samples.extend(failure.map(|reason| failed(&self.host, NAME, reason, clock::utc())));
        samples
    }
}

/// What a report says. An answer counts even if ipmitool ends with an error behind it: many BMCs deny
/// one sensor of a hundred.
fn answer<T>(report: &CommandReport, read: impl Fn(&str) -> Option<T>) -> Result<T, IpmiFailure> {
    let failure = match report.end {
        CommandEnd::Exited(status) => match read(&String::from_utf8_lossy(&report.output)) {
            Some(found) if status == 0 || !report.output.is_empty() => return Ok(found),
            _ if status != 0 => Some(FailReason::BmcSilent),
            _ => Some(FailReason::PluginGarbage),
        },
        CommandEnd::TimedOut => Some(FailReason::BmcSilent),
        other => other.failure(),
    };
    Err((failure, report.errors.clone()))
}

/// Whether there is no device at all; one that is there and can't be opened is a failure.
fn is_absent(errors: &str) -> bool {
    errors.contains(NO_DEVICE) && !DEVICES.iter().any(|device| Path::new(device).exists())
}
