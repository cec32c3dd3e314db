//! Reads and writes the telemetry secret and the host key files.

pub mod key_files;
mod key_format;
pub mod keys;
pub mod secret;
