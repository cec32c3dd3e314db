//! The released paths of `ha_app`.

pub use ha_app::{
    ConfigArgs, DRAIN_LIMIT, DaemonError, Format, Stop, exit, load_settings, read_error,
};

/// Parses the program's arguments, and exits on a usage error or a request for help. If the process was started as the
/// agent's I/O probe helper, runs the helper and never returns.
pub fn arguments<Arguments: clap::Parser>() -> Arguments {
    #[cfg(feature = "agent")]
    ha_agent::run_helper_if_requested();
    ha_app::arguments()
}
