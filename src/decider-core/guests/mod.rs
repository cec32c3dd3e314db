//! Decides which guests should run, and makes it so.
//!
//! `ledger` records the decision, `reconciler` brings each guest to its goal, `starting` decides whether one is started
//! now, and `guard` clears every request that can start one. `evacuating` moves the instances of a fenced host, `crashes`
//! enters crashed guests in a ledger, and `duplicates` finds the guests that run on the wrong host as well. `connections`
//! and `lost` repair what an unfinished evacuation has left, and `allocations` what an interrupted migration has.

pub(super) mod allocations;
pub(super) mod budget;
pub(super) mod connections;
pub(super) mod crashes;
pub(super) mod dispatch;
pub(super) mod duplicates;
pub(super) mod evacuating;
pub(super) mod guard;
pub(super) mod instance_needs;
pub(super) mod instances;
pub(super) mod lost;
pub(super) mod lost_requests;
pub(super) mod placement;
mod progress;
pub(super) mod reconciler;
pub(super) mod reserves;
mod resizes;
mod starting;
pub(super) mod strays;
