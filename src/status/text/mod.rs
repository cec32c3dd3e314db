//! Translates messages, and renders the status and quarantined messages for a terminal.

pub mod i18n;
pub mod quarantine;
pub mod table;
