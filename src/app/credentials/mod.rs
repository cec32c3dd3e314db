//! Reads and writes the telemetry secret and the host key files.

pub(crate) mod key_files;
mod key_format;
pub(crate) mod keys;
pub(crate) mod secret;
