//! Implements `ceilometer-polling-ha --check`, the diagnostics for a compute node.
//!
//! The checks reuse the agent's code and write nothing, so they are safe to run while the agent is running.

mod agent;
mod clock;
mod gateways;
mod libvirt;
mod mtu;
mod panic_event;
mod pings;
mod probes;
mod publishers;
mod routes;
mod safeguards;
mod secrets;
mod state;
mod suggestions;
mod user;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ha_app::{ConfigArgs, Configuration, DaemonError, Format, Stop, signals};
use ha_config::Settings;
use ha_config::pipeline::{Publisher, Source};
use ha_doctor::runner::{Group, examine};
use ha_doctor::{Check, Code, Finding, Subject, report};
use tokio::runtime::Handle;

use self::user::AgentUser;
use crate::pollsters::storage_memory::SharedMemory;
use crate::{discovery, once, plan, wanted};

/// The groups of checks, which run in parallel. Each row has the code to report if the group does not finish, and the
/// function that runs its checks.
const GROUPS: &[Group<Node>] = &[
    (Code::agent_unchecked, agent::check),
    (Code::panic_event_unchecked, panic_event::check),
    (Code::gateway_unchecked, gateways::check),
    (Code::mtu_unchecked, mtu::check),
    (Code::libvirt_unchecked, libvirt::check),
    (Code::clock_unchecked, clock::check),
    (Code::publisher_unchecked, publishers::check),
    (Code::secrets_unchecked, secrets::check),
    (Code::state_unchecked, state::check),
];

/// The context shared by the node checks.
struct Node {
    configuration: Configuration,
    /// The places in which discovery found no Ceph monitor, each with the reason.
    discovery_misses: Vec<String>,
    /// The hosts of the Ceph monitors that a file lacks, each with that file.
    unlisted_monitors: BTreeMap<String, PathBuf>,
    /// A copy of the agent's saved state for gateways, libvirt and DNS names. Changes are discarded.
    memory: SharedMemory,
    stop: Stop,
    /// The user whose permissions are checked, or the reason why it could not be determined.
    user: Result<AgentUser, String>,
    runtime: Handle,
}

/// Runs all node checks and prints the report.
pub fn run(args: &ConfigArgs, format: Format) -> Result<(), DaemonError> {
    let as_loaded = crate::reader(args).read()?;
    let memory = crate::state::peek(&as_loaded.settings.state_path);
    let search = discovery::Discovery::new(memory.clone()).search(&as_loaded);
    let configuration = discovery::with_services(&as_loaded, &search.services);
    let settings = configuration.settings.clone();
    if args.check_config {
        return plan::print(&settings, &configuration.pipeline, &configuration.options);
    }
    let started = ha_support::clock::now();
    let runtime = signals::runtime()?;
    once::resolve_gateway_names(&settings, &memory);
    let node = Node {
        user: AgentUser::find(&settings),
        configuration,
        discovery_misses: search.misses,
        unlisted_monitors: search.unlisted,
        memory,
        stop: Stop::default(),
        runtime: runtime.handle().clone(),
    };
    let findings = examine(GROUPS, &Arc::new(node), started);
    // Do not wait for the tasks of a check that has timed out.
    runtime.shutdown_background();
    report::print(
        Subject::Node,
        &settings.host,
        &findings?,
        None,
        started,
        format,
    )
}

impl Node {
    fn settings(&self) -> &Settings {
        &self.configuration.settings
    }

    /// Returns the agent's user, or the finding that `check` could not run without it.
    fn user(&self, check: Check) -> Result<&AgentUser, Box<Finding>> {
        match &self.user {
            Ok(user) => Ok(user),
            Err(why) => {
                // All checks share this code, but the finding is listed under the check that needed the user.
                let code = Code {
                    check,
                    ..Code::user_unchecked
                };
                Err(Box::new(code.found(why)))
            }
        }
    }

    /// Returns the pipeline source that runs one of these pollsters. If several do, returns the source with the
    /// shortest interval.
    fn source_of(&self, pollsters: &[&str]) -> Option<&Source> {
        wanted(&self.configuration)
            .filter(|(_, pollster)| pollsters.contains(&pollster.name()))
            .map(|(source, _)| source)
            .min_by_key(|source| source.interval)
    }

    /// Returns the pipeline's publishers, one per destination. `Publisher::path` identifies the destination.
    fn publishers(&self) -> Vec<&Publisher> {
        let sinks = &self.configuration.pipeline.sinks;
        let mut publishers: Vec<&Publisher> =
            sinks.iter().flat_map(|sink| &sink.publishers).collect();
        publishers.sort_by_key(|publisher| publisher.path());
        publishers.dedup_by_key(|publisher| publisher.path());
        publishers
    }
}
