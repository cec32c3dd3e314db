//! Sends readings over UDP and RabbitMQ, and provides the RabbitMQ client.
//!
//! It may not block a pollster or use the database. The receiving side is `ha_collector::receiver`.
//!
//! | module | job |
//! |---|---|
//! | `broker` | RabbitMQ connections and declarations |
//! | `publisher` | the sending side: queues, UDP, RabbitMQ and the disk spool |
#![forbid(unsafe_code)]

pub mod broker;
pub mod publisher;
