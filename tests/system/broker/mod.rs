//! Publishing to and consuming from RabbitMQ.

mod chaos;
mod cluster;
mod compatibility;
mod connection;
mod consumer;
mod leaks;
mod notifier;
mod nova_events;
mod silence;
mod spool;
mod spool_releases;
