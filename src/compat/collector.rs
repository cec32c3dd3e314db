//! The collector, which receives and stores readings.

pub use ha_collector::{Collector, METRICS, dbsync, run};

pub mod expire {
    pub use ha_collector::expire::run;
}

pub mod readiness {
    pub use ha_collector::readiness::Readiness;
}
