//! Empties a running host by migration.

pub(super) mod degradation;
pub(super) mod drain_order;
pub(super) mod drain_plan;
pub(super) mod draining;
pub(super) mod migrating;
