//! The database layer on each engine.

mod accounts;
mod authentication;
mod backup;
mod batches;
mod clock_jumps;
mod current_state;
mod docs;
mod galera;
mod gnocchi;
mod history;
mod instance_polls;
mod mysql;
mod mysql_variants;
mod postdated;
mod quarantine;
mod queries;
mod retention;
mod server_logs;
mod silence;

mod slow {
    mod outages;
    mod shared_writers;
}
