//! Command-line support: shared arguments, manual pages, output, and publishing from one-shot commands.

pub(crate) mod args;
pub mod format;
pub(crate) mod manual;
pub mod output;
pub mod sender;
