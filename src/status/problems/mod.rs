//! Derives problems from the fleet view, and gives each a code, an urgency and a remedy.

pub(crate) mod codes;
pub(crate) mod detection;
pub(crate) mod groups;
pub(crate) mod kinds;
pub mod open_incidents;
pub(crate) mod problem;

#[cfg(test)]
mod codes_tests;
