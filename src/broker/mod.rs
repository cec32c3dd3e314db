//! The message broker, as publishers and the collector share it: one connection to one member of the
//! cluster, with a deadline on each wait, and the declaration of exchange and queues.
//!
//! Nothing here is tried again: whoever uses a connection decides what its end means, and asks for
//! another one.

mod backoff;
mod connect;
mod declare;
mod error;
mod exchange;
mod inspect;
mod reactor;
mod socket;
mod tls;

pub use backoff::Backoff;
pub use connect::{Broker, CONNECT_LIMIT, Link, REPLY_LIMIT, in_time};
pub use declare::Queue;
pub use error::BrokerError;
pub use inspect::QueueState;
pub(crate) use socket::connector as tls_connector;
