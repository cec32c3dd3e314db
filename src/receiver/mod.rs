//! Takes metering messages in: receives, verifies, reads, and hands them on in batches. Nothing a
//! peer sends can stop it, and a slow database never makes it wait.

pub mod amqp;
pub mod clocks;
pub mod delay;
mod fair_queue;
pub mod health;
pub mod intake;
pub mod newest;
pub mod receipt;
mod senders;
pub mod ttl_map;
pub mod udp;
pub mod verdicts;
pub mod waiting;

#[doc(hidden)]
pub mod lately {
    #[deprecated(note = "use `ttl_map::TtlMap`")]
    pub type Lately<T, const MOST: usize> = super::ttl_map::TtlMap<T, MOST>;
    #[deprecated(note = "use `ttl_map::TTL`")]
    pub const LATELY: std::time::Duration = super::ttl_map::TTL;
}
