//! Re-exports the workspace's items under the paths that releases up to 0.7 gave them.
//!
//! These paths are not stable, and nothing new is added here.
#![allow(missing_docs)]

#[cfg(feature = "agent")]
pub mod agent;
#[cfg(feature = "collector")]
pub mod collector;
#[cfg(feature = "decider")]
pub mod commands;
pub mod config;
pub mod model;
#[cfg(feature = "agent")]
pub mod pollsters;
pub mod program;
pub mod publisher;
#[cfg(feature = "collector")]
pub mod receiver;
pub mod status;
pub mod wire;

pub mod broker {
    pub use ha_transport::broker::{
        Backoff, Broker, BrokerError, CONNECT_LIMIT, Link, Queue, QueueState, REPLY_LIMIT, in_time,
    };
}

pub mod clock {
    pub use ha_support::clock::{monotonic, now, utc, wall};
}

#[cfg(feature = "decider")]
pub mod dashboard {
    pub use ha_operator::dashboard::run;
}

#[cfg(any(feature = "agent", feature = "decider"))]
pub mod doctor {
    pub use ha_doctor::{
        About, Check, CheckResult as Verdict, Finding, HOSTS_NAMED_MAX, Hosts, Report, Subject,
        some_of,
    };
    pub use ha_doctor::{FleetContext as Beside, FleetContext, check_fleet};

    #[cfg(feature = "decider")]
    pub mod controller {
        pub use ha_operator::doctor::run;
    }

    #[cfg(feature = "agent")]
    pub mod node {
        pub use ha_agent::doctor::run;
    }
}

pub mod log {
    pub use ha_support::log::{Chain, now_and_then};
}

pub mod metrics {
    pub use ha_support::metrics::{
        Age, Amount, Counter, Declaration, Family, Gauge, Histogram, Kind, Metric, Metrics, begin,
        change, forget, render,
    };
}

pub mod pipeline {
    pub use ha_config::pipeline::{
        Against, DEFAULT_UDP_PORT, DeliveryPolicy as Policy, Emitter, KEYS, KnownMeters,
        MeterFilter, NotifierTarget, Pipeline, Publisher, SINK_KEYS, SOURCE_KEYS, Sink, Source,
        UdpTarget, differences, matches, may_match_below, parse, quoted, tags,
    };
}

pub mod query {
    pub use ha_model::query::{
        CONDITIONS_MAX, Comparison, Condition, Field, Filter, GROUPS, Literal, QueryError, Row,
        group,
    };
    pub use ha_status::query::{Answer, Column, Format, METERS, RESOURCES, SAMPLES, STATISTICS};
}

#[cfg(feature = "storage")]
pub mod storage {
    pub use ha_db::{
        CHANGES_MAX, ChangeCursor, ChangeCursor as NewsMark, CollectorHeartbeat,
        CollectorHeartbeat as SignOfLife, Database, DatabaseInfo, Expired, FleetChanges,
        FleetChanges as News, ForgetOptions, Forgetting, Forgotten, HeldBack, HostKeyUse,
        IdentityConflict, Listened, ListeningCollector, Reach, Reset, Resetting, Resources,
        RowRefusal, Samples, StoreError, StoreErrorKind, StoreReport, StoredSample, Sweep,
        key_users,
    };
}

pub mod web {
    pub use ha_app::health::{Health, answer};
}
