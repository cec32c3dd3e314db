//! The released paths of `transport::receiver`.

pub mod amqp {
    pub use crate::transport::receiver::amqp::Consumer;

    pub mod events {
        pub use crate::transport::receiver::amqp::events::ConsumerEvents;
    }

    pub mod notifications {
        pub use crate::transport::receiver::amqp::nova_events::NotificationListener;
    }
}

pub mod clocks {
    pub use crate::transport::receiver::clocks::Clocks;
}

pub mod delay {
    pub use crate::transport::receiver::delay::Delays;
}

pub mod health {
    pub use crate::transport::receiver::health::ReceiverHealth;
}

pub mod intake {
    pub use crate::transport::receiver::intake::{Inlet, Lost, Outlet, Work, intake};
}

pub mod lately {
    pub use crate::transport::receiver::ttl_map::{TTL as LATELY, TtlMap as Lately};
}

pub mod newest {
    pub use crate::transport::receiver::latest_state::{Arrived, newest_of};
}

pub mod receipt {
    pub use crate::transport::receiver::receipt::{Receipt, Settled, Tickets, receipts};
}

pub mod ttl_map {
    pub use crate::transport::receiver::ttl_map::{TTL, TtlMap};
}

pub mod udp {
    pub use crate::transport::receiver::udp::{TRANSPORT, UdpReceiver};
}

pub mod verdicts {
    pub use crate::transport::receiver::verdicts::refused_so_far;
}

pub mod waiting {
    pub use crate::transport::receiver::write_queue::{
        BACKLOG_BYTES_MAX, BACKLOG_MAX, BATCH_BYTES_MAX, Batch, Limits, STATE_AFTER,
        STATES_BYTES_MAX, STATES_MAX, States, WAITING_BYTES_MAX, WAITING_MAX, portions,
    };
}
