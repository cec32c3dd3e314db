//! Lists the shell commands with which an operator can act on an incident.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::{Incident, InstanceState, NextCommand};
use ha_model::Argument;
use serde::Serialize;
use utoipa::ToSchema;

/// Maximum number of instances that get their own inspection command.
const INSPECTED_MAX: usize = 5;

/// A command that an operator may run.
#[derive(Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct OperatorCommand {
    /// `approve`, `confirm_identity`, `confirm_off`, `retry`, `inspect`, `recover` or `abandon`.
    pub(super) purpose: &'static str,
    /// The command line, quoted for a shell.
    pub(super) command: String,
    /// The translation key of the command's explanation.
    #[serde(skip)]
    pub(super) key: &'static str,
}

/// Returns the commands that currently apply to an incident. They are alternatives, not a sequence of steps.
pub(super) fn pending(incident: &Incident) -> Vec<OperatorCommand> {
    let mut commands = Vec::new();
    for command in incident.next_commands() {
        let (purpose, key) = purpose_and_key(command);
        commands.push(OperatorCommand {
            purpose,
            command: command.line(incident.id, &incident.host),
            key,
        });
        // Along with a retry, offer to look at what became of the earlier attempts.
        if command == NextCommand::RetryEvacuations {
            commands.extend(inspection_commands(incident));
        }
    }
    commands
}

/// Returns a command's purpose and the translation key of its explanation.
fn purpose_and_key(command: NextCommand) -> (&'static str, &'static str) {
    match command {
        NextCommand::ApproveFence => ("approve", "command-approve"),
        NextCommand::ApproveDrain => ("approve", "command-approve-drain"),
        NextCommand::ConfirmIdentity => ("confirm_identity", "command-confirm-identity"),
        NextCommand::ConfirmOff => ("confirm_off", "command-confirm-off"),
        NextCommand::RetryEvacuations => ("retry", "command-retry"),
        NextCommand::Recover {
            accepts_disks,
            is_queue_purged,
        } => ("recover", recover_key(accepts_disks, is_queue_purged)),
        NextCommand::RetryDrain => ("retry", "command-retry-drain"),
        NextCommand::EndDrain => ("recover", "command-end-drain"),
        NextCommand::Abandon => ("abandon", "command-abandon"),
    }
}

/// Returns the translation key for `compute-ha recover`, depending on its flags `--accept-disks` and `--queue-purged`.
fn recover_key(accepts_disks: bool, is_queue_purged: bool) -> &'static str {
    if accepts_disks && is_queue_purged {
        "command-recover-disks-queue"
    } else if accepts_disks {
        "command-recover-disks"
    } else if is_queue_purged {
        "command-recover-queue"
    } else {
        "command-recover"
    }
}

/// Returns the commands that show what Nova did with the instances whose evacuation is in doubt.
fn inspection_commands(incident: &Incident) -> impl Iterator<Item = OperatorCommand> {
    let in_doubt = incident.instances.iter().filter(|(_, instance)| {
        matches!(
            instance.state,
            InstanceState::Unanswered | InstanceState::Failed
        )
    });
    in_doubt.take(INSPECTED_MAX).map(|(id, _)| OperatorCommand {
        purpose: "inspect",
        command: format!("openstack server migration list --server {}", Argument(id)),
        key: "command-inspect",
    })
}

#[cfg(test)]
mod tests {
    use ha_decider_core::Cause;
    use serde_json::json;

    use super::*;

    fn commands(phase: &str, needs: &[(&str, Option<Cause>)], state: &str) -> Vec<String> {
        let needs: Vec<_> = needs
            .iter()
            .map(|(code, cause)| json!({"code": code, "message": "", "cause": cause}))
            .collect();
        let incident = json!({
            "id": 7, "host": "-a b", "cluster": "", "verdict": "failed_dead", "phase": phase,
            "failed_at": 0, "opened_at": 0, "phase_since": 0, "has_disabled": true, "has_forced_down": false,
            "needs": needs, "running": [], "levels_off": [],
            "instances": {"vm-1": {
                "name": "web", "state": state, "since": 0, "detail": "",
                "priority": 0, "refusals": 0, "errors": 0, "migration_floor": 0,
            }},
        });
        pending(&serde_json::from_value(incident).unwrap())
            .into_iter()
            .filter(|command| command.purpose != "abandon")
            .map(|command| command.command)
            .collect()
    }

    #[test]
    fn each_operator_need_lists_the_commands_that_resolve_it() {
        let confirm_off = "compute-ha confirm-off 7 --reason 'powered off by hand'";
        let unverified = [("identity", Some(Cause::IdentityUnverified))];
        assert_eq!(
            commands("failed", &unverified, "planned"),
            ["compute-ha confirm-identity -- '-a b'", confirm_off]
        );
        let inspect = "compute-ha approve 7\nopenstack server migration list --server vm-1";
        for (phase, need, state, expected) in [
            ("failed", "approval", "planned", "compute-ha approve 7"),
            ("failed", "identity", "planned", confirm_off),
            ("fencing", "fence_failed", "refused", confirm_off),
            ("fenced", "nova_refuses", "planned", ""),
            (
                "evacuating",
                "nova_refuses",
                "refused",
                "compute-ha approve 7",
            ),
            ("evacuating", "evacuation_failed", "failed", inspect),
            (
                "evacuating",
                "instances_left",
                "ineligible",
                "compute-ha recover 7",
            ),
            (
                "evacuated",
                "queued_request",
                "recovered",
                "compute-ha recover 7 --queue-purged",
            ),
            (
                "evacuating",
                "disk_replaced",
                "disk_replaced",
                "compute-ha recover 7 --accept-disks",
            ),
            ("recovering", "instances_left", "ineligible", ""),
        ] {
            assert_eq!(commands(phase, &[(need, None)], state).join("\n"), expected);
        }
        assert_eq!(
            commands("evacuated", &[], "recovered"),
            ["compute-ha recover 7"]
        );
    }
}
