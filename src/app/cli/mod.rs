//! Command-line support: shared arguments, manual pages, output, and publishing from one-shot commands.

pub(crate) mod args;
pub(crate) mod format;
pub(crate) mod manual;
pub(crate) mod output;
#[cfg(feature = "publisher")]
pub(crate) mod sender;
