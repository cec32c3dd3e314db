//! Converts stored state changes and Nova's notifications into events.

pub(crate) mod changes;
pub(crate) mod details;
pub(crate) mod event;
mod nova;
