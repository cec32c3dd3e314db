//! The agent, which runs on each compute node.

pub use ha_agent::{Agent, METRICS, run};

pub mod once {
    pub use ha_agent::once::run;
}

pub mod readiness {
    pub use ha_agent::readiness::{Readiness, makes_unready};
}
