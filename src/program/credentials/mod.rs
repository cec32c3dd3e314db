//! Reads and writes the telemetry secret and the host key files.

pub(crate) mod key_files;
pub(crate) mod keys;
pub(crate) mod secret;
