//! The released paths of `ha_transport::publisher`.

pub mod notifier {
    pub use ha_transport::publisher::amqp::{
        DRAIN_LIMIT, LIVE_LIMIT, NotifierPublisher, Tell, in_memory,
    };

    pub mod delivery {
        pub use ha_transport::publisher::amqp::delivery::{Delivery, Undeliverable, begin};
    }

    pub mod undelivered {
        pub use ha_transport::publisher::amqp::backlog::{Backlog, Memory, Undelivered};
    }
}

pub mod queue {
    pub use ha_transport::publisher::queue::{Batch, Queue, ROUNDS_MAX};
}

pub mod spool {
    pub use ha_transport::publisher::spool::{HANG_LIMIT, READY_MAX, Spool, Tell};

    pub mod disk {
        pub use ha_transport::publisher::spool::disk::{DiskFolder, Used, folder_of, used};
    }

    pub mod events {
        pub use ha_transport::publisher::spool::events::{SpoolEvent, SpoolLoss, SpoolView};
    }

    pub mod news {
        pub use ha_transport::publisher::spool::events::{
            SpoolEvent as Spooling, SpoolLoss, SpoolView,
        };
    }

    pub mod record {
        pub use ha_transport::publisher::spool::record::{
            Position, READINGS_BYTES_MAX, READINGS_MAX, RECORD_BYTES_MAX, Record, lines, progress,
            read_line, read_progress,
        };
    }

    pub mod store {
        pub use ha_transport::publisher::spool::store::{
            AGE_MAX, Folder, Losses, SEGMENT_BYTES_MAX, SEGMENTS_MAX, Stats, Store, Stored,
        };
    }

    pub mod worker {
        pub use ha_transport::publisher::spool::worker::work;
    }
}

pub mod udp {
    pub use ha_transport::publisher::udp::{Outcome, UdpPublisher, connected};
}
