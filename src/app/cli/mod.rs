//! Command-line support: manual pages, output formats, exit codes, and publishing from one-shot commands.

pub(crate) mod exit;
pub mod format;
pub(crate) mod manual;
pub mod sender;
