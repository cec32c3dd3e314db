//! What the leader remembers between steps. A new leader rebuilds it from the stored records and new reads.

pub(super) mod attempts;
pub(super) mod clock_jump;
pub(super) mod duplicates;
pub(super) mod faulty_paths;
pub(super) mod fence_round;
pub(super) mod host_memory;
pub(super) mod hosts_to_process;
pub(super) mod journalled;
pub(super) mod observations;
pub(super) mod outages;
pub(super) mod progress;
pub(super) mod purges;
pub(super) mod reads;
pub(super) mod requests;
pub(super) mod services;
pub(super) mod sessions;
pub(super) mod state;
pub(super) mod stopwatch;
pub(super) mod storage_loss;
pub(super) mod targets;
pub(super) mod waits;
pub(super) mod watch;
