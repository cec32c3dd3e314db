//! Suggests the `compute-ha` commands with which an operator can move an incident on. Notifications and the dashboard
//! show them.
//!
//! Suggestions come from the needs and from the incident's phase. They depend only on codes and states, never on a
//! need's message, because that can contain text from a tenant.

use ha_model::Operand;

use crate::{Cause, Incident, Instance, InstanceState, Need, NeedCode, Phase, RiskKind};

/// A command that applies to an incident now. Suggestions are listed in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NextCommand {
    /// Allows the decider to fence the host.
    ApproveFence,
    /// Allows the decider to start a drain.
    ApproveDrain,
    /// States that the configured fence devices really control this host.
    ConfirmIdentity,
    /// States that the operator has powered the host off, which then counts as its fence.
    ConfirmOff,
    /// Repeats the evacuations that have not succeeded.
    RetryEvacuations,
    /// Returns the host to service.
    Recover {
        /// Accepts that the host deletes the original disks of instances that were evacuated without them.
        accepts_disks: bool,
        /// States that the host's message queue was purged, so that it will not execute outdated requests.
        is_queue_purged: bool,
    },
    /// Orders a stalled drain again.
    RetryDrain,
    /// Cancels a drain, or returns the drained host to service.
    EndDrain,
    /// Closes the incident, and leaves the host to the operator.
    Abandon,
}

impl NextCommand {
    /// Returns the command line.
    pub fn line(self, incident: u64, host: &str) -> String {
        let host = Operand(host);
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
                let mut arguments = format!("recover {incident}");
                if accepts_disks {
                    arguments += " --accept-disks";
                }
                if is_queue_purged {
                    arguments += " --queue-purged";
                }
                arguments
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
        // `command_for` gives one command per need. An unverified fence device has this second way out.
        if self.has_need_caused_by(Cause::IdentityUnverified) {
            commands.push(NextCommand::ConfirmIdentity);
        }

        // These apply in their phases even without a need.
        if self.phase == Phase::Evacuating {
            commands.extend(self.retry_command());
        }
        if self.phase == Phase::Evacuated {
            commands.extend(self.return_command());
        }
        if self.is_draining() {
            commands.push(NextCommand::EndDrain);
        }

        // An operator who is asked for help can always give the incident up.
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
            NeedCode::Approval => Some(self.approval_command()),
            NeedCode::Identity | NeedCode::FenceFailed => self
                .accepts_confirm_off()
                .then_some(NextCommand::ConfirmOff),
            NeedCode::NoCapacity
            | NeedCode::NovaRefuses
            | NeedCode::EvacuationFailed
            | NeedCode::EvacuationUnanswered => self.retry_command(),
            NeedCode::InstancesLeft | NeedCode::QueuedRequest | NeedCode::DiskReplaced => {
                self.return_command()
            }
            NeedCode::DrainStalled => Some(NextCommand::RetryDrain),
            // These have no command of their own.
            NeedCode::OwnHost
            | NeedCode::InstanceBlocked
            | NeedCode::NotRunning
            | NeedCode::RecoveryStalled
            | NeedCode::Suspended
            | NeedCode::UnrequestedBoot
            | NeedCode::NotFenced => None,
        }
    }

    /// Returns `recover` with the options that it needs, or None if the decider would refuse it even with them.
    pub fn return_command(&self) -> Option<NextCommand> {
        let may_have_queued_request = self.has_need(NeedCode::QueuedRequest)
            || self
                .boot_risk(|kind| kind == RiskKind::QueuedRequest)
                .is_some();
        let may_hold_original_disk = self.any_instance(Instance::may_have_left_a_disk);
        let recover = NextCommand::Recover {
            accepts_disks: may_hold_original_disk,
            is_queue_purged: may_have_queued_request,
        };
        // For a drained host, `recover` only ends the drain, so none of the checks below applies.
        if self.phase == Phase::Drained {
            return Some(recover);
        }

        // `--accept-disks` can destroy data. So it is suggested only once a disk is known to have been replaced, and
        // not while the decider still compares the disks on the old and the new host.
        let is_comparing_disks = may_hold_original_disk && !self.has_need(NeedCode::DiskReplaced);
        if is_comparing_disks {
            return None;
        }
        // A purge could still miss the request, and nothing would hold back a power-on by hand.
        let is_held = self
            .boot_risk(|kind| kind == RiskKind::HeldRequest)
            .is_some();
        if is_held && (may_have_queued_request || self.is_confirmed_by_operator()) {
            return None;
        }
        let must_stay_off = self
            .boot_risk(|kind| kind.refuses_recover() && !kind.has_option())
            .is_some();
        match self.phase {
            Phase::Evacuating | Phase::Evacuated if must_stay_off => None,
            Phase::Evacuating | Phase::Evacuated => Some(recover),
            // The recovery has begun, so the command is useful only for its `--queue-purged`.
            Phase::Recovering if may_have_queued_request => Some(recover),
            _ => None,
        }
    }

    /// Returns what `approve` would mean in the incident's present phase.
    fn approval_command(&self) -> NextCommand {
        if self.is_draining() {
            NextCommand::ApproveDrain
        } else if self.can_approve_fence_or_drain() {
            NextCommand::ApproveFence
        } else {
            NextCommand::RetryEvacuations
        }
    }

    /// Returns `approve` if an evacuation has not succeeded, and the incident's phase accepts a retry.
    fn retry_command(&self) -> Option<NextCommand> {
        use InstanceState::{Failed, NoCapacity, Refused, Unanswered};
        let has_unsuccessful_evacuation = self.any_instance(|instance| {
            matches!(instance.state, NoCapacity | Refused | Unanswered | Failed)
        });
        let can_retry = has_unsuccessful_evacuation && self.can_still_evacuate();
        can_retry.then_some(NextCommand::RetryEvacuations)
    }

    /// Whether the incident is evacuating, or can go back to that. A host that is booting without an operator's command
    /// can still be fenced again and evacuated.
    pub(super) fn can_still_evacuate(&self) -> bool {
        self.is_evacuating() || self.is_returning_by_itself()
    }

    /// Whether an approval would allow a fence or a drain, as opposed to a retry.
    pub(super) fn can_approve_fence_or_drain(&self) -> bool {
        let awaits_fence_or_drain = matches!(self.phase, Phase::Failed | Phase::Degraded);
        // Powering a blocklisted host off needs approval if it also has a storage or control role, and another host
        // with that role is down.
        let awaits_power_off = self.is_storage_fenced() && self.has_need_caused_by(Cause::RoleDown);
        awaits_fence_or_drain || awaits_power_off
    }

    /// Whether `confirm-off` applies: the host is not fenced yet, or is only blocklisted and not being recovered.
    pub(super) fn accepts_confirm_off(&self) -> bool {
        let is_unfenced = matches!(self.phase, Phase::Failed | Phase::Fencing);
        let is_only_blocklisted = self.is_storage_fenced() && self.phase != Phase::Recovering;
        is_unfenced || is_only_blocklisted
    }

    fn has_need_caused_by(&self, cause: Cause) -> bool {
        self.needs.iter().any(|need| need.cause == Some(cause))
    }
}
