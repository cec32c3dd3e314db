//! Decides when to fence a host and evacuate its instances.
//!
//! Pure: no I/O and no clock. That includes all submodules. It may not depend on an async runtime, a database or an
//! HTTP client, and of this project it uses only `ha_model`.
//!
//! [`step`] turns facts into actions and a report. The daemon commits the report, runs the actions, and passes their
//! replies to a later step. Each module uses only those below it:
//!
//! | module | purpose |
//! |---|---|
//! | `coverage` | what a failure of each host would lead to |
//! | `outages` | when each guest stopped working, and when it ran again |
//! | `step`, `host_step` | which hosts need attention, and what happens for each |
//! | `alarm` | the escalation of guests that are down, whatever their host's verdict |
//! | `pause` | the operator's pause of all new fences |
//! | `incident` | the phases of an incident, its watchdog, and the operator's commands |
//! | `drain` | emptying a running host |
//! | `guests` | the loop that starts the guests that should run, and evacuations |
//! | `fence` | powering a host off or blocklisting it |
//! | `ledger` | which guests should run |
//! | `host` | a host's wanted state, its evidence, its failures and its reboots |
//! | `turn`, `report` | how a phase reads and acts; every effect passes through `Turn::send_effect` |
//! | `judge` | verdicts, grace periods and gates |
//! | `survey` | what Nova and the agents report about a host's instances |
//! | `memory` | what the leader remembers between steps |
//! | `data` | facts, actions, commands and stored records |
#![forbid(unsafe_code)]

mod alarm;
pub mod coverage;
mod data;
mod drain;
mod fence;
mod guests;
mod host;
mod host_step;
mod incident;
mod judge;
mod ledger;
mod memory;
pub mod outages;
mod pause;
mod report;
mod step;
mod survey;
// These are part of the library, because they test private functions.
#[cfg(test)]
#[path = "tests/unit/mod.rs"]
mod tests;
mod turn;

use std::time::Duration;

pub use self::data::actions::*;
pub use self::data::audit::{Audit, AuditScope, GuestAccount, GuestExcuse, StoredExcuse};
pub use self::data::bmc_log::{BmcLog, CrashKind, HostCrash, LogEntry, LogMark};
pub use self::data::boot_risk::{BootRisk, RiskKind};
pub use self::data::causes::{Cause, Opener};
pub use self::data::ceph_identity::CephIdentity;
pub use self::data::cloud::*;
pub use self::data::commands::*;
pub use self::data::connections::*;
pub use self::data::explanation::*;
pub use self::data::facts::*;
use self::data::names::{name_list, short_list};
pub use self::data::nova_states::{Task, VmState};
pub use self::data::policy::{Mode, Policy};
pub use self::data::preflight::{Access, Group, Preflight, Right, Sample, Samples};
pub use self::data::queue::{Departure, QueueSearch, Queued};
pub use self::data::records::*;
use self::data::sorted::seek;
pub use self::data::states::*;
use self::data::timer::{
    POWER_AGE_MAX, RETRY_PAUSE_MAX, Timer, backoff, between, retry_pause, seconds,
};
use self::data::waits::{
    BLOCKED_MAX, FOLLOWING_INTERVAL, ROUTINE_INTERVAL, URGENT_INTERVAL, WAIT_MAX,
};
pub use self::data::waits::{BOOT_TIME, LIMIT_PERIOD};
pub use self::incident::next_command::NextCommand;
pub use self::judge::case::{Case, CephClients, IncidentView, KdumpWait, NovaView};
pub use self::judge::identity::is_same_uuid;
pub use self::judge::peers::{Peers, Witness};
pub use self::memory::services::{History, Listing, ServiceReport};
pub use self::memory::state::State;
pub use self::report::*;
pub use self::step::{Decision, step};
pub use self::survey::host_instances::FenceImpact;
pub use self::survey::sampling::all_samples;
pub use self::survey::selection::MARK_KEY;

/// Maximum age of the crashes that [`Action::ListCrashes`] returns. It outlasts an ordinary outage of the database or
/// of all deciders.
pub const CRASH_AGE_MAX: Duration = Duration::from_secs(30 * 60);

/// The extra time that a listing takes while the database of one cell hangs. Nova waits 60 s for that database.
pub const CELL_WAIT: Duration = Duration::from_secs(60);

/// How long one [`Action::AwaitKdump`] listens.
pub const KDUMP_WAIT: Duration = Duration::from_secs(60);

/// A guest counts as interrupted by a host shutdown if it stopped at most this long before the agent stopped. A
/// shutdown stops the agent and the guests concurrently, so the agent's last report may already show some guests as
/// stopped.
pub const SHUTDOWN_SLACK: Duration = Duration::from_secs(10);

/// How long a guest stays interrupted through further boots, if its host starts no guest meanwhile.
pub const INTERRUPTION_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
