//! The released paths of `ha_collector::receiver`.
//!
//! This file only re-exports items under the paths that releases have published, so that code written against them
//! still compiles. An item that was renamed or moved keeps its old path too: `New as Old` is such an old name.

pub mod amqp {
    pub use ha_collector::receiver::amqp::Consumer;

    pub mod events {
        pub use ha_collector::receiver::amqp::events::ConsumerEvents;
    }

    pub mod notifications {
        pub use ha_collector::receiver::amqp::nova_events::NotificationListener;
    }
}

pub mod clocks {
    pub use ha_collector::receiver::clocks::Clocks;
}

pub mod delay {
    pub use ha_collector::receiver::delay::Delays;
}

pub mod health {
    pub use ha_collector::receiver::health::ReceiverHealth;
}

pub mod intake {
    pub use ha_collector::receiver::intake::{Inlet, Lost, Outlet, Work, intake};
}

pub mod lately {
    pub use ha_collector::receiver::ttl_map::{TTL as LATELY, TtlMap as Lately};
}

pub mod newest {
    pub use ha_collector::receiver::latest_state::{Arrived, newest_of};
}

pub mod receipt {
    pub use ha_collector::receiver::receipt::{Receipt, Settled, Tickets, receipts};
}

pub mod ttl_map {
    pub use ha_collector::receiver::ttl_map::{TTL, TtlMap};
}

pub mod udp {
    pub use ha_collector::receiver::udp::{TRANSPORT, UdpReceiver};
}

pub mod verdicts {
    pub use ha_collector::receiver::verdicts::refused_so_far;
}

pub mod waiting {
    pub use ha_collector::receiver::write_queue::{
        BACKLOG_BYTES_MAX, BACKLOG_MAX, BATCH_BYTES_MAX, Batch, Limits, STATE_AFTER,
        STATES_BYTES_MAX, STATES_MAX, States, WAITING_BYTES_MAX, WAITING_MAX, portions,
    };
}
