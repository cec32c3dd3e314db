//! The released paths of `app`.

pub use crate::app::{
    ConfigArgs, DRAIN_LIMIT, DaemonError, Format, Stop, arguments, exit, load_settings, read_error,
};
