//! Small utilities that every other module may use.

pub mod clock;
pub(crate) mod files;
pub mod log;
pub mod metrics;
pub(crate) mod text;
