//! Checks the signing secret, the host key file and the progress of key rotation.

use std::collections::BTreeMap;

use super::Controller;
use crate::app::keys;
use crate::db::{Database, key_users};
use crate::operator::doctor::{Check, Finding, secrets, some_of};
use crate::support::log::Chain;
use crate::support::text::counted;

/// Maximum number of hosts named in one finding.
const NAMED: usize = 5;

pub(super) const ADD_KEYS: &str = "give every host a key: run the playbook with `ceilometer_ha_host_keys: true`, or \
    use `compute-ha key rotate` and `key issue` as in docs/guide/security.md";

/// Runs the secret and host key checks.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let mut findings = vec![secret(controller)];
    findings.extend(secrets::check_files(&controller.options));
    let Some(path) = &controller.settings.collector.trust.host_keys_file else {
        findings.push(without_keys(controller));
        return findings;
    };
    let name = path.display().to_string();
    let about = Check::Key.about(&name);
    let ring = match keys::ring(path) {
        Ok(ring) => ring,
        Err(error) => {
            let advice = "repair the file or copy it from another collector; until then this \
                collector cannot start or reload";
            findings.push(about.fail(Chain(&error).to_string(), advice));
            return findings;
        }
    };
    let masters = ring.masters().filter(|(_, is_retired)| !is_retired);
    let masters: Vec<u32> = masters.map(|(number, _)| number).collect();
    let count = counted(masters.len(), "active master key");
    findings.push(about.pass(format!(
        "contains {count} and is readable only by its owner"
    )));
    if let Some((newest, older @ [_, ..])) = masters.split_last() {
        // If the database cannot be read, skip this part. The database check reports the error.
        if let Some(users) = controller.runtime.block_on(users(controller)) {
            let older = older.iter();
            let older =
                older.map(|number| (*number, users.get(number).map_or(&[][..], Vec::as_slice)));
            findings.extend(older.map(|(number, users)| old_key(number, *newest, users)));
        }
    }
    findings
}

async fn users(controller: &Controller) -> Option<BTreeMap<u32, Vec<String>>> {
    let connection = &controller.settings.database.connection;
    let database = Database::open_read_only(connection).await.ok()?;
    let uses = database.host_key_uses().await;
    database.close().await;
    uses.ok().map(key_users)
}

fn secret(controller: &Controller) -> Finding {
    let about = Check::Secret.itself();
    if controller.settings.publisher.telemetry_secret.is_some() {
        return about.pass("[publisher] telemetry_secret is set");
    }
    about.warn(
        "[publisher] telemetry_secret is not set: only agents on this machine can be verified",
        "set the same `[publisher] telemetry_secret` here and on every node",
    )
}

fn without_keys(controller: &Controller) -> Finding {
    let about = Check::Key.itself();
    match controller.settings.collector.trust.require_proof {
        true => about.fail(
            "require_proof is set without host keys, so all agent readings are rejected",
            "create the first key with `compute-ha key rotate` (docs/guide/security.md), or unset \
             `[collector] require_proof`",
        ),
        false if controller.settings.decider.has_auto() => about.fail(
            "auto mode is enabled without host keys, so any node can get other hosts fenced",
            ADD_KEYS,
        ),
        false => {
            about.pass("no host keys are configured: only the shared secret authenticates readings")
        }
    }
}

/// Reports a superseded key and the hosts that still use it.
fn old_key(number: u32, newest: u32, users: &[String]) -> Finding {
    let name = format!("key {number}");
    let about = Check::Key.about(&name);
    match users.len() {
        0 => about.warn(
            format!("unused, but still accepted alongside key {newest}"),
            format!(
                "run `compute-ha key retire {number}`, copy the key file to the other collectors \
                 and reload them"
            ),
        ),
        count => about
            .warn(
                format!(
                    "still used by {} instead of key {newest}: {}",
                    counted(count, "host"),
                    some_of(users, NAMED)
                ),
                "run `compute-ha key issue HOST` for each host, install the key and reload its \
                 agent",
            )
            .of_hosts(users),
    }
}
