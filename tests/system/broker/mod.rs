//! Publishing to and consuming from RabbitMQ.

mod chaos;
mod cluster;
mod connection;
mod consumer;
mod leaks;
mod notifier;
mod spool;
