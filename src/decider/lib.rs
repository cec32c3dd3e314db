//! The decider: fences failed hosts and evacuates their instances. `docs/reference/decider.md` is its specification.
//!
//! | module | job |
//! |---|---|
//! | `core` | the crate `ha_decider_core`: verdicts, gates and incidents, as a pure function of facts |
//! | `evidence` | reads the facts about hosts and guests from the database |
//! | `journal` | stores the lease, incidents, journal entries and operator commands |
//! | `fence` | runs fence agents and the Ceph blocklist, and reads the devices file |
//! | `nova` | calls Nova and the other OpenStack services, and probes the credential's rights |
//! | `notify` | sends mail and webhook notifications |
//! | `daemon` | `compute-ha decide`: holds the lease, runs the loop and executes the actions |

pub mod daemon;
pub(crate) mod evidence;
pub mod fence;
pub mod journal;
pub mod notify;
pub mod nova;

pub use ha_decider_core as core;
