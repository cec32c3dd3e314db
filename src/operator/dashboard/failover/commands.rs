//! Lists the shell commands with which an operator can act on an incident.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::{Cause, Incident, InstanceState, NeedCode, Phase};
use ha_support::text::is_unprintable;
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
    use InstanceState::{Failed, NoCapacity, Refused, Unanswered};
    if incident.closed.is_some() {
        return Vec::new();
    }
    let needs = |code| incident.needs.iter().any(|need| need.code == code);
    let instances = |states: [InstanceState; 2]| {
        let all = incident.instances.iter();
        all.filter(move |(_, instance)| states.contains(&instance.state))
    };
    let is_evacuating = incident.phase == Phase::Evacuating;
    let (id, host) = (incident.id, operand(&incident.host));
    let mut commands = Vec::new();
    let mut add = |purpose, key, command| {
        commands.push(OperatorCommand {
            purpose,
            command,
            key,
        });
    };
    if needs(NeedCode::Approval) {
        let command = format!("compute-ha approve {id}");
        let key = if incident.is_draining() {
            "command-approve-drain"
        } else {
            "command-approve"
        };
        add("approve", key, command);
    }
    // Offer `confirm-identity` only for an unverified identity. The decider refuses the command if the identity problem
    // has another cause, such as a missing device.
    if incident
        .needs
        .iter()
        .any(|need| need.cause == Some(Cause::IdentityUnverified))
    {
        let command = format!("compute-ha confirm-identity {host}");
        add("confirm_identity", "command-confirm-identity", command);
    }
    if needs(NeedCode::Identity) || needs(NeedCode::FenceFailed) {
        let command = format!("compute-ha confirm-off {id} --reason 'powered off by hand'");
        add("confirm_off", "command-confirm-off", command);
    }
    let mut retryable = instances([NoCapacity, Refused]).chain(instances([Unanswered, Failed]));
    if is_evacuating && retryable.next().is_some() {
        add("retry", "command-retry", format!("compute-ha approve {id}"));
    }
    let doubtful = instances([Unanswered, Failed]).filter(|_| is_evacuating);
    for (uuid, _) in doubtful.take(INSPECTED_MAX) {
        let command = format!("openstack server migration list --server {}", quote(uuid));
        add("inspect", "command-inspect", command);
    }
    if incident.phase == Phase::Evacuated || needs(NeedCode::InstancesLeft) {
        let command = format!("compute-ha recover {id}");
        add("recover", "command-recover", command);
    }
    if needs(NeedCode::DrainStalled) {
        add(
            "retry",
            "command-retry-drain",
            format!("compute-ha drain {host}"),
        );
    }
    if incident.is_draining() {
        add(
            "recover",
            "command-end-drain",
            format!("compute-ha drain --end {host}"),
        );
    }
    if !incident.needs.is_empty() {
        let command = format!("compute-ha abandon {id} --reason 'handled by hand'");
        add("abandon", "command-abandon", command);
    }
    commands
}

/// Quotes a final positional argument, with `--` before it if it looks like an option.
fn operand(text: &str) -> String {
    let separator = if text.starts_with('-') { "-- " } else { "" };
    format!("{separator}{}", quote(text))
}

/// Quotes text as one shell word. Unprintable characters become `$'\xNN'` escapes.
fn quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:@/".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else if !text.contains(is_unprintable) {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        let escape = |byte: u8| match char::from(byte) {
            plain if is_plain(plain) => plain.to_string(),
            _ => format!("\\x{byte:02x}"),
        };
        format!("$'{}'", String::from_iter(text.bytes().map(escape)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn commands(phase: &str, needs: &[(&str, Option<Cause>)], state: &str) -> Vec<String> {
        let needs = needs
            .iter()
            .map(|it| json!({"code": it.0, "message": "", "cause": it.1}));
        let incident = json!({
            "id": 7, "host": "-a b", "cluster": "", "verdict": "failed_dead", "phase": phase,
            "failed_at": 0, "opened_at": 0, "phase_since": 0, "has_disabled": true, "has_forced_down": false,
            "needs": Vec::from_iter(needs), "running": [], "levels_off": [],
            "instances": {"vm-1": {
                "name": "web", "state": state, "since": 0, "detail": "",
                "priority": 0, "refusals": 0, "errors": 0, "migration_floor": 0,
            }},
        });
        let commands = pending(&serde_json::from_value(incident).unwrap()).into_iter();
        let commands = commands.filter(|it| it.purpose != "abandon");
        commands.map(|it| it.command).collect()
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
        ] {
            assert_eq!(commands(phase, &[(need, None)], state).join("\n"), expected);
        }
        assert_eq!(
            commands("evacuated", &[], "recovered"),
            ["compute-ha recover 7"]
        );
    }

    #[test]
    fn a_real_shell_reads_quoted_names_back_unchanged() {
        for name in [
            "node-1.example",
            "",
            "a b",
            "it's",
            "$HOME `echo x` *;\\!",
            "é\n\u{202e}'f",
        ] {
            let word = quote(name);
            assert!(!word.contains(is_unprintable), "{word}");
            let mut bash = std::process::Command::new("bash");
            let output = bash.args(["-c", &format!("printf '<%s>' {word}")]).output();
            assert_eq!(output.unwrap().stdout, format!("<{name}>").as_bytes());
        }
    }
}
