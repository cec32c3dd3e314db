//! Runs the external pollsters configured under `[plugins]`.
//!
//! A plug-in is an executable that prints [`nagios`] or [`json`] output. It runs unprivileged, with the limits of
//! [`exec`](super::exec).

mod item;
mod json;
mod nagios;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use ha_config::{PluginFormat, PluginSpec};
use ha_model::{FailReason, Meter, Sample, UtcTime};
use ha_support::clock;
use ha_support::metrics::metrics;

use self::item::{PluginItem, PluginItems};
use super::exec::{self, CommandEnd, CommandLimits, CommandOrder, CommandReport, log};
use super::{Context, Pollster, failed};

/// Metadata keys that the agent itself may set on any reading.
const OWN_METADATA: [&str; 4] = ["node", "cluster", "interval", "user_metadata"];

metrics! {
    /// Plug-in metrics.
    METRICS:
    REFUSED = Counter::new("ceilometer_ha_plugin_samples_refused_total", &["source", "pollster"],
        "Plug-in samples rejected as invalid");
}

/// The pollster that runs one plug-in.
pub struct Plugin {
    host: String,
    spec: PluginSpec,
    user: String,
    limits: CommandLimits,
    /// The metadata keys that a plug-in may not set: the agent's own keys and the host tags.
    reserved_keys: Vec<String>,
    /// Set when the agent shuts down, which kills a running plug-in.
    is_shutting_down: Arc<AtomicBool>,
    /// The previous round's failure, so that each failure is logged only once.
    last_failure: Option<FailReason>,
    /// The number of rejected samples that are not yet added to the metric.
    unrecorded_rejections: u64,
}

impl Plugin {
    /// Creates the pollster for a configured plug-in.
    pub fn new(spec: &PluginSpec, context: &Context) -> Self {
        let settings = &context.settings.plugins;
        let tags = context.settings.compute.host_tags.iter();
        let agent_keys = OWN_METADATA.into_iter().map(str::to_owned);
        Plugin {
            host: context.settings.host.clone(),
            spec: spec.clone(),
            user: settings.user.clone(),
            limits: CommandLimits {
                time: settings.timeout.min(context.interval),
                // The two options are in KiB and MiB.
                output_bytes: settings.output_max << 10,
                memory_bytes: settings.memory_max << 20,
            },
            reserved_keys: agent_keys.chain(tags.map(|(key, _)| key.clone())).collect(),
            is_shutting_down: Arc::clone(&context.ending),
            last_failure: None,
            unrecorded_rejections: 0,
        }
    }

    /// Parses the result of a run; `None` if the plug-in was killed because the agent is shutting down.
    fn parse_report(&self, report: &CommandReport) -> Option<Result<PluginItems, FailReason>> {
        let name = &self.spec.name;
        let output = &report.output;
        let CommandEnd::Exited(status) = report.end else {
            // The plug-in did not start, crashed or was killed. Only the agent's shutdown is not a failure.
            return report.end.failure().map(Err);
        };
        Some(match self.spec.format {
            PluginFormat::Nagios => Ok(nagios::read(name, status, output)),
            // A script that failed midway may have printed incomplete data.
            PluginFormat::Json if status != 0 => Err(FailReason::PluginCrashed),
            PluginFormat::Json => Ok(json::read(name, output, &self.reserved_keys)),
        })
    }

    /// Converts parsed items into samples. Fails if the plug-in printed only invalid items.
    fn build_samples(
        &self,
        parsed: PluginItems,
        timestamp: UtcTime,
    ) -> Result<Vec<Sample>, FailReason> {
        tracing::debug!(name = self.spec.name, refused = ?parsed.rejections, "parsed plug-in output");
        if parsed.has_only_rejections() {
            return Err(FailReason::PluginGarbage);
        }
        let sample = |item: PluginItem| {
            let mut metadata = item.metadata;
            metadata.insert("node".to_owned(), self.host.as_str().into());
            let meter = Meter {
                name: item.meter.into(),
                kind: item.kind,
                unit: item.unit.into(),
            };
            let resource = item.resource.unwrap_or_else(|| self.host.clone());
            Sample::new(meter, item.volume, resource, timestamp, metadata)
        };
        Ok(parsed.items.into_iter().map(sample).collect())
    }
}

impl Pollster for Plugin {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let order = CommandOrder {
            command: &self.spec.command,
            more: &[],
            user: Some(&self.user),
            limits: self.limits,
        };
        let report = exec::run(&order, &self.is_shutting_down);
        let now = clock::utc();
        let Some(parsed) = self.parse_report(&report) else {
            return Vec::new();
        };
        if let Ok(items) = &parsed {
            self.unrecorded_rejections += items.rejected_count;
        }
        let result = parsed.and_then(|items| self.build_samples(items, now));
        let failure = result.as_ref().err().copied();
        log::log_stderr(&self.spec.name, &report.errors, failure, self.last_failure);
        self.last_failure = failure;
        result.unwrap_or_else(|reason| vec![failed(&self.host, &self.spec.name, reason, now)])
    }

    /// Adds the rejections to the metric. `labels` are the names of the source and the pollster.
    fn record(&mut self, labels: [&str; 2]) {
        if self.unrecorded_rejections > 0 {
            REFUSED.add(&labels, std::mem::take(&mut self.unrecorded_rejections));
        }
    }
}
