//! Derives the commands with which an operator can move an incident on. Notifications and the dashboard show these.
//!
//! They follow from codes and states only, because a message can contain text from a tenant.

use crate::{Cause, Incident, Instance, InstanceState, Need, NeedCode, Phase};

/// A command that applies to an incident now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NextCommand {
    ApproveFence,
    ApproveDrain,
    ConfirmIdentity,
    ConfirmOff,
    /// `approve`, for evacuations that have not succeeded.
    RetryEvacuations,
    Recover {
        accepts_disks: bool,
        is_queue_purged: bool,
    },
    RetryDrain,
    EndDrain,
    Abandon,
}

impl NextCommand {
    /// Returns the command line. `host` must be quoted for a shell.
    pub fn line(self, incident: u64, host: &str) -> String {
        let arguments = match self {
            NextCommand::ApproveFence
            | NextCommand::ApproveDrain
            | NextCommand::RetryEvacuations => format!("approve {incident}"),
            NextCommand::ConfirmIdentity => format!("confirm-identity {host}"),
            NextCommand::ConfirmOff => {
                format!("confirm-off {incident} --reason 'powered off by hand'")
            }
            NextCommand::Recover {
                accepts_disks,
                is_queue_purged,
            } => {
                let disks = if accepts_disks { " --accept-disks" } else { "" };
                let queue = if is_queue_purged {
                    " --queue-purged"
                } else {
                    ""
                };
                format!("recover {incident}{disks}{queue}")
            }
            NextCommand::RetryDrain => format!("drain {host}"),
            NextCommand::EndDrain => format!("drain --end {host}"),
            NextCommand::Abandon => format!("abandon {incident} --reason 'handled by hand'"),
        };
        format!("compute-ha {arguments}")
    }
}

impl Incident {
    /// Returns all commands that apply. They are alternatives, not a sequence of steps.
    pub fn next_commands(&self) -> Vec<NextCommand> {
        if self.closed.is_some() {
            return Vec::new();
        }
        let mut commands: Vec<NextCommand> = self
            .needs
            .iter()
            .filter_map(|need| self.command_for(need))
            .collect();
        // `confirm-identity` is refused for any other problem of identity, such as a missing device.
        let is_unverified = |need: &Need| need.cause == Some(Cause::IdentityUnverified);
        if self.needs.iter().any(is_unverified) {
            commands.push(NextCommand::ConfirmIdentity);
        }
        if self.phase == Phase::Evacuating {
            commands.extend(self.retry_command());
        }
        if self.phase == Phase::Evacuated {
            commands.extend(self.return_command());
        }
        if self.is_draining() {
            commands.push(NextCommand::EndDrain);
        }
        if !self.needs.is_empty() {
            commands.push(NextCommand::Abandon);
        }
        commands.sort();
        commands.dedup();
        commands
    }

    /// Returns the command that ends a need, if there is one.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn command_for(&self, need: &Need) -> Option<NextCommand> {
        match need.code {
            NeedCode::Approval if self.is_draining() => Some(NextCommand::ApproveDrain),
            NeedCode::Approval if self.awaits_consent() => Some(NextCommand::ApproveFence),
            NeedCode::Approval => Some(NextCommand::RetryEvacuations),
            NeedCode::Identity | NeedCode::FenceFailed => self
                .accepts_confirmation()
                .then_some(NextCommand::ConfirmOff),
            NeedCode::NoCapacity
            | NeedCode::NovaRefuses
            | NeedCode::EvacuationFailed
            | NeedCode::EvacuationUnanswered => self.retry_command(),
            NeedCode::InstancesLeft | NeedCode::QueuedRequest | NeedCode::DiskReplaced => {
                self.return_command()
            }
            NeedCode::DrainStalled => Some(NextCommand::RetryDrain),
            NeedCode::OwnHost
            | NeedCode::InstanceBlocked
            | NeedCode::NotRunning
            | NeedCode::RecoveryStalled
            | NeedCode::Suspended
            | NeedCode::NotFenced => None,
        }
    }

    /// Returns `recover` with the assurances that it needs, unless it would be refused even so.
    pub fn return_command(&self) -> Option<NextCommand> {
        let is_queue_purged = self.has_need(NeedCode::QueuedRequest);
        let accepts_disks = self.any_instance(Instance::may_have_left_a_disk);
        // `--accept-disks` lets the returning host delete the original disks. It is suggested only once the need
        // `disk_replaced` has been raised, and not while the disks have merely not been compared yet.
        let awaits_disk_comparison = accepts_disks && !self.has_need(NeedCode::DiskReplaced);
        let would_be_accepted = match self.phase {
            Phase::Evacuating | Phase::Evacuated => !self.must_stay_off && !awaits_disk_comparison,
            Phase::Recovering => is_queue_purged && !awaits_disk_comparison,
            Phase::Drained => true,
            _ => false,
        };
        would_be_accepted.then_some(NextCommand::Recover {
            accepts_disks,
            is_queue_purged,
        })
    }

    /// Returns `approve` if an evacuation has not succeeded, and the incident's phase accepts a retry.
    fn retry_command(&self) -> Option<NextCommand> {
        use InstanceState::{Failed, NoCapacity, Refused, Unanswered};
        let has_unsuccessful_evacuation = self.any_instance(|instance| {
            matches!(instance.state, NoCapacity | Refused | Unanswered | Failed)
        });
        let would_be_accepted = self.is_evacuating() || self.is_returning_by_itself();
        (has_unsuccessful_evacuation && would_be_accepted).then_some(NextCommand::RetryEvacuations)
    }

    /// Whether an approval would allow a fence or a drain, or the power-off of a blocklisted host.
    pub(super) fn awaits_consent(&self) -> bool {
        let has_role_down_need = self
            .needs
            .iter()
            .any(|need| need.cause == Some(Cause::RoleDown));
        matches!(self.phase, Phase::Failed | Phase::Degraded)
            || (self.is_storage_fenced() && has_role_down_need)
    }

    /// Whether the host has yet to be confirmed as off.
    pub(super) fn accepts_confirmation(&self) -> bool {
        let is_only_blocklisted = self.is_storage_fenced() && self.phase != Phase::Recovering;
        matches!(self.phase, Phase::Failed | Phase::Fencing) || is_only_blocklisted
    }
}
