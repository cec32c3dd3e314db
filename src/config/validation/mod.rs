//! Checks names and values, and describes the problems that it finds.

mod check;
pub(crate) mod lint;
pub(crate) mod names;
pub mod nearest;
pub(crate) mod problem;
pub(crate) mod rules;
pub(crate) mod settings;
pub mod weak_secret;
