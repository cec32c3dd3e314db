//! Stores the collector's heartbeats, and what follows from them about silent hosts.

pub(crate) mod cross_check;
mod future_times;
pub(crate) mod heartbeat;
mod silence;
#[cfg(test)]
mod tests;
