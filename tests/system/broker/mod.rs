//! Publishing to and consuming from RabbitMQ.

mod compatibility;
mod connection;
mod consumer;
mod notifier;
mod nova_events;
mod spool;
mod spool_releases;

mod quick {
    mod leaks;
}

mod slow {
    mod chaos;
    mod cluster;
    mod silence;
}
