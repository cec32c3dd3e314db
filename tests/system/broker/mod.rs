//! Publishing to and consuming from RabbitMQ.

mod connection;
mod consumer;
mod notifier;
mod spool;
mod spool_releases;

mod quick {
    mod leaks;
}

mod slow {
    mod chaos;
    mod cluster;
    mod compatibility;
    mod nova_events;
    mod silence;
}
