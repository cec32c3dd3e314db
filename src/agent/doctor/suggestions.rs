//! Suggests probes for shared storage that instances use but that no service or path probe covers.
//!
//! Pure: no I/O and no clock.
//!
//! Unlike pings, service and path probes detect a server that is up but hangs. Storage is identified as `KIND:SOURCE`,
//! such as `rbd:vms` or `nfs:filer:/nova`.

use std::collections::{BTreeMap, BTreeSet};

use ha_doctor::{Code, Finding};
use ha_model::storage_probe::{ProbeKind, UNKNOWN_DISK, address, server};

/// Placeholders for disks whose backing storage could not be identified. No probe can be suggested for them.
const UNIDENTIFIED_DISKS: [&str; 3] = ["unknown:file", "unknown:block", "unknown:truncated"];

/// Returns a warning for each shared storage backend that has no probe.
///
/// - `disks` maps the storage that instances use to the `HOST[:PORT]` of its servers, as reported by libvirt.
/// - `configured` lists the entries of `storage_server_address`, which include the service probes.
/// - `covered_by_paths` lists the storage that path probes already read.
pub(super) fn suggest(
    disks: &BTreeMap<String, BTreeSet<String>>,
    configured: &[String],
    covered_by_paths: &[String],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (disk, servers) in disks {
        if !covered_by_paths.contains(disk)
            && let Some(advice) = probe_advice(disk, servers, configured)
        {
            let found =
                "instances use this storage, but no service or path probe would detect a hang";
            findings.push(
                Code::storage_unprobed
                    .found(found)
                    .about(disk)
                    .advising(advice),
            );
        }
    }
    findings
}

/// Returns how to add a probe for this storage, or `None` if it has one or none can be suggested.
fn probe_advice(disk: &str, servers: &BTreeSet<String>, configured: &[String]) -> Option<String> {
    let (scheme, source) = disk.split_once(':')?;
    // Such as `unknown:fc`: Fibre Channel storage, whose servers the agent does not know.
    let is_other_kind = disk.starts_with(UNKNOWN_DISK) && !UNIDENTIFIED_DISKS.contains(&disk);
    if scheme == "glusterfs" || is_other_kind {
        // No service probe speaks the protocol of such storage.
        return Some("add a device or file on it to `[compute] storage_paths`".to_owned());
    }
    match scheme {
        "rbd" if !has_probe(configured, ProbeKind::Ceph) => Some(service_advice(
            ProbeKind::Ceph,
            servers,
            "MON_HOST (from ceph.conf)",
        )),
        "iscsi" if !has_probe(configured, ProbeKind::Iscsi) => {
            let placeholder = "PORTAL (from `iscsiadm -m session`)";
            Some(service_advice(ProbeKind::Iscsi, servers, placeholder))
        }
        "nfs" => {
            let (nfs_server, _export) = source.split_once(":/")?;
            if has_nfs_probe_of(configured, nfs_server) {
                return None;
            }
            Some(service_advice(ProbeKind::Nfs, servers, nfs_server))
        }
        _ => None,
    }
}

fn has_probe(configured: &[String], kind: ProbeKind) -> bool {
    configured.iter().any(|name| ProbeKind::of(name) == kind)
}

/// Whether one of the configured NFS probes may be for this server.
fn has_nfs_probe_of(configured: &[String], nfs_server: &str) -> bool {
    configured
        .iter()
        .filter(|name| ProbeKind::of(name) == ProbeKind::Nfs)
        .filter_map(|name| server(name))
        .any(|probed_server| may_be_same_server(probed_server, nfs_server))
}

/// Returns the advice to add a service probe for each of `servers`, or for `fallback_server` if there are none.
fn service_advice(kind: ProbeKind, servers: &BTreeSet<String>, fallback_server: &str) -> String {
    let probe_name = |host: &str| format!("{}{host}", kind.prefix());
    let entries = if servers.is_empty() {
        probe_name(fallback_server)
    } else {
        let names: Vec<String> = servers.iter().map(|host| probe_name(host)).collect();
        names.join(", ")
    };
    format!("append to `[compute] storage_server_address`: {entries}")
}

/// Whether two hosts are equal, or cannot be compared because one is a name and the other an IP address.
fn may_be_same_server(first: &str, second: &str) -> bool {
    let is_address = |host: &str| address(host).is_some();
    first.eq_ignore_ascii_case(second) || is_address(first) != is_address(second)
}
