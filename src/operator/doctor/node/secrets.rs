//! Checks the node's telemetry secret and host key, and the permissions of their files.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::Node;
use super::publishers::path_to;
use super::user::READ;
use crate::agent::pollsters::ping::routes::LOOPBACK;
use crate::config::pipeline::Publisher;
use crate::operator::doctor::runner::resolve;
use crate::operator::doctor::{Check, Finding, secrets};

/// Runs the secret and host key checks.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let mut findings = vec![secret(node)];
    findings.extend(secrets::check_files(&node.configuration.options));
    findings.push(key(node));
    findings
}

/// Checks that the collectors can verify the secret that this node signs with.
fn secret(node: &Node) -> Finding {
    let about = Check::Secret.itself();
    if node.settings().publisher.telemetry_secret.is_some() {
        return about.pass("[publisher] telemetry_secret is set");
    }
    let mut publishers = node.publishers().into_iter();
    let remote = publishers.find(|publisher| !is_local(publisher));
    let own =
        "[publisher] telemetry_secret is not set: this host signs with a locally generated secret";
    match remote {
        None => about.pass(format!("{own} and publishes only to itself")),
        Some(publisher) => about.fail(
            format!("{own}, which {} cannot verify", publisher.path()),
            "set `[publisher] telemetry_secret` to the collector's value",
        ),
    }
}

/// Whether a publisher's destination is on this machine, judging by its route.
fn is_local(publisher: &Publisher) -> bool {
    let Publisher::Udp(target) = publisher else {
        return false;
    };
    let found = resolve(&target.host, target.port).unwrap_or_default();
    let path = found.first().and_then(|address| path_to(address.ip()));
    path.is_some_and(|path| path.interface == Some(LOOPBACK))
}

/// Checks that the agent's user can read the host key. Loading the configuration has already verified that the key is
/// this host's.
fn key(node: &Node) -> Finding {
    let about = Check::Key.itself();
    let (Some(path), Some(key)) = (
        &node.settings().publisher.host_key_file,
        &node.configuration.keys.own,
    ) else {
        return about.pass(
            "no host key is configured; readings are authenticated only by the shared secret",
        );
    };
    let file = path.display();
    let found = format!("key {} of {}, in {file}", key.number(), key.host());
    match (node.user(about), fs::metadata(path)) {
        (Err(unseen), _) => unseen,
        (Ok(user), Ok(metadata)) if !user.may(READ, &metadata) => about.fail(
            format!(
                "{found}, is owned by user {} and not readable by {user}",
                metadata.uid()
            ),
            format!("`chown` {file} to the agent's user, or the agent will fail at its next start"),
        ),
        _ => about.pass(found),
    }
}
