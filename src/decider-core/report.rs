//! Defines the report of a step: journal entries, changed records and answers to commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::data::codes::codes;
use super::data::commands::Answer;
use super::data::explanation::{Assessment, Preview};
use super::data::records::{HostRecord, Write};
use super::data::states::Verdict;
use super::judge::case::Case;
use ha_model::UtcTime;

/// The findings and decisions of one step. `events`, `writes` and `answers` must be committed in one transaction, under
/// the lease, before any action of the step runs. If the commit fails, the new state must be discarded.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The new journal entries.
    pub events: Vec<Event>,
    /// The records that have changed.
    pub writes: Vec<Write>,
    /// The answers to operators' commands.
    pub answers: Vec<Answer>,
    /// The verdicts of all compute hosts that are not healthy or have an incident.
    pub verdicts: Vec<(String, Verdict)>,
    /// The hosts whose evidence the next step relies on: those in `verdicts`, and the hosts that confirm their storage
    /// loss. The daemon may defer reading those that have no incident and only lack readings.
    pub relied_on: BTreeSet<String>,
    /// Whether the next step should follow sooner than usual, because a failover is about to advance.
    pub is_time_critical: bool,
    /// The hosts that this step's actions fence while they may still be running, except `fenced_copies`.
    pub powered_off: BTreeSet<String>,
    /// Those that are fenced for a second copy of a guest. They have an hourly count of their own, so that other fences
    /// cannot keep a second writer running.
    pub fenced_copies: BTreeSet<String>,
    /// The incidents in the `failed` phase, up to [`PREVIEWS_MAX`].
    pub previews: Vec<Preview>,
    /// The instances that have been journalled as running on several hosts, and still do.
    pub duplicates: BTreeSet<String>,
}

impl Report {
    pub(super) fn write_host(&mut self, name: &str, record: &HostRecord) {
        self.writes
            .push(Write::Host(name.to_owned(), record.clone().into()));
    }
}

/// Maximum number of previews in a report. Additional incidents get no preview, which keeps the report cheap to publish
/// during a mass outage.
pub const PREVIEWS_MAX: usize = 50;

/// A journal entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub at: UtcTime,
    /// The host name; empty if the event concerns no particular host.
    pub host: String,
    pub incident: Option<u64>,
    pub kind: EventKind,
    /// A one-line message, which may quote names and errors from other systems.
    pub message: String,
    /// The facts and policy behind the event, shared by all events of one host and step.
    pub basis: Option<Arc<Basis>>,
}

/// The input and result of the verdict table and the gates. [`Case::assess`] recomputes the result from the input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    pub case: Case,
    pub assessment: Assessment,
}

codes! {
    /// The kinds of journal entry.
    EventKind {
        /// A host's verdict changed.
        Verdict = "verdict",
        Opened = "opened",
        /// The grace period has ended, and the set of closed gates changed.
        Held = "held",
        WouldFence = "would_fence",
        /// An effect is about to be attempted.
        Action = "action",
        ActionFailed = "action_failed",
        Phase = "phase",
        Instance = "instance",
        NeedsOperator = "needs_operator",
        Command = "command",
        /// A fence device was verified, or its check failed or passed again.
        Device = "device",
        Kdump = "kdump",
        /// A crashed guest runs again, or was not restarted.
        Crash = "crash",
        Closed = "closed",
        /// An incident has been waiting for a few seconds. The message names the condition that it is waiting for.
        Wait = "wait",
        /// A condition that would block a failover has appeared. `Unblocked` reports its end.
        Blocked = "blocked",
        Unblocked = "unblocked",
        /// A notification about the incident was delivered, or has failed.
        Notification = "notification",
        WouldDrain = "would_drain",
        /// A guest runs on this host and on another.
        Duplicate = "duplicate",
    }
}
