//! The public paths of releases 0.2 and 0.3 whose modules have moved, as re-exports.
//!
//! Nothing else in the crate imports from here, and nothing new is added. A module that kept its name keeps its
//! released items in place, or in a `compat.rs` of its own. `tests/quick/released_api.rs` guards all of them.
#![allow(missing_docs)]

#[cfg(feature = "decider")]
pub mod commands;
#[cfg(feature = "agent")]
pub mod pollsters;
pub mod program;
#[cfg(feature = "publisher")]
pub mod publisher;
#[cfg(feature = "collector")]
pub mod receiver;
pub mod wire;

#[cfg(feature = "broker")]
pub mod broker {
    pub use crate::transport::broker::{
        Backoff, Broker, BrokerError, CONNECT_LIMIT, Link, Queue, QueueState, REPLY_LIMIT, in_time,
    };
}

pub mod clock {
    pub use crate::support::clock::{monotonic, now, utc, wall};
}

#[cfg(feature = "decider")]
pub mod dashboard {
    pub use crate::operator::dashboard::run;
}

#[cfg(any(feature = "agent", feature = "decider"))]
pub mod doctor {
    pub use crate::operator::doctor::{
        About, Check, CheckResult as Verdict, Finding, HOSTS_NAMED_MAX, Hosts, Report, Subject,
        some_of,
    };
    #[cfg(feature = "decider")]
    pub use crate::operator::doctor::{FleetContext as Beside, FleetContext, check_fleet};

    #[cfg(feature = "decider")]
    pub mod controller {
        pub use crate::operator::doctor::controller::run;
    }

    #[cfg(feature = "agent")]
    pub mod node {
        pub use crate::operator::doctor::node::run;
    }
}

pub mod log {
    pub use crate::support::log::{Chain, now_and_then};
}

pub mod metrics {
    pub use crate::support::metrics::{
        Age, Amount, Counter, Declaration, Family, Gauge, Histogram, Kind, Metric, Metrics, begin,
        change, forget, render,
    };
}

#[cfg(feature = "publisher")]
pub mod pipeline {
    pub use crate::config::pipeline::{
        Against, DEFAULT_UDP_PORT, DeliveryPolicy as Policy, Emitter, KEYS, KnownMeters,
        MeterFilter, NotifierTarget, Pipeline, Publisher, SINK_KEYS, SOURCE_KEYS, Sink, Source,
        UdpTarget, differences, matches, may_match_below, parse, quoted, tags,
    };
}

#[cfg(feature = "storage")]
pub mod query {
    pub use crate::status::query::{
        Answer, CONDITIONS_MAX, Column, Comparison, Condition, Field, Filter, Format, GROUPS,
        Literal, METERS, QueryError, RESOURCES, Row, SAMPLES, STATISTICS, group,
    };
}

#[cfg(feature = "storage")]
pub mod storage {
    pub use crate::db::{
        CHANGES_MAX, ChangeCursor, ChangeCursor as NewsMark, CollectorHeartbeat,
        CollectorHeartbeat as SignOfLife, Database, DatabaseInfo, Expired, FleetChanges,
        FleetChanges as News, ForgetOptions, Forgetting, Forgotten, HeldBack, HostKeyUse,
        IdentityConflict, Listened, ListeningCollector, Reach, Reset, Resetting, Resources,
        RowRefusal, Samples, StoreError, StoreErrorKind, StoreReport, StoredSample, Sweep,
        key_users,
    };
}

pub mod web {
    pub use crate::app::health::{Health, answer};
}
