//! Implements `ceilometer-polling-ha --check`, the diagnostics for a compute node.
//!
//! The checks reuse the agent's code and write nothing, so they can run beside a live agent.

mod agent;
mod clock;
mod gateways;
mod libvirt;
mod mtu;
mod pings;
mod probes;
mod publishers;
mod routes;
mod secrets;
mod state;
mod suggestions;
mod user;

use tokio::runtime::Handle;

use self::user::AgentUser;
use super::examine::{Group, examine};
use super::{About, Check, Finding, Subject};
use crate::agent::{once, plan, wanted};
use crate::config::{Purpose, Settings};
use crate::pipeline::{Publisher, Source};
use crate::pollsters::storage::SharedMemory;
use crate::program::reload::Reader;
use crate::program::{ConfigArgs, Configuration, DaemonError, Format, Stop, signals};

/// All that is looked at, side by side. What a group finds is shown in the order of the checks.
const GROUPS: &[Group<Node>] = &[
    (Check::Agent, agent::check),
    (Check::Gateway, gateways::check),
    (Check::Mtu, mtu::check),
    (Check::Libvirt, libvirt::check),
    (Check::Clock, clock::check),
    (Check::Publisher, publishers::check),
    (Check::Secret, secrets::check),
    (Check::State, state::check),
];

/// What a node is looked at with.
struct Node {
    configuration: Configuration,
    /// What the agent remembers of gateways, libvirt and names; a copy, which is thrown away.
    memory: SharedMemory,
    stop: Stop,
    /// Whose permissions count, or why nobody can tell.
    user: Result<AgentUser, String>,
    runtime: Handle,
}

/// Looks at this node.
pub fn run(args: &ConfigArgs, format: Format) -> Result<(), DaemonError> {
    let configuration = Reader::new(args, Purpose::Agent).read()?;
    let settings = configuration.settings.clone();
    if args.check_config {
        return plan::print(&settings, &configuration.pipeline, &configuration.options);
    }
    let begun = crate::clock::now();
    let runtime = signals::runtime()?;
    let memory = crate::agent::state::peek(&settings.state_path);
    once::resolve(&settings, &memory);
    let node = Node {
        user: AgentUser::find(&settings),
        configuration,
        memory,
        stop: Stop::default(),
        runtime: runtime.handle().clone(),
    };
    let subject = (Subject::Node, settings.host.as_str());
    let outcome = examine(subject, GROUPS, node, begun, format);
    runtime.shutdown_background();
    outcome
}

impl Node {
    fn settings(&self) -> &Settings {
        &self.configuration.settings
    }

    /// Whose permissions count; or else what is to be said of a check that depends on them.
    fn user(&self, about: About<'_>) -> Result<&AgentUser, Finding> {
        let user = self.user.as_ref();
        user.map_err(|why| about.unseen(why, "run the check as root"))
    }

    /// The source that runs one of these pollsters most often; None if none does.
    fn source_of(&self, pollsters: &[&str]) -> Option<&Source> {
        wanted(&self.configuration)
            .filter(|(_, pollster)| pollsters.contains(&pollster.name()))
            .map(|(source, _)| source)
            .min_by_key(|source| source.interval)
    }

    /// Every publisher, each path once.
    fn publishers(&self) -> Vec<&Publisher> {
        let sinks = self.configuration.pipeline.sinks.iter();
        let mut publishers: Vec<&Publisher> = sinks.flat_map(|sink| &sink.publishers).collect();
        publishers.sort_by_key(|publisher| publisher.path());
        publishers.dedup_by_key(|publisher| publisher.path());
        publishers
    }
}
