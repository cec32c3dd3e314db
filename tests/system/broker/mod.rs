//! Publishing to and consuming from RabbitMQ.

mod connection;
mod spool;
mod spool_releases;

mod quick {
    mod leaks;
}

mod slow {
    mod chaos;
    mod cluster;
    mod compatibility;
    mod consumer;
    mod notifier;
    mod nova_events;
    mod silence;
    mod unchanged;
}
