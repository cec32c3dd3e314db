//! Behaviour that all daemons share: startup, logging, metrics, reload and shutdown.

mod lifecycle;
mod reload;

mod quick {
    mod metrics;
}
