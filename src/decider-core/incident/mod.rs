//! Moves an incident through its phases, and applies the operator's commands to it. Start with `phases`.

pub(super) mod boot_risks;
pub(super) mod booting;
pub(super) mod drill;
pub(super) mod failed;
pub(super) mod justification;
pub(super) mod next_command;
mod open_records;
pub(super) mod orders;
pub(super) mod phases;
pub(super) mod power;
pub(super) mod queued;
pub(super) mod recovering;
pub(super) mod releasing;
pub(super) mod shared_directory;
pub(super) mod watchdog;
