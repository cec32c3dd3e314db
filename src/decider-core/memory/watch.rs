//! Remembers the hosts that may have guests that are down, and what their latest inspection has found.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;

use crate::{Crash, GuestList};

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Watch {
    /// The latest result of [`Action::ListGuestTrouble`](crate::Action::ListGuestTrouble).
    pub(crate) trouble: BTreeMap<String, UtcTime>,
    /// When the latest such listing ended, even if it failed.
    pub(crate) listed_at: Option<UtcTime>,
    pub(crate) hosts: BTreeMap<String, WatchedHost>,
    /// When the destination of each unsuccessful move was marked for inspection, by instance and migration ID.
    pub(crate) followed_moves: BTreeMap<(String, u64), UtcTime>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct WatchedHost {
    pub(crate) since: UtcTime,
    /// Whether something has happened that the latest inspection does not explain.
    pub(crate) has_news: bool,
    /// Whether a guest may yet turn out to be down, because Nova was working on it or did not answer.
    pub(crate) is_unsettled: bool,
    /// Whether a failover or an operator has taken the host over.
    pub(crate) is_left_to_others: bool,
    /// The ID of the inspection's pending request.
    pub(crate) pending: Option<u64>,
    /// The agent's list, until the survey that completes the inspection has arrived.
    pub(crate) list: Option<GuestList>,
    /// Whether Nova has failed to answer in this inspection.
    pub(crate) has_nova_failed: bool,
    pub(crate) inspected_at: Option<UtcTime>,
    /// The instances whose action history has to show whether their owner wants them to run.
    pub(crate) traced: BTreeSet<String>,
    /// By instance ID.
    pub(crate) down: BTreeMap<String, DownGuest>,
    /// Those that a failed resize has stopped.
    pub(crate) stopped_by_resize: Vec<Crash>,
    /// The guests whose alarm an operator has abandoned, for as long as they stay down.
    pub(crate) accepted: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct DownGuest {
    pub(crate) name: String,
    pub(crate) trouble: Trouble,
    pub(crate) since: UtcTime,
}

/// Why a guest counts as down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Trouble {
    StorageLost,
    IoErrors,
    /// The guest may still work, but would not reconnect to its storage, and nothing would notice.
    ProbesFail,
    Crashed,
    Rebooted,
    HostDown,
    /// It runs only on a host on which Nova does not have it.
    Stray,
    /// Nova expects a guest that no agent reports, or has found one stopped that nobody has stopped.
    Gone,
}

impl Trouble {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Trouble::StorageLost => "its host has lost its storage",
            Trouble::IoErrors => "it has I/O errors",
            Trouble::ProbesFail => "its host cannot open new connections to its storage",
            Trouble::Crashed => "it has crashed",
            Trouble::Rebooted => "it has not run since its host's reboot",
            Trouble::HostDown => "its host does not respond",
            Trouble::Stray => "another host runs it, so a start would give its disks two writers",
            Trouble::Gone => "it does not run on its host, and its owner has not stopped it",
        }
    }
}
