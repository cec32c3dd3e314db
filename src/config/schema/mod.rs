//! Declares which options exist, and which program uses each.

pub mod foreign;
pub mod lookup;
pub mod options;
pub(crate) mod scope;
pub mod spec;
