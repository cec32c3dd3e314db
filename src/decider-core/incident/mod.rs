//! Moves an incident through its phases, and applies the operator's commands to it. Start with `phases`.

pub(super) mod boot_risks;
pub(super) mod booting;
pub(super) mod drill;
pub(super) mod failed;
pub(super) mod justification;
mod lost_fence;
pub(super) mod next_command;
mod off_cause;
mod open_records;
pub(super) mod orders;
pub(super) mod phases;
pub(super) mod power;
mod power_plan;
pub(super) mod queued;
pub(super) mod recovering;
pub(super) mod releasing;
pub(super) mod shared_directory;
pub(super) mod watchdog;
