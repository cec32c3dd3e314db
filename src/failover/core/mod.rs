//! Decides when to fence a host and evacuate its instances.
//!
//! Pure: no I/O and no clock.
//!
//! [`step`] turns facts into actions and a report. The daemon commits the report, runs the actions, and passes their
//! replies to a later step. To follow one host through a step, read:
//!
//! | module | purpose |
//! |---|---|
//! | `step`, `notable`, `host_step` | which hosts need attention, and what happens for each |
//! | `context`, `case` | everything that is known about the host |
//! | `census`, `outages`, `storage_loss` | its lost storage, hosts that failed with it, and hosts that still reach that storage |
//! | `verdict`, `bmc_log`, `crash_proof`, `grace`, `gates`, `causes` | whether it has failed, and whether it may be fenced |
//! | `selection`, `eligibility`, `preflight`, `disks`, `targets` | what an evacuation needs: a state, rights, and a host with the disks |
//! | `incident` | the phases: `failed`, `fencing`, `evacuating` with `instances`, `recovering` and `releasing` |
//! | `justification` | whether the reason for a fence still holds |
//! | `resuming` | which guests a reboot has stopped |
//! | `storage_fence`, `blocklist`, `unblocking` | the fallback to a Ceph blocklist |
//! | `ceph_clients` | how an evacuated guest gets its Ceph locks early |
//! | `reserves` | spare hosts that a failover enables |
//! | `faulty_paths`, `degradation`, `drain_order`, `drain_plan` | when a running host is drained, and what can move |
//! | `draining`, `migrating` | the phases of a drain, and its migrations |
//! | `drill`, `crashes` | rehearsals, and restarts of crashed guests |
//! | `turn` | how a phase reads and acts; every effect passes through `Turn::act_for` |

mod actions;
mod assessment;
mod blocklist;
mod bmc_log;
mod case;
mod causes;
mod census;
mod ceph_clients;
mod cloud;
mod codes;
mod commands;
mod context;
pub mod coverage;
mod crash_proof;
mod crashes;
mod degradation;
mod disks;
mod dispatch;
mod drain_order;
mod drain_plan;
mod draining;
mod drill;
mod eligibility;
mod evacuating;
mod explanation;
mod facts;
mod failed;
mod faulty_paths;
mod fencing;
mod gates;
mod grace;
mod host_step;
mod identity;
mod incident;
mod instance_needs;
mod instances;
mod justification;
mod legacy;
mod migrating;
mod migrations;
mod moved;
mod notable;
mod observing;
mod obstacle;
mod orders;
mod outages;
mod policy;
mod preflight;
mod records;
mod recovering;
mod releasing;
mod report;
mod requests;
mod reserves;
mod resuming;
mod sampling;
mod selection;
mod services;
mod sorted;
mod state;
mod step;
mod storage_fence;
mod storage_loss;
mod targets;
mod timer;
mod turn;
mod unblocking;
mod verdict;
mod waits;
mod watch;

use std::time::Duration;

pub use self::actions::*;
pub use self::bmc_log::{BmcLog, CrashKind, HostCrash, LogEntry, LogMark};
pub use self::case::{Case, IncidentView, KdumpWait, NovaView};
pub use self::causes::{Cause, Opener};
pub use self::census::{Peers, Witness};
pub use self::cloud::*;
pub use self::commands::*;
pub use self::eligibility::Stakes;
pub use self::explanation::*;
pub use self::facts::*;
pub(crate) use self::identity::is_same_uuid;
pub use self::policy::{Mode, Policy};
pub use self::preflight::{Access, Group, Preflight, Right, Sample, Samples};
pub use self::records::*;
pub use self::report::*;
pub(crate) use self::sampling::all_samples;
pub use self::selection::MARK_KEY;
pub use self::services::{History, Listing, ServiceReport};
pub use self::state::State;
pub use self::step::{Decision, step};

/// Maximum age of the crashes that [`Action::ListCrashes`] returns.
pub const CRASH_AGE_MAX: Duration = Duration::from_secs(120);

/// The extra time that a listing takes while the database of one cell hangs. Nova waits 60 s for that database.
pub const CELL_WAIT: Duration = Duration::from_secs(60);

/// How long one [`Action::AwaitKdump`] listens.
pub const KDUMP_WAIT: Duration = Duration::from_secs(60);

/// The period of [`Policy::power_offs_per_hour`].
pub const POWER_OFF_PERIOD: Duration = Duration::from_secs(3600);

/// A guest counts as interrupted by a host shutdown if it stopped at most this long before the agent stopped. A
/// shutdown stops the agent and the guests concurrently, so the agent's last report may already show some guests as
/// stopped.
pub const SHUTDOWN_SLACK: Duration = Duration::from_secs(10);
