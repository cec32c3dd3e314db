//! Empties a running host by migration.
//!
//! Pure: no I/O and no clock.

pub(super) mod degradation;
pub(super) mod drain_order;
pub(super) mod drain_plan;
pub(super) mod draining;
pub(super) mod migrating;
