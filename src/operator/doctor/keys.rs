//! Checks the signing secret, the host key file and the progress of key rotation.

use std::collections::BTreeMap;

use ha_app::keys;
use ha_db::{Database, key_users};
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, secrets, some_of};
use ha_support::log::Chain;
use ha_support::text::counted;

use super::Controller;

/// Maximum number of hosts named in one finding.
const NAMES_SHOWN: usize = 5;

/// Runs the secret and host key checks.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    findings.add(judge_secret(controller));
    findings.extend(secrets::check_files(&controller.options));
    let Some(path) = &controller.settings.collector.trust.host_keys_file else {
        findings.add(judge_missing_keys(controller));
        return;
    };
    let name = path.display().to_string();

    let ring = match keys::ring(path) {
        Ok(ring) => ring,
        Err(error) => {
            let found = Chain(&error).to_string();
            findings.add(Code::key_file_invalid.found(found).about(&name));
            return;
        }
    };
    let active_numbers: Vec<u32> = ring
        .masters()
        .filter(|(_, is_retired)| !is_retired)
        .map(|(number, _)| number)
        .collect();
    let count = counted(active_numbers.len(), "active master key");
    // `keys::ring` has also checked the permissions.
    let found = format!("contains {count} and is readable only by its owner");
    findings.add(Code::key_file_ok.found(found).about(&name));
    // Several active master keys mean that a rotation is in progress.
    if let Some((newest, older)) = active_numbers.split_last()
        && !older.is_empty()
    {
        check_rotation(controller, *newest, older, findings);
    }
}

/// Reports, for each of the `older` master keys, which hosts have yet to move to the `newest`.
fn check_rotation(controller: &Controller, newest: u32, older: &[u32], findings: &Findings) {
    let users = controller.runtime.block_on(read_key_users(controller));
    for number in older {
        let finding = match &users {
            Ok(users) => {
                let hosts = users.get(number).map(Vec::as_slice).unwrap_or_default();
                judge_old_key(*number, newest, hosts)
            }
            Err(error) => Code::old_key_unchecked.found(format!(
                "the keys in use could not be read: {}",
                Chain(error)
            )),
        };
        findings.add(finding.about(&format!("key {number}")));
    }
}

/// Reads which hosts use each key number.
async fn read_key_users(
    controller: &Controller,
) -> Result<BTreeMap<u32, Vec<String>>, ha_db::StoreError> {
    let connection = &controller.settings.database.connection;
    let database = Database::open_read_only(connection).await?;
    let uses = database.host_key_uses().await;
    database.close().await;
    uses.map(key_users)
}

fn judge_secret(controller: &Controller) -> Finding {
    match controller.settings.publisher.telemetry_secret {
        Some(_) => Code::secret_set.found("[publisher] telemetry_secret is set"),
        None => Code::secret_unset.found(
            "[publisher] telemetry_secret is not set: only agents on this machine can be verified",
        ),
    }
}

/// Reports that no host keys are configured. How serious that is depends on what relies on them.
fn judge_missing_keys(controller: &Controller) -> Finding {
    if controller.settings.collector.trust.require_proof {
        let found = "require_proof is set without host keys, so all agent readings are rejected";
        Code::proof_without_keys.found(found)
    } else if controller.settings.decider.has_auto() {
        let found =
            "auto mode is enabled without host keys, so any node can get other hosts fenced";
        Code::auto_without_keys.found(found)
    } else {
        let found = "no host keys are configured: only the shared secret authenticates readings";
        Code::keys_unused.found(found)
    }
}

/// Reports a superseded key and the hosts that still use it.
fn judge_old_key(number: u32, newest: u32, users: &[String]) -> Finding {
    if users.is_empty() {
        let found = format!("unused, but still accepted alongside key {newest}");
        return Code::old_key_unused.found(found).filling("NUMBER", number);
    }
    let count = counted(users.len(), "host");
    let names = some_of(users, NAMES_SHOWN);
    let found = format!("still used by {count} instead of key {newest}: {names}");
    Code::old_key_in_use.found(found).of_hosts(users)
}
