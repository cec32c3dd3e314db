//! Observes one host, and keeps its power, Nova service and maintenance in the state that its incident wants.

pub(super) mod boots;
pub(super) mod failure;
pub(super) mod observing;
pub(super) mod wanted;
