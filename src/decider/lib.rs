//! The decider: fences failed hosts and evacuates their instances. `docs/reference/decider.md` is its specification.
//!
//! It may not decide what to do with a host, which is the job of `ha_decider_core`, or depend on another daemon.
//!
//! | module | job |
//! |---|---|
//! | `evidence` | reads the facts about hosts and guests from the database |
//! | `journal` | stores the lease, incidents, journal entries and operator commands |
//! | `nova` | calls Nova and the other OpenStack services, and probes the credential's rights |
//! | `brokers` | finds and purges the hosts' queues on Nova's message brokers |
//! | `notify` | sends mail and webhook notifications |
//! | `daemon` | `compute-ha decide`: holds the lease, runs the loop and executes the actions |
#![forbid(unsafe_code)]
// Proving that an action's future is `Send` descends through lapin's deeply nested types.
#![recursion_limit = "256"]

pub mod brokers;
pub mod daemon;
pub mod evidence;
pub mod journal;
pub mod notify;
pub mod nova;
