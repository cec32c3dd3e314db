//! Defines the pollster interface and the table of built-in pollsters.
//!
//! A pollster measures one thing and returns samples. It may block, because each has its own thread. [`listed`] adds the
//! configured plug-ins.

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

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crate::config::{Namespace, PluginSpec, Settings, StorageProbeSettings};
use crate::model::{FailReason, Meter, Sample, UtcTime, Volume, metadata, meters};
use crate::pipeline::{KnownMeters, MeterFilter, Pipeline, Source};

#[doc(hidden)]
#[deprecated(note = "renamed to `PollsterEntry`")]
pub use self::PollsterEntry as Listed;

/// What a pollster is built from.
#[derive(Clone)]
pub struct Context {
    /// How often it will be asked.
    pub interval: Duration,
    /// The configuration.
    pub settings: Arc<Settings>,
    /// Resources that the source names by hand, as URLs; those of `hosts_file` among them.
    pub resources: Vec<String>,
    /// What is remembered about gateways.
    pub memory: storage::SharedMemory,
    /// Asks for [`Pollster::news`].
    pub bell: Bell,
    /// How long this node lives without its storage and every way to report, if it resets itself then.
    pub self_fencing: Option<Duration>,
    /// Set when the agent ends: whoever waits for something else than the time looks at it.
    pub ending: Arc<AtomicBool>,
}

impl Context {
    /// Whether another one says the same about all that pollsters read, so that what is built from one is as
    /// good as what is built from the other. Host, memory, bell and whether the node resets itself stay the
    /// same for one life of the agent.
    pub fn says_the_same(&self, other: &Context) -> bool {
        let (ours, its) = (&self.settings, &other.settings);
        self.interval == other.interval
            && self.resources == other.resources
            && ours.compute == its.compute
            && ours.libvirt == its.libvirt
            && ours.ipmi == its.ipmi
            && ours.plugins == its.plugins
    }
}

/// What a pollster rings when something happened that can't wait for its next round. Any thread may
/// ring it, and it never blocks.
pub type Bell = Arc<dyn Fn() + Send + Sync>;

/// A thing that can be asked for samples again and again.
pub trait Pollster: Send {
    /// The round that was due at this time. It may block for as long as its interval; it never fails but says in a
    /// `pollster.failed` what it couldn't find out.
    fn poll(&mut self, due: Instant) -> Vec<Sample>;

    /// What can't wait for the next round: asked for after its [`Bell`] rang, and at
    /// [`Pollster::wake_at`]. Never at the same time as a round.
    fn news(&mut self) -> Vec<Sample> {
        Vec::new()
    }

    /// Counts what it did since it was asked last, in metrics of its own with these labels: its source and its name.
    /// Asked after each round.
    fn record(&mut self, _labels: [&str; 2]) {}

    /// When it wants to be asked for news although no bell rang; asked after each round and each
    /// news.
    fn wake_at(&self) -> Option<Instant> {
        None
    }
}

/// One line of the table of pollsters.
pub struct BuiltInPollster {
    /// Its name: in logs, metrics and `pollster.failed`.
    pub name: &'static str,
    /// Where it runs, as `polling_namespaces` says.
    pub namespace: Namespace,
    /// The meters it yields; a source that wants one of them runs it.
    pub meters: &'static [Meter],
    /// Whether a node that is busy must hear from it in time all the same. It neither waits for a disk nor
    /// computes for long.
    pub is_urgent: bool,
    /// Makes one.
    pub build: fn(&Context) -> Box<dyn Pollster>,
}

/// Every pollster of this build.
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

/// Meters that accompany another one, so that pipelines need not name them.
const COMPANIONS: [(Meter, Meter); 3] = [
    (meters::HOST, meters::HEARTBEAT),
    (meters::SHUTDOWN, meters::HEARTBEAT),
    (meters::GATEWAY_MTU, meters::STORAGE_CONNECTIVITY),
];

/// Whether a source selects a meter, directly or as a companion that it does not exclude.
pub(crate) fn selects(filter: &MeterFilter, meter: &Meter) -> bool {
    let accompanies =
        |(companion, main): &(Meter, Meter)| companion == meter && filter.wants(&main.name);
    filter.wants(&meter.name)
        || (COMPANIONS.iter().any(accompanies) && !filter.excludes_by_name(&meter.name))
}

/// A pollster that can run: a line of the [`TABLE`], or a plug-in of the configuration.
#[derive(Clone, Copy)]
pub enum PollsterEntry<'a> {
    /// One of this build.
    BuiltIn(&'static BuiltInPollster),
    /// One that the configuration declares. It yields the meter of its name and any that begin with
    /// that and a dot.
    Plugin(&'a PluginSpec),
}

/// Every pollster that these settings run: those of the configured namespaces, and all plug-ins, which
/// belong to the host and to no namespace.
pub fn listed(settings: &Settings) -> impl Iterator<Item = PollsterEntry<'_>> {
    let built_in = TABLE
        .iter()
        .filter(|entry| settings.polling_namespaces.contains(&entry.namespace));
    let plugins = settings.plugins.pollster.iter();
    built_in
        .map(PollsterEntry::BuiltIn)
        .chain(plugins.map(PollsterEntry::Plugin))
}

/// Every meter that an agent with these plug-ins may yield, in whichever namespace.
pub fn known_meters(plugins: &[PluginSpec]) -> KnownMeters {
    let failed = meters::POLLSTER_FAILED;
    let built_in = TABLE.iter().flat_map(|entry| entry.meters).chain([&failed]);
    KnownMeters::new(
        built_in.map(|meter| meter.name.as_ref()),
        plugins.iter().map(|spec| spec.name.as_str()),
    )
}

impl<'a> PollsterEntry<'a> {
    /// Its name: in logs, metrics and `pollster.failed`.
    pub fn name(self) -> &'a str {
        match self {
            PollsterEntry::BuiltIn(entry) => entry.name,
            PollsterEntry::Plugin(spec) => &spec.name,
        }
    }

    /// Whether a source with these meters runs it.
    pub fn is_wanted_by(self, wanted: &MeterFilter) -> bool {
        match self {
            PollsterEntry::BuiltIn(entry) => {
                entry.meters.iter().any(|meter| selects(wanted, meter))
            }
            PollsterEntry::Plugin(spec) => wanted.may_want(&spec.name),
        }
    }

    /// How often it polls in this source. Some pollsters have a fixed interval.
    pub(crate) fn interval(self, source: &Source) -> Duration {
        match self {
            PollsterEntry::BuiltIn(entry) if entry.name == host_info::NAME => host_info::INTERVAL,
            PollsterEntry::BuiltIn(entry) if entry.name == storage::mtu::NAME => {
                storage::mtu::INTERVAL
            }
            _ => source.interval,
        }
    }

    /// Whether its thread should go before others.
    pub fn is_urgent(self) -> bool {
        matches!(self, PollsterEntry::BuiltIn(entry) if entry.is_urgent)
    }

    /// Makes one, with the options that [`Context`] lacks.
    pub(crate) fn build_with(
        self,
        context: &Context,
        probes: &StorageProbeSettings,
    ) -> Box<dyn Pollster> {
        match self.name() {
            storage::VERDICT => Box::new(storage::StoragePollster::with_probes(context, probes)),
            _ => self.build(context),
        }
    }

    /// Makes one.
    pub fn build(self, context: &Context) -> Box<dyn Pollster> {
        match self {
            PollsterEntry::BuiltIn(entry) => (entry.build)(context),
            PollsterEntry::Plugin(spec) => Box::new(plugins::Plugin::new(spec, context)),
        }
    }
}

/// A `pollster.failed`: that `pollster` of `host` has no reading, and why. It is an answer of its
/// own and never a sample of the meter that is missing.
pub fn failed(host: &str, pollster: &str, reason: FailReason, timestamp: UtcTime) -> Sample {
    let metadata = metadata([
        ("node", host.into()),
        ("pollster", pollster.into()),
        ("reason", reason.as_str().into()),
    ]);
    let (meter, volume) = (meters::POLLSTER_FAILED, Volume::Int(reason.code()));
    let resource = format!("{host}/{pollster}");
    Sample::new(meter, volume, resource, timestamp, metadata)
}

/// The pollsters that a source's meters ask for, among those of the configured namespaces.
pub fn pollsters_of<'a>(
    source: &'a Source,
    settings: &'a Settings,
) -> impl Iterator<Item = PollsterEntry<'a>> {
    listed(settings).filter(|pollster| pollster.is_wanted_by(&source.meters))
}

/// The pollsters that the agent runs for a source: [`pollsters_of`], and on an agent that only probes other hosts,
/// also those that report on the agent itself. Without probes, a heartbeat would make it look like a compute node.
pub(crate) fn active<'a>(
    source: &'a Source,
    pipeline: &Pipeline,
    settings: &'a Settings,
) -> impl Iterator<Item = PollsterEntry<'a>> + use<'a> {
    let probes_hosts = |source| pollsters_of(source, settings).any(|it| it.name() == hosts::NAME);
    let is_observer = !settings.polling_namespaces.contains(&Namespace::Compute)
        && pipeline.sources.iter().any(probes_hosts);
    let own = TABLE
        .iter()
        .filter(move |entry| {
            is_observer && [heartbeat::NAME, host_info::NAME].contains(&entry.name)
        })
        .map(PollsterEntry::BuiltIn)
        .filter(|pollster| pollster.is_wanted_by(&source.meters));
    own.chain(pollsters_of(source, settings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TAKEN_NAMES;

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
