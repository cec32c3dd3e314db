//! Defines the pollster interface and the table of built-in pollsters.
//!
//! A pollster measures one thing and returns samples. It may block, because each has its own thread. [`TABLE`] holds
//! the built-in pollsters, and [`listed`] adds the configured plug-ins.

pub mod exec;
pub mod heartbeat;
pub(crate) mod host_info;
pub mod hosts;
pub mod ipmi;
pub mod libvirt;
pub(crate) mod mounts;
pub mod ping;
pub mod plugins;
pub mod schedule;
pub mod storage;
pub mod storage_memory;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ha_config::pipeline::{KnownMeters, MeterFilter, Pipeline, Source};
use ha_config::{Namespace, PluginSpec, Settings};
use ha_model::{FailReason, Meter, Sample, UtcTime, Volume, metadata, meters};

/// The inputs for building a pollster.
#[derive(Clone)]
pub struct Context {
    /// The polling interval.
    pub interval: Duration,
    /// The configuration.
    pub settings: Arc<Settings>,
    /// The source's explicitly configured resource URLs, including those from `hosts_file`.
    pub resources: Vec<String>,
    /// Persistent state about gateways and libvirt.
    pub memory: storage_memory::SharedMemory,
    /// Wake-up callback that makes the agent call [`Pollster::news`].
    pub bell: Bell,
    /// Time from isolation until this node resets itself; `None` without self-fencing.
    pub self_fencing: Option<Duration>,
    /// Set when the agent shuts down. A pollster that waits for an external event should check it.
    pub ending: Arc<AtomicBool>,
}

impl Context {
    /// Whether both contexts build equivalent pollsters, so that a reload need not rebuild one. The host, memory,
    /// wake-up callback and self-fencing time are not compared, because they are constant for one run of the agent.
    pub(crate) fn says_the_same(&self, other: &Context) -> bool {
        let has_same_source = self.interval == other.interval && self.resources == other.resources;
        has_same_source && have_same_pollster_options(&self.settings, &other.settings)
    }
}

fn have_same_pollster_options(old: &Settings, new: &Settings) -> bool {
    old.compute == new.compute
        && old.libvirt == new.libvirt
        && old.ipmi == new.ipmi
        && old.plugins == new.plugins
}

/// A wake-up callback that a pollster calls when an event cannot wait for the next round. It may be called from any
/// thread and never blocks.
pub type Bell = Arc<dyn Fn() + Send + Sync>;

/// A source of samples that is polled periodically.
pub trait Pollster: Send {
    /// Runs the round scheduled for `due`. It may block for up to one interval. Errors are returned as
    /// `pollster.failed` samples.
    fn poll(&mut self, due: Instant) -> Vec<Sample>;

    /// Returns event-driven samples that cannot wait for the next round. Called after the pollster invokes its
    /// [`Bell`], and at [`Pollster::wake_at`], but never during a round.
    fn news(&mut self) -> Vec<Sample> {
        Vec::new()
    }

    /// Updates the pollster's own metrics, labelled with its source and name. Called after each round.
    fn record(&mut self, _labels: [&str; 2]) {}

    /// Returns the time at which to call [`Pollster::news`] without a wake-up. Queried after each round and each call
    /// of `news`.
    fn wake_at(&self) -> Option<Instant> {
        None
    }
}

/// An entry in the table of built-in pollsters.
pub struct BuiltInPollster {
    /// The name used in logs, metrics and `pollster.failed`.
    pub name: &'static str,
    /// The namespace that must be in `polling_namespaces` for the pollster to run.
    pub namespace: Namespace,
    /// The meters that the pollster produces. A source runs it if it selects any of them.
    pub meters: &'static [Meter],
    /// Whether the pollster must report on time even on a busy node. Such a pollster does no disk I/O and no long
    /// computations.
    pub is_urgent: bool,
    /// The constructor.
    pub build: fn(&Context) -> Box<dyn Pollster>,
}

/// All built-in pollsters.
pub const TABLE: &[BuiltInPollster] = &[
    BuiltInPollster {
        name: storage::VERDICT,
        namespace: Namespace::Compute,
        meters: &[
            meters::STORAGE_CONNECTIVITY,
            meters::GATEWAY_LOSS_RATIO,
            meters::GATEWAY_RTT,
            meters::GATEWAY_STATUS,
        ],
        is_urgent: true,
        build: |context| Box::new(storage::StoragePollster::new(context)),
    },
    BuiltInPollster {
        name: storage::mtu::NAME,
        namespace: Namespace::Compute,
        meters: &[meters::GATEWAY_MTU],
        is_urgent: false,
        build: |context| Box::new(storage::mtu::MtuPollster::new(context)),
    },
    BuiltInPollster {
        name: heartbeat::NAME,
        namespace: Namespace::Compute,
        meters: &[meters::HEARTBEAT],
        is_urgent: true,
        build: |context| Box::new(heartbeat::Heartbeat::new(context)),
    },
    BuiltInPollster {
        name: host_info::NAME,
        namespace: Namespace::Compute,
        meters: &[meters::HOST, meters::SHUTDOWN],
        is_urgent: false,
        build: |context| Box::new(host_info::HostInfo::new(context)),
    },
    BuiltInPollster {
        name: libvirt::hypervisor::NAME,
        namespace: Namespace::Compute,
        meters: &[meters::HYPERVISOR_CONNECTIVITY],
        is_urgent: false,
        build: |context| Box::new(libvirt::hypervisor::Hypervisor::new(context)),
    },
    BuiltInPollster {
        name: libvirt::instances::NAME,
        namespace: Namespace::Compute,
        meters: &[
            meters::INSTANCE,
            meters::POWER_STATE,
            meters::INSTANCE_STATE,
            meters::INSTANCE_ROUND,
        ],
        is_urgent: false,
        build: |context| Box::new(libvirt::instances::Instances::new(context)),
    },
    BuiltInPollster {
        name: libvirt::statistics::NAME,
        namespace: Namespace::Compute,
        meters: libvirt::conversion::METERS,
        is_urgent: false,
        build: |context| Box::new(libvirt::statistics::Statistics::new(context)),
    },
    BuiltInPollster {
        name: hosts::NAME,
        namespace: Namespace::Central,
        meters: &[
            meters::HOST_CONNECTIVITY,
            meters::HOST_NETWORK_CONNECTIVITY,
            meters::HOST_NETWORK_STATUS,
        ],
        is_urgent: true,
        build: |context| Box::new(hosts::HostsPollster::new(context)),
    },
    BuiltInPollster {
        name: ipmi::NAME,
        namespace: Namespace::Ipmi,
        meters: &[
            meters::IPMI_CHASSIS_POWER,
            meters::IPMI_TEMPERATURE,
            meters::IPMI_VOLTAGE,
            meters::IPMI_CURRENT,
            meters::IPMI_FAN,
            meters::IPMI_POWER,
        ],
        is_urgent: false,
        build: |context| Box::new(ipmi::Ipmi::new(context)),
    },
];

/// Pairs of a companion meter and its main meter. Selecting the main meter also selects the companion, so pipelines
/// need not list the companion.
const COMPANIONS: [(Meter, Meter); 3] = [
    (meters::HOST, meters::HEARTBEAT),
    (meters::SHUTDOWN, meters::HEARTBEAT),
    (meters::GATEWAY_MTU, meters::STORAGE_CONNECTIVITY),
];

/// Whether a source selects a meter. A companion meter (see [`COMPANIONS`]) is also selected through its main meter,
/// unless the source excludes the companion by name.
pub(crate) fn selects(filter: &MeterFilter, meter: &Meter) -> bool {
    if filter.wants(&meter.name) {
        return true;
    }
    let is_main_meter_selected = COMPANIONS
        .iter()
        .any(|(companion, main)| companion == meter && filter.wants(&main.name));
    is_main_meter_selected && !filter.excludes_by_name(&meter.name)
}

/// An available pollster: an entry of [`TABLE`], or a configured plug-in.
#[derive(Clone, Copy)]
pub enum PollsterEntry<'a> {
    /// A built-in pollster.
    BuiltIn(&'static BuiltInPollster),
    /// A configured plug-in. It produces the meter `NAME` and any meters `NAME.*`.
    Plugin(&'a PluginSpec),
}

/// Returns the pollsters that these settings enable: those of the configured namespaces, and all plug-ins, which belong
/// to no namespace.
pub fn listed(settings: &Settings) -> impl Iterator<Item = PollsterEntry<'_>> {
    let built_in = TABLE
        .iter()
        .filter(|entry| settings.polling_namespaces.contains(&entry.namespace));
    let plugins = settings.plugins.pollster.iter();
    built_in
        .map(PollsterEntry::BuiltIn)
        .chain(plugins.map(PollsterEntry::Plugin))
}

/// Returns every meter that an agent with these plug-ins can produce, in any namespace.
pub fn known_meters(plugins: &[PluginSpec]) -> KnownMeters {
    let failed = meters::POLLSTER_FAILED;
    let built_in = TABLE.iter().flat_map(|entry| entry.meters).chain([&failed]);
    KnownMeters::new(
        built_in.map(|meter| meter.name.as_ref()),
        plugins.iter().map(|spec| spec.name.as_str()),
    )
}

impl<'a> PollsterEntry<'a> {
    /// Returns the name used in logs, metrics and `pollster.failed`.
    pub fn name(self) -> &'a str {
        match self {
            PollsterEntry::BuiltIn(entry) => entry.name,
            PollsterEntry::Plugin(spec) => &spec.name,
        }
    }

    /// Whether a source with this meter filter runs the pollster.
    pub(crate) fn is_wanted_by(self, wanted: &MeterFilter) -> bool {
        match self {
            PollsterEntry::BuiltIn(entry) => {
                entry.meters.iter().any(|meter| selects(wanted, meter))
            }
            PollsterEntry::Plugin(spec) => wanted.may_want(&spec.name),
        }
    }

    /// Returns the polling interval within `source`. Some pollsters have a fixed interval.
    pub(crate) fn interval(self, source: &Source) -> Duration {
        match self {
            PollsterEntry::BuiltIn(entry) if entry.name == host_info::NAME => host_info::INTERVAL,
            PollsterEntry::BuiltIn(entry) if entry.name == storage::mtu::NAME => {
                storage::mtu::INTERVAL
            }
            _ => source.interval,
        }
    }

    /// Whether the pollster's thread should have real-time priority.
    pub fn is_urgent(self) -> bool {
        matches!(self, PollsterEntry::BuiltIn(entry) if entry.is_urgent)
    }

    /// Builds the pollster.
    pub fn build(self, context: &Context) -> Box<dyn Pollster> {
        match self {
            PollsterEntry::BuiltIn(entry) => (entry.build)(context),
            PollsterEntry::Plugin(spec) => Box::new(plugins::Plugin::new(spec, context)),
        }
    }
}

/// Builds a `pollster.failed` sample that reports why `pollster` on `host` has no reading. A failure is never reported
/// as a sample of the missing meter.
pub fn failed(host: &str, pollster: &str, reason: FailReason, timestamp: UtcTime) -> Sample {
    let metadata = metadata([
        ("node", host.into()),
        ("pollster", pollster.into()),
        ("reason", reason.as_str().into()),
    ]);
    let volume = Volume::Int(reason.code());
    let resource = format!("{host}/{pollster}");
    Sample::new(
        meters::POLLSTER_FAILED,
        volume,
        resource,
        timestamp,
        metadata,
    )
}

/// Returns the pollsters that a source's meters select, among those of the configured namespaces.
pub(crate) fn pollsters_of<'a>(
    source: &'a Source,
    settings: &'a Settings,
) -> impl Iterator<Item = PollsterEntry<'a>> {
    listed(settings).filter(|pollster| pollster.is_wanted_by(&source.meters))
}

/// Returns the pollsters that the agent runs for a source: those of [`pollsters_of`], and two more on an observer.
///
/// An observer (see [`is_observer`]) also runs the heartbeat and host pollsters, which report on the observer itself.
/// Other agents outside the compute namespace do not run them, because a heartbeat would make their machine look like a
/// compute node.
pub(crate) fn pollsters_to_run<'a>(
    source: &'a Source,
    pipeline: &Pipeline,
    settings: &'a Settings,
) -> impl Iterator<Item = PollsterEntry<'a>> + use<'a> {
    let mut self_reporting: Vec<PollsterEntry<'a>> = Vec::new();
    if is_observer(pipeline, settings) {
        for entry in TABLE {
            let pollster = PollsterEntry::BuiltIn(entry);
            let reports_on_own_host = [heartbeat::NAME, host_info::NAME].contains(&entry.name);
            if reports_on_own_host && pollster.is_wanted_by(&source.meters) {
                self_reporting.push(pollster);
            }
        }
    }
    self_reporting
        .into_iter()
        .chain(pollsters_of(source, settings))
}

/// Whether this agent is an observer that is not on a compute node.
fn is_observer(pipeline: &Pipeline, settings: &Settings) -> bool {
    if settings.polling_namespaces.contains(&Namespace::Compute) {
        return false;
    }
    pipeline
        .sources
        .iter()
        .flat_map(|source| pollsters_of(source, settings))
        .any(|pollster| pollster.name() == hosts::NAME)
}

#[cfg(test)]
mod tests {
    use ha_config::TAKEN_NAMES;

    use super::*;

    #[test]
    fn no_plug_in_can_have_the_name_of_a_built_in_meter_or_pollster() {
        let failed = meters::POLLSTER_FAILED;
        let meters = TABLE.iter().flat_map(|entry| entry.meters).chain([&failed]);
        let names = meters.map(|meter| meter.name.as_ref());
        for name in names.chain(TABLE.iter().map(|entry| entry.name)) {
            let first = name.split('.').next().unwrap();
            assert!(
                TAKEN_NAMES.contains(&first),
                "a plug-in could be called {first}"
            );
        }
    }
}
