//! Checks the node's telemetry secret and host key, and the permissions of their files.

use std::fs;
use std::os::unix::fs::MetadataExt;

use ha_config::pipeline::Publisher;
use ha_doctor::runner::{Findings, resolve};
use ha_doctor::{Check, Code, Finding, secrets};

use super::Node;
use super::publishers::path_to;
use super::user::READ;
use crate::pollsters::ping::routes::LOOPBACK;

/// Runs the secret and host key checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    findings.add(check_secret(node));
    findings.extend(secrets::check_files(&node.configuration.options));
    findings.add(check_host_key(node));
}

/// Checks that the collectors can verify the secret that this node signs with.
fn check_secret(node: &Node) -> Finding {
    if node.settings().publisher.telemetry_secret.is_some() {
        return Code::secret_set.found("[publisher] telemetry_secret is set");
    }
    let remote = node
        .publishers()
        .into_iter()
        .find(|publisher| !is_local(publisher));
    let problem =
        "[publisher] telemetry_secret is not set: this host signs with a locally generated secret";
    match remote {
        None => Code::secret_local.found(format!("{problem} and publishes only to itself")),
        Some(publisher) => Code::secret_unverifiable.found(format!(
            "{problem}, which {} cannot verify",
            publisher.path()
        )),
    }
}

/// Whether a publisher's destination is on this machine, judging by its route.
fn is_local(publisher: &Publisher) -> bool {
    let Publisher::Udp(target) = publisher else {
        return false;
    };
    let addresses = resolve(&target.host, target.port).unwrap_or_default();
    let path = addresses.first().and_then(|address| path_to(address.ip()));
    path.is_some_and(|path| path.interface == Some(LOOPBACK))
}

/// Checks that the agent's user can read the host key. Loading the configuration has already verified that the key is
/// this host's.
fn check_host_key(node: &Node) -> Finding {
    let key_file = &node.settings().publisher.host_key_file;
    let (Some(path), Some(key)) = (key_file, &node.configuration.keys.own) else {
        return Code::keys_unused.found(
            "no host key is configured; readings are authenticated only by the shared secret",
        );
    };
    let file = path.display();
    let user = match node.user(Check::Key) {
        Ok(user) => user,
        Err(unchecked) => return *unchecked,
    };
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) => return Code::secrets_unchecked.found(format!("{file}: {error}")),
    };

    let description = format!("key {} of {}, in {file}", key.number(), key.host());
    if user.may(READ, &metadata) {
        return Code::host_key_ok.found(description);
    }
    let owner = metadata.uid();
    let found = format!("{description}, is owned by user {owner} and not readable by {user}");
    Code::host_key_unreadable.found(found).filling("FILE", file)
}
