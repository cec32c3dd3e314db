//! Reads the part of `compute-ha status` that comes from the journal.

use ha_app::DaemonError;
use ha_decider::journal::{DeciderStatus, Journal, JournalError, RunningDecider};
use ha_decider_core::{GuestAccount, Incident, LeftDisabled, Pause};
use ha_model::{Secret, UtcTime};
use ha_status::i18n::Language::English;
use ha_support::text::sanitize;

use crate::incident_summary::needs_operator_urgently;
use crate::{decider_warnings, guest_account};

#[derive(Default)]
pub(super) struct JournalStatus {
    /// The open incidents. Those that require operator action come first.
    pub(super) open_incidents: Vec<Incident>,
    /// The pause that `compute-ha pause` has set.
    pub(super) pause: Option<Pause>,
    /// The running deciders, with the leader first.
    deciders: Vec<RunningDecider>,
    has_had_leader: bool,
    left_disabled: Vec<LeftDisabled>,
}

impl JournalStatus {
    /// A database without the decider's tables has an empty status.
    pub(super) async fn read(connection: &Secret) -> Result<JournalStatus, DaemonError> {
        let read = async {
            let journal = Journal::new(connection)?;
            let status = JournalStatus::read_from(&journal).await;
            journal.close().await;
            status
        };
        match read.await {
            Err(JournalError::NotMigrated) => Ok(JournalStatus::default()),
            result => result.map_err(|error| DaemonError::failed("reading the incidents", error)),
        }
    }

    async fn read_from(journal: &Journal) -> Result<JournalStatus, JournalError> {
        let mut status = JournalStatus {
            open_incidents: journal.open_incidents().await?,
            pause: journal.pause().await?,
            deciders: journal.deciders().await?,
            has_had_leader: journal.has_had_leader().await?,
            left_disabled: Vec::new(),
        };
        let incidents = &mut status.open_incidents;
        incidents.sort_by_key(|incident| incident.needs.is_empty());
        if let Some(leader) = status.leader_status() {
            status.left_disabled = leader.left_disabled.clone();
        }
        Ok(status)
    }

    /// Removes what concerns only other hosts.
    pub(super) fn retain_hosts(&mut self, hosts: &[String]) {
        self.open_incidents
            .retain(|incident| hosts.contains(&incident.host));
        self.left_disabled
            .retain(|disabled| hosts.contains(&disabled.host));
    }

    fn leader(&self) -> Option<&RunningDecider> {
        self.deciders.first().filter(|decider| decider.is_leader)
    }

    fn leader_status(&self) -> Option<&DeciderStatus> {
        self.leader()?.status.as_ref()
    }

    fn lacks_leader(&self) -> bool {
        self.has_had_leader && self.leader().is_none()
    }

    /// What the leader's latest audit has found.
    pub(super) fn guests(&self) -> Option<&GuestAccount> {
        self.leader_status()?.guests.as_ref()
    }

    /// Whether an operator is needed, or a failed host would not be recovered.
    pub(super) fn is_urgent(&self) -> bool {
        self.open_incidents.iter().any(needs_operator_urgently)
            || self.leader().is_some_and(is_stopped)
            || self.pause.is_some()
            || self.lacks_leader()
    }

    /// The hosts of the deciders whose stop file exists.
    pub(super) fn stopped_hosts(&self) -> Vec<&str> {
        let stopped = self.deciders.iter().filter(|decider| is_stopped(decider));
        stopped.map(|decider| decider.host.as_str()).collect()
    }

    /// Returns a sentence for each thing that is wrong besides the incidents.
    pub(super) fn warnings(&self, now: UtcTime) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.lacks_leader() {
            warnings.push(English.text(if self.deciders.is_empty() {
                "decider-none"
            } else {
                "decider-no-leader"
            }));
        }
        if let Some(pause) = &self.pause {
            warnings.push(format!("PAUSED: {}", sanitize(&pause.describe())));
        }
        warnings.extend(self.stop_file_warning());
        if let Some(account) = self.guests()
            && guest_account::is_stale(account, now)
        {
            warnings.push(guest_account::describe(account, now, English));
        }
        warnings.extend(
            self.leader_status()
                .and_then(|status| decider_warnings::lost_standbys(status, English)),
        );
        let hosts = self.left_disabled.iter();
        warnings.extend(hosts.map(|host| decider_warnings::left_disabled(host, English)));
        warnings
    }

    fn stop_file_warning(&self) -> Option<String> {
        let hosts = sanitize(&self.stopped_hosts().join(", "));
        if hosts.is_empty() {
            None
        } else if self.leader().is_some_and(is_stopped) {
            Some(format!("Failover is PAUSED by the stop file on {hosts}."))
        } else {
            Some(format!(
                "Failover will pause if the decider on {hosts} takes over, because of its stop file."
            ))
        }
    }
}

fn is_stopped(decider: &RunningDecider) -> bool {
    let status = decider.status.as_ref();
    status.is_some_and(|status| status.is_stopped)
}
