//! Produces `compute.heartbeat`, which shows that the agent is running.
//!
//! The volume is 0 here. Before publishing, `pipeline::emit` replaces it with the reading's sequence number and adds
//! the ID of this agent run (the epoch).

use std::time::Instant;

use ha_config::Namespace;
use ha_model::{Metadata, Sample, metadata, meters};
use ha_support::clock;

use super::host_info::identity;
use super::{Context, Pollster};

/// The pollster's name.
pub(crate) const NAME: &str = "heartbeat";

/// The pollster that produces the agent's heartbeat.
pub struct Heartbeat {
    host: String,
    metadata: Metadata,
}

impl Heartbeat {
    /// Creates the pollster. Its metadata is constant for one run of the agent.
    pub fn new(context: &Context) -> Self {
        let mut metadata = metadata([
            ("node", context.settings.host.as_str().into()),
            ("version", env!("CARGO_PKG_VERSION").into()),
        ]);
        if let Some(boot_id) = identity::boot_id() {
            metadata.insert("boot_id".to_owned(), boot_id.into());
        }
        let is_compute_node = context
            .settings
            .polling_namespaces
            .contains(&Namespace::Compute);
        if !is_compute_node {
            metadata.insert("role".to_owned(), "observer".into());
        }
        if let Some(after) = context.self_fencing {
            metadata.insert("self_fencing".to_owned(), after.as_secs().into());
        }
        Heartbeat {
            host: context.settings.host.clone(),
            metadata,
        }
    }
}

impl Pollster for Heartbeat {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let sample = Sample::of_host(meters::HEARTBEAT, 0, &self.host, clock::utc());
        let metadata = self.metadata.clone();
        vec![Sample { metadata, ..sample }]
    }
}
