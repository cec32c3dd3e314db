//! Carries readings from agents to collectors, over UDP and RabbitMQ.
//!
//! | module | job |
//! |---|---|
//! | `wire` | message encoding and authentication |
//! | `broker` | RabbitMQ connections and declarations |
//! | `publisher` | the sending side: queues, UDP, RabbitMQ and the disk spool |
//! | `receiver` | the receiving side: verification, load shedding and the writer's queue |

#[cfg(feature = "broker")]
pub mod broker;
#[cfg(feature = "publisher")]
pub mod publisher;
#[cfg(feature = "collector")]
pub mod receiver;
pub mod wire;
