//! The RabbitMQ client shared by publishers and the collector: connections, timeouts and declarations.
//!
//! Callers decide when to reconnect after a failure.

mod connect;
mod declare;
mod error;
mod exchange;
mod inspect;
mod reactor;
mod socket;
mod tls;

pub use connect::{Broker, CONNECT_LIMIT, Link, REPLY_LIMIT, in_time};
pub use declare::Queue;
pub use error::BrokerError;
pub use inspect::QueueState;
